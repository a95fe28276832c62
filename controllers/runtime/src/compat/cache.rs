//! The released names of the cached objects' methods.

use crate::cache::{Endpoint, Pod, Service};
use crate::objects::PodWire;

impl Pod {
    /// The former name of [`Self::has_same_status`].
    #[deprecated(since = "0.5.0", note = "renamed to `has_same_status`")]
    #[must_use]
    pub fn is_as_before(&self, wire: &PodWire) -> bool {
        self.has_same_status(wire)
    }

    /// The former name of [`Self::has_same_spec`].
    #[deprecated(since = "0.5.0", note = "renamed to `has_same_spec`")]
    #[must_use]
    pub fn is_bound_as_before(&self, wire: &PodWire) -> bool {
        self.has_same_spec(wire)
    }

    /// The former name of [`Self::with_status_of`].
    #[deprecated(since = "0.5.0", note = "renamed to `with_status_of`")]
    #[must_use]
    pub fn moved_on(&self, wire: &PodWire) -> Self {
        self.with_status_of(wire)
    }

    /// The former name of [`Self::can_be_endpoint`].
    #[deprecated(since = "0.5.0", note = "renamed to `can_be_endpoint`")]
    #[must_use]
    pub fn is_listed(&self) -> bool {
        self.can_be_endpoint()
    }
}

impl Endpoint {
    /// The former name of [`Self::equals_ignoring_hints`].
    #[deprecated(since = "0.5.0", note = "renamed to `equals_ignoring_hints`")]
    #[must_use]
    pub fn equals_beside_hints(&self, other: &Self) -> bool {
        self.equals_ignoring_hints(other)
    }
}

impl Service {
    /// The former name of [`Self::selects_pods`].
    #[deprecated(since = "0.5.0", note = "renamed to `selects_pods`")]
    #[must_use]
    pub fn has_slices(&self) -> bool {
        self.selects_pods()
    }
}
