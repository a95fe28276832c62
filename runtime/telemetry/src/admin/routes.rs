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
use service_client::metrics::{CONTENT_TYPE, exposition};
use service_controller::readiness::Readiness;
use tower::ServiceExt as _;

use super::access::Access;
use crate::levels::{self, Levels};
use crate::trace::{Verbosity, VerbosityError};

/// The state that the port serves, and its access control.
#[derive(Debug, Clone)]
pub struct AdminState {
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

pub(super) fn router(mut state: AdminState) -> Router {
    let page = state.page.take();
    let guarded = Router::new()
        .route("/livez", get(|| async { "ok" }))
        .route("/healthz", get(|| async { "ok" }))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .route("/debug/flags/v", put(put_verbosity))
        .route("/debug/levels", get(levels))
        .route("/debug/levels/{controller}", put(put_controller_level).delete(delete_controller_level))
        .layer(middleware::from_fn_with_state(Arc::clone(&state.access), guard))
        .with_state(state);
    let Some(page) = page else { return guarded };
    let handler = any(move |mut request: Request| {
        // axum keeps path parameters in a request extension. Clear it, or the web UI's handlers would receive this router's `rest`
        // parameter in addition to their own.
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
async fn readyz(State(state): State<AdminState>, RawQuery(query): RawQuery) -> (StatusCode, String) {
    let pending = state.readiness.pending();
    let mut parameters = query.iter().flat_map(|query| query.split('&'));
    let verbose = parameters.any(|part| part.split('=').next() == Some("verbose"));
    let (code, summary) = if pending.is_empty() {
        (StatusCode::OK, if verbose { "readyz check passed\n" } else { "ok" }.to_owned())
    } else if verbose {
        (StatusCode::SERVICE_UNAVAILABLE, "readyz check failed\n".to_owned())
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, format!("waiting for {}\n", pending.join(", ")))
    };
    (code, if verbose { state.readiness.verbose() + &summary } else { summary })
}

async fn metrics(State(state): State<AdminState>) -> Response {
    match exposition(&state.metrics.read()) {
        Ok(text) => ([("content-type", CONTENT_TYPE)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

type ErrorResponse = (StatusCode, String);

/// Parses the log level in a request body, or returns the error response.
fn parse_level(body: &str) -> Result<u8, ErrorResponse> {
    let invalid_level = |_| {
        (StatusCode::BAD_REQUEST, format!("{:?} is not a valid log level: expected a number\n", body.trim()))
    };
    body.trim().parse().map_err(invalid_level)
}

#[allow(clippy::needless_pass_by_value)] // `map_err` passes the error by value
fn internal_error(error: VerbosityError) -> ErrorResponse {
    (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n"))
}

/// Changes the log level, through the same endpoint as in Kubernetes components.
async fn put_verbosity(State(state): State<AdminState>, body: String) -> Result<String, ErrorResponse> {
    let level = parse_level(&body)?;
    state.verbosity.set(level).map_err(internal_error)?;
    tracing::info!(level, "verbosity changed");
    Ok(format!("successfully set klog.logging.verbosity to {level}\n"))
}

/// Returns the global log level, and the levels of the controllers that override it.
async fn levels(State(state): State<AdminState>) -> Json<Value> {
    let Levels { global, by_controller } = state.verbosity.levels();
    let controllers: Value = by_controller
        .into_iter()
        .map(|(controller, level)| (controller.name(), Value::from(level)))
        .collect();
    Json(json!({"v": global, "controllers": controllers}))
}

/// Sets the log level of one controller.
async fn put_controller_level(
    State(state): State<AdminState>,
    Path(name): Path<String>,
    body: String,
) -> Result<String, ErrorResponse> {
    let level = parse_level(&body)?;
    set_controller_level(&state, &name, Some(level))?;
    Ok(format!("{name} logs at {level}\n"))
}

/// Removes a controller's own log level, so that it uses the global level again.
async fn delete_controller_level(
    State(state): State<AdminState>,
    Path(name): Path<String>,
) -> Result<String, ErrorResponse> {
    set_controller_level(&state, &name, None)?;
    Ok(format!("{name} logs at the global level\n"))
}

fn set_controller_level(state: &AdminState, name: &str, level: Option<u8>) -> Result<(), ErrorResponse> {
    let controller =
        levels::controller(name).map_err(|error| (StatusCode::NOT_FOUND, format!("{error}\n")))?;
    state.verbosity.set_level(controller, level).map_err(internal_error)?;
    tracing::info!(level, controller = controller.name(), "verbosity changed");
    Ok(())
}
