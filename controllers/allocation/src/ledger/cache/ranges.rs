//! The cached ServiceCIDRs, NodePortRanges and ServicePools.

use std::collections::BTreeMap;

use k8s_openapi::api::networking::v1::ServiceCIDR;
use service_allocators::pools::have_same_rules;
use service_allocators::port::DEFAULT_RANGE;
use service_allocators::{ClusterFamilies, Family, NodePortRange};
use service_api::crds::{self, Role, ServicePool};

use super::{LedgerCache, Mode};

/// The ServiceCIDR that defines the IP families of the cluster, as in Kubernetes.
const DEFAULT_CIDR: &str = "kubernetes";

#[derive(Debug)]
pub(super) struct Ranges {
    /// The range of `--service-node-port-range`.
    configured_ports: NodePortRange,
    cidrs: BTreeMap<String, ServiceCIDR>,
    ports: BTreeMap<String, crds::NodePortRange>,
    pools: BTreeMap<String, ServicePool>,
}

impl Ranges {
    pub(super) const fn new(configured_ports: NodePortRange) -> Self {
        Self { configured_ports, cidrs: BTreeMap::new(), ports: BTreeMap::new(), pools: BTreeMap::new() }
    }
}

impl LedgerCache {
    /// ServiceCIDRs by name.
    pub(crate) fn cidrs(&self) -> &BTreeMap<String, ServiceCIDR> {
        &self.ranges.cidrs
    }

    pub(crate) fn set_cidr(&mut self, cidr: &ServiceCIDR) {
        let name = cidr.metadata.name.as_deref().unwrap_or_default();
        if let Err(error) = self.tracker.set_cidr(cidr) {
            tracing::warn!(servicecidr = name, %error, "ServiceCIDR is unusable");
        }
        let nets = cidr.spec.as_ref().and_then(|s| s.cidrs.as_deref()).unwrap_or_default();
        let family = |text: &String| text.parse::<ipnet::IpNet>().ok().map(|net| Family::of(net.addr()));
        if name == DEFAULT_CIDR
            && let Some(primary) = nets.first().and_then(family)
        {
            self.tracker.ledger.families = if nets.len() > 1 {
                ClusterFamilies::dual(primary)
            } else {
                ClusterFamilies::single(primary)
            };
        }
        self.ranges.cidrs.insert(name.to_owned(), cidr.clone());
        self.on_range_spec_change();
    }

    pub(in crate::ledger) fn remove_cidr(&mut self, name: &str) {
        self.tracker.remove_cidr(name);
        self.ranges.cidrs.remove(name);
        self.on_range_spec_change();
    }

    /// NodePortRanges by name.
    pub(crate) fn port_ranges(&self) -> &BTreeMap<String, crds::NodePortRange> {
        &self.ranges.ports
    }

    /// Adds or updates a NodePortRange. The NodePortRange named [`DEFAULT_RANGE`] replaces the range of `--service-node-port-range`.
    pub(crate) fn set_port_range(&mut self, range: &crds::NodePortRange) {
        let name = range.metadata.name.clone().unwrap_or_default();
        let is_unchanged = |old: &crds::NodePortRange| {
            old.spec == range.spec && old.metadata.deletion_timestamp == range.metadata.deletion_timestamp
        };
        let is_status_only = self.ranges.ports.get(&name).is_some_and(is_unchanged);
        if !is_status_only && !self.tracker.set_port_range(range) {
            tracing::warn!(nodeportrange = name, "NodePortRange has no valid ports");
        }
        if name == DEFAULT_RANGE && range.metadata.deletion_timestamp.is_some() {
            self.restore_configured_ports();
        }
        self.ranges.ports.insert(name, range.clone());
        self.on_range_update(is_status_only);
    }

    pub(in crate::ledger) fn remove_port_range(&mut self, name: &str) {
        self.tracker.remove_port_range(name);
        self.ranges.ports.remove(name);
        if name == DEFAULT_RANGE {
            self.restore_configured_ports();
        }
        self.on_range_spec_change();
    }

    /// Returns to `--service-node-port-range` after the default NodePortRange was deleted. The allocation controller does not, because its
    /// API server accepts only the ports of the remaining ranges until it publishes a new default range.
    fn restore_configured_ports(&mut self) {
        if self.mode != Mode::Allocate {
            let ports = self.ranges.configured_ports;
            self.tracker.ledger.ports.set_range(DEFAULT_RANGE, ports, Role::Dynamic, None);
        }
    }

    /// ServicePools by name.
    pub(crate) fn pools(&self) -> &BTreeMap<String, ServicePool> {
        &self.ranges.pools
    }

    pub(crate) fn set_pool(&mut self, pool: ServicePool) {
        for fault in self.tracker.set_pool(&pool) {
            tracing::warn!(servicepool = fault.pool, "{}", fault.text);
        }
        if let Some(status) = &pool.status {
            self.tracker.pools.restore_ports(status.cooling_ports.clone());
        }
        let name = pool.metadata.name.clone().unwrap_or_default();
        let is_status_only = self.ranges.pools.get(&name).is_some_and(|old| have_same_rules(old, &pool));
        if !is_status_only {
            self.users.invalidate();
        }
        self.ranges.pools.insert(name, pool);
        self.on_range_update(is_status_only);
    }

    pub(crate) fn remove_pool(&mut self, name: &str) {
        self.tracker.remove_pool(name);
        self.users.invalidate();
        self.ranges.pools.remove(name);
        self.on_range_spec_change();
    }

    /// If only the status of a range or pool changed, no Service is affected. Only the controller that writes the status is notified.
    fn on_range_update(&mut self, is_status_only: bool) {
        if is_status_only {
            self.changes.note_usage_change();
        } else {
            self.on_range_spec_change();
        }
    }

    pub(crate) fn set_mode(&mut self, mode: Mode) {
        self.mode = mode;
        self.limit_ports();
    }

    /// The range of `--service-node-port-range`.
    pub(crate) fn configured_ports(&self) -> NodePortRange {
        self.ranges.configured_ports
    }

    /// Limits node ports to the API server's own range unless the server supports more ranges. `PortLedger::effective` applies the same
    /// rule. A server that calls the webhook never supports more than one range.
    fn limit_ports(&mut self) {
        let ports = &mut self.tracker.ledger.ports;
        let supports_more_ranges = match self.mode {
            Mode::Audit => self.ranges.ports.contains_key(DEFAULT_RANGE),
            Mode::Allocate => true,
            Mode::Admit => false,
        };
        let server_range = ports
            .named_ranges()
            .find(|(name, ..)| *name == DEFAULT_RANGE)
            .map_or(self.ranges.configured_ports, |(_, range, _)| range);
        ports.set_limit((!supports_more_ranges).then_some(server_range));
    }

    fn on_range_spec_change(&mut self) {
        self.limit_ports();
        self.violations.index = None;
        self.changes.note_range_change();
        self.enqueue_pending();
    }
}
