//! Decides which objects an owner, such as a ReplicaSet, keeps, adopts and releases, based on their labels. The module does no I/O.
//!
//! The rules follow "How a ReplicaSet works" in the Kubernetes documentation. An owner keeps a controlled object while the owner's selector
//! matches the object, and releases the object otherwise. The owner also adopts matching objects that have no controller.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::registry::kinds::workload;
use crate::registry::object::meta;

/// Namespace and name of an object.
pub(super) type Key = (String, String);

/// What an owner does with an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Claim {
    /// The owner controls the object and keeps it.
    Keep,
    /// The object has no controller, and the owner adopts it.
    Adopt,
    /// The owner releases the object.
    Release,
    /// The owner ignores the object.
    Ignore,
}

/// Decides what `owner` does with `object`. The owner must have a `spec.selector`.
pub(super) fn claim(owner: &Value, object: &Value) -> Claim {
    let is_selected = selector_matches(selector(owner), object);
    let deleted = |object: &Value| !meta(object, "deletionTimestamp").is_empty();
    match controller(object) {
        Some(uid) if uid != meta(owner, "uid") => Claim::Ignore,
        Some(_) if is_selected => Claim::Keep,
        // The owner is being deleted. Keep the owner reference, so that the garbage collector deletes the object too.
        Some(_) if deleted(owner) => Claim::Ignore,
        Some(_) => Claim::Release,
        None if is_selected && !deleted(owner) && !deleted(object) => Claim::Adopt,
        None => Claim::Ignore,
    }
}

/// The uid of an object's controlling owner.
pub(super) fn controller(object: &Value) -> Option<&str> {
    let references = object.pointer("/metadata/ownerReferences").and_then(Value::as_array)?;
    references.iter().find(|reference| reference["controller"] == true)?["uid"].as_str()
}

/// Adds an owner reference to the object.
pub(super) fn add_owner(object: &mut Value, reference: Value) {
    let references = &mut object["metadata"]["ownerReferences"];
    match references.as_array_mut() {
        Some(list) => list.push(reference),
        None => *references = Value::Array(vec![reference]),
    }
}

/// Removes the owner reference with this UID from the object.
pub(super) fn remove_owner(object: &mut Value, uid: &str) {
    let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) else { return };
    let Some(Value::Array(list)) = metadata.get_mut("ownerReferences") else { return };
    list.retain(|reference| reference["uid"] != uid);
    if list.is_empty() {
        metadata.remove("ownerReferences");
    }
}

fn selector(owner: &Value) -> &Value {
    owner.pointer("/spec/selector").unwrap_or(&Value::Null)
}

/// Returns whether the selector matches the object. An empty selector matches nothing.
fn selector_matches(selector: &Value, object: &Value) -> bool {
    let empty = |field: &str| {
        selector.get(field).is_none_or(|part| {
            part.as_object().is_none_or(serde_json::Map::is_empty)
                && part.as_array().is_none_or(Vec::is_empty)
        })
    };
    let is_empty_selector = empty("matchLabels") && empty("matchExpressions");
    !is_empty_selector && workload::matches(selector, object.pointer("/metadata/labels"))
}

/// The orphaned objects of one kind, and the owners of another kind that might adopt them.
#[derive(Debug, Default)]
pub(super) struct Orphans {
    /// The labels of each orphan.
    objects: BTreeMap<Key, Value>,
    /// The selector of each owner.
    owners: BTreeMap<Key, Value>,
}

impl Orphans {
    /// Records an object's current state, or its deletion if `object` is `None`. Returns the owners that might adopt the object.
    pub(super) fn observe(&mut self, key: &Key, object: Option<&Value>) -> Vec<Key> {
        let Some(object) = object.filter(|object| controller(object).is_none()) else {
            self.objects.remove(key);
            return Vec::new();
        };
        let labels = object.pointer("/metadata/labels").cloned().unwrap_or_default();
        self.objects.insert(key.clone(), labels);
        let in_namespace = entries_in_namespace(&self.owners, &key.0);
        in_namespace
            .filter(|(_, selector)| selector_matches(selector, object))
            .map(|(key, _)| key.clone())
            .collect()
    }

    /// Records an owner's current state, or its deletion if `owner` is `None`.
    pub(super) fn observe_owner(&mut self, key: &Key, owner: Option<&Value>) {
        match owner {
            Some(owner) => self.owners.insert(key.clone(), selector(owner).clone()),
            None => self.owners.remove(key),
        };
    }

    /// Returns the names of the orphans that the owner might adopt.
    pub(super) fn adoptable_by(&self, owner: &Value) -> Vec<String> {
        let is_selected = |labels: &Value| {
            selector_matches(selector(owner), &serde_json::json!({"metadata": {"labels": labels}}))
        };
        let in_namespace = entries_in_namespace(&self.objects, meta(owner, "namespace"));
        in_namespace.filter(|(_, labels)| is_selected(labels)).map(|(key, _)| key.1.clone()).collect()
    }
}

/// The entries of one namespace.
fn entries_in_namespace<'a>(
    map: &'a BTreeMap<Key, Value>,
    namespace: &'a str,
) -> impl Iterator<Item = (&'a Key, &'a Value)> {
    map.range((namespace.to_owned(), String::new())..).take_while(move |(key, _)| key.0 == namespace)
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::json;

    use super::*;

    fn replica_set(deleted: bool) -> Value {
        let mut replica_set = json!({
            "metadata": {"name": "web", "namespace": "default", "uid": "rs"},
            "spec": {"selector": {"matchLabels": {"app": "web"}}}
        });
        if deleted {
            replica_set["metadata"]["deletionTimestamp"] = json!("1970-01-01T00:00:00Z");
        }
        replica_set
    }

    fn pod(app: &str, owner: Option<&str>) -> Value {
        let mut pod = json!({"metadata": {"name": "p", "namespace": "default", "labels": {"app": app}}});
        if let Some(owner) = owner {
            add_owner(&mut pod, json!({"uid": owner, "controller": true}));
        }
        pod
    }

    #[rstest]
    #[case::own(false, pod("web", Some("rs")), Claim::Keep)]
    #[case::relabelled(false, pod("debug", Some("rs")), Claim::Release)]
    #[case::relabelled_of_a_deleted_owner(true, pod("debug", Some("rs")), Claim::Ignore)]
    #[case::other_owner(false, pod("web", Some("other")), Claim::Ignore)]
    #[case::orphan(false, pod("web", None), Claim::Adopt)]
    #[case::orphan_with_other_labels(false, pod("debug", None), Claim::Ignore)]
    #[case::deleted_owner_does_not_adopt(true, pod("web", None), Claim::Ignore)]
    fn objects_are_kept_adopted_released_or_ignored(
        #[case] deleted: bool,
        #[case] object: Value,
        #[case] expected: Claim,
    ) {
        assert_eq!(claim(&replica_set(deleted), &object), expected);
    }

    #[test]
    fn owners_are_added_and_removed() {
        let mut object = pod("web", Some("rs"));
        add_owner(&mut object, json!({"uid": "other"}));
        remove_owner(&mut object, "rs");
        assert_eq!(object["metadata"]["ownerReferences"], json!([{"uid": "other"}]));
        remove_owner(&mut object, "other");
        assert_eq!(object["metadata"].get("ownerReferences"), None);
    }

    #[test]
    fn orphans_and_owners_are_matched_in_both_directions() {
        let key = |namespace: &str, name: &str| (namespace.to_owned(), name.to_owned());
        let mut orphans = Orphans::default();
        orphans.observe_owner(&key("default", "web"), Some(&replica_set(false)));
        orphans.observe_owner(&key("other", "web"), Some(&replica_set(false)));
        assert_eq!(orphans.observe(&key("default", "p"), Some(&pod("web", None))), [key("default", "web")]);
        assert_eq!(orphans.observe(&key("default", "q"), Some(&pod("debug", None))), []);
        assert_eq!(orphans.observe(&key("default", "r"), Some(&pod("web", Some("rs")))), []);
        assert_eq!(orphans.adoptable_by(&replica_set(false)), ["p"]);
        orphans.observe(&key("default", "p"), None);
        assert!(orphans.adoptable_by(&replica_set(false)).is_empty());
    }
}
