use rstest::rstest;
use serde_json::{Value, json};
use service_client::objects::{Pair, Watched as _};

use super::*;

fn service(spec: &Value) -> ServiceWire {
    serde_json::from_value(json!({"metadata": {"namespace": "demo", "name": "web"}, "spec": spec})).unwrap()
}

fn slice(name: &str, service: Option<&str>, addresses: &[&str]) -> SliceWire {
    let endpoints: Vec<_> =
        addresses.iter().map(|address| json!({"addresses": [address], "nodeName": "one"})).collect();
    serde_json::from_value(json!({
        "metadata": {"namespace": "demo", "name": name, "labels": service.map(|name| json!({keys::SERVICE_NAME: name}))},
        "addressType": "IPv4", "ports": [{"name": "http", "port": 8080}], "endpoints": endpoints}))
    .unwrap()
}

fn names(touched: &Touched) -> Vec<&str> {
    touched.services.iter().map(ServiceKey::as_str).collect()
}

#[rstest]
#[case(json!({"clusterIPs": ["10.0.0.1"]}), true)]
#[case(json!({"clusterIP": "10.0.0.1"}), true)]
#[case(json!({"clusterIP": "None", "clusterIPs": ["None"]}), false)]
#[case(json!({"type": "ExternalName", "externalName": "x.y", "clusterIPs": ["10.0.0.1"]}), false)]
#[case(json!({}), false)]
fn only_services_with_a_cluster_ip_are_cached(#[case] spec: Value, #[case] is_cached: bool) {
    let mut cluster = Cluster::new("one");
    assert_eq!(!cluster.on_service(WatchEvent::Object(service(&spec))).is_empty(), is_cached);
}

#[rstest]
#[case(keys::PROXY_NAME, None, false)]
#[case(keys::PROXY_NAME, Some("mine"), true)]
#[case(keys::HEADLESS, None, true)]
#[case("other", Some("mine"), false)]
#[case("other", None, true)]
fn the_proxy_name_label_selects_the_proxy_of_a_service(
    #[case] label: &str,
    #[case] name: Option<&str>,
    #[case] is_cached: bool,
) {
    let mut cluster = Cluster::new("one").for_proxy(name.map(str::to_owned));
    let mut wire = service(&json!({"clusterIPs": ["10.0.0.1"]}));
    wire.metadata.labels.push(Pair(label.to_owned(), "mine".to_owned()));
    assert_eq!(!cluster.on_service(WatchEvent::Object(wire)).is_empty(), is_cached);
}

#[rstest]
#[case(keys::HEADLESS, false)]
#[case(keys::PROXY_NAME, true)]
fn only_the_headless_label_hides_a_slice(
    #[case] label: &str,
    #[case] is_cached: bool,
    #[values(None, Some("mine"))] name: Option<&str>,
) {
    let mut cluster = Cluster::new("one").for_proxy(name.map(str::to_owned));
    let mut wire = slice("web-1", Some("web"), &["10.1.0.1"]);
    wire.metadata.labels.push(Pair(label.to_owned(), "other".to_owned()));
    assert_eq!(!cluster.on_slice(WatchEvent::Object(wire)).is_empty(), is_cached);
}

#[test]
fn an_event_without_a_change_affects_no_service() {
    let mut cluster = Cluster::new("one");
    let wire = service(&json!({"clusterIPs": ["10.0.0.1"], "ports": [{"port": 80}]}));
    assert_eq!(names(&cluster.on_service(WatchEvent::Object(wire.clone()))), ["demo/web"]);
    assert!(cluster.on_service(WatchEvent::Object(wire)).is_empty());
    let wire = slice("web-1", Some("web"), &["10.1.0.1"]);
    assert_eq!(names(&cluster.on_slice(WatchEvent::Object(wire.clone()))), ["demo/web"]);
    assert!(cluster.on_slice(WatchEvent::Object(wire)).is_empty());
}

#[test]
fn a_slice_can_move_to_another_service_and_lose_its_label() {
    let mut cluster = Cluster::new("one");
    cluster.on_slice(WatchEvent::Object(slice("web-1", Some("web"), &["10.1.0.1"])));
    let moved = cluster.on_slice(WatchEvent::Object(slice("web-1", Some("api"), &["10.1.0.1"])));
    assert_eq!(names(&moved), ["demo/api", "demo/web"]);
    let lost = cluster.on_slice(WatchEvent::Object(slice("web-1", None, &["10.1.0.1"])));
    assert_eq!(names(&lost), ["demo/api"]);
    assert!(cluster.slices(&ServiceKey::new("demo", "api")).is_none());
}

#[test]
fn objects_missing_from_a_relist_are_removed() {
    let mut cluster = Cluster::new("one");
    cluster.on_slice(WatchEvent::Object(slice("web-1", Some("web"), &["10.1.0.1"])));
    cluster.on_service(WatchEvent::Object(service(&json!({"clusterIPs": ["10.0.0.1"]}))));
    assert!(cluster.on_slice(WatchEvent::ListStarted).is_empty());
    assert_eq!(
        cluster.on_slice(WatchEvent::Object(slice("web-2", Some("web"), &["10.1.0.2"]))).services.len(),
        1
    );
    assert_eq!(names(&cluster.on_slice(WatchEvent::ListEnded)), ["demo/web"]);
    let remaining: Vec<_> =
        cluster.slices(&ServiceKey::new("demo", "web")).unwrap().keys().map(AsRef::as_ref).collect();
    assert_eq!(remaining, ["demo/web-2"]);
    cluster.on_service(WatchEvent::ListStarted);
    assert_eq!(names(&cluster.on_service(WatchEvent::ListEnded)), ["demo/web"]);
}

#[test]
fn an_object_that_a_relist_cannot_decode_stays_cached_until_it_is_deleted() {
    let mut cluster = Cluster::new("one");
    let service = service(&json!({"clusterIPs": ["10.0.0.1"]}));
    let slice = slice("web-1", Some("web"), &["10.1.0.1"]);
    cluster.on_service(WatchEvent::Object(service.clone()));
    cluster.on_slice(WatchEvent::Object(slice.clone()));
    for event in [WatchEvent::ListStarted, WatchEvent::Undecodable(service.identity()), WatchEvent::ListEnded]
    {
        assert!(cluster.on_service(event).is_empty());
    }
    for event in [WatchEvent::ListStarted, WatchEvent::Undecodable(slice.identity()), WatchEvent::ListEnded] {
        assert!(cluster.on_slice(event).is_empty());
    }
    assert_eq!(names(&cluster.on_service(WatchEvent::Deleted(service.identity()))), ["demo/web"]);
    assert_eq!(names(&cluster.on_slice(WatchEvent::Deleted(slice.identity()))), ["demo/web"]);
}

#[test]
fn an_address_of_the_wrong_family_is_left_out_and_counted() {
    let info = SliceInfo::read(&slice("s", Some("web"), &["10.1.0.1", "fd00::1", "x"]), "one").unwrap();
    assert_eq!((info.endpoints.len(), info.unusable), (1, 2));
    assert!(info.endpoints[0].local);
}

#[test]
fn a_load_balancer_address_with_ip_mode_proxy_is_ignored() {
    let mut wire =
        service(&json!({"type": "LoadBalancer", "clusterIPs": ["10.0.0.1"], "healthCheckNodePort": 31000,
        "externalTrafficPolicy": "Local", "loadBalancerSourceRanges": [" 10.0.0.1/8 "]}));
    wire.status = serde_json::from_value(json!({"loadBalancer": {"ingress": [
        {"ip": "192.0.2.1"}, {"ip": "192.0.2.2", "ipMode": "VIP"}, {"ip": "192.0.2.3", "ipMode": "Proxy"}, {"hostname": "x"}]}}))
    .unwrap();
    let info = ServiceInfo::read(&wire).unwrap();
    assert_eq!(info.vips.iter().map(ToString::to_string).collect::<Vec<_>>(), ["192.0.2.1", "192.0.2.2"]);
    assert_eq!(info.source_ranges[0].to_string(), "10.0.0.0/8");
    assert_eq!(info.health_port, Some(31000));
}

#[test]
fn a_deleted_node_keeps_its_addresses() {
    let mut cluster = Cluster::new("one");
    let wire: NodeWire = serde_json::from_value(json!({"metadata": {"name": "one"},
        "status": {"addresses": [{"type": "ExternalIP", "address": "192.0.2.9"}, {"type": "InternalIP", "address": "192.0.2.1"}]}}))
    .unwrap();
    assert!(cluster.on_node(WatchEvent::Object(wire.clone())).everything);
    assert!(cluster.on_node(WatchEvent::Object(wire.clone())).is_empty());
    assert!(cluster.on_node(WatchEvent::Deleted(wire.identity())).is_empty());
    let node = cluster.node().unwrap();
    assert_eq!(node.primary(Family::V4).unwrap().to_string(), "192.0.2.1");
    assert!(node.leaving);
}

#[test]
fn a_node_missing_from_a_relist_is_marked_as_leaving() {
    let mut cluster = Cluster::new("one");
    cluster
        .on_node(WatchEvent::Object(serde_json::from_value(json!({"metadata": {"name": "one"}})).unwrap()));
    cluster.on_node(WatchEvent::ListStarted);
    assert!(!cluster.node().unwrap().leaving);
    cluster.on_node(WatchEvent::ListEnded);
    assert!(cluster.node().unwrap().leaving);
}

#[test]
fn the_first_round_robin_endpoint_varies_by_node_and_slice_version() {
    let start = |node: &str, version: u32| {
        let mut cluster = Cluster::new(node);
        let slice = serde_json::json!({"addressType": "IPv4", "metadata": {"namespace": "demo", "name": "web",
            "resourceVersion": version.to_string(), "labels": {keys::SERVICE_NAME: "web"}}});
        cluster.on_slice(WatchEvent::Object(serde_json::from_value(slice).unwrap()));
        let mut endpoints: Vec<u8> = (0..10).collect();
        Scheduler::RoundRobin.rotate(&mut endpoints, cluster.salt(&ServiceKey::new("demo", "web")));
        endpoints[0]
    };
    let on_nodes: BTreeSet<u8> = (0..100).map(|node| start(&format!("n{node}"), 1)).collect();
    let after_changes: BTreeSet<u8> = (0..100).map(|version| start("n1", version)).collect();
    assert_eq!([on_nodes.len(), after_changes.len()], [10, 10]);
}
