//! Reads the tables of iptables-nft, and removes kube-proxy's chains. These are nftables objects, so no iptables program is needed.

use std::{collections::HashSet, io};

use netlink_bindings::{
    nftables::{Nfgenmsg, PushChainAttrs, PushRuleAttrs},
    utils::find_attr,
};
use service_api::address::Family;

use super::plan::{Destination, Inventory, Jump, KUBE_FORWARD, KUBE_NODEPORTS, is_kubernetes_chain};
use crate::{
    addresses::from_bytes,
    iptables::is_proxy_chain,
    names::{DRAIN_TABLE, TABLE},
    nft::model::family_word,
    nft::wire::{
        Kind, Socket, SocketError,
        attributes::{fixed, items, text},
        family_number, message, of_family,
    },
};

// From `linux/netlink.h`, `nfnetlink.h` and `nf_tables.h`.
const NLM_F_ACK: u16 = 4;
const NLM_F_DUMP: u16 = 0x300;
const NFNL_SUBSYS_NFTABLES: u16 = 10;
const NFNL_MSG_BATCH_BEGIN: u16 = 16;
const NFNL_MSG_BATCH_END: u16 = 17;
const NFTA_CHAIN_TABLE: u16 = 1;
const NFTA_CHAIN_NAME: u16 = 3;
const NFTA_CHAIN_HOOK: u16 = 4;
const NFTA_HOOK_HOOKNUM: u16 = 1;
pub(super) const NF_INET_LOCAL_IN: u32 = 1;
pub(super) const NF_INET_FORWARD: u32 = 2;
const NFPROTO_INET: u8 = 1;
const NFTA_CHAIN_POLICY: u16 = 5;
const NFTA_RULE_HANDLE: u16 = 3;
pub(super) const NFTA_RULE_EXPRESSIONS: u16 = 4;
pub(super) const NFTA_EXPR_NAME: u16 = 1;
pub(super) const NFTA_EXPR_DATA: u16 = 2;
const NFTA_TARGET_NAME: u16 = 1;
pub(super) const NFTA_IMMEDIATE_DATA: u16 = 2;
pub(super) const NFTA_DATA_VERDICT: u16 = 2;
pub(super) const NFTA_VERDICT_CODE: u16 = 1;
pub(super) const NFTA_VERDICT_CHAIN: u16 = 2;
pub(super) const NFTA_MATCH_NAME: u16 = 1;
pub(super) const NFTA_MATCH_INFO: u16 = 3;
pub(super) const NFTA_META_KEY: u16 = 2;
const NFT_META_IIFNAME: u32 = 6;
pub(super) const NFT_META_L4PROTO: u32 = 16;
const NFTA_PAYLOAD_BASE: u16 = 2;
const NFTA_PAYLOAD_OFFSET: u16 = 3;
const NFT_PAYLOAD_TRANSPORT_HEADER: u32 = 2;
const NFTA_BITWISE_MASK: u16 = 4;
pub(super) const NFTA_CMP_DATA: u16 = 3;
pub(super) const NFTA_DATA_VALUE: u16 = 1;
pub(super) const NF_DROP: &[u8] = &[0; 4];
pub(super) const NF_ACCEPT: &[u8] = &[0, 0, 0, 1];
// From `linux/netfilter/nf_conntrack_common.h`.
const IPS_DST_NAT: u32 = 1 << 5;
const TCP_FLAGS_OFFSET: u32 = 13;

/// The order of removal. `nat` comes first, because the load balancer firewall in `filter` must stay as long as the NAT rules exist.
const TABLES: [&str; 3] = ["nat", "filter", "mangle"];
/// The number of messages per transaction. This many fit into the default socket buffer.
const BATCH: usize = 1000;
const READ_ATTEMPTS: usize = 5;

/// Removes kube-proxy's chains except those in `kept` of the table `filter`, and returns the number of deleted chains.
pub(super) fn remove(family: Family, kept: &[&str]) -> Result<usize, SocketError> {
    let mut socket = Socket::netfilter()?;
    let header = of_family(family_number(family));
    let mut batch_header = Nfgenmsg::new();
    batch_header.set_res_id(NFNL_SUBSYS_NFTABLES);
    let mut deleted = 0;
    for (table, inventory) in TABLES.into_iter().zip(read(&mut socket, &header)?) {
        let removal = inventory.removal(table, kept);
        let steps: Vec<_> =
            (removal.delete_jumps.iter().map(|jump| (Kind::DeleteRule, jump.chain.as_str(), Some(jump.id))))
                .chain(removal.flush.iter().map(|chain| (Kind::DeleteRule, *chain, None)))
                .chain(removal.delete.iter().map(|chain| (Kind::DeleteChain, *chain, None)))
                .collect();
        for batch in steps.chunks(BATCH) {
            let mut buffer = Vec::new();
            message(&mut buffer, NFNL_MSG_BATCH_BEGIN, 0, 0, &batch_header, |_| {});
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
            message(&mut buffer, NFNL_MSG_BATCH_END, 0, 0, &batch_header, |_| {});
            socket.transact(&buffer)?;
        }
        deleted += removal.delete.len();
    }
    Ok(deleted)
}

/// Adds the attributes that select the rule with `handle`, or all rules of the chain if `handle` is `None`.
pub(super) fn select_rules(body: &mut Vec<u8>, table: &str, chain: &str, handle: Option<u64>) {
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
    socket.request(&request, |_, body| {
        let attrs = body.get(Nfgenmsg::len()..).unwrap_or_default();
        if let Some(index) = TABLES.iter().position(|table| text(attrs, NFTA_CHAIN_TABLE) == Some(*table))
            && let Some(name) = text(attrs, NFTA_CHAIN_NAME)
        {
            tables[index].chains.push(name.to_owned());
        }
    })?;
    for (table, inventory) in TABLES.into_iter().zip(&mut tables) {
        for chain in inventory.chains.iter().filter(|chain| !is_proxy_chain(chain)) {
            inventory.jumps.extend(read_jumps(socket, header, table, chain)?);
        }
    }
    Ok(tables)
}

pub(super) fn read_nat(family: Family) -> Result<Inventory<u64>, SocketError> {
    let [nat, ..] = read(&mut Socket::netfilter()?, &of_family(family_number(family)))?;
    Ok(nat)
}

/// Reads a built-in chain and the chains that it sends all clients to. That is enough to tell whether the built-in chain drops packets
/// by default. The other chains are skipped, because a node can have thousands of them.
pub(super) fn read_filter_chain(family: Family, built_in: &str) -> Result<Inventory<u64>, SocketError> {
    let (mut socket, header) = (Socket::netfilter()?, of_family(family_number(family)));
    let mut inventory = Inventory::default();
    let mut pending = vec![built_in.to_owned()];
    while let Some(chain) = pending.pop() {
        let is_skipped = is_proxy_chain(&chain) && chain != KUBE_FORWARD && chain != KUBE_NODEPORTS;
        if is_skipped || inventory.chains.contains(&chain) {
            continue;
        }
        let Some(attrs) = read_chain(&mut socket, &header, "filter", &chain)? else { continue };
        let jumps = read_jumps(&mut socket, &header, "filter", &chain)?;
        let is_followed = |jump: &&Jump<u64>| jump.is_unconditional || (jump.is_general && chain == "INPUT");
        pending.extend(jumps.iter().filter(is_followed).map(|jump| jump.target.clone()));
        inventory.jumps.extend(jumps);
        inventory.chains_with_drop_policy.extend(policy_drops(&attrs).then(|| chain.clone()));
        inventory.chains.push(chain);
    }
    Ok(inventory)
}

pub(crate) fn has_chain(family: Family, table: &str, chain: &str) -> bool {
    let header = of_family(family_number(family));
    let found = Socket::netfilter().and_then(|mut socket| read_chain(&mut socket, &header, table, chain));
    matches!(found, Ok(Some(_)))
}

/// Returns the chains of the forward hook that drop DNAT connections by default. The chain `FORWARD` of iptables is left out. Each chain is
/// returned as `family table chain`, the format that `nft` uses.
pub(super) fn dropping_forward_chains() -> Result<Vec<String>, SocketError> {
    let (mut socket, mut found) = (Socket::netfilter()?, Vec::new());
    for (family, number) in
        [("inet", NFPROTO_INET), ("ip", family_number(Family::V4)), ("ip6", family_number(Family::V6))]
    {
        let header = of_family(number);
        for (table, chain, drops_by_policy) in base_chains(&mut socket, &header, NF_INET_FORWARD)? {
            if number != NFPROTO_INET && table == "filter" && chain == "FORWARD" {
                continue;
            }
            let decisions = read_rules(&mut socket, &header, &table, &chain, rule_drops_dnat_traffic)?;
            if decisions.first().copied().unwrap_or(drops_by_policy) {
                found.push(format!("{family} {table} {chain}"));
            }
        }
    }
    Ok(found)
}

/// Returns the chains of the input hook that may drop a family's packets, as `family table chain`. The proxies' own rules do not count.
pub(super) fn filtering_input_chains(family: Family) -> Result<Vec<String>, SocketError> {
    let (mut socket, mut found) = (Socket::netfilter()?, Vec::new());
    for (word, number) in [(family_word(family), family_number(family)), ("inet", NFPROTO_INET)] {
        let header = of_family(number);
        for (table, base, mut drops) in base_chains(&mut socket, &header, NF_INET_LOCAL_IN)? {
            if table.starts_with(TABLE) || table == DRAIN_TABLE {
                continue;
            }
            let (mut pending, mut visited) = (vec![base.clone()], HashSet::new());
            while !drops && let Some(target) = pending.pop() {
                drops = matches!(target.as_str(), "DROP" | "REJECT");
                if !is_kubernetes_chain(&target) && visited.insert(target.clone()) {
                    pending.extend(read_rules(&mut socket, &header, &table, &target, worst_target)?);
                }
            }
            found.extend(drops.then(|| format!("{word} {table} {base}")));
        }
    }
    Ok(found)
}

/// The target of a rule. A verdict map counts as `DROP`, because its elements are not read.
fn worst_target(body: &[u8]) -> Option<String> {
    let last = items(find_attr(body.get(Nfgenmsg::len()..)?, NFTA_RULE_EXPRESSIONS)?).last()?;
    if text(last, NFTA_EXPR_NAME) == Some("lookup") {
        Some("DROP".to_owned())
    } else {
        Some(parse_jump("", body)?.target)
    }
}

/// The chains of a hook, each as its table, its name, and whether its policy drops packets.
fn base_chains(
    socket: &mut Socket,
    header: &Nfgenmsg,
    hook: u32,
) -> Result<Vec<(String, String, bool)>, SocketError> {
    let mut request = Vec::new();
    message(&mut request, Kind::GetChain.number(), NLM_F_DUMP, 0, header, |_| {});
    dump(socket, &request, |body| {
        let attrs = body.get(Nfgenmsg::len()..)?;
        let is_attached = fixed(find_attr(attrs, NFTA_CHAIN_HOOK)?, NFTA_HOOK_HOOKNUM)? == hook.to_be_bytes();
        let (table, chain) = (text(attrs, NFTA_CHAIN_TABLE)?, text(attrs, NFTA_CHAIN_NAME)?);
        is_attached.then(|| (table.to_owned(), chain.to_owned(), policy_drops(attrs)))
    })
}

/// True for a rule that drops every packet, false for `ct status dnat accept`, and `None` for any other rule.
fn rule_drops_dnat_traffic(body: &[u8]) -> Option<bool> {
    let expressions = find_attr(body.get(Nfgenmsg::len()..)?, NFTA_RULE_EXPRESSIONS)?;
    let names = items(expressions).filter_map(|expression| text(expression, NFTA_EXPR_NAME));
    let names: Vec<&str> = names.filter(|name| !matches!(*name, "counter" | "log")).collect();
    let masks_dnat = |expression| {
        let mask = find_attr(find_attr(expression, NFTA_EXPR_DATA)?, NFTA_BITWISE_MASK)?;
        Some(fixed(mask, NFTA_DATA_VALUE)? == IPS_DST_NAT.to_ne_bytes())
    };
    match (names.as_slice(), parse_jump("", body)?.target.as_str()) {
        ([_], "DROP" | "REJECT") => Some(true),
        (["ct", "bitwise", "cmp", _], "ACCEPT") => {
            items(expressions).any(|expression| masks_dnat(expression) == Some(true)).then_some(false)
        }
        _ => None,
    }
}

/// The attributes of a chain, if it exists.
fn read_chain(
    socket: &mut Socket,
    header: &Nfgenmsg,
    table: &str,
    chain: &str,
) -> Result<Option<Vec<u8>>, SocketError> {
    let (mut request, mut attrs) = (Vec::new(), None);
    message(&mut request, Kind::GetChain.number(), NLM_F_ACK, 0, header, |body| {
        PushChainAttrs::new(body).push_table_bytes(table.as_bytes()).push_name_bytes(chain.as_bytes());
    });
    match socket.request(&request, |_, body| attrs = body.get(Nfgenmsg::len()..).map(<[u8]>::to_vec)) {
        Err(SocketError::Rejected { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(|()| attrs),
    }
}

fn policy_drops(chain: &[u8]) -> bool {
    find_attr(chain, NFTA_CHAIN_POLICY) == Some(NF_DROP)
}

fn read_jumps(
    socket: &mut Socket,
    header: &Nfgenmsg,
    table: &str,
    chain: &str,
) -> Result<Vec<Jump<u64>>, SocketError> {
    read_rules(socket, header, table, chain, |body| parse_jump(chain, body))
}

fn read_rules<T>(
    socket: &mut Socket,
    header: &Nfgenmsg,
    table: &str,
    chain: &str,
    decode: impl Fn(&[u8]) -> Option<T>,
) -> Result<Vec<T>, SocketError> {
    let mut request = Vec::new();
    message(&mut request, Kind::GetRule.number(), NLM_F_DUMP, 0, header, |body| {
        select_rules(body, table, chain, None);
    });
    dump(socket, &request, decode)
}

/// Decodes the responses to a dump request. A transaction in any table interrupts the dump, which is then repeated.
fn dump<T>(
    socket: &mut Socket,
    request: &[u8],
    decode: impl Fn(&[u8]) -> Option<T>,
) -> Result<Vec<T>, SocketError> {
    for _ in 0..READ_ATTEMPTS {
        let mut objects = Vec::new();
        match socket.request(request, |_, body| objects.extend(decode(body))) {
            Err(SocketError::Disturbed) => {}
            result => return result.map(|()| objects),
        }
    }
    Err(SocketError::Disturbed)
}

/// The destinations for which the `nat` table checks node ports.
pub(super) fn node_port_destinations(family: Family) -> Result<Vec<Destination>, SocketError> {
    let (mut request, mut found) = (Vec::new(), Vec::new());
    message(&mut request, Kind::GetRule.number(), NLM_F_DUMP, 0, &of_family(family_number(family)), |body| {
        select_rules(body, "nat", "KUBE-SERVICES", None);
    });
    Socket::netfilter()?.request(&request, |_, body| {
        if parse_jump("", body).is_some_and(|jump| jump.target == "KUBE-NODEPORTS") {
            found.extend(parse_destination(body));
        }
    })?;
    Ok(found)
}

fn parse_destination(body: &[u8]) -> Option<Destination> {
    let expressions = find_attr(body.get(Nfgenmsg::len()..)?, NFTA_RULE_EXPRESSIONS)?;
    let (mut compared, mut any_local) = (None, false);
    for expression in items(expressions) {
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
    from_bytes(compared?).map(Destination::Address)
}

fn parse_jump(chain: &str, body: &[u8]) -> Option<Jump<u64>> {
    let attrs = body.get(Nfgenmsg::len()..)?;
    let id = u64::from_be_bytes(fixed(attrs, NFTA_RULE_HANDLE)?);
    let expressions = find_attr(attrs, NFTA_RULE_EXPRESSIONS)?;
    let last = items(expressions).last()?;
    let data = find_attr(last, NFTA_EXPR_DATA)?;
    let target = match text(last, NFTA_EXPR_NAME)? {
        "target" => text(data, NFTA_TARGET_NAME)?,
        "reject" => "REJECT",
        "immediate" => {
            let verdict = find_attr(find_attr(data, NFTA_IMMEDIATE_DATA)?, NFTA_DATA_VERDICT)?;
            match find_attr(verdict, NFTA_VERDICT_CODE)? {
                NF_DROP => "DROP",
                NF_ACCEPT => "ACCEPT",
                _ => text(verdict, NFTA_VERDICT_CHAIN).unwrap_or("RETURN"),
            }
        }
        _ => return None,
    };
    let conditions = || items(expressions).filter(|expression| is_condition(expression));
    // For `-i +`, which firewalld uses, iptables loads the interface but compares it with nothing.
    let is_unconditional = conditions().all(|expression| text(expression, NFTA_EXPR_NAME) == Some("meta"));
    let tcp_port = items(expressions).find_map(parse_tcp_port);
    Some(Jump {
        chain: chain.to_owned(),
        target: target.to_owned(),
        is_unconditional,
        is_general: conditions().all(is_general_condition),
        tcp_port,
        number: 0,
        id,
    })
}

/// Returns the destination port of iptables' match `tcp`, if it matches only one.
fn parse_tcp_port(expression: &[u8]) -> Option<u16> {
    let data = find_attr(expression, NFTA_EXPR_DATA)?;
    if text(expression, NFTA_EXPR_NAME)? != "match" || text(data, NFTA_MATCH_NAME)? != "tcp" {
        return None;
    }
    let (first, last) = find_attr(data, NFTA_MATCH_INFO)?.get(4..8)?.split_first_chunk()?;
    (first == last).then_some(u16::from_ne_bytes(*first))
}

fn is_condition(expression: &[u8]) -> bool {
    let match_name = || text(find_attr(expression, NFTA_EXPR_DATA)?, NFTA_MATCH_NAME);
    match text(expression, NFTA_EXPR_NAME) {
        Some("counter" | "log" | "target" | "reject" | "immediate") => false,
        Some("match") => match_name() != Some("comment"),
        _ => true,
    }
}

/// Whether a condition selects neither an address nor a port.
fn is_general_condition(expression: &[u8]) -> bool {
    let data = find_attr(expression, NFTA_EXPR_DATA).unwrap_or_default();
    let number = |attribute| fixed(data, attribute).map(u32::from_be_bytes);
    match text(expression, NFTA_EXPR_NAME) {
        // A mask or a comparison depends on the expression before it, which loads the value.
        Some("bitwise" | "cmp" | "limit") => true,
        Some("meta") => matches!(number(NFTA_META_KEY), Some(NFT_META_IIFNAME | NFT_META_L4PROTO)),
        Some("payload") => {
            number(NFTA_PAYLOAD_BASE) == Some(NFT_PAYLOAD_TRANSPORT_HEADER)
                && number(NFTA_PAYLOAD_OFFSET) == Some(TCP_FLAGS_OFFSET)
        }
        Some("match") => match text(data, NFTA_MATCH_NAME) {
            // Older versions of iptables check TCP flags with this match, and then select all source and destination ports.
            Some("tcp") => find_attr(data, NFTA_MATCH_INFO).is_some_and(|info| {
                info.starts_with(&[0, u16::MAX, 0, u16::MAX].map(u16::to_ne_bytes).concat())
            }),
            name => matches!(name, Some("conntrack" | "state" | "limit")),
        },
        _ => false,
    }
}
