//! The handlers of the secure port, and the middleware that checks requests with `access`.

use std::sync::Arc;

use axum::{
    Json, Router,
    extract::{Path, RawQuery, Request, State},
    http::StatusCode,
    middleware::{self, Next},
    response::{IntoResponse, Response},
    routing::{any, get, put},
};
use parking_lot::RwLock;
use prometheus_client::registry::Registry;
use serde_json::{Value, json};
use service_controllers_runtime::{
    readiness::Readiness,
    report::metrics::{CONTENT_TYPE, exposition},
};

use tower::ServiceExt as _;

use super::access::Access;
use crate::levels::{AllLevels, find};
use crate::trace::{Verbosity, VerbosityError};

/// The state that the port serves, and its access control.
#[derive(Debug, Clone)]
pub struct Shown {
    /// Whether the process is ready.
    pub readiness: Readiness,
    /// The metrics of the process.
    pub metrics: Arc<RwLock<Registry>>,
    /// The log levels of the process.
    pub verbosity: Verbosity,
    /// Authorizes requests.
    pub access: Arc<Access>,
    /// The routes of the web UI, if any. They are served under `/page` and do their own authorization.
    pub page: Option<Router>,
}

pub(super) fn router(mut shown: Shown) -> Router {
    let page = shown.page.take();
    let guarded = Router::new()
        .route("/livez", get(|| async { "ok" }))
        .route("/healthz", get(|| async { "ok" }))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .route("/debug/flags/v", put(verbosity))
        .route("/debug/levels", get(levels))
        .route("/debug/levels/{controller}", put(put_controller_level).delete(delete_controller_level))
        .layer(middleware::from_fn_with_state(Arc::clone(&shown.access), guard))
        .with_state(shown);
    let Some(page) = page else { return guarded };
    let handler = any(move |mut request: Request| {
        // axum keeps path parameters in an extension, and the inner router would add its own parameters to the parameters of the outer
        // router.
        request.extensions_mut().clear();
        page.oneshot(request)
    });
    let paths = ["/page", "/page/", "/page/{*rest}"];
    paths.into_iter().fold(guarded, |all, path| all.route(path, handler.clone()))
}

/// Passes an allowed request on, and responds to any other request with the reason for its denial.
async fn guard(State(access): State<Arc<Access>>, request: Request, next: Next) -> Response {
    match access.check(request.method(), request.uri().path(), request.headers()).await {
        Ok(()) => next.run(request).await,
        Err(denied) => (denied.status(), format!("{denied}\n")).into_response(),
    }
}

/// Reports readiness as Kubernetes components do: briefly, or with a line for each check if the query has `?verbose`.
async fn readyz(State(shown): State<Shown>, RawQuery(query): RawQuery) -> (StatusCode, String) {
    let pending = shown.readiness.pending();
    let mut parameters = query.iter().flat_map(|query| query.split('&'));
    let verbose = parameters.any(|part| part.split('=').next() == Some("verbose"));
    let (code, summary) = if pending.is_empty() {
        (StatusCode::OK, if verbose { "readyz check passed\n" } else { "ok" }.to_owned())
    } else if verbose {
        (StatusCode::SERVICE_UNAVAILABLE, "readyz check failed\n".to_owned())
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, format!("waiting for {}\n", pending.join(", ")))
    };
    (code, if verbose { shown.readiness.verbose() + &summary } else { summary })
}

async fn metrics(State(shown): State<Shown>) -> Response {
    match exposition(&shown.metrics.read()) {
        Ok(text) => ([("content-type", CONTENT_TYPE)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

type ErrorResponse = (StatusCode, String);

/// Parses the log level in a request body, or returns the error response.
fn level(body: &str) -> Result<u8, ErrorResponse> {
    let invalid_level = |_| {
        (StatusCode::BAD_REQUEST, format!("{:?} is not a valid log level: expected a number\n", body.trim()))
    };
    body.trim().parse().map_err(invalid_level)
}

#[allow(clippy::needless_pass_by_value)] // `map_err` passes the error by value
fn failed(error: VerbosityError) -> ErrorResponse {
    (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n"))
}

/// Changes the log level, through the same endpoint as in Kubernetes components.
async fn verbosity(State(shown): State<Shown>, body: String) -> Result<String, ErrorResponse> {
    let level = level(&body)?;
    shown.verbosity.set(level).map_err(failed)?;
    tracing::info!(level, "verbosity changed");
    Ok(format!("successfully set klog.logging.verbosity to {level}\n"))
}

/// Returns the global log level, and the levels of the controllers that override it.
async fn levels(State(shown): State<Shown>) -> Json<Value> {
    let AllLevels { all, of } = shown.verbosity.all_levels();
    let of: Value =
        of.into_iter().map(|(controller, level)| (controller.name(), Value::from(level))).collect();
    Json(json!({"v": all, "controllers": of}))
}

/// Sets the log level of one controller.
async fn put_controller_level(
    State(shown): State<Shown>,
    Path(name): Path<String>,
    body: String,
) -> Result<String, ErrorResponse> {
    let level = level(&body)?;
    set_controller_level(&shown, &name, Some(level))?;
    Ok(format!("{name} logs at {level}\n"))
}

/// Removes a controller's own log level, so that it uses the global level again.
async fn delete_controller_level(
    State(shown): State<Shown>,
    Path(name): Path<String>,
) -> Result<String, ErrorResponse> {
    set_controller_level(&shown, &name, None)?;
    Ok(format!("{name} logs at the global level\n"))
}

fn set_controller_level(shown: &Shown, name: &str, level: Option<u8>) -> Result<(), ErrorResponse> {
    let controller = find(service_controllers_runtime::controller::ControllerId::all(), name)
        .map_err(|error| (StatusCode::NOT_FOUND, format!("{error}\n")))?;
    shown.verbosity.set_level(controller, level).map_err(failed)?;
    tracing::info!(level, controller = controller.name(), "verbosity changed");
    Ok(())
}
