//! Emits the Events of the lab's simulated components, on the objects that a user would inspect.

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::local::{EVENTS, Local};
use crate::registry::object::meta;

/// The involved object and the source of an Event.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EventSubject<'a> {
    /// The object.
    pub(crate) object: &'a Value,
    /// The component, such as `kubelet`.
    pub(crate) component: &'a str,
    /// The component's host. It may be empty.
    pub(crate) host: &'a str,
}

/// Describes an Event that can recur. All occurrences share one Event object, whose `count` is updated.
#[derive(Clone, Debug)]
pub(crate) struct RecurringEvent<'a> {
    /// The `fieldPath` within the object, or null for the whole object.
    pub(crate) path: Value,
    /// The part of the Event's name that distinguishes it from the object's other Events.
    pub(crate) key: &'a str,
    /// The number of occurrences so far.
    pub(crate) count: i64,
}

/// Emits an Event with this type and reason. If `repeated` is given and the Event already exists, its count is updated and no new Event
/// is created. A failure to create the Event is only logged.
pub(crate) fn emit_event(
    local: &Local,
    subject: &EventSubject<'_>,
    (kind, reason): (&str, &str),
    message: &str,
    repeated: Option<RecurringEvent<'_>>,
) {
    let object = subject.object;
    let namespace = match meta(object, "namespace") {
        "" => "default",
        namespace => namespace,
    };
    let now = Timestamp::now();
    let time = now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    let uid = meta(object, "uid");
    // A recurring Event needs a stable name, so it is named after the object and the key. Other Events have the time in their name.
    let suffix = repeated.as_ref().map_or_else(
        || format!("{:x}", now.as_nanosecond()),
        |repeated| format!("{}.{}", uid.split('-').next().unwrap_or_default(), repeated.key),
    );
    let (path, count) = repeated.map_or((Value::Null, 1), |repeated| (repeated.path, repeated.count));
    let name = format!("{}.{suffix}", meta(object, "name"));
    if count > 1 {
        let updated = local.update(EVENTS, (namespace, &name), |event| {
            event["count"] = json!(count);
            event["lastTimestamp"] = json!(time);
        });
        match updated {
            Err(error) if error.code() == 404 => {}
            _ => return,
        }
    }
    let mut involved = json!({
        "kind": object["kind"], "apiVersion": object["apiVersion"], "namespace": namespace,
        "name": meta(object, "name"), "uid": uid, "resourceVersion": meta(object, "resourceVersion"),
    });
    if !path.is_null() {
        involved["fieldPath"] = path;
    }
    let event = json!({
        "metadata": {"name": name, "namespace": namespace}, "involvedObject": involved, "type": kind, "reason": reason,
        "message": message, "count": count, "firstTimestamp": time, "lastTimestamp": time,
        "source": {"component": subject.component, "host": subject.host},
        "reportingComponent": subject.component, "reportingInstance": subject.host,
    });
    if let Err(error) = local.create(EVENTS, namespace, &event) {
        tracing::debug!(%error, reason, "failed to create an Event");
    }
}
