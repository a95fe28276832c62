//! The paths of the health, metrics and probe servers. As in kube-proxy, each path accepts every method. HAProxy's health checks, for
//! example, use `OPTIONS`.

use std::sync::Arc;

use axum::{
    Json, Router,
    extract::{Request, State},
    http::{Method, StatusCode, header},
    middleware::{Next, from_fn, map_response},
    response::{IntoResponse, Response},
    routing::{MethodRouter, any},
};
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use prometheus_client::{
    metrics::{counter::Counter, family::Family},
    registry::Registry,
};
use serde_json::{Value, json};
use service_client::metrics::{CONTENT_TYPE, exposition};

use super::state::Health;
use crate::config::Backend;

/// The value of the `Server` header. Other instances of this proxy use it to distinguish this proxy's responses from kube-proxy's.
pub(crate) const IDENTITY: &str = "service-controller-manager";

#[derive(Debug)]
pub(crate) struct Routes {
    pub(crate) health: Router,
    pub(crate) metrics: Router,
    pub(crate) probes: Router,
}

impl Routes {
    /// `configuration` is the effective `KubeProxyConfiguration`.
    pub(crate) fn new(
        health: Health,
        registry: Arc<Mutex<Registry>>,
        backend: Backend,
        configuration: Option<&Value>,
    ) -> Self {
        let [healthz, livez] = [("healthz", true), ("livez", false)].map(|(name, check_node_eligibility)| {
            health_check_route(name, check_node_eligibility, &mut registry.lock())
        });
        let common_routes = Router::new().route("/livez", livez).route("/readyz", any(ready));
        let scrapes = Router::new().route("/metrics", any(scrape)).with_state(registry);
        let probes = common_routes.clone().route("/startupz", any(started)).with_state(health.clone());
        let mut metrics = scrapes
            .clone()
            .route("/healthz", any("ok"))
            .route("/healthz/ping", any("ok"))
            .route("/proxyMode", any(backend.as_str()));
        if let Some(configuration) = configuration {
            metrics = metrics.route("/configz", any(Json(json!({"kubeproxy.config.k8s.io": configuration}))));
        }
        let [health, metrics, probes] =
            [common_routes.route("/healthz", healthz).with_state(health), metrics, probes.merge(scrapes)]
                .map(|router| {
                    // A layer runs after its router has chosen the route, so the path is normalized in an outer router.
                    let router = Router::new().fallback_service(router).layer(from_fn(normalize_path));
                    router.layer(map_response(async |response: Response| {
                        ([(header::SERVER, IDENTITY)], response)
                    }))
                });
        Self { health, metrics, probes }
    }
}

/// Accepts the request targets that Go's HTTP server accepts: `*` for `OPTIONS`, and paths with escapes or redundant segments.
async fn normalize_path(mut request: Request, next: Next) -> Response {
    let path = percent_decode_str(request.uri().path()).decode_utf8_lossy();
    if request.method() == Method::OPTIONS && path == "*" {
        return StatusCode::OK.into_response();
    }
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => _ = segments.pop(),
            _ => segments.push(segment),
        }
    }
    if let Ok(uri) = format!("/{}", segments.join("/")).parse() {
        *request.uri_mut() = uri;
    }
    next.run(request).await
}

fn health_check_route(
    name: &str,
    check_node_eligibility: bool,
    registry: &mut Registry,
) -> MethodRouter<Health> {
    let responses = Family::<[(&str, u16); 1], Counter>::default();
    registry.register(format!("kubeproxy_proxy_{name}"), format!("Responses of /{name}"), responses.clone());
    any(move |State(health): State<Health>| async move {
        let body = health.show(check_node_eligibility);
        let status = if body.healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        responses.get_or_create(&[("code", status.as_u16())]).inc();
        (status, [(header::X_CONTENT_TYPE_OPTIONS, "nosniff")], Json(body))
    })
}

async fn ready(State(health): State<Health>) -> (StatusCode, String) {
    let passes = health.is_ready() && health.obstacle().is_none();
    probe_response(passes, &health, "waiting for the first sync, or for another proxy to stop")
}

async fn started(State(health): State<Health>) -> (StatusCode, String) {
    probe_response(health.has_started(), &health, "waiting for the API server or the first sync")
}

fn probe_response(passes: bool, health: &Health, default_cause: &str) -> (StatusCode, String) {
    if passes {
        return (StatusCode::OK, "ok".to_owned());
    }
    (StatusCode::SERVICE_UNAVAILABLE, health.obstacle().unwrap_or_else(|| default_cause.to_owned()))
}

async fn scrape(State(registry): State<Arc<Mutex<Registry>>>) -> Response {
    match exposition(&registry.lock()) {
        Ok(text) => ([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}
