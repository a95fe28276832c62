//! Chooses the API server address that the `default/kubernetes` Service publishes.
//!
//! The address must have the Service's IP family, and it cannot be a loopback address, because the API rejects loopback addresses in
//! Endpoints and EndpointSlices. A server that listens on loopback therefore publishes an address in the network of the simulated nodes.
//! That address is as unreachable as the addresses of the simulated pods, so clients on this machine use the address in the kubeconfig.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use service_allocators::Family;

/// The address of the API server in the lab's simulated network.
const SIMULATED_V4: Ipv4Addr = Ipv4Addr::new(192, 168, 10, 10);
const SIMULATED_V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0x192, 0x168, 0x10, 0, 0, 0, 0x10);

/// Returns the address to publish for a server that listens on `bound`, for a Service of the given IP family.
pub(crate) fn published(bound: SocketAddr, family: Family) -> SocketAddr {
    choose(bound, family, || host_address(family))
}

/// Returns the addresses at which other machines can reach a server that listens on all addresses: at most one for each IP family.
pub(crate) fn external_addresses(bound: SocketAddr) -> Vec<SocketAddr> {
    if !bound.ip().is_unspecified() {
        return Vec::new();
    }
    let families: &[Family] = if bound.is_ipv4() { &[Family::V4] } else { &[Family::V4, Family::V6] };
    let host = families.iter().filter_map(|family| host_address(*family));
    host.filter(|ip| !ip.is_loopback() && !is_link_local(*ip))
        .map(|ip| SocketAddr::new(ip, bound.port()))
        .collect()
}

/// Chooses the bound address, or the machine's own address if the server listens on all addresses. If the chosen address cannot be
/// published, falls back to the address in the simulated network.
fn choose(bound: SocketAddr, family: Family, host: impl FnOnce() -> Option<IpAddr>) -> SocketAddr {
    let is_publishable = |ip: &IpAddr| {
        Family::of(*ip) == family && !ip.is_loopback() && !ip.is_unspecified() && !is_link_local(*ip)
    };
    let ip = if bound.ip().is_unspecified() { host() } else { Some(bound.ip()) };
    let simulated = match family {
        Family::V4 => SIMULATED_V4.into(),
        Family::V6 => SIMULATED_V6.into(),
    };
    SocketAddr::new(ip.filter(is_publishable).unwrap_or(simulated), bound.port())
}

/// Whether the address is link-local. The API rejects link-local addresses in Endpoints, as it rejects loopback addresses.
fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

/// Returns the source address of this machine's outgoing traffic. Nothing is sent: connecting a UDP socket only selects a route.
fn host_address(family: Family) -> Option<IpAddr> {
    let (any, remote): (IpAddr, IpAddr) = match family {
        Family::V4 => (Ipv4Addr::UNSPECIFIED.into(), Ipv4Addr::new(192, 0, 2, 1).into()),
        Family::V6 => (Ipv6Addr::UNSPECIFIED.into(), Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into()),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((remote, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case::loopback("127.0.0.1:6443", Family::V4, None, "192.168.10.10:6443")]
    #[case::loopback_for_ipv6("127.0.0.1:6443", Family::V6, None, "[fd00:192:168:10::10]:6443")]
    #[case::loopback_ipv6("[::1]:6443", Family::V6, None, "[fd00:192:168:10::10]:6443")]
    #[case::bound_address("10.0.0.5:6443", Family::V4, None, "10.0.0.5:6443")]
    #[case::of_the_other_family("10.0.0.5:6443", Family::V6, None, "[fd00:192:168:10::10]:6443")]
    #[case::link_local("[fe80::1]:6443", Family::V6, None, "[fd00:192:168:10::10]:6443")]
    #[case::wildcard("0.0.0.0:6443", Family::V4, Some("10.0.0.7"), "10.0.0.7:6443")]
    #[case::wildcard_without_host_address("[::]:6443", Family::V4, None, "192.168.10.10:6443")]
    #[case::wildcard_with_loopback_only("[::]:6443", Family::V4, Some("127.0.0.1"), "192.168.10.10:6443")]
    fn choose_returns_a_publishable_address(
        #[case] bound: SocketAddr,
        #[case] family: Family,
        #[case] host: Option<&str>,
        #[case] expected: SocketAddr,
    ) {
        assert_eq!(choose(bound, family, || host.map(|ip| ip.parse().unwrap())), expected);
        assert!(!published(bound, family).ip().is_loopback());
    }
}
