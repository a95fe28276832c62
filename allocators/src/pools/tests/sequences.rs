//! Tests pools with random sequences of creates, deletes and holds.
//!
//! A *hold* sets a chosen value aside for a few seconds without storing a Service. A *member* of a pool is a Service that the pool selects.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

#[derive(Debug, Clone)]
enum Step {
    Create { name: u8, member: bool, requested: Option<u8> },
    Delete { name: u8 },
    Wait { seconds: u8 },
    Hold { name: u8 },
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (0_u8..60, any::<bool>(), prop::option::weighted(0.2, any::<u8>()))
            .prop_map(|(name, member, requested)| Step::Create { name, member, requested }),
        4 => (0_u8..60).prop_map(|name| Step::Delete { name }),
        1 => any::<u8>().prop_map(|seconds| Step::Wait { seconds }),
        1 => (0_u8..60).prop_map(|name| Step::Hold { name }),
    ]
}

fn pool_objects(cool_down: u8, exclusive: bool) -> Vec<ServicePool> {
    let gold = json!({
        "addresses": ["10.96.0.16/28", "10.96.0.240/28"], "nodePorts": [{"firstPort": 30010, "lastPort": 30029}],
        "coolDownSeconds": cool_down, "exclusive": exclusive, "priority": 1,
        "reservations": [{"address": "10.96.0.20", "namespace": "shop", "name": "s1"}],
        "serviceSelector": {"matchLabels": {"tier": "gold"}},
    });
    let other = json!({"addresses": ["10.96.0.64/29"], "serviceSelector": {"matchLabels": {"tier": "none"}}});
    vec![pool("gold", gold), pool("other", other)]
}

proptest! {
    #![proptest_config(crate::slow_property())]

    #[test]
    fn random_steps_neither_duplicate_nor_leak_a_value(
        steps in prop::collection::vec(step(), 1..150), cool_down in 0_u8..40, exclusive in any::<bool>()
    ) {
        let mut cluster = Cluster::new(&pool_objects(cool_down, exclusive));
        let mut stored: BTreeMap<u8, Service> = BTreeMap::new();
        for step in steps {
            match step {
                Step::Create { name, member, requested } if !stored.contains_key(&name) => {
                    cluster.is_member = member;
                    let spec = requested.map_or(json!({}), |n| {
                        let ip = format!("10.96.0.{n}");
                        json!({"clusterIP": ip, "clusterIPs": [ip]})
                    });
                    if let Ok(service) = cluster.create(&format!("s{name}"), spec) {
                        stored.insert(name, service);
                    }
                }
                Step::Create { .. } => {}
                Step::Delete { name } => {
                    if let Some(service) = stored.remove(&name) {
                        cluster.delete(&service);
                    }
                }
                Step::Wait { seconds } => {
                    cluster.now += Seconds::from(seconds);
                    cluster.pools.advance(cluster.now, &cluster.ledger);
                }
                Step::Hold { name } => {
                    let mut service = service(&format!("h{name}"), json!({}));
                    if let Ok(plan) = cluster.plan(&mut service) {
                        cluster.pools.hold(Value::Address(plan.take_addresses[0]), cluster.now + 5);
                    }
                }
            }
            let ips: BTreeSet<String> = stored.values().map(ip).collect();
            let ports: BTreeSet<i32> = stored.values().map(port).collect();
            prop_assert_eq!(ips.len(), stored.len());
            prop_assert_eq!(ports.len(), stored.len());
            let taken: BTreeSet<String> = cluster.ledger.addresses.iter().map(|a| a.to_string()).collect();
            prop_assert_eq!(&taken, &ips);
        }
        for service in stored.values() {
            cluster.delete(service);
        }
        cluster.now += 10_000;
        cluster.pools.advance(cluster.now, &cluster.ledger);
        let mut allocated = BTreeSet::new();
        cluster.is_member = true;
        for i in 0..254 {
            let created = cluster.create(&format!("n{i}"), json!({"type": "ClusterIP"}));
            // One address stays reserved.
            prop_assert_eq!(created.is_ok(), i < 253, "unexpected result for Service n{}: {:?}", i, created);
            allocated.extend(created.ok().map(|s| ip(&s)));
        }
        prop_assert_eq!(allocated.len(), 253);
    }

    #[test]
    fn chooser_without_pools_chooses_the_same_values_as_plan_create(seed in any::<u64>(), count in 1_u8..70) {
        let mut without_pools = ledger();
        let mut rng = StdRng::seed_from_u64(seed);
        let mut cluster = Cluster::new(&[]);
        cluster.rng = StdRng::seed_from_u64(seed);
        for i in 0..count {
            let mut expected = service(&format!("s{i}"), json!({}));
            let mut found = expected.clone();
            let plan = without_pools.plan_create(&mut expected, &mut rng, PlanOptions::default());
            let chooser_plan = cluster.plan(&mut found);
            prop_assert_eq!(&plan, &chooser_plan);
            prop_assert_eq!(expected, found);
            if let (Ok(plan), Ok(chooser_plan)) = (plan, chooser_plan) {
                without_pools.commit(&plan);
                cluster.commit(&chooser_plan);
            }
        }
    }

    #[test]
    fn non_members_can_fill_the_whole_range_and_get_its_lowest_addresses_last(seed in any::<u64>()) {
        let mut cluster = Cluster::new(&[pool("x", json!({
            "addresses": ["10.96.0.8/29", "10.96.0.128/27"], "serviceSelector": {"matchLabels": {"tier": "gold"}},
        }))]);
        (cluster.rng, cluster.is_member) = (StdRng::seed_from_u64(seed), false);
        let mut allocated = Vec::new();
        for i in 0..254 {
            allocated.push(ip(&cluster.create(&format!("s{i}"), json!({"type": "ClusterIP"})).unwrap()));
        }
        let last: BTreeSet<&String> = allocated[254 - 16..].iter().collect();
        let lower: Vec<String> = (1..=16).map(|n| format!("10.96.0.{n}")).collect();
        prop_assert_eq!(last, lower.iter().collect::<BTreeSet<_>>(), "the first 16 addresses are chosen last, as without the pool");
        prop_assert_eq!(allocated.iter().collect::<BTreeSet<_>>().len(), 254);
    }
}
