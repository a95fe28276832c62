//! Renders a node's rules for `iptables-restore`, without I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    net::IpAddr,
};

use data_encoding::BASE32;
use ipnet::IpNet;
use ring::digest::{SHA256, digest};
use service_api::address::Family;

use crate::{
    config::{LocalTraffic, Mode},
    endpoint::{EndpointAddress, ServiceKey},
    nft::model::Key,
    plan::{Choice, Owners, choose, from_outside, of_port},
    scheduler::Scheduler,
    sync::PlanInputs,
    track::{PortInfo, ServiceInfo},
};

const HASH_LENGTH: usize = 16;

/// Choices that depend on the node's sysctls.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Variant {
    /// Whether node ports work on 127.0.0.1.
    pub(crate) localhost_node_ports: bool,
    /// Do not drop packets that conntrack considers invalid.
    pub(crate) forward_invalid: bool,
    /// `route_localnet` is on, so a rule must protect loopback addresses from other hosts, even without node ports on 127.0.0.1.
    pub(crate) routes_loopback: bool,
}

/// Renders the tables `filter` and `nat` of a family.
pub(crate) fn render(
    inputs: PlanInputs<'_>,
    family: Family,
    variant: Variant,
    skip: &BTreeSet<ServiceKey>,
) -> String {
    let mut collector = RuleCollector::new(inputs, family);
    let mut services: Vec<_> = inputs.cluster.services().filter(|(key, _)| !skip.contains(key)).collect();
    services.sort_by_key(|(key, _)| *key);
    let owners = Owners::of(inputs.cluster, family);
    for (key, service) in services {
        let Some(cluster_ip) = service.cluster_ip(family) else { continue };
        for port in &service.ports {
            let endpoints = of_port(inputs.cluster.slices(key), port, family);
            let choice =
                choose(&endpoints, service, port, &inputs.node.info).in_mode(inputs.cluster.mode(), service);
            Port { key, service, info: port, cluster_ip, choice: &choice, owners: &owners }
                .write(&mut collector);
        }
    }
    collector.add_load_balancer_rules();
    collector.finish(variant)
}

fn hash(text: &str) -> String {
    let mut encoded = BASE32.encode(digest(&SHA256, text.as_bytes()).as_ref());
    encoded.truncate(HASH_LENGTH);
    encoded
}

/// Collects the rules while they are rendered.
struct RuleCollector<'a> {
    inputs: PlanInputs<'a>,
    family: Family,
    /// Chains of `nat` with their rules.
    chains: BTreeMap<String, Vec<String>>,
    services: Vec<String>,
    node_ports: Vec<String>,
    blocked_services: Vec<String>,
    blocked_external: Vec<String>,
    firewall: Vec<String>,
    health: Vec<String>,
}

impl<'a> RuleCollector<'a> {
    const fn new(inputs: PlanInputs<'a>, family: Family) -> Self {
        Self {
            inputs,
            family,
            chains: BTreeMap::new(),
            services: Vec::new(),
            node_ports: Vec::new(),
            blocked_services: Vec::new(),
            blocked_external: Vec::new(),
            firewall: Vec::new(),
            health: Vec::new(),
        }
    }

    /// Returns the matches for traffic from this node's pods. Pod traffic satisfies at least one of the matches.
    fn pod_matches(&self) -> Vec<String> {
        match &self.inputs.settings.local_traffic {
            LocalTraffic::Bridge(name) => vec![format!("-i {name}")],
            LocalTraffic::InterfacePrefix(name) => vec![format!("-i {name}+")],
            _ => self.pod_nets().iter().map(|net| format!("-s {net}")).collect(),
        }
    }

    /// Returns the match for all other traffic, or `None` if all traffic counts as pod traffic or pod traffic cannot be recognized.
    fn non_pod_match(&self) -> Option<String> {
        let nets = self.pod_nets();
        // iptables-nft rejects "not any address", which would match nothing anyway.
        if nets.iter().any(|net| net.prefix_len() == 0) {
            return None;
        }
        let mut terms = vec![format!("! {}", self.pod_matches().first()?)];
        // A rule can have only one `-s`, but any number of conntrack matches.
        terms.extend(nets.iter().skip(1).map(|net| format!("-m conntrack ! --ctorigsrc {net}")));
        Some(terms.join(" "))
    }

    fn pod_nets(&self) -> Vec<IpNet> {
        self.inputs.node.pod_nets(self.inputs.settings, self.family)
    }

    fn add(&mut self, chain: &str, rule: impl Into<String>) {
        self.chains.entry(chain.to_owned()).or_default().push(rule.into());
    }

    /// Adds the rules for the addresses that `load-balancer-controller` assigned. These rules answer ping. They reject any other packet
    /// for these addresses, unless an earlier rule has matched the packet.
    fn add_load_balancer_rules(&mut self) {
        let ping = match self.family {
            Family::V4 => "-p icmp -m icmp --icmp-type 8",
            Family::V6 => "-p ipv6-icmp -m icmp6 --icmpv6-type 128",
        };
        for ip in self.inputs.cluster.assigned_addresses(self.family) {
            let to = format!("-m comment --comment \"assigned load balancer IP\" -d {}", host_cidr(ip));
            self.services.push(format!("{to} {ping} -j REDIRECT"));
            // TCP is rejected with a reset. An ICMP rejection might not be sent: for a client on the same link, the kernel first sends an
            // ICMP redirect, which uses up the ICMP rate limit.
            self.blocked_external.push(format!("{to} -p tcp -j REJECT --reject-with tcp-reset"));
            self.blocked_external.push(format!("{to} -j REJECT"));
            self.blocked_services.push(format!("{to} -m addrtype --src-type LOCAL -j REJECT"));
        }
    }

    fn finish(self, variant: Variant) -> String {
        let localhost = variant.localhost_node_ports && self.family == Family::V4;
        let mark = format!("{:#x}", self.inputs.settings.mark);
        let mut out = String::new();
        let proxy_chains = [
            "KUBE-EXTERNAL-SERVICES",
            "KUBE-FORWARD",
            "KUBE-NODEPORTS",
            "KUBE-PROXY-FIREWALL",
            "KUBE-SERVICES",
        ];
        declare_table(&mut out, "filter", &proxy_chains);
        if localhost || (variant.routes_loopback && self.family == Family::V4) {
            // route_localnet would expose loopback to neighbours (CVE-2020-8558). The kubelet writes the same rule.
            out.push_str(
                ":KUBE-FIREWALL - [0:0]\n-A INPUT -j KUBE-FIREWALL\n-A OUTPUT -j KUBE-FIREWALL\n\
                 -A KUBE-FIREWALL ! -s 127.0.0.0/8 -d 127.0.0.0/8 -m comment --comment \"block incoming localnet connections\" \
                 -m conntrack ! --ctstate RELATED,ESTABLISHED,DNAT -j DROP\n",
            );
        }
        for (from, comment, to) in [
            ("INPUT", "kubernetes load balancer firewall", "KUBE-PROXY-FIREWALL"),
            ("INPUT", "kubernetes health check service ports", "KUBE-NODEPORTS"),
            ("INPUT", "kubernetes externally-visible service portals", "KUBE-EXTERNAL-SERVICES"),
            ("FORWARD", "kubernetes load balancer firewall", "KUBE-PROXY-FIREWALL"),
            ("FORWARD", "kubernetes forwarding rules", "KUBE-FORWARD"),
            ("FORWARD", "kubernetes service portals", "KUBE-SERVICES"),
            ("FORWARD", "kubernetes externally-visible service portals", "KUBE-EXTERNAL-SERVICES"),
            ("OUTPUT", "kubernetes load balancer firewall", "KUBE-PROXY-FIREWALL"),
            ("OUTPUT", "kubernetes service portals", "KUBE-SERVICES"),
        ] {
            let new = if to == "KUBE-NODEPORTS" || to == "KUBE-FORWARD" {
                ""
            } else {
                "-m conntrack --ctstate NEW "
            };
            let _ = writeln!(out, "-A {from} {new}-m comment --comment \"{comment}\" -j {to}");
        }
        append_rules(&mut out, "KUBE-NODEPORTS", &self.health);
        append_rules(&mut out, "KUBE-SERVICES", &self.blocked_services);
        append_rules(&mut out, "KUBE-EXTERNAL-SERVICES", &self.blocked_external);
        append_rules(&mut out, "KUBE-PROXY-FIREWALL", &self.firewall);
        // kube-proxy's mode `ipvs` has no such rule, so asymmetric routes work there.
        if !variant.forward_invalid && self.inputs.cluster.mode() != Mode::Ipvs {
            let _ = writeln!(out, "-A KUBE-FORWARD -m conntrack --ctstate INVALID -j DROP");
        }
        let _ = writeln!(
            out,
            "-A KUBE-FORWARD -m comment --comment \"kubernetes forwarding rules\" -m mark --mark {mark}/{mark} -j ACCEPT"
        );
        let _ = writeln!(
            out,
            "-A KUBE-FORWARD -m comment --comment \"kubernetes forwarding conntrack rule\" -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT"
        );
        out.push_str("COMMIT\n");
        let mut proxy_chains = vec!["KUBE-MARK-MASQ", "KUBE-NODEPORTS", "KUBE-POSTROUTING", "KUBE-SERVICES"];
        proxy_chains.extend(self.chains.keys().map(String::as_str));
        declare_table(&mut out, "nat", &proxy_chains);
        for (from, comment, to) in [
            ("PREROUTING", "kubernetes service portals", "KUBE-SERVICES"),
            ("OUTPUT", "kubernetes service portals", "KUBE-SERVICES"),
            ("POSTROUTING", "kubernetes postrouting rules", "KUBE-POSTROUTING"),
        ] {
            let _ = writeln!(out, "-A {from} -m comment --comment \"{comment}\" -j {to}");
        }
        let _ = writeln!(out, "-A KUBE-MARK-MASQ -j MARK --or-mark {mark}");
        let _ = writeln!(out, "-A KUBE-POSTROUTING -m mark ! --mark {mark}/{mark} -j RETURN");
        let _ = writeln!(out, "-A KUBE-POSTROUTING -j MARK --xor-mark {mark}");
        let _ = writeln!(
            out,
            "-A KUBE-POSTROUTING -m comment --comment \"kubernetes service traffic requiring SNAT\" -j MASQUERADE --random-fully"
        );
        append_rules(&mut out, "KUBE-SERVICES", &self.services);
        append_rules(&mut out, "KUBE-NODEPORTS", &self.node_ports);
        for (chain, rules) in &self.chains {
            append_rules(&mut out, chain, rules);
        }
        for to in self.node_port_destinations(localhost) {
            let _ = writeln!(
                out,
                "-A KUBE-SERVICES -m comment --comment \"kubernetes service nodeports; NOTE: this must be the last rule in this chain\" {to} -j KUBE-NODEPORTS"
            );
        }
        out.push_str("COMMIT\n");
        out
    }

    /// Returns the matches for the addresses on which a node port without endpoints is blocked.
    ///
    /// kube-proxy's mode `iptables` blocks the port on all local addresses. Mode `ipvs` blocks it only on the addresses that serve node
    /// ports.
    fn unserved_node_port_destinations(&self) -> Vec<String> {
        if self.inputs.cluster.mode() == Mode::Ipvs {
            self.node_port_destinations(false)
        } else {
            vec!["-m addrtype --dst-type LOCAL".to_owned()]
        }
    }

    fn node_port_destinations(&self, localhost: bool) -> Vec<String> {
        match self.inputs.node.node_port_ips(self.inputs.settings, self.family) {
            None if !localhost => {
                let loopback = if self.family == Family::V4 { "127.0.0.0/8" } else { "::1/128" };
                vec![format!("! -d {loopback} -m addrtype --dst-type LOCAL")]
            }
            None => vec!["-m addrtype --dst-type LOCAL".to_owned()],
            Some(ips) => ips.iter().map(|ip| format!("-d {ip}")).collect(),
        }
    }
}

fn declare_table(out: &mut String, name: &str, chains: &[&str]) {
    let _ = writeln!(out, "*{name}");
    for chain in chains {
        let _ = writeln!(out, ":{chain} - [0:0]");
    }
}

fn append_rules(out: &mut String, chain: &str, rules: &[String]) {
    for rule in rules {
        let _ = writeln!(out, "-A {chain} {rule}");
    }
}

fn host_cidr(ip: IpAddr) -> String {
    IpNet::from(ip).to_string()
}

/// One port of a Service.
struct Port<'a> {
    key: &'a ServiceKey,
    service: &'a ServiceInfo,
    info: &'a PortInfo,
    cluster_ip: IpAddr,
    choice: &'a Choice,
    owners: &'a Owners,
}

impl Port<'_> {
    fn name(&self) -> String {
        if self.info.name.is_empty() {
            self.key.to_string()
        } else {
            format!("{}:{}", self.key, self.info.name)
        }
    }

    fn chain(&self, prefix: &str) -> String {
        format!("KUBE-{prefix}-{}", hash(&format!("{}{}", self.name(), self.info.protocol)))
    }

    fn endpoint_chain(&self, endpoint: EndpointAddress) -> String {
        format!("KUBE-SEP-{}", hash(&format!("{}{}{endpoint}", self.name(), self.info.protocol)))
    }

    fn comment(&self, what: &str) -> String {
        format!("-m comment --comment \"{}{}{what}\"", self.name(), if what.is_empty() { "" } else { " " })
    }

    fn match_port(&self, number: u16) -> String {
        let protocol = self.info.protocol;
        format!("-m {protocol} -p {protocol} --dport {number}")
    }

    fn match_address(&self, ip: IpAddr) -> String {
        let protocol = self.info.protocol;
        format!("-m {protocol} -p {protocol} -d {} --dport {}", host_cidr(ip), self.info.port)
    }

    /// Returns the addresses in `ips` that have the cluster IP's family. An address is omitted if another Service owns this port on it.
    fn owned_addresses(&self, ips: &[IpAddr]) -> Vec<IpAddr> {
        let owns = |ip: &IpAddr| {
            self.owners.owns(self.key, Key::AddressAndPort(*ip, self.info.protocol, self.info.port))
        };
        ips.iter().copied().filter(owns).filter(|ip| Family::of(*ip) == Family::of(self.cluster_ip)).collect()
    }

    /// Adds all rules of the port. The `SVC` chain selects an endpoint in the whole cluster, and the `SVL` chain selects one on this node.
    fn write(&self, collector: &mut RuleCollector<'_>) {
        let (cluster_chain, local_chain) = (self.chain("SVC"), self.chain("SVL"));
        for (chain, endpoints) in [(&cluster_chain, &self.choice.cluster), (&local_chain, &self.choice.local)]
        {
            self.write_endpoint_selection(collector, chain, endpoints);
        }
        let local_only = self.service.internal_local;
        let cluster_ip_chain = match (local_only, self.choice.local.is_empty()) {
            (true, true) => None,
            (true, false) => Some(local_chain.clone()),
            (false, _) => self.choice.any.then(|| cluster_chain.clone()),
        };
        let block_reason = if self.choice.any { "has no local endpoints" } else { "has no endpoints" };
        let verdict = if self.choice.any { "DROP" } else { "REJECT" };
        match &cluster_ip_chain {
            Some(chain) => {
                let comment = self.comment("cluster IP");
                collector
                    .services
                    .push(format!("{comment} {} -j {chain}", self.match_address(self.cluster_ip)));
                self.write_masquerade_rule(collector, chain);
            }
            None => collector.blocked_services.push(format!(
                "{} {} -j {verdict}",
                self.comment(block_reason),
                self.match_address(self.cluster_ip)
            )),
        }
        if from_outside(self.service, self.info) {
            self.write_external_rules(collector, &cluster_chain, &local_chain, (block_reason, verdict));
        }
        if let Some(port) = self.service.health_port {
            let comment = self.comment("health check node port");
            collector.health.push(format!("{comment} -m tcp -p tcp --dport {port} -j ACCEPT"));
        }
    }

    fn write_masquerade_rule(&self, collector: &mut RuleCollector<'_>, chain: &str) {
        let from = if collector.inputs.settings.masquerade_all {
            Some(String::new())
        } else if collector.inputs.cluster.mode() == Mode::Ipvs && collector.pod_matches().is_empty() {
            Some("-m addrtype --src-type LOCAL ".to_owned())
        } else {
            collector.non_pod_match().map(|from| format!("{from} "))
        };
        if let Some(from) = from {
            let rule = format!(
                "{} {} {from}-j KUBE-MARK-MASQ",
                self.comment("cluster IP"),
                self.match_address(self.cluster_ip)
            );
            collector.chains.entry(chain.to_owned()).or_default().insert(0, rule);
        }
    }

    fn write_endpoint_selection(
        &self,
        collector: &mut RuleCollector<'_>,
        chain: &str,
        endpoints: &[EndpointAddress],
    ) {
        let seconds = self.service.affinity;
        for endpoint in endpoints.iter().filter(|_| seconds.is_some()) {
            let (to, seconds) = (self.endpoint_chain(*endpoint), seconds.unwrap_or_default());
            let comment = self.comment(&format!("-> {endpoint}"));
            collector.add(
                chain,
                format!("{comment} -m recent --name {to} --rcheck --seconds {seconds} --reap -j {to}"),
            );
        }
        let scheduler = collector.inputs.cluster.scheduler(self.key);
        let mut endpoints = endpoints.to_vec();
        scheduler.rotate(&mut endpoints, collector.inputs.cluster.salt(self.key));
        for (i, endpoint) in endpoints.iter().enumerate() {
            let (to, comment) = (self.endpoint_chain(*endpoint), self.comment(&format!("-> {endpoint}")));
            let remaining = u32::try_from(endpoints.len() - i).unwrap_or(u32::MAX);
            let selector = match scheduler {
                _ if remaining == 1 => String::new(),
                Scheduler::RoundRobin => format!("-m statistic --mode nth --every {remaining} --packet 0 "),
                Scheduler::Random | Scheduler::SourceHash => {
                    format!("-m statistic --mode random --probability {:.10} ", 1.0 / f64::from(remaining))
                }
            };
            collector.add(chain, format!("{comment} {selector}-j {to}"));
            self.write_endpoint_chain(collector, *endpoint);
        }
    }

    fn write_endpoint_chain(&self, collector: &mut RuleCollector<'_>, endpoint: EndpointAddress) {
        let chain = self.endpoint_chain(endpoint);
        if collector.chains.contains_key(&chain) {
            return;
        }
        let comment = self.comment("");
        collector.add(&chain, format!("{comment} -s {} -j KUBE-MARK-MASQ", host_cidr(endpoint.ip)));
        let recent = if self.service.affinity.is_some() {
            format!("-m recent --name {chain} --set ")
        } else {
            String::new()
        };
        let protocol = self.info.protocol;
        collector.add(
            &chain,
            format!("{comment} {recent}-m {protocol} -p {protocol} -j DNAT --to-destination {endpoint}"),
        );
    }

    fn write_external_rules(
        &self,
        collector: &mut RuleCollector<'_>,
        cluster_chain: &str,
        local_chain: &str,
        (block_reason, verdict): (&str, &str),
    ) {
        let external_chain = self.chain("EXT");
        let local = self.service.external_local;
        let is_blocked = !self.choice.any || (local && self.choice.local.is_empty());
        let (external, vips) =
            (self.owned_addresses(&self.service.external_ips), self.owned_addresses(&self.service.vips));
        if self.choice.any {
            self.write_external_chain(collector, &external_chain, cluster_chain, local_chain);
            for ip in &external {
                collector.services.push(format!(
                    "{} {} -j {external_chain}",
                    self.comment("external IP"),
                    self.match_address(*ip)
                ));
            }
            let load_balancer_target = self.write_source_range_rules(collector, &vips, &external_chain);
            for ip in &vips {
                let comment = self.comment("loadbalancer IP");
                collector
                    .services
                    .push(format!("{comment} {} -j {load_balancer_target}", self.match_address(*ip)));
            }
            if let Some(port) = self.info.node_port {
                collector.node_ports.push(format!(
                    "{} {} -j {external_chain}",
                    self.comment(""),
                    self.match_port(port)
                ));
            }
        }
        if is_blocked {
            for ip in external.iter().chain(&vips) {
                let rule = format!("{} {} -j {verdict}", self.comment(block_reason), self.match_address(*ip));
                collector.blocked_external.push(rule);
            }
            if let Some(port) = self.info.node_port {
                for address in collector.unserved_node_port_destinations() {
                    let rule = format!(
                        "{} {address} {} -j {verdict}",
                        self.comment(block_reason),
                        self.match_port(port)
                    );
                    collector.blocked_external.push(rule);
                }
            }
        }
    }

    fn write_external_chain(
        &self,
        collector: &mut RuleCollector<'_>,
        external_chain: &str,
        cluster_chain: &str,
        local_chain: &str,
    ) {
        let external_comment =
            |what: &str| format!("-m comment --comment \"{what} for {} external destinations\"", self.name());
        if !self.service.external_local {
            collector
                .add(external_chain, format!("{} -j KUBE-MARK-MASQ", external_comment("masquerade traffic")));
            collector.add(external_chain, format!("-j {cluster_chain}"));
            return;
        }
        // IPVS has one list of endpoints for all clients of a frontend.
        let internal_chain =
            if collector.inputs.cluster.mode() == Mode::Ipvs { local_chain } else { cluster_chain };
        for pods in collector.pod_matches() {
            collector.add(
                external_chain,
                format!("{} {pods} -j {internal_chain}", external_comment("pod traffic")),
            );
        }
        let from_node = "-m addrtype --src-type LOCAL";
        collector.add(
            external_chain,
            format!("{} {from_node} -j KUBE-MARK-MASQ", external_comment("masquerade LOCAL traffic")),
        );
        collector.add(
            external_chain,
            format!("{} {from_node} -j {internal_chain}", external_comment("route LOCAL traffic")),
        );
        if !self.choice.local.is_empty() {
            collector.add(external_chain, format!("-j {local_chain}"));
        }
    }

    /// Adds the rules for `loadBalancerSourceRanges`, if any, and returns the chain to which traffic to a load balancer address jumps.
    fn write_source_range_rules(
        &self,
        collector: &mut RuleCollector<'_>,
        vips: &[IpAddr],
        external_chain: &str,
    ) -> String {
        let family = Family::of(self.cluster_ip);
        let nets: Vec<_> =
            self.service.source_ranges.iter().filter(|net| Family::of(net.addr()) == family).collect();
        if vips.is_empty() || nets.is_empty() || nets.iter().any(|net| net.prefix_len() == 0) {
            return external_chain.to_owned();
        }
        let chain = self.chain("FW");
        let comment = self.comment("loadbalancer IP");
        let mut allows_node = false;
        for net in nets {
            collector.add(&chain, format!("{comment} -s {net} -j {external_chain}"));
            allows_node |= collector.inputs.node.info.primary(family).is_some_and(|ip| net.contains(&ip));
        }
        for ip in vips.iter().filter(|_| allows_node) {
            collector.add(&chain, format!("{comment} -s {} -j {external_chain}", host_cidr(*ip)));
        }
        let dropped = format!("other traffic to {} will be dropped by KUBE-PROXY-FIREWALL", self.name());
        collector.add(&chain, format!("-m comment --comment \"{dropped}\""));
        for ip in vips {
            let comment = self.comment(&format!("traffic not accepted by {chain}"));
            collector.firewall.push(format!("{comment} {} -j DROP", self.match_address(*ip)));
        }
        chain
    }
}
