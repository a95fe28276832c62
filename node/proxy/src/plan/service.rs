//! Plans the chains, sets and elements of one Service.

use std::{cell::OnceCell, collections::BTreeSet, net::IpAddr};

use super::{
    View,
    base::{ALLOW, REJECT},
    endpoints::{Choice, choose, from_outside, of_port},
    layout::RuleLayout,
};
use crate::{
    config::Mode,
    endpoint::{EndpointAddress, ServiceKey},
    names::{self, Name},
    nft::model::{AffinitySet, Chain, Container, Element, Fragment, Key, Rule, Side, Statement, Verdict},
    nft::shared::{AffinityChain, Policy, Route, SharedPart},
    track::{PortInfo, ServiceInfo, Slices},
};

/// The longest comment that `nft` accepts, in bytes.
const COMMENT_LIMIT: usize = 128;

/// Plans the rules of a Service in one family. The result is empty if the Service has no cluster IP of that family.
///
/// `may_be_local` returns whether an endpoint's address may be on this node, although its `nodeName` does not say so.
pub(crate) fn plan_service(
    layout: RuleLayout,
    mode: Mode,
    key: &ServiceKey,
    service: &ServiceInfo,
    slices: Option<&Slices>,
    may_be_local: impl Fn(IpAddr) -> bool,
    view: View<'_>,
) -> (Fragment, SharedPart) {
    let (mut fragment, mut shared) = (Fragment::default(), SharedPart::default());
    let Some(cluster_ip) = service.cluster_ip(view.family) else { return (fragment, shared) };
    let mut set_elements = BTreeSet::new();
    for port in &service.ports {
        let endpoints = of_port(slices, port, view.family);
        let choice = choose(&endpoints, service, port, &view.node.info).in_mode(mode, service);
        set_elements.insert((Container::ClusterIps, Key::Address(cluster_ip)));
        // A connection from an endpoint to itself must be masqueraded, or the replies would bypass the node. Under
        // `externalTrafficPolicy: Local`, that also applies to another node's pod, which can connect to this node's port unmasqueraded.
        let others =
            choice.cluster.iter().filter(|endpoint| service.external_local || may_be_local(endpoint.ip));
        let hairpins: BTreeSet<EndpointAddress> = others.chain(&choice.here).copied().collect();
        for endpoint in &hairpins {
            set_elements.insert((
                Container::HairpinConnections,
                Key::Connection(endpoint.ip, port.protocol, endpoint.port),
            ));
        }
        PortPlan {
            layout,
            mode,
            key,
            service,
            port,
            cluster_ip,
            view,
            choice,
            hairpins,
            names: OnceCell::new(),
        }
        .write(&mut fragment, &mut shared);
    }
    fragment.elements.extend(set_elements.into_iter().map(|(container, key)| Element {
        container,
        key,
        verdict: None,
        comment: None,
    }));
    (fragment, shared)
}

/// The names that one port uses.
struct PortNames {
    cluster: Name,
    local: Name,
    external: Name,
    firewall: Name,
    clients: Name,
    comment: Name,
}

impl PortNames {
    fn new(key: &ServiceKey, port: &PortInfo) -> Self {
        let base = names::port_base(key, port.protocol, &port.name);
        let mut comment = if port.name.is_empty() { key.to_string() } else { format!("{key}:{}", port.name) };
        comment.truncate(comment.floor_char_boundary(COMMENT_LIMIT));
        Self {
            cluster: format!("service-{base}").into(),
            local: format!("local-{base}").into(),
            external: format!("external-{base}").into(),
            firewall: format!("firewall-{base}").into(),
            clients: format!("affinity-{base}").into(),
            comment: comment.into(),
        }
    }
}

/// One port of a Service. The choice of endpoints and frontends is the same in both layouts.
struct PortPlan<'a> {
    layout: RuleLayout,
    mode: Mode,
    key: &'a ServiceKey,
    service: &'a ServiceInfo,
    port: &'a PortInfo,
    cluster_ip: IpAddr,
    view: View<'a>,
    choice: Choice,
    /// The endpoints that this node may send to themselves.
    hairpins: BTreeSet<EndpointAddress>,
    /// Computed on demand: most ports have no chain in the shared layout.
    names: OnceCell<PortNames>,
}

impl PortPlan<'_> {
    fn write(self, fragment: &mut Fragment, shared: &mut SharedPart) {
        // In the shared layout, a port has its own chains and set only with session affinity.
        let has_own_chains = self.layout == RuleLayout::KubeProxy || self.service.affinity.is_some();
        if has_own_chains {
            self.add_endpoint_chains(fragment);
            self.add_policy_chains(fragment, shared);
            self.add_external_chain(fragment);
        }
        // kube-proxy's mode `iptables` applies the source ranges only to a port that has endpoints.
        if self.choice.any || self.mode != Mode::Iptables {
            self.add_source_range_check(fragment);
        }
        for (frontend, policy) in self.frontends() {
            let (served, unserved) = match frontend {
                Key::Port(..) => (Container::ServiceNodePorts, Container::NoEndpointNodePorts),
                _ => (Container::ServiceIps, Container::NoEndpointServices),
            };
            let Choice { cluster, local, .. } = &self.choice;
            let endpoints = match policy {
                Policy::Internal if self.service.internal_local => local,
                Policy::ExternalLocal if self.mode == Mode::Ipvs => local,
                _ => cluster,
            };
            let external = (policy == Policy::ExternalLocal).then_some(local);
            if external.unwrap_or(endpoints).is_empty() {
                let comment = Some(self.names().comment.clone());
                fragment.elements.push(Element {
                    container: unserved,
                    key: frontend,
                    verdict: Some(self.no_endpoint_verdict()),
                    comment,
                });
            }
            if endpoints.is_empty() {
                continue;
            }
            if has_own_chains {
                fragment.elements.push(goto(served, frontend, self.first_chain(policy)));
            }
            if self.layout == RuleLayout::Shared {
                let (endpoints, local) = (endpoints.clone(), external.cloned().unwrap_or_default());
                shared.routes.push(Route { frontend, service: self.key.clone(), policy, endpoints, local });
            }
        }
    }

    fn names(&self) -> &PortNames {
        self.names.get_or_init(|| PortNames::new(self.key, self.port))
    }

    fn frontend_key(&self, ip: IpAddr) -> Key {
        Key::AddressAndPort(ip, self.port.protocol, self.port.port)
    }

    /// Returns the addresses in `ips` that this table treats as external addresses.
    fn external_addresses<'a>(&self, ips: impl IntoIterator<Item = &'a IpAddr>) -> BTreeSet<IpAddr> {
        ips.into_iter()
            .copied()
            .filter(|ip| ip.is_ipv4() == self.cluster_ip.is_ipv4() && *ip != self.cluster_ip)
            .collect()
    }

    fn frontends(&self) -> Vec<(Key, Policy)> {
        let policy = if self.service.external_local { Policy::ExternalLocal } else { Policy::External };
        let ips = self.external_addresses(self.service.external_ips.iter().chain(&self.service.vips));
        let mut frontends = vec![(self.frontend_key(self.cluster_ip), Policy::Internal)];
        frontends.extend(ips.into_iter().map(|ip| (self.frontend_key(ip), policy)));
        frontends.extend(self.port.node_port.map(|port| (Key::Port(self.port.protocol, port), policy)));
        frontends
    }

    fn first_chain(&self, policy: Policy) -> &Name {
        match policy {
            Policy::Internal if self.service.internal_local => &self.names().local,
            Policy::Internal => &self.names().cluster,
            Policy::External | Policy::ExternalLocal => &self.names().external,
        }
    }

    /// Returns the verdict for traffic that this node cannot send to an endpoint.
    ///
    /// If another node has an endpoint, the traffic is dropped, because an external client should be sent to that node instead. Otherwise,
    /// the traffic is rejected.
    fn no_endpoint_verdict(&self) -> Verdict {
        if self.choice.any { Verdict::Drop } else { Verdict::Goto(REJECT.into()) }
    }

    /// With session affinity in kube-proxy's layout, each endpoint has a set of its clients and a chain that adds the client to that set.
    fn add_endpoint_chains(&self, fragment: &mut Fragment) {
        let (RuleLayout::KubeProxy, Some(timeout)) = (self.layout, self.service.affinity) else { return };
        let mut endpoint_addresses: Vec<EndpointAddress> =
            self.choice.cluster.iter().chain(&self.choice.local).copied().collect();
        endpoint_addresses.sort_unstable();
        endpoint_addresses.dedup();
        for endpoint in endpoint_addresses {
            let (chain, set) = self.endpoint_names(endpoint);
            // kube-proxy 1.34 keeps this chain when it takes over, but does not use `hairpin-connections`. So the chain itself must mark
            // hairpin traffic.
            let hairpin = self.hairpins.contains(&endpoint).then(|| {
                let nets = vec![endpoint.ip.into()];
                let from_itself = Statement::AddressIn { side: Side::Source, negated: false, nets };
                Rule::new([from_itself, Statement::Mark(self.view.settings.mark)])
            });
            let rules = hairpin.into_iter().chain([
                Rule::new([Statement::Remember(set.clone())]),
                Rule::new([Statement::ProtocolIs(self.port.protocol), Statement::SendTo(endpoint)]),
            ]);
            fragment.chains.push(Chain::new(chain, rules.collect::<Vec<_>>()));
            fragment.affinity.push(AffinitySet { name: set, timeout, has_ids: false });
        }
    }

    fn endpoint_names(&self, endpoint: EndpointAddress) -> (Name, Name) {
        let base = names::endpoint_base(self.key, self.port.protocol, &self.port.name, endpoint);
        (format!("endpoint-{base}").into(), format!("affinity-{base}").into())
    }

    fn add_policy_chains(&self, fragment: &mut Fragment, shared: &mut SharedPart) {
        for (name, endpoint_addresses) in
            [(&self.names().cluster, &self.choice.cluster), (&self.names().local, &self.choice.local)]
        {
            if endpoint_addresses.is_empty() {
                continue;
            }
            if let (RuleLayout::Shared, Some(timeout)) = (self.layout, self.service.affinity) {
                fragment.chains.push(Chain::new(name.clone(), []));
                // The affinity IDs are placeholders. The table assigns the real IDs when it stores the Service's part.
                let endpoints = endpoint_addresses.iter().map(|endpoint| (*endpoint, 0)).collect();
                let clients = AffinitySet { name: self.names().clients.clone(), timeout, has_ids: true };
                if fragment.affinity.last() != Some(&clients) {
                    fragment.affinity.push(clients.clone());
                }
                let protocol = self.port.protocol;
                shared.affinity.push(AffinityChain { name: name.clone(), protocol, clients, endpoints });
            } else {
                fragment
                    .chains
                    .push(Chain::new(name.clone(), self.endpoint_selection_rules(endpoint_addresses)));
            }
        }
    }

    /// Returns the rules that choose one of the endpoints. With session affinity, a known client gets its previous endpoint.
    ///
    /// The last rule needs no map. A packet reaches it only while a transaction replaces the chain's rules: the packet still passes through
    /// the old rules, but the kernel has already emptied their map.
    fn endpoint_selection_rules(&self, endpoint_addresses: &[EndpointAddress]) -> Vec<Rule> {
        if self.service.affinity.is_none() {
            let choice = Statement::SendToOneOf(endpoint_addresses.to_vec());
            let fallback = endpoint_addresses.first().copied().map(Statement::SendTo);
            let rule = |action| Rule::new([Statement::ProtocolIs(self.port.protocol), action]);
            return std::iter::once(choice).chain(fallback).map(rule).collect();
        }
        let (mut rules, mut chains) = (Vec::new(), Vec::new());
        for endpoint in endpoint_addresses {
            let (chain, set) = self.endpoint_names(*endpoint);
            let is_known_client = Statement::AddressInSet { side: Side::Source, set };
            rules.push(Rule::new([is_known_client, Statement::Goto(chain.clone())]));
            chains.push(chain);
        }
        let fallback = chains.first().map(|chain| Rule::new([Statement::Goto(chain.clone())]));
        rules.push(Rule::new([Statement::GotoOneOf(chains)]));
        rules.extend(fallback);
        rules
    }

    fn add_external_chain(&self, fragment: &mut Fragment) {
        if !self.choice.any || !from_outside(self.service, self.port) {
            return;
        }
        // IPVS has one list of endpoints for all clients of a frontend.
        let only_local = self.mode == Mode::Ipvs && self.service.external_local;
        let cluster = (!only_local && !self.choice.cluster.is_empty()).then(|| &self.names().cluster);
        let local = (!self.choice.local.is_empty()).then(|| &self.names().local);
        let rules = self.view.external_rules(self.service.external_local, cluster, local);
        fragment.chains.push(Chain::new(self.names().external.clone(), rules));
    }

    /// Plans the check of `loadBalancerSourceRanges`. If the ranges allow this node, the load balancer's addresses are allowed too, because
    /// the node's own traffic can loop back with such an address as its source.
    fn add_source_range_check(&self, fragment: &mut Fragment) {
        let vips = self.external_addresses(&self.service.vips);
        let family = self.view.family;
        let of_family = |net: &&ipnet::IpNet| service_api::address::Family::of(net.addr()) == family;
        let mut nets: Vec<_> = self.service.source_ranges.iter().filter(of_family).copied().collect();
        if vips.is_empty() || nets.is_empty() || nets.iter().any(|net| net.prefix_len() == 0) {
            return;
        }
        let node = self.view.node.info.primary(family);
        if node.is_some_and(|ip| nets.iter().any(|net| net.contains(&ip))) {
            nets.extend(vips.iter().map(|ip| ipnet::IpNet::from(*ip)));
        }
        nets.sort_unstable();
        nets.dedup();
        let source_in = |negated, nets| Statement::AddressIn { side: Side::Source, negated, nets };
        let rules = match self.layout {
            RuleLayout::KubeProxy => vec![Rule::new([source_in(true, nets), Statement::Drop])],
            // One rule per range, because a list of ranges would need an anonymous set, which this layout avoids.
            RuleLayout::Shared => (nets.into_iter())
                .map(|net| Rule::new([source_in(false, vec![net]), Statement::Goto(ALLOW.into())]))
                .chain([Rule::new([Statement::Drop])])
                .collect(),
        };
        let name = &self.names().firewall;
        fragment.chains.push(Chain::new(name.clone(), rules));
        fragment
            .elements
            .extend(vips.into_iter().map(|ip| goto(Container::FirewallIps, self.frontend_key(ip), name)));
    }
}

fn goto(container: Container, key: Key, chain: &Name) -> Element {
    Element { container, key, verdict: Some(Verdict::Goto(chain.clone())), comment: None }
}
