//! Renders tables as input for `nft -j -f` (libnftables-json(5)).

use ipnet::IpNet;
use serde_json::{Value, json};
use service_api::address::Family;

use super::{
    diff::Table,
    model::{
        BaseKind, Chain, Container, Element, Key, KeyShape, Rule, Side, Statement, Verdict, family_word,
    },
    render::{address_type, hook_word, icmp_word},
};
use crate::{
    endpoint::EndpointAddress,
    names::{Name, TABLE, TABLE_COMMENT},
    scheduler::{SEED, Scheduler, Slots},
};

/// All tables as one document.
pub(crate) fn tables(tables: &[(Family, Table)]) -> String {
    let mut items = vec![json!({"metainfo": {"json_schema_version": 1}})];
    for (family, table) in tables {
        items.extend(objects(table, *family));
    }
    let document = json!({"nftables": items});
    serde_json::to_string_pretty(&document).map_or_else(|_| String::new(), |text| text + "\n")
}

fn objects(table: &Table, family: Family) -> Vec<Value> {
    let word = family_word(family);
    let mut items = vec![add("table", json!({"family": word, "name": TABLE, "comment": TABLE_COMMENT}))];
    for container in Container::ALL {
        items.push(container_object(container, family));
    }
    let mut sets: Vec<_> = table.affinity().collect();
    sets.sort_by_key(|set| &set.name);
    items.extend(sets.iter().map(|set| {
        add(
            "set",
            json!({"family": word, "table": TABLE, "name": set.name.as_ref(), "type": address_type(family),
            "flags": ["timeout", "dynamic"], "timeout": set.timeout, "size": 65535}),
        )
    }));
    let mut chains: Vec<_> = table.scheduled_chains().collect();
    chains.sort_by_key(|(chain, _)| &chain.name);
    items.extend(chains.iter().map(|(chain, _)| chain_object(chain, family)));
    for (chain, scheduler) in chains {
        items.extend(chain.rules.iter().map(|rule| rule_object(chain, rule, family, scheduler)));
    }
    let mut elements: Vec<&Element> = table.elements().collect();
    elements.sort_by_key(|element| (element.container, element.key));
    items.extend(elements.iter().map(|element| element_object(element, family)));
    items
}

#[allow(clippy::needless_pass_by_value)]
fn add(kind: &str, object: Value) -> Value {
    json!({"add": {kind: object}})
}

fn container_object(container: Container, family: Family) -> Value {
    let address = address_type(family);
    let kind = match container.shape() {
        KeyShape::Address => json!(address),
        KeyShape::AddressAndPort => json!([address, "inet_proto", "inet_service"]),
        KeyShape::Port => json!(["inet_proto", "inet_service"]),
        KeyShape::Connection => json!([address, address, "inet_proto", "inet_service"]),
    };
    let mut object = json!({"family": family_word(family), "table": TABLE, "name": container.name(), "type": kind,
        "comment": container.comment()});
    if container.is_map() {
        object["map"] = json!("verdict");
        return add("map", object);
    }
    add("set", object)
}

fn chain_object(chain: &Chain, family: Family) -> Value {
    let mut object = json!({"family": family_word(family), "table": TABLE, "name": chain.name.as_ref()});
    if let Some(base) = chain.base {
        let kind = match base.kind {
            BaseKind::Filter => "filter",
            BaseKind::Nat => "nat",
        };
        object["type"] = json!(kind);
        object["hook"] = json!(hook_word(base.hook));
        object["prio"] = json!(base.priority);
        object["policy"] = json!("accept");
    }
    if let Some(comment) = chain.comment {
        object["comment"] = json!(comment);
    }
    add("chain", object)
}

fn element_object(element: &Element, family: Family) -> Value {
    let key = match element.key {
        Key::Address(ip) => json!(ip.to_string()),
        Key::AddressAndPort(ip, protocol, port) => {
            json!({"concat": [ip.to_string(), protocol.as_str(), port]})
        }
        Key::Port(protocol, port) => json!({"concat": [protocol.as_str(), port]}),
        Key::Connection(ip, protocol, port) => {
            json!({"concat": [ip.to_string(), ip.to_string(), protocol.as_str(), port]})
        }
    };
    let key = match &element.comment {
        Some(comment) => json!({"elem": {"val": key, "comment": comment.as_ref()}}),
        None => key,
    };
    let value = match &element.verdict {
        None => key,
        Some(Verdict::Drop) => json!([key, {"drop": null}]),
        Some(Verdict::Goto(chain)) => json!([key, goto(chain)]),
    };
    let name = element.container.name();
    add("element", json!({"family": family_word(family), "table": TABLE, "name": name, "elem": [value]}))
}

fn goto(chain: &Name) -> Value {
    json!({"goto": {"target": chain.as_ref()}})
}

fn rule_object(chain: &Chain, rule: &Rule, family: Family, scheduler: Scheduler) -> Value {
    let mut statements = Vec::new();
    for statement in &rule.statements {
        // For `nft`, the match of an echo request is a statement of its own.
        if *statement == Statement::RedirectPing {
            let kind = json!({"payload": {"protocol": icmp_word(family), "field": "type"}});
            statements.push(matches("==", kind, json!("echo-request")));
        }
        statements.push(statement_json(statement, family, scheduler));
    }
    let mut object = json!({"family": family_word(family), "table": TABLE, "chain": chain.name.as_ref(),
        "expr": statements});
    if let Some(comment) = rule.comment {
        object["comment"] = json!(comment);
    }
    add("rule", object)
}

fn address(side: Side, family: Family) -> Value {
    json!({"payload": {"protocol": family_word(family), "field": side.as_str()}})
}

fn meta(key: &str) -> Value {
    json!({"meta": {"key": key}})
}

#[allow(clippy::needless_pass_by_value)]
fn matches(op: &str, left: Value, right: Value) -> Value {
    json!({"match": {"op": op, "left": left, "right": right}})
}

fn comparison(negated: bool) -> &'static str {
    if negated { "!=" } else { "==" }
}

fn net_json(net: &IpNet) -> Value {
    if net.prefix_len() == net.max_prefix_len() {
        return json!(net.addr().to_string());
    }
    json!({"prefix": {"addr": net.addr().to_string(), "len": net.prefix_len()}})
}

fn port() -> Value {
    json!({"payload": {"protocol": "th", "field": "dport"}})
}

/// The key and the data of a map that chooses an endpoint or a chain from `slots`.
fn slot_map<T>(
    slots: &Slots<'_, T>,
    value: impl Fn(&T) -> Value,
    family: Family,
    scheduler: Scheduler,
) -> Value {
    let elements = slots.0.iter().map(|(range, target)| {
        if range.start() == range.end() {
            json!([range.start(), value(target)])
        } else {
            json!([{"range": [range.start(), range.end()]}, value(target)])
        }
    });
    json!({"key": choose_slot(slots.modulus(), family, scheduler), "data": {"set": elements.collect::<Vec<_>>()}})
}

fn choose_slot(slots: u32, family: Family, scheduler: Scheduler) -> Value {
    let numgen = |mode| json!({"numgen": {"mode": mode, "mod": slots, "offset": 0}});
    match scheduler {
        Scheduler::Random => numgen("random"),
        Scheduler::RoundRobin => numgen("inc"),
        Scheduler::SourceHash => {
            json!({"jhash": {"mod": slots, "seed": SEED, "expr": address(Side::Source, family)}})
        }
    }
}

fn statement_json(statement: &Statement, family: Family, scheduler: Scheduler) -> Value {
    match statement {
        Statement::ConnectionIsNew => matches("in", json!({"ct": {"key": "state"}}), json!("new")),
        Statement::ConnectionIsRewritten => matches("in", json!({"ct": {"key": "status"}}), json!("dnat")),
        Statement::ProtocolIs(protocol) => matches("==", meta("l4proto"), json!(protocol.as_str())),
        Statement::AddressIn { side, negated, nets } => {
            let right = match &nets[..] {
                [one] => net_json(one),
                nets => json!({"set": nets.iter().map(net_json).collect::<Vec<_>>()}),
            };
            matches(comparison(*negated), address(*side, family), right)
        }
        Statement::AddressInSet { side, set } => {
            matches("==", address(*side, family), json!(format!("@{set}")))
        }
        Statement::AddressIsLocal(side) => {
            matches("==", json!({"fib": {"result": "type", "flags": [side.as_str()]}}), json!("local"))
        }
        Statement::Interface { negated, name, prefix } => {
            let star = if *prefix { "*" } else { "" };
            matches(comparison(*negated), meta("iifname"), json!(format!("{name}{star}")))
        }
        Statement::Marked(bits) => matches("!=", json!({"&": [meta("mark"), bits]}), json!(0)),
        Statement::ConnectionInSet(set) => {
            let parts = json!({"concat": [address(Side::Source, family), address(Side::Destination, family),
                meta("l4proto"), port()]});
            matches("==", parts, json!(format!("@{set}")))
        }
        Statement::Mark(bits) => {
            json!({"mangle": {"key": meta("mark"), "value": {"|": [meta("mark"), bits]}}})
        }
        Statement::FlipMark(bits) => {
            json!({"mangle": {"key": meta("mark"), "value": {"^": [meta("mark"), bits]}}})
        }
        Statement::Remember(set) => {
            let elem = address(Side::Source, family);
            json!({"set": {"op": "update", "elem": elem, "set": format!("@{set}")}})
        }
        decision => terminal_statement(decision, family, scheduler),
    }
}

fn terminal_statement(statement: &Statement, family: Family, scheduler: Scheduler) -> Value {
    match statement {
        Statement::ByAddress(map) => {
            let key = json!({"concat": [address(Side::Destination, family), meta("l4proto"), port()]});
            json!({"vmap": {"key": key, "data": format!("@{map}")}})
        }
        Statement::ByPort(map) => {
            json!({"vmap": {"key": {"concat": [meta("l4proto"), port()]}, "data": format!("@{map}")}})
        }
        Statement::SendToOneOf(endpoints) => {
            let value =
                |endpoint: &EndpointAddress| json!({"concat": [endpoint.ip.to_string(), endpoint.port]});
            let map =
                json!({"map": slot_map(&scheduler.endpoint_slots(endpoints), value, family, scheduler)});
            json!({"dnat": {"family": family_word(family), "addr": map}})
        }
        Statement::GotoOneOf(chains) => {
            json!({"vmap": slot_map(&scheduler.chain_slots(chains), goto, family, scheduler)})
        }
        Statement::SendTo(endpoint) => {
            json!({"dnat": {"addr": endpoint.ip.to_string(), "port": endpoint.port}})
        }
        Statement::Masquerade => json!({"masquerade": {"flags": "fully-random"}}),
        Statement::RedirectPing => json!({"redirect": null}),
        Statement::Reject => json!({"reject": null}),
        Statement::Jump(chain) => json!({"jump": {"target": chain.as_ref()}}),
        Statement::Goto(chain) => goto(chain),
        _ => json!({"drop": null}),
    }
}
