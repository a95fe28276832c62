//! Serves the non-resource paths: version, health, discovery, OpenAPI and metrics.

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::body::Body;
use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_TYPE, ETAG, HeaderValue, IF_NONE_MATCH, LOCATION, USER_AGENT};
use http::request::Parts;
use http::{Response, StatusCode};
use serde_json::{Value, json};

use crate::discovery;
use crate::openapi;
use crate::registry::Registry;
use crate::registry::error::ApiError;

use super::negotiate::{PathKind, Rendering, negotiate, wants_aggregated};
use super::params::Query;
use super::resources::header;
use super::{respond, unserved};

/// The Kubernetes version whose API the lab implements.
const MINOR: &str = "36";
const VERSION: &str = "v1.36.2+service-lab";

/// The state behind the readiness and liveness checks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Health(Arc<AtomicBool>);

impl Health {
    /// Marks the server as ready or not ready.
    pub(crate) fn set_ready(&self, ready: bool) {
        self.0.store(ready, Ordering::Release);
    }

    /// Returns the name and the result of each check of a health endpoint. An unwritable store does not fail `livez`, because the server
    /// needs no restart: the store recovers by itself and serves reads in the meantime.
    fn checks(&self, endpoint: &str, writable: bool) -> Vec<(&'static str, bool)> {
        let mut checks = vec![("ping", true), ("log", true), ("store", writable || endpoint == "livez")];
        if endpoint == "readyz" {
            checks.push((SERVICE_RANGES_CHECK, true));
            checks.push(("bootstrap", self.0.load(Ordering::Acquire)));
        }
        checks
    }
}

/// The name of the readiness check that reports on the Service ranges.
const SERVICE_RANGES_CHECK: &str = "service-ranges";

/// The details that the health checks report in addition to their result.
#[derive(Debug, Default)]
pub(crate) struct HealthDetails {
    /// The reason why the store cannot be written.
    pub(crate) store_error: Option<String>,
    /// How the stored Service ranges differ from the flags. Such a difference does not fail any check.
    pub(crate) range_mismatch: Option<String>,
}

/// `GET /livez`, `/readyz`, `/healthz` and the individual checks under them.
pub(crate) fn health(
    health: &Health,
    details: &HealthDetails,
    path: &str,
    query: &Query<'_>,
) -> Response<Body> {
    let store_error = details.store_error.as_deref();
    let path = path.trim_matches('/');
    let (endpoint, check_name) =
        path.split_once('/').map_or((path, None), |(endpoint, check)| (endpoint, Some(check)));
    let excluded = query.all("exclude");
    let checks = health.checks(endpoint, store_error.is_none());
    if let Some(check_name) = check_name {
        let found = checks.iter().find(|(name, _)| *name == check_name);
        return match found {
            Some((_, true)) => plain(StatusCode::OK, "ok"),
            Some((name, false)) => {
                let reason = store_error.filter(|_| *name == "store").unwrap_or("not yet");
                plain(StatusCode::INTERNAL_SERVER_ERROR, format!("{name}: {reason}\n"))
            }
            None => plain(StatusCode::NOT_FOUND, "404 page not found\n"),
        };
    }
    let is_included = |name: &str| !excluded.iter().any(|excluded| excluded == name);
    let is_healthy = checks.iter().all(|(name, is_healthy)| *is_healthy || !is_included(name));
    if is_healthy && query.get("verbose").is_none() {
        return plain(StatusCode::OK, "ok");
    }
    let mut text = String::new();
    for (name, is_healthy) in &checks {
        let _ = match (is_included(name), is_healthy, store_error) {
            (false, ..) => writeln!(text, "[+]{name} excluded: ok"),
            (true, true, _) => {
                match details.range_mismatch.as_ref().filter(|_| *name == SERVICE_RANGES_CHECK) {
                    Some(note) => writeln!(text, "[+]{name} ok: {note}"),
                    None => writeln!(text, "[+]{name} ok"),
                }
            }
            (true, false, Some(reason)) if *name == "store" => writeln!(text, "[-]{name} failed: {reason}"),
            (true, false, _) => writeln!(text, "[-]{name} failed: reason withheld"),
        };
    }
    let (code, verdict) =
        if is_healthy { (StatusCode::OK, "passed") } else { (StatusCode::INTERNAL_SERVER_ERROR, "failed") };
    plain(code, format!("{text}{endpoint} check {verdict}\n"))
}

fn plain(code: StatusCode, body: impl Into<Body>) -> Response<Body> {
    let mut response = respond::text(code, "text/plain; charset=utf-8", body);
    response.headers_mut().insert("x-content-type-options", HeaderValue::from_static("nosniff"));
    response
}

/// `GET /version`.
pub(crate) fn version() -> Value {
    json!({
        "major": "1", "minor": MINOR, "emulationMajor": "1", "emulationMinor": MINOR,
        "minCompatibilityMajor": "1", "minCompatibilityMinor": "35",
        "gitVersion": VERSION, "gitCommit": "", "gitTreeState": "clean", "buildDate": "1970-01-01T00:00:00Z",
        "goVersion": "", "compiler": "rustc",
        "platform": format!("{}/{}", std::env::consts::OS, std::env::consts::ARCH),
    })
}

/// The prebuilt discovery documents.
pub(crate) struct Discovery {
    core: Value,
    groups: Value,
    aggregated_core: Bytes,
    aggregated: Bytes,
}

impl Discovery {
    /// Builds the documents of a registry, for clients that reach the server at `address`.
    pub(crate) fn new(registry: &Registry, address: &str) -> Self {
        let bytes = |value: &Value| Bytes::from(serde_json::to_vec(value).unwrap_or_default());
        Self {
            core: discovery::core_versions(address),
            groups: discovery::groups(registry),
            aggregated_core: bytes(&discovery::aggregated(registry, true)),
            aggregated: bytes(&discovery::aggregated(registry, false)),
        }
    }

    /// Serves `GET /api` if `core` is true, and `GET /apis` otherwise.
    pub(crate) fn roots(&self, parts: &Parts, core: bool) -> Result<Response<Body>, ApiError> {
        if wants_aggregated(header(&parts.headers, ACCEPT)) {
            let body = if core { &self.aggregated_core } else { &self.aggregated };
            return Ok(respond::text(StatusCode::OK, discovery::AGGREGATED, body.clone()));
        }
        let value = if core { &self.core } else { &self.groups };
        Ok(respond::document(value, rendering(parts)?))
    }
}

/// Serves `GET /apis/{group}`, `/api/v1` and `/apis/{group}/{version}`. Returns `None` if there is no such document.
pub(crate) fn discover(registry: &Registry, parts: &Parts) -> Option<Result<Response<Body>, ApiError>> {
    let segments: Vec<_> = parts.uri.path().trim_matches('/').split('/').collect();
    let value = match segments.as_slice() {
        ["api", version] => discovery::resources(registry, "", version),
        ["apis", group] => discovery::group(registry, group),
        ["apis", group, version] => discovery::resources(registry, group, version),
        _ => None,
    }?;
    Some(rendering(parts).map(|rendering| respond::document(&value, rendering)))
}

/// Whether the path belongs to a Kubernetes API group. Other paths get plain-text errors instead of a Status.
pub(crate) fn is_api_group_path(registry: &Registry, uri_path: &str) -> bool {
    match uri_path.trim_matches('/').split('/').collect::<Vec<_>>().as_slice() {
        ["api", _, ..] => true,
        ["apis", group, ..] => unserved::is_known(registry, group),
        _ => false,
    }
}

/// Returns the plain-text 404 for unknown paths.
pub(crate) fn not_found_page() -> Response<Body> {
    plain(StatusCode::NOT_FOUND, "404 page not found\n")
}

/// Negotiates the response format of a document.
pub(crate) fn rendering(parts: &Parts) -> Result<Rendering, ApiError> {
    let query = Query::parse(parts.uri.query().unwrap_or_default());
    negotiate(
        header(&parts.headers, ACCEPT),
        query.flag("pretty"),
        header(&parts.headers, USER_AGENT).unwrap_or_default(),
        PathKind::Document,
    )
}

/// Serves `GET /openapi/v2`, `/openapi/v3` and the documents under it. Returns `None` if there is no such document.
pub(crate) fn open_api(parts: &Parts) -> Option<Response<Body>> {
    let path = parts.uri.path().strip_prefix('/')?;
    let document = match path {
        "openapi/v2" if header(&parts.headers, ACCEPT).is_some_and(|a| a.contains(openapi::V2_PROTOBUF)) => {
            openapi::v2_protobuf()
        }
        "openapi/v2" => openapi::v2(),
        "openapi/v3" => openapi::v3_index(),
        _ => openapi::v3(path.strip_prefix("openapi/v3/")?)?,
    };
    let query = Query::parse(parts.uri.query().unwrap_or_default());
    if query.get("hash").is_some_and(|requested| requested != document.hash) {
        let mut response = respond::text(StatusCode::MOVED_PERMANENTLY, "text/plain", Body::empty());
        let location = format!("{}?hash={}", parts.uri.path(), document.hash);
        if let Ok(location) = HeaderValue::from_str(&location) {
            response.headers_mut().insert(LOCATION, location);
        }
        return Some(response);
    }
    let tag = HeaderValue::from_str(&format!("\"{}\"", document.hash)).ok();
    let is_cached = parts.headers.get(IF_NONE_MATCH).is_some_and(|given| Some(given) == tag.as_ref());
    let mut response = if is_cached {
        respond::text(StatusCode::NOT_MODIFIED, document.media, Body::empty())
    } else {
        respond::text(StatusCode::OK, document.media, document.body)
    };
    if is_cached {
        response.headers_mut().remove(CONTENT_TYPE);
    }
    if let Some(tag) = tag {
        response.headers_mut().insert(ETAG, tag);
    }
    Some(response)
}

/// `GET /`, which lists the served paths.
pub(crate) fn paths(registry: &Registry) -> Value {
    let mut paths = vec![
        "/api".to_owned(),
        "/api/v1".to_owned(),
        "/apis".to_owned(),
        "/healthz".to_owned(),
        "/livez".to_owned(),
        "/metrics".to_owned(),
        "/openapi/v2".to_owned(),
        "/openapi/v3".to_owned(),
        "/readyz".to_owned(),
        "/version".to_owned(),
    ];
    for info in registry.served().filter(|info| !info.group.is_empty()) {
        paths.push(format!("/apis/{}", info.group));
        paths.push(format!("/apis/{}/{}", info.group, info.version));
    }
    paths.sort();
    paths.dedup();
    json!({ "paths": paths })
}
