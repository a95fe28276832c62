//! Server-side apply: merges a manager's applied configuration into the live object and updates the ownership of fields.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use serde_json::{Map, Value};
use service_api::keys::LAST_APPLIED;
use service_api::status;

use super::{PatchFieldError, structured, user_error};
use crate::decode::{self, FieldValidation, bad_request, scan, time, typed};
use crate::managed_fields::compare;
use crate::managed_fields::entries::{self, ManagedFieldsEntry, Operation};
use crate::managed_fields::set::{self, FieldSet};
use crate::managed_fields::{self, UpdateContext};
use crate::schema::KindSchema;

/// A placeholder manager. If an object has no `managedFields`, an apply first makes this manager the owner of the existing fields.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";

/// The field manager, target and options of an apply request.
#[derive(Clone, Copy, Debug)]
pub struct ApplyContext<'a> {
    /// The query parameter `fieldManager`. It must not be empty.
    pub manager: &'a str,
    /// The subresource the request addresses (`"status"`), if any.
    pub subresource: Option<&'a str>,
    /// Whether to take over fields that other managers own.
    pub force: bool,
    /// The time of the request. It is recorded in the `managedFields` entries that change.
    pub now: Timestamp,
    /// How to handle duplicate keys in the patch.
    pub validation: FieldValidation,
}

/// The outcome of an apply.
#[derive(Clone, Debug, PartialEq)]
pub struct Applied {
    /// The new object with its `managedFields`. It equals the live object if nothing changed.
    pub value: Value,
    /// The messages for `Warning` headers.
    pub warnings: Vec<String>,
}

/// Applies a YAML or JSON `body` to `live`. If `live` is `None`, the apply creates the object.
///
/// The result is normalized as a round trip through Go's types would normalize it, but has no defaults yet.
///
/// # Errors
/// - 400 if the body is unreadable or has another kind.
/// - 409 if the apply conflicts with other managers.
/// - 422 if a field is not in the schema or has the wrong type.
pub fn apply(
    kind: &'static KindSchema,
    live: Option<&Value>,
    body: &[u8],
    ctx: &ApplyContext<'_>,
) -> Result<Applied, Box<Status>> {
    let (patch, duplicates) = read(body)?;
    check_type_meta(kind, &patch)?;
    if patch.get("metadata").and_then(|m| m["managedFields"].as_array()).is_some() {
        return Err(bad_request("metadata.managedFields must be nil"));
    }
    let stored = live.and_then(|live| live["metadata"].get("managedFields").cloned());
    let live = live.map_or_else(
        || decode::with_type_meta(kind, empty_object(kind)),
        managed_fields::clone_without_managed_fields,
    );
    let mut managed = stored.clone().map_or_default(entries::parse_stored);
    if managed.is_empty() {
        // The fields of an object without `managedFields` are assigned to a placeholder manager.
        let changes = compare::compare(kind, kind.zero(), &live, ctx.subresource);
        let placeholder =
            UpdateContext { manager: BEFORE_FIRST_APPLY, subresource: ctx.subresource, now: ctx.now };
        managed_fields::record_update(&mut managed, changes, kind, &placeholder);
    }
    let patch = Value::Object(patch);
    check_fields(kind, &patch)?;
    let merged = merge_and_check_conflicts(kind, &live, &patch, managed, ctx)?;
    let value = finish(kind, &live, &patch, stored, merged, ctx)?;
    let warnings = report_duplicate_keys(duplicates, ctx.validation)?;
    Ok(Applied { value, warnings })
}

fn empty_object(kind: &'static KindSchema) -> Map<String, Value> {
    kind.zero().as_object().cloned().unwrap_or_default()
}

/// A patch and its duplicate keys.
type ParsedPatch = (Map<String, Value>, Vec<String>);

/// Reads the patch.
fn read(body: &[u8]) -> Result<ParsedPatch, Box<Status>> {
    let undecodable = |e: &dyn std::fmt::Display| bad_request(format!("error decoding YAML: {e}"));
    let converted;
    let mut duplicates = Vec::new();
    // JSON is valid YAML, but parsing it as JSON is cheaper and preserves integers.
    let text = if scan::check(body).is_ok() && typed::duplicates(body).is_empty() {
        body
    } else {
        let (json, found) = decode::yaml_to_json(body)
            .map_err(|e| undecodable(&format_args!("error converting YAML to JSON: {e}")))?;
        duplicates.extend(found);
        converted = json;
        &converted
    };
    let value = decode::value(text).map(|mut value| {
        service_yaml::whole_floats_to_integers(&mut value);
        value
    });
    match value {
        Ok(Value::Object(map)) => Ok((map, duplicates)),
        Ok(Value::Null) => Ok((Map::new(), duplicates)),
        Ok(other) => {
            let kind = match other {
                Value::Array(_) => "array",
                Value::String(_) => "string",
                Value::Bool(_) => "bool",
                _ => "number",
            };
            Err(undecodable(&format_args!(
                "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal {kind} into Go value of type map[string]interface {{}}"
            )))
        }
        Err(e) => Err(undecodable(&e)),
    }
}

fn report_duplicate_keys(
    duplicates: Vec<String>,
    validation: FieldValidation,
) -> Result<Vec<String>, Box<Status>> {
    match validation {
        FieldValidation::Ignore => Ok(Vec::new()),
        FieldValidation::Warn => Ok(duplicates.into_iter().map(decode::yaml_warning).collect()),
        FieldValidation::Strict if duplicates.is_empty() => Ok(duplicates),
        FieldValidation::Strict => {
            let found = duplicates.join(", ");
            Err(bad_request(format!("error strict decoding YAML: error converting YAML to JSON: {found}")))
        }
    }
}

fn check_type_meta(kind: &KindSchema, patch: &Map<String, Value>) -> Result<(), Box<Status>> {
    let text = |field: &str| patch.get(field).and_then(Value::as_str).unwrap_or_default();
    let (api_version, sent) = (text("apiVersion"), text("kind"));
    if api_version == kind.api_version && sent == kind.kind {
        return Ok(());
    }
    let (group, version) = match api_version.split_once('/') {
        Some((_, version)) if version.contains('/') => ("", ""),
        Some(pair) => pair,
        None => ("", api_version),
    };
    Err(bad_request(format!("invalid object type: {group}/{version}, Kind={sent}")))
}

fn check_fields(kind: &'static KindSchema, patch: &Value) -> Result<(), Box<Status>> {
    structured::validate(kind, patch).map_err(|faults| {
        let joined = structured::join_errors(&faults);
        let message =
            format!("failed to create typed patch object ({}): {joined}", describe_object(kind, patch));
        user_error(kind, name_of(patch), message, faults)
    })
}

struct Merged {
    /// The merged and pruned object.
    object: Value,
    managed: Vec<ManagedFieldsEntry>,
    /// The applier's new entry. `finish` sets its timestamp when it adds the entry to `managed`.
    new_entry: ManagedFieldsEntry,
    /// The applier's previous entry.
    previous_entry: Option<ManagedFieldsEntry>,
}

fn merge_and_check_conflicts(
    kind: &'static KindSchema,
    live: &Value,
    patch: &Value,
    mut managed: Vec<ManagedFieldsEntry>,
    ctx: &ApplyContext<'_>,
) -> Result<Merged, Box<Status>> {
    let mut new_entry = ManagedFieldsEntry {
        manager: ctx.manager.to_owned(),
        operation: Operation::Apply,
        api_version: kind.api_version.to_owned(),
        subresource: ctx.subresource.unwrap_or_default().to_owned(),
        time: None,
        fields: structured::field_set(kind, patch),
    };
    for path in compare::reset_paths(kind, ctx.subresource) {
        set::remove_subtree(&mut new_entry.fields, path);
    }
    let previous_entry =
        managed.iter().position(|e| e.same_manager(&new_entry)).map(|at| managed.swap_remove(at));
    let merged = structured::merge(kind, live, patch);
    let object = match &previous_entry {
        Some(previous) => prune(kind, merged, &previous.fields, &new_entry.fields, &managed),
        None => merged,
    };
    structured::strip_unowned(&mut new_entry.fields);
    let changes = compare::compare(kind, live, &object, ctx.subresource);
    if !ctx.force {
        let conflicts = conflicts(&managed, &changes.changed, &client_side_fields(kind, live, ctx.manager));
        if !conflicts.is_empty() {
            return Err(conflict_status(&conflicts));
        }
    }
    managed.retain_mut(|entry| {
        set::subtract(&mut entry.fields, &changes.changed);
        set::subtract(&mut entry.fields, &changes.removed);
        !entry.fields.is_empty()
    });
    Ok(Merged { object, managed, new_entry, previous_entry })
}

/// Removes the fields that the manager applied last time but no longer applies, unless another manager owns them.
fn prune(
    kind: &'static KindSchema,
    merged: Value,
    previous_fields: &FieldSet,
    applier_fields: &FieldSet,
    others: &[ManagedFieldsEntry],
) -> Value {
    let mut owned = applier_fields.clone();
    for entry in others {
        set::union(&mut owned, &entry.fields);
    }
    let mut no_longer_applied = previous_fields.clone();
    set::subtract(&mut no_longer_applied, &owned);
    if no_longer_applied.is_empty() {
        return merged;
    }
    let with_parents = |set: &FieldSet| structured::with_parent_fields(kind, set);
    let (previous_fields, owned) = (with_parents(previous_fields), with_parents(&owned));
    let all = with_parents(&structured::field_set(kind, &merged));
    // First remove all previously applied fields, then restore the fields that any manager still owns.
    let without_last_applied = structured::without(kind, &merged, &previous_fields);
    let mut unowned = all.clone();
    set::subtract(&mut unowned, &with_parents(&structured::field_set(kind, &without_last_applied)));
    set::subtract(&mut unowned, &owned);
    let kept = structured::without(kind, &merged, &unowned);
    // Remove only fields that this manager applied last time.
    let mut to_remove = all;
    set::subtract(&mut to_remove, &with_parents(&structured::field_set(kind, &kept)));
    structured::without(kind, &merged, &set::intersection(&to_remove, &previous_fields))
}

/// A manager, as formatted for the conflict message, and the paths of its conflicting fields.
type Conflict = (String, Vec<String>);

/// Returns the fields in `changed` that other managers own, grouped by manager. Fields in `client_side_fields` are excluded.
fn conflicts(
    managed: &[ManagedFieldsEntry],
    changed: &FieldSet,
    client_side_fields: &FieldSet,
) -> Vec<Conflict> {
    let mut sorted: Vec<&ManagedFieldsEntry> = managed.iter().collect();
    sorted.sort_by(|a, b| (&a.manager, &a.operation).cmp(&(&b.manager, &b.operation)));
    let mut out = Vec::new();
    for entry in sorted {
        let mut conflicting = set::intersection(&entry.fields, changed);
        set::subtract(&mut conflicting, client_side_fields);
        if conflicting.is_empty() {
            continue;
        }
        let mut paths = Vec::new();
        set::each_member(&conflicting, &mut |path| paths.push(set::path_text(path)));
        out.push((entry.describe_manager(), paths));
    }
    out
}

/// Returns the fields that `kubectl` set with client-side apply. These fields cause no conflict when `kubectl` migrates to server-side
/// apply.
fn client_side_fields(kind: &'static KindSchema, live: &Value, manager: &str) -> FieldSet {
    let annotation = live["metadata"]["annotations"][LAST_APPLIED].as_str().filter(|_| manager == "kubectl");
    let Some(last_applied) = annotation.and_then(|text| serde_json::from_str::<Value>(text).ok()) else {
        return FieldSet::new();
    };
    // A field that differs from the last applied configuration has since been changed by another client, so it still conflicts.
    let mut allowed = structured::field_set(kind, &last_applied);
    let drift = compare::compare(kind, &structured::merge(kind, live, &last_applied), live, None);
    set::subtract(&mut allowed, &drift.changed);
    set::subtract(&mut allowed, &drift.removed);
    allowed
}

fn conflict_status(conflicts: &[Conflict]) -> Box<Status> {
    let pairs = conflicts
        .iter()
        .flat_map(|(manager, paths)| paths.iter().map(|path| (manager.clone(), path.clone())));
    Box::new(status::apply_conflict(&pairs.collect::<Vec<_>>()))
}

/// Normalizes the merged object and adds its `managedFields`. The result equals the live object if nothing changed.
fn finish(
    kind: &'static KindSchema,
    live: &Value,
    patch: &Value,
    stored: Option<Value>,
    merged: Merged,
    ctx: &ApplyContext<'_>,
) -> Result<Value, Box<Status>> {
    let Merged { mut object, mut managed, mut new_entry, previous_entry } = merged;
    sync_last_applied(&mut object, patch, ctx.manager);
    let mut value = to_serialized(kind, &object, patch)?;
    let same_object = value == *live;
    let same_fields = previous_entry.as_ref().is_some_and(|previous| {
        previous.fields == new_entry.fields && previous.api_version == new_entry.api_version
    });
    new_entry.time = match previous_entry {
        Some(previous) if same_object && same_fields => previous.time,
        // A new manager that applies the existing values becomes an owner, but gets no timestamp because it changed nothing.
        None if same_object => None,
        _ => Some(time::seconds(ctx.now)),
    };
    if !new_entry.fields.is_empty() {
        managed.push(new_entry);
    }
    let written = entries::write(managed);
    if written.as_array().is_some_and(|entries| !entries.is_empty())
        && let Some(metadata) = value.get_mut("metadata").and_then(Value::as_object_mut)
    {
        // Unchanged entries keep their exact stored form.
        let managed = if stored.as_ref() == Some(&written) { stored.unwrap_or_default() } else { written };
        metadata.insert("managedFields".to_owned(), managed);
    }
    Ok(value)
}

/// Normalizes the merged object as a round trip through Go's types would.
fn to_serialized(kind: &'static KindSchema, object: &Value, patch: &Value) -> Result<Value, Box<Status>> {
    let conversion_error = |field: &str, detail: String| {
        let message = format!(
            "failed to convert new object ({}) to proper version: unable to convert unstructured object to {}: {detail}",
            describe_object(kind, patch),
            describe_type(kind)
        );
        let fault = PatchFieldError { field: field.to_owned(), reason: "FieldValueTypeInvalid", detail };
        user_error(kind, name_of(patch), message, vec![fault])
    };
    let json = serde_json::to_vec(object).map_err(|e| conversion_error("", e.to_string()))?;
    let (map, _) = typed::read(kind.root(), &json)
        .map_err(|e| conversion_error(e.path(), e.map_conversion_message()))?;
    Ok(decode::with_type_meta(kind, map))
}

fn name_of(patch: &Value) -> &str {
    patch["metadata"]["name"].as_str().unwrap_or_default()
}

fn describe_type(kind: &KindSchema) -> String {
    format!("{}/{}, Kind={}", kind.group, kind.version, kind.kind)
}

/// Formats the patch's namespace, name and type as in upstream's errors.
fn describe_object(kind: &KindSchema, patch: &Value) -> String {
    let (name, namespace) = patch.as_object().map_or_default(structured::name_and_namespace);
    format!("{namespace}/{name}; {}", describe_type(kind))
}

/// Stores the patch in the last-applied annotation, if the manager is `kubectl` and the object already has that annotation.
fn sync_last_applied(object: &mut Value, patch: &Value, manager: &str) {
    if manager != "kubectl" {
        return;
    }
    let Some(annotations) =
        object.get_mut("metadata").and_then(|m| m.get_mut("annotations")?.as_object_mut())
    else {
        return;
    };
    if annotations.get(LAST_APPLIED).and_then(Value::as_str).is_none_or(str::is_empty) {
        return;
    }
    let mut applied = managed_fields::clone_without_managed_fields(patch);
    if let Some(annotations) = applied["metadata"].get_mut("annotations").and_then(Value::as_object_mut) {
        annotations.remove(LAST_APPLIED);
    }
    annotations.insert(LAST_APPLIED.to_owned(), Value::String(format!("{applied}\n")));
}

#[cfg(test)]
mod tests;
