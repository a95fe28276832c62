//! A cache of the objects of one kind. It keeps only the data that its consumer needs, and reports only changes to that data.

use std::collections::BTreeMap;
use std::fmt;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::listing::Listing;
use super::stream::WatchEvent;
use crate::objects::{IdentityWire, Lenient, Read, Watched};
use crate::text::Text;

/// The namespace and name of an object.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ObjectName {
    /// Empty for a cluster-scoped kind.
    pub namespace: Text,
    /// The name.
    pub name: Text,
}

impl ObjectName {
    /// Creates an object name from a namespace and a name.
    pub fn new(namespace: impl Into<Text>, name: impl Into<Text>) -> Self {
        Self { namespace: namespace.into(), name: name.into() }
    }

    /// The name in an object's metadata.
    pub fn of(meta: &ObjectMeta) -> Self {
        Self::new(meta.namespace.as_deref().unwrap_or_default(), meta.name.as_deref().unwrap_or_default())
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.namespace.is_empty() { "" } else { "/" };
        write!(f, "{}{separator}{}", self.namespace, self.name)
    }
}

/// Maps the name of each relevant object to the value that the consumer derived from it.
#[derive(Debug)]
pub struct Cache<V> {
    values: BTreeMap<ObjectName, V>,
    listing: Listing<ObjectName>,
}

impl<V> Default for Cache<V> {
    fn default() -> Self {
        Self { values: BTreeMap::new(), listing: Listing::default() }
    }
}

impl<V> std::ops::Deref for Cache<V> {
    type Target = BTreeMap<ObjectName, V>;

    fn deref(&self) -> &Self::Target {
        &self.values
    }
}

impl<V: PartialEq> Cache<V> {
    /// Applies an event. `keep` returns the value to cache for an object, or `None` to treat the object as absent.
    ///
    /// Returns the objects whose value changed, each with its previous value. An object that cannot be decoded
    /// keeps its cached value.
    pub fn apply<K: Watched>(
        &mut self,
        event: WatchEvent<Lenient<K>>,
        keep: impl FnOnce(K) -> Option<V>,
    ) -> Vec<(ObjectName, Option<V>)> {
        let name_of = |IdentityWire { namespace, name, .. }| ObjectName::new(namespace, name);
        let updates = match event {
            // Nothing can vanish from an empty cache, so its list is not tracked.
            WatchEvent::ListBegins if !self.values.is_empty() => {
                self.listing.begin();
                Vec::new()
            }
            WatchEvent::ListBegins | WatchEvent::Restored => Vec::new(),
            WatchEvent::ListEnds => {
                self.listing.end(self.values.keys().cloned()).into_iter().map(|name| (name, None)).collect()
            }
            WatchEvent::Gone(object) => vec![(name_of(object.identity()), None)],
            WatchEvent::Seen(object) => {
                let name = name_of(object.identity());
                self.listing.see(|| name.clone());
                match object.read {
                    Read::Whole(object) => vec![(name, keep(*object))],
                    Read::Unreadable(_) => Vec::new(),
                }
            }
        };
        updates.into_iter().filter_map(|(name, value)| self.set(name, value)).collect()
    }

    fn set(&mut self, name: ObjectName, value: Option<V>) -> Option<(ObjectName, Option<V>)> {
        if self.values.get(&name) == value.as_ref() {
            return None;
        }
        let old = match value {
            Some(value) => self.values.insert(name.clone(), value),
            None => self.values.remove(&name),
        };
        Some((name, old))
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Namespace;
    use serde_json::json;

    use super::*;

    fn seen(name: &str, labels: &serde_json::Value) -> WatchEvent<Lenient<Namespace>> {
        let text = json!({"metadata": {"name": name, "labels": labels}}).to_string();
        WatchEvent::Seen(serde_json::from_value(text.into()).unwrap())
    }

    #[test]
    fn a_relist_reports_only_what_changed_and_keeps_an_undecodable_object() {
        let mut cache = Cache::default();
        let mut apply = |event| {
            let changed =
                cache.apply(event, |namespace: Namespace| namespace.metadata.labels?.remove("team"));
            changed.into_iter().map(|(name, old)| format!("{name} was {old:?}")).collect::<Vec<_>>()
        };
        for name in ["deleted", "same", "unlabelled", "undecodable"] {
            assert_eq!(apply(seen(name, &json!({"team": "a"}))), [format!("{name} was None")]);
        }
        assert!(apply(WatchEvent::ListBegins).is_empty());
        assert!(apply(seen("same", &json!({"team": "a", "other": "b"}))).is_empty());
        assert!(apply(seen("undecodable", &json!(7))).is_empty());
        assert_eq!(apply(seen("unlabelled", &json!({}))), [r#"unlabelled was Some("a")"#]);
        assert_eq!(apply(WatchEvent::ListEnds), [r#"deleted was Some("a")"#]);
        assert_eq!(cache.keys().map(ToString::to_string).collect::<Vec<_>>(), ["same", "undecodable"]);
    }
}
