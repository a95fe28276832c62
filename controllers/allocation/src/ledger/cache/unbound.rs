//! The addresses that an API server has allocated, but that no cached Service has.
//!
//! Such an address is called *unbound*. It belongs to a request in flight, or is left over from a deleted Service. Only the webhook needs
//! to track these addresses.

use std::net::IpAddr;

use foldhash::HashMap;
use tokio::time::Instant;

/// When each address became unbound.
#[derive(Debug, Default)]
pub(crate) struct Unbound(HashMap<IpAddr, Instant>);

impl Unbound {
    /// Each unbound address, and when it became unbound.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = (IpAddr, Instant)> {
        self.0.iter().map(|(address, since)| (*address, *since))
    }

    pub(super) fn set(&mut self, address: IpAddr, is_unbound: bool) {
        if is_unbound {
            self.0.entry(address).or_insert_with(Instant::now);
        } else {
            self.0.remove(&address);
        }
    }
}
