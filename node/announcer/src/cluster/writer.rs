//! Writes a Service's `Announced` condition and its list of announced addresses, and emits an Event whenever the condition changes.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use parking_lot::Mutex;
use serde_json::{Value, json};
use service_allocators::load_balancer::{ANNOUNCED_CONDITION, ANNOUNCED_RECORD};
use service_client::objects::ObjectKind;
use service_client::watch::cache::ObjectName;
use service_controller::reconcile::{Attempt, Outcome, Patcher, Reconciler, WorkItem, WorkQueue};
use service_controller::report::events::ObjectEvent;
use service_controller::report::trigger::Event;
use tokio::time::Instant;

use super::state::{DesiredCondition, LastWrite, SentPatch, State};
use crate::plan::condition::{ANNOUNCED, ConditionContent};

/// The shortest time between two writes of a Service.
const WRITE_INTERVAL: Duration = Duration::from_millis(500);
/// How many times in a row the same condition may be written. Without a limit, two nodes that miss each other's heartbeats would
/// overwrite each other's condition forever.
const MAX_WRITES: u8 = 4;
/// Replaces `MAX_WRITES` if the condition that a node writes may be wrong, for example because the node receives no frames. Such a node
/// stops writing first, so the last write comes from the node that can serve the address.
const MAX_DOUBTFUL_WRITES: u8 = 2;
/// After this long, a write no longer counts against `MAX_WRITES` and `MAX_DOUBTFUL_WRITES`.
const WRITE_COUNT_EXPIRY: Duration = Duration::from_mins(1);

pub(super) struct ConditionWriter {
    pub(super) state: Arc<Mutex<State>>,
    pub(super) patcher: Patcher,
    pub(super) queue: Arc<WorkQueue>,
}

impl Reconciler for ConditionWriter {
    fn first_work(&self) -> Vec<WorkItem<impl Into<ObjectName>>> {
        self.state.lock().all_services(Event::Start)
    }

    async fn reconcile(&self, attempt: &Attempt) -> Outcome {
        let name = attempt.object();
        let (work, decision) = {
            let state = &mut *self.state.lock();
            (state.refresh(), Self::decide(state, name))
        };
        self.queue.enqueue_all(work);
        let Some((service, patch, content)) = decision else { return Ok(None) };
        attempt.decided(|| {
            content.as_ref().map_or("remove the condition", |content| &content.message).to_owned()
        });
        // The patch specifies the resource version, so it cannot be applied to a Service that is no longer a LoadBalancer.
        let target = (ObjectKind::Services, &service);
        if !self.patcher.strategic_merge(attempt, target, Some("status"), patch).await? {
            return Ok(None);
        }
        // Delay the next reconcile of this Service.
        attempt.hold_back(WRITE_INTERVAL);
        let Some(content) = content else { return Ok(None) };
        let message = content.message.clone();
        attempt.emit(match (content.reason, content.warning) {
            (ANNOUNCED, None) => ObjectEvent::normal(&service, ANNOUNCED, message),
            (ANNOUNCED, Some(reason)) | (reason, _) => ObjectEvent::warning(&service, reason, message),
        });
        let state = &mut *self.state.lock();
        let count = recent_writes(state, name, &content) + 1;
        if state.services.contains_key(name) {
            state.written.insert(name.clone(), LastWrite { content, count, time: Instant::now() });
        }
        Ok(None)
    }
}

/// Returns how many times in a row this process has recently written this condition.
fn recent_writes(state: &State, name: &ObjectName, content: &ConditionContent) -> u8 {
    let last = state.written.get(name).filter(|last| last.time.elapsed() < WRITE_COUNT_EXPIRY);
    last.filter(|last| last.content.message == content.message).map_or(0, |last| last.count)
}

impl ConditionWriter {
    /// Returns the Service to patch, the patch, and the content of the new condition, or `None` if no write is needed.
    fn decide(state: &mut State, name: &ObjectName) -> Option<(Service, Value, Option<ConditionContent>)> {
        let service = state.services.get(name)?;
        let stored = service.announced.as_ref();
        let (condition, content) = match state.desired_condition(name, service) {
            DesiredCondition::Unchanged => {
                state.written.entry(name.clone()).and_modify(|written| written.count = 0);
                return None;
            }
            DesiredCondition::Absent => {
                (stored.map(|_| json!({"type": ANNOUNCED_CONDITION, "$patch": "delete"}))?, None)
            }
            DesiredCondition::Present(content) => {
                let status = if content.reason == ANNOUNCED { "True" } else { "False" };
                let same_status = stored.filter(|stored| stored.status == status);
                if same_status.is_some_and(|stored| {
                    stored.reason == content.reason && stored.message == content.message
                }) {
                    // After an upgrade, this process treats the condition that the previous process wrote as its own.
                    let count = recent_writes(state, name, &content);
                    state.written.insert(name.clone(), LastWrite { content, count, time: Instant::now() });
                    return None;
                }
                let limit = if content.is_doubtful { MAX_DOUBTFUL_WRITES } else { MAX_WRITES };
                // Only the controller writes `Unknown`, and it accepts the correction.
                let is_withdrawn = stored.is_some_and(|stored| stored.status == "Unknown");
                if !is_withdrawn && recent_writes(state, name, &content) >= limit {
                    return None;
                }
                let since = same_status
                    .map_or_else(|| Time(Timestamp::now()), |stored| stored.last_transition_time.clone());
                let condition = json!({
                    "type": ANNOUNCED_CONDITION,
                    "status": status,
                    "reason": content.reason,
                    "message": content.message,
                    "lastTransitionTime": since,
                });
                if content.reason == ANNOUNCED {
                    let sent = SentPatch {
                        replaces: service.resource_version.clone(),
                        message: content.message.clone(),
                    };
                    state.sent.insert(name.clone(), sent);
                }
                (condition, Some(content))
            }
        };
        let metadata = ObjectMeta {
            namespace: Some(name.namespace.to_string()),
            name: Some(name.name.to_string()),
            uid: service.uid.clone(),
            resource_version: service.resource_version.clone(),
            ..ObjectMeta::default()
        };
        // The annotation lists the announced addresses only while the status is `False`, because `True` means that all are announced.
        // This keeps the annotation out of the exported manifest of a working Service, where it could become outdated.
        let announced_addresses =
            state.announced_annotation(service).filter(|_| condition["status"] == "False");
        let annotations = json!({ANNOUNCED_RECORD: announced_addresses});
        let patch = json!({"metadata": {"annotations": annotations}, "status": {"conditions": [condition]}});
        Some((Service { metadata, ..Service::default() }, patch, content))
    }
}
