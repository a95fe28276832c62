//! Renders a table as input for `nft -f`. The text is for human readers, for `--dry-run -o nft`, and for tests against the `nft` tool.

use std::{
    collections::BTreeMap,
    fmt::{self, Write as _},
};

use service_api::address::Family;

use super::{
    diff::Table,
    model::{
        Base, BaseKind, Chain, Container, Element, Hook, Key, KeyShape, PRIORITY_DSTNAT, PRIORITY_SRCNAT,
        Rule, Side, Statement, Verdict, family_word,
    },
    shared::{CLIENT_KEY, Entry, Field, MAX_CLIENTS, SharedSet, Term},
};
use crate::{
    names::{TABLE, TABLE_COMMENT},
    scheduler::{SEED, Scheduler, Slots},
};

/// Renders the whole table of a family, sorted by name.
pub fn table(table: &Table, family: Family) -> String {
    let mut text = String::new();
    // Writing to a string does not fail.
    let _ = write_table(&mut text, table, family);
    text
}

fn write_table(out: &mut String, table: &Table, family: Family) -> fmt::Result {
    writeln!(out, "table {} {TABLE} {{", family_word(family))?;
    writeln!(out, "\tcomment \"{TABLE_COMMENT}\"")?;
    let mut elements: BTreeMap<Container, BTreeMap<Key, &Element>> = BTreeMap::new();
    for element in table.elements() {
        elements.entry(element.container).or_default().insert(element.key, element);
    }
    for container in Container::ALL {
        write_container(out, container, family, elements.get(&container))?;
    }
    if table.capacity.is_some() {
        write_shared_sets(out, table, family)?;
    }
    let sets: BTreeMap<_, _> = table.affinity().map(|set| (&set.name, set)).collect();
    for (name, set) in sets {
        let (key, size) = if set.has_ids {
            (format!("typeof {}", fields_text(CLIENT_KEY, family, "1")), MAX_CLIENTS)
        } else {
            (format!("type {}", address_type(family)), 65_535)
        };
        writeln!(out, "\n\tset {name} {{\n\t\t{key}\n\t\tsize {size}")?;
        writeln!(out, "\t\tflags dynamic,timeout\n\t\ttimeout {}s\n\t}}", set.timeout)?;
    }
    let chains: BTreeMap<_, _> =
        table.scheduled_chains().map(|(chain, scheduler)| (&chain.name, (chain, scheduler))).collect();
    // A rule can only refer to a chain that exists, so all chains are declared before the first rule.
    for (chain, _) in chains.values().filter(|(chain, _)| chain.base.is_none()) {
        writeln!(out, "\n\tchain {} {{\n\t}}", chain.name)?;
    }
    for (chain, scheduler) in chains.values() {
        write_chain(out, chain, family, *scheduler)?;
    }
    let shared: BTreeMap<_, _> = table.shared_chains().map(|chain| (chain.name, chain.rules)).collect();
    for (name, rules) in shared {
        writeln!(out, "\n\tchain {name} {{")?;
        for terms in rules {
            let texts: Vec<String> = terms.iter().map(|term| term_text(term, family)).collect();
            writeln!(out, "\t\t{}", texts.join(" "))?;
        }
        writeln!(out, "\t}}")?;
    }
    writeln!(out, "}}")
}

fn write_shared_sets(out: &mut String, table: &Table, family: Family) -> fmt::Result {
    let routes: BTreeMap<_, _> = table.routes().map(|route| (route.frontend, route)).collect();
    let mut elements: BTreeMap<SharedSet, Vec<String>> = BTreeMap::new();
    for (frontend, route) in routes {
        let key = key_text(frontend);
        for entry in route.entries() {
            elements.entry(entry.set(frontend)).or_default().push(match entry {
                Entry::Slot { slot, endpoint, .. } => {
                    format!("{key} . {slot} : {} . {}", endpoint.ip, endpoint.port)
                }
                Entry::Size { slots, .. } => format!("{key} . {slots}"),
                Entry::Frontend { service, .. } => format!("{key} comment \"{service}\""),
            });
        }
    }
    for set in SharedSet::all() {
        let (name, key) = (set.name(), fields_text(set.key(), family, "1"));
        match set.value().map(|value| fields_text(value, family, "1")) {
            Some(value) => writeln!(out, "\n\tmap {name} {{\n\t\ttypeof {key} : {value}")?,
            None => writeln!(out, "\n\tset {name} {{\n\t\ttypeof {key}")?,
        }
        if let Some(texts) = elements.get(&set) {
            writeln!(out, "\t\telements = {{ {} }}", texts.join(",\n\t\t\t     "))?;
        }
        writeln!(out, "\t}}")?;
    }
    Ok(())
}

/// Renders a concatenation of fields. A number field is rendered as `numgen random mod`, followed by `modulus`.
fn fields_text(fields: &[Field], family: Family, modulus: &str) -> String {
    let ip = family_word(family);
    let texts = fields.iter().map(|field| match field {
        Field::Source => format!("{ip} saddr"),
        Field::Destination => format!("{ip} daddr"),
        Field::Protocol => "meta l4proto".to_owned(),
        Field::Port => "th dport".to_owned(),
        Field::Number => format!("numgen random mod {modulus}"),
    });
    texts.collect::<Vec<_>>().join(" . ")
}

fn term_text(term: &Term, family: Family) -> String {
    let key = |fields, number: u32| fields_text(fields, family, &format!("1 offset {number}"));
    let lookup = |set: SharedSet, number| format!("{} @{}", key(set.key(), number), set.name());
    match *term {
        Term::Plain(ref statement) => statement_text(statement, family, Scheduler::Random),
        Term::FrontendIn(set) => lookup(set, 0),
        Term::SizeIs(list, slots) => lookup(SharedSet::Sizes(list), slots),
        Term::IsClient(ref set, id) => format!("{} @{set}", key(CLIENT_KEY, id)),
        Term::SlotChoice(list, slots) => {
            let map = SharedSet::Endpoints(list);
            let key = fields_text(map.key(), family, &slots.to_string());
            format!("dnat {} addr . port to {key} map @{}", family_word(family), map.name())
        }
        Term::RecordClient(ref set, id) => format!("update @{set} {{ {} }}", key(CLIENT_KEY, id)),
        Term::OneIn(count) => format!("numgen random mod {count} 0"),
    }
}

pub(super) const fn icmp_word(family: Family) -> &'static str {
    match family {
        Family::V4 => "icmp",
        Family::V6 => "icmpv6",
    }
}

pub(super) const fn address_type(family: Family) -> &'static str {
    match family {
        Family::V4 => "ipv4_addr",
        Family::V6 => "ipv6_addr",
    }
}

fn key_type(shape: KeyShape, family: Family) -> String {
    let address = address_type(family);
    match shape {
        KeyShape::Address => address.to_owned(),
        KeyShape::AddressAndPort => format!("{address} . inet_proto . inet_service"),
        KeyShape::Port => "inet_proto . inet_service".to_owned(),
        KeyShape::Connection => format!("{address} . {address} . inet_proto . inet_service"),
    }
}

fn write_container(
    out: &mut String,
    container: Container,
    family: Family,
    elements: Option<&BTreeMap<Key, &Element>>,
) -> fmt::Result {
    let (word, verdict) = if container.is_map() { ("map", " : verdict") } else { ("set", "") };
    writeln!(out, "\n\t{word} {} {{", container.name())?;
    writeln!(out, "\t\ttype {}{verdict}", key_type(container.shape(), family))?;
    writeln!(out, "\t\tcomment \"{}\"", container.comment())?;
    if let Some(elements) = elements {
        let texts: Vec<String> = elements.values().map(|element| element_text(element)).collect();
        writeln!(out, "\t\telements = {{ {} }}", texts.join(",\n\t\t\t     "))?;
    }
    writeln!(out, "\t}}")
}

fn key_text(key: Key) -> String {
    match key {
        Key::Address(ip) => ip.to_string(),
        Key::AddressAndPort(ip, protocol, port) => format!("{ip} . {protocol} . {port}"),
        Key::Port(protocol, port) => format!("{protocol} . {port}"),
        Key::Connection(ip, protocol, port) => format!("{ip} . {ip} . {protocol} . {port}"),
    }
}

/// Renders an element as `key comment "text" : verdict`.
pub(crate) fn element_text(element: &Element) -> String {
    let mut text = key_text(element.key);
    if let Some(comment) = &element.comment {
        let _ = write!(text, " comment \"{comment}\"");
    }
    match &element.verdict {
        None => {}
        Some(Verdict::Drop) => text.push_str(" : drop"),
        Some(Verdict::Goto(chain)) => {
            let _ = write!(text, " : goto {chain}");
        }
    }
    text
}

fn write_chain(out: &mut String, chain: &Chain, family: Family, scheduler: Scheduler) -> fmt::Result {
    writeln!(out, "\n\tchain {} {{", chain.name)?;
    if let Some(comment) = chain.comment {
        writeln!(out, "\t\tcomment \"{comment}\"")?;
    }
    if let Some(base) = chain.base {
        writeln!(out, "\t\t{}", base_text(base))?;
    }
    for rule in &chain.rules {
        writeln!(out, "\t\t{}", rule_text(rule, family, scheduler))?;
    }
    writeln!(out, "\t}}")
}

fn base_text(base: Base) -> String {
    let kind = match base.kind {
        BaseKind::Filter => "filter",
        BaseKind::Nat => "nat",
    };
    format!("type {kind} hook {} priority {}; policy accept;", hook_word(base.hook), priority(base))
}

/// The name of a hook in rules.
pub(crate) const fn hook_word(hook: Hook) -> &'static str {
    match hook {
        Hook::Prerouting => "prerouting",
        Hook::Input => "input",
        Hook::Forward => "forward",
        Hook::Output => "output",
        Hook::Postrouting => "postrouting",
    }
}

/// Renders a priority, by name where `nft` accepts a name. Releases of `nft` before 1.0.9 accept `dstnat` only at the prerouting hook.
fn priority(base: Base) -> String {
    match (base.priority, base.hook) {
        (0, _) => "filter".to_owned(),
        (PRIORITY_DSTNAT, Hook::Prerouting) => "dstnat".to_owned(),
        (PRIORITY_SRCNAT, Hook::Postrouting) => "srcnat".to_owned(),
        (number, Hook::Prerouting) if number < PRIORITY_DSTNAT => {
            format!("dstnat - {}", PRIORITY_DSTNAT - number)
        }
        (number, _) => number.to_string(),
    }
}

/// A rule as `nft` prints it.
fn rule_text(rule: &Rule, family: Family, scheduler: Scheduler) -> String {
    let mut texts: Vec<String> =
        rule.statements.iter().map(|statement| statement_text(statement, family, scheduler)).collect();
    if let Some(comment) = rule.comment {
        texts.push(format!("comment \"{comment}\""));
    }
    texts.join(" ")
}

fn statement_text(statement: &Statement, family: Family, scheduler: Scheduler) -> String {
    let ip = family_word(family);
    let choose_slot = |slots: u32| match scheduler {
        Scheduler::Random => format!("numgen random mod {slots}"),
        Scheduler::RoundRobin => format!("numgen inc mod {slots}"),
        Scheduler::SourceHash => format!("jhash {ip} saddr mod {slots} seed {SEED:#x}"),
    };
    match statement {
        Statement::ConnectionIsNew => "ct state new".to_owned(),
        Statement::ConnectionIsRewritten => "ct status dnat".to_owned(),
        Statement::ProtocolIs(protocol) => format!("meta l4proto {protocol}"),
        Statement::AddressIn { side, negated, nets } => {
            let nets: Vec<String> = nets.iter().map(net_text).collect();
            let nets = if nets.len() == 1 { nets.concat() } else { format!("{{ {} }}", nets.join(", ")) };
            format!("{ip} {} {}{nets}", side.as_str(), if *negated { "!= " } else { "" })
        }
        Statement::AddressInSet { side, set } => format!("{ip} {} @{set}", side.as_str()),
        Statement::AddressIsLocal(Side::Source) => "fib saddr type local".to_owned(),
        Statement::AddressIsLocal(Side::Destination) => "fib daddr type local".to_owned(),
        Statement::Interface { negated, name, prefix } => {
            let (not, star) = (if *negated { "!= " } else { "" }, if *prefix { "*" } else { "" });
            format!("iifname {not}\"{name}{star}\"")
        }
        Statement::Marked(bits) => format!("meta mark & {bits:#010x} != 0x00000000"),
        Statement::ConnectionInSet(set) => {
            format!("{ip} saddr . {ip} daddr . meta l4proto . th dport @{set}")
        }
        Statement::Mark(bits) => format!("meta mark set meta mark | {bits:#010x}"),
        Statement::FlipMark(bits) => format!("meta mark set meta mark ^ {bits:#010x}"),
        Statement::Remember(set) => format!("update @{set} {{ {ip} saddr }}"),
        Statement::ByAddress(map) => format!("{ip} daddr . meta l4proto . th dport vmap @{map}"),
        Statement::ByPort(map) => format!("meta l4proto . th dport vmap @{map}"),
        Statement::SendToOneOf(endpoints) => {
            let slots = scheduler.endpoint_slots(endpoints);
            let elements = slots_text(&slots, |endpoint| format!("{} . {}", endpoint.ip, endpoint.port));
            format!("dnat {ip} addr . port to {} map {{ {elements} }}", choose_slot(slots.modulus()))
        }
        Statement::GotoOneOf(chains) => {
            let slots = scheduler.chain_slots(chains);
            let elements = slots_text(&slots, |chain| format!("goto {chain}"));
            format!("{} vmap {{ {elements} }}", choose_slot(slots.modulus()))
        }
        Statement::SendTo(endpoint) => format!("dnat to {endpoint}"),
        Statement::Masquerade => "masquerade fully-random".to_owned(),
        Statement::RedirectPing => format!("{} type echo-request redirect", icmp_word(family)),
        Statement::Reject => "reject".to_owned(),
        Statement::Drop => "drop".to_owned(),
        Statement::Jump(chain) => format!("jump {chain}"),
        Statement::Goto(chain) => format!("goto {chain}"),
    }
}

fn slots_text<T>(slots: &Slots<'_, T>, value: impl Fn(&T) -> String) -> String {
    let elements = slots.0.iter().map(|(range, target)| {
        if range.start() == range.end() {
            format!("{} : {}", range.start(), value(target))
        } else {
            format!("{}-{} : {}", range.start(), range.end(), value(target))
        }
    });
    elements.collect::<Vec<_>>().join(", ")
}

fn net_text(net: &ipnet::IpNet) -> String {
    if net.prefix_len() == net.max_prefix_len() { net.addr().to_string() } else { net.to_string() }
}
