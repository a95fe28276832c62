//! Streams the events of one resource as JSON lines, until the client disconnects, the timeout expires or the server shuts down.
//!
//! This module applies selectors to events, and produces the initial events of a streaming list, bookmarks, and the final error
//! of a watch that fell behind. The events come from the store.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::{BufMut, Bytes, BytesMut};
use futures::stream;
use http::{Response, StatusCode};
use jiff::Timestamp;
use serde_json::{Value, json};
use service_api::status;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::decode;
use crate::registry::error::ApiError;
use crate::registry::object::queried_version;
use crate::registry::resource_info::ResourceInfo;
use crate::registry::selectors::Selection;
use crate::registry::verbs::Api;
use crate::registry::{LabIndex, Target, object};
use crate::store::{Event, EventType, Gone, Stored, Watch};

use super::errors::status_value;
use super::negotiate::{Format, Shape};
use super::params::ListOptions;
use super::respond::{self, RenderOptions};

/// The interval between bookmarks.
const BOOKMARK_INTERVAL: Duration = Duration::from_mins(1);
/// The minimum duration in seconds of a watch without `timeoutSeconds`. Each such watch lasts a random time between this minimum and
/// twice the minimum.
const MIN_DURATION_SECONDS: u64 = 1800;
/// The maximum duration of a watch. A client could otherwise request a timeout that overflows the clock.
const MAX_DURATION: Duration = Duration::from_hours(24 * 365);
/// A watch yields to other connections after this many comparisons. Matching one event against one selector term is one comparison.
const COMPARISONS_PER_YIELD: usize = 4096;
/// Events are sent in chunks of about this many bytes.
const CHUNK_BYTES: usize = 64 * 1024;

/// The starting point of a watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Start {
    /// An `ADDED` event for every existing object, followed by the changes.
    Objects,
    /// The changes after the current revision.
    Now,
    /// The changes after this revision.
    After(u64),
}

/// Starts a watch.
///
/// # Errors
/// 500 for an invalid resource version, as in kube-apiserver. A version that is too old is reported as an event in the stream.
pub(crate) fn watch(
    api: Arc<Api>,
    target: &Target,
    options: &ListOptions,
    selection: Selection,
    render_options: RenderOptions,
    closing: CancellationToken,
) -> Result<Response<Body>, ApiError> {
    let start = start(options)?;
    if render_options.rendering.format != Format::Json {
        let streams = ["application/json;stream=watch", "application/vnd.kubernetes.protobuf;stream=watch"];
        return Err(status::not_acceptable(&streams).into());
    }
    let mut state = State {
        namespace: target.namespace_filter().map(str::to_owned),
        target: target.clone(),
        selection,
        render_options,
        columns_sent: false,
        watch: None,
        ready_chunks: VecDeque::new(),
        bookmarks: options.bookmarks,
        bookmark_at: Instant::now() + BOOKMARK_INTERVAL,
        ends_at: Instant::now() + watch_duration(options.timeout_seconds),
        closing,
        api,
    };
    match start {
        // A watch without a resource version is also a streaming list, even without `sendInitialEvents`.
        Start::Objects => state.begin_with_objects(options.bookmarks),
        Start::Now => state.watch = Some(state.api.store.read_and_watch(target.id, |_| ()).1),
        Start::After(revision) => match state.api.store.watch(target.id, revision) {
            Ok(watch) => state.watch = Some(watch),
            Err(gone) => state.close_with_error(&gone),
        },
    }
    let frames = stream::unfold(state, |mut state| async move {
        let chunk = state.next_chunk().await?;
        Some((Ok::<_, !>(chunk), state))
    });
    Ok(respond::text(StatusCode::OK, Format::Json.content_type(), Body::from_stream(frames)))
}

fn start(options: &ListOptions) -> Result<Start, ApiError> {
    let version = match options.resource_version.as_str() {
        "" => None,
        text => Some(queried_version(text).map_err(status::plain_500)?),
    };
    Ok(match (options.send_initial_events, version) {
        (Some(true), _) | (None, None | Some(0)) => Start::Objects,
        (Some(false), None | Some(0)) => Start::Now,
        (Some(false) | None, Some(revision)) => Start::After(revision),
    })
}

fn watch_duration(seconds: Option<i64>) -> Duration {
    match seconds.and_then(|seconds| u64::try_from(seconds).ok()).filter(|seconds| *seconds > 0) {
        Some(seconds) => Duration::from_secs(seconds).min(MAX_DURATION),
        None => Duration::from_secs(MIN_DURATION_SECONDS + rand::random_range(0..MIN_DURATION_SECONDS)),
    }
}

/// The state of an open watch.
struct State {
    api: Arc<Api>,
    target: Target,
    namespace: Option<String>,
    selection: Selection,
    render_options: RenderOptions,
    /// Only the first event of a table watch has the column definitions.
    columns_sent: bool,
    /// `None` once no more events will follow.
    watch: Option<Watch<LabIndex>>,
    /// The chunks that are ready to be sent.
    ready_chunks: VecDeque<Bytes>,
    bookmarks: bool,
    bookmark_at: Instant,
    ends_at: Instant,
    closing: CancellationToken,
}

impl State {
    fn begin_with_objects(&mut self, send_bookmark: bool) {
        let (objects, revision, watch) =
            self.api.store.list_and_watch(self.target.id, self.namespace.as_deref());
        self.watch = Some(watch);
        let mut buffer = BytesMut::new();
        for stored in &objects {
            if self.is_selected(stored) {
                self.write_stored(&mut buffer, "ADDED", stored);
                self.flush(&mut buffer, CHUNK_BYTES);
            }
        }
        if send_bookmark {
            self.write_bookmark(&mut buffer, revision, true);
        }
        self.flush(&mut buffer, 0);
    }

    fn close_with_error(&mut self, gone: &Gone) {
        let mut buffer = BytesMut::new();
        let status = status_value(&status::gone(gone.to_string()));
        write_line(&mut buffer, "ERROR", &serde_json::to_vec(&status).unwrap_or_default());
        self.flush(&mut buffer, 0);
        self.watch = None;
    }

    fn flush(&mut self, buffer: &mut BytesMut, threshold: usize) {
        if buffer.len() > threshold {
            self.ready_chunks.push_back(buffer.split().freeze());
        }
    }

    /// The next bytes to send; `None` ends the stream.
    async fn next_chunk(&mut self) -> Option<Bytes> {
        loop {
            if let Some(chunk) = self.ready_chunks.pop_front() {
                return Some(chunk);
            }
            let mut watch = self.watch.take()?;
            let batch = tokio::select! {
                biased;
                () = self.closing.cancelled() => return None,
                () = tokio::time::sleep_until(self.ends_at) => return None,
                () = tokio::time::sleep_until(self.bookmark_at), if self.bookmarks => None,
                batch = watch.next_batch() => Some(batch),
            };
            let mut buffer = BytesMut::new();
            match batch {
                Some(Ok(events)) => {
                    let events_per_yield = (COMPARISONS_PER_YIELD / self.selection.terms().max(1)).max(1);
                    for (at, event) in events.iter().enumerate() {
                        if at > 0 && at % events_per_yield == 0 {
                            tokio::task::yield_now().await;
                        }
                        self.write_event(&mut buffer, event);
                    }
                    self.watch = Some(watch);
                }
                Some(Err(gone)) => self.close_with_error(&gone),
                None => {
                    let revision = watch.progress();
                    self.write_bookmark(&mut buffer, revision, false);
                    self.bookmark_at = Instant::now() + BOOKMARK_INTERVAL;
                    self.watch = Some(watch);
                }
            }
            self.flush(&mut buffer, 0);
        }
    }

    fn is_selected(&self, stored: &Stored) -> bool {
        self.namespace.as_deref().is_none_or(|namespace| *namespace == *stored.namespace)
            && (self.selection.is_everything()
                || self.selection.matches(self.api.registry.info(self.target.id), stored))
    }

    /// Writes an event. An object that starts to match the selectors is sent as `ADDED`, and an object that stops matching is sent as
    /// `DELETED`.
    fn write_event(&mut self, buffer: &mut BytesMut, event: &Event) {
        let matched_before = event.previous.as_deref().is_some_and(|previous| self.is_selected(previous));
        let matches_now = event.ty != EventType::Deleted && self.is_selected(&event.object);
        match (matched_before, matches_now) {
            (false, false) => {}
            (false, true) => self.write_stored(buffer, "ADDED", &event.object),
            (true, true) => self.write_stored(buffer, "MODIFIED", &event.object),
            (true, false) if event.ty == EventType::Deleted => {
                self.write_stored(buffer, "DELETED", &event.object);
            }
            (true, false) => {
                let Some(previous) = &event.previous else { return };
                let mut last = object::parse(&previous.body);
                let version = Value::String(event.revision.to_string());
                object::set_meta(&mut last, "resourceVersion", Some(version));
                self.write_value(buffer, "DELETED", last);
            }
        }
    }

    fn write_stored(&mut self, buffer: &mut BytesMut, event_type: &str, stored: &Stored) {
        let decorates = self.api.registry.info(self.target.id).strategy.decorates();
        if self.render_options.rendering.shape == Shape::Object
            && self.render_options.is_verbatim()
            && !decorates
        {
            write_line(buffer, event_type, &stored.body);
        } else {
            self.write_value(buffer, event_type, object::parse(&stored.body));
        }
    }

    fn write_value(&mut self, buffer: &mut BytesMut, event_type: &str, mut value: Value) {
        let api = Arc::clone(&self.api);
        let info: &ResourceInfo = api.registry.info(self.target.id);
        info.strategy.on_read(&mut value);
        let with_columns = !std::mem::replace(&mut self.columns_sent, true);
        self.render_options.now = Timestamp::now();
        let shaped = self.render_options.single(info, value, with_columns);
        write_line(buffer, event_type, &serde_json::to_vec(&shaped).unwrap_or_default());
    }

    fn write_bookmark(&mut self, buffer: &mut BytesMut, revision: u64, end_of_initial: bool) {
        let schema = self.api.registry.schema(self.target.id);
        let mut metadata = json!({ "resourceVersion": revision.to_string() });
        if end_of_initial {
            metadata["annotations"] = json!({ "k8s.io/initial-events-end": "true" });
        }
        let mut bookmark_object =
            decode::with_type_meta(schema, schema.zero().as_object().cloned().unwrap_or_default());
        bookmark_object["metadata"] = metadata;
        self.write_value(buffer, "BOOKMARK", bookmark_object);
    }
}

fn write_line(buffer: &mut BytesMut, event_type: &str, object: &[u8]) {
    buffer.reserve(object.len() + 40);
    buffer.put_slice(b"{\"type\":\"");
    buffer.put_slice(event_type.as_bytes());
    buffer.put_slice(b"\",\"object\":");
    buffer.put_slice(object);
    buffer.put_slice(b"}\n");
}
