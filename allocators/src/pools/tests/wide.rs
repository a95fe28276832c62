//! Tests pools that are wider than the cluster's ranges.

use rstest::rstest;
use service_api::crds::Role;

use super::*;

fn everything(mut spec: serde_json::Value) -> ServicePool {
    spec["addresses"] = json!(["0.0.0.0/0", "::/0"]);
    spec["nodePorts"] = json!([{"firstPort": 1, "lastPort": 65535}]);
    pool("cluster", spec)
}

fn add_range(cluster: &mut Cluster, name: &str, cidr: &str, state: RangeState) {
    cluster.ledger.addresses.set_range(name, &[cidr.parse().unwrap()], state).unwrap();
}

fn sizes(cluster: &Cluster) -> Vec<(Kind, [u64; 2])> {
    let availability = cluster.pools.availability("cluster", &cluster.ledger, 0);
    availability.into_iter().map(|(kind, values)| (kind, values.size)).collect()
}

/// The cluster has 10.96.0.0/24 and the ports 30000-30063.
#[rstest]
#[case::wider("10.96.0.0/16", (29000, 31000), json!(null), (17, 30016))]
#[case::overlapping("10.0.0.0/8", (30010, 31000), json!(null), (17, 30016))]
#[case::everything("0.0.0.0/0", (1, 65535), json!(null), (17, 30016))]
#[case::own_size("0.0.0.0/0", (1, 65535), json!({"addresses": 100, "nodePorts": 40}), (100, 30040))]
#[case::own_size_overlapping("10.0.0.0/8", (30010, 31000), json!({"addresses": 4, "nodePorts": 2}), (4, 30012))]
#[case::no_band("0.0.0.0/0", (1, 65535), json!({"addresses": 0, "nodePorts": 0}), (1, 30000))]
fn the_whole_upper_band_is_used_first(
    #[case] cidr: &str,
    #[case] ports: (u16, u16),
    #[case] lower_band: serde_json::Value,
    #[case] upper_start: (u8, i32),
) {
    let spec = json!({"addresses": [cidr], "nodePorts": [{"firstPort": ports.0, "lastPort": ports.1}], "lowerBand": lower_band});
    let mut cluster = Cluster::new(&[pool("cluster", spec)]);
    let (mut addresses, mut ports) = (BTreeSet::new(), BTreeSet::new());
    for turn in 0..u32::from(255 - upper_start.0) {
        let needs_port = turn < (30064 - upper_start.1).unsigned_abs();
        let kind = if needs_port { "NodePort" } else { "ClusterIP" };
        let created = cluster.create(&format!("s{turn}"), json!({"type": kind})).unwrap();
        addresses.insert(ip(&created));
        ports.extend(needs_port.then(|| port(&created)));
    }
    assert_eq!(addresses, (upper_start.0..255).map(|host| format!("10.96.0.{host}")).collect());
    assert_eq!(ports, (upper_start.1..30064).collect());
}

#[test]
fn everything_follows_the_ranges_without_a_fault() {
    let mut cluster = Cluster::new(&[everything(json!({}))]);
    assert_eq!(sizes(&cluster), [(Kind::V4, [16, 238]), (Kind::Port, [16, 48])]);
    assert_eq!((cluster.pools.faults(), &cluster.pools.outside(&cluster.ledger)[..]), (&[][..], &[][..]));

    add_range(&mut cluster, "kubernetes", "10.96.0.0/24", RangeState::Deleting);
    add_range(&mut cluster, "new", "172.20.0.0/22", RangeState::Ready);
    add_range(&mut cluster, "six", "fd00::/120", RangeState::Ready);
    cluster.ledger.ports.set_range("static", "30060-30063".parse().unwrap(), Role::StaticOnly, None);
    assert_eq!(sizes(&cluster), [(Kind::V4, [64, 958]), (Kind::V6, [16, 239]), (Kind::Port, [16, 44])]);
    assert!(ip(&cluster.create("web", json!({})).unwrap()).starts_with("172.20."));

    for (value, band) in
        [("172.20.0.64", "lower"), ("172.20.0.65", "upper"), ("10.96.0.1", "lower"), ("30060", "lower")]
    {
        let origin = Origin::in_pool(&cluster.pools, &cluster.ledger, Value::parse(value).unwrap()).unwrap();
        assert_eq!(origin.to_string(), format!("the {band} band of ServicePool cluster"), "{value}");
    }
}

#[test]
fn all_of_ipv6_hands_out_each_unreserved_address_once() {
    let reservation = json!({"address": "fd00:2::3", "namespace": "shop", "name": "other"});
    let team = pool(
        "team",
        json!({"priority": 1, "addresses": ["fd00:1::4/126"], "serviceSelector": {"matchLabels": {"a": "b"}}}),
    );
    let mut cluster =
        Cluster::new(&[everything(json!({"fallback": "Forbidden", "reservations": [reservation]})), team]);
    cluster.ledger.families = ClusterFamilies::single(Family::V6);
    let last = "ffff:ffff:ffff:ffff:ffff:ffff:ffff:fff";
    for cidr in ["fd00:1::/125", "fd00:2::/126", &format!("{last}c/126")] {
        add_range(&mut cluster, cidr, cidr, RangeState::Ready);
    }
    let created = (0..20).map_while(|n| cluster.create(&format!("s{n}"), json!({})).ok());
    let mut addresses: Vec<String> = created.map(|service| ip(&service).replace(last, "last:")).collect();
    addresses.sort();
    assert_eq!(addresses.join(" "), "fd00:1::1 fd00:1::2 fd00:1::3 fd00:2::1 fd00:2::2 last:d last:e last:f");
}
