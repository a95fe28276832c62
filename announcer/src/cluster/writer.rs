//! Writes a Service's `Announced` condition and its list of announced addresses, and emits an Event whenever the condition changes.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use parking_lot::Mutex;
use serde_json::{Value, json};
use service_allocators::load_balancer::{ANNOUNCED_CONDITION, ANNOUNCED_RECORD};
use service_client::api::Resource;
use service_client::watch::cache::ObjectName;
use service_controllers_runtime::reconcile::{Attempt, Outcome, Patcher, Reconciler};
use service_controllers_runtime::report::note::ObjectEvent;
use service_controllers_runtime::report::trigger::Event;
use tokio::time::Instant;

use super::state::{Sent, State, Wanted, Written};
use crate::plan::condition::{ANNOUNCED, Verdict};

/// The shortest time between two writes of a Service.
const WRITE_INTERVAL: Duration = Duration::from_millis(500);
/// How many times in a row the same condition may be written. Nodes that cannot hear each other would otherwise overwrite each other's
/// condition forever.
const MAX_WRITES: u8 = 4;
/// The lower limit for a condition that may be wrong. A node that doubts its condition stops writing first, so the node that can serve the
/// address writes last.
const MAX_DOUBTFUL_WRITES: u8 = 2;
/// After this long, a write no longer counts against `MAX_WRITES` and `MAX_DOUBTFUL_WRITES`.
const WRITE_COUNT_EXPIRY: Duration = Duration::from_mins(1);

pub(super) struct ConditionWriter {
    pub(super) state: Arc<Mutex<State>>,
    pub(super) patcher: Patcher,
}

impl Reconciler<ObjectName> for ConditionWriter {
    fn enqueue_all(&self) {
        self.state.lock().enqueue_all(Event::Start);
    }

    async fn reconcile(&self, attempt: &Attempt<ObjectName>) -> Outcome {
        let name = attempt.key();
        let Some((service, patch, verdict)) = self.decide(name) else { return Ok(None) };
        attempt.decided(|| {
            verdict.as_ref().map_or("remove the condition", |verdict| &verdict.message).to_owned()
        });
        // The patch specifies the resource version, so it cannot be applied to a Service that is no longer a LoadBalancer.
        let target = (Resource::Services, &service);
        if !self.patcher.strategic_merge(attempt, target, Some("status"), patch).await? {
            return Ok(None);
        }
        attempt.hold_back(WRITE_INTERVAL);
        let Some(verdict) = verdict else { return Ok(None) };
        let message = verdict.message.clone();
        attempt.event(match (verdict.reason, verdict.warning) {
            (ANNOUNCED, None) => ObjectEvent::normal(&service, ANNOUNCED, message),
            (ANNOUNCED, Some(reason)) | (reason, _) => ObjectEvent::warning(&service, reason, message),
        });
        let state = &mut *self.state.lock();
        let count = recent_writes(state, name, &verdict) + 1;
        if state.services.contains_key(name) {
            state.written.insert(name.clone(), Written { verdict, count, time: Instant::now() });
        }
        Ok(None)
    }
}

/// Returns how many times in a row this process has recently written this condition.
fn recent_writes(state: &State, name: &ObjectName, verdict: &Verdict) -> u8 {
    let last = state.written.get(name).filter(|last| last.time.elapsed() < WRITE_COUNT_EXPIRY);
    last.filter(|last| last.verdict.message == verdict.message).map_or(0, |last| last.count)
}

impl ConditionWriter {
    /// Returns the Service to patch, the patch, and the content of the new condition, or `None` if no write is needed.
    fn decide(&self, name: &ObjectName) -> Option<(Service, Value, Option<Verdict>)> {
        let state = &mut *self.state.lock();
        state.refresh();
        let service = state.services.get(name)?;
        let stored = service.announced.as_ref();
        let (condition, verdict) = match state.wanted(name, service) {
            Wanted::Unchanged => {
                state.written.entry(name.clone()).and_modify(|written| written.count = 0);
                return None;
            }
            Wanted::Absent => {
                (stored.map(|_| json!({"type": ANNOUNCED_CONDITION, "$patch": "delete"}))?, None)
            }
            Wanted::Present(verdict) => {
                let status = if verdict.reason == ANNOUNCED { "True" } else { "False" };
                let same_status = stored.filter(|stored| stored.status == status);
                if same_status.is_some_and(|stored| {
                    stored.reason == verdict.reason && stored.message == verdict.message
                }) {
                    // After an upgrade, this process treats the condition that the previous process wrote as its own.
                    let count = recent_writes(state, name, &verdict);
                    state.written.insert(name.clone(), Written { verdict, count, time: Instant::now() });
                    return None;
                }
                let limit = if verdict.is_doubtful { MAX_DOUBTFUL_WRITES } else { MAX_WRITES };
                if recent_writes(state, name, &verdict) >= limit {
                    return None;
                }
                let since = same_status
                    .map_or_else(|| Time(Timestamp::now()), |stored| stored.last_transition_time.clone());
                let condition = json!({
                    "type": ANNOUNCED_CONDITION,
                    "status": status,
                    "reason": verdict.reason,
                    "message": verdict.message,
                    "lastTransitionTime": since,
                });
                if verdict.reason == ANNOUNCED {
                    let sent =
                        Sent { replaces: service.resource_version.clone(), message: verdict.message.clone() };
                    state.sent.insert(name.clone(), sent);
                }
                (condition, Some(verdict))
            }
        };
        let metadata = ObjectMeta {
            namespace: Some(name.namespace.to_string()),
            name: Some(name.name.to_string()),
            uid: service.uid.clone(),
            resource_version: service.resource_version.clone(),
            ..ObjectMeta::default()
        };
        // A condition with the status `True` covers all addresses and needs no annotation. The exported manifest of a working Service
        // therefore has no annotation that could become outdated.
        let announced_addresses = state.announced_record(service).filter(|_| condition["status"] == "False");
        let annotations = json!({ANNOUNCED_RECORD: announced_addresses});
        let patch = json!({"metadata": {"annotations": annotations}, "status": {"conditions": [condition]}});
        Some((Service { metadata, ..Service::default() }, patch, verdict))
    }
}
