//! Released items that the proxy no longer uses.

use super::{Fronts, UdpServices};
use crate::{endpoint::ServiceKey, rank::Rank};

impl UdpServices {
    /// Records the fronts of a Service whose age is unknown, and returns those that may have stale entries.
    #[deprecated(
        since = "0.2.0",
        note = "use `update` and `take_stale`, which track the Service that owns each frontend"
    )]
    pub fn set(&mut self, key: &ServiceKey, now: Fronts) -> Fronts {
        self.claim(key, now, |_| Rank::default());
        self.take_stale()
    }
}
