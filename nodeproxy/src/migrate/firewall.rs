//! Lets Service traffic through an iptables firewall, as kube-proxy does in the modes `iptables` and `ipvs`.
//!
//! A packet must be accepted by every table, so a rule in the proxy's own table cannot override the firewall.

use std::io::{Error, Result};

use service_api::address::Family;

use super::{
    forward_chain, has_legacy_table, netlink,
    plan::{Inventory, KUBE_FORWARD},
};
use crate::{iptables::Tool, nft::wire::Socket};

const KUBELET_CHAIN: &str = "KUBE-KUBELET-CANARY";

/// Writes the chain `KUBE-FORWARD` and the jump to it from `FORWARD`. The jump is written even if nothing drops packets yet. A rule that
/// another program inserts later then comes before the jump.
///
/// With `append`, the jump goes below the existing rules of `FORWARD`, unless that chain drops packets by default.
pub(crate) async fn allow_forwarding(
    family: Family,
    mark: u32,
    is_startup: bool,
    append: bool,
) -> Result<()> {
    let legacy = read_legacy(family, "filter").await.ok().flatten().unwrap_or_default();
    // Like kube-proxy, this uses only one variant of iptables. It chooses the variant that has the kubelet's chain (nft if both have it),
    // or else the variant on `PATH`.
    if !netlink::has_chain(family, "filter", KUBELET_CHAIN)
        && (legacy.chains.iter().any(|chain| chain == KUBELET_CHAIN)
            || matches!(Tool::system(family).uses_nftables().await, Ok(false)))
    {
        if is_startup || !legacy.has_forward_chain() {
            Tool::legacy(family).restore(&forward_chain::script(mark, &legacy, append)).await?;
            log_written(Tool::legacy(family), &legacy, is_startup);
        }
        return Ok(());
    }
    let filter = netlink::read_filter_chain(family, "FORWARD").map_err(Error::other)?;
    if is_startup || !filter.has_forward_chain() {
        let transaction = forward_chain::transaction(family, mark, &filter, append);
        Socket::netfilter().and_then(|mut socket| socket.transact(&transaction)).map_err(Error::other)?;
        log_written(Tool::system(family), &filter, is_startup);
    }
    Ok(())
}

/// Reads a table of legacy iptables, but only if the table exists. Listing a missing table would create it.
pub(super) async fn read_legacy(family: Family, table: &str) -> Result<Option<Inventory<String>>> {
    if !has_legacy_table(family, table) {
        return Ok(None);
    }
    let saved = Tool::legacy(family).save_table(table).await?;
    Ok(Inventory::parse(&saved).remove(table))
}

fn log_written<Id>(tool: Tool, before: &Inventory<Id>, is_startup: bool) {
    if is_startup || before.has_jump("FORWARD", KUBE_FORWARD) || before.jumps.is_empty() {
        tracing::info!(tool = tool.name(), "wrote {KUBE_FORWARD} to accept Service traffic");
    } else {
        tracing::warn!(
            tool = tool.name(),
            "another program removed {KUBE_FORWARD}; the jump to it is at the top of FORWARD again, so the other rules of \
             FORWARD do not block node ports or load balancers; to ban a client, use the chain PREROUTING of the table raw"
        );
    }
}
