//! Watches all EndpointSlices, and tracks the readiness of each pod's endpoint and the time of its last change.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::{sync::Notify, task::JoinHandle, time::timeout};

use crate::{
    measure::workload,
    servers::http::{Client, HttpError, Target, request},
};

/// The state of the slices, as of the last event that was read.
#[derive(Debug, Default)]
struct SliceState {
    /// Maps a pod's number (7 for `pod-7`) to the readiness of its endpoint, and to the time when that readiness was first observed.
    pods: HashMap<usize, (bool, Instant)>,
    /// The numbers of the pods in each slice, by the slice's `namespace/name`.
    slices: HashMap<String, Vec<usize>>,
    events: usize,
}

/// A watch of all EndpointSlices. The watch closes when this value is dropped.
#[derive(Debug)]
pub struct SliceWatch {
    slice_state: Arc<Mutex<SliceState>>,
    changed: Arc<Notify>,
    reader_task: JoinHandle<()>,
}

impl Drop for SliceWatch {
    fn drop(&mut self) {
        self.reader_task.abort();
    }
}

impl SliceWatch {
    /// Starts the watch, which begins with the existing slices.
    pub async fn follow(target: &Target) -> Result<Self, HttpError> {
        let path = "/apis/discovery.k8s.io/v1/endpointslices?watch=true&resourceVersion=0";
        let response = Client::new(target.clone()).open(request("GET", path, Bytes::new())?).await?;
        let (slice_state, changed) = (Arc::new(Mutex::new(SliceState::default())), Arc::new(Notify::new()));
        let reader_task =
            tokio::spawn(read_events(response.into_body(), Arc::clone(&slice_state), Arc::clone(&changed)));
        Ok(Self { slice_state, changed, reader_task })
    }

    /// How many pods have a ready endpoint.
    pub fn ready(&self) -> usize {
        self.slice_state.lock().pods.values().filter(|(ready, _)| *ready).count()
    }

    /// Returns the number of watch events received.
    pub fn events(&self) -> usize {
        self.slice_state.lock().events
    }

    /// Waits until a pod's endpoint has the given readiness. Returns the time at which that readiness was first observed, or `None` on a
    /// timeout.
    pub async fn until(&self, pod: usize, ready: bool, time_limit: Duration) -> Option<Instant> {
        let wait = async {
            loop {
                let changed = self.changed.notified();
                if let Some((state, since)) = self.slice_state.lock().pods.get(&pod)
                    && *state == ready
                {
                    return *since;
                }
                changed.await;
            }
        };
        timeout(time_limit, wait).await.ok()
    }

    /// Waits until the endpoint of a pod is unready or gone, and returns the time of that observation, or `None` on a timeout.
    pub async fn until_removed(&self, pod: usize, time_limit: Duration) -> Option<Instant> {
        let wait = async {
            loop {
                let changed = self.changed.notified();
                if !self.slice_state.lock().pods.get(&pod).is_some_and(|(ready, _)| *ready) {
                    return Instant::now();
                }
                changed.await;
            }
        };
        timeout(time_limit, wait).await.ok()
    }

    /// Waits until exactly `pods` pods have a ready endpoint. Returns false on a timeout.
    pub async fn until_ready(&self, pods: usize, time_limit: Duration) -> bool {
        let wait = async {
            while self.ready() != pods {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(time_limit, wait).await.is_ok()
    }
}

#[derive(Deserialize)]
struct Event {
    #[serde(rename = "type")]
    kind: String,
    object: Slice,
}

#[derive(Deserialize)]
struct Slice {
    metadata: NamespacedName,
    endpoints: Option<Vec<Endpoint>>,
}

#[derive(Deserialize)]
struct NamespacedName {
    name: String,
    #[serde(default)]
    namespace: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Endpoint {
    target_ref: Option<NamespacedName>,
    conditions: Conditions,
}

#[derive(Deserialize)]
struct Conditions {
    ready: Option<bool>,
}

async fn read_events(
    mut body: hyper::body::Incoming,
    slice_state: Arc<Mutex<SliceState>>,
    changed: Arc<Notify>,
) {
    let mut unparsed: Vec<u8> = Vec::new();
    while let Some(Ok(frame)) = body.frame().await {
        let now = Instant::now();
        unparsed.extend_from_slice(frame.data_ref().map_or(&[][..], Bytes::as_ref));
        let mut begin = 0;
        while let Some(length) = unparsed[begin..].iter().position(|byte| *byte == b'\n') {
            if let Ok(event) = serde_json::from_slice(&unparsed[begin..begin + length]) {
                slice_state.lock().apply_event(event, now);
            }
            begin += length + 1;
        }
        unparsed.drain(..begin);
        changed.notify_waiters();
    }
}

impl SliceState {
    fn apply_event(&mut self, event: Event, now: Instant) {
        let slice = event.object;
        let key = format!("{}/{}", slice.metadata.namespace, slice.metadata.name);
        self.events += 1;
        let before = self.slices.remove(&key).unwrap_or_default();
        let is_deleted = event.kind == "DELETED";
        let states: HashMap<usize, bool> = slice
            .endpoints
            .into_iter()
            .flatten()
            .filter(|_| !is_deleted)
            .filter_map(|endpoint| {
                Some((
                    workload::number(&endpoint.target_ref?.name)?,
                    endpoint.conditions.ready.unwrap_or(true),
                ))
            })
            .collect();
        for pod in before.into_iter().filter(|pod| !states.contains_key(pod)) {
            if !self.slices.values().any(|pods| pods.contains(&pod)) {
                self.pods.remove(&pod);
            }
        }
        for (pod, ready) in &states {
            let last_seen = self.pods.entry(*pod).or_insert((*ready, now));
            if last_seen.0 != *ready {
                *last_seen = (*ready, now);
            }
        }
        self.slices.insert(key, states.into_keys().collect());
    }
}
