//! Routes all paths, authenticates and authorizes the requests, and records the request metrics.

use std::sync::{Arc, OnceLock};
use std::time::Instant;

use axum::Router;
use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{any, get};
use bytes::Bytes;
use http::header::{CACHE_CONTROL, HeaderValue};
use http::request::Parts;
use http::{Method, StatusCode};
use service_api::status;
use tower::ServiceExt as _;

use crate::registry::error::ApiError;

use super::auth::{Identity, Token, authenticate};
use super::authorize::{Action, authorize};
use super::caller::Caller;
use super::documents::{self, Discovery, Health};
use super::heavy::{HeavyRequests, MAX_LIGHT_BYTES};
use super::metrics::RequestMetrics;
use super::negotiate::Rendering;
use super::params::Query;
use super::pods::{ParentKind, PodRequest, PodServer};
use super::resources::{self, RequestInfo, ServerState};
use super::{body, errors, respond, warning, weight};

/// The state of one server.
pub(crate) struct App {
    /// The registry, the store, the token and the shutdown signal.
    pub(crate) shared: ServerState,
    /// Whether the server is ready, for the health endpoints.
    pub(crate) health: Health,
    /// The discovery documents.
    pub(crate) discovery: Discovery,
    /// The counts and durations of requests.
    pub(crate) metrics: RequestMetrics,
    /// Runs expensive requests.
    pub(crate) heavy: HeavyRequests,
    /// Serves subresources such as `pods/log` and `pods/exec`. It is set only if the lab runs its pods instead of only simulating them.
    pub(crate) pods: OnceLock<Arc<dyn PodServer>>,
    /// An additional router that is served alongside the API.
    pub(crate) extra_router: OnceLock<ExtraRouter>,
}

/// A router that serves a path and everything under it alongside the API. It does its own authentication and authorization.
#[derive(Debug)]
pub(crate) struct ExtraRouter {
    /// The path, without a slash at the end.
    pub(crate) root: &'static str,
    /// The router that handles these paths.
    pub(crate) router: Router,
}

impl ExtraRouter {
    fn serves(&self, path: &str) -> bool {
        path.strip_prefix(self.root).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}

/// Returns the server as a tower service that requires the token, for network connections.
pub(crate) fn router(app: Arc<App>) -> Router {
    trusting(Arc::clone(&app)).layer(axum::middleware::from_fn_with_state(app, auth_middleware))
}

/// Returns the server without the token check, for clients in this process.
pub(crate) fn trusting(app: Arc<App>) -> Router {
    Router::new()
        .route("/", get(root))
        .route("/version", get(version))
        // Kubernetes' OpenAPI documents list these three paths with a trailing slash, so generated clients request them that way.
        .route("/version/", get(version))
        .route("/api/", get(core))
        .route("/apis/", get(groups))
        .route("/metrics", get(metrics))
        .route("/livez", get(health))
        .route("/livez/{check}", get(health))
        .route("/readyz", get(health))
        .route("/readyz/{check}", get(health))
        .route("/healthz", get(health))
        .route("/healthz/{check}", get(health))
        .route("/openapi/{*document}", any(open_api))
        .route("/api", get(core))
        .route("/apis", get(groups))
        .fallback(resource)
        .method_not_allowed_fallback(not_allowed)
        .with_state(app)
}

type AppState = State<Arc<App>>;

/// Authenticates and authorizes a request, and marks the response as not cacheable. Requests for the additional router are passed on
/// unchecked, because that router authenticates and authorizes them itself.
async fn auth_middleware(
    State(app): AppState,
    mut request: Request,
    next: axum::middleware::Next,
) -> Response {
    if let Some(extra_router) =
        app.extra_router.get().filter(|extra_router| extra_router.serves(request.uri().path()))
    {
        return extra_router.router.clone().oneshot(request).await.into_response();
    }
    let traced_request = tracing::enabled!(tracing::Level::TRACE)
        .then(|| (request.method().clone(), request.uri().clone(), std::time::Instant::now()));
    let mut response = match check_access(&app.shared.token, &mut request) {
        Ok(()) => next.run(request).await,
        Err(error) => errors::respond(&error, Rendering::default()),
    };
    if let Some((method, uri, begun)) = traced_request {
        tracing::trace!(%method, %uri, code = response.status().as_u16(), took = ?begun.elapsed(), "request");
    }
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    response
}

/// Authenticates a request, applies impersonation and authorizes the request. An anonymous or impersonated caller is stored in the
/// request's extensions.
fn check_access(token: &Token, request: &mut Request) -> Result<(), ApiError> {
    let identity = authenticate(token, request.headers(), request.uri().path())?;
    let impersonated_user = Caller::impersonated(request.headers())?;
    if identity == Identity::TokenHolder && impersonated_user.is_none() {
        return Ok(());
    }
    let authenticated = if identity == Identity::TokenHolder { Caller::admin() } else { Caller::anonymous() };
    let caller = match impersonated_user {
        Some(impersonated_user) => {
            authorize(&authenticated, &Action::impersonate(&impersonated_user.username))?;
            impersonated_user
        }
        None => authenticated,
    };
    let is_watch = Query::parse(request.uri().query().unwrap_or_default()).flag("watch").unwrap_or(false);
    authorize(&caller, &Action::of(request.method(), request.uri().path(), is_watch))?;
    request.extensions_mut().insert(Arc::new(caller));
    Ok(())
}

/// Converts a result into a response. An error is encoded in the client's requested format, if the server supports that format.
fn to_response(parts: &Parts, result: Result<Response, ApiError>) -> Response {
    result.unwrap_or_else(|error| {
        let rendering = documents::rendering(parts).unwrap_or_default();
        errors::respond(&error, rendering)
    })
}

async fn root(State(app): AppState, request: Request) -> Response {
    let parts = request.into_parts().0;
    let paths = documents::paths(&app.shared.api.registry);
    let result = documents::rendering(&parts).map(|rendering| respond::document(&paths, rendering));
    to_response(&parts, result)
}

async fn version(request: Request) -> Response {
    let parts = request.into_parts().0;
    let result = documents::rendering(&parts);
    to_response(&parts, result.map(|rendering| respond::document(&documents::version(), rendering)))
}

async fn health(State(app): AppState, request: Request) -> Response {
    let query = Query::parse(request.uri().query().unwrap_or_default());
    let store = &app.shared.api.store;
    let details = documents::HealthDetails {
        store_error: store.failure(),
        range_mismatch: store.read(|view| view.index().services.difference().map(str::to_owned)),
    };
    documents::health(&app.health, &details, request.uri().path(), &query)
}

async fn metrics(State(app): AppState) -> Response {
    match app.metrics.render(&app.shared.api.store) {
        Ok(text) => respond::text(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", text),
        Err(error) => errors::respond(&ApiError::internal(&error.to_string()), Rendering::default()),
    }
}

async fn open_api(request: Request) -> Response {
    let parts = request.into_parts().0;
    if parts.method != Method::GET {
        return to_response(&parts, Err(status::method_not_allowed().into()));
    }
    documents::open_api(&parts).unwrap_or_else(documents::not_found_page)
}

async fn core(State(app): AppState, request: Request) -> Response {
    let parts = request.into_parts().0;
    to_response(&parts, app.discovery.roots(&parts, true))
}

async fn groups(State(app): AppState, request: Request) -> Response {
    let parts = request.into_parts().0;
    let api = &app.shared.api;
    // Reload the CRDs, because the garbage collector can delete a CRD without an HTTP request.
    api.registry.load_definitions(&api.store);
    let with_custom_resources =
        (!api.registry.custom.served().is_empty()).then(|| Discovery::new(&api.registry, ""));
    to_response(&parts, with_custom_resources.as_ref().unwrap_or(&app.discovery).roots(&parts, false))
}

async fn not_allowed(request: Request) -> Response {
    let parts = request.into_parts().0;
    to_response(&parts, Err(status::method_not_allowed().into()))
}

async fn resource(State(app): AppState, request: Request) -> Response {
    let begun = Instant::now();
    let path = request.uri().path().to_owned();
    if let Some(server) = app.pods.get()
        && let Some(pod_request) = PodRequest::of(&path)
    {
        return forward_to_pod(&app, server.as_ref(), pod_request, request).await;
    }
    let (parts, body) = request.into_parts();
    if parts.method == Method::GET
        && let Some(found) = documents::discover(&app.shared.api.registry, &parts)
    {
        return to_response(&parts, found);
    }
    if !documents::is_api_group_path(&app.shared.api.registry, parts.uri.path()) {
        return documents::not_found_page();
    }
    // Read the body before rejecting anything, because a connection with an unread body cannot be reused.
    let body = if parts.method == Method::GET { Ok(Bytes::new()) } else { body::read(body).await };
    let weight = weight::of(&app.shared.api, &parts, body.as_ref().unwrap_or(&Bytes::new()));
    let parts = Arc::new(parts);
    let served = if weight <= MAX_LIGHT_BYTES {
        Ok(serve(&app, &parts, body))
    } else {
        let (state, parts) = (Arc::clone(&app), Arc::clone(&parts));
        app.heavy.run(weight, move || serve(&state, &parts, body)).await
    };
    let (mut response, request_info) = match served {
        Ok(served) => served,
        Err(error) => return errors::respond(&error, Rendering::default()),
    };
    // A write is acknowledged only once it would survive a power loss.
    if request_info.is_write
        && response.status().is_success()
        && let Err(error) = app.shared.api.store.sync().await
    {
        response = to_response(&parts, Err(status::store_unavailable(&error.to_string()).into()));
    }
    app.metrics.observe(&app.shared.api.registry, &parts, request_info, response.status(), begun.elapsed());
    response
}

/// Passes a request to the pod server. Responds with 404 instead if the requested pod or Service does not exist.
async fn forward_to_pod(
    app: &App,
    server: &dyn PodServer,
    pod_request: PodRequest<'_>,
    request: Request,
) -> Response {
    let api = &app.shared.api;
    let resource = match pod_request.parent_kind {
        ParentKind::Pod => "pods",
        ParentKind::Service => "services",
    };
    let exists = api.registry.id("", resource).is_some_and(|id| {
        api.store.read(|view| view.get(id, pod_request.namespace, pod_request.name).is_some())
    });
    if exists {
        return server.handle(pod_request, request).await;
    }
    errors::respond(&status::not_found("", resource, pod_request.name).into(), Rendering::default())
}

/// Handles a resource request.
fn serve(app: &App, parts: &Parts, body: Result<Bytes, ApiError>) -> (Response, RequestInfo) {
    let mut request_info = RequestInfo::default();
    let result = resources::serve(&app.shared, parts, body, &mut request_info);
    if parts.method != Method::GET && request_info.resource == app.shared.api.registry.definitions() {
        app.shared.api.registry.load_definitions(&app.shared.api.store);
    }
    let mut response = to_response(parts, result);
    let info = request_info.resource.map(|id| app.shared.api.registry.info(id));
    if let Some(text) = info.and_then(|info| info.strategy.deprecation()) {
        warning::prepend(response.headers_mut(), text);
    }
    (response, request_info)
}
