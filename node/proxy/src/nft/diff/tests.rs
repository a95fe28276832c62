use super::*;
use crate::{
    endpoint::Protocol,
    nft::model::{AffinitySet, Rule, Statement, Verdict},
};

/// The rules of a Service that sends node port 30000 to a chain with one statement. `created` is the Service's creation time.
fn rules(created: i64, chain: &str, statement: Statement) -> Part {
    let key = Key::Port(Protocol::Tcp, 30_000);
    let verdict = Some(Verdict::Goto(chain.into()));
    let element = Element { container: Container::ServiceNodePorts, key, verdict, comment: None };
    let chains = vec![Chain::new(chain, [Rule::new([statement])])];
    let fragment = Fragment { chains, affinity: Vec::new(), elements: vec![element] };
    Part::new(created, fragment, SharedPart::default(), Scheduler::Random)
}

fn apply(table: &mut Table, key: &ServiceKey, rules: Option<Part>) -> Vec<Op> {
    let mut change = Change::default();
    table.set(key, rules, &mut change);
    table.steps(&change)
}

#[test]
fn changing_a_rule_flushes_the_chain_and_adds_the_new_rule() {
    let (mut table, key) = (Table::default(), ServiceKey::new("a", "b"));
    assert_eq!(apply(&mut table, &key, Some(rules(1, "x", Statement::Drop))).len(), 3);
    let ops = apply(&mut table, &key, Some(rules(1, "x", Statement::Reject)));
    std::assert_matches!(&ops[..], [Op::FlushChain(_), Op::AddRule { .. }]);
    assert!(apply(&mut table, &key, Some(rules(1, "x", Statement::Reject))).is_empty());
}

#[test]
fn the_older_service_owns_a_contested_frontend() {
    let mut table = Table::default();
    let (old, young) = (ServiceKey::new("z", "old"), ServiceKey::new("a", "young"));
    apply(&mut table, &old, Some(rules(1, "old", Statement::Drop)));
    let ops = apply(&mut table, &young, Some(rules(2, "young", Statement::Drop)));
    assert!(!ops.iter().any(|op| matches!(op, Op::AddElement(_) | Op::DeleteElement(_))), "{ops:?}");
    let ops = apply(&mut table, &old, None);
    std::assert_matches!(&ops[..], [Op::DeleteElement(_), Op::FlushChain(_), Op::AddElement(_)]);
    assert!(apply(&mut table, &young, None).iter().any(|op| matches!(op, Op::DeleteElement(_))));
    assert_eq!(table.elements().count(), 0);
}

#[test]
fn reverting_a_change_restores_the_table() {
    let (mut table, key) = (Table::default(), ServiceKey::new("a", "b"));
    apply(&mut table, &key, Some(rules(1, "x", Statement::Drop)));
    let mut change = Change::default();
    table.set(&key, Some(rules(1, "y", Statement::Drop)), &mut change);
    table.set(&ServiceKey::new("a", "c"), Some(rules(0, "c", Statement::Drop)), &mut change);
    table.revert(change);
    assert_eq!(table.chains().map(|chain| &*chain.name).collect::<Vec<_>>(), ["x"]);
    std::assert_matches!(&table.elements().next().unwrap().verdict, Some(Verdict::Goto(to)) if &**to == "x");
}

#[test]
fn a_set_with_a_new_timeout_is_recreated_after_its_rules_are_flushed() {
    let (mut table, key) = (Table::default(), ServiceKey::new("a", "b"));
    let with_timeout = |timeout| {
        let mut rules = rules(1, "x", Statement::Remember("affinity-x".into()));
        rules.fragment.affinity.push(AffinitySet { name: "affinity-x".into(), timeout, has_ids: false });
        Some(rules)
    };
    apply(&mut table, &key, with_timeout(1));
    let ops = apply(&mut table, &key, with_timeout(2));
    std::assert_matches!(
        &ops[..],
        [Op::FlushChain(_), Op::DeleteSet(_), Op::AddAffinitySet(_), Op::AddRule { .. }]
    );
}
