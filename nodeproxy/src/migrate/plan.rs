//! Decides what to remove from one iptables table, and where its rules serve node ports. Pure.

use std::{
    collections::HashSet,
    net::{IpAddr, Ipv4Addr},
};

use crate::iptables::{is_built_in, is_proxy_chain};

/// Whether a chain belongs to kube-proxy's mode `iptables` or `ipvs`.
pub(super) fn is_removable(chain: &str) -> bool {
    const OF_IPVS: [&str; 5] = [
        "KUBE-NODE-PORT",
        "KUBE-LOAD-BALANCER",
        "KUBE-SOURCE-RANGES-FIREWALL",
        "KUBE-IPVS-FILTER",
        "KUBE-IPVS-OUT-FILTER",
    ];
    is_proxy_chain(chain) || OF_IPVS.contains(&chain)
}

/// A rule outside kube-proxy's chains; `id` identifies it for deletion.
#[derive(Debug)]
pub(super) struct Jump<Id> {
    pub(super) chain: String,
    pub(super) target: String,
    pub(super) id: Id,
}

/// What a table holds.
#[derive(Debug, Default)]
pub(super) struct Inventory<Id> {
    pub(super) chains: Vec<String>,
    pub(super) jumps: Vec<Jump<Id>>,
    pub(super) forward_policy_drops: bool,
}

/// Steps, in the order in which they must run.
#[derive(Debug)]
pub(super) struct Removal<'a, Id> {
    pub(super) unhook: Vec<&'a Jump<Id>>,
    pub(super) flush: Vec<&'a str>,
    pub(super) delete: Vec<&'a str>,
}

/// What a removal did and found.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub(super) deleted: usize,
    pub(super) blocks_forwarding: bool,
}

impl<Id> Inventory<Id> {
    pub(super) fn blocks_forwarding(&self) -> bool {
        let last = self.jumps.iter().rfind(|jump| jump.chain == "FORWARD");
        self.forward_policy_drops
            || last.is_some_and(|jump| matches!(jump.target.as_str(), "DROP" | "REJECT"))
    }

    /// Keeps two chains that name no Service while the node depends on them: `KUBE-MARK-MASQ` if another program jumps to
    /// it, and during a takeover `KUBE-FORWARD` if the firewall would block Service traffic without it.
    pub(super) fn removal(&self, takeover: bool) -> Removal<'_, Id> {
        let (hooks, foreign): (Vec<_>, Vec<_>) =
            self.jumps.iter().partition(|jump| is_built_in(&jump.chain) && jump.target != "KUBE-MARK-MASQ");
        let in_use: HashSet<&str> = foreign.iter().map(|jump| jump.target.as_str()).collect();
        let goes = |chain: &str| match chain {
            "KUBE-MARK-MASQ" => !in_use.contains(chain),
            "KUBE-FORWARD" => !(takeover && self.blocks_forwarding()),
            _ => is_removable(chain),
        };
        let flush: Vec<&str> = self.chains.iter().map(String::as_str).filter(|chain| goes(chain)).collect();
        Removal {
            unhook: hooks.into_iter().filter(|jump| goes(&jump.target)).collect(),
            delete: flush.iter().copied().filter(|chain| !in_use.contains(chain)).collect(),
            flush,
        }
    }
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
                .map(|(chain, target)| Jump { chain: chain.into(), target: target.into(), id: () })
                .into(),
            forward_policy_drops: false,
        };
        let removal = inventory.removal(true);
        assert_eq!(removal.flush, ["KUBE-SERVICES", "KUBE-SVC-A"]);
        assert_eq!((removal.delete, removal.unhook.len()), (vec!["KUBE-SERVICES"], 1));
        assert_eq!(inventory.removal(false).delete, ["KUBE-FORWARD", "KUBE-SERVICES"]);
    }
}
