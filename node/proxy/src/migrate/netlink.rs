//! Reads the tables of iptables-nft, and removes kube-proxy's chains. These are nftables objects, so no iptables program is needed.

use std::collections::HashSet;

use netlink_bindings::utils::find_attr;
use service_api::address::Family;
use service_netlink::{
    attributes::{Attributes as _, address_of, fixed, items, number, text},
    expressions::{
        ACCEPT, DATA_VALUE, DATA_VERDICT, DROP, EXPR_DATA, EXPR_NAME, Header, VERDICT_CHAIN, VERDICT_CODE,
        ct, meta,
    },
    message::{ACK, DUMP, family_number, message, netfilter_attributes, netfilter_header},
    nftables::{Batch, Kind, RULE_CHAIN, RULE_EXPRESSIONS, TABLE_NAME, hook},
    socket::{Socket, SocketError, Subsystem},
};

use super::plan::{Destination, Inventory, Jump, KUBE_FORWARD, KUBE_NODEPORTS, is_kubernetes_chain};
use crate::{
    iptables::is_proxy_chain,
    names::{DRAIN_TABLE, TABLE},
    nft::model::family_word,
};

// From `linux/netfilter/nf_tables.h` and `nf_tables_compat.h`.
const NFPROTO_INET: u8 = 1;
const NFTA_CHAIN_NAME: u16 = 3;
const NFTA_CHAIN_HOOK: u16 = 4;
const NFTA_CHAIN_POLICY: u16 = 5;
const NFTA_HOOK_HOOKNUM: u16 = 1;
const NFTA_RULE_HANDLE: u16 = 3;
const NFTA_TARGET_NAME: u16 = 1;
const NFTA_IMMEDIATE_DATA: u16 = 2;
const NFTA_MATCH_NAME: u16 = 1;
const NFTA_MATCH_INFO: u16 = 3;
const NFTA_META_KEY: u16 = 2;
const NFTA_PAYLOAD_BASE: u16 = 2;
const NFTA_PAYLOAD_OFFSET: u16 = 3;
const NFTA_BITWISE_MASK: u16 = 4;
const NFTA_CMP_DATA: u16 = 3;
const TCP_FLAGS_OFFSET: u32 = 13;

/// The order of removal. `nat` comes first, because the load balancer firewall in `filter` must stay as long as the NAT rules exist.
const TABLES: [&str; 3] = ["nat", "filter", "mangle"];
/// The number of messages per transaction. This many fit into the default socket buffer.
const BATCH: usize = 1000;
const READ_ATTEMPTS: usize = 5;

/// Removes kube-proxy's chains except those in `kept` of the table `filter`, and returns the number of deleted chains.
pub(super) fn remove(family: Family, kept: &[&str]) -> Result<usize, SocketError> {
    let mut socket = Socket::open(Subsystem::Netfilter)?;
    let mut deleted = 0;
    for (table, inventory) in TABLES.into_iter().zip(read(&mut socket, family_number(family))?) {
        let removal = inventory.removal(table, kept);
        let steps: Vec<_> =
            (removal.delete_jumps.iter().map(|jump| (Kind::DeleteRule, jump.chain.as_str(), Some(jump.id))))
                .chain(removal.flush.iter().map(|chain| (Kind::DeleteRule, *chain, None)))
                .chain(removal.delete.iter().map(|chain| (Kind::DeleteChain, *chain, None)))
                .collect();
        for steps in steps.chunks(BATCH) {
            let mut batch = Batch::begin(family, table);
            for &(kind, chain, handle) in steps {
                match kind {
                    Kind::DeleteChain => batch.delete_chain(chain),
                    _ => batch.delete_rules(chain, handle),
                }
            }
            socket.transact(&batch.end())?;
        }
        deleted += removal.delete.len();
    }
    Ok(deleted)
}

/// A request for the chains of all tables of a family.
fn chains_request(family: u8) -> Vec<u8> {
    message(Kind::GetChain.number(), DUMP, &netfilter_header(family), |_| {})
}

fn rules_request(family: u8, table: &str, chain: &str) -> Vec<u8> {
    Kind::GetRule.request(DUMP, family, table, |body| _ = body.text(RULE_CHAIN, chain))
}

fn read(socket: &mut Socket, family: u8) -> Result<[Inventory<u64>; 3], SocketError> {
    let mut tables: [Inventory<u64>; 3] = Default::default();
    socket.request(&chains_request(family), |body| {
        let attrs = netfilter_attributes(body);
        if let Some(index) = TABLES.iter().position(|table| text(attrs, TABLE_NAME) == Some(*table))
            && let Some(name) = text(attrs, NFTA_CHAIN_NAME)
        {
            tables[index].chains.push(name.to_owned());
        }
    })?;
    for (table, inventory) in TABLES.into_iter().zip(&mut tables) {
        for chain in inventory.chains.iter().filter(|chain| !is_proxy_chain(chain)) {
            inventory.jumps.extend(read_jumps(socket, family, table, chain)?);
        }
    }
    Ok(tables)
}

pub(super) fn read_nat(family: Family) -> Result<Inventory<u64>, SocketError> {
    let [nat, ..] = read(&mut Socket::open(Subsystem::Netfilter)?, family_number(family))?;
    Ok(nat)
}

/// Reads a built-in chain and the chains that it sends all clients to. That is enough to tell whether the built-in chain drops packets
/// by default. The other chains are skipped, because a node can have thousands of them.
pub(super) fn read_filter_chain(family: Family, built_in: &str) -> Result<Inventory<u64>, SocketError> {
    let (mut socket, family) = (Socket::open(Subsystem::Netfilter)?, family_number(family));
    let mut inventory = Inventory::default();
    let mut pending = vec![built_in.to_owned()];
    while let Some(chain) = pending.pop() {
        let is_skipped = is_proxy_chain(&chain) && chain != KUBE_FORWARD && chain != KUBE_NODEPORTS;
        if is_skipped || inventory.chains.contains(&chain) {
            continue;
        }
        let Some(drops) = read_policy_drops(&mut socket, family, "filter", &chain)? else { continue };
        let jumps = read_jumps(&mut socket, family, "filter", &chain)?;
        let is_followed = |jump: &&Jump<u64>| jump.is_unconditional || (jump.is_general && chain == "INPUT");
        pending.extend(jumps.iter().filter(is_followed).map(|jump| jump.target.clone()));
        inventory.jumps.extend(jumps);
        inventory.chains_with_drop_policy.extend(drops.then(|| chain.clone()));
        inventory.chains.push(chain);
    }
    Ok(inventory)
}

pub(crate) fn has_chain(family: Family, table: &str, chain: &str) -> bool {
    let found = Socket::open(Subsystem::Netfilter)
        .and_then(|mut socket| read_policy_drops(&mut socket, family_number(family), table, chain));
    matches!(found, Ok(Some(_)))
}

/// Returns the chains of the forward hook that drop DNAT connections by default. The chain `FORWARD` of iptables is left out. Each chain is
/// returned as `family table chain`, the format that `nft` uses.
pub(super) fn dropping_forward_chains() -> Result<Vec<String>, SocketError> {
    let (mut socket, mut found) = (Socket::open(Subsystem::Netfilter)?, Vec::new());
    for (family, number) in
        [("inet", NFPROTO_INET), ("ip", family_number(Family::V4)), ("ip6", family_number(Family::V6))]
    {
        for (table, chain, drops_by_policy) in base_chains(&mut socket, number, hook::FORWARD)? {
            if number != NFPROTO_INET && table == "filter" && chain == "FORWARD" {
                continue;
            }
            let decisions =
                dump(&mut socket, &rules_request(number, &table, &chain), rule_drops_dnat_traffic)?;
            if decisions.first().copied().unwrap_or(drops_by_policy) {
                found.push(format!("{family} {table} {chain}"));
            }
        }
    }
    Ok(found)
}

/// Returns the chains of the input hook that may drop a family's packets, as `family table chain`. The proxies' own rules do not count.
pub(super) fn filtering_input_chains(family: Family) -> Result<Vec<String>, SocketError> {
    let (mut socket, mut found) = (Socket::open(Subsystem::Netfilter)?, Vec::new());
    for (word, number) in [(family_word(family), family_number(family)), ("inet", NFPROTO_INET)] {
        for (table, base, mut drops) in base_chains(&mut socket, number, hook::INPUT)? {
            if table.starts_with(TABLE) || table == DRAIN_TABLE {
                continue;
            }
            let (mut pending, mut visited) = (vec![base.clone()], HashSet::new());
            while !drops && let Some(target) = pending.pop() {
                drops = matches!(target.as_str(), "DROP" | "REJECT");
                if !is_kubernetes_chain(&target) && visited.insert(target.clone()) {
                    pending.extend(dump(&mut socket, &rules_request(number, &table, &target), worst_target)?);
                }
            }
            found.extend(drops.then(|| format!("{word} {table} {base}")));
        }
    }
    Ok(found)
}

/// The target of a rule. A verdict map counts as `DROP`, because its elements are not read.
fn worst_target(body: &[u8]) -> Option<String> {
    let last = items(find_attr(netfilter_attributes(body), RULE_EXPRESSIONS)?).last()?;
    if text(last, EXPR_NAME) == Some("lookup") {
        Some("DROP".to_owned())
    } else {
        Some(parse_jump("", body)?.target)
    }
}

/// The chains of a hook, each as its table, its name, and whether its policy drops packets.
fn base_chains(
    socket: &mut Socket,
    family: u8,
    hook: u32,
) -> Result<Vec<(String, String, bool)>, SocketError> {
    dump(socket, &chains_request(family), |body| {
        let attrs = netfilter_attributes(body);
        let is_attached = number(find_attr(attrs, NFTA_CHAIN_HOOK)?, NFTA_HOOK_HOOKNUM)? == hook;
        let (table, chain) = (text(attrs, TABLE_NAME)?, text(attrs, NFTA_CHAIN_NAME)?);
        is_attached.then(|| (table.to_owned(), chain.to_owned(), policy_drops(attrs)))
    })
}

/// True for a rule that drops every packet, false for `ct status dnat accept`, and `None` for any other rule.
fn rule_drops_dnat_traffic(body: &[u8]) -> Option<bool> {
    let expressions = find_attr(netfilter_attributes(body), RULE_EXPRESSIONS)?;
    let names = items(expressions).filter_map(|expression| text(expression, EXPR_NAME));
    let names: Vec<&str> = names.filter(|name| !matches!(*name, "counter" | "log")).collect();
    let masks_dnat = |expression| {
        let mask = find_attr(find_attr(expression, EXPR_DATA)?, NFTA_BITWISE_MASK)?;
        Some(fixed(mask, DATA_VALUE)? == ct::DNAT.to_ne_bytes())
    };
    match (names.as_slice(), parse_jump("", body)?.target.as_str()) {
        ([_], "DROP" | "REJECT") => Some(true),
        (["ct", "bitwise", "cmp", _], "ACCEPT") => {
            items(expressions).any(|expression| masks_dnat(expression) == Some(true)).then_some(false)
        }
        _ => None,
    }
}

/// Whether a chain's policy drops packets, or `None` if the chain does not exist.
fn read_policy_drops(
    socket: &mut Socket,
    family: u8,
    table: &str,
    chain: &str,
) -> Result<Option<bool>, SocketError> {
    let request = Kind::GetChain.request(ACK, family, table, |body| _ = body.text(NFTA_CHAIN_NAME, chain));
    socket.find(&request, |body| Some(policy_drops(netfilter_attributes(body))))
}

fn policy_drops(chain: &[u8]) -> bool {
    number(chain, NFTA_CHAIN_POLICY) == Some(DROP.cast_unsigned())
}

fn read_jumps(
    socket: &mut Socket,
    family: u8,
    table: &str,
    chain: &str,
) -> Result<Vec<Jump<u64>>, SocketError> {
    dump(socket, &rules_request(family, table, chain), |body| parse_jump(chain, body))
}

/// Decodes the responses to a dump request. A transaction in any table interrupts the dump, which is then repeated.
fn dump<T>(
    socket: &mut Socket,
    request: &[u8],
    decode: impl Fn(&[u8]) -> Option<T>,
) -> Result<Vec<T>, SocketError> {
    for _ in 0..READ_ATTEMPTS {
        match socket.collect(request, &decode) {
            Err(SocketError::Disturbed) => {}
            result => return result,
        }
    }
    Err(SocketError::Disturbed)
}

/// The destinations for which the `nat` table checks node ports.
pub(super) fn node_port_destinations(family: Family) -> Result<Vec<Destination>, SocketError> {
    Socket::open(Subsystem::Netfilter)?.collect(
        &rules_request(family_number(family), "nat", "KUBE-SERVICES"),
        |body| {
            parse_destination(body)
                .filter(|_| parse_jump("", body).is_some_and(|jump| jump.target == "KUBE-NODEPORTS"))
        },
    )
}

fn parse_destination(body: &[u8]) -> Option<Destination> {
    let expressions = find_attr(netfilter_attributes(body), RULE_EXPRESSIONS)?;
    let (mut compared, mut any_local) = (None, false);
    for expression in items(expressions) {
        let data = find_attr(expression, EXPR_DATA)?;
        match text(expression, EXPR_NAME)? {
            "cmp" => compared = find_attr(find_attr(data, NFTA_CMP_DATA)?, DATA_VALUE),
            "match" => any_local |= text(data, NFTA_MATCH_NAME) == Some("addrtype"),
            _ => {}
        }
    }
    if any_local {
        // The only comparison in such a rule excludes loopback.
        return Some(Destination::AnyLocal { loopback: compared.is_none() });
    }
    address_of(compared?).map(Destination::Address)
}

fn parse_jump(chain: &str, body: &[u8]) -> Option<Jump<u64>> {
    let attrs = netfilter_attributes(body);
    let id = u64::from_be_bytes(fixed(attrs, NFTA_RULE_HANDLE)?);
    let expressions = find_attr(attrs, RULE_EXPRESSIONS)?;
    let last = items(expressions).last()?;
    let data = find_attr(last, EXPR_DATA)?;
    let target = match text(last, EXPR_NAME)? {
        "target" => text(data, NFTA_TARGET_NAME)?,
        "reject" => "REJECT",
        "immediate" => {
            let verdict = find_attr(find_attr(data, NFTA_IMMEDIATE_DATA)?, DATA_VERDICT)?;
            match number(verdict, VERDICT_CODE)?.cast_signed() {
                DROP => "DROP",
                ACCEPT => "ACCEPT",
                _ => text(verdict, VERDICT_CHAIN).unwrap_or("RETURN"),
            }
        }
        _ => return None,
    };
    let conditions = || items(expressions).filter(|expression| is_condition(expression));
    // For `-i +`, which firewalld uses, iptables loads the interface but compares it with nothing.
    let is_unconditional = conditions().all(|expression| text(expression, EXPR_NAME) == Some("meta"));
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
    let data = find_attr(expression, EXPR_DATA)?;
    if text(expression, EXPR_NAME)? != "match" || text(data, NFTA_MATCH_NAME)? != "tcp" {
        return None;
    }
    let (first, last) = find_attr(data, NFTA_MATCH_INFO)?.get(4..8)?.split_first_chunk()?;
    (first == last).then_some(u16::from_ne_bytes(*first))
}

fn is_condition(expression: &[u8]) -> bool {
    let match_name = || text(find_attr(expression, EXPR_DATA)?, NFTA_MATCH_NAME);
    match text(expression, EXPR_NAME) {
        Some("counter" | "log" | "target" | "reject" | "immediate") => false,
        Some("match") => match_name() != Some("comment"),
        _ => true,
    }
}

/// Whether a condition selects neither an address nor a port.
fn is_general_condition(expression: &[u8]) -> bool {
    let data = find_attr(expression, EXPR_DATA).unwrap_or_default();
    let number = |attribute| number(data, attribute);
    match text(expression, EXPR_NAME) {
        // A mask or a comparison depends on the expression before it, which loads the value.
        Some("bitwise" | "cmp" | "limit") => true,
        Some("meta") => matches!(number(NFTA_META_KEY), Some(meta::IIFNAME | meta::L4PROTO)),
        Some("payload") => {
            number(NFTA_PAYLOAD_BASE) == Some(Header::Transport as u32)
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
