//! Models of the programs that read EndpointSlices ("readers"). Each model turns the watch events of a Service's slices into the backends
//! of one port, as the reader's source code does.
//!
//! Each model takes the worst case: events are applied one at a time, an unready endpoint hides a ready duplicate, and there is no
//! fallback to terminating endpoints.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// gRPC's kuberesolver uses only the last slice written.
pub(super) const KUBERESOLVER: &str = "kuberesolver";
/// NGINX Ingress Controller ignores deletions.
pub(super) const NGINX: &str = "NGINX";

/// An endpoint of the one Service port that the models consider.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Endpoint {
    pub pod: String,
    pub address: SocketAddr,
    pub ready: bool,
    pub serving: bool,
    /// The number of ports in the endpoint's slice. It shows whether the slice reflects an added or removed Service port yet.
    pub port_count: usize,
    /// Whether its slice mirrors an Endpoints object.
    pub mirrored: bool,
}

/// The addresses that get new connections.
pub(super) type Backends = BTreeSet<SocketAddr>;

/// The state of all readers.
#[derive(Default)]
pub(super) struct Readers {
    pub slices: BTreeMap<String, Vec<Endpoint>>,
    linkerd: BTreeMap<String, Endpoint>,
    cilium: BTreeMap<SocketAddr, Endpoint>,
    kuberesolver: Backends,
    nginx: Backends,
}

impl Readers {
    /// Applies a watch event, and returns the former endpoints of the slice. The event of a deletion lists the slice's last endpoints.
    pub(super) fn apply(&mut self, slice: &str, listed: &[Endpoint], is_deleted: bool) -> Vec<Endpoint> {
        let old = self.slices.remove(slice).unwrap_or_default();
        let new = if is_deleted { &[] } else { listed };
        if !is_deleted {
            self.slices.insert(slice.to_owned(), new.to_vec());
            // NGINX merges all slices, but only after the event of a slice that still exists.
            self.nginx = ready_addresses(self.endpoints());
        }

        // kuberesolver (`handle`) takes the ready endpoints of any event that has some for the whole Service.
        if listed.iter().any(|endpoint| endpoint.ready) {
            self.kuberesolver = ready_addresses(listed);
        }

        // Linkerd (`updateEndpointSlice`, `deleteEndpointSlice`) keeps ready pods by name, and does not check other slices.
        for endpoint in old.iter().filter(|endpoint| endpoint.ready) {
            self.linkerd.remove(&endpoint.pod);
        }
        for endpoint in new.iter().filter(|endpoint| endpoint.ready) {
            self.linkerd.insert(endpoint.pod.clone(), endpoint.clone());
        }

        // Cilium (`runServiceEndpointsReflector`) does not check other slices either. It keys endpoints by address and port, and also keeps
        // unready endpoints.
        for endpoint in &old {
            self.cilium.remove(&endpoint.address);
        }
        self.cilium.extend(new.iter().map(|endpoint| (endpoint.address, endpoint.clone())));
        old
    }

    /// The backends of each reader.
    pub(super) fn backends(&self) -> [(&'static str, Backends); 8] {
        let serving = self.endpoints().filter(|endpoint| endpoint.serving);
        [
            ("Linkerd", ready_addresses(self.linkerd.values())),
            ("Cilium", ready_addresses(self.cilium.values())),
            (KUBERESOLVER, self.kuberesolver.clone()),
            (NGINX, self.nginx.clone()),
            // The other readers merge all slices after each event, and differ in which endpoints they treat as duplicates.
            ("kube-proxy", ready_without_duplicates(self.endpoints(), |address| address)),
            ("Istio", ready_without_duplicates(self.endpoints(), |address| address.ip())),
            ("Traefik", ready_without_duplicates(serving, |address| address.ip())),
            ("CoreDNS", ready_addresses(self.endpoints())),
        ]
    }

    /// The endpoints of all slices.
    pub(super) fn endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.slices.values().flatten()
    }

    /// Rebuilds each reader's state from the current slices, as a restart would. A reader that has lost an endpoint gets it back, so the
    /// loss is reported only once.
    pub(super) fn restart(&mut self) {
        for (slice, endpoints) in std::mem::take(self).slices {
            self.apply(&slice, &endpoints, false);
        }
    }
}

pub(super) fn ready_addresses<'a>(endpoints: impl IntoIterator<Item = &'a Endpoint>) -> Backends {
    endpoints.into_iter().filter(|endpoint| endpoint.ready).map(|endpoint| endpoint.address).collect()
}

fn ready_without_duplicates<'a, K: Ord>(
    endpoints: impl Iterator<Item = &'a Endpoint>,
    key: impl Fn(SocketAddr) -> K,
) -> Backends {
    let mut winners = BTreeMap::new();
    for endpoint in endpoints {
        let winner = winners.entry(key(endpoint.address)).or_insert(endpoint);
        if !endpoint.ready {
            *winner = endpoint;
        }
    }
    ready_addresses(winners.into_values())
}

#[rstest::rstest]
#[case::the_same_endpoint("web-0", "10.1.0.1:80", &["Linkerd", "Cilium"])]
#[case::another_port("web-0", "10.1.0.1:81", &["Linkerd"])]
#[case::another_pod_with_the_address("web-1", "10.1.0.1:80", &["Cilium"])]
#[case::another_pod("web-1", "10.1.0.2:80", &[])]
fn deleting_a_slice_hides_its_duplicates_from_some_readers(
    #[case] pod: &str,
    #[case] address: &str,
    #[case] expected: &[&str],
) {
    let endpoint = |pod: &str, address: &str| Endpoint {
        pod: pod.to_owned(),
        address: address.parse().unwrap(),
        ready: true,
        serving: true,
        port_count: 1,
        mirrored: false,
    };
    let mut readers = Readers::default();
    readers.apply("old", &[endpoint("web-0", "10.1.0.1:80")], false);
    readers.apply("new", &[endpoint(pod, address)], false);
    readers.apply("old", &[], true);
    let empty = readers.backends().into_iter().filter(|(_, backends)| backends.is_empty());
    assert_eq!(empty.map(|(reader, _)| reader).collect::<Vec<_>>(), expected);
}
