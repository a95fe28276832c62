//! Shows which part of a range each of the demo's cluster IPs and node ports comes from.
//!
//! Each range is split into a lower and an upper part, called bands. The allocators use the upper band first, and leave the lower band for
//! Services that request a specific IP address or port.

use std::io::Write;

use serde_json::Value;
use service_allocators::pools::{Origin, Value as Allocated};
use service_allocators::{Allocations, ClusterFamilies, Family, NodePortRange, PortLedger, PortSharing};
use service_api::crds;

use super::{Demo, DemoError, NAMESPACE, SERVICES, write_table};
use crate::local::GroupResource;

const SERVICE_CIDRS: GroupResource = ("networking.k8s.io", "servicecidrs");
const PORT_RANGES: GroupResource = (crds::GROUP, "nodeportranges");

/// The rows of the table: a Service's namespace and name, the path of a field, and whether the Service requested that field's value.
const ROWS: [(&str, &str, &str, &str); 5] = [
    ("default", "kubernetes", "/spec/clusterIP", "yes"),
    (NAMESPACE, "hello-lb", "/spec/clusterIP", "no"),
    (NAMESPACE, "hello-np", "/spec/ports/0/nodePort", "yes"),
    (NAMESPACE, "hello-lb", "/spec/ports/0/nodePort", "no"),
    (NAMESPACE, "hello-lb", "/spec/healthCheckNodePort", "no"),
];

impl Demo {
    pub(super) fn show_bands(&self, out: &mut impl Write) -> Result<(), DemoError> {
        let ranges = self.ranges();
        let rows = ROWS.into_iter().filter_map(|(namespace, name, path, requested)| {
            let service = self.local.get(SERVICES, namespace, name)?;
            let value = match service.pointer(path)? {
                Value::String(address) => Allocated::Address(address.parse().ok()?),
                port => Allocated::Port(port.as_u64()?.try_into().ok()?),
            };
            let origin = Origin::in_ranges(&ranges, value)?.to_string();
            Some([name, path.rsplit('/').next()?, &value.to_string(), requested, &origin].map(str::to_owned))
        });
        writeln!(
            out,
            "\nThe allocators use a range's upper band first, and leave its lower band for explicit requests:\n"
        )?;
        Ok(write_table(out, ["SERVICE", "FIELD", "VALUE", "REQUESTED", "ALLOCATED FROM"], rows)?)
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
