//! The ledger's cache: the state that is built from the watch events of all resource kinds. It watches nothing and decides nothing.
//!
//! Each field of [`LedgerCache`] has its own type and module. A method that needs only one field belongs to that type. The methods that
//! update several fields are in the module of their cause: `services`, `records`, `ranges`, `violations`, and `responses` for the API
//! server's responses to our requests.

mod changes;
mod kinds;
mod namespaces;
mod ranges;
mod record_table;
mod records;
mod releases;
mod responses;
mod services;
mod unbound;
mod users;
mod violations;

use service_allocators::pools::{Pools, Value};
use service_allocators::{
    AllocationTracker, Allocations, ClusterFamilies, Family, NodePortRange, PortLedger, PortSharing,
};
use tokio::time::Instant;

use changes::ChangeCause;
pub use changes::Changes;
pub(crate) use releases::{
    LONGEST_REQUEST, MAX_LEAK_DURATION, RELEASE_DELAY, Releases, ResourceVersions, SLOW_RELEASE,
};
pub(crate) use responses::CachedVersion;

/// The purpose of a ledger.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Auditing what the API server allocates.
    Audit,
    /// Allocating for an API server that allocates nothing itself. NodePortRanges are then not limited to `--service-node-port-range`.
    Allocate,
    /// Choosing values for the API server, in the webhook. The NodePort objects that our controllers manage are ignored, because they
    /// only mirror the Services, with a delay.
    Admit,
}

/// The cached objects of the cluster, and the indexes that are derived from them.
#[derive(Debug)]
pub struct LedgerCache {
    /// The allocated values, and the values that pools currently withhold. This field is derived from the other fields.
    pub(crate) tracker: AllocationTracker,
    mode: Mode,
    /// Which kinds have been listed, and which the server does not serve.
    pub(crate) kinds: kinds::Kinds,
    services: services::Services,
    /// The IPAddresses and NodePorts.
    records: records::Records,
    /// The ServiceCIDRs, NodePortRanges and ServicePools.
    ranges: ranges::Ranges,
    pub(crate) namespaces: namespaces::Namespaces,
    /// For the status of pools: how many values each namespace has.
    pub(crate) users: users::Users,
    /// For the status of pools and ranges: the Services that break their rules.
    violations: violations::Violations,
    /// For the webhook: the values that were released recently.
    pub(crate) releases: Releases,
    /// For the webhook: the allocated addresses that no cached Service uses.
    pub(crate) unbound: unbound::Unbound,
    /// The changes that the listener has not been notified of yet.
    pub(super) changes: changes::ChangeLog,
}

impl LedgerCache {
    pub(super) fn new(node_ports: NodePortRange, sharing: PortSharing) -> Self {
        let ports = PortLedger::effective(node_ports, [], sharing);
        Self {
            tracker: AllocationTracker::new(ClusterFamilies::single(Family::V4), ports),
            mode: Mode::Audit,
            kinds: kinds::Kinds::default(),
            services: services::Services::default(),
            records: records::Records::default(),
            ranges: ranges::Ranges::new(node_ports),
            namespaces: namespaces::Namespaces::default(),
            users: users::Users::default(),
            violations: violations::Violations::default(),
            releases: Releases::default(),
            unbound: unbound::Unbound::default(),
            changes: changes::ChangeLog::default(),
        }
    }

    /// The ranges, and which of their addresses and ports are allocated.
    pub(crate) const fn allocations(&self) -> &Allocations {
        &self.tracker.ledger
    }

    /// The ranges and reservations of all pools, and their cool-downs (the waits before released values are reused).
    pub(crate) const fn pool_state(&self) -> &Pools {
        &self.tracker.pools
    }

    /// Whether any pool contains or reserves the value. An exported pool reserves values that no pool contains.
    pub(crate) fn is_in_a_pool(&self, value: Value) -> bool {
        self.pool_state().pool_of(value).is_some() || self.pool_state().reserved_for(value).is_some()
    }

    /// Whether cluster IPs can be checked: the server has IPAddresses and ServiceCIDRs (Kubernetes 1.33), and a ServiceCIDR is cached.
    pub(crate) fn knows_addresses(&self) -> bool {
        self.kinds.serves("ipaddresses") && self.kinds.serves("servicecidrs") && !self.cidrs().is_empty()
    }

    /// Records that a list of a kind is complete.
    pub(super) fn mark_listed(&mut self, kind: &'static str) {
        self.releases.listed = Some(Instant::now());
        if self.kinds.mark_listed(kind) {
            // The server has begun to serve this kind, so existing Services may now need objects of it, such as NodePorts.
            self.changes.note_range_change();
        }
    }
}
