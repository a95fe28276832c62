//! Interns the strings and label sets that many objects have in common. It does not interpret objects.

use std::{collections::HashSet, sync::Arc};

use serde_json::Value;

/// A stored label set, in the same order as in the object. Objects with equal labels share one allocation.
pub(super) type Labels = Arc<[(Arc<str>, Arc<str>)]>;

/// The minimum number of entries for a sweep, which removes the unused entries. Above this minimum, a sweep runs whenever the number of
/// entries has doubled since the last sweep.
const MIN_SWEEP_ENTRIES: usize = 1024;

/// The strings (namespaces, label keys and values) and label sets in use.
#[derive(Default)]
pub(super) struct Interner {
    strings: HashSet<Arc<str>>,
    labels: HashSet<Labels>,
    sweep_threshold: usize,
}

impl Interner {
    /// The shared copy of `text`.
    pub(super) fn string(&mut self, text: &str) -> Arc<str> {
        if let Some(existing) = self.strings.get(text) {
            return Arc::clone(existing);
        }
        self.sweep_if_due();
        let new: Arc<str> = text.into();
        self.strings.insert(Arc::clone(&new));
        new
    }

    /// Returns the shared copy of an object's `metadata.labels`. Labels whose value is not a string are omitted.
    pub(super) fn labels(&mut self, labels: Option<&Value>) -> Labels {
        let pairs: Vec<(Arc<str>, Arc<str>)> = labels
            .and_then(Value::as_object)
            .into_iter()
            .flatten()
            .filter_map(|(key, value)| Some((self.string(key), self.string(value.as_str()?))))
            .collect();
        if let Some(existing) = self.labels.get(pairs.as_slice()) {
            return Arc::clone(existing);
        }
        self.sweep_if_due();
        let new: Labels = pairs.into();
        self.labels.insert(Arc::clone(&new));
        new
    }

    fn sweep_if_due(&mut self) {
        if self.strings.len() + self.labels.len() < self.sweep_threshold.max(MIN_SWEEP_ENTRIES) {
            return;
        }
        self.labels.retain(|set| Arc::strong_count(set) > 1);
        self.strings.retain(|text| Arc::strong_count(text) > 1);
        self.sweep_threshold = (self.strings.len() + self.labels.len()) * 2;
    }
}
