//! Keeps other hosts away from 127.0.0.0/8 after the proxy's table is gone, whether `--cleanup` or kube-proxy has removed it.
//!
//! `route_localnet` outlasts the proxy, and another program may depend on it. So the rule that makes it safe is also in a table of its own,
//! just as kube-proxy has it in the chain `KUBE-FIREWALL`, which is never removed.

use service_api::address::Family;

use super::netlink::has_chain;
use crate::{
    boolean_sysctl::BooleanSysctl,
    names,
    nft::{
        netlink::Netlink,
        op::Op,
        run::{Kernel as _, RunError},
    },
    plan::loopback_guard_chain,
    scheduler::Scheduler,
};

const TABLE: &str = "loopback-guard";

/// Writes the table if it is missing. kube-proxy can take over at any time, so this cannot wait until the proxy exits.
pub(crate) fn ensure_loopback_guard(proxy_name: Option<&str>) -> Result<(), RunError> {
    if has_chain(Family::V4, TABLE, &loopback_guard_chain().name) {
        Ok(())
    } else {
        keep_loopback_guard(proxy_name)
    }
}

/// Writes the table if it is about to be needed, or deletes it if `route_localnet` is off. Call this before removing a proxy's table.
pub fn keep_loopback_guard(proxy_name: Option<&str>) -> Result<(), RunError> {
    let chain = loopback_guard_chain();
    let has_guard = |table: &str| has_chain(Family::V4, table, &chain.name);
    let ops = match BooleanSysctl::route_localnet().is_on() {
        true if has_guard(&names::table(proxy_name)) => {
            [Op::AddTable, Op::DeleteTable, Op::AddTable, Op::AddChain(chain.clone())]
                .into_iter()
                .chain(Op::rules(&chain, Scheduler::Random))
                .collect()
        }
        false if has_guard(TABLE) => vec![Op::DeleteTable],
        _ => return Ok(()),
    };
    Netlink::open()?.for_table(TABLE).apply(&ops, Family::V4).map(drop)
}
