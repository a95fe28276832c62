//! Aliases for renamed methods, so that the names from earlier releases still work. New code uses the current names.

use super::object::{Ready, ServiceCidr};

impl ServiceCidr {
    /// The name that earlier releases used for [`Self::has_condition`].
    #[must_use]
    pub fn says(&self, wanted: &Ready) -> bool {
        self.has_condition(wanted)
    }

    /// The name that earlier releases used for [`Self::condition_patch`].
    #[must_use]
    pub fn saying(&self, wanted: &Ready, now: jiff::Timestamp) -> serde_json::Value {
        self.condition_patch(wanted, now)
    }
}
