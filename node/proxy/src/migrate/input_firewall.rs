//! Finds the rules of the input hook that can drop a Service's traffic. IPVS traffic passes that hook, and this proxy's does not.

use std::{
    io,
    net::{IpAddr, SocketAddr},
};

use service_api::address::Family;
use service_netlink::socket::SocketError;

use super::{
    firewall::read_legacy,
    has_nftables,
    ipvs::Interface,
    netlink::{self, VERDICT_MAP},
    plan::{HARMLESS_TARGETS, Jump, is_kubernetes_chain},
};
use crate::{
    config::LocalTraffic,
    endpoint::{Protocol, ServiceKey},
    iptables::Tool,
    sync::PlanInputs,
};

/// The search ends once it has found this many rules.
const MAX_RULES: usize = 5;
/// The targets that drop packets, or leave the decision to something that is not read.
const DROPPING_TARGETS: [&str; 4] = ["DROP", "REJECT", "NFQUEUE", VERDICT_MAP];

/// An address and port of a Service.
type Frontend<'a> = (&'a ServiceKey, Protocol, SocketAddr);

/// Describes the first rules and policies that can drop a Service's traffic.
pub(super) async fn matching_rules(families: &[Family], inputs: PlanInputs<'_>) -> Vec<String> {
    // Traffic from the node and its pods does not count: no port opens for it, and network policies also apply to it when it is forwarded.
    let mut internal = vec!["lo\0".to_owned(), "cali".to_owned()];
    match &inputs.settings.local_traffic {
        LocalTraffic::Bridge(name) => internal.push(format!("{name}\0")),
        LocalTraffic::InterfacePrefix(prefix) => internal.push(prefix.clone()),
        _ => {}
    }
    let (frontends, mut search) = (frontends(inputs), Search { internal, found: Vec::new() });
    for &family in families {
        let frontends: Vec<_> =
            frontends.iter().copied().filter(|(.., to)| Family::of(to.ip()) == family).collect();
        let nft = if has_nftables() { search.in_nftables(family, &frontends) } else { Ok(()) };
        let mut results = vec![nft.map_err(io::Error::other)];
        for table in ["filter", "mangle", "security"] {
            results.push(search.in_legacy_table(family, table, &frontends).await);
        }
        // Missing programs are the subject of the check `legacy-iptables`.
        let error =
            results.into_iter().filter_map(Result::err).find(|error| error.kind() != io::ErrorKind::NotFound);
        search.report(error.map(|error| format!("rules that cannot be read ({error})")), &frontends);
    }
    search.found
}

/// The frontends of all Services. The node ports come first, because they make the best examples.
fn frontends(inputs: PlanInputs<'_>) -> Vec<Frontend<'_>> {
    let node_ips = Interface::read().unwrap_or_default().node_ips;
    let (mut node_ports, mut others) = (Vec::new(), Vec::new());
    for (key, service) in inputs.cluster.services() {
        let is_served = |ip: &&IpAddr| !ip.is_loopback() && service.cluster_ip(Family::of(**ip)).is_some();
        for port in &service.ports {
            let frontend = |ip: &IpAddr, number| (key, port.protocol, SocketAddr::new(*ip, number));
            node_ports.extend(
                node_ips.iter().filter(is_served).filter_map(|ip| Some(frontend(ip, port.node_port?))),
            );
            let ips = service.vips.iter().chain(&service.external_ips).chain(&service.cluster_ips);
            others.extend(ips.filter(is_served).map(|ip| frontend(ip, port.port)));
        }
    }
    [node_ports, others]
        .into_iter()
        .flat_map(|mut frontends| {
            frontends.sort_by_key(|(key, ..)| *key);
            frontends
        })
        .collect()
}

struct Search {
    /// The prefixes of the interfaces whose traffic does not count.
    internal: Vec<String>,
    found: Vec<String>,
}

impl Search {
    fn in_nftables(&mut self, family: Family, frontends: &[Frontend<'_>]) -> Result<(), SocketError> {
        for chain in netlink::input_chains(family)? {
            let place =
                |name: &str| format!("the chain {} {} {}", chain.family, chain.table, name.escape_debug());
            let describe = |rule: &Jump<u64>| format!("{} (handle {})", place(&rule.chain), rule.id);
            self.follow(
                &chain.name,
                frontends,
                &|name| netlink::read_chain(chain.number, &chain.table, name),
                &describe,
            )?;
            self.report(chain.drops.then(|| format!("the policy of {}", place(&chain.name))), frontends);
        }
        Ok(())
    }

    async fn in_legacy_table(
        &mut self,
        family: Family,
        table: &str,
        frontends: &[Frontend<'_>],
    ) -> io::Result<()> {
        let (rules, tool) =
            (read_legacy(family, table).await?.unwrap_or_default(), Tool::legacy(family).name());
        let place = |name: &str| format!("the chain {} of {tool} -t {table}", name.escape_debug());
        let describe = |rule: &Jump<String>| format!("{} ({:?})", place(&rule.chain), rule.id);
        self.follow("INPUT", frontends, &|name| Ok(rules.rules_of(name).cloned().collect()), &describe)?;
        let drops = rules.chains_with_drop_policy.iter().any(|chain| chain == "INPUT");
        self.report(drops.then(|| format!("the policy of {}", place("INPUT"))), frontends);
        Ok(())
    }

    /// Follows the traffic to `frontends` through a chain. The kernel rejects loops of jumps, so the recursion ends.
    fn follow<Id>(
        &mut self,
        chain: &str,
        frontends: &[Frontend<'_>],
        read: &impl Fn(&str) -> Result<Vec<Jump<Id>>, SocketError>,
        describe: &impl Fn(&Jump<Id>) -> String,
    ) -> Result<(), SocketError> {
        if frontends.is_empty() || is_kubernetes_chain(chain) {
            return Ok(());
        }
        for rule in read(chain)?.iter().filter(|rule| !HARMLESS_TARGETS.contains(&rule.target.as_str())) {
            if self.found.len() == MAX_RULES {
                break;
            }
            let mut matching = frontends.to_vec();
            matching.retain(|(_, protocol, to)| rule.can_match(*protocol, *to, &self.internal));
            if DROPPING_TARGETS.contains(&rule.target.as_str()) {
                self.report(Some(format!("rule {} of {}", rule.number, describe(rule))), &matching);
            } else {
                self.follow(&rule.target, &matching, read, describe)?;
            }
        }
        Ok(())
    }

    fn report(&mut self, rule: Option<String>, frontends: &[Frontend<'_>]) {
        if let Some((rule, (key, protocol, to))) = rule.zip(frontends.first())
            && self.found.len() < MAX_RULES
        {
            self.found.push(format!("{rule} can drop traffic to {to}/{protocol} of {key}"));
        }
    }
}
