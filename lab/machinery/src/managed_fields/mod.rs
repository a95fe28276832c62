//! Updates `metadata.managedFields` on every write, as upstream does. This list records which manager set which field.
//!
//! These functions are pure: the caller passes the manager and the time. Field sets are processed in their stored form (see
//! [`set`]), so a create needs only one walk over the object.

use jiff::Timestamp;
use serde_json::Value;

use crate::decode::time;
use crate::schema::KindSchema;

pub(crate) mod compare;
pub(crate) mod entries;
pub(crate) mod set;

use entries::{ManagedFieldsEntry, Operation};

/// At most this many bytes of a User-Agent become the name of a manager.
const MAX_MANAGER_BYTES: usize = 128;

/// The manager, subresource and time of a write.
#[derive(Clone, Copy, Debug)]
pub struct UpdateContext<'a> {
    /// The manager, see [`manager_name`].
    pub manager: &'a str,
    /// The subresource the request addresses (`"status"`), if any.
    pub subresource: Option<&'a str>,
    /// The time of the write. It is recorded in the manager's `managedFields` entry.
    pub now: Timestamp,
}

/// Computes `new`'s `managedFields` after a create (`old` is `None`), update or patch.
///
/// Call this function after decoding and defaulting, but before cluster IPs and node ports are allocated. The allocated fields then have
/// no owner, as in upstream Kubernetes.
///
/// The client may have sent `managedFields` in `new`:
///
/// - `[{}]` removes all managers.
/// - Valid entries replace the stored entries.
/// - Anything else is ignored.
pub fn track_update(
    kind: &'static KindSchema,
    old: Option<&Value>,
    new: &mut Value,
    ctx: &UpdateContext<'_>,
) {
    let sent = take_managed_fields(new);
    let stored = old.and_then(|o| o["metadata"].get("managedFields"));
    let reset = ctx.subresource.is_none() && sent.as_ref().is_some_and(entries::is_reset);
    let sent = sent.filter(|_| ctx.subresource.is_none() && !reset);
    // Most clients either send back the stored entries or omit `managedFields`.
    let entries_unchanged = !reset && (sent.is_none() || sent.as_ref() == stored);
    if entries_unchanged && old.is_some() && stored.is_none() {
        // The stored object has no `managedFields`, so its fields are not tracked until the next server-side apply.
        return;
    }
    let changes = compare::compare(kind, old.unwrap_or(kind.zero()), new, ctx.subresource);
    if entries_unchanged && changes.is_empty() {
        if let (Some(managed), Some(metadata)) =
            (sent.or_else(|| stored.cloned()), new.get_mut("metadata").and_then(Value::as_object_mut))
        {
            metadata.insert("managedFields".to_owned(), managed);
        }
        return;
    }
    let stored_entries = || stored.cloned().map_or_default(entries::parse_stored);
    let mut managed = match sent {
        _ if reset => Vec::new(),
        Some(sent) if entries_unchanged => entries::parse_stored(sent),
        Some(sent) => entries::parse_from_client(sent)
            .ok()
            .filter(|sent| !sent.is_empty())
            .unwrap_or_else(stored_entries),
        None => stored_entries(),
    };
    if managed.is_empty() && old.is_some() {
        return;
    }
    managed.retain(|entry| crate::decode::is_version_of(kind, &entry.api_version));
    record_update(&mut managed, changes, kind, ctx);
    put_managed_fields(new, managed);
}

/// Removes the entries of `manager`, so that it no longer owns any field. Returns whether the manager had any entries.
pub fn remove_manager(object: &mut Value, manager: &str) -> bool {
    let Some(entries) = object.pointer_mut("/metadata/managedFields").and_then(Value::as_array_mut) else {
        return false;
    };
    let count = entries.len();
    entries.retain(|entry| entry["manager"] != manager);
    let removed = entries.len() < count;
    if entries.is_empty() {
        take_managed_fields(object);
    }
    removed
}

/// Returns a copy of an object without its `managedFields`, which can make up most of the object's size.
pub(crate) fn clone_without_managed_fields(object: &Value) -> Value {
    let Value::Object(object) = object else { return object.clone() };
    let copy = object.iter().map(|(name, value)| match value {
        Value::Object(metadata) if name == "metadata" => {
            let kept = metadata.iter().filter(|(name, _)| *name != "managedFields");
            (name.clone(), Value::Object(kept.map(|(name, value)| (name.clone(), value.clone())).collect()))
        }
        _ => (name.clone(), value.clone()),
    });
    Value::Object(copy.collect())
}

/// Transfers the changed fields from their previous owners to the manager of the write.
pub(crate) fn record_update(
    managed: &mut Vec<ManagedFieldsEntry>,
    changes: compare::Changes,
    kind: &KindSchema,
    ctx: &UpdateContext<'_>,
) {
    if changes.is_empty() {
        return;
    }
    managed.retain_mut(|entry| {
        set::subtract(&mut entry.fields, &changes.changed);
        set::subtract(&mut entry.fields, &changes.removed);
        !entry.fields.is_empty()
    });
    if !changes.changed.is_empty() {
        let entry = ManagedFieldsEntry {
            manager: ctx.manager.to_owned(),
            operation: Operation::Update,
            api_version: kind.api_version.to_owned(),
            subresource: ctx.subresource.unwrap_or_default().to_owned(),
            time: Some(time::seconds(ctx.now)),
            fields: changes.changed,
        };
        entries::add(managed, entry);
    }
    entries::cap(managed);
}

/// Removes `metadata.managedFields` from an object and returns it.
pub(crate) fn take_managed_fields(object: &mut Value) -> Option<Value> {
    object.get_mut("metadata")?.as_object_mut()?.remove("managedFields")
}

/// Writes the entries to an object. If there are no entries, `managedFields` is not set.
pub(crate) fn put_managed_fields(object: &mut Value, managed: Vec<ManagedFieldsEntry>) {
    if managed.is_empty() {
        return;
    }
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.insert("managedFields".to_owned(), entries::write(managed));
    }
}

/// Restores the old `managedFields` if a write would change only the timestamps of the entries, so that the write becomes a no-op.
pub fn settle_times(old: &Value, new: &mut Value) {
    let (Some(before), Some(after)) =
        (old["metadata"].get("managedFields"), new["metadata"].get("managedFields"))
    else {
        return;
    };
    if before == after || !equal_ignoring_times(before, after) || !equal_ignoring_managed_fields(old, new) {
        return;
    }
    let before = before.clone();
    if let Some(metadata) = new.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.insert("managedFields".to_owned(), before);
    }
}

fn equal_ignoring_times(before: &Value, after: &Value) -> bool {
    let mut before = entries::parse_stored(before.clone());
    let mut after = entries::parse_stored(after.clone());
    for entry in before.iter_mut().chain(&mut after) {
        entry.time = None;
    }
    entries::write(before) == entries::write(after)
}

fn equal_ignoring_managed_fields(old: &Value, new: &Value) -> bool {
    let (Some(old), Some(new)) = (old.as_object(), new.as_object()) else { return old == new };
    old.len() == new.len()
        && old.iter().all(|(name, value)| match (name.as_str(), value, new.get(name)) {
            ("metadata", Value::Object(old), Some(Value::Object(new))) => {
                old.len() == new.len()
                    && old.iter().all(|(name, value)| name == "managedFields" || new.get(name) == Some(value))
            }
            (_, value, other) => other == Some(value),
        })
}

/// Returns the manager of a write, which is normally the `fieldManager` query parameter. If that parameter is empty, the name is the
/// User-Agent up to its first `/`, without control characters and cut to 128 bytes.
pub fn manager_name(field_manager: &str, user_agent: &str) -> String {
    if !field_manager.is_empty() {
        return field_manager.to_owned();
    }
    let mut name = String::new();
    for c in user_agent.split('/').next().unwrap_or_default().chars().filter(|c| !c.is_control()) {
        if name.len() + c.len_utf8() > MAX_MANAGER_BYTES {
            break;
        }
        name.push(c);
    }
    if name.is_empty() { "unknown".to_owned() } else { name }
}

#[cfg(test)]
mod tests;
