//! Collects the changes of the cache, so that the listener can enqueue the affected Services, ranges and pools.
//!
//! A *record* is an IPAddress or NodePort object. The *holders* of an address or port are the Services that it is allocated to.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use service_allocators::pools::{Pools, Value};
use service_allocators::{AllocationTracker, ServiceKey};
use service_client::text::Text;
use service_controller::report::trigger::Event;

/// The cause of a change: a watch event, and the name of the changed object. The name is `None` if the Service itself changed.
pub(crate) type ChangeCause = (Event, Option<Text>);

/// The changes since the listener was last notified.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// The Services that changed, or whose records changed, each with the event that caused its first change.
    pub(crate) services: BTreeMap<ServiceKey, ChangeCause>,
    /// Whether a ServiceCIDR, a NodePortRange or a ServicePool changed, or the server began to serve another resource kind.
    pub(crate) ranges: bool,
    /// Whether the usage or the status of a range may have changed.
    pub(crate) usage: bool,
    /// The ServicePools whose status may have to change.
    pub(crate) pools: BTreeSet<String>,
}

impl Changes {
    /// Whether nothing changed.
    pub(crate) fn is_empty(&self) -> bool {
        self.services.is_empty() && !self.ranges && !self.usage && self.pools.is_empty()
    }
}

#[derive(Debug, Default)]
pub(in crate::ledger) struct ChangeLog {
    pending: Changes,
    /// A standby replica and the webhook have no use for changes, so a muted log collects no changes.
    is_muted: bool,
}

impl ChangeLog {
    pub(super) const fn is_muted(&self) -> bool {
        self.is_muted
    }

    pub(super) fn note_service_change(&mut self, key: &ServiceKey, cause: &ChangeCause) {
        if !self.is_muted {
            self.pending.services.entry(key.clone()).or_insert_with(|| cause.clone());
        }
    }

    pub(super) const fn note_range_change(&mut self) {
        self.pending.ranges = true;
    }

    /// The usage or the status of a range may have changed.
    pub(super) const fn note_usage_change(&mut self) {
        self.pending.usage = true;
    }

    /// Each of `values` may have been allocated or released.
    pub(super) fn note_values(&mut self, pools: &Pools, values: impl IntoIterator<Item = Value>) {
        self.note_usage_change();
        self.note_pools(values.into_iter().flat_map(|value| pools.accounting_for(value)));
    }

    /// The status of these pools may have to change.
    pub(super) fn note_pools<'a>(&mut self, names: impl IntoIterator<Item = &'a str>) {
        if !self.is_muted {
            self.pending.pools.extend(names.into_iter().map(str::to_owned));
        }
    }

    /// Returns the changes since the last call.
    pub(in crate::ledger) fn take(&mut self) -> Changes {
        let changes = std::mem::take(&mut self.pending);
        if self.is_muted { Changes::default() } else { changes }
    }

    pub(in crate::ledger) const fn mute(&mut self, is_muted: bool) {
        self.is_muted = is_muted;
    }

    pub(super) fn note_address_holders(
        &mut self,
        tracker: &AllocationTracker,
        address: IpAddr,
        cause: &ChangeCause,
    ) {
        for key in tracker.services_with(address) {
            self.note_service_change(key, cause);
        }
    }

    pub(super) fn note_port_holders(&mut self, tracker: &AllocationTracker, port: u16, cause: &ChangeCause) {
        for holder in tracker.ledger.ports.holders(port) {
            self.note_service_change(&holder.owner, cause);
        }
    }
}
