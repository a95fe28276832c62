//! The routes of the web UI, with their access control and response headers.
//!
//! The static files are public and contain no data. The data that they load requires authorization. All routes use GET.

use std::{sync::Arc, time::Instant};

use axum::{
    Router,
    extract::{Path, Request, State},
    middleware::{self, Next},
    response::{IntoResponse, Redirect, Response},
    routing::get,
};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri, header};

use crate::{
    access::request::{self, InvalidRequest, KEY_HEADER, SESSION_HEADER},
    assets, events, handlers,
    rejection::reject,
    state::Shared,
};

/// The content security policy. Scripts and styles load only from this origin, no request goes to another origin, the page cannot be
/// framed, and strings cannot be inserted as markup.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";
const SECURITY_HEADERS: &[(&str, &str)] = &[
    ("content-security-policy", CONTENT_SECURITY_POLICY),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
];

pub(crate) fn router(shared: Arc<Shared>) -> Router {
    let protected = Router::new()
        .route("/page/data", get(handlers::data))
        .route("/page/events", get(events::serve))
        .route("/page/reconciles", get(handlers::reconciles))
        .route("/page/service/{namespace}/{name}", get(handlers::service))
        .route("/page/timeline/{namespace}/{name}", get(handlers::timeline))
        .route("/page/outages", get(handlers::outages))
        .route("/page/object/{resource}/{*name}", get(handlers::object))
        .route("/page/explain/{kind}/{*name}", get(handlers::explain))
        .route("/page/findings", get(handlers::findings))
        .route("/page/ranges", get(handlers::ranges))
        .route("/page/link", get(create_link))
        .route_layer(middleware::from_fn_with_state(Arc::clone(&shared), authorize));
    Router::new()
        .route("/page", get(|| async { Redirect::permanent("/page/") }))
        .route("/page/", get(|headers: HeaderMap| async move { serve_file("", &headers) }))
        .route(
            "/page/{file}",
            get(|Path(name): Path<String>, headers: HeaderMap| async move { serve_file(&name, &headers) }),
        )
        .route("/page/session", get(begin_session))
        .route("/page/session/end", get(end_session))
        .merge(protected)
        .fallback(|| async { reject(StatusCode::NOT_FOUND, "not found") })
        .layer(middleware::from_fn_with_state(Arc::clone(&shared), validate))
        .with_state(shared)
}

/// Rejects requests with a disallowed method or host, and adds the security headers to every response.
async fn validate(State(shared): State<Arc<Shared>>, request: Request, next: Next) -> Response {
    let (method, uri, headers) = (request.method(), request.uri(), request.headers());
    let mut response = match request::check_target(method, uri, headers, &shared.settings.hosts) {
        Ok(()) => next.run(request).await,
        Err(invalid) => {
            let mut response = reject(invalid.status(), &invalid.to_string());
            if invalid == InvalidRequest::Method {
                response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET, HEAD"));
            }
            response
        }
    };
    let headers = response.headers_mut();
    for (name, value) in SECURITY_HEADERS {
        headers.insert(HeaderName::from_static(name), HeaderValue::from_static(value));
    }
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

/// Rejects cross-origin and unauthorized requests.
async fn authorize(State(shared): State<Arc<Shared>>, request: Request, next: Next) -> Response {
    if let Err(invalid) = request::check_origin(request.headers()) {
        return reject(invalid.status(), &invalid.to_string());
    }
    match shared.authorize(request.headers()).await {
        Ok(()) => next.run(request).await,
        Err(rejection) => reject(rejection.status, &rejection.message),
    }
}

/// Starts a session if the request carries the key from a single-use login link, or an authorized bearer token.
async fn begin_session(State(shared): State<Arc<Shared>>, headers: HeaderMap) -> Response {
    if let Err(invalid) = request::check_origin(&headers) {
        return reject(invalid.status(), &invalid.to_string());
    }
    let key = headers.get(KEY_HEADER).and_then(|key| key.to_str().ok());
    let session = match (key, request::bearer(&headers)) {
        (Some(key), _) => match shared.sessions.lock().redeem(key, Instant::now()) {
            Some(session) => session,
            None => {
                return reject(
                    StatusCode::UNAUTHORIZED,
                    "this link was already used or has expired: request a new one",
                );
            }
        },
        (None, Some(token)) => {
            if let Err(rejection) = shared.authorizer.authorize(Some(token)).await {
                return reject(rejection.status, &rejection.message);
            }
            shared.sessions.lock().begin_session(token, Instant::now())
        }
        (None, None) => {
            return reject(StatusCode::UNAUTHORIZED, "a link key or a bearer token is required");
        }
    };
    (StatusCode::NO_CONTENT, [(SESSION_HEADER, session)]).into_response()
}

/// Ends the caller's session.
async fn end_session(State(shared): State<Arc<Shared>>, headers: HeaderMap) -> Response {
    if let Err(invalid) = request::check_origin(&headers) {
        return reject(invalid.status(), &invalid.to_string());
    }
    if let Some(session) = request::session(&headers) {
        shared.sessions.lock().end_session(session);
    }
    StatusCode::NO_CONTENT.into_response()
}

/// Creates a link with which an authorized caller can open the web UI in a browser that has no session.
async fn create_link(State(shared): State<Arc<Shared>>, uri: Uri, headers: HeaderMap) -> Response {
    let (Some(token), Some(host)) = (shared.token(&headers), request::host(&uri, &headers)) else {
        return reject(StatusCode::BAD_REQUEST, "a bearer token is required to create a link");
    };
    format!("{}\n", shared.link(&format!("https://{host}"), &token)).into_response()
}

fn serve_file(name: &str, headers: &HeaderMap) -> Response {
    let Some(asset) = assets::find(name).filter(|asset| asset.name == name) else {
        return reject(StatusCode::NOT_FOUND, "not found");
    };
    let tag = asset.etag();
    let is_cached =
        headers.get(header::IF_NONE_MATCH).is_some_and(|client_tag| client_tag.as_bytes() == tag.as_bytes());
    let cache_headers = [(header::ETAG, tag), (header::CACHE_CONTROL, "no-cache".to_owned())];
    if is_cached {
        return (StatusCode::NOT_MODIFIED, cache_headers).into_response();
    }
    (cache_headers, [(header::CONTENT_TYPE, asset.media_type)], asset.text).into_response()
}
