//! Tests the pools that only reserve, and the order of precedence.

use proptest::prelude::*;
use rstest::rstest;
use serde_json::Value as Json;
use service_api::crds::EXPORT_LABEL;

use super::*;
use crate::AllocationTracker;

fn reservation(service: &str, port: u16) -> Json {
    json!({"namespace": "shop", "name": service, "nodePort": port})
}

fn pin(name: &str, reservations: &[Json]) -> ServicePool {
    pool(name, json!({"reservations": reservations}))
}

fn exported(mut pool: ServicePool) -> ServicePool {
    pool.metadata.labels = Some([(EXPORT_LABEL.to_owned(), "All".to_owned())].into());
    pool
}

fn tied(mut pool: ServicePool, ties: &str) -> ServicePool {
    pool.metadata.annotations = Some([(RESERVED_PORTS.to_owned(), ties.to_owned())].into());
    pool
}

fn ports(first: u16, last: u16) -> Json {
    json!([{"firstPort": first, "lastPort": last}])
}

fn blocked(cluster: &Cluster, pool: &ServicePool) -> Vec<String> {
    cluster.policy().blocked_reservations(pool, |_| None).iter().map(ToString::to_string).collect()
}

#[test]
fn a_pool_that_only_reserves_affects_only_its_service() {
    let address = json!({"namespace": "shop", "name": "postgres", "address": "10.96.0.200"});
    let mut cluster = Cluster::new(&[pin("a-pin", &[reservation("postgres", 30032), address])]);
    assert_eq!(cluster.pools.faults(), []);
    assert_eq!(cluster.pools.availability("a-pin", &cluster.ledger, 0), BTreeMap::new());
    assert_eq!(cluster.pools.membership(&BTreeMap::new(), &BTreeMap::new()), Membership::default());
    for number in 0..63 {
        cluster.create(&format!("s{number}"), json!({})).unwrap();
    }
    let error = cluster.create("last", json!({})).unwrap_err();
    assert!(error.contains("ServicePool a-pin withholds the most, 1 (it reserves them)"), "{error}");
    let postgres = cluster.create("postgres", json!({})).unwrap();
    assert_eq!((ip(&postgres).as_str(), port(&postgres)), ("10.96.0.200", 30032));
}

#[rstest]
#[case("Allowed", 63)]
#[case("Forbidden", 9)]
fn a_pool_that_only_reserves_lowers_the_free_count_of_a_range_by_its_reservation(
    #[case] fallback: &str,
    #[case] expected: u64,
    #[values(-1, 0, 1)] priority: i32,
) {
    let all =
        pool("all", json!({"nodePorts": ports(30000, 30009), "fallback": fallback, "priority": priority}));
    let cluster = Cluster::new(&[all, pin("a-pin", &[reservation("postgres", 30002)])]);
    let counts = cluster.policy().availability_in_port_range(crate::port::DEFAULT_RANGE).unwrap();
    assert_eq!(counts.total_free(), expected);
}

#[test]
fn an_expired_reservation_frees_its_value_and_is_neither_blocked_nor_listed() {
    let mut expiring = reservation("postgres", 30032);
    expiring["until"] = json!("1970-01-01T01:00:00Z");
    let objects = [pin("postgres", &[expiring])];
    let mut cluster = Cluster::new(&objects);
    let listed = |cluster: &Cluster| {
        Vec::from_iter(cluster.pools.listed_reservations(cluster.now).map(|listed| listed.to_string()))
    };
    assert_eq!(
        listed(&cluster),
        ["ServicePool postgres reserves 30032 for Service shop/postgres until 1970-01-01T01:00:00Z"]
    );
    cluster.now = 3600;
    for number in 0..64 {
        cluster.create(&format!("s{number}"), json!({})).unwrap();
    }
    assert_eq!((listed(&cluster), blocked(&cluster, &objects[0])), (Vec::new(), Vec::new()));
}

#[test]
fn pools_with_ranges_come_first_and_exports_last() {
    let objects = [
        exported(pin("a", &[reservation("restored", 30001), reservation("restored", 30002)])),
        pin("b", &[reservation("pinned", 30001), reservation("other", 30002), reservation("far", 20000)]),
        pool(
            "c",
            json!({"priority": -5, "nodePorts": ports(30000, 30009), "reservations": [reservation("member", 30001)]}),
        ),
    ];
    let mut cluster = Cluster::new(&objects);
    assert_eq!(cluster.pools.faults(), []);
    assert_eq!(
        blocked(&cluster, &objects[1]),
        [
            "Service shop/pinned cannot get 30001: ServicePool c reserves 30001 for Service shop/member",
            "Service shop/far cannot get 20000: it is excluded or outside the usable ranges (30000-30063)"
        ]
    );
    assert_eq!(
        blocked(&cluster, &objects[0]),
        [
            "Service shop/restored cannot get 30001 back: ServicePool c reserves 30001 for Service shop/member",
            "Service shop/restored cannot get 30002 back: ServicePool b reserves 30002 for Service shop/other"
        ]
    );
    let got =
        ["pinned", "restored", "member", "other"].map(|name| port(&cluster.create(name, json!({})).unwrap()));
    assert_eq!(got[2..], [30001, 30002]);
}

/// An export ties every node port, and a first pool ties none.
#[rstest]
#[case::another_port(30032, &["Service shop/web cannot get 30040 back: ServicePool web reserves 30032 for Service shop/web"])]
#[case::the_same_port(30040, &[])]
fn an_untied_reservation_precedes_the_tie_of_an_export(#[case] pinned: u16, #[case] conflicts: &[&str]) {
    let export = tied(exported(pin("export-1", &[reservation("web", 30040)])), "30040=80");
    let objects = [export, pin("web", &[reservation("web", pinned)])];
    let mut cluster = Cluster::new(&objects);
    assert_eq!((blocked(&cluster, &objects[1]), cluster.pools.faults()), (Vec::new(), &[][..]));
    assert_eq!(blocked(&cluster, &objects[0]), conflicts);
    assert_eq!(port(&cluster.create("web", json!({})).unwrap()), i32::from(pinned));
}

#[test]
fn require_pool_holds_only_for_a_service_that_can_use_its_reservation() {
    let reservations =
        [reservation("postgres", 30032), reservation("loser", 30032), reservation("far", 20000)];
    let cluster = Cluster::new(&[pin("postgres", &reservations)]);
    let check = |name| {
        cluster.policy().check_required(&service(name, json!({})), Some(&BTreeMap::new()), Some("postgres"))
    };
    assert_eq!(check("postgres"), Ok(()));
    for name in ["other", "loser", "far"] {
        assert!(matches!(check(name), Err(UnmetRequirement::NotReserved { .. })), "{name}");
    }
}

#[test]
fn a_pool_that_loses_the_only_port_of_its_service_reports_that() {
    let mut cluster =
        Cluster::new(&[pin("a", &[reservation("web", 30008)]), pin("b", &[reservation("web", 30009)])]);
    let web = cluster.create("web", json!({})).unwrap();
    let unused = cluster.policy().unused_reservations(&web, None);
    assert_eq!(
        Vec::from_iter(unused.iter().map(|unused| (&*unused.pool, unused.cause))),
        [("b", UnusedCause::OtherValue)]
    );
}

#[rstest]
#[case("30040=web", true)]
#[case("30040=http", false)]
#[case::perhaps_the_same_port("30040=80", false)]
fn another_pools_tie_to_another_port_blocks_a_reservation(#[case] ties: &str, #[case] is_rival: bool) {
    let reserved = [reservation("web", 30040)];
    let objects =
        [tied(exported(pin("export-1", &reserved)), "30040=http"), tied(pin("own", &reserved), ties)];
    let mut cluster = Cluster::new(&objects);
    let cause =
        "Service shop/web cannot get 30040 back: ServicePool own ties 30040 to port web instead of port http";
    assert_eq!(blocked(&cluster, &objects[0]), Vec::from_iter(is_rival.then_some(cause)));
    let ports = json!([{"name": "http", "port": 80, "protocol": "TCP"}, {"name": "web", "port": 81, "protocol": "TCP"}]);
    let web = cluster.create("web", json!({"ports": ports})).unwrap();
    assert_eq!(cluster.pools.is_on_another_port("export-1", &web, Value::Port(30040)), is_rival);
}

#[rstest]
#[case::no_selector(json!(null), 0, "team")]
#[case::empty_selector(json!({}), 0, "team")]
#[case::higher_priority(json!(null), 1, "all")]
#[case::both_have_selectors(json!({"matchExpressions": [{"key": "tier", "operator": "Exists"}]}), 0, "all")]
fn at_equal_priority_a_pool_with_a_selector_comes_first(
    #[case] selector: Json,
    #[case] priority: i32,
    #[case] winner: &str,
) {
    let all = pool(
        "all",
        json!({"nodePorts": ports(30000, 30019), "serviceSelector": selector, "priority": priority}),
    );
    let team = pool(
        "team",
        json!({"nodePorts": ports(30010, 30029), "serviceSelector": {"matchLabels": {"tier": "gold"}}}),
    );
    let pools = Pools::new(&[all, team]);
    let own = pools.membership_of(&service("web", json!({})), &BTreeMap::new()).pool(Kind::Port);
    assert_eq!([own.map(|id| pools.name(id)), pools.pool_of(Value::Port(30015))], [Some(winner); 2]);
    let is_tie = priority == 0 && winner == "all";
    assert_eq!([pools.ties("all").len(), pools.ties("team").len()], [0, usize::from(is_tie)]);
}

/// Everything that the pools say about a few ports and Services.
fn observe(policy: Policy<'_>) -> String {
    let pools = policy.pools;
    let values = (30000..30008).map(Value::Port).map(|value| {
        (pools.describe_reservation(value, policy.now), pools.accounting_for(value).collect::<Vec<_>>())
    });
    let services = (0..4).map(|number| {
        let key = ServiceKey::new("shop", format!("s{number}").as_str());
        (pools.reserved_values(&key).collect::<Vec<_>>(), pools.reserving_for(&key).collect::<Vec<_>>())
    });
    let chosen = (0..20).map(|seed| {
        let (mut new, mut rng) = (service("new", json!({})), StdRng::seed_from_u64(seed));
        let mut source = Chooser::new(pools, &new, &BTreeMap::new(), policy.now, &mut rng);
        policy.ledger.plan_create_from(&mut new, &mut source, PlanOptions::default()).map(|_| port(&new)).ok()
    });
    let faults: BTreeSet<_> = pools.faults().iter().map(|fault| (&fault.pool, &fault.text)).collect();
    let names: Vec<_> = pools.names().map(|(_, name)| name).collect();
    format!(
        "{:?}",
        (
            names,
            faults,
            Vec::from_iter(values),
            Vec::from_iter(services),
            Vec::from_iter(chosen),
            &pools.reserved_by_expiry
        )
    )
}

proptest! {
    #![proptest_config(crate::slow_property())]

    /// Each step sets one of six pools, or removes it if it has no reservation.
    #[test]
    fn single_changes_give_the_same_pools_as_a_rebuild(
        steps in prop::collection::vec((0..6_u8, 0..8_u8, prop::collection::vec((0..4_u8, 30000..30008_u16, any::<bool>()), 0..4)), 1..25)
    ) {
        let range = PortLedger::new(NodePortRange::new(30000, 30007).unwrap(), PortSharing::WithinService);
        let mut tracker = AllocationTracker::new(ClusterFamilies::single(Family::V4), range);
        tracker.ledger.addresses = ledger().addresses;
        let held = json!({"ports": [{"port": 80, "nodePort": 30003, "protocol": "TCP"}]});
        tracker.set_service(None, Some(&service("holder", held)), 0);
        let mut objects = BTreeMap::new();
        for (name, purpose, entries) in steps {
            let name = format!("p{name}");
            let reservations: Vec<_> = entries.iter().map(|&(owner, port, expires)| {
                let mut entry = reservation(&format!("s{owner}"), port);
                entry["until"] = json!(expires.then_some("2999-01-01T00:00:00Z"));
                entry
            }).collect();
            let object = match purpose {
                0 => pool(&name, json!({"nodePorts": ports(30000, 30004), "reservations": reservations})),
                1..4 => tied(exported(pin(&name, &reservations)), "30001=80"),
                _ => pin(&name, &reservations),
            };
            if reservations.is_empty() {
                objects.remove(&name);
                tracker.remove_pool(&name);
            } else {
                tracker.set_pool(&object);
                objects.insert(name, object);
            }
            let mut rebuilt = Pools::new(objects.values());
            rebuilt.adopt(&Pools::default(), &tracker.ledger);
            prop_assert_eq!(observe(tracker.policy(0)), observe(Policy { pools: &rebuilt, ..tracker.policy(0) }));
        }
    }
}
