//! Fuzzes the decoder with mutations of valid messages. Set `FUZZ_ROUNDS` for a longer run.

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use service_api::address::Family;
use service_netlink::{
    message::{error_of, messages},
    nftables::generation_of,
};

use super::{AnonymousSetNames, Snapshot, encode, is_our_table, lower_step};
use crate::{
    endpoint::{EndpointAddress, Protocol, ServiceKey},
    nft::{
        model::{
            AffinitySet, Base, BaseKind, Chain, Container, Element, Hook, Key, Rule, Side, Statement, Verdict,
        },
        op::Op,
        shared::{AffinityChain, Policy, Route},
    },
};

/// Steps that use every kind of message and instruction. The kernel's dumps have the same format as these requests.
fn corpus(family: Family) -> Vec<Op> {
    let ip = if family == Family::V4 { "10.0.0.1" } else { "fd00::1" }.parse().unwrap();
    let (endpoint, key) = (EndpointAddress { ip, port: 80 }, Key::AddressAndPort(ip, Protocol::Udp, 53));
    let rules = [
        Rule::new([Statement::ConnectionIsNew, Statement::Mark(1), Statement::Masquerade])
            .with_comment("comment"),
        Rule::new([Statement::AddressIsLocal(Side::Source), Statement::Reject]),
        Rule::new([Statement::SendToOneOf(vec![endpoint])]),
        Rule::new([Statement::GotoOneOf(vec!["c".into()]), Statement::Goto("c".into())]),
    ];
    let base = Some(Base { kind: BaseKind::Nat, hook: Hook::Output, priority: -100 });
    let chain = Chain { base, ..Chain::new("c", rules) };
    let affinity = AffinityChain {
        name: "c".into(),
        protocol: Protocol::Udp,
        clients: AffinitySet { name: "clients".into(), timeout: 9, has_ids: true },
        endpoints: vec![(endpoint, 7)],
    };
    let service = ServiceKey::new("a", "b");
    let route = Route {
        frontend: key,
        service,
        policy: Policy::ExternalLocal,
        endpoints: vec![endpoint],
        local: vec![endpoint],
    };
    let verdict = Some(Verdict::Goto("c".into()));
    let element = Element { container: Container::ServiceIps, key, verdict, comment: Some("a/b".into()) };
    let mut steps = vec![Op::AddTable, Op::AddChain(chain.clone()), Op::AddElement(element)];
    steps.push(Op::AddAffinitySet(affinity.clients.clone()));
    steps.extend(Op::rules(&chain, crate::scheduler::Scheduler::SourceHash));
    steps.extend(Op::shared_rules(&chain.name, affinity.rules()));
    steps.extend(Op::entries(key, &[], &route.entries()));
    steps
}

fn encoded(family: Family) -> Vec<u8> {
    encode(
        &corpus(family),
        family,
        crate::names::TABLE,
        &mut AnonymousSetNames::avoiding(&std::iter::empty()),
    )
    .0
}

fn decode(bytes: &[u8], family: Family) -> Snapshot {
    let mut snapshot = Snapshot::default();
    for (head, body) in messages(bytes) {
        let _ = (is_our_table(body, crate::names::TABLE), generation_of(body), error_of(body));
        match head.r#type & 0xff {
            0 => snapshot.on_table(body),
            3 => snapshot.on_chain(body),
            6 => snapshot.on_rule(body),
            9 => snapshot.on_set(body),
            _ => snapshot.on_elements(body, family),
        }
    }
    snapshot.finish();
    snapshot
}

#[test]
fn decoding_inverts_encoding() {
    for family in [Family::V4, Family::V6] {
        let snapshot = decode(&encoded(family), family);
        let desired: Vec<_> = corpus(family).iter().filter_map(|step| lower_step(step, family)).collect();
        let rules = &snapshot.chains["c"].rules;
        assert_eq!(rules.len(), desired.len());
        for (rule, desired) in rules.iter().zip(&desired) {
            assert!(rule.equals_planned(desired, &snapshot), "{rule:?} is not {desired:?}");
        }
        assert_eq!((snapshot.elements.len(), snapshot.entries.values().flatten().count()), (1, 5));
    }
}

#[test]
fn corrupt_messages_neither_panic_nor_hang() {
    let rounds = std::env::var("FUZZ_ROUNDS").map_or(2000, |text| text.parse().unwrap());
    let mut rng = StdRng::seed_from_u64(1);
    for family in [Family::V4, Family::V6] {
        let valid = encoded(family);
        for _ in 0..rounds {
            let mut bytes = valid.clone();
            for _ in 0..rng.random_range(1..40) {
                let at = rng.random_range(0..bytes.len());
                match rng.random_range(0..100) {
                    0 => bytes.truncate(at + 1),
                    // Lengths and types are small numbers at even offsets.
                    1..50 => bytes[at & !1] = rng.random_range(0..24),
                    _ => bytes[at] = rng.random(),
                }
            }
            let snapshot = decode(&bytes, family);
            let rules = snapshot.chains.values().flat_map(|chain| &chain.rules);
            let found: usize =
                rules.map(|rule| rule.endpoints(&snapshot).count() + rule.targets(&snapshot).count()).sum();
            assert!(found + snapshot.sets_to_read().len() <= bytes.len());
        }
    }
}
