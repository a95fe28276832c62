//! The health and metrics servers.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use axum::{
    Router,
    extract::State,
    http::{StatusCode, header},
    response::{IntoResponse, Response},
    routing::get,
};
use parking_lot::Mutex;
use prometheus_client::{
    metrics::{counter::Counter, family::Family},
    registry::Registry,
};
use service_client::metrics::{CONTENT_TYPE, exposition};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::{listen::dual_stack, state::Health};
use crate::config::Backend;

const RETRY: Duration = Duration::from_secs(1);

/// A port cannot be bound.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address}: {source}; stop kube-proxy if it is running, or change --{flag}")]
pub struct BindError {
    address: SocketAddr,
    flag: &'static str,
    source: io::Error,
}

/// A server's socket; `None` if it is disabled.
type Port = Option<Result<TcpListener, BindError>>;

/// Servers that have not started yet.
#[derive(Debug)]
pub struct Servers {
    health: Port,
    metrics: Port,
    backend: Backend,
}

/// Binds both ports, or fails.
#[allow(clippy::unused_async, reason = "needs a runtime")]
pub async fn bind(health: Option<SocketAddr>, metrics: Option<SocketAddr>) -> Result<Servers, BindError> {
    Servers::open(health, metrics, Backend::default()).require_bound()
}

impl Servers {
    /// Binds each port separately; [`Self::serve`] retries one that fails.
    pub(crate) fn open(health: Option<SocketAddr>, metrics: Option<SocketAddr>, backend: Backend) -> Self {
        let listen =
            |flag| move |address| dual_stack(address).map_err(|source| BindError { address, flag, source });
        Self {
            health: health.map(listen("healthz-bind-address")),
            metrics: metrics.map(listen("metrics-bind-address")),
            backend,
        }
    }

    pub(crate) fn require_bound(self) -> Result<Self, BindError> {
        Ok(Self {
            health: self.health.transpose()?.map(Ok),
            metrics: self.metrics.transpose()?.map(Ok),
            ..self
        })
    }

    /// Serves until the token is cancelled.
    pub async fn serve(self, health: Health, metrics: Arc<Mutex<Registry>>, shutdown: CancellationToken) {
        let checks = health_router(health, &mut metrics.lock());
        let mode = self.backend.as_str();
        let scrapes = Router::new()
            .route("/metrics", get(scrape))
            .with_state(metrics)
            .route("/healthz", get("ok"))
            .route("/proxyMode", get(mode));
        let both = futures::future::join(serve(self.health, checks), serve(self.metrics, scrapes));
        shutdown.run_until_cancelled(both).await;
    }
}

fn health_router(health: Health, registry: &mut Registry) -> Router {
    let mut router = Router::new();
    for (name, with_node) in [("healthz", true), ("livez", false)] {
        let responses = Family::<[(&str, u16); 1], Counter>::default();
        registry.register(
            format!("kubeproxy_proxy_{name}"),
            format!("Responses of /{name}"),
            responses.clone(),
        );
        let check = move |State(health): State<Health>| async move {
            let shown = health.show(with_node);
            let status = if shown.healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
            responses.get_or_create(&[("code", status.as_u16())]).inc();
            let headers =
                [(header::CONTENT_TYPE, "application/json"), (header::X_CONTENT_TYPE_OPTIONS, "nosniff")];
            (status, headers, serde_json::to_string(&shown).unwrap_or_default())
        };
        router = router.route(&format!("/{name}"), get(check));
    }
    router.route("/readyz", get(ready)).with_state(health)
}

async fn ready(State(health): State<Health>) -> (StatusCode, &'static str) {
    if health.has_synced() {
        (StatusCode::OK, "ok")
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "waiting for the first sync")
    }
}

async fn scrape(State(registry): State<Arc<Mutex<Registry>>>) -> Response {
    match exposition(&registry.lock()) {
        Ok(text) => ([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

async fn serve(port: Port, router: Router) {
    let listener = match port {
        None => return,
        Some(Ok(listener)) => listener,
        Some(Err(error)) => {
            tracing::warn!(%error, "failed to bind a port; retrying");
            loop {
                tokio::time::sleep(RETRY).await;
                if let Ok(listener) = dual_stack(error.address) {
                    tracing::info!(address = %error.address, "bound the port");
                    break listener;
                }
            }
        }
    };
    if let Err(error) = axum::serve(listener, router).await {
        tracing::warn!(%error, "the health or metrics server stopped");
    }
}
