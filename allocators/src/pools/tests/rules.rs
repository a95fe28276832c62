//! One test for each rule of a pool. A *member* of a pool is a Service that the pool selects.
//!
//! The lower *band* is the first part of a pool or range, which automatic allocation uses last. A *cool-down* keeps a released value for
//! its last Service. A *hold* sets a chosen value aside until its Service is stored.

use rstest::rstest;

use super::*;

const GOLD: &str = r#"{"addresses": ["10.96.0.128/28"], "nodePorts": [{"firstPort": 30032, "lastPort": 30041}],
    "serviceSelector": {"matchLabels": {"tier": "gold"}}}"#;

#[allow(clippy::needless_pass_by_value)] // Callers pass the result of `json!`.
fn gold_pool(overrides: serde_json::Value) -> ServicePool {
    let mut spec: serde_json::Value = serde_json::from_str(GOLD).unwrap();
    for (key, value) in overrides.as_object().cloned().unwrap_or_default() {
        spec[key] = value;
    }
    pool("gold", spec)
}

#[test]
fn create_uses_the_upper_band_then_the_lower_band_then_falls_back() {
    let mut cluster = Cluster::new(&[gold_pool(json!({"lowerBand": {"addresses": 4, "nodePorts": 2}}))]);
    let services: Vec<Service> =
        (0..18).map(|i| cluster.create(&format!("s{i}"), json!({})).unwrap()).collect();
    let last_byte = |s: &Service| ip(s).rsplit('.').next().unwrap().parse::<u32>().unwrap();
    // A pool's CIDR has no network or broadcast address of its own.
    assert!(
        services[..12].iter().all(|s| (132..144).contains(&last_byte(s))),
        "the upper band is used first"
    );
    assert!(services[12..16].iter().all(|s| (128..132).contains(&last_byte(s))));
    assert!(services[16..].iter().all(|s| !(128..144).contains(&last_byte(s))));
    assert!(services[..8].iter().all(|s| (30034..=30041).contains(&port(s))));
    assert!(services[8..10].iter().all(|s| (30032..30034).contains(&port(s))));
    assert!(services[10..].iter().all(|s| !(30032..=30041).contains(&port(s))));
}

#[test]
fn create_is_rejected_outside_a_pool_that_forbids_fallback() {
    let mut cluster = Cluster::new(&[gold_pool(json!({"fallback": "Forbidden"}))]);
    for i in 0..10 {
        cluster.create(&format!("s{i}"), json!({})).unwrap();
    }
    let error = cluster.create("extra", json!({})).unwrap_err();
    assert!(error.contains("ServicePool gold has no free node ports (10 in total: 10 used"), "{error}");
    assert!(error.ends_with("the pool forbids fallback, so add a range to it or allow fallback"), "{error}");
    let error = cluster
        .create("requester", json!({"clusterIP": "10.96.0.9", "clusterIPs": ["10.96.0.9"]}))
        .unwrap_err();
    assert!(error.contains("10.96.0.9 is outside of ServicePool gold"), "{error}");
}

#[test]
fn create_gives_no_value_of_an_exclusive_pool_to_a_non_member() {
    let mut cluster = Cluster::new(&[gold_pool(json!({"exclusive": true}))]);
    cluster.is_member = false;
    let error = cluster
        .create("requester", json!({"clusterIP": "10.96.0.130", "clusterIPs": ["10.96.0.130"]}))
        .unwrap_err();
    assert!(
        error.contains("10.96.0.130 is in ServicePool gold, which is exclusive to other Services"),
        "{error}"
    );
    let mut count = 0;
    while let Ok(service) = cluster.create(&format!("s{count}"), json!({})) {
        assert!(!(30032..=30041).contains(&port(&service)));
        count += 1;
    }
    assert_eq!(count, 64 - 10, "only the node ports outside the pool are allocated");
}

#[test]
fn create_gives_a_reserved_value_only_to_its_service_until_it_expires() {
    let reservations = json!([
        {"address": "10.96.0.135", "namespace": "shop", "name": "checkout", "until": "1970-01-01T01:00:00Z"},
        {"nodePort": 30040, "namespace": "shop", "name": "checkout"},
    ]);
    let mut cluster = Cluster::new(&[gold_pool(json!({"reservations": reservations}))]);
    let requested = json!({"clusterIP": "10.96.0.135", "clusterIPs": ["10.96.0.135"]});
    let error = cluster.create("other", requested.clone()).unwrap_err();
    assert!(
        error.contains("10.96.0.135 is reserved for Service shop/checkout by ServicePool gold"),
        "{error}"
    );
    let checkout = cluster.create("checkout", json!({})).unwrap();
    assert_eq!((ip(&checkout).as_str(), port(&checkout)), ("10.96.0.135", 30040));
    cluster.delete(&checkout);
    for i in 0..30 {
        let other = cluster.create(&format!("s{i}"), json!({})).unwrap();
        assert!(ip(&other) != "10.96.0.135" && port(&other) != 30040);
    }
    cluster.now = 3600;
    cluster.create("other", requested).unwrap();
}

#[test]
fn create_chooses_a_value_whose_reservation_has_expired() {
    let reserved =
        json!([{"address": "10.96.0.135", "namespace": "a", "name": "b", "until": "1970-01-01T01:00:00Z"}]);
    let mut cluster = Cluster::new(&[gold_pool(
        json!({"reservations": reserved, "nodePorts": [], "fallback": "Forbidden"}),
    )]);
    for i in 0..15 {
        cluster.create(&format!("s{i}"), json!({})).unwrap();
    }
    assert!(cluster.create("extra", json!({})).is_err());
    cluster.now = 3600;
    cluster.pools.advance(cluster.now, &cluster.ledger);
    assert_eq!(ip(&cluster.create("extra", json!({})).unwrap()), "10.96.0.135");
}

#[test]
fn create_reuses_released_values_after_their_cool_down_oldest_first() {
    let mut cluster =
        Cluster::new(&[gold_pool(json!({"coolDownSeconds": 60, "fallback": "Forbidden", "nodePorts": []}))]);
    let services: Vec<Service> =
        (0..16).map(|i| cluster.create(&format!("s{i}"), json!({})).unwrap()).collect();
    for service in [&services[4], &services[2], &services[9]] {
        cluster.delete(service);
        cluster.now += 10;
    }
    assert!(cluster.create("new", json!({})).is_err(), "all released addresses are still cooling down");
    let requested = json!({"clusterIP": ip(&services[9]), "clusterIPs": [ip(&services[9])]});
    let error = cluster.create("new", requested).unwrap_err();
    assert!(
        error.contains(
            "was released by Service shop/s9 and is cooling down in ServicePool gold for another 50s"
        ),
        "{error}"
    );
    let again = cluster.create("s2", json!({})).unwrap();
    assert_eq!(ip(&again), ip(&services[2]), "a Service of the same name gets its address back immediately");
    cluster.now += 100;
    assert_eq!(ip(&cluster.create("new", json!({})).unwrap()), ip(&services[4]));
    assert_eq!(ip(&cluster.create("newer", json!({})).unwrap()), ip(&services[9]));
}

#[test]
fn create_skips_a_held_value_until_the_hold_expires() {
    let mut cluster = Cluster::new(&[gold_pool(json!({"fallback": "Forbidden", "nodePorts": []}))]);
    for i in 0..16 {
        let mut service = service(&format!("s{i}"), json!({}));
        let plan = cluster.plan(&mut service).unwrap();
        cluster.pools.hold(Value::Address(plan.take_addresses[0]), cluster.now + 5);
    }
    assert!(cluster.create("extra", json!({})).is_err());
    cluster.now += 5;
    cluster.pools.advance(cluster.now, &cluster.ledger);
    cluster.create("extra", json!({})).unwrap();
}

#[test]
fn update_in_a_full_range_does_not_reuse_a_node_port_that_is_now_in_an_exclusive_pool() {
    let mut cluster = Cluster::new(&[]);
    let old = cluster.create("old", json!({"ports": [{"port": 80, "nodePort": 30032}]})).unwrap();
    for i in 1..64 {
        cluster.create(&format!("s{i}"), json!({})).unwrap();
    }
    let mut update_with = |objects: &[ServicePool]| {
        let mut new = old.clone();
        new.spec.as_mut().unwrap().ports.as_mut().unwrap()[0].node_port = None;
        let mut pools = Pools::new(objects);
        pools.adopt(&cluster.pools, &cluster.ledger);
        let mut source = Chooser::new(&pools, &new, &BTreeMap::new(), cluster.now, &mut cluster.rng);
        let plan = cluster.ledger.plan_update_from(&old, &mut new, &mut source, PlanOptions::default());
        plan.map(|_| port(&new))
    };
    assert_eq!(update_with(&[]), Ok(30032));
    let exclusive_pool =
        gold_pool(json!({"exclusive": true, "serviceSelector": {"matchLabels": {"tier": "other"}}}));
    let error = update_with(&[exclusive_pool]).unwrap_err().to_string();
    assert!(error.contains("range is full"), "{error}");
}

#[test]
fn membership_returns_the_selecting_pool_with_the_highest_priority() {
    let general = pool("a-general", json!({"addresses": ["10.96.0.64/28"]}));
    let pools = Pools::new(&[general.clone(), gold_pool(json!({"priority": 1}))]);
    let names: Vec<&str> = pools.names().map(|(_, name)| name).collect();
    assert_eq!(names, ["gold", "a-general"]);
    let found = |service: &Service| {
        pools.membership_of(service, &BTreeMap::new()).pool(Kind::V4).map(|id| names[id.0])
    };
    let mut service = service("a", json!({}));
    assert_eq!(found(&service), Some("gold"));
    service.metadata.labels = None;
    assert_eq!(found(&service), Some("a-general"));
    let team_pool = pool(
        "team",
        json!({"addresses": ["10.96.0.64/28"], "namespaceSelector": {"matchLabels": {"team": "x"}}}),
    );
    let pools = Pools::new(&[team_pool]);
    assert_eq!(pools.membership_of(&service, &BTreeMap::new()).pool(Kind::V4), None);
    assert!(
        pools.membership_of(&service, &[("team".to_owned(), "x".to_owned())].into()).pool(Kind::V4).is_some()
    );
}

#[test]
fn new_reports_each_fault_of_a_pool() {
    let bad = pool(
        "bad",
        json!({
            "addresses": ["10.96.0.136/29", "10.97.0.0/24", "x", "fd00::/48"],
            "nodePorts": [{"firstPort": 1, "lastPort": 10}, {"firstPort": 9, "lastPort": 0}],
            "namespaceSelector": {"matchExpressions": [{"key": "a", "operator": "Like"}]},
            "reservations": [
                {"address": "10.1.1.1", "namespace": "a", "name": "b"},
                {"address": "x", "namespace": "a", "name": "b"},
                {"nodePort": 1, "namespace": "A_", "name": "b"},
                {"nodePort": 2, "namespace": "a", "name": "b"},
            ],
        }),
    );
    let pools = Pools::new(&[bad, gold_pool(json!({"priority": 1}))]);
    let texts: Vec<String> = pools.faults().iter().map(|f| format!("{}: {}", f.pool, f.text)).collect();
    assert_texts(
        &texts,
        &[
            "bad: \"x\" is not a valid CIDR for a pool; host bits must be zero, and an IPv6 prefix must be /64 or longer",
            "bad: \"fd00::/48\" is not a valid CIDR for a pool; host bits must be zero, and an IPv6 prefix must be /64 or longer",
            "bad: 9-0 is not a valid port range",
            "bad: namespaceSelector: \"Like\" is not a valid label selector operator: it must be In, NotIn, Exists or DoesNotExist; the pool selects no Services",
            "bad: 10.96.0.136/29 is entirely within ServicePool gold, which takes precedence",
            "bad: the reservation of 10.1.1.1 for Service a/b is outside of the pool",
            "bad: the reservation for Service a/b has an invalid address or node port",
            "bad: the reservation for Service A_/b has an invalid namespace or name",
        ],
    );
    let outside: Vec<String> = pools.outside(&ledger()).into_iter().map(|f| f.text).collect();
    let ignored =
        "the reservation of 2 for Service a/b is ignored: the value is excluded or outside the usable ranges";
    assert_texts(
        &outside,
        &["10.97.0.0/24 is in no ServiceCIDR", "1-10 is in no usable node port range", ignored],
    );
}

fn assert_texts(found: &[String], expected: &[&str]) {
    assert_eq!(found, expected, "{found:#?}");
}

#[test]
fn usage_counts_requested_and_chosen_values_by_band() {
    let mut cluster = Cluster::new(&[gold_pool(json!({"lowerBand": {"addresses": 4}}))]);
    cluster.create("a", json!({"clusterIP": "10.96.0.129", "clusterIPs": ["10.96.0.129"]})).unwrap();
    cluster.create("b", json!({})).unwrap();
    let [addresses, ports] = [Kind::V4, Kind::Port].map(|kind| cluster.counts("gold", kind));
    assert_eq!((addresses.used, addresses.free), ([1, 1], [3, 11]));
    assert_eq!((ports.total_used(), ports.total_free()), (2, 8));
    assert!(!cluster.pools.availability("gold", &cluster.ledger, 0).contains_key(&Kind::V6));
}

#[test]
fn adopt_keeps_allocations_and_cool_downs_when_a_pool_changes() {
    let mut cluster = Cluster::new(&[gold_pool(json!({"coolDownSeconds": 60, "nodePorts": []}))]);
    let a = cluster.create("a", json!({})).unwrap();
    let b = cluster.create("b", json!({})).unwrap();
    cluster.delete(&b);
    let mut after =
        Pools::new(&[gold_pool(json!({"coolDownSeconds": 60, "nodePorts": [], "fallback": "Forbidden"}))]);
    after.adopt(&cluster.pools, &cluster.ledger);
    cluster.pools = after;
    let rest: Vec<String> =
        (0..14).map(|i| ip(&cluster.create(&format!("s{i}"), json!({})).unwrap())).collect();
    assert!(!rest.contains(&ip(&a)) && !rest.contains(&ip(&b)));
    assert!(cluster.create("extra", json!({})).is_err());
}

#[test]
fn pool_that_covers_a_whole_range_has_the_same_bands_by_default() {
    let mut cluster = Cluster::new(&[pool("all", json!({"addresses": ["10.96.0.0/24"]}))]);
    for number in 17..=254 {
        let created = cluster.create(&format!("s{number}"), json!({"type": "ClusterIP"})).unwrap();
        assert!(ip(&created).parse::<std::net::Ipv4Addr>().unwrap().octets()[3] > 16, "{}", ip(&created));
    }
    let counts = cluster.counts("all", Kind::V4);
    assert_eq!((counts.used, counts.free), ([0, 238], [16, 0]));
}

#[rstest]
#[case::cooling(1059, (2, 1), Some(1060))]
#[case::cooled(1060, (2, 0), Some(1200))]
#[case::expired(1200, (1, 0), None)]
fn availability_counts_the_values_that_new_members_can_get(
    #[case] now: Seconds,
    #[case] withheld: (u64, u64),
    #[case] first_available: Option<Seconds>,
) {
    let reservations = json!([
        {"address": "10.96.0.128", "namespace": "shop", "name": "stored"},
        {"address": "10.96.0.129", "namespace": "shop", "name": "deleted"},
        {"address": "10.96.0.130", "namespace": "shop", "name": "absent", "until": "1970-01-01T00:20:00Z"},
    ]);
    let spec = json!({"coolDownSeconds": 60, "nodePorts": [], "fallback": "Forbidden", "reservations": reservations});
    let mut cluster = Cluster::new(&[gold_pool(spec)]);
    cluster.create("stored", json!({})).unwrap();
    for name in ["deleted", "unreserved"] {
        let service = cluster.create(name, json!({})).unwrap();
        cluster.delete(&service);
    }
    let values = cluster.pools.availability("gold", &cluster.ledger, now)[&Kind::V4];
    assert_eq!(values.withheld, Withheld { reserved: withheld.0, cooling: withheld.1, first_available });
    cluster.now = now;
    cluster.pools.advance(now, &cluster.ledger);
    let admitted = (0..16).filter(|number| cluster.create(&format!("s{number}"), json!({})).is_ok()).count();
    assert_eq!(values.total_free(), admitted as u64);
}
