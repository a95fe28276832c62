//! Shows which pool or part of a range each of the demo's cluster IPs and node ports comes from.
//!
//! Each range is split into a lower and an upper part, called bands. The allocators use the upper band first, and leave the lower band for
//! Services that request a specific IP address or port.

use std::io::Write;

use ipnet::IpNet;
use serde_json::Value;
use service_allocators::pools::{Origin, Pools, Value as Allocated};
use service_allocators::{Allocations, ClusterFamilies, Family, NodePortRange, PortLedger, PortSharing};
use service_api::crds;

use super::{Demo, DemoError, NAMESPACE, SERVICES, objects, write_table};
use crate::local::GroupResource;

const SERVICE_CIDRS: GroupResource = ("networking.k8s.io", "servicecidrs");
const PORT_RANGES: GroupResource = (crds::GROUP, "nodeportranges");
const SERVICE_POOLS: GroupResource = (crds::GROUP, "servicepools");

/// The rows of the table: a Service's namespace and name, and the path of a field.
const ROWS: [(&str, &str, &str); 5] = [
    ("default", "kubernetes", "/spec/clusterIP"),
    (NAMESPACE, "hello-lb", "/spec/clusterIP"),
    (NAMESPACE, "hello", "/spec/clusterIP"),
    (NAMESPACE, "hello-np", "/spec/ports/0/nodePort"),
    (NAMESPACE, "hello-lb", "/spec/healthCheckNodePort"),
];

impl Demo {
    /// Creates a pool of 256 cluster IPs above the lower band, unless the primary range is too small for that.
    pub(super) fn create_service_pool(&self) -> Result<(), DemoError> {
        let block = |range: &IpNet| range.subnets(range.max_prefix_len() - 8).ok()?.nth(2);
        let Some(addresses) = self.service_ranges().first().and_then(block) else { return Ok(()) };
        self.create(SERVICE_POOLS, "ServicePool", "", &objects::service_pool(addresses))
    }

    /// The ranges of the default ServiceCIDR.
    pub(super) fn service_ranges(&self) -> Vec<IpNet> {
        let object = self.local.get(SERVICE_CIDRS, "", "kubernetes").unwrap_or_default();
        let cidrs = object["spec"]["cidrs"].as_array().into_iter().flatten();
        cidrs.filter_map(|cidr| cidr.as_str()?.parse().ok()).collect()
    }

    pub(super) fn show_bands(&self, out: &mut impl Write) -> Result<(), DemoError> {
        let ranges = self.ranges();
        let pool = self.local.get(SERVICE_POOLS, "", "demo");
        let pool: Option<crds::ServicePool> = pool.and_then(|pool| serde_json::from_value(pool).ok());
        let pools = Pools::new(&pool);
        let rows = ROWS.into_iter().filter_map(|(namespace, name, path)| {
            let service = self.local.get(SERVICES, namespace, name)?;
            let value = match service.pointer(path)? {
                Value::String(address) => Allocated::Address(address.parse().ok()?),
                port => Allocated::Port(port.as_u64()?.try_into().ok()?),
            };
            let origin = Origin::in_pool(&pools, &ranges, value)
                .or_else(|| Origin::in_ranges(&ranges, value))?
                .to_string();
            Some([name, path.rsplit('/').next()?, &value.to_string(), &origin].map(str::to_owned))
        });
        writeln!(out, "\nA range's lower band is left for explicit requests, and a pool for its members:\n")?;
        Ok(write_table(out, ["SERVICE", "FIELD", "VALUE", "ALLOCATED FROM"], rows)?)
    }

    /// The lab's ServiceCIDRs and NodePortRanges.
    fn ranges(&self) -> Allocations {
        let port_ranges = self.local.list(PORT_RANGES, None).into_iter();
        let port_ranges: Vec<crds::NodePortRange> =
            port_ranges.filter_map(|object| serde_json::from_value(object).ok()).collect();
        let ports = PortLedger::effective(NodePortRange::default(), &port_ranges, PortSharing::WithinService);
        let mut ranges = Allocations::new(ClusterFamilies::dual(Family::V4), ports);
        for object in self.local.list(SERVICE_CIDRS, None) {
            if let Ok(cidr) = serde_json::from_value(object) {
                // The lab stores only valid ServiceCIDRs.
                let _ = ranges.addresses.set_service_cidr(&cidr);
            }
        }
        ranges
    }
}
