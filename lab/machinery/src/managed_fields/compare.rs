//! Computes the fields that differ between an old and a new object, as sets of paths.

use std::collections::HashMap;

use serde_json::{Map, Value};
use smallvec::SmallVec;

use super::set::{FieldSet, Node};
use crate::schema::{Field, KindSchema, ListKind, ListType, Omit, StructType, Type};

/// The difference between two objects.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// Fields that were added or modified.
    pub(crate) changed: FieldSet,
    /// Fields that were removed.
    pub(crate) removed: FieldSet,
}

impl Changes {
    /// Returns whether the objects are equal.
    pub(crate) fn is_empty(&self) -> bool {
        self.changed.is_empty() && self.removed.is_empty()
    }
}

/// The metadata fields that the server controls. They have no field manager.
const SERVER_CONTROLLED_METADATA: [&str; 9] = [
    "name",
    "namespace",
    "creationTimestamp",
    "selfLink",
    "uid",
    "generation",
    "managedFields",
    "resourceVersion",
    "clusterName",
];

/// Returns whether this field of `metadata` never has a field manager.
pub(crate) fn is_unowned(name: &str) -> bool {
    SERVER_CONTROLLED_METADATA.contains(&name)
}

/// Returns the paths that cannot be changed through `subresource`, such as `spec` for the `status` subresource. The server resets these
/// paths before it stores the object, so the manager of the write does not become their owner.
pub(crate) fn reset_paths(
    kind: &KindSchema,
    subresource: Option<&str>,
) -> &'static [&'static [&'static str]] {
    match (subresource, kind.kind) {
        (None, _) => &[&["f:status"]],
        (Some("status"), "Pod") => {
            &[&["f:spec"], &["f:metadata", "f:deletionTimestamp"], &["f:metadata", "f:ownerReferences"]]
        }
        (Some("status"), "Deployment") => &[&["f:spec"], &["f:metadata", "f:labels"]],
        (Some("status"), _) => &[&["f:spec"]],
        _ => &[],
    }
}

/// Compares two objects of a kind. The comparison ignores `kind`, `apiVersion`, the metadata that the server controls, and the fields that
/// cannot be changed through `subresource` (see [`reset_paths`]).
pub(crate) fn compare(
    kind: &'static KindSchema,
    old: &Value,
    new: &Value,
    subresource: Option<&str>,
) -> Changes {
    let mut changes = Changes::default();
    let root = kind.root();
    let resets = reset_paths(kind, subresource);
    for field in &root.fields {
        if matches!(field.name, "apiVersion" | "kind") {
            continue;
        }
        // A top-level field that is reset as a whole does not need to be compared.
        if resets
            .iter()
            .any(|path| matches!(path, [element] if element.strip_prefix("f:") == Some(field.name)))
        {
            continue;
        }
        if field.name == "metadata" {
            compare_metadata(field, old.get("metadata"), new.get("metadata"), &mut changes);
        } else {
            let pair = (old.get(field.name), new.get(field.name));
            compare_member(&field.ty, pair, Element::Field(field.name), &mut changes);
        }
    }
    for path in resets.iter().filter(|path| path.len() > 1) {
        super::set::remove_subtree(&mut changes.changed, path);
        super::set::remove_subtree(&mut changes.removed, path);
    }
    changes
}

fn compare_metadata(field: &Field, old: Option<&Value>, new: Option<&Value>, changes: &mut Changes) {
    let Some(struct_type) = field.ty.as_struct() else { return };
    let mut inner = Changes::default();
    for field in struct_type.fields.iter().filter(|f| !is_unowned(f.name)) {
        let pair = (old.and_then(|o| o.get(field.name)), new.and_then(|n| n.get(field.name)));
        compare_member(&field.ty, pair, Element::Field(field.name), &mut inner);
    }
    Node { member: false, children: inner.changed }.put(&mut changes.changed, "f:metadata");
    Node { member: false, children: inner.removed }.put(&mut changes.removed, "f:metadata");
}

/// A path element. It is converted to a string only if the value at that element differs between the two objects.
#[derive(Clone, Copy)]
enum Element<'a> {
    /// The name of a field, or a map key.
    Field(&'a str),
    /// The path element that identifies a list item, such as `k:{"port":80}`.
    Item(&'a str),
}

impl Element<'_> {
    fn text(self) -> String {
        match self {
            Element::Field(name) => ["f:", name].concat(),
            Element::Item(element) => element.to_owned(),
        }
    }
}

/// The old and the new value at one path. `None` means that the value is absent.
type Pair<'a> = (Option<&'a Value>, Option<&'a Value>);

/// Compares one member of a struct, map or list, and records the difference under its path element.
fn compare_member(ty: &Type, pair: Pair<'_>, element: Element<'_>, out: &mut Changes) {
    if let (None, None) = pair {
        return;
    }
    if let (Some(old), Some(new)) = pair
        && (std::ptr::eq(old, new) || old == new)
    {
        return;
    }
    let (changed, removed) = compare_values(ty, pair);
    if !changed.is_empty() {
        changed.put(&mut out.changed, element.text());
    }
    if !removed.is_empty() {
        removed.put(&mut out.removed, element.text());
    }
}

/// Like `compare_values`, for a value that is compared as a whole.
fn leaf_change(pair: Pair<'_>) -> (Node, Node) {
    match pair {
        (Some(_), None) => (Node::default(), Node::leaf()),
        // The value was added or modified, because this function is never called with equal values.
        _ => (Node::leaf(), Node::default()),
    }
}

/// Compares two different values. Returns the added or modified paths first, and the removed paths second.
fn compare_values(ty: &Type, pair: Pair<'_>) -> (Node, Node) {
    let mut inner = Changes::default();
    match ty {
        Type::Scalar(..) => return leaf_change(pair),
        Type::Struct(_) => {
            let Some(struct_type) = ty.as_struct() else { return leaf_change(pair) };
            let (old, new) = maps(pair);
            if struct_type.atomic || (is_missing_or_empty(old) && is_missing_or_empty(new)) {
                return leaf_change(pair);
            }
            compare_fields(struct_type, old, new, &mut inner);
        }
        Type::Map(map) => {
            let (old, new) = maps(pair);
            if map.atomic || (is_missing_or_empty(old) && is_missing_or_empty(new)) {
                return leaf_change(pair);
            }
            let empty = Map::new();
            let (old, new) = (old.unwrap_or(&empty), new.unwrap_or(&empty));
            for (key, value) in new {
                compare_member(&map.value, (old.get(key), Some(value)), Element::Field(key), &mut inner);
            }
            for (key, value) in old.iter().filter(|(key, _)| !new.contains_key(*key)) {
                compare_member(&map.value, (Some(value), None), Element::Field(key), &mut inner);
            }
        }
        Type::List(list) => {
            let (old, new) = (items(pair.0), items(pair.1));
            if list.kind == ListKind::Atomic || (old.is_empty() && new.is_empty()) {
                return leaf_change(pair);
            }
            compare_lists(list, old, new, &mut inner);
        }
    }
    (
        Node { member: pair.0.is_none(), children: inner.changed },
        Node { member: pair.1.is_none(), children: inner.removed },
    )
}

type Members<'a> = Option<&'a Map<String, Value>>;

fn maps(pair: Pair<'_>) -> (Members<'_>, Members<'_>) {
    (pair.0.and_then(Value::as_object), pair.1.and_then(Value::as_object))
}

fn is_missing_or_empty(map: Option<&Map<String, Value>>) -> bool {
    map.is_none_or(Map::is_empty)
}

fn items(value: Option<&Value>) -> &[Value] {
    value.and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

fn compare_fields(
    struct_type: &'static StructType,
    old: Option<&Map<String, Value>>,
    new: Option<&Map<String, Value>>,
    out: &mut Changes,
) {
    for field in &struct_type.fields {
        let pair = (old.and_then(|o| o.get(field.name)), new.and_then(|n| n.get(field.name)));
        if let (None, None) = pair {
            continue;
        }
        compare_member(&field.ty, pair, Element::Field(field.name), out);
    }
}

fn compare_lists(list: &ListType, old: &[Value], new: &[Value], out: &mut Changes) {
    let (old, new) = (GroupedItems::new(list, old), GroupedItems::new(list, new));
    for (key, new_items) in &new.items {
        match (old.get(key), new_items.as_slice()) {
            ([], [item]) => compare_member(&list.item, (None, Some(item)), Element::Item(key), out),
            ([old], [new]) => compare_member(&list.item, (Some(old), Some(new)), Element::Item(key), out),
            // Items with the same key are compared as a group.
            (before, after) if before != after => Node::leaf().put(&mut out.changed, key.as_str()),
            _ => {}
        }
    }
    for (key, old_items) in old.items.iter().filter(|(key, _)| new.get(key).is_empty()) {
        match old_items.as_slice() {
            [item] => compare_member(&list.item, (Some(item), None), Element::Item(key), out),
            _ => Node::leaf().put(&mut out.removed, key.as_str()),
        }
    }
}

/// The items of a list grouped by path element, in order of first appearance.
#[derive(Debug)]
pub(crate) struct GroupedItems<'a> {
    /// Each path element with the items that have it.
    pub(crate) items: Vec<(String, SmallVec<&'a Value, 1>)>,
    /// The position of each element in `items`. The index is only built for lists that are too long for a linear search.
    index: HashMap<String, usize>,
}

impl<'a> GroupedItems<'a> {
    const MAX_LINEAR_SEARCH: usize = 16;

    /// Groups the items of a list.
    pub(crate) fn new(list: &ListType, items: &'a [Value]) -> Self {
        let mut grouped = GroupedItems { items: Vec::with_capacity(items.len()), index: HashMap::new() };
        for item in items {
            let key = item_element(list, item);
            let position = grouped.position(&key);
            if let Some((_, group)) = position.and_then(|at| grouped.items.get_mut(at)) {
                group.push(item);
                continue;
            }
            if items.len() > Self::MAX_LINEAR_SEARCH {
                grouped.index.insert(key.clone(), grouped.items.len());
            }
            grouped.items.push((key, SmallVec::from([item])));
        }
        grouped
    }

    fn position(&self, key: &str) -> Option<usize> {
        if self.index.is_empty() {
            self.items.iter().position(|(k, _)| k == key)
        } else {
            self.index.get(key).copied()
        }
    }

    /// Returns the items with this path element.
    pub(crate) fn get(&self, key: &str) -> &[&'a Value] {
        self.position(key).and_then(|at| self.items.get(at)).map_or(&[], |(_, items)| items.as_slice())
    }
}

/// Returns the path element of a list item. A missing key field takes its default value.
pub(crate) fn item_element(list: &ListType, item: &Value) -> String {
    use std::fmt::Write as _;
    let ListKind::Map(keys) = &list.kind else { return format!("v:{item}") };
    let struct_type = list.item.as_struct();
    let mut element = String::with_capacity(40);
    element.push_str("k:{");
    for key in keys {
        let default;
        let value = if let Some(value) = item.get(key) {
            value
        } else {
            default = struct_type.and_then(|s| key_default(s, key)).unwrap_or(Value::Null);
            &default
        };
        if element.len() > 3 {
            element.push(',');
        }
        // Writing to a String cannot fail.
        let _ = write!(element, "\"{key}\":{value}");
    }
    element.push('}');
    element
}

/// Returns the default for a key field that a list item omits, or `None` if the field has no default.
pub(crate) fn key_default(struct_type: &StructType, key: &str) -> Option<Value> {
    let (_, field) = struct_type.field(key)?;
    match (field.key_default, &field.ty) {
        (Some(text), _) => Some(Value::from(text)),
        (None, Type::Scalar(scalar, _)) if field.omit == Omit::Never => Some(scalar.zero()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::json;

    use super::*;
    use crate::schema;

    #[rstest]
    #[case::created(
        json!({}),
        json!({"metadata": {"name": "a", "labels": {"x": "y"}},
               "spec": {"ports": [{"port": 80, "protocol": "TCP", "targetPort": 80}], "selector": {"a": "b"},
                        "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 5}}, "type": "ClusterIP"},
               "status": {"loadBalancer": {}}}),
        json!({"f:metadata": {"f:labels": {".": {}, "f:x": {}}},
               "f:spec": {"f:ports": {".": {}, "k:{\"port\":80,\"protocol\":\"TCP\"}": {".": {}, "f:port": {}, "f:protocol": {}, "f:targetPort": {}}},
                          "f:selector": {}, "f:type": {},
                          "f:sessionAffinityConfig": {".": {}, "f:clientIP": {".": {}, "f:timeoutSeconds": {}}}}}),
        json!({}))]
    #[case::port_changed(
        json!({"spec": {"ports": [{"port": 80, "protocol": "TCP", "targetPort": 80}, {"port": 80, "protocol": "UDP"}]}}),
        json!({"spec": {"ports": [{"port": 80, "protocol": "TCP", "targetPort": 81}]}}),
        json!({"f:spec": {"f:ports": {"k:{\"port\":80,\"protocol\":\"TCP\"}": {"f:targetPort": {}}}}}),
        json!({"f:spec": {"f:ports": {"k:{\"port\":80,\"protocol\":\"UDP\"}": {".": {}, "f:port": {}, "f:protocol": {}}}}}))]
    #[case::atomic_map(
        json!({"spec": {"selector": {"a": "1", "b": "2"}}}), json!({"spec": {"selector": {"a": "1"}}}),
        json!({"f:spec": {"f:selector": {}}}), json!({}))]
    #[case::granular_map_and_set(
        json!({"metadata": {"annotations": {"a": "1", "b": "2"}, "finalizers": ["x", "y"]}}),
        json!({"metadata": {"annotations": {"a": "2"}, "finalizers": ["y", "z"]}}),
        json!({"f:metadata": {"f:annotations": {"f:a": {}}, "f:finalizers": {"v:\"z\"": {}}}}),
        json!({"f:metadata": {"f:annotations": {"f:b": {}}, "f:finalizers": {"v:\"x\"": {}}}}))]
    #[case::last_label_removed(
        json!({"metadata": {"labels": {"a": "1"}}}), json!({"metadata": {}}),
        json!({}), json!({"f:metadata": {"f:labels": {".": {}, "f:a": {}}}}))]
    fn compare_returns_the_changed_and_removed_fields(
        #[case] mut old: Value,
        #[case] new: Value,
        #[case] changed: Value,
        #[case] removed: Value,
    ) {
        let kind = schema::find("", "v1", "Service").unwrap();
        if old == json!({}) {
            old = kind.zero().clone();
        }
        let changes = compare(kind, &old, &new, None);
        assert_eq!(Value::Object(changes.changed), changed);
        assert_eq!(Value::Object(changes.removed), removed);
    }

    #[test]
    fn a_status_write_owns_only_the_status() {
        let kind = schema::find("", "v1", "Service").unwrap();
        let new = json!({"spec": {"type": "NodePort"}, "status": {"loadBalancer": {"ingress": [{"ip": "1.2.3.4"}]}}});
        let status = compare(kind, kind.zero(), &new, Some("status")).changed;
        assert_eq!(Value::Object(status), json!({"f:status": {"f:loadBalancer": {"f:ingress": {}}}}));
        let main = compare(kind, kind.zero(), &new, None).changed;
        assert_eq!(Value::Object(main), json!({"f:spec": {"f:type": {}}}));
    }
}
