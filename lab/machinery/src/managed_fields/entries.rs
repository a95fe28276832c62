//! Parses, sorts, caps and serializes the entries of `metadata.managedFields`.

use std::collections::HashMap;

use serde_json::{Map, Value};

use super::set::{self, FieldSet};

/// The maximum number of entries with the `Update` operation that an object keeps.
const MAX_UPDATERS: usize = 10;
/// The manager into which the oldest `Update` entries are merged when there are too many.
const ANCIENT_CHANGES: &str = "ancient-changes";

/// The type of write that created an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Operation {
    /// Server-side apply.
    Apply,
    /// Any other write.
    Update,
}

/// An entry of `metadata.managedFields`: a manager and the fields that it owns.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ManagedFieldsEntry {
    pub(crate) manager: String,
    pub(crate) operation: Operation,
    pub(crate) api_version: String,
    pub(crate) subresource: String,
    /// RFC 3339 in UTC with whole seconds, so the strings sort chronologically.
    pub(crate) time: Option<String>,
    pub(crate) fields: FieldSet,
}

/// The identity of a manager: its name, operation, subresource and, for `Update` entries, API version.
type ManagerKey = (String, Operation, String, String);

impl ManagedFieldsEntry {
    fn key(&self) -> ManagerKey {
        let version =
            if self.operation == Operation::Apply { String::new() } else { self.api_version.clone() };
        (self.manager.clone(), self.operation, self.subresource.clone(), version)
    }

    /// Returns whether both entries belong to the same manager. The API version is ignored for `Apply` entries.
    pub(crate) fn same_manager(&self, other: &ManagedFieldsEntry) -> bool {
        self.manager == other.manager
            && self.operation == other.operation
            && self.subresource == other.subresource
            && (self.operation == Operation::Apply || self.api_version == other.api_version)
    }

    /// Formats the manager for a conflict message.
    pub(crate) fn describe_manager(&self) -> String {
        let subresource_clause = match self.subresource.as_str() {
            "" => String::new(),
            subresource => format!(" with subresource {subresource:?}"),
        };
        let version_clause = match self.operation {
            Operation::Apply => String::new(),
            Operation::Update => format!(" using {}", self.api_version),
        };
        format!("{:?}{subresource_clause}{version_clause}", self.manager)
    }
}

/// Returns whether the value is `[{}]`, which is the request to remove all managers.
pub(crate) fn is_reset(managed: &Value) -> bool {
    let [entry] = managed.as_array().map_or(&[][..], Vec::as_slice) else { return false };
    entry.as_object().is_some_and(Map::is_empty)
}

/// Reads entries that the server wrote itself.
pub(crate) fn parse_stored(managed: Value) -> Vec<ManagedFieldsEntry> {
    let Value::Array(entries) = managed else { return Vec::new() };
    entries.into_iter().filter_map(|entry| read(entry).ok()).collect()
}

/// Reads entries that a client sent.
///
/// # Errors
/// Returns a description of the first invalid entry.
pub(crate) fn parse_from_client(managed: Value) -> Result<Vec<ManagedFieldsEntry>, String> {
    let Value::Array(values) = managed else { return Ok(Vec::new()) };
    let mut entries: Vec<ManagedFieldsEntry> = Vec::with_capacity(values.len());
    let mut index_by_manager: HashMap<ManagerKey, usize> = HashMap::with_capacity(values.len());
    for value in values {
        if value.get("fieldsType").and_then(Value::as_str) != Some("FieldsV1") {
            return Err("fieldsType must be `FieldsV1`".to_owned());
        }
        let mut entry = read(value)?;
        if entry.api_version.is_empty() {
            return Err("apiVersion must not be empty".to_owned());
        }
        entry.fields = set::parse(&Value::Object(entry.fields))?;
        let next = entries.len();
        let at = *index_by_manager.entry(entry.key()).or_insert(next);
        match entries.get_mut(at) {
            Some(existing) => *existing = entry,
            None => entries.push(entry),
        }
    }
    Ok(entries)
}

fn read(entry: Value) -> Result<ManagedFieldsEntry, String> {
    let Value::Object(mut entry) = entry else { return Err("entries must be objects".to_owned()) };
    let mut text = |name: &str| match entry.remove(name) {
        Some(Value::String(text)) => Some(text),
        _ => None,
    };
    let operation = match text("operation").as_deref() {
        Some("Apply") => Operation::Apply,
        Some("Update") => Operation::Update,
        _ => return Err("operation must be `Apply` or `Update`".to_owned()),
    };
    let manager = text("manager").unwrap_or_default();
    let api_version = text("apiVersion").unwrap_or_default();
    let subresource = text("subresource").unwrap_or_default();
    let time = text("time");
    let fields = match entry.remove("fieldsV1") {
        Some(Value::Object(fields)) => fields,
        _ => FieldSet::new(),
    };
    Ok(ManagedFieldsEntry { manager, operation, api_version, subresource, time, fields })
}

/// Serializes the entries in the API's order: `Apply` entries first, then by time and name.
pub(crate) fn write(mut entries: Vec<ManagedFieldsEntry>) -> Value {
    entries.sort_by(|a, b| {
        (a.operation, &a.time, &a.manager, &a.api_version, &a.subresource).cmp(&(
            b.operation,
            &b.time,
            &b.manager,
            &b.api_version,
            &b.subresource,
        ))
    });
    Value::Array(entries.into_iter().map(write_one).collect())
}

fn write_one(entry: ManagedFieldsEntry) -> Value {
    let mut map = Map::new();
    let mut put = |name: &str, text: String| {
        if !text.is_empty() {
            map.insert(name.to_owned(), Value::String(text));
        }
    };
    put("manager", entry.manager);
    put("operation", if entry.operation == Operation::Apply { "Apply" } else { "Update" }.to_owned());
    put("apiVersion", entry.api_version);
    put("time", entry.time.unwrap_or_default());
    put("fieldsType", "FieldsV1".to_owned());
    put("subresource", entry.subresource);
    map.insert("fieldsV1".to_owned(), Value::Object(entry.fields));
    Value::Object(map)
}

/// Adds `entry`. If its manager already has an entry, the fields of the two entries are merged.
pub(crate) fn add(entries: &mut Vec<ManagedFieldsEntry>, entry: ManagedFieldsEntry) {
    match entries.iter_mut().find(|e| e.same_manager(&entry)) {
        Some(existing) => {
            set::union(&mut existing.fields, &entry.fields);
            existing.time = entry.time;
        }
        None => entries.push(entry),
    }
}

/// Limits the number of `Update` entries to `MAX_UPDATERS`, by merging the oldest entries of each API version into `ancient-changes`.
pub(crate) fn cap(entries: &mut Vec<ManagedFieldsEntry>) {
    let mut updaters = entries.iter().filter(|e| e.operation == Operation::Update).count();
    if updaters <= MAX_UPDATERS {
        return;
    }
    let mut order: Vec<usize> = (0..entries.len())
        .filter(|at| entries.get(*at).is_some_and(|e| e.operation == Operation::Update))
        .collect();
    order.sort_by(|a, b| {
        let key =
            |at: &usize| entries.get(*at).map(|e| (e.time.clone(), e.manager.clone(), e.subresource.clone()));
        key(a).cmp(&key(b))
    });
    let mut merged_away = vec![false; entries.len()];
    let mut oldest_by_version: HashMap<String, usize> = HashMap::new();
    for at in order {
        if updaters <= MAX_UPDATERS {
            break;
        }
        let Some(entry) = entries.get(at).cloned() else { continue };
        let Some(oldest_index) = oldest_by_version.get(&entry.api_version) else {
            oldest_by_version.insert(entry.api_version, at);
            continue;
        };
        // Newer entries are merged into the oldest entry of their API version. The oldest entry keeps its own name until the
        // first such merge, and is then renamed to `ancient-changes`.
        if let Some(oldest) = entries.get_mut(*oldest_index) {
            ANCIENT_CHANGES.clone_into(&mut oldest.manager);
            oldest.subresource.clear();
            set::union(&mut oldest.fields, &entry.fields);
            oldest.time = entry.time;
        }
        if let Some(merged_away) = merged_away.get_mut(at) {
            *merged_away = true;
        }
        updaters -= 1;
    }
    let mut merged_away = merged_away.into_iter();
    entries.retain(|_| !merged_away.next().unwrap_or_default());
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn entry(manager: &str, time: u32) -> ManagedFieldsEntry {
        ManagedFieldsEntry {
            manager: manager.to_owned(),
            operation: Operation::Update,
            api_version: "v1".to_owned(),
            subresource: String::new(),
            time: Some(format!("2026-01-01T00:00:{time:02}Z")),
            fields: set::parse(&json!({"f:metadata": {"f:labels": {format!("f:{manager}"): {}}}})).unwrap(),
        }
    }

    #[test]
    fn an_eleventh_updater_merges_the_oldest_two_into_ancient_changes() {
        let mut entries: Vec<ManagedFieldsEntry> = (0..11).map(|n| entry(&format!("m{n:02}"), n)).collect();
        cap(&mut entries);
        assert_eq!(entries.len(), 10);
        let ancient = entries.iter().find(|e| e.manager == ANCIENT_CHANGES).unwrap();
        assert_eq!(ancient.time.as_deref(), Some("2026-01-01T00:00:01Z"));
        assert_eq!(
            Value::Object(ancient.fields.clone()),
            json!({"f:metadata": {"f:labels": {"f:m00": {}, "f:m01": {}}}})
        );
        // The next oldest entry is merged into `ancient-changes`, which is now the oldest entry of its version.
        entries.push(entry("m11", 11));
        cap(&mut entries);
        assert_eq!(entries.len(), 10);
        assert_eq!(entries.iter().filter(|e| e.manager == ANCIENT_CHANGES).count(), 1);
    }

    #[test]
    fn ten_updaters_are_not_merged() {
        let mut entries: Vec<ManagedFieldsEntry> = (0..10).map(|n| entry(&format!("m{n}"), n)).collect();
        let before = entries.clone();
        cap(&mut entries);
        assert_eq!(entries, before);
    }

    #[test]
    fn entries_are_sorted_and_survive_a_round_trip() {
        let mut applier = entry("z", 9);
        applier.operation = Operation::Apply;
        let written = write(vec![entry("b", 2), entry("a", 2), entry("c", 1), applier.clone()]);
        let names: Vec<String> = parse_stored(written.clone()).into_iter().map(|e| e.manager).collect();
        assert_eq!(names, ["z", "c", "a", "b"]);
        assert_eq!(parse_from_client(written.clone()).unwrap(), parse_stored(written));
    }

    #[test]
    fn entries_from_clients_are_validated() {
        let good = json!({"manager": "a", "operation": "Update", "apiVersion": "v1", "fieldsType": "FieldsV1", "fieldsV1": {}});
        assert!(parse_from_client(json!([good])).is_ok());
        for (field, value) in [("operation", "Patch"), ("apiVersion", ""), ("fieldsType", "FieldsV2")] {
            let mut bad = good.clone();
            bad[field] = value.into();
            assert!(parse_from_client(json!([bad])).is_err(), "{field}");
        }
    }

    #[test]
    fn conflicts_name_managers_as_upstream_does() {
        let mut updater = entry("kubectl", 0);
        assert_eq!(updater.describe_manager(), "\"kubectl\" using v1");
        updater.subresource = "status".to_owned();
        assert_eq!(updater.describe_manager(), "\"kubectl\" with subresource \"status\" using v1");
        updater.operation = Operation::Apply;
        updater.subresource.clear();
        assert_eq!(updater.describe_manager(), "\"kubectl\"");
    }
}
