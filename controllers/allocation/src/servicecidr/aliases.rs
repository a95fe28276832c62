//! The released names of renamed methods. New code uses the methods that they forward to.

use super::object::{Ready, ServiceCidr};

impl ServiceCidr {
    /// The released name of [`Self::has_condition`].
    #[must_use]
    pub fn says(&self, wanted: &Ready) -> bool {
        self.has_condition(wanted)
    }

    /// The released name of [`Self::condition_patch`].
    #[must_use]
    pub fn saying(&self, wanted: &Ready, now: jiff::Timestamp) -> serde_json::Value {
        self.condition_patch(wanted, now)
    }
}
