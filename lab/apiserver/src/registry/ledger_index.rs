//! The indexes of the store: the allocated cluster IPs and node ports, and the owners of objects.
//!
//! An address is allocated while a stored Service has it or an IPAddress of that name exists. Likewise, a port is allocated while a
//! Service has it or its NodePort object exists. The ranges come from the stored ServiceCIDRs and NodePortRanges. The index is
//! derived only from stored objects, so it cannot disagree with the store, and is complete as soon as the store is loaded.
//!
//! The ledger is the in-memory table of the allocated values.

use std::net::IpAddr;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::ServiceCIDR;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use service_allocators::pools::Seconds;
use service_allocators::{AllocationTracker, ClusterFamilies, PortLedger, Random, RangeUsage, ServiceKey};
use service_api::crds;
use service_api::keys::SERVICE_UID;
use smallvec::SmallVec;

use super::Registry;
use super::attempts::Attempts;
use super::owner_index::OwnerIndex;
use crate::store::{Index, ObjectChange, ResourceId};

/// The type of a condition on the default ServiceCIDR and the default NodePortRange. The condition is false while the stored range
/// differs from the server's flag.
pub(crate) const CONSISTENT: &str = "Consistent";

/// All indexes that the lab derives from its objects.
pub struct LabIndex {
    /// The allocated addresses and ports, and their holders.
    pub(crate) services: ServiceIndex,
    /// The owner references, for garbage collection.
    pub(crate) owners: OwnerIndex,
}

impl LabIndex {
    /// Creates an empty index.
    pub(crate) fn new(registry: &Registry, families: ClusterFamilies, ports: PortLedger) -> Self {
        Self { services: ServiceIndex::new(registry, families, ports), owners: OwnerIndex::default() }
    }
}

impl Index for LabIndex {
    fn apply(&mut self, change: &ObjectChange<'_>) {
        self.services.apply(change);
        self.owners.apply(change);
    }

    fn load(&mut self, change: &ObjectChange<'_>) {
        self.services.collect(change);
        self.owners.apply(change);
    }

    fn finish_loading(&mut self) {
        self.services.apply_collected();
    }
}

/// The ranges and pools that are not in the ledger yet. Each addition to the ledger rebuilds an index, so they are added together.
#[derive(Default)]
struct Collected {
    cidrs: Vec<ServiceCIDR>,
    port_ranges: Vec<crds::NodePortRange>,
    pools: Vec<crds::ServicePool>,
}

/// The allocators' ledger, maintained as an index of the stored Services, IPAddresses, NodePorts, ServiceCIDRs, NodePortRanges and
/// ServicePools.
pub(crate) struct ServiceIndex {
    /// The allocated values, and the values that pools hold back from allocation.
    pub(crate) live: AllocationTracker,
    collected: Collected,
    /// If the default ServiceCIDR differs from the server's flag, the message that describes the difference.
    difference: Option<String>,
    /// If the default NodePortRange differs from the server's flag, the message that describes the difference.
    pub(crate) port_range_mismatch: Option<String>,
    services: Option<ResourceId>,
    addresses: Option<ResourceId>,
    ranges: Option<ResourceId>,
    ports: Option<ResourceId>,
    port_ranges: Option<ResourceId>,
    pools: Option<ResourceId>,
    /// The component that allocates the values of Services.
    pub(crate) allocation: Allocation,
    /// The generator with which free addresses and ports are chosen.
    pub(crate) random: Random,
    /// The counters of successful and failed allocations.
    pub(crate) attempts: Attempts,
}

/// Which component allocates the cluster IPs and node ports of Services.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Allocation {
    /// This server, in the transaction that stores the Service.
    #[default]
    Transaction,
    /// A controller, after the Service is stored; this server only checks the requested values.
    Reconcile,
}

impl ServiceIndex {
    /// Creates an index without allocations. `ports` defines the node port range and whether Services may share a port.
    pub(crate) fn new(registry: &Registry, families: ClusterFamilies, ports: PortLedger) -> Self {
        const NETWORKING: &str = "networking.k8s.io";
        Self {
            live: AllocationTracker::new(families, ports),
            collected: Collected::default(),
            difference: None,
            port_range_mismatch: None,
            services: registry.id("", "services"),
            addresses: registry.id(NETWORKING, "ipaddresses"),
            ranges: registry.id(NETWORKING, "servicecidrs"),
            ports: registry.id(crds::GROUP, "nodeports"),
            port_ranges: registry.id(crds::GROUP, "nodeportranges"),
            pools: registry.id(crds::GROUP, "servicepools"),
            allocation: Allocation::default(),
            random: Random::new(rand::random),
            attempts: Attempts::default(),
        }
    }

    /// The Services that have the address.
    pub(crate) fn services_with(&self, address: IpAddr) -> &[ServiceKey] {
        self.live.services_with(address)
    }

    /// If the default ServiceCIDR differs from the server's flag, returns the message that describes the difference.
    pub(crate) fn difference(&self) -> Option<&str> {
        self.difference.as_deref()
    }

    /// Returns the usage of each address range and of the node ports, for the gauges of `/metrics`. It does not scan any objects.
    pub(crate) fn usage(&self) -> Usage {
        Usage {
            ranges: self.live.ledger.addresses.usage().collect(),
            allocated_ports: self.live.ledger.ports.allocated(),
            available_ports: self.live.ledger.ports.available(),
        }
    }

    fn apply(&mut self, change: &ObjectChange<'_>) {
        self.collect(change);
        if [self.ranges, self.port_ranges, self.pools].contains(&Some(change.resource)) {
            self.apply_collected();
        }
    }

    fn apply_collected(&mut self) {
        let Collected { cidrs, port_ranges, pools } = std::mem::take(&mut self.collected);
        for (name, error) in self.live.ledger.addresses.set_service_cidrs(&cidrs) {
            tracing::warn!(servicecidr = name, %error, "ServiceCIDR is unusable");
        }
        for name in self.live.set_port_ranges(&port_ranges) {
            tracing::warn!(nodeportrange = name, "a stored range has no ports");
        }
        self.live.set_pools(&pools);
        for fault in self.live.new_faults() {
            tracing::warn!(servicepool = fault.pool, "{}", fault.text);
        }
    }

    /// Applies a change, except that a stored range or pool waits for [`Self::apply_collected`].
    fn collect(&mut self, change: &ObjectChange<'_>) {
        let resource = Some(change.resource);
        if resource == self.addresses {
            self.apply_ip_address(change);
        } else if resource == self.services {
            self.apply_service(change);
        } else if resource == self.ranges {
            self.apply_service_cidr(change);
        } else if resource == self.ports {
            self.apply_node_port(change);
        } else if resource == self.port_ranges {
            self.apply_node_port_range(change);
        } else if resource == self.pools {
            self.apply_service_pool(change);
        }
    }

    /// Whether the allocation controller is in charge of an IPAddress or NodePort object, and so will delete it.
    pub(crate) fn is_left_to_controller(&self, object: &Value) -> bool {
        self.allocation == Allocation::Reconcile && is_controller_managed(object)
    }

    /// Whether an IPAddress or NodePort object makes its value unavailable to requests.
    ///
    /// If the allocation controller manages the object, the object itself does not block requests. The value is then unavailable only
    /// while a Service has it. There are two reasons:
    ///
    /// - The controller creates the object before it writes the value to the Service, and that write must be accepted.
    /// - The controller deletes the object some time after the Service has released the value. Another Service may request the value
    ///   in the meantime.
    fn blocks_requests(&self, object: &Value) -> bool {
        !self.is_left_to_controller(object)
    }

    fn apply_ip_address(&mut self, change: &ObjectChange<'_>) {
        if let Some(new) = change.new.filter(|new| self.blocks_requests(new)) {
            self.live.set_address(new["metadata"]["name"].as_str().unwrap_or_default(), now());
        } else if let Some(old) = change.old {
            self.live.remove_address(&old.name, || None, now());
        }
    }

    /// Updates the ledger with a Service's addresses.
    fn apply_cluster_ips(&mut self, change: &ObjectChange<'_>) {
        let before = change.old.map_or_default(|old| AddressFields::read(&old.body));
        let after =
            change.new.and_then(|new| AddressFields::deserialize(new).ok()).unwrap_or_default().addresses();
        let before = before.addresses();
        if before == after {
            return;
        }
        let key = match (change.old, change.new) {
            (Some(old), _) => ServiceKey::new(&*old.namespace, &*old.name),
            (None, Some(new)) => {
                let text = |field| new.pointer(field).and_then(Value::as_str).unwrap_or_default();
                ServiceKey::new(text("/metadata/namespace"), text("/metadata/name"))
            }
            (None, None) => return,
        };
        self.live.move_addresses(&key, &before, &after, now());
    }

    fn apply_service(&mut self, change: &ObjectChange<'_>) {
        self.apply_cluster_ips(change);
        let old = change
            .old
            .filter(|old| may_hold_ports(&old.body))
            .and_then(|old| serde_json::from_slice::<Service>(&old.body).ok());
        let new = change.new.filter(|new| has_node_ports(new)).and_then(|new| Service::deserialize(new).ok());
        if old.is_some() || new.is_some() {
            self.live.set_service(old.as_ref(), new.as_ref(), now());
        }
    }

    fn apply_service_cidr(&mut self, change: &ObjectChange<'_>) {
        if is_default_range(change) {
            self.difference = change.new.and_then(mismatch_message);
        }
        match (read::<ServiceCIDR>(change), change.old) {
            (Some(range), _) => self.collected.cidrs.push(range),
            (None, Some(old)) if change.new.is_none() => self.live.remove_cidr(&old.name),
            (None, _) => {}
        }
    }

    fn apply_node_port(&mut self, change: &ObjectChange<'_>) {
        if change.new.is_some_and(|new| self.blocks_requests(new)) {
            if let Some(port) = read::<crds::NodePort>(change) {
                self.live.set_port(&port, now());
            }
        } else if let Some(old) = change.old {
            self.live.remove_port(&old.name, now());
        }
    }

    fn apply_node_port_range(&mut self, change: &ObjectChange<'_>) {
        if is_default_range(change) {
            self.port_range_mismatch = change.new.and_then(mismatch_message);
        }
        match (read::<crds::NodePortRange>(change), change.old) {
            (Some(range), _) => self.collected.port_ranges.push(range),
            (None, Some(old)) if change.new.is_none() => self.live.remove_port_range(&old.name),
            (None, _) => {}
        }
    }

    fn apply_service_pool(&mut self, change: &ObjectChange<'_>) {
        match (read::<crds::ServicePool>(change), change.old) {
            (Some(pool), _) => self.collected.pools.push(pool),
            (None, Some(old)) if change.new.is_none() => _ = self.live.remove_pool(&old.name),
            (None, _) => {}
        }
    }
}

/// Whether an IPAddress or NodePort object has the annotation that marks it as managed by the allocation controller.
pub(crate) fn is_controller_managed(object: &Value) -> bool {
    !object["metadata"]["annotations"][SERVICE_UID].is_null()
}

/// Deserializes the new version of an object. Returns `None` for a deletion. If decoding fails, logs the error and returns `None`.
fn read<T: DeserializeOwned>(change: &ObjectChange<'_>) -> Option<T> {
    let read = T::deserialize(change.new?);
    read.inspect_err(|error| tracing::error!(%error, "failed to decode a stored object")).ok()
}

/// Returns the current time in the unit that pools use.
pub(crate) fn now() -> Seconds {
    Timestamp::now().as_second()
}

/// The name of the default ServiceCIDR and of the default NodePortRange.
const DEFAULT_RANGE: &str = "kubernetes";

fn is_default_range(change: &ObjectChange<'_>) -> bool {
    change.old.is_some_and(|old| &*old.name == DEFAULT_RANGE)
        || change.new.is_some_and(|new| new["metadata"]["name"] == DEFAULT_RANGE)
}

fn mismatch_message(range: &Value) -> Option<String> {
    let conditions = range.pointer("/status/conditions")?.as_array()?;
    let inconsistent =
        conditions.iter().find(|entry| entry["type"] == CONSISTENT && entry["status"] == "False")?;
    inconsistent["message"].as_str().map(str::to_owned)
}

/// The fields of a Service that determine its addresses.
#[derive(Default, Deserialize)]
#[serde(default)]
struct AddressFields {
    spec: SpecAddressFields,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct SpecAddressFields {
    #[serde(rename = "type")]
    kind: Option<String>,
    #[serde(rename = "clusterIP")]
    cluster_ip: Option<String>,
    #[serde(rename = "clusterIPs")]
    cluster_ips: Option<Vec<String>>,
}

impl AddressFields {
    fn read(body: &[u8]) -> Self {
        serde_json::from_slice(body).unwrap_or_default()
    }

    /// Returns the cluster IPs. Headless and ExternalName Services have none.
    fn addresses(&self) -> SmallVec<IpAddr, 2> {
        let SpecAddressFields { kind, cluster_ip, cluster_ips } = &self.spec;
        if kind.as_deref() == Some("ExternalName") {
            return SmallVec::new();
        }
        let listed = cluster_ips.iter().flatten();
        let single = cluster_ip.iter().filter(|_| cluster_ips.as_ref().is_none_or(Vec::is_empty));
        listed.chain(single).filter_map(|text| text.parse().ok()).collect()
    }
}

/// The usage of the address ranges and the node ports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Usage {
    /// Every range of every ServiceCIDR.
    pub(crate) ranges: Vec<RangeUsage>,
    /// Node ports in use.
    pub(crate) allocated_ports: u64,
    /// Node ports that are free.
    pub(crate) available_ports: u64,
}

/// A quick check of stored JSON: a Service can have a node port only if its text contains `nodePort` or `healthCheckNodePort`.
fn may_hold_ports(body: &[u8]) -> bool {
    const NAMES: [&[u8]; 2] = [b"\"nodePort\"", b"\"healthCheckNodePort\""];
    NAMES.iter().any(|name| body.windows(name.len()).any(|window| window == *name))
}

fn has_node_ports(service: &Value) -> bool {
    let Some(spec) = service.get("spec") else { return false };
    let ports = spec.get("ports").and_then(Value::as_array);
    spec.get("healthCheckNodePort").is_some()
        || ports.into_iter().flatten().any(|port| port.get("nodePort").is_some())
}
