//! Removes what kube-proxy or the other back end left on the node, and reports what cannot be removed.
//!
//! Frozen rules keep sending traffic to deleted pods. They are removed once the new rules are complete, so there is no gap.

mod netlink;
mod plan;

use std::{fmt::Write as _, io};

use service_api::address::Family;

use crate::{
    config::Backend,
    iptables::{self, Tool},
    nft::{netlink::Netlink, run::Kernel as _},
    sync::Syncer,
};
use plan::{Inventory, Jump, Outcome};

/// Removes all Service rules but those of the back end in use. `mark` is the masquerade mark.
pub async fn remove_rules(families: &[Family], in_use: Option<Backend>, mark: u32) -> io::Result<()> {
    let has_nftables = Netlink::open().and_then(|mut kernel| kernel.generation()).is_ok();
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
            let removed = Netlink::open().and_then(|kernel| Syncer::new(kernel, &[family]).clean_up());
            results.push(removed.map_err(io::Error::other));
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
    if proc_net("dev").contains("kube-ipvs0:") {
        tracing::warn!(
            "found the interface of kube-proxy's IPVS mode, which intercepts Service traffic; run `kube-proxy --cleanup` on \
             the node, or `ipvsadm --clear && ip link delete kube-ipvs0`"
        );
    }
    results.into_iter().collect()
}

fn proc_net(name: &str) -> String {
    std::fs::read_to_string(format!("/proc/thread-self/net/{name}")).unwrap_or_default()
}

fn has_legacy_nat(family: Family) -> bool {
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
        let foreign = chains.iter().filter(|(chain, _)| !iptables::is_proxy_chain(chain));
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
