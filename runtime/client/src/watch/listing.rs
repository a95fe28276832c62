//! Finds the objects that were deleted while a watch was down: a cached object that is missing from a relist is gone.

use std::hash::Hash;

use foldhash::HashSet;

/// The keys that the current list of one kind has returned so far. Between lists, nothing is recorded.
#[derive(Debug)]
pub struct Listing<K>(Option<HashSet<K>>);

impl<K> Default for Listing<K> {
    fn default() -> Self {
        Self(None)
    }
}

impl<K: Eq + Hash> Listing<K> {
    /// Starts to track a list, and forgets a list that did not end.
    pub fn begin(&mut self) {
        self.0 = Some(HashSet::default());
    }

    /// Whether a list has begun and has not ended.
    #[must_use]
    pub const fn is_in_progress(&self) -> bool {
        self.0.is_some()
    }

    /// Records that an object exists, even if it cannot be decoded. `key` is called only during a list.
    pub fn see(&mut self, key: impl FnOnce() -> K) {
        if let Some(listed) = &mut self.0 {
            listed.insert(key());
        }
    }

    /// Whether a list is in progress and has not returned this object.
    pub fn lacks(&self, key: &K) -> bool {
        self.0.as_ref().is_some_and(|listed| !listed.contains(key))
    }

    /// Ends the list, and returns the `cached` objects that are gone.
    #[must_use = "the objects that are gone have to be removed from the cache"]
    pub fn end(&mut self, cached: impl IntoIterator<Item = K>) -> Vec<K> {
        let Some(listed) = self.0.take() else { return Vec::new() };
        cached.into_iter().filter(|key| !listed.contains(key)).collect()
    }
}
