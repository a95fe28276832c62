//! Lets Service traffic and health checks through an iptables firewall, as kube-proxy does in the modes `iptables` and `ipvs`.
//!
//! A packet must be accepted by every table, so a rule in the proxy's own table cannot override the firewall.

use std::{
    collections::BTreeSet,
    io::{Error, Result},
};

use service_api::address::Family;
use service_netlink::socket::{Socket, Subsystem};

use super::{
    filter_chain::{FilterChain, Placement},
    has_legacy_table, netlink,
    plan::{Inventory, KUBE_FORWARD, KUBE_NODEPORTS},
};
use crate::iptables::{IptablesVariant, Tool};

/// The chains that the kubelet creates in the node's variant of iptables, each with its table.
const KUBELET_CHAINS: [(&str, &str); 3] =
    [("mangle", "KUBE-IPTABLES-HINT"), ("mangle", "KUBE-KUBELET-CANARY"), ("filter", "KUBE-KUBELET-CANARY")];

/// Chooses the variant that has a chain of the kubelet (nft if both have one), or else the variant on `PATH`.
///
/// Call this only once, as kube-proxy's image does, because a firewall's reload can remove the kubelet's chains for a while.
pub async fn choose_iptables(families: &[Family]) -> IptablesVariant {
    let is_system_legacy = matches!(Tool::system(Family::V4).uses_nftables().await, Ok(false));
    let mut is_legacy = is_system_legacy;
    for &family in families {
        for (table, chain) in KUBELET_CHAINS {
            is_legacy = is_legacy || matches!(has_legacy_chain(family, table, chain).await, Ok(true));
        }
    }
    is_legacy &= !families.iter().copied().any(kubelet_uses_nft);
    IptablesVariant { is_legacy, overrides_system: is_legacy != is_system_legacy }
}

fn kubelet_uses_nft(family: Family) -> bool {
    KUBELET_CHAINS.iter().any(|(table, chain)| netlink::has_chain(family, table, chain))
}

/// The table `filter` to which the proxy writes. Like kube-proxy, the proxy uses only one variant of iptables.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FilterTable {
    family: Family,
    is_legacy: bool,
}

impl FilterTable {
    pub(crate) const fn new(family: Family, iptables: IptablesVariant) -> Self {
        Self { family, is_legacy: iptables.is_legacy }
    }

    /// Whether the node's firewall may be in legacy iptables, which cannot be read. A rule in this table would then also drop the packets
    /// that the firewall accepts before `KUBE-FORWARD`. A `KUBE-FORWARD` that already drops packets shows that kube-proxy used this table.
    pub(crate) async fn may_be_the_wrong_variant(self) -> bool {
        let family = self.family;
        !self.is_legacy
            && !kubelet_uses_nft(family)
            && read_legacy(family, "filter").await.is_err()
            && !netlink::read_filter_chain(family, KUBE_FORWARD)
                .is_ok_and(|filter| filter.has_jump(KUBE_FORWARD, "DROP"))
    }

    /// Writes a chain and the jump to it, unless they are up to date. With `is_startup`, the chain is written in any case.
    ///
    /// The jump is written even if nothing drops packets yet. A rule that another program inserts later then comes before the jump.
    pub(crate) async fn maintain(
        self,
        chain: &FilterChain,
        placement: Placement,
        is_startup: bool,
    ) -> Result<()> {
        let family = self.family;
        if self.is_legacy {
            let filter = read_legacy(family, "filter").await?.unwrap_or_default();
            if is_startup || !chain.is_in(&filter) {
                Tool::legacy(family).restore(&chain.script(&filter, placement)).await?;
                log_written(Tool::legacy(family), chain, &filter, is_startup || placement != Placement::Top);
            }
            return Ok(());
        }
        let filter = netlink::read_filter_chain(family, chain.built_in()).map_err(Error::other)?;
        if is_startup || !chain.is_in(&filter) {
            let transaction = chain.transaction(family, &filter, placement);
            Socket::open(Subsystem::Netfilter)
                .and_then(|mut socket| socket.transact(&transaction))
                .map_err(Error::other)?;
            log_written(Tool::system(family), chain, &filter, is_startup || placement != Placement::Top);
        }
        Ok(())
    }

    /// Rewrites a `KUBE-FORWARD` that drops invalid packets. Its other rules stay, because a firewall may need them.
    ///
    /// kube-proxy's version of the rule has the match `nfacct`, with which the output of `nft list ruleset` does not load.
    pub(crate) async fn pass_invalid_packets(self, mark: u32) -> Result<()> {
        let is_dropping = if self.is_legacy {
            read_legacy(self.family, "filter").await?.is_some_and(|filter| drops_invalid_packets(&filter))
        } else {
            netlink::read_filter_chain(self.family, "FORWARD")
                .is_ok_and(|filter| drops_invalid_packets(&filter))
        };
        if is_dropping {
            self.maintain(&FilterChain::Forward { mark, drops_invalid: false }, Placement::BelowBans, false)
                .await?;
        }
        Ok(())
    }

    /// Empties `KUBE-NODEPORTS`, if that chain exists.
    pub(crate) async fn close_health_ports(self) -> Result<()> {
        let exists = if self.is_legacy {
            read_legacy(self.family, "filter")
                .await?
                .is_some_and(|filter| filter.has_jump("INPUT", KUBE_NODEPORTS))
        } else {
            netlink::has_chain(self.family, "filter", KUBE_NODEPORTS)
        };
        if exists {
            self.maintain(&FilterChain::NodePorts(BTreeSet::new()), Placement::BelowBans, false).await?;
        }
        Ok(())
    }
}

fn drops_invalid_packets<Id>(filter: &Inventory<Id>) -> bool {
    filter.has_jump("FORWARD", KUBE_FORWARD) && filter.has_jump(KUBE_FORWARD, "DROP")
}

/// Reads a table of legacy iptables, but only if the table exists. Listing a missing table would create it.
pub(super) async fn read_legacy(family: Family, table: &str) -> Result<Option<Inventory<String>>> {
    if !has_legacy_table(family, table) {
        return Ok(None);
    }
    let saved = Tool::legacy(family).save_table(table).await?;
    Ok(Inventory::parse(&saved).remove(table))
}

pub(super) async fn has_legacy_chain(family: Family, table: &str, chain: &str) -> Result<bool> {
    Ok(read_legacy(family, table).await?.is_some_and(|table| table.chains.iter().any(|name| name == chain)))
}

fn log_written<Id>(tool: Tool, chain: &FilterChain, before: &Inventory<Id>, is_expected: bool) {
    let (tool, name, built_in) = (tool.name(), chain.name(), chain.built_in());
    let may_bypass_rules =
        !is_expected && !before.has_jump(built_in, name) && before.rules_of(built_in).next().is_some();
    let traffic = match chain {
        FilterChain::Forward { .. } => "node ports or load balancers",
        FilterChain::NodePorts(ports) if ports.is_empty() => {
            return tracing::debug!(tool, "wrote {name} without ports");
        }
        FilterChain::NodePorts(_) => "health check node ports",
    };
    if may_bypass_rules {
        tracing::warn!(
            tool,
            "another program removed {name}; the jump to it is at the top of {built_in} again, so the other rules of \
             {built_in} do not block {traffic}; to ban a client, use the chain PREROUTING of the table raw"
        );
    } else {
        tracing::info!(tool, "wrote {name} to accept Service traffic");
    }
}
