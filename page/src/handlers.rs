//! The handlers for authorized viewers: all rows, live updates, one Service, its timeline, the outages, one object, and explanations.

use std::{convert::Infallible, sync::Arc, time::Duration};

use axum::{
    Json,
    extract::{Path, Query, State},
    response::{
        IntoResponse, Response,
        sse::{Event, KeepAlive, Sse},
    },
};
use futures::{Stream, stream};
use http::{StatusCode, header};
use k8s_openapi::api::core::v1::Pod;
use kube::{
    Api,
    api::{ApiResource, DynamicObject, ListParams},
};
use serde::Deserialize;
use tokio::{
    sync::broadcast::{Receiver, error::RecvError},
    time::sleep,
};

use crate::{
    Shared,
    history::{self, Window},
    kinds::{self, Kind, SERVICE_LABEL},
    live::Viewer,
    reconciles::{self, Line},
    redact,
    rejection::reject,
    run::Push,
    view,
};

const JSON: &str = "application/json";
/// How long log lines are batched before they are sent.
const BATCH_PERIOD: Duration = Duration::from_millis(100);
/// The size limit of a batch.
const MAX_BATCH_LINES: usize = 256;

/// Serves the rows of all tables. Each table has one row per object of its kind.
pub(crate) async fn data(State(shared): State<Arc<Shared>>) -> Response {
    let rows = shared.live.record_request().all_rows_json(&shared.settings_json);
    ([(header::CONTENT_TYPE, JSON)], rows).into_response()
}

/// A range of line numbers.
#[derive(Debug, Deserialize)]
pub(crate) struct LineRange {
    #[serde(default)]
    after: u64,
    through: Option<u64>,
}

/// Serves the requested range of this process's recent log lines.
pub(crate) async fn reconciles(
    State(shared): State<Arc<Shared>>,
    Query(range): Query<LineRange>,
) -> Response {
    let numbers = range.after.saturating_add(1)..=range.through.unwrap_or(u64::MAX);
    ([(header::CONTENT_TYPE, JSON)], shared.reconciles.lines_in_range(numbers)).into_response()
}

/// Serves the timeline of one Service, which is built from this process's recent log lines.
pub(crate) async fn timeline(
    State(shared): State<Arc<Shared>>,
    Path((namespace, name)): Path<(String, String)>,
    Query(window): Query<Window>,
) -> Response {
    if !is_valid_name(&namespace) || !is_valid_name(&name) {
        return reject(StatusCode::BAD_REQUEST, "invalid object name");
    }
    if window.start.zip(window.end).is_some_and(|(start, end)| start > end) {
        return reject(StatusCode::BAD_REQUEST, "start must not be after end");
    }
    let excerpt = shared.reconciles.excerpt(&namespace, &name);
    let now = jiff::Timestamp::now().as_millisecond();
    Json(history::of_service(&namespace, &name, &excerpt, window, now)).into_response()
}

/// Serves the first rows of `logs --outages` for this process's recent log lines.
pub(crate) async fn outages(State(shared): State<Arc<Shared>>) -> Response {
    Json(history::outages(&shared.reconciles.all(), jiff::Timestamp::now().as_millisecond())).into_response()
}

/// Streams three types of server-sent event:
///
/// * `changes` carries the rows that changed.
/// * `reconciles` carries new log lines.
/// * `anew` tells the browser to reload all rows.
pub(crate) async fn events(State(shared): State<Arc<Shared>>) -> Response {
    let Some(viewer) = shared.live.add_viewer() else {
        return reject(StatusCode::SERVICE_UNAVAILABLE, "too many viewers: close another tab");
    };
    let subscription = Subscription {
        pushes: viewer.watch_state.subscribe_to_updates(),
        lines: shared.reconciles.subscribe_to_lines(),
        _viewer: viewer,
        has_started: false,
    };
    let shutdown = shared.shutdown.clone();
    let stream = stream::unfold(Some(subscription), move |subscription| {
        let shutdown = shutdown.clone();
        async move {
            let mut subscription = subscription?;
            let event = tokio::select! {
                event = subscription.next() => event?,
                () = shutdown.cancelled() => return None,
            };
            Some((Ok::<_, Infallible>(event), Some(subscription)))
        }
    });
    sse(stream)
}

fn sse(stream: impl Stream<Item = Result<Event, Infallible>> + Send + 'static) -> Response {
    Sse::new(stream).keep_alive(KeepAlive::default()).into_response()
}

/// The subscriptions of one viewer.
struct Subscription {
    /// Updates to the rows of the tables.
    pushes: Receiver<Push>,
    lines: Receiver<Line>,
    has_started: bool,
    _viewer: Viewer,
}

impl Subscription {
    /// The next event, or `None` once the watches have stopped.
    async fn next(&mut self) -> Option<Event> {
        if !std::mem::replace(&mut self.has_started, true) {
            // The subscription exists, so a viewer who loads the rows now misses no change.
            return Some(Event::default().event("anew").data("begin"));
        }
        tokio::select! {
            push = self.pushes.recv() => match push {
                Ok(Push::Changes(text)) => Some(Event::default().event("changes").data(&*text)),
                Ok(Push::Reload) => Some(Event::default().event("anew").data("too many changes")),
                Err(RecvError::Lagged(_)) => {
                    // The queued changes are stale too.
                    self.pushes = self.pushes.resubscribe();
                    Some(Event::default().event("anew").data("this browser fell behind"))
                }
                Err(RecvError::Closed) => None,
            },
            line = self.lines.recv() => {
                let mut lines: Vec<Line> = line.into_iter().collect();
                sleep(BATCH_PERIOD).await;
                while lines.len() < MAX_BATCH_LINES && let Ok(line) = self.lines.try_recv() {
                    lines.push(line);
                }
                Some(Event::default().event("reconciles").data(reconciles::json_list(&lines)))
            }
        }
    }
}

/// Serves one Service with its EndpointSlices.
pub(crate) async fn service(
    State(shared): State<Arc<Shared>>,
    Path((namespace, name)): Path<(String, String)>,
) -> Response {
    if !is_valid_name(&namespace) || !is_valid_name(&name) {
        return reject(StatusCode::BAD_REQUEST, "invalid object name");
    }
    let objects: Api<DynamicObject> =
        Api::namespaced_with(shared.client.clone(), &namespace, &Kind::Services.resource());
    let slices: Api<kinds::Slice> =
        Api::namespaced_with(shared.client.clone(), &namespace, &Kind::Slices.resource());
    let by_service_label = ListParams::default().labels(&format!("{SERVICE_LABEL}={name}"));
    let read = futures::try_join!(get_by_name(&objects, &name), slices.list(&by_service_label));
    match read {
        Ok((object, slices)) => {
            let object = object.and_then(|object| serde_json::to_value(object).ok());
            Json(view::service(object, slices.items, shared.slice_limits)).into_response()
        }
        Err(error) => api_error_response(&error),
    }
}

/// Serves one object, with only the fields that the web UI may show.
pub(crate) async fn object(
    State(shared): State<Arc<Shared>>,
    Path((resource, name)): Path<(String, String)>,
) -> Response {
    let Some(resource) = resource_of(&resource) else {
        return reject(StatusCode::NOT_FOUND, "the web UI does not show this kind");
    };
    let (namespace, name) = name.split_once('/').unwrap_or(("", &name));
    if !is_valid_name(name) || !(namespace.is_empty() || is_valid_name(namespace)) {
        return reject(StatusCode::BAD_REQUEST, "invalid object name");
    }
    let client = shared.client.clone();
    let objects: Api<DynamicObject> = if namespace.is_empty() {
        Api::all_with(client, &resource)
    } else {
        Api::namespaced_with(client, namespace, &resource)
    };
    match get_by_name(&objects, name).await {
        Ok(Some(object)) => {
            let object = serde_json::to_value(object).unwrap_or_default();
            Json(redact::visible(&resource.plural, object)).into_response()
        }
        Ok(None) => reject(StatusCode::NOT_FOUND, "object not found"),
        Err(error) => api_error_response(&error),
    }
}

/// Reads one object. For most kinds, the controllers' RBAC role allows `list` but not `get`. After a 403, the function therefore
/// sends a list request that is filtered by name.
async fn get_by_name(objects: &Api<DynamicObject>, name: &str) -> Result<Option<DynamicObject>, kube::Error> {
    match objects.get_opt(name).await {
        Err(kube::Error::Api(status)) if status.code == StatusCode::FORBIDDEN.as_u16() => {
            let by_name = ListParams::default().fields(&format!("metadata.name={name}"));
            Ok(objects.list(&by_name).await?.items.pop())
        }
        result => result,
    }
}

/// Serves the explanation of an object.
pub(crate) async fn explain(
    State(shared): State<Arc<Shared>>,
    Path((kind, name)): Path<(String, String)>,
) -> Response {
    if !kind.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-')
        || !name.split('/').all(is_valid_name)
    {
        return reject(StatusCode::BAD_REQUEST, "invalid object name");
    }
    let (namespace, name) = name.split_once('/').unwrap_or(("", &name));
    match shared.explainer.explain(&kind, namespace, name).await {
        Ok(explained) => Json(explained).into_response(),
        Err(rejection) => reject(rejection.status, &rejection.message),
    }
}

/// Checks all Services for problems and serves the findings.
pub(crate) async fn findings(State(shared): State<Arc<Shared>>) -> Response {
    // Use a separate task, so that a viewer who disconnects does not cancel the check or skip the pause that follows it.
    match tokio::spawn(async move { shared.findings.fresh_report(shared.explainer.check()).await }).await {
        Ok(Ok(report)) => ([(header::CONTENT_TYPE, JSON)], report).into_response(),
        Ok(Err(rejection)) => reject(rejection.status, &rejection.message),
        Err(error) => reject(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
    }
}

/// Returns the API resource for a name in a URL path, if the web UI shows objects of that resource.
fn resource_of(name: &str) -> Option<ApiResource> {
    if name == "pods" {
        return Some(ApiResource::erase::<Pod>(&()));
    }
    Kind::ALL.into_iter().find(|kind| kind.name() == name).map(Kind::resource)
}

/// Returns whether `text` can be the name of a displayed object. Such a name has no characters that are special in a URL path.
fn is_valid_name(text: &str) -> bool {
    !text.is_empty()
        && text.len() <= 253
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b':'))
        && !text.starts_with('.')
}

/// The response for a failed API request.
fn api_error_response(error: &kube::Error) -> Response {
    match error {
        kube::Error::Api(status) => {
            let code = StatusCode::from_u16(status.code).unwrap_or(StatusCode::BAD_GATEWAY);
            reject(code, &status.message)
        }
        error => reject(StatusCode::BAD_GATEWAY, &format!("the API request failed: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("hello", true)]
    #[case("10.96.0.1", true)]
    #[case("fd00::1", true)]
    #[case("", false)]
    #[case("..", false)]
    #[case("a/b", false)]
    #[case("a?b", false)]
    #[case("a%2fb", false)]
    fn names_with_special_path_characters_are_rejected(#[case] text: &str, #[case] expected: bool) {
        assert_eq!(is_valid_name(text), expected);
    }

    #[test]
    fn only_kinds_that_are_shown_are_read() {
        assert!(resource_of("secrets").is_none());
        assert_eq!(resource_of("nodeports").unwrap().plural, "nodeports");
    }
}
