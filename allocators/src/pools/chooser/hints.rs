//! The information about requests in flight that an admission webhook passes to the chooser.

use super::Wanted;
use crate::value::{Key, Value};

/// What an admission webhook knows about a request and about other requests in flight.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Hints {
    /// Values that were chosen for this request before. They are chosen again where they still apply, even though they are held for a
    /// request in flight.
    pub preferred: Vec<Value>,
    /// Values outside the pools that are held for this Service's rejected update. If the rejection did not reach the API server, these
    /// values have leaked. They are therefore chosen after the free values, but before the values in `avoided`.
    pub rolled_back: Vec<Value>,
    /// Values that look free but that a slow request may hold. They are chosen last, after the lower band.
    pub avoided: Vec<Value>,
    /// Values that look free but that the API server has probably leaked. They are chosen only if the Service would otherwise be rejected.
    pub leaked: Vec<Value>,
    /// Allocated values whose Service is not stored. They are freed if that Service's request fails.
    pub unconfirmed: Vec<Value>,
    /// Whether the Service will not be stored. The API server may then leak the Service's values, so they are chosen from outside all pools
    /// if possible.
    pub disposable: bool,
}

impl Hints {
    /// Explains to the user why the API server may reject `value`, if it is one of the leaked values.
    pub fn leak_notice(&self, value: Value) -> Option<String> {
        self.leaked.contains(&value).then(|| {
            format!(
                "{value} may still be allocated to an update that conflicted with another write; \
                 kube-apiserver frees it within ten minutes, so retry later if this request fails"
            )
        })
    }

    /// The values that a choice skips, as one list for each of two attempts.
    ///
    /// The first list has the avoided and the leaked values, and the second list omits the avoided values. Both lists also have the node
    /// ports that the plan already has, and both are in ascending order.
    pub(super) fn skip_lists(&self, wanted: Wanted<'_>) -> [Vec<Key>; 2] {
        [&self.avoided[..], &[]].map(|avoided| {
            let hinted = avoided.iter().chain(&self.leaked).filter(|value| value.kind() == wanted.kind());
            let planned = wanted.except().iter().map(|port| Key::from(*port));
            let mut keys: Vec<Key> = planned.chain(hinted.map(|value| value.kind_and_key().1)).collect();
            keys.sort_unstable();
            keys.dedup();
            keys
        })
    }
}

pub(super) static NO_HINTS: Hints = Hints {
    preferred: Vec::new(),
    rolled_back: Vec::new(),
    avoided: Vec::new(),
    leaked: Vec::new(),
    unconfirmed: Vec::new(),
    disposable: false,
};
