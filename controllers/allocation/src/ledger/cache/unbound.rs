//! The addresses that an API server has allocated, but that no cached Service has.
//!
//! Such an address is called *unbound*. It belongs to a request in flight, or is left over from a deleted Service. Only the webhook needs
//! to track these addresses.

use std::net::IpAddr;

use foldhash::HashMap;
use tokio::time::Instant;

use super::{LedgerCache, Mode};
use crate::ledger::record::RecordKind;

/// When each address became unbound.
pub(super) type Unbound = HashMap<IpAddr, Instant>;

impl LedgerCache {
    /// Each unbound address, and when it became unbound.
    pub(crate) fn unbound_addresses(&self) -> impl Iterator<Item = (IpAddr, Instant)> {
        self.unbound.iter().map(|(address, since)| (*address, *since))
    }

    /// Must be called for the addresses whose Service or IPAddress has changed.
    pub(super) fn update_unbound(&mut self, addresses: impl IntoIterator<Item = IpAddr>) {
        if self.mode != Mode::Admit {
            return;
        }
        for address in addresses {
            let is_allocated = || {
                self.record(RecordKind::Address, &address.to_string()).is_some_and(|record| record.managed)
            };
            if self.tracker.services_with(address).is_empty() && is_allocated() {
                self.unbound.entry(address).or_insert_with(Instant::now);
            } else {
                self.unbound.remove(&address);
            }
        }
    }
}
