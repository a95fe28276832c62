//! Plans the part of the table that all Services share: base chains, dispatch to Services, checks and masquerading.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use service_api::address::Family;

use super::{View, layout::RuleLayout};
use crate::config::Mode;
use crate::nft::model::{
    Base, BaseKind, Chain, Container, Element, Fragment, Hook, Key, PRIORITY_DSTNAT, PRIORITY_FILTER,
    PRIORITY_SRCNAT, Rule, Side, Statement,
};
use crate::nft::shared::{
    ENTRY_CHAIN, EndpointList, FrontendKind, NODE_IPS_CHAIN, OWN_NODE_PORTS_CHAIN, Policy, SharedSet,
};

/// The chain that rejects a packet with an error reply.
pub(super) const REJECT: &str = "reject-chain";
/// The chain that rejects or drops traffic to a Service port without usable endpoints.
pub(super) const ENDPOINTS_CHECK: &str = "service-endpoints-check";
/// An empty chain. In the shared layout, a `goto` to this chain lets a packet pass the check of source ranges.
pub(super) const ALLOW: &str = "shared/allow";
/// An empty chain. In mode `iptables`, a `goto` to this chain skips the remaining checks of the input hook.
const ALLOW_INPUT: &str = "iptables/allow-input";
const NODE_PORTS_CHECK: &str = "nodeport-endpoints-check";
const CLUSTER_IPS_CHECK: &str = "cluster-ips-check";
/// The base chains whose rules depend on the layout.
pub(crate) const NAT_ENTRY_CHAINS: [&str; 4] =
    ["nat-prerouting", "nat-output", "early/nat-prerouting", "early/nat-output"];
const PRE_DNAT: &str = "filter-prerouting-pre-dnat";
/// Subtracted from the priority of DNAT, so that the check of source ranges runs before DNAT.
const PRE_DNAT_PRIORITY_OFFSET: i32 = 10;

/// Plans the chains that every table has. `cidrs` are the ranges from which cluster IPs are allocated.
///
/// `routes_loopback` is the value of `route_localnet`, which stays on after the proxy
/// that enabled it has exited.
pub(crate) fn plan_base(
    layout: RuleLayout,
    mode: Mode,
    view: View<'_>,
    cidrs: &[IpNet],
    routes_loopback: bool,
) -> Fragment {
    let node_port_ips = view.node.node_port_ips(view.settings, view.family);
    // The input hook also sees broadcasts and transparently proxied packets, which only mode `nftables` treats as node port traffic.
    let check_is_local = mode != Mode::Nftables;
    let unserved_node_ports = by_port(Container::NoEndpointNodePorts);
    let mut chains = base_chains(mode);
    chains.extend([
        services(layout, view, node_port_ips.is_none()),
        masquerading(view),
        cluster_ips_check(mode, cidrs),
        Chain::new(
            NODE_PORTS_CHECK,
            [node_ports_rule(node_port_ips.is_none(), check_is_local, view, unserved_node_ports)],
        ),
        Chain::new(ENDPOINTS_CHECK, [by_address(Container::NoEndpointServices)]),
        Chain::new("firewall-check", [by_address(Container::FirewallIps)]),
        Chain {
            comment: Some("helper for @no-endpoint-services / @no-endpoint-nodeports"),
            ..Chain::new(REJECT, [Rule::new([Statement::Reject])])
        },
    ]);
    chains.extend((mode == Mode::Iptables).then(|| Chain::new(ALLOW_INPUT, [])));
    let guard_loopback = serves_loopback(view) || (routes_loopback && view.family == Family::V4);
    for chain in &mut chains {
        if &*chain.name == PRE_DNAT && guard_loopback {
            chain.rules.insert(0, loopback_guard());
        }
        // The node chose its source address by the route to the cluster IP, so the endpoint may be unable to reply to it. kube-proxy's
        // mode `ipvs` masquerades this traffic even if it cannot recognize pods.
        if &*chain.name == "nat-output" && mode == Mode::Ipvs && view.pod_traffic(true).is_none() {
            let rule = Rule::new([to_cluster_ips(), Statement::Mark(view.settings.mark)]);
            chain.rules.insert(0, rule.with_comment("masquerade clusterIP traffic from the node"));
        }
        if NAT_ENTRY_CHAINS.contains(&&*chain.name) {
            if layout == RuleLayout::Shared {
                chain.rules.push(Rule::new([Statement::Jump(ENTRY_CHAIN.into())]));
            }
            if mode == Mode::Iptables {
                chain.rules.push(unmark_unused_ports(view.settings.mark));
            }
        }
    }
    if layout == RuleLayout::Shared {
        chains.extend(shared_chains(view, node_port_ips.as_deref()));
    }
    // A rule can only refer to a chain that exists, so the base chains come last.
    chains.sort_by_key(|chain| chain.base.is_some());
    let elements = node_port_ips.unwrap_or_default().into_iter().map(|ip| Element {
        container: Container::NodePortIps,
        key: Key::Address(ip),
        verdict: None,
        comment: None,
    });
    Fragment { chains, affinity: Vec::new(), elements: elements.collect() }
}

/// Moves the rules of each NAT base chain to a new chain that runs just before iptables.
///
/// The emptied chains stay. A starting kube-proxy recreates them, and that is how this proxy detects kube-proxy.
///
/// The new names contain a slash, like the names of a Service's chains. So mode `nftables` of either proxy removes the new chains as
/// leftovers of a deleted Service.
pub(crate) fn precede_iptables(fragment: &mut Fragment, mark: u32) {
    let mut early = vec![mark_hairpin(mark)];
    for chain in &mut fragment.chains {
        if let Some(base) = chain.base.filter(|base| base.kind == BaseKind::Nat) {
            early.push(Chain {
                base: Some(Base { priority: base.priority - 1, ..base }),
                ..Chain::new(format!("early/{}", chain.name), std::mem::take(&mut chain.rules))
            });
        }
    }
    fragment.chains.extend(early);
}

/// Plans the chain that marks a pod's connection to itself. As with kube-proxy, `KUBE-FORWARD` accepts such a connection only if it has the
/// masquerade mark.
fn mark_hairpin(mark: u32) -> Chain {
    let rule = Rule::new([
        Statement::ConnectionIsNew,
        Statement::ConnectionIsRewritten,
        Statement::ConnectionInSet(Container::HairpinConnections.name().into()),
        Statement::Mark(mark),
    ]);
    Chain {
        base: Some(Base { kind: BaseKind::Filter, hook: Hook::Forward, priority: PRIORITY_FILTER - 1 }),
        ..Chain::new("early/filter-forward", [rule])
    }
}

/// The chains of the shared layout that depend on the node and the settings.
///
/// None of these chains may use the set `nodeport-ips`: when kube-proxy takes over, it can delete that set before it flushes these chains.
fn shared_chains(view: View<'_>, node_port_ips: Option<&[IpAddr]>) -> Vec<Chain> {
    let look_up = Statement::Goto(FrontendKind::NodePort.chain());
    let to_node = match node_port_ips {
        None => vec![node_ports_rule(true, true, view, look_up)],
        Some([]) => Vec::new(),
        Some(ips) => {
            let nets = ips.iter().copied().map(IpNet::from).collect();
            vec![Rule::new([Statement::AddressIn { side: Side::Destination, negated: false, nets }, look_up])]
        }
    };
    let mut chains = vec![
        Chain::new(NODE_IPS_CHAIN, to_node),
        Chain::new(OWN_NODE_PORTS_CHAIN, [Rule::new([by_port(Container::ServiceNodePorts)])]),
        Chain::new(ALLOW, []),
    ];
    for kind in FrontendKind::ALL {
        let [cluster, local] = [false, true].map(|local| EndpointList { kind, local }.chain());
        for &policy in kind.policies() {
            let rules = match policy {
                Policy::Internal => vec![Rule::new([Statement::Goto(cluster.clone())])],
                _ => view.external_rules(policy == Policy::ExternalLocal, Some(&cluster), Some(&local)),
            };
            chains.push(Chain::new(SharedSet::Frontends(kind, policy).chain(), rules));
        }
    }
    chains
}

/// Whether node ports were requested on 127.0.0.0/8. That needs `route_localnet`, which IPv6 does not have.
fn serves_loopback(view: View<'_>) -> bool {
    view.family == Family::V4 && view.settings.localhost_node_ports
}

fn is_loopback(side: Side, family: Family, negated: bool) -> Statement {
    let net = match family {
        Family::V4 => IpNet::new(Ipv4Addr::new(127, 0, 0, 0).into(), 8),
        Family::V6 => IpNet::new(Ipv6Addr::LOCALHOST.into(), 128),
    };
    Statement::AddressIn { side, negated, nets: net.into_iter().collect() }
}

/// Without this rule, `route_localnet` lets neighbours reach ports that are bound to 127.0.0.1 (CVE-2020-8558).
/// As with kube-proxy, a loopback source is exempt, because WSL 2 relays loopback traffic through another interface.
fn loopback_guard() -> Rule {
    let from_outside = Statement::Interface { negated: true, name: "lo".to_owned(), prefix: false };
    let other_source = is_loopback(Side::Source, Family::V4, true);
    Rule::new([
        from_outside,
        is_loopback(Side::Destination, Family::V4, false),
        other_source,
        Statement::Drop,
    ])
    .with_comment("block incoming localnet connections")
}

/// The base chain that holds [`loopback_guard`], without its other rules.
pub(crate) fn loopback_guard_chain() -> Chain {
    let base = Base {
        kind: BaseKind::Filter,
        hook: Hook::Prerouting,
        priority: PRIORITY_DSTNAT - PRE_DNAT_PRIORITY_OFFSET,
    };
    Chain { base: Some(base), ..Chain::new(PRE_DNAT, [loopback_guard()]) }
}

fn by_port(container: Container) -> Statement {
    Statement::ByPort(container.name().into())
}

fn by_address(container: Container) -> Rule {
    Rule::new([Statement::ByAddress(container.name().into())])
}

fn base_chains(mode: Mode) -> Vec<Chain> {
    use BaseKind::{Filter, Nat};
    let chain = |name: &str, kind, hook, priority, rules: Vec<Rule>| Chain {
        base: Some(Base { kind, hook, priority }),
        ..Chain::new(name, rules)
    };
    let jump = |to: &str| Rule::new([Statement::Jump(to.into())]);
    let if_new = |to: &str| Rule::new([Statement::ConnectionIsNew, Statement::Jump(to.into())]);
    let (input, output) = if mode == Mode::Iptables {
        // Like kube-proxy, these rules skip the check for endpoints in two cases: for cluster IPs in the input hook, and for external
        // addresses in the output hook. The reason is that a Service address may also belong to a host that must stay reachable.
        let if_cluster_ip = |action| Rule::new([Statement::ConnectionIsNew, to_cluster_ips(), action]);
        let skip_cluster_ips = if_cluster_ip(Statement::Goto(ALLOW_INPUT.into()));
        (
            vec![if_new(NODE_PORTS_CHECK), skip_cluster_ips, if_new(ENDPOINTS_CHECK)],
            vec![if_cluster_ip(Statement::Jump(ENDPOINTS_CHECK.into()))],
        )
    } else {
        (
            vec![if_new(NODE_PORTS_CHECK), if_new(ENDPOINTS_CHECK)],
            vec![if_new(ENDPOINTS_CHECK), if_new(CLUSTER_IPS_CHECK)],
        )
    };
    let forward = vec![if_new(ENDPOINTS_CHECK), if_new(CLUSTER_IPS_CHECK)];
    let early = PRIORITY_DSTNAT - PRE_DNAT_PRIORITY_OFFSET;
    vec![
        chain(PRE_DNAT, Filter, Hook::Prerouting, early, vec![if_new("firewall-check")]),
        chain("filter-output-pre-dnat", Filter, Hook::Output, early, vec![if_new("firewall-check")]),
        chain("filter-input", Filter, Hook::Input, PRIORITY_FILTER, input),
        chain("filter-forward", Filter, Hook::Forward, PRIORITY_FILTER, forward),
        chain("filter-output", Filter, Hook::Output, PRIORITY_FILTER, output),
        chain("nat-prerouting", Nat, Hook::Prerouting, PRIORITY_DSTNAT, vec![jump("services")]),
        chain("nat-output", Nat, Hook::Output, PRIORITY_DSTNAT, vec![jump("services")]),
        chain("nat-postrouting", Nat, Hook::Postrouting, PRIORITY_SRCNAT, vec![jump("masquerading")]),
    ]
}

fn to_cluster_ips() -> Statement {
    Statement::AddressInSet { side: Side::Destination, set: Container::ClusterIps.name().into() }
}

/// Plans the chain that dispatches the first packet of a connection to the chain of its Service.
fn services(layout: RuleLayout, view: View<'_>, all_addresses: bool) -> Chain {
    let mark = Statement::Mark(view.settings.mark);
    let mut rules = Vec::new();
    if view.settings.masquerade_all {
        rules.push(Rule::new([to_cluster_ips(), mark]).with_comment("masquerade all clusterIP traffic"));
    } else if let Some(outside) = view.pod_traffic(true) {
        rules.push(
            Rule::new([to_cluster_ips(), outside, mark])
                .with_comment("masquerade clusterIP traffic from outside cluster"),
        );
    }
    rules.push(by_address(Container::ServiceIps));
    // Addresses take precedence over node ports. The shared layout has further addresses to look up after this chain, so it looks up node
    // ports later.
    if layout == RuleLayout::KubeProxy {
        rules.push(node_ports_rule(all_addresses, true, view, by_port(Container::ServiceNodePorts)));
    }
    Chain::new("services", rules)
}

/// Removes the mark that [`services`] set on a packet for a cluster IP, if no Service has translated the packet.
///
/// In mode `iptables`, such a packet is routed rather than rejected. If the packet kept the mark, it would be masqueraded, and
/// `KUBE-FORWARD` would let it bypass the firewall.
fn unmark_unused_ports(mark: u32) -> Rule {
    Rule::new([to_cluster_ips(), Statement::Marked(mark), Statement::FlipMark(mark)])
        .with_comment("do not masquerade unused ports of ClusterIPs")
}

/// A rule that applies `action` to packets for the addresses that serve node ports.
fn node_ports_rule(all_addresses: bool, check_is_local: bool, view: View<'_>, action: Statement) -> Rule {
    let mut statements = Vec::new();
    if all_addresses {
        if check_is_local {
            statements.push(Statement::AddressIsLocal(Side::Destination));
        }
        if !serves_loopback(view) {
            statements.push(is_loopback(Side::Destination, view.family, true));
        }
    } else {
        statements.push(Statement::AddressInSet {
            side: Side::Destination,
            set: Container::NodePortIps.name().into(),
        });
    }
    statements.push(action);
    Rule::new(statements)
}

/// Plans the chain that masquerades marked packets and hairpin connections, in which a pod reaches itself through a Service.
fn masquerading(view: View<'_>) -> Chain {
    let mark = view.settings.mark;
    Chain::new(
        "masquerading",
        [
            Rule::new([Statement::Marked(mark), Statement::FlipMark(mark), Statement::Masquerade]),
            Rule::new([
                Statement::ConnectionIsRewritten,
                Statement::ConnectionInSet(Container::HairpinConnections.name().into()),
                Statement::Masquerade,
            ]),
        ],
    )
}

/// Plans the chain for packets that are still addressed to the Service range after DNAT, because no Service has their address and port.
///
/// Such packets may be meant for a pod or a host in that range, so each mode blocks only as much as the same mode of kube-proxy blocks. The
/// chain exists even if it is empty, so that a full sync removes any rules that another mode left in it.
fn cluster_ips_check(mode: Mode, cidrs: &[IpNet]) -> Chain {
    let mut rules = Vec::new();
    if mode != Mode::Iptables {
        rules.push(
            Rule::new([to_cluster_ips(), Statement::Reject])
                .with_comment("Reject traffic to invalid ports of ClusterIPs"),
        );
    }
    if mode == Mode::Nftables && !cidrs.is_empty() {
        let to = Statement::AddressIn { side: Side::Destination, negated: false, nets: cidrs.to_vec() };
        rules.push(Rule::new([to, Statement::Drop]).with_comment("Drop traffic to unallocated ClusterIPs"));
    }
    Chain::new(CLUSTER_IPS_CHECK, rules)
}
