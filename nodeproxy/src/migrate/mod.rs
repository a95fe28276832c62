//! Removes what kube-proxy or the other back end left on the node, and reports what cannot be removed.
//!
//! Frozen rules keep sending traffic to deleted pods. They are removed once the new rules are complete, so there is no gap.

mod ipvs;
mod netlink;
mod node_ports;
mod plan;

use std::{fmt::Write as _, io};

use service_api::address::Family;

use crate::{
    config::Backend,
    iptables::{self, Tool},
    nft::{
        model::Op,
        netlink::Netlink,
        run::{Kernel as _, RunError},
        shared::SharedSet,
    },
    sync::Syncer,
};
pub(crate) use ipvs::{has_ipvs_interface, ipvs_warning, remove_ipvs_interface};
pub(crate) use node_ports::warn_of_closed_addresses;
use plan::{Inventory, Jump, Outcome, is_removable};

/// Removes all Service rules but those of the back end in use. `mark` is the masquerade mark.
pub async fn remove_rules(families: &[Family], in_use: Option<Backend>, mark: u32) -> io::Result<()> {
    let has_nftables = has_nftables();
    let takeover = in_use.is_some();
    let mut results = Vec::new();
    for &family in families {
        let system = Tool::system(family);
        let writes_nft = match in_use {
            Some(Backend::Iptables) => match system.uses_nftables().await {
                Ok(nft) => Some(nft),
                // The back end does not serve this family.
                Err(_) => continue,
            },
            _ => None,
        };
        if has_nftables && in_use != Some(Backend::Nftables) {
            results.push(remove_table(family, None));
        }
        let log = |tool: Tool, outcome: Outcome| {
            let tool = tool.name();
            if outcome.deleted > 0 {
                tracing::info!(tool, chains = outcome.deleted, "removed kube-proxy's iptables rules");
            }
            if takeover && outcome.blocks_forwarding {
                tracing::warn!(
                    "the FORWARD chain drops traffic by default, which can block node ports; unless the network plugin accepts \
                     pod traffic, add to the node's firewall: {tool} -I FORWARD -m mark --mark {mark:#x}/{mark:#x} -j ACCEPT; \
                     {tool} -I FORWARD -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT"
                );
            }
        };
        if has_nftables && writes_nft != Some(true) {
            let removed = tokio::task::spawn_blocking(move || netlink::remove(family, takeover)).await?;
            results.push(removed.map(|outcome| log(system, outcome)).map_err(io::Error::other));
        }
        if writes_nft != Some(false) && has_legacy_nat(family) {
            let legacy = Tool::legacy(family);
            match remove_with(legacy, takeover).await {
                Ok(outcome) => log(legacy, outcome),
                Err(error) => tracing::warn!(
                    %error,
                    "cannot check legacy iptables for stale rules; if `{}-save` shows KUBE-SERVICES, run \
                     `service-controller-manager proxy --cleanup` or `kube-proxy --cleanup` on the node",
                    legacy.name()
                ),
            }
        }
    }
    if !takeover {
        ipvs::report_interface();
    }
    results.into_iter().collect()
}

/// Like [`remove_rules`], for the proxy with this `--service-proxy-name`. The rules of other proxies stay.
pub async fn remove_named_rules(families: &[Family], name: &str, in_use: Option<Backend>) -> io::Result<()> {
    for &family in families {
        if in_use != Some(Backend::Nftables) && has_nftables() {
            remove_table(family, Some(name))?;
        }
        let tool = Tool::system(family).for_proxy(Some(name));
        // Where the tools do not work, the iptables back end has written nothing.
        if in_use != Some(Backend::Iptables) && tool.check().await.is_ok() {
            let saved = tool.save_table("filter").await? + &tool.save_table("nat").await?;
            let (script, _) = removal_script(&saved, false);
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

/// Deletes the shared layout's sets from a table that kube-proxy has taken over. Returns false while a rule uses one.
pub(crate) fn remove_shared_sets(family: Family) -> io::Result<bool> {
    let mut kernel = Netlink::open().map_err(io::Error::other)?;
    for set in SharedSet::all() {
        match kernel.apply(&[Op::DeleteSet(set.name().into())], family) {
            Err(RunError::Differs { source, .. }) if source.kind() == io::ErrorKind::ResourceBusy => {
                return Ok(false);
            }
            Ok(_) | Err(RunError::Differs { .. }) => {}
            Err(error) => return Err(io::Error::other(error)),
        }
    }
    Ok(true)
}

fn has_nftables() -> bool {
    Netlink::open().and_then(|mut kernel| kernel.generation()).is_ok()
}

fn proc_net(name: &str) -> String {
    std::fs::read_to_string(format!("/proc/thread-self/net/{name}")).unwrap_or_default()
}

pub(crate) fn has_legacy_nat(family: Family) -> bool {
    let names = if family == Family::V4 { "ip_tables_names" } else { "ip6_tables_names" };
    proc_net(names).lines().any(|table| table == "nat")
}

async fn remove_with(tool: Tool, takeover: bool) -> io::Result<Outcome> {
    let (script, outcome) = removal_script(&tool.save().await?, takeover);
    tool.restore(&script).await?;
    Ok(outcome)
}

fn removal_script(saved: &str, takeover: bool) -> (String, Outcome) {
    let (mut script, mut outcome) = (String::new(), Outcome::default());
    for (table, chains) in iptables::parse(saved).iter().rev() {
        let foreign = chains.iter().filter(|(chain, _)| !is_removable(chain));
        let jumps = foreign.flat_map(|(chain, rules)| {
            rules.iter().filter_map(|id| {
                Some(Jump { chain: chain.clone(), target: iptables::target(id)?.to_owned(), id })
            })
        });
        let inventory = Inventory {
            chains: chains.keys().cloned().collect(),
            jumps: jumps.collect(),
            forward_policy_drops: saved.contains("\n:FORWARD DROP"),
        };
        let removal = inventory.removal(takeover);
        outcome.deleted += removal.delete.len();
        outcome.blocks_forwarding |= inventory.blocks_forwarding();
        let steps: Vec<String> = (removal.unhook.iter().map(|jump| format!("-D {} {}", jump.chain, jump.id)))
            .chain(removal.flush.iter().map(|chain| format!("-F {chain}")))
            .chain(removal.delete.iter().map(|chain| format!("-X {chain}")))
            .collect();
        if !steps.is_empty() {
            let _ = writeln!(script, "*{table}\n{}\nCOMMIT", steps.join("\n"));
        }
    }
    (script, outcome)
}
