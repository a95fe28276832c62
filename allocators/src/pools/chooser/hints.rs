//! Hints about requests in flight. An admission webhook passes them to the code that chooses a value.
//!
//! A value is *held* while it has been chosen for a request whose Service is not stored yet. A value has *leaked* if the API server
//! allocated it for a request that failed, and has not freed it.

use super::Wanted;
use crate::value::{Key, Value};

/// What an admission webhook knows about a request and about other requests in flight.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Hints {
    /// Values that were chosen for this request before. They are chosen again if they are still free and permitted, even though they
    /// are held.
    pub preferred: Vec<Value>,
    /// Values that are in no pool and are still held for an earlier, rejected update of this Service. They may have leaked, because the API
    /// server may not have received the rejection. So they are chosen after the free values, but before the values in `avoided`.
    pub rolled_back: Vec<Value>,
    /// Values that appear to be free, but that a slow request may still use. They are chosen after all other free values.
    pub avoided: Vec<Value>,
    /// Values that look free but that the API server has probably leaked. They are chosen only if the Service would otherwise be rejected.
    pub leaked: Vec<Value>,
    /// Allocated values whose Service is not stored. They are freed if that Service's request fails.
    pub unconfirmed: Vec<Value>,
    /// Addresses that are still allocated to a deleted Service of the same name. The caller can transfer them to this Service.
    pub inherited: Vec<Value>,
}

impl Hints {
    /// If `value` is one of the leaked values, returns a warning for the user that the API server may reject it.
    pub fn leak_notice(&self, value: Value) -> Option<String> {
        self.leaked.contains(&value).then(|| {
            format!(
                "{value} may still be allocated to an update that conflicted with another write; \
                 kube-apiserver frees it within ten minutes, so retry later if this request fails"
            )
        })
    }

    /// The chooser makes two attempts to find a free value. This returns the list of values to skip in each attempt.
    ///
    /// Both attempts skip the leaked values and the node ports that are already planned for the Service. The first attempt also skips the
    /// avoided values. Each list is in ascending order.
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
    inherited: Vec::new(),
};
