//! Removes old rules from the node. They come from kube-proxy, or from this proxy when it used a different back end. If something depended
//! on those rules, this module provides a replacement or a warning.
//!
//! Rules that are no longer updated keep sending traffic to deleted pods. The old rules are removed only once the new rules are complete,
//! so traffic is not interrupted.

mod checks;
mod filter_chain;
mod firewall;
mod input_firewall;
mod ipvs;
mod loopback;
mod matches;
mod netlink;
mod node_ports;
mod plan;
mod warnings;

use std::{fmt::Write as _, io};

use service_api::address::Family;

use crate::{
    config::Backend,
    iptables::{IptablesVariant, Tool},
    nft::{
        netlink::Netlink,
        op::Op,
        run::{Kernel as _, RunError},
        shared::SharedSet,
    },
    sync::Syncer,
};
pub use checks::TakeoverCheck;
pub(crate) use checks::{Finding, has_kube_proxy_rules, has_rules_of_mode_nftables};
pub(crate) use filter_chain::{FilterChain, Placement};
pub(crate) use firewall::FilterTable;
pub use firewall::choose_iptables;
pub(crate) use ipvs::{Drain, DrainError, has_ipvs_interface};
pub use ipvs::{DrainSettings, remove_ipvs};
pub(crate) use loopback::ensure_loopback_guard;
pub use loopback::keep_loopback_guard;
pub(crate) use netlink::has_chain;
pub(crate) use node_ports::CLOSED_ADDRESSES;
use plan::{Inventory, KUBE_FORWARD, KUBE_NODEPORTS};
pub(crate) use warnings::Replacement;

/// Removes all Service rules except the rules of the back end in use. With `None`, no back end keeps its rules.
///
/// With `opens_health_ports`, `KUBE-NODEPORTS` stays in the table `filter` to which this proxy writes.
pub async fn remove_rules(
    families: &[Family],
    iptables: IptablesVariant,
    in_use: Option<Backend>,
    opens_health_ports: bool,
) -> io::Result<()> {
    let has_nftables = has_nftables();
    let mut results = Vec::new();
    for &family in families {
        let writes_nft = match in_use {
            Some(Backend::Iptables) => match iptables.tool(family).uses_nftables().await {
                Ok(nft) => Some(nft),
                // The back end does not serve this family.
                Err(_) => continue,
            },
            _ => None,
        };
        let [kept_in_nft, kept_in_legacy] = [false, true].map(|is_legacy| -> &'static [&'static str] {
            match in_use {
                None => &[],
                _ if opens_health_ports && iptables.is_legacy == is_legacy => &[KUBE_FORWARD, KUBE_NODEPORTS],
                _ => &[KUBE_FORWARD],
            }
        });
        if has_nftables && in_use != Some(Backend::Nftables) {
            results.push(remove_table(family, None));
        }
        let log = |tool: Tool, chains: usize| {
            if chains > 0 {
                tracing::info!(tool = tool.name(), chains, "removed kube-proxy's iptables rules");
            }
        };
        if has_nftables && writes_nft != Some(true) {
            let removed = tokio::task::spawn_blocking(move || netlink::remove(family, kept_in_nft)).await?;
            results.push(removed.map(|chains| log(Tool::system(family), chains)).map_err(io::Error::other));
        }
        let has_nat = has_legacy_nat(family);
        if writes_nft != Some(false) && (has_nat || has_legacy_table(family, "filter")) {
            let legacy = Tool::legacy(family);
            match remove_with(legacy, kept_in_legacy).await {
                Ok(chains) => log(legacy, chains),
                // Without the table `nat`, no stale rule can redirect traffic.
                Err(error) if !has_nat => {
                    tracing::debug!(%error, "cannot check the table filter of legacy iptables");
                }
                Err(error) => tracing::warn!(
                    %error,
                    "cannot check legacy iptables for stale rules; if `{}-save` shows KUBE-SERVICES, run \
                     `service-controller-manager proxy --cleanup` or `kube-proxy --cleanup` on the node",
                    legacy.name()
                ),
            }
        }
    }
    results.into_iter().collect()
}

/// Like [`remove_rules`], for the proxy with this `--service-proxy-name`. The rules of other proxies stay.
pub async fn remove_named_rules(
    families: &[Family],
    iptables: IptablesVariant,
    name: &str,
    in_use: Option<Backend>,
) -> io::Result<()> {
    for &family in families {
        if in_use != Some(Backend::Nftables) && has_nftables() {
            remove_table(family, Some(name))?;
        }
        let tool = iptables.tool(family).for_proxy(Some(name));
        // If the iptables programs do not work, the iptables back end cannot have written any rules.
        if in_use != Some(Backend::Iptables) && tool.check().await.is_ok() {
            let saved = tool.save_table("filter").await? + &tool.save_table("nat").await?;
            let (script, _) = removal_script(&saved, &[]);
            tool.restore(&script).await?;
        }
    }
    Ok(())
}

pub(crate) fn remove_table(family: Family, proxy_name: Option<&str>) -> io::Result<()> {
    let removed =
        Netlink::open().and_then(|kernel| Syncer::new(kernel.for_proxy(proxy_name), &[family]).clean_up());
    removed.map_err(io::Error::other)
}

/// Empties three filter chains that the iptables back end wrote. kube-proxy's mode `ipvs` does not rewrite these chains.
pub(crate) async fn flush_filter_chains(tool: Tool) -> io::Result<()> {
    let script =
        "*filter\n:KUBE-SERVICES - [0:0]\n:KUBE-EXTERNAL-SERVICES - [0:0]\n:KUBE-NODEPORTS - [0:0]\nCOMMIT\n";
    tool.restore(script).await
}

/// Deletes the shared layout's sets from a table that kube-proxy has taken over. Returns false while a rule still uses one of the sets.
pub(crate) fn remove_shared_sets(family: Family) -> io::Result<bool> {
    let mut kernel = Netlink::open().map_err(io::Error::other)?;
    for set in SharedSet::all() {
        match kernel.apply(&[Op::DeleteSet(set.name().into())], family) {
            Err(RunError::Conflict { source, .. }) if source.kind() == io::ErrorKind::ResourceBusy => {
                return Ok(false);
            }
            Ok(_) | Err(RunError::Conflict { .. }) => {}
            Err(error) => return Err(io::Error::other(error)),
        }
    }
    Ok(true)
}

fn has_nftables() -> bool {
    Netlink::open().and_then(|mut kernel| kernel.generation()).is_ok()
}

pub(crate) fn has_legacy_nat(family: Family) -> bool {
    has_legacy_table(family, "nat")
}

fn has_legacy_table(family: Family, table: &str) -> bool {
    let file = if family == Family::V4 { "ip_tables_names" } else { "ip6_tables_names" };
    let names = std::fs::read_to_string(format!("/proc/thread-self/net/{file}")).unwrap_or_default();
    names.lines().any(|name| name == table)
}

async fn remove_with(tool: Tool, kept: &[&str]) -> io::Result<usize> {
    let (script, deleted) = removal_script(&tool.save().await?, kept);
    tool.restore(&script).await?;
    Ok(deleted)
}

/// Returns the script that removes kube-proxy's chains from the tables in `saved`, and the number of chains that the script deletes.
fn removal_script(saved: &str, kept: &[&str]) -> (String, usize) {
    let (mut script, mut deleted) = (String::new(), 0);
    for (table, inventory) in Inventory::parse(saved).iter().rev() {
        let removal = inventory.removal(table, kept);
        deleted += removal.delete.len();
        let steps: Vec<String> =
            (removal.delete_jumps.iter().map(|jump| format!("-D {} {}", jump.chain, jump.id)))
                .chain(removal.flush.iter().map(|chain| format!("-F {chain}")))
                .chain(removal.delete.iter().map(|chain| format!("-X {chain}")))
                .collect();
        if !steps.is_empty() {
            let _ = writeln!(script, "*{table}\n{}\nCOMMIT", steps.join("\n"));
        }
    }
    (script, deleted)
}
