//! Structured merge for server-side apply. The schema determines which values are atomic and which are merged.

use std::collections::{HashMap, HashSet};

use serde_json::{Map, Value};

use crate::managed_fields::compare::{is_unowned, item_element};
use crate::managed_fields::set::{self, FieldSet, Node};
use crate::schema::{KindSchema, ListKind, ListType, StructType, Type};

mod validate;

pub(super) use validate::{join_errors, validate};

/// The type of a member of a map or struct; `None` for a field that the schema does not have.
fn member_type<'a>(ty: &'a Type, name: &str) -> Option<&'a Type> {
    match ty {
        Type::Struct(_) => ty.as_struct().and_then(|s| s.field(name)).map(|(_, field)| &field.ty),
        Type::Map(map) => Some(&map.value),
        _ => None,
    }
}

fn is_atomic(ty: &Type) -> bool {
    match ty {
        Type::Scalar(..) => true,
        Type::Struct(_) => ty.as_struct().is_some_and(|s| s.atomic),
        Type::Map(map) => map.atomic,
        Type::List(list) => list.kind == ListKind::Atomic,
    }
}

fn is_missing_or_empty(value: Option<&Value>) -> bool {
    match value {
        None | Some(Value::Null) => true,
        Some(Value::Object(map)) => map.is_empty(),
        Some(Value::Array(items)) => items.is_empty(),
        Some(_) => false,
    }
}

/// Returns a kind's top-level fields, except `apiVersion` and `kind`, which no manager owns.
fn root_fields(struct_type: &'static StructType) -> impl Iterator<Item = (&'static str, &'static Type)> {
    struct_type.fields.iter().filter(|f| !matches!(f.name, "apiVersion" | "kind")).map(|f| (f.name, &f.ty))
}

/// Returns the result of merging an applied configuration into a live object. Neither input is modified.
pub(super) fn merge(kind: &'static KindSchema, live: &Value, patch: &Value) -> Value {
    let mut out = live.clone();
    let Some(map) = out.as_object_mut() else { return patch.clone() };
    for (name, ty) in root_fields(kind.root()) {
        if let Some(applied) = patch.get(name) {
            let merged = merge_value(ty, map.get(name), applied);
            map.insert(name.to_owned(), merged);
        }
    }
    out
}

fn merge_value(ty: &Type, live: Option<&Value>, patch: &Value) -> Value {
    if is_atomic(ty) || (is_missing_or_empty(live) && is_missing_or_empty(Some(patch))) {
        return patch.clone();
    }
    match (ty, live, patch) {
        (Type::List(list), _, Value::Array(items)) => {
            Value::Array(merge_list(list, live.and_then(Value::as_array).map_or(&[], Vec::as_slice), items))
        }
        (Type::Struct(_) | Type::Map(_), _, Value::Object(applied)) => {
            let mut out = live.and_then(Value::as_object).cloned().unwrap_or_default();
            for (name, value) in applied {
                let Some(ty) = member_type(ty, name) else { continue };
                let merged = merge_value(ty, out.get(name), value);
                out.insert(name.clone(), merged);
            }
            Value::Object(out)
        }
        // Null does not change an existing non-atomic value.
        (_, Some(live), Value::Null) => live.clone(),
        _ => patch.clone(),
    }
}

/// Merges two lists whose items have keys. The items of `patch` keep their order. Each item that is only in `live` keeps its position
/// between them.
fn merge_list(list: &ListType, live: &[Value], patch: &[Value]) -> Vec<Value> {
    let live_keys: Vec<String> = live.iter().map(|item| item_element(list, item)).collect();
    let patch_keys: Vec<String> = patch.iter().map(|item| item_element(list, item)).collect();
    let live_positions: HashMap<&str, usize> = first_positions(&live_keys);
    let patch_positions: HashMap<&str, usize> = first_positions(&patch_keys);
    let merged = |key: &str, item: &Value| {
        merge_value(&list.item, live_positions.get(key).and_then(|at| live.get(*at)), item)
    };
    // The items that are in both lists, in the applied order. Live items that precede the next shared item are emitted first.
    let mut shared = patch_keys.iter().filter(|key| live_positions.contains_key(key.as_str())).peekable();
    let mut emitted: HashSet<&str> = HashSet::new();
    let mut out = Vec::with_capacity(live.len().max(patch.len()));
    let (mut live_index, mut patch_index) = (0, 0);
    loop {
        let (live_key, applied_key) = (live_keys.get(live_index), patch_keys.get(patch_index));
        match (live_key, applied_key) {
            (None, None) => return out,
            (Some(live_key), Some(applied_key)) if live_key == applied_key => {
                out.extend(patch.get(patch_index).map(|item| merged(applied_key, item)));
                emitted.insert(applied_key);
                (live_index, patch_index) = (live_index + 1, patch_index + 1);
                shared.next();
                continue;
            }
            (Some(live_key), Some(_))
                if patch_positions.contains_key(live_key.as_str())
                    && shared.peek().is_some_and(|next| *next != live_key) =>
            {
                // The patch has this item at a different position.
                live_index += 1;
                continue;
            }
            _ => {}
        }
        if let Some(live_key) = live_key {
            if !patch_positions.contains_key(live_key.as_str()) {
                out.extend(live.get(live_index).cloned());
                live_index += 1;
                continue;
            }
            if emitted.contains(live_key.as_str()) {
                live_index += 1;
            }
        }
        if let (Some(applied_key), Some(item)) = (applied_key, patch.get(patch_index)) {
            out.push(merged(applied_key, item));
            emitted.insert(applied_key);
            patch_index += 1;
            if shared.peek() == Some(&applied_key) {
                shared.next();
            }
        }
    }
}

fn first_positions(keys: &[String]) -> HashMap<&str, usize> {
    let mut positions = HashMap::with_capacity(keys.len());
    for (at, key) in keys.iter().enumerate() {
        positions.entry(key.as_str()).or_insert(at);
    }
    positions
}

/// Returns the fields that a manager owns after it applies `object`.
pub(super) fn field_set(kind: &'static KindSchema, object: &Value) -> FieldSet {
    let mut out = FieldSet::new();
    for (name, ty) in root_fields(kind.root()) {
        if let Some(value) = object.get(name) {
            field_node(ty, value, true).put(&mut out, format!("f:{name}"));
        }
    }
    out
}

/// Returns the part of a field set that describes `value`.
///
/// `is_struct_field` is true if the value is a struct field, and false if it is a map value or a list item.
fn field_node(ty: &Type, value: &Value, is_struct_field: bool) -> Node {
    if is_atomic(ty) {
        return Node::leaf();
    }
    let mut node =
        Node { member: !is_struct_field || matches!(value, Value::Null), children: FieldSet::new() };
    match (ty, value) {
        (Type::List(list), Value::Array(items)) => {
            for item in items {
                field_node(&list.item, item, false).put(&mut node.children, item_element(list, item));
            }
        }
        (_, Value::Object(map)) => {
            node.member |= map.is_empty();
            let is_struct_field = matches!(ty, Type::Struct(_));
            for (name, value) in map {
                if let Some(ty) = member_type(ty, name) {
                    field_node(ty, value, is_struct_field).put(&mut node.children, format!("f:{name}"));
                }
            }
        }
        _ => {}
    }
    node
}

/// Returns a copy of `set` that also has the parent struct fields of every path in `set`. For example, `spec.type` adds `spec`.
pub(super) fn with_parent_fields(kind: &'static KindSchema, set: &FieldSet) -> FieldSet {
    let mut out = FieldSet::new();
    let root = kind.root();
    for (element, value) in set {
        let ty = element.strip_prefix("f:").and_then(|name| root.field(name)).map(|(_, f)| &f.ty);
        node_with_parent_fields(ty, value, ty.is_some()).put(&mut out, element.as_str());
    }
    out
}

fn node_with_parent_fields(ty: Option<&Type>, value: &Value, is_struct_field: bool) -> Node {
    let mut node = Node { member: is_struct_field || set::is_member(value), children: FieldSet::new() };
    for (element, value) in set::children(value) {
        let (inner, is_struct_field) = match (ty, element.strip_prefix("f:")) {
            (Some(ty), Some(name)) => (member_type(ty, name), matches!(ty, Type::Struct(_))),
            (Some(Type::List(list)), None) => (Some(&list.item), false),
            _ => (None, false),
        };
        node_with_parent_fields(inner, value, is_struct_field && inner.is_some())
            .put(&mut node.children, element.as_str());
    }
    node
}

/// Returns a copy of the object without the values at the paths in `set`.
pub(super) fn without(kind: &'static KindSchema, object: &Value, set: &FieldSet) -> Value {
    let mut out = object.clone();
    let Some(map) = out.as_object_mut() else { return out };
    for (name, ty) in root_fields(kind.root()) {
        let Some(remove) = set.get(&format!("f:{name}")) else { continue };
        if set::is_member(remove) {
            map.remove(name);
        } else if let Some(value) = map.get_mut(name) {
            remove_paths(ty, value, remove);
        }
    }
    out
}

fn remove_paths(ty: &Type, value: &mut Value, set: &Value) {
    let Value::Object(set) = set else { return };
    if is_atomic(ty) {
        return;
    }
    let emptied = match (ty, &mut *value) {
        (Type::List(list), Value::Array(items)) => {
            items.retain_mut(|item| match set.get(&item_element(list, item)) {
                Some(remove) if set::is_member(remove) => false,
                Some(remove) => {
                    remove_paths(&list.item, item, remove);
                    true
                }
                None => true,
            });
            items.is_empty()
        }
        (_, Value::Object(map)) => {
            let before = map.len();
            for (element, remove) in set {
                let Some(name) = element.strip_prefix("f:") else { continue };
                if set::is_member(remove) {
                    map.remove(name);
                } else if let (Some(value), Some(ty)) = (map.get_mut(name), member_type(ty, name)) {
                    remove_paths(ty, value, remove);
                }
            }
            before > 0 && map.is_empty()
        }
        _ => false,
    };
    if emptied {
        *value = Value::Null;
    }
}

/// Removes from `set` the metadata fields that no manager can own, such as `name` and `uid`.
pub(super) fn strip_unowned(set: &mut FieldSet) {
    if let Some(Value::Object(metadata)) = set.get_mut("f:metadata") {
        metadata.retain(|element, _| !element.strip_prefix("f:").is_some_and(is_unowned));
        if metadata.is_empty() || (metadata.len() == 1 && metadata.contains_key(".")) {
            set.remove("f:metadata");
        }
    }
}

/// Returns the name and namespace of an object. A missing name or namespace is returned as an empty string.
pub(super) fn name_and_namespace(object: &Map<String, Value>) -> (&str, &str) {
    let text = |field: &str| object.get("metadata").and_then(|m| m[field].as_str()).unwrap_or_default();
    (text("name"), text("namespace"))
}
