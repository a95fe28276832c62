//! Sets of field paths in the `fieldsV1` format: nested maps whose keys are path elements.
//!
//! An element is `f:<name>` (a field), `k:<json>` (a list item by its keys), `v:<json>` (an item of a set) or `i:<n>` (an index). In the
//! map, the value of an element holds its child elements. The element itself is in the set if that value is empty or has the key `"."`.
//! Operating directly on this format avoids a conversion on every write.

use serde_json::{Map, Value};
use service_api::cut::cut_to;

/// A set of field paths: the elements below the root.
pub(crate) type FieldSet = Map<String, Value>;

/// An element that has children gets this key if the element itself is also in the set.
const SELF: &str = ".";
/// The maximum length of a path element in a message. Longer elements are truncated, because an element is repeated in the path of every
/// field below it.
const MAX_ELEMENT_BYTES: usize = 512;

/// A path element and its children, used while a set is being built.
#[derive(Debug, Default)]
pub(crate) struct Node {
    /// Whether the element itself is in the set.
    pub(crate) member: bool,
    /// The child elements.
    pub(crate) children: FieldSet,
}

impl Node {
    /// Returns an element that is in the set and has no children.
    pub(crate) fn leaf() -> Self {
        Node { member: true, children: FieldSet::new() }
    }

    /// Returns whether the node adds nothing to a set: the element is not a member and has no children.
    pub(crate) fn is_empty(&self) -> bool {
        !self.member && self.children.is_empty()
    }

    /// Adds the node to a set under the name `element`, unless it is empty.
    pub(crate) fn put(self, set: &mut FieldSet, element: impl Into<String>) {
        if let Some(value) = self.into_value() {
            set.insert(element.into(), value);
        }
    }

    fn into_value(mut self) -> Option<Value> {
        if self.is_empty() {
            return None;
        }
        if self.member && !self.children.is_empty() {
            self.children.insert(SELF.to_owned(), Value::Object(Map::new()));
        }
        Some(Value::Object(self.children))
    }
}

/// Returns whether the element itself is in the set.
pub(crate) fn is_member(value: &Value) -> bool {
    value.as_object().is_none_or(|m| m.is_empty() || m.contains_key(SELF))
}

/// Returns the children of an element.
pub(crate) fn children(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten().filter(|(name, _)| *name != SELF)
}

/// Adds all of `other` to `set`.
pub(crate) fn union(set: &mut FieldSet, other: &FieldSet) {
    for (element, theirs) in other {
        match set.get_mut(element) {
            None => {
                set.insert(element.clone(), theirs.clone());
            }
            Some(ours) => union_value(ours, theirs),
        }
    }
}

fn union_value(ours: &mut Value, theirs: &Value) {
    let member = is_member(ours) || is_member(theirs);
    let Value::Object(map) = ours else { return };
    map.remove(SELF);
    for (element, theirs) in children(theirs) {
        match map.get_mut(element) {
            None => {
                map.insert(element.clone(), theirs.clone());
            }
            Some(ours) => union_value(ours, theirs),
        }
    }
    if member && !map.is_empty() {
        map.insert(SELF.to_owned(), Value::Object(Map::new()));
    }
}

/// Removes the members of `other` from `set`. Returns whether anything was removed.
pub(crate) fn subtract(set: &mut FieldSet, other: &FieldSet) -> bool {
    let mut removed_any = false;
    let mut subtract_and_keep = |ours: &mut Value, theirs: &Value| {
        let (changed, empty) = subtract_value(ours, theirs);
        removed_any |= changed;
        !empty
    };
    // Iterate over the smaller set, because an object may have many managers with few fields each.
    if set.len() < other.len() {
        set.retain(|element, ours| {
            element == SELF || other.get(element).is_none_or(|theirs| subtract_and_keep(ours, theirs))
        });
        return removed_any;
    }
    for (element, theirs) in other.iter().filter(|(element, _)| *element != SELF) {
        let Some(ours) = set.get_mut(element) else { continue };
        if !subtract_and_keep(ours, theirs) {
            set.remove(element);
        }
    }
    removed_any
}

/// Returns whether anything was removed, and whether the element is now empty.
fn subtract_value(ours: &mut Value, theirs: &Value) -> (bool, bool) {
    let was_member = is_member(ours);
    let member = was_member && !is_member(theirs);
    let mut removed_any = was_member != member;
    let Value::Object(map) = ours else { return (true, true) };
    if let Value::Object(theirs) = theirs {
        removed_any |= subtract(map, theirs);
    }
    if !removed_any {
        return (false, false);
    }
    map.remove(SELF);
    if map.is_empty() {
        return (true, !member);
    }
    if member {
        map.insert(SELF.to_owned(), Value::Object(Map::new()));
    }
    (true, false)
}

/// Removes everything at and below `path` from `set`.
pub(crate) fn remove_subtree(set: &mut FieldSet, path: &[&str]) {
    let Some((first, rest)) = path.split_first() else { return };
    if rest.is_empty() {
        set.remove(*first);
    } else if let Some(Value::Object(inner)) = set.get_mut(*first) {
        let member = inner.is_empty() || inner.contains_key(SELF);
        remove_subtree(inner, rest);
        inner.remove(SELF);
        if inner.is_empty() && !member {
            set.remove(*first);
        } else if member && !inner.is_empty() {
            inner.insert(SELF.to_owned(), Value::Object(Map::new()));
        }
    }
}

/// Returns the paths that are in both sets.
pub(crate) fn intersection(a: &FieldSet, b: &FieldSet) -> FieldSet {
    let mut out = FieldSet::new();
    let (smaller, larger) = if a.len() <= b.len() { (a, b) } else { (b, a) };
    for (element, ours) in smaller.iter().filter(|(element, _)| *element != SELF) {
        if let Some(theirs) = larger.get(element) {
            intersect_value(ours, theirs).put(&mut out, element.as_str());
        }
    }
    out
}

fn intersect_value(a: &Value, b: &Value) -> Node {
    let children = match (a, b) {
        (Value::Object(a), Value::Object(b)) => intersection(a, b),
        _ => FieldSet::new(),
    };
    Node { member: is_member(a) && is_member(b), children }
}

/// Visits the paths of all members in upstream's order: at each level, first the elements that are themselves in the set, and then the
/// children of all elements.
pub(crate) fn each_member<'a>(set: &'a FieldSet, visit: &mut dyn FnMut(&[&'a str])) {
    fn walk<'a>(
        path: &mut Vec<&'a str>,
        below: &[(&'a String, &'a Value)],
        visit: &mut dyn FnMut(&[&'a str]),
    ) {
        for (element, value) in below {
            if is_member(value) {
                path.push(element.as_str());
                visit(path);
                path.pop();
            }
        }
        for (element, value) in below {
            let inner: Vec<_> = children(value).collect();
            if !inner.is_empty() {
                path.push(element.as_str());
                walk(path, &inner, visit);
                path.pop();
            }
        }
    }
    let below: Vec<_> = set.iter().collect();
    walk(&mut Vec::new(), &below, visit);
}

/// Parses a `fieldsV1` that a client sent. It validates the elements and converts list keys to their canonical form.
///
/// # Errors
/// Returns a description of the first invalid element.
pub(crate) fn parse(fields: &Value) -> Result<FieldSet, String> {
    let Value::Object(map) = fields else { return Err("fieldsV1 must be an object".to_owned()) };
    let mut set = FieldSet::new();
    for (element, value) in map {
        if element == SELF {
            continue;
        }
        parse_value(value)?.put(&mut set, canonical(element)?);
    }
    Ok(set)
}

fn parse_value(value: &Value) -> Result<Node, String> {
    let Value::Object(map) = value else { return Err("path elements must hold objects".to_owned()) };
    Ok(Node {
        member: is_member(value),
        children: if map.is_empty() { FieldSet::new() } else { parse(value)? },
    })
}

fn canonical(element: &str) -> Result<String, String> {
    let Some((kind, text)) = element.split_once(':') else {
        return Err(format!("missing colon in {element:?}"));
    };
    let json = || serde_json::from_str::<Value>(text).map_err(|e| format!("{element:?}: {e}"));
    match kind {
        "f" => Ok(element.to_owned()),
        // Parsing sorts the keys of an object.
        "k" | "v" => Ok(format!("{kind}:{}", json()?)),
        "i" => text.parse::<i64>().map(|n| format!("i:{n}")).map_err(|e| format!("{element:?}: {e}")),
        _ => Err(format!("unknown path element {element:?}")),
    }
}

/// Formats a path as upstream does: `.spec.ports[port=80,protocol="TCP"].targetPort`.
pub(crate) fn path_text(path: &[&str]) -> String {
    path.iter().map(|element| element_text(element)).collect()
}

/// Formats one element as upstream does.
pub(crate) fn element_text(element: &str) -> String {
    let (kind, text) = element.split_once(':').unwrap_or(("f", element));
    if text.len() > MAX_ELEMENT_BYTES {
        return format!("[{}]", cut_to(text, MAX_ELEMENT_BYTES));
    }
    match kind {
        "f" => format!(".{text}"),
        "v" => format!("[={text}]"),
        "k" => {
            let keys: Map<String, Value> = serde_json::from_str(text).unwrap_or_default();
            let keys: Vec<String> = keys.iter().map(|(name, value)| format!("{name}={value}")).collect();
            format!("[{}]", keys.join(","))
        }
        _ => format!("[{text}]"),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;
    use rstest::rstest;
    use serde_json::json;

    use super::*;

    fn members(set: &FieldSet) -> BTreeSet<String> {
        let mut out = BTreeSet::new();
        each_member(set, &mut |path| {
            out.insert(path.join("/"));
        });
        out
    }

    fn field_set(value: &Value) -> FieldSet {
        value.as_object().cloned().unwrap_or_default()
    }

    /// Generates sets over a small alphabet, so that they often overlap.
    pub(in crate::managed_fields) fn sets() -> impl Strategy<Value = FieldSet> {
        Just(FieldSet::new()).prop_recursive(4, 24, 3, |inner| {
            prop::collection::btree_map(
                prop::sample::select(vec!["f:a", "f:b", "k:{\"n\":1}", "v:\"x\""]),
                (any::<bool>(), inner),
                0..4,
            )
            .prop_map(|map| {
                let mut set = FieldSet::new();
                for (element, (member, children)) in map {
                    Node { member, children }.put(&mut set, element);
                }
                set
            })
        })
    }

    proptest! {
        #[test]
        fn union_intersection_and_subtraction_match_btree_set(a in sets(), b in sets()) {
            let (members_a, members_b) = (members(&a), members(&b));
            let mut combined = a.clone();
            union(&mut combined, &b);
            prop_assert_eq!(members(&combined), &members_a | &members_b);
            let both = intersection(&a, &b);
            prop_assert_eq!(members(&both), &members_a & &members_b);
            let mut rest = a.clone();
            let removed_any = subtract(&mut rest, &b);
            prop_assert_eq!(members(&rest), &members_a - &members_b);
            prop_assert_eq!(removed_any, !both.is_empty());
            // Equal sets have the same representation, regardless of how they were built.
            union(&mut rest, &both);
            prop_assert_eq!(&rest, &a);
        }

        #[test]
        fn the_wire_format_survives_a_round_trip(a in sets()) {
            let text = serde_json::to_string(&a).unwrap();
            let back = parse(&serde_json::from_str(&text).unwrap()).unwrap();
            prop_assert_eq!(back, a);
        }
    }

    #[rstest]
    #[case(&["f:spec", "f:ports", "k:{\"port\":80,\"protocol\":\"TCP\"}", "f:targetPort"], r#".spec.ports[port=80,protocol="TCP"].targetPort"#)]
    #[case(&["f:metadata", "f:finalizers", "v:\"a/b\""], r#".metadata.finalizers[="a/b"]"#)]
    #[case(&["f:metadata", "f:labels", "f:app.kubernetes.io/name"], ".metadata.labels.app.kubernetes.io/name")]
    #[case(&["f:x", "i:3"], ".x[3]")]
    fn paths_print_as_upstream_prints_them(#[case] path: &[&str], #[case] text: &str) {
        assert_eq!(path_text(path), text);
    }

    #[test]
    fn list_keys_are_canonicalized() {
        let set = parse(&json!({"k:{ \"b\": 2, \"a\": \"x\" }": {".": {}, "f:c": {}}})).unwrap();
        assert_eq!(set, field_set(&json!({"k:{\"a\":\"x\",\"b\":2}": {".": {}, "f:c": {}}})));
        assert!(parse(&json!({"x": {}})).is_err());
        assert!(parse(&json!({"k:{": {}})).is_err());
    }

    #[test]
    fn a_path_is_removed_with_its_descendants() {
        let mut set = field_set(
            &json!({"f:status": {"f:x": {}}, "f:metadata": {"f:labels": {".": {}, "f:a": {}}, "f:uid": {}}}),
        );
        remove_subtree(&mut set, &["f:status"]);
        remove_subtree(&mut set, &["f:metadata", "f:labels"]);
        assert_eq!(set, field_set(&json!({"f:metadata": {"f:uid": {}}})));
    }
}
