//! Tests how the lab allocates and releases IP addresses and node ports. The tests follow the problem reports P01, P03, P09 and P13 in
//! `tests/reports`. The comment on a test says which report and steps it covers.

use std::collections::BTreeSet;

use rstest::rstest;
use serde_json::{Value, json};
use service_tests::servers::{
    http::request,
    invariants,
    lab::{IP_ADDRESSES, Lab, SERVICE_CIDRS, SERVICES},
};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const PORTS: &str = "30000-32767";

async fn lab(cidrs: &[&str]) -> Lab {
    Lab::start(BINARY, cidrs, PORTS).await.unwrap_or_else(|error| panic!("{error}"))
}

fn dual_stack_spec(addresses: [&str; 2], families: [&str; 2]) -> Value {
    json!({"clusterIP": addresses[0], "clusterIPs": addresses, "ipFamilies": families,
        "ipFamilyPolicy": "RequireDualStack", "ports": [{"name": "dns", "port": 53, "protocol": "UDP"}]})
}

const V4_FIRST: [&str; 2] = ["IPv4", "IPv6"];
const V6_FIRST: [&str; 2] = ["IPv6", "IPv4"];

/// P01 and its variants: if the creation of a dual-stack Service is rejected, the error names the invalid address and nothing is allocated.
#[rstest]
#[case::out_of_range(["10.97.0.11", "fd00::b"], V4_FIRST, "fd00::b", ["10.97.0.11", "fd00:97::b"])]
#[case::taken(["10.97.0.11", "fd00:97::77"], V4_FIRST, "fd00:97::77", ["10.97.0.11", "fd00:97::b"])]
#[case::v6_first(["fd00:97::b", "10.98.0.1"], V6_FIRST, "10.98.0.1", ["fd00:97::b", "10.97.0.11"])]
#[tokio::test]
async fn p01_a_rejected_create_leaks_no_address(
    #[case] invalid_addresses: [&str; 2],
    #[case] families: [&str; 2],
    #[case] invalid_address: &str,
    #[case] valid_addresses: [&str; 2],
) {
    let lab = lab(&["10.97.0.0/28", "fd00:97::/112"]).await;
    let holder = json!({"clusterIP": "fd00:97::77", "ipFamilies": ["IPv6"], "ports": [{"port": 80}]});
    assert_eq!(lab.create("holder", &holder).await.unwrap().0, 201);
    for _ in 0..6 {
        let (code, status) =
            lab.create("resolver-2", &dual_stack_spec(invalid_addresses, families)).await.unwrap();
        assert_eq!(code, 422, "{status}");
        assert_eq!(status["details"]["causes"][0]["field"], "spec.clusterIPs");
        // The message first quotes the whole list of addresses. Check only the reason that follows the list.
        let message = invariants::text(&status, "message");
        let reason = message.rsplit_once("]: ").unwrap().1;
        assert!(reason.contains(invalid_address) && !reason.contains(invalid_addresses[0]), "{message}");
    }
    assert!(!lab.has_address(invalid_addresses[0]).await.unwrap());
    let (code, created) =
        lab.create("resolver-2", &dual_stack_spec(valid_addresses, families)).await.unwrap();
    assert_eq!(code, 201, "{created}");
    assert!(
        lab.has_address(valid_addresses[0]).await.unwrap()
            && lab.has_address(valid_addresses[1]).await.unwrap()
    );
    lab.stop().await.unwrap();
}

/// P01, variant: an upgrade to dual stack with an invalid second address is rejected, and the Service keeps its first address.
#[tokio::test]
async fn p01_a_rejected_upgrade_changes_nothing() {
    let lab = lab(&["10.97.0.0/28", "fd00:97::/112"]).await;
    let single = json!({"clusterIP": "10.97.0.11", "ports": [{"port": 53, "protocol": "UDP"}]});
    let (_, before) = lab.create("a", &single).await.unwrap();
    let patch = json!({"spec": {"ipFamilyPolicy": "RequireDualStack", "ipFamilies": V4_FIRST,
        "clusterIPs": ["10.97.0.11", "fd00::b"]}});
    let (code, status) = lab.patch("a", &patch).await.unwrap();
    assert_eq!(code, 422, "{status}");
    assert_eq!(lab.service("a").await.unwrap().1, before);
    assert_eq!(lab.violations().await.unwrap(), Vec::<String>::new());
    lab.stop().await.unwrap();
}

/// P03: a duplicate create returns 409, even if the range is full, and allocates no address or node port.
#[tokio::test]
async fn p03_a_duplicate_create_allocates_nothing() {
    let lab = lab(&["10.97.0.0/28"]).await;
    let cluster_ip_spec = json!({"ports": [{"port": 80}]});
    assert_eq!(lab.create("a1", &cluster_ip_spec).await.unwrap().0, 201);
    let (_, list) = lab.client.get(IP_ADDRESSES).await.unwrap();
    for _ in 0..3 {
        let (code, status) = lab.create("a1", &cluster_ip_spec).await.unwrap();
        assert_eq!((code, &status["reason"]), (409, &json!("AlreadyExists")));
    }
    // The resource version is unchanged, so there cannot have been a watch event.
    let (_, after) = lab.client.get(IP_ADDRESSES).await.unwrap();
    assert_eq!(after, list);
    let mut created = 0;
    while lab.create(&format!("f{created}"), &cluster_ip_spec).await.unwrap().0 == 201 {
        created += 1;
    }
    assert_eq!(created, 12);
    let (code, status) = lab.create("a1", &cluster_ip_spec).await.unwrap();
    assert_eq!((code, &status["reason"]), (409, &json!("AlreadyExists")));
    let node_port_spec = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30123}]});
    assert_eq!(lab.create("a1", &node_port_spec).await.unwrap().0, 409);
    assert_eq!(lab.delete("f0").await.unwrap().0, 200);
    let (code, other) = lab.create("other", &node_port_spec).await.unwrap();
    assert_eq!((code, &other["spec"]["ports"][0]["nodePort"]), (201, &json!(30123)));
    lab.stop().await.unwrap();
}

/// P09: a Service's cluster IP and node ports are released when the Service is deleted, whichever request removes its last finalizer.
#[rstest]
#[case::status_patch("PATCH", "/status")]
#[case::main_patch("PATCH", "")]
#[case::main_put("PUT", "")]
#[tokio::test]
async fn p09_the_address_and_ports_are_released_when_the_last_finalizer_is_removed(
    #[case] method: &str,
    #[case] subresource: &str,
) {
    let lab = lab(&["10.96.0.0/16"]).await;
    let spec = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "clusterIP": "10.96.0.99",
        "healthCheckNodePort": 30098, "ports": [{"port": 80, "nodePort": 30099}]});
    let mut with_finalizer = service_tests::servers::lab::service("finalized", &spec);
    with_finalizer["metadata"]["finalizers"] = json!(["example.test/hold"]);
    assert_eq!(lab.client.call("POST", SERVICES, &with_finalizer).await.unwrap().0, 201);
    let (code, _) = lab.delete("finalized").await.unwrap();
    assert_eq!(code, 200);
    let (_, mut terminating) = lab.service("finalized").await.unwrap();
    assert!(terminating["metadata"]["deletionTimestamp"].is_string());
    let same_address = json!({"clusterIP": "10.96.0.99", "ports": [{"port": 80}]});
    let same_port = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30098}]});
    assert_eq!(lab.create("same-address", &same_address).await.unwrap().0, 422);
    assert_eq!(lab.create("same-port", &same_port).await.unwrap().0, 422);
    let body = if method == "PUT" {
        terminating["metadata"]["finalizers"] = Value::Null;
        terminating
    } else {
        json!({"metadata": {"finalizers": null}})
    };
    let (code, response) =
        lab.client.call(method, &format!("{SERVICES}/finalized{subresource}"), &body).await.unwrap();
    assert_eq!(code, 200, "{response}");
    assert_eq!(lab.create("same-address", &same_address).await.unwrap().0, 201);
    assert_eq!(lab.create("same-port", &same_port).await.unwrap().0, 201);
    assert_eq!(lab.service("finalized").await.unwrap().0, 404);
    assert_eq!(lab.violations().await.unwrap(), Vec::<String>::new());
    lab.stop().await.unwrap();
}

/// P13, step 1: every usable address of a small range is allocated before requests fail.
#[rstest]
#[case("10.20.0.0/24", 254)]
#[case("10.20.0.0/26", 62)]
#[case("10.20.0.0/27", 30)]
#[case("10.20.0.0/28", 14)]
#[case("10.20.0.0/29", 6)]
#[case("10.20.0.0/30", 2)]
#[case("fd00:20::/124", 15)]
#[case("fd00:20::/125", 7)]
#[case("fd00:20::/126", 3)]
#[tokio::test]
async fn p13_every_usable_address_is_allocated_once(#[case] cidr: &str, #[case] usable: usize) {
    let lab = lab(&[cidr]).await;
    let mut number = 0;
    let (code, status) = loop {
        let (code, response) =
            lab.create(&format!("s{number}"), &json!({"ports": [{"port": 80}]})).await.unwrap();
        if code != 201 {
            break (code, response);
        }
        number += 1;
    };
    assert_eq!(code, 500, "{status}");
    let services = lab.items(SERVICES).await.unwrap();
    let addresses: BTreeSet<String> = services.iter().flat_map(invariants::cluster_ips).collect();
    assert_eq!((services.len(), addresses.len()), (usable, usable));
    let net: ipnet::IpNet = cidr.parse().unwrap();
    assert!(!addresses.contains(&net.network().to_string()));
    assert!(net.network().is_ipv6() || !addresses.contains(&net.broadcast().to_string()));
    lab.stop().await.unwrap();
}

/// P13, steps 2 and 3: automatic allocation uses the start of a range (the lower band) only after the rest (the upper band) is full.
#[tokio::test]
async fn p13_the_lower_band_is_used_last() {
    let lab = Lab::start(BINARY, &["10.96.4.0/24"], "30000-30127").await.unwrap();
    let cluster_ip_spec = json!({"ports": [{"port": 80}]});
    let is_in_lower_band = |service: &Value| {
        invariants::text(service, "spec.clusterIP").rsplit('.').next().unwrap().parse::<u32>().unwrap() <= 16
    };
    for number in 0..150 {
        let (code, service) = lab.create(&format!("s{number}"), &cluster_ip_spec).await.unwrap();
        assert!(code == 201 && !is_in_lower_band(&service), "{service}");
    }
    let (code, response) =
        lab.create("static", &json!({"clusterIP": "10.96.4.10", "ports": [{"port": 80}]})).await.unwrap();
    assert_eq!(code, 201, "{response}");
    let node_port_spec = json!({"type": "NodePort", "ports": [{"port": 80}]});
    for number in 0..60 {
        let (code, service) = lab.create(&format!("n{number}"), &node_port_spec).await.unwrap();
        assert!(
            code == 201 && service["spec"]["ports"][0]["nodePort"].as_u64().unwrap() >= 30016,
            "{service}"
        );
    }
    let fixed = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30001}]});
    assert_eq!(lab.create("static-port", &fixed).await.unwrap().0, 201);
    // Of the 254 usable addresses, 16 are in the lower band. The Services `kubernetes` and `static` use two of these 16, which leaves 14.
    let mut lower_band_count = 0;
    let mut number = 0;
    loop {
        let (code, service) = lab.create(&format!("m{number}"), &cluster_ip_spec).await.unwrap();
        if code != 201 {
            break;
        }
        assert!(
            lower_band_count == 0 || is_in_lower_band(&service),
            "the lower band was used before the upper band was full: {service}"
        );
        lower_band_count += usize::from(is_in_lower_band(&service));
        number += 1;
    }
    assert_eq!(lower_band_count, 14);
    lab.stop().await.unwrap();
}

/// P13, steps 4 and 5: a new ServiceCIDR extends a full range without a restart. Only the usable addresses of the new ServiceCIDR can be
/// allocated.
#[tokio::test]
async fn p13_a_new_service_cidr_extends_a_full_range() {
    let lab = lab(&["10.97.0.0/28"]).await;
    let cluster_ip_spec = json!({"ports": [{"port": 80}]});
    let mut number = 0;
    while lab.create(&format!("s{number}"), &cluster_ip_spec).await.unwrap().0 == 201 {
        number += 1;
    }
    let extra_cidr = json!({"apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR", "metadata": {"name": "more"},
        "spec": {"cidrs": ["10.97.8.0/26"]}});
    assert_eq!(lab.client.call("POST", SERVICE_CIDRS, &extra_cidr).await.unwrap().0, 201);
    let grown = service_tests::eventually::eventually("an address of the new range", async || {
        let (code, service) = lab.create("grown", &cluster_ip_spec).await.unwrap();
        (code == 201).then_some(service)
    })
    .await;
    assert!(invariants::text(&grown, "spec.clusterIP").starts_with("10.97.8."));
    for address in ["10.97.8.0", "10.97.8.63"] {
        let (code, status) =
            lab.create("edge", &json!({"clusterIP": address, "ports": [{"port": 80}]})).await.unwrap();
        assert_eq!(code, 422, "{status}");
        let message = invariants::text(&status, "message");
        assert!(message.contains("10.97.8.1 ") && message.contains("10.97.8.62"), "{message}");
    }
    // Automatic allocation uses the start of a range last, so the first address of the new range is still free.
    let wanted = json!({"clusterIP": "10.97.8.1", "ports": [{"port": 80}]});
    assert_eq!(lab.create("first", &wanted).await.unwrap().0, 201);
    lab.stop().await.unwrap();
}

/// P03, step 1: a duplicate create causes no event in a watch of IPAddresses.
#[tokio::test]
async fn p03_a_watch_sees_nothing_of_a_duplicate_create() {
    use http_body_util::BodyExt as _;

    let lab = lab(&["10.97.0.0/28"]).await;
    let cluster_ip_spec = json!({"ports": [{"port": 80}]});
    lab.create("a1", &cluster_ip_spec).await.unwrap();
    let (_, list) = lab.client.get(IP_ADDRESSES).await.unwrap();
    let path = format!(
        "{IP_ADDRESSES}?watch=true&resourceVersion={}",
        invariants::text(&list, "metadata.resourceVersion")
    );
    let response = lab.client.open(request("GET", &path, bytes::Bytes::new()).unwrap()).await.unwrap();
    for _ in 0..3 {
        assert_eq!(lab.create("a1", &cluster_ip_spec).await.unwrap().0, 409);
    }
    assert_eq!(lab.create("a2", &cluster_ip_spec).await.unwrap().0, 201);
    let frame = response.into_body().frame().await.unwrap().unwrap();
    let event: Value =
        serde_json::from_slice(frame.data_ref().unwrap().split(|byte| *byte == b'\n').next().unwrap())
            .unwrap();
    assert_eq!(
        (&event["type"], &event["object"]["spec"]["parentRef"]["name"]),
        (&json!("ADDED"), &json!("a2"))
    );
    lab.stop().await.unwrap();
}

/// If a client deletes the IPAddress of a Service, the lab recreates the IPAddress before it responds. No other Service can get the
/// address, and no Event is emitted. Upstream recreates the IPAddress later, in its repair loop.
#[tokio::test]
async fn a_manually_deleted_ip_address_is_recreated() {
    let lab = lab(&["10.96.0.0/16"]).await;
    let spec = json!({"clusterIP": "10.96.0.60", "ports": [{"port": 80}]});
    assert_eq!(lab.create("a", &spec).await.unwrap().0, 201);
    assert_eq!(lab.create("deleted", &json!({"ports": [{"port": 80}]})).await.unwrap().0, 201);
    assert_eq!(lab.delete("deleted").await.unwrap().0, 200);
    let path = format!("{IP_ADDRESSES}/10.96.0.60");
    assert_eq!(lab.client.call("DELETE", &path, &json!({})).await.unwrap().0, 200);
    assert!(lab.has_address("10.96.0.60").await.unwrap());
    assert_eq!(lab.create("same-address", &spec).await.unwrap().0, 422);
    let (_, events) = lab.client.get("/api/v1/namespaces/default/events").await.unwrap();
    let reasons: Vec<String> =
        events["items"].as_array().unwrap().iter().map(|event| invariants::text(event, "reason")).collect();
    assert!(reasons.is_empty(), "{reasons:?}");
    lab.stop().await.unwrap();
}
