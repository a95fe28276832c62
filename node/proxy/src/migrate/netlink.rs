//! Reads the tables of iptables-nft, and removes kube-proxy's chains. These are nftables objects, so no iptables program is needed.

use netlink_bindings::utils::find_attr;
use service_api::address::Family;
use service_netlink::{
    attributes::{Attributes as _, fixed, items, number, text},
    expressions::{
        ACCEPT, DATA_VALUE, DATA_VERDICT, DROP, EXPR_DATA, EXPR_NAME, Header, VERDICT_CHAIN, VERDICT_CODE,
        ct, meta,
    },
    message::{ACK, DUMP, family_number, message, netfilter_attributes, netfilter_header},
    nftables::{Batch, Kind, RULE_CHAIN, RULE_EXPRESSIONS, TABLE_NAME, hook},
    socket::{Socket, SocketError, Subsystem},
};

use super::{
    matches::Match,
    plan::{Inventory, Jump, KUBE_FORWARD, KUBE_NODEPORTS},
};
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
const NFTA_LOOKUP_DREG: u16 = 3;
const NFT_REG_VERDICT: u32 = 0;
const NFTA_MATCH_NAME: u16 = 1;
const NFTA_MATCH_INFO: u16 = 3;
const NFTA_META_KEY: u16 = 2;
const NFTA_PAYLOAD_BASE: u16 = 2;
const NFTA_PAYLOAD_OFFSET: u16 = 3;
const NFTA_BITWISE_MASK: u16 = 4;
const TCP_FLAGS_OFFSET: u32 = 13;

/// The target of a rule that has a verdict map, whose elements are not read.
pub(super) const VERDICT_MAP: &str = "verdict map";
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

/// The rules of a chain, or none if it does not exist.
pub(super) fn read_chain(family: u8, table: &str, chain: &str) -> Result<Vec<Jump<u64>>, SocketError> {
    read_jumps(&mut Socket::open(Subsystem::Netfilter)?, family, table, chain)
}

/// A chain that is attached to a hook.
pub(super) struct BaseChain {
    pub(super) number: u8,
    /// The table's family, as `nft` names it.
    pub(super) family: &'static str,
    pub(super) table: String,
    pub(super) name: String,
    /// Whether the chain's policy drops packets.
    pub(super) drops: bool,
}

/// Returns the chains of the forward hook that drop DNAT connections by default. The chain `FORWARD` of iptables is left out. Each chain is
/// returned as `family table chain`, the format that `nft` uses.
pub(super) fn dropping_forward_chains() -> Result<Vec<String>, SocketError> {
    let (mut socket, mut found) = (Socket::open(Subsystem::Netfilter)?, Vec::new());
    for BaseChain { number, family, table, name, drops } in
        base_chains(&[Family::V4, Family::V6], hook::FORWARD)?
    {
        if number != NFPROTO_INET && table == "filter" && name == "FORWARD" {
            continue;
        }
        let decisions = dump(&mut socket, &rules_request(number, &table, &name), rule_drops_dnat_traffic)?;
        if decisions.first().copied().unwrap_or(drops) {
            found.push(format!("{family} {table} {name}"));
        }
    }
    Ok(found)
}

/// Returns the chains of the input hook that a family's packets pass, except those of the proxies.
pub(super) fn input_chains(family: Family) -> Result<Vec<BaseChain>, SocketError> {
    let mut chains = base_chains(&[family], hook::INPUT)?;
    chains.retain(|chain| !chain.table.starts_with(TABLE) && chain.table != DRAIN_TABLE);
    Ok(chains)
}

/// The chains of a hook that the packets of these families pass.
fn base_chains(families: &[Family], hook: u32) -> Result<Vec<BaseChain>, SocketError> {
    let (mut socket, mut chains) = (Socket::open(Subsystem::Netfilter)?, Vec::new());
    let families = families.iter().map(|family| (family_word(*family), family_number(*family)));
    for (family, family_number) in families.chain([("inet", NFPROTO_INET)]) {
        chains.extend(dump(&mut socket, &chains_request(family_number), |body| {
            let attrs = netfilter_attributes(body);
            let is_attached = number(find_attr(attrs, NFTA_CHAIN_HOOK)?, NFTA_HOOK_HOOKNUM)? == hook;
            let (table, name) =
                (text(attrs, TABLE_NAME)?.to_owned(), text(attrs, NFTA_CHAIN_NAME)?.to_owned());
            is_attached.then(|| BaseChain {
                number: family_number,
                family,
                table,
                name,
                drops: policy_drops(attrs),
            })
        })?);
    }
    Ok(chains)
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
    let rules = dump(socket, &rules_request(family, table, chain), |body| Some(parse_jump(chain, body)))?;
    Ok((1..).zip(rules).filter_map(|(number, jump)| Some(Jump { number, ..jump? })).collect())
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

fn parse_jump(chain: &str, body: &[u8]) -> Option<Jump<u64>> {
    let attrs = netfilter_attributes(body);
    let id = u64::from_be_bytes(fixed(attrs, NFTA_RULE_HANDLE)?);
    let expressions = find_attr(attrs, RULE_EXPRESSIONS)?;
    let verdict_map = items(expressions).find(|expression| {
        let result = find_attr(expression, EXPR_DATA).and_then(|data| number(data, NFTA_LOOKUP_DREG));
        text(expression, EXPR_NAME) == Some("lookup") && result == Some(NFT_REG_VERDICT)
    });
    let last = verdict_map.or_else(|| items(expressions).last())?;
    let data = find_attr(last, EXPR_DATA)?;
    let target = match text(last, EXPR_NAME)? {
        "target" => text(data, NFTA_TARGET_NAME)?,
        "reject" => "REJECT",
        "queue" => "NFQUEUE",
        "lookup" if verdict_map.is_some() => VERDICT_MAP,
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
    Some(Jump {
        chain: chain.to_owned(),
        target: target.to_owned(),
        is_unconditional,
        is_general: conditions().all(is_general_condition),
        matches: Match::of_expressions(expressions),
        number: 0,
        id,
    })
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
