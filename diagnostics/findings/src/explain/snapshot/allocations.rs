//! The ranges, pools and allocated values of a snapshot, and what enforces their rules.

use k8s_openapi::api::core::v1::Service;
use service_allocation::ledger::Record;
use service_allocators::admission::Enforcer;
use service_allocators::pools::{Pools, REQUIRE_POOL, Value, values_of};
use service_allocators::{
    AllocationTracker, ClusterFamilies, Family, PortLedger, PortSharing, Random, ServiceKey,
};

use super::Snapshot;
use crate::explain::claims;
use crate::explain::code::Code;
use crate::explain::finding::Finding;
use crate::explain::related::Key;
use crate::server_range::ServerRange;

impl Snapshot {
    /// Records what enforces the rules. Until then, they are assumed to be enforced.
    pub fn set_enforcer(&mut self, enforcer: Enforcer) {
        self.related.enforcer = enforcer;
    }

    /// Sets the generator with which the addresses and ports of manifests are chosen. The default has a fixed seed.
    pub fn set_random(&mut self, random: Random) {
        self.related.random = Some(random);
    }

    /// Records that the webhook's Service has no ready endpoint.
    pub fn mark_webhook_down(&mut self) {
        self.related.is_webhook_down = true;
    }

    /// Whether any ServicePool only reserves.
    #[must_use]
    pub fn has_reserving_pools(&self) -> bool {
        self.pools.iter().any(|pool| pool.purpose().only_reserves())
    }

    /// The finding for an object that has the annotation `require-pool`, if nothing enforces it. The key of a Namespace is its name and an
    /// empty string.
    pub(crate) fn unenforced_requirement(&self, (namespace, name): &Key) -> Option<Finding> {
        let cause = self.related.enforcer.exemption(&ServiceKey::new(namespace, name))?;
        Some(
            Code::RequiredPoolNotEnforced
                .warning(format!("Nothing enforces the annotation {REQUIRE_POOL}, because {cause}.")),
        )
    }

    /// The API server's node port range. This reads all Services.
    pub(crate) fn server_range(&self) -> ServerRange {
        let services = self.accepted_services().map(|(_, service)| service);
        self.related.published_range.server_range(
            self.related.node_ports,
            services,
            &self.port_ranges,
            &self.pools,
        )
    }

    /// The ranges and pools, with everything that is known to be allocated.
    pub(crate) fn tracker(&self, server_range: &ServerRange) -> AllocationTracker {
        let ports = PortLedger::effective(server_range.ports, &self.port_ranges, PortSharing::WithinService);
        let mut tracker =
            AllocationTracker::new(self.families().unwrap_or(ClusterFamilies::dual(Family::V4)), ports);
        // An invalid ServiceCIDR provides no addresses.
        tracker.ledger.addresses.set_service_cidrs(&self.cidrs);
        for (_, service) in self.accepted_services() {
            record(&mut tracker, None, service, self.now);
        }
        for address in self
            .addresses
            .keys()
            .filter(|address| !tracker.ledger.addresses.contains(**address))
            .collect::<Vec<_>>()
        {
            tracker.set_address(&address.to_string(), self.now);
        }
        // A NodePort that only mirrors a Service is left out, because a manifest can release its port.
        for object in self.node_ports.values() {
            let record = Record::of_port(object);
            let parent = record
                .parent
                .as_ref()
                .and_then(|key| self.services.get(&(key.namespace().to_owned(), key.name().to_owned())));
            if !record.managed
                && !parent.zip(record.value()).is_some_and(|(parent, port)| claims::has(parent, port))
            {
                tracker.set_port(object, self.now);
            }
        }
        tracker.pools = Pools::restored(&self.pools, &tracker.ledger, self.now);
        tracker
    }
}

/// Records the cluster IPs and node ports of a Service that replaces `old`.
pub(crate) fn record(tracker: &mut AllocationTracker, old: Option<&Service>, new: &Service, now: i64) {
    let addresses = |service: Option<&Service>| -> Vec<_> {
        let values = service.into_iter().flat_map(values_of);
        values
            .filter_map(|value| if let Value::Address(address) = value { Some(address) } else { None })
            .collect()
    };
    tracker.set_service(old, Some(new), now);
    tracker.move_addresses(&ServiceKey::of(new), &addresses(old), &addresses(Some(new)), now);
}
