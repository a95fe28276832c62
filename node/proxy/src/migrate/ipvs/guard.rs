//! The guard: an nftables table that protects the node while the connections of kube-proxy's mode `ipvs` are drained.
//!
//! During the drain, the Service addresses are still local addresses of the node, so the node's own ports would be reachable on them. The
//! guard blocks that traffic. It also records when the drain began.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use jiff::Timestamp;
use service_api::address::Family;

use crate::{
    endpoint::Protocol,
    migrate::netlink::has_chain,
    names::DRAIN_TABLE,
    nft::{
        model::{
            Base, BaseKind, Chain, Container, Element, Hook, Key, PRIORITY_DSTNAT, PRIORITY_SRCNAT, Rule,
            Side, Statement, Verdict,
        },
        netlink::Netlink,
        op::Op,
        run::{Kernel as _, RunError},
    },
    scheduler::Scheduler,
    track::Cluster,
};

const INPUT: &str = "input";
/// An empty chain. A `goto` to this chain accepts the packet.
const ALLOW: &str = "allow";
/// The start of the drain is stored in the name of an empty chain: this prefix, followed by a Unix time.
const START_TIME_PREFIX: &str = "since-";
/// IPVS intercepts its packets at priority 99. If the guard ran before IPVS, it would reject a UDP flow without replies as new.
const AFTER_IPVS: i32 = 200;

/// The contents of the table.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Guard {
    service_ips: BTreeSet<IpAddr>,
    /// The verdict for traffic to a node port on a Service address. Node ports are closed. Health check node ports are open, because some
    /// load balancers send health checks to the load balancer's own address.
    node_ports: BTreeMap<(Protocol, u16), Verdict>,
    /// The Service ports whose number equals a node port's number. They must stay open.
    exceptions: BTreeSet<(IpAddr, Protocol, u16)>,
    started_at: Option<Timestamp>,
}

impl Guard {
    pub(super) fn new(
        service_ips: BTreeSet<IpAddr>,
        cluster: &Cluster,
        started_at: Option<Timestamp>,
    ) -> Self {
        let mut node_ports = BTreeMap::new();
        for (_, service) in cluster.services() {
            for port in &service.ports {
                node_ports.extend(port.node_port.map(|number| ((port.protocol, number), Verdict::Drop)));
            }
            node_ports.extend(service.health_port.map(|number| ((Protocol::Tcp, number), allow())));
        }
        let mut exceptions = BTreeSet::new();
        for (_, service) in cluster.services() {
            for port in
                service.ports.iter().filter(|port| node_ports.contains_key(&(port.protocol, port.port)))
            {
                let ips = service.cluster_ips.iter().chain(&service.external_ips).chain(&service.vips);
                exceptions.extend(ips.map(|ip| (*ip, port.protocol, port.port)));
            }
        }
        Self { service_ips, node_ports, exceptions, started_at }
    }

    /// The families that need a table. The IPv4 table always exists, because it stores the start time.
    fn families(&self) -> impl Iterator<Item = Family> {
        [Family::V4].into_iter().chain(self.service_ips.iter().any(IpAddr::is_ipv6).then_some(Family::V6))
    }

    pub(super) fn is_in_kernel(&self) -> bool {
        self.families().all(|family| has_chain(family, DRAIN_TABLE, INPUT))
    }

    /// Replaces each family's table atomically.
    pub(super) fn write(&self) -> Result<(), RunError> {
        let mut kernel = Netlink::open()?.for_table(DRAIN_TABLE);
        self.families().try_for_each(|family| kernel.apply(&self.operations(family), family).map(drop))
    }

    fn operations(&self, family: Family) -> Vec<Op> {
        let mut ops = vec![Op::AddTable, Op::DeleteTable, Op::AddTable];
        ops.extend(
            [Container::ClusterIps, Container::ServiceIps, Container::ServiceNodePorts].map(Op::AddContainer),
        );
        let start_time_chain = self
            .started_at
            .map(|started_at| Chain::new(format!("{START_TIME_PREFIX}{}", started_at.as_second()), []));
        for chain in chains().into_iter().chain(start_time_chain) {
            ops.push(Op::AddChain(chain.clone()));
            ops.extend(Op::rules(&chain, Scheduler::Random));
        }
        let add =
            |container, key, verdict| Op::AddElement(Element { container, key, verdict, comment: None });
        for ip in self.service_ips.iter().filter(|ip| Family::of(**ip) == family) {
            ops.push(add(Container::ClusterIps, Key::Address(*ip), None));
        }
        for (&(protocol, port), verdict) in &self.node_ports {
            ops.push(add(Container::ServiceNodePorts, Key::Port(protocol, port), Some(verdict.clone())));
        }
        for &(ip, protocol, port) in self.exceptions.iter().filter(|(ip, ..)| Family::of(*ip) == family) {
            ops.push(add(Container::ServiceIps, Key::AddressAndPort(ip, protocol, port), Some(allow())));
        }
        ops
    }
}

fn allow() -> Verdict {
    Verdict::Goto(ALLOW.into())
}

fn chains() -> [Chain; 4] {
    let is_service_ip = |side| Statement::AddressInSet { side, set: Container::ClusterIps.name().into() };
    let to_service_ip =
        |action| Rule::new([Statement::ConnectionIsNew, is_service_ip(Side::Destination), action]);
    let exceptions = to_service_ip(Statement::ByAddress(Container::ServiceIps.name().into()));
    let node_ports = to_service_ip(Statement::ByPort(Container::ServiceNodePorts.name().into()));
    let reject = to_service_ip(Statement::Reject).with_comment("close the node's ports on Service addresses");
    let masquerade =
        Rule::new([Statement::ConnectionIsRewritten, is_service_ip(Side::Source), Statement::Masquerade])
            .with_comment("other nodes cannot reply to a Service address");
    [
        Chain::new(ALLOW, []),
        Chain {
            // The proxy's own rules would mistake a Service address for an address of the node, and serve node ports on it.
            base: Some(Base {
                kind: BaseKind::Filter,
                hook: Hook::Prerouting,
                priority: PRIORITY_DSTNAT - 1,
            }),
            ..Chain::new("prerouting", [exceptions, node_ports.clone()])
        },
        Chain {
            base: Some(Base { kind: BaseKind::Filter, hook: Hook::Input, priority: AFTER_IPVS }),
            ..Chain::new(INPUT, [node_ports, reject])
        },
        Chain {
            // The proxy's own rules go first, because they also clear the masquerade mark.
            base: Some(Base { kind: BaseKind::Nat, hook: Hook::Postrouting, priority: PRIORITY_SRCNAT + 1 }),
            ..Chain::new("postrouting", [masquerade])
        },
    ]
}

/// When a previous process began the drain.
pub(super) fn recorded_start() -> Option<Timestamp> {
    let table = Netlink::open().ok()?.for_table(DRAIN_TABLE).read(Family::V4).ok()?;
    let seconds = table.chains.keys().find_map(|name| name.strip_prefix(START_TIME_PREFIX)?.parse().ok())?;
    Timestamp::from_second(seconds).ok()
}

pub(super) fn remove() -> Result<(), RunError> {
    for family in [Family::V4, Family::V6] {
        if has_chain(family, DRAIN_TABLE, INPUT) {
            Netlink::open()?.for_table(DRAIN_TABLE).apply(&[Op::DeleteTable], family)?;
        }
    }
    Ok(())
}
