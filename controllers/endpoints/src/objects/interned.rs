//! A table that stores one shared copy of each value. It drops unused values, so its size depends on how many values are still in use.

use std::hash::Hash;
use std::sync::Arc;

use foldhash::HashSet;

/// A value whose clones share one allocation.
pub(super) trait Shared: Clone + Eq + Hash {
    /// How many clones exist, including this one.
    fn references(&self) -> usize;
}

impl<T: ?Sized + Eq + Hash> Shared for Arc<T> {
    fn references(&self) -> usize {
        Self::strong_count(self)
    }
}

#[derive(Debug)]
pub(super) struct Table<T>(HashSet<T>);

impl<T> Default for Table<T> {
    fn default() -> Self {
        Self(HashSet::default())
    }
}

impl<T: Shared> Table<T> {
    /// Returns the shared copy of `value`.
    pub(super) fn intern(&mut self, value: T) -> T {
        if let Some(stored) = self.0.get(&value) {
            return stored.clone();
        }
        if self.0.len() == self.0.capacity() {
            self.0.retain(|stored| stored.references() > 1);
            // Without spare room, a table that is nearly full of used values would be scanned for every new value.
            self.0.reserve(self.0.len());
        }
        self.0.insert(value.clone());
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intern_drops_unused_values_and_keeps_sharing_used_ones() {
        let mut table = Table::default();
        let used = table.intern(Arc::new(0));
        for number in 1..10_000 {
            table.intern(Arc::new(number));
        }
        assert!(table.0.len() < 20, "{} values", table.0.len());
        assert!(Arc::ptr_eq(&used, &table.intern(Arc::new(0))));
    }
}
