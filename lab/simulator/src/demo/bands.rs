//! The bands that the demo's cluster IPs and node ports are in.

use std::io::Write;

use serde_json::Value;
use service_allocators::ServicePrefix;
use service_allocators::bands::{address_band, port_band};
use service_api::crds;

use super::{Demo, DemoError, NAMESPACE, SERVICES, write_table};
use crate::local::GroupResource;

const SERVICE_CIDRS: GroupResource = ("networking.k8s.io", "servicecidrs");
const PORT_RANGES: GroupResource = (crds::GROUP, "nodeportranges");

/// The namespace and name of a Service, a field, and whether the Service requested its value.
const SHOWN: [(&str, &str, &str, &str); 5] = [
    ("default", "kubernetes", "/spec/clusterIP", "yes"),
    (NAMESPACE, "hello-lb", "/spec/clusterIP", "no"),
    (NAMESPACE, "hello-np", "/spec/ports/0/nodePort", "yes"),
    (NAMESPACE, "hello-lb", "/spec/ports/0/nodePort", "no"),
    (NAMESPACE, "hello-lb", "/spec/healthCheckNodePort", "no"),
];

impl Demo {
    pub(super) fn show_bands(&self, out: &mut impl Write) -> Result<(), DemoError> {
        let (cidrs, port_ranges) = (self.local.list(SERVICE_CIDRS, None), self.local.list(PORT_RANGES, None));
        let rows = SHOWN.into_iter().filter_map(|(namespace, name, path, requested)| {
            let service = self.local.get(SERVICES, namespace, name)?;
            let (value, band) = match service.pointer(path)? {
                Value::String(address) => {
                    (address.clone(), cidrs.iter().find_map(|cidr| band_of_address(address, cidr))?)
                }
                port => (
                    port.to_string(),
                    port_ranges.iter().find_map(|range| band_of_port(port.as_u64()?, range))?,
                ),
            };
            Some([name, path.rsplit('/').next()?, &value, requested, &band].map(str::to_owned))
        });
        writeln!(
            out,
            "\nThe allocators use the upper band of a range first, and leave the lower band for requests:\n"
        )?;
        Ok(write_table(out, ["SERVICE", "FIELD", "VALUE", "REQUESTED", "BAND"], rows)?)
    }
}

/// Describes the band of a ServiceCIDR that contains `address`.
fn band_of_address(address: &str, service_cidr: &Value) -> Option<String> {
    service_cidr["spec"]["cidrs"].as_array()?.iter().find_map(|cidr| {
        let prefix: ServicePrefix = cidr.as_str()?.parse().ok()?;
        let offset = prefix.offset(address.parse().ok()?)?;
        let (band, first, last) = band(offset, address_band(prefix.size()), prefix.usable())?;
        Some(format!("{band}, {}-{}", prefix.address(first)?, prefix.address(last)?))
    })
}

/// Describes the band of a NodePortRange that contains `port`.
fn band_of_port(port: u64, range: &Value) -> Option<String> {
    let field = |name: &str| range["spec"][name].as_u64();
    let start = field("firstPort")?;
    let size = field("lastPort")?.checked_sub(start)? + 1;
    let lower = field("lowerBand").unwrap_or(port_band(size.try_into().ok()?));
    let (band, first, last) = band(port.checked_sub(start)?, lower, size)?;
    Some(format!("{band}, {}-{}", start + first, start + last))
}

/// The name, the first offset and the last offset of the band that contains `offset`.
fn band(offset: u64, lower: u64, size: u64) -> Option<(&'static str, u64, u64)> {
    (offset < size).then(|| if offset < lower { ("lower", 0, lower - 1) } else { ("upper", lower, size - 1) })
}
