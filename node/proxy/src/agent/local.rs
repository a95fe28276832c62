//! Computes the state of a Service's endpoints on this node, without I/O.

use std::{collections::BTreeSet, net::IpAddr};

use service_api::address::Family;

use crate::{
    health::DesiredPort,
    plan::{choose, from_outside, of_port},
    track::{NodeInfo, ServiceInfo, Slices},
};

/// Returns the Service's health check node port, with the number of ready local endpoints.
pub fn health_port(service: &ServiceInfo, slices: Option<&Slices>) -> Option<DesiredPort> {
    let port = service.health_port?;
    let endpoints = service.cluster_ips.iter().map(|ip| {
        let family = Family::of(*ip);
        let local: BTreeSet<IpAddr> = (service.ports.iter())
            .flat_map(|port| of_port(slices, port, family))
            .filter(|(_, endpoint)| endpoint.local && endpoint.ready)
            .map(|(address, _)| address.ip)
            .collect();
        (family, local.len())
    });
    Some(DesiredPort { port, endpoints: endpoints.collect() })
}

/// Finds the Service ports that have a `Local` traffic policy but only endpoints on other nodes. Returns the IP family and the policy's
/// name for each such port.
pub(super) fn ports_without_local_endpoints(
    service: &ServiceInfo,
    slices: Option<&Slices>,
    node: &NodeInfo,
) -> Vec<(Family, &'static str)> {
    let mut found = Vec::new();
    if !service.internal_local && !service.external_local {
        return found;
    }
    for family in service.cluster_ips.iter().map(|ip| Family::of(*ip)) {
        for port in &service.ports {
            let choice = choose(&of_port(slices, port, family), service, port, node);
            let has_only_remote_endpoints = choice.any && choice.local.is_empty();
            if has_only_remote_endpoints {
                found.extend(service.internal_local.then_some((family, "internal")));
                found.extend(
                    (service.external_local && from_outside(service, port)).then_some((family, "external")),
                );
            }
        }
    }
    found
}
