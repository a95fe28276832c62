//! Lets Service traffic through an iptables firewall, as kube-proxy does in the modes `iptables` and `ipvs`.
//!
//! A packet must be accepted by every table, so no rule in the proxy's own table can do that.

use std::io;

use service_api::address::Family;

use super::{
    forward_chain, has_legacy_table, has_nftables, netlink,
    plan::{Inventory, KUBE_FORWARD},
};
use crate::{iptables::Tool, nft::wire::Socket};

/// Writes `KUBE-FORWARD` wherever `FORWARD` drops packets. Without `rewrite`, a chain that looks complete stays as it is.
pub(crate) async fn allow_forwarding(family: Family, mark: u32, rewrite: bool) -> io::Result<()> {
    if has_nftables() {
        let filter = netlink::read_filter_chain(family, "FORWARD").map_err(io::Error::other)?;
        if filter.needs_forward_chain(rewrite) {
            let transaction =
                forward_chain::transaction(family, mark, !filter.has_jump("FORWARD", KUBE_FORWARD));
            Socket::netfilter()
                .and_then(|mut socket| socket.transact(&transaction))
                .map_err(io::Error::other)?;
            log_written(Tool::system(family));
        }
    }
    // That the programs are missing is reported before the takeover.
    if let Ok(Some(filter)) = read_legacy(family, "filter").await
        && filter.needs_forward_chain(rewrite)
    {
        let tool = Tool::legacy(family);
        tool.restore(&forward_chain::script(mark, !filter.has_jump("FORWARD", KUBE_FORWARD))).await?;
        log_written(tool);
    }
    Ok(())
}

/// A table of legacy iptables, if it exists. Listing a missing table would create it.
pub(super) async fn read_legacy(family: Family, table: &str) -> io::Result<Option<Inventory<String>>> {
    if !has_legacy_table(family, table) {
        return Ok(None);
    }
    let saved = Tool::legacy(family).save_table(table).await?;
    Ok(Inventory::parse(&saved).remove(table))
}

fn log_written(tool: Tool) {
    tracing::info!(
        tool = tool.name(),
        "the FORWARD chain drops packets; wrote {KUBE_FORWARD} to accept Service traffic"
    );
}
