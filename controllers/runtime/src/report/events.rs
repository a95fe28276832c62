//! Sends Events (core/v1, which `kubectl describe` shows). The controllers decide what to emit, and how often.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde_json::json;
use tokio::sync::mpsc;

use super::cause::Cause;
use super::failures::Subject;
use super::lines::line_of;
use super::log::{About, Failure, FailureLog};
use super::look::LookId;
use super::note::{Note, ObjectEvent};
use crate::api::{ApiServer, RequestError, Resource, Verb, Write};
use crate::controller::ControllerId;
use crate::keys;

/// How many Events may be queued. More are dropped and counted.
const WAITING: usize = 1000;
/// How often a warning that still applies is emitted again. By default an API server keeps an Event for an hour.
pub const REPEAT_WARNINGS: Duration = Duration::from_mins(30);
/// Attempts per Event, as in client-go.
const ATTEMPTS: u32 = 12;
/// The longest time between those attempts, as in client-go.
const RETRY: Duration = Duration::from_secs(10);
/// Bytes of an object's name that fit into an Event's name before the timestamp.
const NAME_PREFIX: usize = 230;

/// Queues Events for the API server.
#[derive(Clone, Debug)]
pub struct Reporter {
    notes: mpsc::Sender<(ControllerId, ObjectEvent, Option<LookId>)>,
    dropped: Arc<AtomicU64>,
}

impl Reporter {
    /// A reporter, and the task that sends its Events until all reporters are gone. Transient failures are retried;
    /// `failures` logs all of them.
    pub fn new(api: Arc<dyn ApiServer>, failures: Arc<FailureLog>) -> (Self, impl Future<Output = ()>) {
        let (notes, mut waiting) = mpsc::channel::<(ControllerId, ObjectEvent, _)>(WAITING);
        let task = async move {
            while let Some((controller, note, look)) = waiting.recv().await {
                let write = request(controller, &note, look, jiff::Timestamp::now());
                deliver(&*api, &failures, &write, note.reason).await;
            }
        };
        (Self { notes, dropped: Arc::default() }, task)
    }

    /// Queues an Event, and logs it if it is a warning. Delivery is not guaranteed.
    pub fn tell(&self, note: Note) {
        self.tell_of(note, None);
    }

    /// Like [`tell`](Self::tell), with the ID of the reconcile that caused it.
    pub fn tell_of(&self, note: Note, look: Option<LookId>) {
        self.emit(note.controller.into(), note.into(), look);
    }

    /// Sends an Event, and logs it if it is a warning.
    pub(crate) fn emit(&self, controller: ControllerId, note: ObjectEvent, look: Option<LookId>) {
        if note.warning {
            let of = |kind: &str| (note.kind == kind).then_some(&*note.name);
            let namespace = Some(&*note.namespace).filter(|namespace| !namespace.is_empty());
            line_of!(
                controller,
                warn,
                controller = controller.name(),
                namespace,
                service = of("Service").or(of("Endpoints")),
                servicecidr = of("ServiceCIDR"),
                nodeportrange = of("NodePortRange"),
                servicepool = of("ServicePool"),
                pool = of("LoadBalancerPool").or(of("IPAddressPool")),
                slices = of("EndpointSlice"),
                reason = note.reason,
                id = look.map(tracing::field::display),
                "{}",
                note.message
            );
        }
        self.enqueue(controller, note, look);
    }

    /// Queues an Event without logging it.
    pub fn send(&self, note: Note, look: Option<LookId>) {
        self.enqueue(note.controller.into(), note.into(), look);
    }

    fn enqueue(&self, controller: ControllerId, note: ObjectEvent, look: Option<LookId>) {
        if self.notes.try_send((controller, note, look)).is_err() {
            let dropped = self.dropped.fetch_add(1, Ordering::Relaxed) + 1;
            // Logged ever more rarely.
            if dropped.is_power_of_two() {
                tracing::warn!(dropped, "Event queue is full; dropping Events");
            }
        }
    }
}

/// Creates an Event, retrying while the server is unreachable or overloaded.
async fn deliver(api: &dyn ApiServer, failures: &FailureLog, write: &Write, reason: &str) {
    for attempt in 1..=ATTEMPTS {
        let error = match api.write(write).await {
            // The name is fixed, so an attempt whose response was lost leaves no duplicate.
            Ok(_) | Err(RequestError::Exists(_)) => return failures.works(&Subject::Events),
            Err(error) => error,
        };
        let cause = Cause::of(&error);
        let transient = cause.is_silence() || matches!(cause, Cause::Unwell(_) | Cause::Unauthorized);
        let again = (transient && attempt < ATTEMPTS).then(|| RETRY.mul_f64(rand::random_range(0.5..1.0)));
        let about = About { verb: Some(write.verb.name()), object: Some("events"), trigger: Some(reason) };
        failures.failed(&Subject::Events, &[Failure { about, cause: &cause, why: &error }], again);
        let Some(again) = again else { return };
        tokio::time::sleep(again).await;
    }
}

/// A valid DNS subdomain, even if the object is named by an IPv6 address or its name has the maximum length.
fn event_name(object: &str, now: jiff::Timestamp) -> String {
    let valid = |c: char| if c.is_ascii_alphanumeric() || c == '.' { c.to_ascii_lowercase() } else { '-' };
    let prefix: String = object.chars().map(valid).take(NAME_PREFIX).collect();
    let time = format!("{:x}", now.as_nanosecond());
    let labels = prefix.split('.').map(|label| label.trim_matches('-')).filter(|label| !label.is_empty());
    labels.chain([time.as_str()]).collect::<Vec<_>>().join(".")
}

/// The request that creates an Event at the time `now`.
#[must_use]
pub fn event(note: &Note, look: Option<LookId>, now: jiff::Timestamp) -> Write {
    request(note.controller.into(), &note.clone().into(), look, now)
}

fn request(
    controller: ControllerId,
    note: &ObjectEvent,
    look: Option<LookId>,
    now: jiff::Timestamp,
) -> Write {
    let component = controller.names().component;
    let namespace = if note.namespace.is_empty() { "default".into() } else { Arc::clone(&note.namespace) };
    let time = jiff::Timestamp::from_second(now.as_second()).unwrap_or(now).to_string();
    let mut involved = json!({
        "apiVersion": note.api_version,
        "kind": note.kind,
        "name": &*note.name,
        "uid": note.uid.to_string(),
    });
    if !note.namespace.is_empty() {
        involved["namespace"] = json!(&*note.namespace);
    }
    let mut metadata = json!({"name": event_name(&note.name, now), "namespace": &*namespace});
    if let Some(look) = look {
        metadata["annotations"] = json!({keys::RECONCILE_ID: look.to_string()});
    }
    let body = json!({
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": metadata,
        "involvedObject": involved,
        "reason": note.reason,
        "message": note.message.chars().take(1024).collect::<String>(),
        "type": if note.warning { "Warning" } else { "Normal" },
        "source": {"component": component},
        "reportingComponent": component,
        "reportingInstance": "",
        "firstTimestamp": time,
        "lastTimestamp": time,
        "count": 1,
    });
    Write {
        verb: Verb::Create,
        resource: Resource::Events,
        namespace: Some(namespace),
        name: None,
        status: false,
        body: body.to_string().into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_names_are_dns_subdomains() {
        let name = |object: &str| event_name(object, jiff::Timestamp::from_nanosecond(0xab).unwrap());
        assert_eq!(
            ["web", "10.96.0.5", "fd00::a", "fd00::", "::"].map(name),
            ["web.ab", "10.96.0.5.ab", "fd00--a.ab", "fd00.ab", "ab"]
        );
        assert!(event_name(&"a".repeat(253), jiff::Timestamp::MAX).len() <= 253);
    }
}
