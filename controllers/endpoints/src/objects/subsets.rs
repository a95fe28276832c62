//! The subsets of an `Endpoints` object. A subset is a group of addresses that have the same ports (core/v1 API reference).
//!
//! This module defines their canonical form, which the Endpoints controller and the mirroring controller share. It does not decide which
//! addresses an object should have.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, Hash};

use foldhash::HashMap;
use foldhash::quality::FixedState;
use serde::{Serialize, Serializer};
use service_client::objects::{AddressWire, SubsetPortWire, SubsetWire};
use service_client::text::{Address, Text, Uid};

use crate::objects::{Interners, Port, Protocol, RefBody, Target};

/// An address of a subset.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SubsetAddress {
    /// `ip`.
    pub ip: Address,
    /// `hostname`.
    pub hostname: Option<Text>,
    /// `nodeName`.
    pub node: Option<Text>,
    /// `targetRef`, which is usually a pod.
    pub target: Option<Target>,
}

impl SubsetAddress {
    fn read(wire: AddressWire, namespace: &str, interners: &mut Interners) -> Self {
        Self {
            ip: wire.ip.as_str().into(),
            hostname: (!wire.hostname.is_empty()).then(|| interners.texts.text(&wire.hostname)),
            node: wire.node_name.as_deref().map(|n| interners.texts.text(n)),
            target: wire.target_ref.map(|t| Target::read(t, namespace, interners)),
        }
    }

    /// The identity of an address: its IP address and the UID in its `targetRef`.
    fn key(&self) -> (Address, Uid) {
        (self.ip.clone(), self.target.as_ref().map_or(Uid::Absent, Target::uid))
    }
}

/// Addresses that share their ports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subset {
    /// Ready addresses.
    pub ready: Vec<SubsetAddress>,
    /// Addresses that are not ready.
    pub not_ready: Vec<SubsetAddress>,
    /// Ports.
    pub ports: Vec<Port>,
}

impl Subset {
    /// Reads a subset of an object in `namespace`.
    pub fn read(wire: SubsetWire, namespace: &str, interners: &mut Interners) -> Self {
        Self {
            ready: wire.addresses.into_iter().map(|a| SubsetAddress::read(a, namespace, interners)).collect(),
            not_ready: wire
                .not_ready_addresses
                .into_iter()
                .map(|a| SubsetAddress::read(a, namespace, interners))
                .collect(),
            ports: wire.ports.iter().map(|p| port(p, interners)).collect(),
        }
    }

    /// How many addresses it has.
    #[must_use]
    pub fn len(&self) -> usize {
        self.ready.len() + self.not_ready.len()
    }

    /// Whether it has no address.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

fn port(wire: &SubsetPortWire, interners: &mut Interners) -> Port {
    Port {
        name: interners.texts.text(&wire.name),
        protocol: wire.protocol.as_deref().into(),
        port: wire.port,
        app_protocol: wire.app_protocol.as_deref().map(|a| interners.texts.text(a)),
    }
}

/// Regroups addresses into canonical subsets. Each pair of an address and a port appears once, and ports with the same addresses share a
/// subset. If an address is added twice for the same port, once as ready and once as not ready, it counts as not ready.
#[derive(Debug, Default)]
pub(crate) struct Repacker {
    addresses: Vec<SubsetAddress>,
    index_by_key: HashMap<(Address, Uid), usize>,
    /// For each port, maps the index of an address in `addresses` to its readiness. The key `None` is for addresses without ports.
    by_port: BTreeMap<Option<Port>, BTreeMap<usize, bool>>,
}

impl Repacker {
    /// Adds an address with these ports. If `ports` is empty, the address goes into a subset without ports.
    pub(crate) fn add(&mut self, address: SubsetAddress, ready: bool, ports: &[Port]) {
        let next_index = self.addresses.len();
        let index = *self.index_by_key.entry(address.key()).or_insert(next_index);
        if index == next_index {
            self.addresses.push(address);
        }
        if ports.is_empty() {
            self.add_to_port(None, index, ready);
        }
        for port in ports {
            self.add_to_port(Some(port), index, ready);
        }
    }

    fn add_to_port(&mut self, port: Option<&Port>, index: usize, ready: bool) {
        let key = port.cloned();
        let entry = self.by_port.entry(key).or_default().entry(index).or_insert(ready);
        *entry &= ready;
    }

    /// The subsets, in a fixed order.
    #[must_use]
    pub(crate) fn finish(self) -> Vec<Subset> {
        let mut grouped: BTreeMap<BTreeMap<usize, bool>, Vec<Port>> = BTreeMap::new();
        for (port, addresses) in self.by_port {
            grouped.entry(addresses).or_default().extend(port);
        }
        let subset = |(addresses, ports): (BTreeMap<usize, bool>, Vec<Port>)| {
            let mut subset = Subset { ports, ..Subset::default() };
            for (index, ready) in addresses {
                let address = self.addresses[index].clone();
                if ready { subset.ready.push(address) } else { subset.not_ready.push(address) }
            }
            sort(&mut subset.ready);
            sort(&mut subset.not_ready);
            subset
        };
        let mut subsets: Vec<Subset> = grouped.into_iter().map(subset).collect();
        subsets.sort_by(|a, b| a.ports.cmp(&b.ports));
        subsets
    }
}

/// Sorts addresses by their text form, and then by the UID in `targetRef`. The order decides which addresses are dropped if there are too
/// many.
fn sort(addresses: &mut [SubsetAddress]) {
    addresses.sort_by_cached_key(|address| {
        let (_, uid) = address.key();
        (address.ip.spelling(), address.target.is_some(), uid)
    });
}

/// The hasher of all digests. Digests are compared only within one process, but must all use the same seed.
const DIGEST_HASHER: FixedState = FixedState::with_seed(0);

/// Hashes the addresses and ports of the subsets. The result does not depend on their order or on the `resourceVersion` in a `targetRef`.
/// Any other difference almost certainly changes it.
#[must_use]
pub fn digest(subsets: &[Subset]) -> u64 {
    let mut sum = 0_u64;
    for subset in subsets {
        let mut ports: Vec<&Port> = subset.ports.iter().collect();
        ports.sort();
        let ports = DIGEST_HASHER.hash_one(ports);
        for (ready, addresses) in [(true, &subset.ready), (false, &subset.not_ready)] {
            for address in addresses {
                let target = address.target.as_ref().map(Target::unversioned);
                let fields = (ports, ready, &address.ip, &address.hostname, &address.node, target);
                sum = sum.wrapping_add(DIGEST_HASHER.hash_one(fields));
            }
        }
    }
    sum
}

/// Serializes subsets in the format of the API.
pub(crate) struct SubsetsBody<'a> {
    /// The namespace of the Endpoints.
    pub(crate) namespace: &'a str,
    /// The subsets to serialize.
    pub(crate) subsets: &'a [Subset],
}

impl Serialize for SubsetsBody<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.subsets.iter().map(|s| SubsetBody {
            addresses: s.ready.iter().map(|a| AddressBody::new(a, self.namespace)).collect(),
            not_ready_addresses: s.not_ready.iter().map(|a| AddressBody::new(a, self.namespace)).collect(),
            ports: s.ports.iter().map(PortBody::new).collect(),
        }))
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct SubsetBody<'a> {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    addresses: Vec<AddressBody<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    not_ready_addresses: Vec<AddressBody<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ports: Vec<PortBody<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct AddressBody<'a> {
    ip: &'a Address,
    #[serde(skip_serializing_if = "Option::is_none")]
    hostname: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    node_name: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    target_ref: Option<RefBody<'a>>,
}

impl<'a> AddressBody<'a> {
    fn new(address: &'a SubsetAddress, namespace: &'a str) -> Self {
        Self {
            ip: &address.ip,
            hostname: address.hostname.as_deref(),
            node_name: address.node.as_deref(),
            target_ref: address.target.as_ref().map(|t| RefBody::new(t, namespace)),
        }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct PortBody<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    port: Option<i32>,
    protocol: Protocol,
    #[serde(skip_serializing_if = "Option::is_none")]
    app_protocol: Option<&'a str>,
}

impl<'a> PortBody<'a> {
    fn new(port: &'a Port) -> Self {
        Self {
            name: &port.name,
            port: port.port,
            protocol: port.protocol,
            app_protocol: port.app_protocol.as_deref(),
        }
    }
}
