//! Decides what to remove from one iptables table, and whether the table acts as a firewall. No I/O.

use std::{
    collections::{BTreeMap, HashSet},
    net::SocketAddr,
};

use super::matches::Match;
use crate::{
    endpoint::Protocol,
    iptables::{self, is_built_in, is_proxy_chain},
};

pub(super) const KUBE_FORWARD: &str = "KUBE-FORWARD";
pub(super) const KUBE_NODEPORTS: &str = "KUBE-NODEPORTS";
pub(super) const KUBE_MARK_MASQ: &str = "KUBE-MARK-MASQ";
/// This chain of ufw ends with `DROP`, but first returns every packet that is addressed to the node.
const UFW_NOT_LOCAL: &str = "ufw-not-local";
/// The targets that cannot ban a client.
pub(super) const HARMLESS_TARGETS: [&str; 4] = ["ACCEPT", "LOG", "NFLOG", "RETURN"];
/// The options of iptables that select neither an address nor a port.
const GENERAL_OPTIONS: [&str; 9] =
    ["-m", "-p", "-i", "--comment", "--state", "--ctstate", "--tcp-flags", "--limit", "--limit-burst"];

/// Whether a chain belongs to kube-proxy or the kubelet, and so is not part of the node's firewall.
pub(super) fn is_kubernetes_chain(chain: &str) -> bool {
    is_proxy_chain(chain) || chain == "KUBE-FIREWALL"
}

/// A rule that has a target; `id` identifies it for deletion.
#[derive(Debug, Clone, Default)]
pub(super) struct Jump<Id> {
    pub(super) chain: String,
    pub(super) target: String,
    pub(super) is_unconditional: bool,
    /// Whether the rule's conditions select neither an address nor a port, so that the rule cannot be a ban.
    pub(super) is_general: bool,
    /// The matches that can exclude a Service.
    pub(super) matches: Vec<Match>,
    /// The rule's position in its chain, counted from 1.
    pub(super) number: usize,
    pub(super) id: Id,
}

impl<Id> Jump<Id> {
    /// Whether the rule can match a packet to this destination. An interface whose name has one of the `internal` prefixes does not count.
    pub(super) fn can_match(&self, protocol: Protocol, to: SocketAddr, internal: &[String]) -> bool {
        !self.matches.iter().any(|test| test.excludes(protocol, to.ip(), to.port(), internal))
    }
}

/// The part of a table that was read.
#[derive(Debug, Default)]
pub(super) struct Inventory<Id> {
    pub(super) chains: Vec<String>,
    pub(super) jumps: Vec<Jump<Id>>,
    /// The built-in chains whose policy is `DROP`.
    pub(super) chains_with_drop_policy: Vec<String>,
}

/// The steps that remove kube-proxy's chains from a table. The fields are in the order in which the steps must run.
#[derive(Debug)]
pub(super) struct Removal<'a, Id> {
    /// The jumps to delete from the built-in chains.
    pub(super) delete_jumps: Vec<&'a Jump<Id>>,
    pub(super) flush: Vec<&'a str>,
    pub(super) delete: Vec<&'a str>,
}

impl Inventory<String> {
    /// The tables in the output of `iptables-save`. The ID of a rule is its text.
    pub(super) fn parse(saved: &str) -> BTreeMap<String, Self> {
        let policies = saved.lines().filter_map(|line| line.strip_prefix(':')?.split_once(" DROP "));
        let chains_with_drop_policy: Vec<String> = policies.map(|(chain, _)| chain.to_owned()).collect();
        let mut tables = BTreeMap::new();
        for (table, chains) in iptables::parse(saved) {
            let mut inventory =
                Self { chains_with_drop_policy: chains_with_drop_policy.clone(), ..Self::default() };
            for (chain, rules) in chains {
                inventory
                    .jumps
                    .extend((1..).zip(rules).filter_map(|(number, rule)| Jump::parse(&chain, number, rule)));
                inventory.chains.push(chain);
            }
            tables.insert(table, inventory);
        }
        tables
    }
}

impl Jump<String> {
    fn parse(chain: &str, number: usize, rule: String) -> Option<Self> {
        let matches: Vec<&str> =
            iptables::words(&rule).take_while(|word| !matches!(*word, "-j" | "-g")).collect();
        let is_unconditional = matches!(matches[..], [] | ["-m", "comment", "--comment"]);
        let is_general = matches.iter().all(|word| !word.starts_with('-') || GENERAL_OPTIONS.contains(word));
        let target = iptables::target(&rule)?.to_owned();
        Some(Self {
            chain: chain.to_owned(),
            target,
            is_unconditional,
            is_general,
            matches: Match::of_words(&matches),
            number,
            id: rule,
        })
    }
}

impl<Id> Inventory<Id> {
    pub(super) fn rules_of(&self, chain: &str) -> impl Iterator<Item = &Jump<Id>> {
        self.jumps.iter().filter(move |jump| jump.chain == chain)
    }

    /// The rules outside kube-proxy's chains.
    pub(super) fn foreign_jumps(&self) -> impl Iterator<Item = &Jump<Id>> {
        self.jumps.iter().filter(|jump| !is_proxy_chain(&jump.chain))
    }

    pub(super) fn has_jump(&self, chain: &str, target: &str) -> bool {
        self.rules_of(chain).any(|jump| jump.target == target)
    }

    /// Whether a chain drops packets by default. The kernel rejects loops of jumps, so the recursion ends.
    pub(super) fn drops(&self, chain: &str) -> bool {
        matches!(chain, "DROP" | "REJECT")
            || self.chains_with_drop_policy.iter().any(|name| name == chain)
            || self.rules_of(chain).any(|jump| self.drops_all(jump))
    }

    /// Whether a rule drops the packets that reach it, or sends them all to a chain that drops packets by default.
    fn drops_all(&self, jump: &Jump<Id>) -> bool {
        jump.is_unconditional && jump.target != UFW_NOT_LOCAL && self.drops(&jump.target)
    }

    /// Whether a rule, or a chain that it leads to, may drop the packets of particular clients or ports.
    fn may_ban(&self, jump: &Jump<Id>) -> bool {
        (!jump.is_general && !HARMLESS_TARGETS.contains(&jump.target.as_str()))
            || self.rules_of(&jump.target).any(|jump| self.may_ban(jump))
    }

    /// Returns the first of the rules with which `chain` drops the packets that nothing has accepted. There can be several, such as one for
    /// each protocol. No ban follows the returned rule, and neither does a jump to a chain that does not drop by default.
    pub(super) fn first_default_drop(&self, chain: &str) -> Option<&Jump<Id>> {
        let mut first = None;
        for jump in self.rules_of(chain) {
            if self.drops(&jump.target) && !self.may_ban(jump) {
                first.get_or_insert(jump);
            } else if !HARMLESS_TARGETS.contains(&jump.target.as_str()) {
                first = None;
            }
            // Packets continue after a chain that returns some of them, such as a rate limit.
            if self.drops_all(jump) && !self.has_jump(&jump.target, "RETURN") {
                break;
            }
        }
        first.filter(|_| self.drops(chain))
    }

    /// Whether `chain` has a jump to `target`, but drops packets before it.
    pub(super) fn drops_before(&self, chain: &str, target: &str) -> bool {
        let mut earlier = self.rules_of(chain).take_while(|jump| jump.target != target);
        let leads_to_drop =
            |jump: &Jump<Id>| jump.is_general && self.rules_of(&jump.target).any(|jump| self.drops_all(jump));
        self.has_jump(chain, target) && earlier.any(|jump| self.drops_all(jump) || leads_to_drop(jump))
    }

    /// Returns a NAT rule of `chain` that acts on packets before the jump to `KUBE-SERVICES`, if there is such a rule.
    pub(super) fn rule_before_services(&self, chain: &str) -> Option<&Jump<Id>> {
        let position = self.rules_of(chain).position(|jump| jump.target == "KUBE-SERVICES")?;
        self.rules_of(chain)
            .take(position)
            .find(|jump| jump.target == "RETURN" || self.affects_routing(&jump.target))
    }

    fn affects_routing(&self, target: &str) -> bool {
        matches!(target, "ACCEPT" | "DNAT" | "REDIRECT" | "MARK")
            || self.rules_of(target).any(|jump| self.affects_routing(&jump.target))
    }

    /// Plans the removal of kube-proxy's chains from `table`. These chains stay:
    ///
    /// - `KUBE-MARK-MASQ` stays if another program jumps to it.
    /// - The chains in `kept` stay in the table `filter`. The position of the jump to such a chain decides which of the firewall's rules
    ///   apply to Services.
    pub(super) fn removal(&self, table: &str, kept: &[&str]) -> Removal<'_, Id> {
        let (hooks, foreign): (Vec<_>, Vec<_>) =
            self.foreign_jumps().partition(|jump| is_built_in(&jump.chain) && jump.target != KUBE_MARK_MASQ);
        let in_use: HashSet<&str> = foreign.iter().map(|jump| jump.target.as_str()).collect();
        let is_removed = |chain: &str| match chain {
            KUBE_MARK_MASQ => !in_use.contains(chain),
            _ if table == "filter" && kept.contains(&chain) => false,
            _ => is_proxy_chain(chain),
        };
        let flush: Vec<&str> =
            self.chains.iter().map(String::as_str).filter(|chain| is_removed(chain)).collect();
        Removal {
            delete_jumps: hooks.into_iter().filter(|jump| is_removed(&jump.target)).collect(),
            delete: flush.iter().copied().filter(|chain| !in_use.contains(chain)).collect(),
            flush,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[rstest::rstest]
    #[case::open(":FORWARD ACCEPT [0:0]\n:INPUT DROP [0:0]", false)]
    #[case::policy(":FORWARD DROP [0:0]", true)]
    #[case::before_a_plugin(
        "-A FORWARD -j REJECT --reject-with icmp-host-prohibited\n-A FORWARD -j FLANNEL-FWD",
        true
    )]
    #[case::nested("-A FORWARD -j zone\n-A zone -j LOG\n-A zone -j DROP", true)]
    #[case::comment("-A FORWARD -m comment --comment \"all the rest\" -j DROP", true)]
    #[case::quote_in_a_comment(r#"-A FORWARD -m comment --comment "a\" -j ACCEPT" -j DROP"#, true)]
    #[case::option_as_a_comment("-A FORWARD -m comment --comment -j -j DROP", true)]
    #[case::ban("-A FORWARD -s 192.0.2.2/32 -m comment --comment ban -j DROP", false)]
    #[case::ufw("-A FORWARD -j ufw-not-local\n-A ufw-not-local -j DROP", false)]
    #[case::one_interface("-A FORWARD -i cali+ -j pods\n-A pods -j DROP", false)]
    fn drops_detects_a_chain_that_drops_packets_by_default(#[case] rules: &str, #[case] drops: bool) {
        let filter = &Inventory::parse(&format!("*filter\n{rules}\nCOMMIT\n"))["filter"];
        assert_eq!(filter.drops("FORWARD"), drops);
    }

    #[rstest::rstest]
    #[case::open("-A INPUT -i eth1 -j DROP", None)]
    #[case::ban_of_a_port("-A INPUT -p tcp -m tcp --dport 30078 -j DROP\n-A INPUT -j DROP", Some(2))]
    #[case::each_protocol("-A INPUT -p tcp -j REJECT\n-A INPUT -j LOG\n-A INPUT -j REJECT", Some(1))]
    #[case::ban_in_a_zone("-A zone -s 192.0.2.2/32 -j DROP\n-A zone -j DROP\n-A INPUT -j zone", None)]
    #[case::unreachable_ban("-A INPUT -j DROP\n-A INPUT -s 192.0.2.2/32 -j DROP", Some(1))]
    #[case::ban_after_a_rate_limit(
        "-A rate -m limit --limit 9/sec -j RETURN\n-A rate -j DROP\n-A INPUT -j rate\n-A INPUT -s 192.0.2.2/32 -j DROP",
        None
    )]
    fn the_first_default_drop_follows_every_ban(#[case] rules: &str, #[case] number: Option<usize>) {
        let filter = &Inventory::parse(&format!("*filter\n{rules}\nCOMMIT\n"))["filter"];
        assert_eq!(filter.first_default_drop("INPUT").map(|jump| jump.number), number);
    }

    #[test]
    fn removal_keeps_chains_that_other_programs_own_or_use() {
        let jumps = [
            ("FORWARD", "KUBE-FORWARD"),
            ("OUTPUT", "KUBE-SERVICES"),
            ("OUTPUT", "KUBE-FIREWALL"),
            ("CNI-DN-1", "KUBE-MARK-MASQ"),
            ("CUSTOM", "KUBE-SVC-A"),
        ];
        let inventory = Inventory {
            chains: jumps.map(|(_, target)| target.to_owned()).into(),
            jumps: jumps
                .map(|(chain, target)| Jump {
                    chain: chain.into(),
                    target: target.into(),
                    ..Jump::<()>::default()
                })
                .into(),
            chains_with_drop_policy: Vec::new(),
        };
        let removal = inventory.removal("filter", &[KUBE_FORWARD]);
        assert_eq!(removal.flush, ["KUBE-SERVICES", "KUBE-SVC-A"]);
        assert_eq!((removal.delete, removal.delete_jumps.len()), (vec!["KUBE-SERVICES"], 1));
        assert_eq!(inventory.removal("filter", &[]).delete, ["KUBE-FORWARD", "KUBE-SERVICES"]);
    }
}
