//! Removes kube-proxy's chains from the tables of iptables-nft. They are nftables objects, so this needs no tools.

use std::net::IpAddr;

use netlink_bindings::{
    nftables::{Nfgenmsg, PushChainAttrs, PushRuleAttrs},
    utils::{chop_header, find_attr},
};
use service_api::address::Family;

use super::plan::{Destination, Inventory, Jump, Outcome, is_removable};
use crate::nft::wire::{Kind, Socket, SocketError, family_number, message, of_family};

// From `linux/netlink.h`, `nfnetlink.h` and `nf_tables.h`.
const NLM_F_DUMP: u16 = 0x300;
const NFNL_SUBSYS_NFTABLES: u16 = 10;
const NFNL_MSG_BATCH_BEGIN: u16 = 16;
const NFNL_MSG_BATCH_END: u16 = 17;
const NFTA_CHAIN_TABLE: u16 = 1;
const NFTA_CHAIN_NAME: u16 = 3;
const NFTA_CHAIN_POLICY: u16 = 5;
const NFTA_RULE_HANDLE: u16 = 3;
const NFTA_RULE_EXPRESSIONS: u16 = 4;
const NFTA_EXPR_NAME: u16 = 1;
const NFTA_EXPR_DATA: u16 = 2;
const NFTA_TARGET_NAME: u16 = 1;
const NFTA_IMMEDIATE_DATA: u16 = 2;
const NFTA_DATA_VERDICT: u16 = 2;
const NFTA_VERDICT_CODE: u16 = 1;
const NFTA_VERDICT_CHAIN: u16 = 2;
const NFTA_MATCH_NAME: u16 = 1;
const NFTA_CMP_DATA: u16 = 3;
const NFTA_DATA_VALUE: u16 = 1;
const NF_DROP: &[u8] = &[0; 4];

/// `nat` goes first: the load balancer firewall in `filter` must outlive it.
const TABLES: [&str; 3] = ["nat", "filter", "mangle"];
/// Messages per transaction; fits the default socket buffer.
const BATCH: usize = 1000;

pub(super) fn remove(family: Family, takeover: bool) -> Result<Outcome, SocketError> {
    let mut socket = Socket::netfilter()?;
    let header = of_family(family_number(family));
    let mut edge = Nfgenmsg::new();
    edge.set_res_id(NFNL_SUBSYS_NFTABLES);
    let mut outcome = Outcome::default();
    for (table, inventory) in TABLES.into_iter().zip(read(&mut socket, &header)?) {
        let removal = inventory.removal(takeover);
        let steps: Vec<_> =
            (removal.unhook.iter().map(|jump| (Kind::DeleteRule, jump.chain.as_str(), Some(jump.id))))
                .chain(removal.flush.iter().map(|chain| (Kind::DeleteRule, *chain, None)))
                .chain(removal.delete.iter().map(|chain| (Kind::DeleteChain, *chain, None)))
                .collect();
        for batch in steps.chunks(BATCH) {
            let mut buffer = Vec::new();
            message(&mut buffer, NFNL_MSG_BATCH_BEGIN, 0, 0, &edge, |_| {});
            for (sequence, &(kind, chain, handle)) in (1..).zip(batch) {
                message(&mut buffer, kind.number(), 0, sequence, &header, |body| {
                    if kind == Kind::DeleteChain {
                        drop(
                            PushChainAttrs::new(body)
                                .push_table_bytes(table.as_bytes())
                                .push_name_bytes(chain.as_bytes()),
                        );
                    } else {
                        select_rules(body, table, chain, handle);
                    }
                });
            }
            message(&mut buffer, NFNL_MSG_BATCH_END, 0, 0, &edge, |_| {});
            socket.transact(&buffer)?;
        }
        outcome.deleted += removal.delete.len();
        outcome.blocks_forwarding |= inventory.blocks_forwarding();
    }
    Ok(outcome)
}

/// Names one rule, or all rules of a chain.
fn select_rules(body: &mut Vec<u8>, table: &str, chain: &str, handle: Option<u64>) {
    let attrs =
        PushRuleAttrs::new(body).push_table_bytes(table.as_bytes()).push_chain_bytes(chain.as_bytes());
    if let Some(handle) = handle {
        drop(attrs.push_handle(handle));
    }
}

fn read(socket: &mut Socket, header: &Nfgenmsg) -> Result<[Inventory<u64>; 3], SocketError> {
    let mut tables: [Inventory<u64>; 3] = Default::default();
    let mut request = Vec::new();
    message(&mut request, Kind::GetChain.number(), NLM_F_DUMP, 0, header, |_| {});
    socket.ask(&request, |_, body| {
        let attrs = body.get(Nfgenmsg::len()..).unwrap_or_default();
        if let Some(index) = TABLES.iter().position(|table| text(attrs, NFTA_CHAIN_TABLE) == Some(*table))
            && let Some(name) = text(attrs, NFTA_CHAIN_NAME)
        {
            tables[index].chains.push(name.to_owned());
            tables[index].forward_policy_drops |=
                name == "FORWARD" && find_attr(attrs, NFTA_CHAIN_POLICY) == Some(NF_DROP);
        }
    })?;
    for (table, inventory) in TABLES.into_iter().zip(&mut tables) {
        for chain in inventory.chains.iter().filter(|chain| !is_removable(chain)) {
            request.clear();
            message(&mut request, Kind::GetRule.number(), NLM_F_DUMP, 0, header, |body| {
                select_rules(body, table, chain, None);
            });
            socket.ask(&request, |_, body| inventory.jumps.extend(jump(chain, body)))?;
        }
    }
    Ok(tables)
}

/// The destinations for which the `nat` table checks node ports.
pub(super) fn node_port_destinations(family: Family) -> Result<Vec<Destination>, SocketError> {
    let (mut request, mut found) = (Vec::new(), Vec::new());
    message(&mut request, Kind::GetRule.number(), NLM_F_DUMP, 0, &of_family(family_number(family)), |body| {
        select_rules(body, "nat", "KUBE-SERVICES", None);
    });
    Socket::netfilter()?.ask(&request, |_, body| {
        if jump("", body).is_some_and(|jump| jump.target == "KUBE-NODEPORTS") {
            found.extend(destination(body));
        }
    })?;
    Ok(found)
}

fn destination(body: &[u8]) -> Option<Destination> {
    let (expressions, mut position) = (find_attr(body.get(Nfgenmsg::len()..)?, NFTA_RULE_EXPRESSIONS)?, 0);
    let (mut compared, mut any_local) = (None, false);
    while let Some((_, expression)) = chop_header(expressions, &mut position) {
        let data = find_attr(expression, NFTA_EXPR_DATA)?;
        match text(expression, NFTA_EXPR_NAME)? {
            "cmp" => compared = find_attr(find_attr(data, NFTA_CMP_DATA)?, NFTA_DATA_VALUE),
            "match" => any_local |= text(data, NFTA_MATCH_NAME) == Some("addrtype"),
            _ => {}
        }
    }
    if any_local {
        // The only comparison in such a rule excludes loopback.
        return Some(Destination::AnyLocal { loopback: compared.is_none() });
    }
    let bytes = compared?;
    let ip = <[u8; 4]>::try_from(bytes)
        .map(IpAddr::from)
        .or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
    ip.ok().map(Destination::Address)
}

fn jump(chain: &str, body: &[u8]) -> Option<Jump<u64>> {
    let attrs = body.get(Nfgenmsg::len()..)?;
    let id = u64::from_be_bytes(find_attr(attrs, NFTA_RULE_HANDLE)?.try_into().ok()?);
    let (expressions, mut position) = (find_attr(attrs, NFTA_RULE_EXPRESSIONS)?, 0);
    let (_, last) = std::iter::from_fn(|| chop_header(expressions, &mut position)).last()?;
    let data = find_attr(last, NFTA_EXPR_DATA)?;
    let target = match text(last, NFTA_EXPR_NAME)? {
        "target" => text(data, NFTA_TARGET_NAME)?,
        "immediate" => {
            let verdict = find_attr(find_attr(data, NFTA_IMMEDIATE_DATA)?, NFTA_DATA_VERDICT)?;
            let drops = find_attr(verdict, NFTA_VERDICT_CODE) == Some(NF_DROP);
            text(verdict, NFTA_VERDICT_CHAIN).unwrap_or(if drops { "DROP" } else { "ACCEPT" })
        }
        _ => return None,
    };
    Some(Jump { chain: chain.to_owned(), target: target.to_owned(), id })
}

fn text(attrs: &[u8], kind: u16) -> Option<&str> {
    std::ffi::CStr::from_bytes_until_nul(find_attr(attrs, kind)?).ok()?.to_str().ok()
}
