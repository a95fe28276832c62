//! Decides what to remove from one iptables table, whether it is a firewall, and where its rules serve node ports. Pure.

use std::{
    collections::{BTreeMap, HashSet},
    net::{IpAddr, Ipv4Addr},
};

use crate::iptables::{self, is_built_in, is_proxy_chain};

pub(super) const KUBE_FORWARD: &str = "KUBE-FORWARD";
pub(super) const KUBE_MARK_MASQ: &str = "KUBE-MARK-MASQ";

/// A rule that has a target; `id` identifies it for deletion.
#[derive(Debug, Default)]
pub(super) struct Jump<Id> {
    pub(super) chain: String,
    pub(super) target: String,
    /// Whether it matches the conntrack state `DNAT`.
    pub(super) matches_translated: bool,
    pub(super) id: Id,
}

/// The part of a table that was read.
#[derive(Debug, Default)]
pub(super) struct Inventory<Id> {
    pub(super) chains: Vec<String>,
    pub(super) jumps: Vec<Jump<Id>>,
    /// The built-in chains whose policy is `DROP`.
    pub(super) dropping: Vec<String>,
}

/// Steps, in the order in which they must run.
#[derive(Debug)]
pub(super) struct Removal<'a, Id> {
    pub(super) unhook: Vec<&'a Jump<Id>>,
    pub(super) flush: Vec<&'a str>,
    pub(super) delete: Vec<&'a str>,
}

impl Inventory<String> {
    /// The tables in the output of `iptables-save`. The ID of a rule is its text.
    pub(super) fn parse(saved: &str) -> BTreeMap<String, Self> {
        let policies = saved.lines().filter_map(|line| line.strip_prefix(':')?.split_once(" DROP "));
        let dropping: Vec<String> = policies.map(|(chain, _)| chain.to_owned()).collect();
        let mut tables = BTreeMap::new();
        for (table, chains) in iptables::parse(saved) {
            let mut inventory = Self { dropping: dropping.clone(), ..Self::default() };
            for (chain, rules) in chains {
                inventory.jumps.extend(rules.into_iter().filter_map(|rule| Jump::parse(&chain, rule)));
                inventory.chains.push(chain);
            }
            tables.insert(table, inventory);
        }
        tables
    }
}

impl Jump<String> {
    fn parse(chain: &str, rule: String) -> Option<Self> {
        let states = rule.split(' ').skip_while(|word| *word != "--ctstate").nth(1);
        Some(Self {
            chain: chain.to_owned(),
            target: iptables::target(&rule)?.to_owned(),
            matches_translated: states.is_some_and(|states| states.contains("DNAT")),
            id: rule,
        })
    }
}

impl<Id> Inventory<Id> {
    fn rules_of(&self, chain: &str) -> impl DoubleEndedIterator<Item = &Jump<Id>> {
        self.jumps.iter().filter(move |jump| jump.chain == chain)
    }

    /// The rules outside kube-proxy's chains.
    pub(super) fn foreign_jumps(&self) -> impl Iterator<Item = &Jump<Id>> {
        self.jumps.iter().filter(|jump| !is_proxy_chain(&jump.chain))
    }

    pub(super) fn has_jump(&self, chain: &str, target: &str) -> bool {
        self.rules_of(chain).any(|jump| jump.target == target)
    }

    /// Whether a firewall drops packets in a built-in chain. Any of its rules counts, because network plugins append theirs.
    pub(super) fn drops(&self, chain: &str) -> bool {
        self.dropping.iter().any(|name| name == chain)
            || self.rules_of(chain).any(|jump| self.ends_in_drop(&jump.target))
    }

    /// Whether Service traffic may depend on `KUBE-FORWARD`. A chain such as `DOCKER-USER` can drop it before its last rule.
    pub(super) fn filters_forwarding(&self) -> bool {
        let hooks = self.rules_of("FORWARD").filter(|hook| !is_kubernetes_chain(&hook.target));
        let mut rules = hooks.flat_map(|hook| self.rules_of(&hook.target));
        self.drops("FORWARD") || rules.any(|rule| matches!(rule.target.as_str(), "DROP" | "REJECT"))
    }

    /// The kernel rejects loops of jumps, so the recursion ends.
    fn ends_in_drop(&self, target: &str) -> bool {
        match target {
            "DROP" | "REJECT" => true,
            chain if is_kubernetes_chain(chain) => false,
            chain => self.rules_of(chain).next_back().is_some_and(|last| self.ends_in_drop(&last.target)),
        }
    }

    /// Whether `FORWARD` accepts translated connections before any rule could drop them.
    pub(super) fn forwards_translated(&self) -> bool {
        self.rules_of("FORWARD")
            .take_while(|jump| !self.ends_in_drop(&jump.target))
            .any(|jump| jump.matches_translated && jump.target == "ACCEPT")
    }

    pub(super) fn needs_forward_chain(&self, rewrite: bool) -> bool {
        let accepting = self.rules_of(KUBE_FORWARD).filter(|jump| jump.target == "ACCEPT").count();
        let is_complete = self.has_jump("FORWARD", KUBE_FORWARD) && accepting == 2;
        self.filters_forwarding() && (rewrite || !is_complete)
    }

    /// Keeps two chains that name no Service while the node depends on them: `KUBE-MARK-MASQ` if another program jumps to
    /// it, and during a takeover `KUBE-FORWARD` if the firewall would block Service traffic without it.
    pub(super) fn removal(&self, takeover: bool) -> Removal<'_, Id> {
        let (hooks, foreign): (Vec<_>, Vec<_>) =
            self.foreign_jumps().partition(|jump| is_built_in(&jump.chain) && jump.target != KUBE_MARK_MASQ);
        let in_use: HashSet<&str> = foreign.iter().map(|jump| jump.target.as_str()).collect();
        let goes = |chain: &str| match chain {
            KUBE_MARK_MASQ => !in_use.contains(chain),
            KUBE_FORWARD => !(takeover && self.filters_forwarding()),
            _ => is_proxy_chain(chain),
        };
        let flush: Vec<&str> = self.chains.iter().map(String::as_str).filter(|chain| goes(chain)).collect();
        Removal {
            unhook: hooks.into_iter().filter(|jump| goes(&jump.target)).collect(),
            delete: flush.iter().copied().filter(|chain| !in_use.contains(chain)).collect(),
            flush,
        }
    }
}

/// The chains of kube-proxy and the kubelet drop packets, but are not a firewall.
fn is_kubernetes_chain(chain: &str) -> bool {
    is_proxy_chain(chain) || chain == "KUBE-FIREWALL"
}

/// What a jump to `KUBE-NODEPORTS` matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Destination {
    AnyLocal { loopback: bool },
    Address(IpAddr),
}

impl Destination {
    pub(super) fn covers(self, ip: IpAddr) -> bool {
        match (self, ip) {
            (Self::Address(address), _) => address == ip,
            (Self::AnyLocal { loopback }, IpAddr::V4(ip)) => loopback || ip != Ipv4Addr::LOCALHOST,
            (Self::AnyLocal { .. }, IpAddr::V6(ip)) => !ip.is_loopback() && !ip.is_unicast_link_local(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[rstest::rstest]
    #[case::open(":FORWARD ACCEPT [0:0]\n:INPUT DROP [0:0]", false, false)]
    #[case::policy(":FORWARD DROP [0:0]", true, false)]
    #[case::before_a_plugin("-A FORWARD -j REJECT\n-A FORWARD -j FLANNEL-FWD", true, false)]
    #[case::nested("-A FORWARD -j zone\n-A zone -j LOG\n-A zone -j DROP", true, false)]
    #[case::before_a_return("-A FORWARD -j zone\n-A zone -i eth0 -j DROP\n-A zone -j RETURN", true, false)]
    #[case::kube_proxy("-A FORWARD -j KUBE-SERVICES\n-A KUBE-SERVICES -j REJECT", false, false)]
    #[case::remedy("-A FORWARD -m conntrack --ctstate DNAT -j ACCEPT\n-A FORWARD -j DROP", true, true)]
    #[case::too_late("-A FORWARD -j DROP\n-A FORWARD -m conntrack --ctstate DNAT -j ACCEPT", true, false)]
    fn a_firewall_is_recognized(#[case] rules: &str, #[case] drops: bool, #[case] forwards: bool) {
        let filter = &Inventory::parse(&format!("*filter\n{rules}\nCOMMIT\n"))["filter"];
        assert_eq!((filter.filters_forwarding(), filter.forwards_translated()), (drops, forwards));
    }

    #[test]
    fn chains_that_others_own_or_need_stay() {
        let jumps = [
            ("FORWARD", "KUBE-FORWARD"),
            ("FORWARD", "REJECT"),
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
            dropping: Vec::new(),
        };
        let removal = inventory.removal(true);
        assert_eq!(removal.flush, ["KUBE-SERVICES", "KUBE-SVC-A"]);
        assert_eq!((removal.delete, removal.unhook.len()), (vec!["KUBE-SERVICES"], 1));
        assert_eq!(inventory.removal(false).delete, ["KUBE-FORWARD", "KUBE-SERVICES"]);
    }
}
