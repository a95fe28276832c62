//! Tests load-balancer-controller as a process with its shipped RBAC role, on any API server. The cases are faults that users of other load
//! balancers have reported.

use serde_json::{Value, json};
use service_allocators::load_balancer::{ANNOUNCED_CONDITION, ANNOUNCED_RECORD, ASSIGNED_CONDITION};
use service_tests::eventually::eventually;
use service_tests::require;
use service_tests::servers::account::Account;
use service_tests::servers::api_server::{ApiServer, ranges};
use service_tests::servers::external_controllers::{EVENTS, ExternalControllers, OWN, PODS, SERVICES};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");

/// Installs a CRD, and waits until it is served.
async fn install(server: &ApiServer, definition: Value) {
    server.apply(&definition).await.unwrap();
    let spec = &definition["spec"];
    let parts = [&spec["group"], &spec["versions"][0]["name"], &spec["names"]["plural"]];
    let path = format!("/apis/{}", parts.map(|part| part.as_str().unwrap()).join("/"));
    server.until("the CRD", &path, |list| list["items"].is_array()).await.unwrap();
}

async fn with_pool_crd(server: ApiServer) -> ApiServer {
    install(&server, json!(service_api::crds::load_balancer_definition())).await;
    server
}

async fn start(server: ApiServer, flags: &[&str]) -> ExternalControllers {
    let flags = [
        &[
            "--controllers=load-balancer-controller",
            "--leader-elect=false",
            "--authorization-always-allow-paths=/readyz,/metrics",
        ],
        flags,
    ]
    .concat();
    ExternalControllers::on(server, BINARY, Account::LoadBalancer, &flags).await.unwrap()
}

fn pool_path(name: &str) -> String {
    format!("{OWN}/loadbalancerpools/{name}")
}

async fn add_pool(server: &ApiServer, name: &str, spec: Value) {
    let pool = json!({"apiVersion": "service-control-plane.io/v1alpha1", "kind": "LoadBalancerPool",
        "metadata": {"name": name}, "spec": spec});
    server.send("POST", &format!("{OWN}/loadbalancerpools"), &pool).await.unwrap();
}

/// Creates a LoadBalancer Service. An entry of `fields` becomes an annotation if its key contains a slash, and a spec field otherwise.
async fn create(server: &ApiServer, name: &str, fields: Value) {
    let mut service = json!({"metadata": {"name": name},
        "spec": {"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "ports": [{"port": 80}]}});
    for (key, value) in fields.as_object().unwrap() {
        let parent =
            if key.contains('/') { &mut service["metadata"]["annotations"] } else { &mut service["spec"] };
        parent[key] = value.clone();
    }
    server.send("POST", SERVICES, &service).await.unwrap();
}

async fn delete(server: &ApiServer, path: &str) {
    server.send("DELETE", path, &Value::Null).await.unwrap();
}

async fn write_ingress(server: &ApiServer, name: &str, ingress: Value) -> Value {
    let (path, status) = (
        format!("{SERVICES}/{name}/status?fieldManager=rival"),
        json!({"loadBalancer": {"ingress": ingress}}),
    );
    server.send("PATCH", &path, &json!({"status": status})).await.unwrap()
}

fn array_items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn condition<'a>(object: &'a Value, type_: &str) -> &'a Value {
    array_items(&object["status"]["conditions"])
        .find(|condition| condition["type"] == type_)
        .unwrap_or(&Value::Null)
}

/// Returns a Service's load balancer addresses, followed by the reason of its `ASSIGNED_CONDITION`.
fn summary(service: &Value) -> String {
    let addresses = array_items(&service["status"]["loadBalancer"]["ingress"]).map(|entry| &entry["ip"]);
    addresses
        .chain([&condition(service, ASSIGNED_CONDITION)["reason"]])
        .filter_map(Value::as_str)
        .collect::<Vec<_>>()
        .join(" ")
}

/// Waits until the [`summary`] of a Service is `expected`, and returns the Service.
async fn until_summary(server: &ApiServer, name: &str, expected: &str) -> Value {
    server
        .until(expected, &format!("{SERVICES}/{name}"), |service| summary(service) == expected)
        .await
        .unwrap()
}

async fn until_pool(server: &ApiServer, name: &str, type_: &str, reason: &str) -> Value {
    server.until(reason, &pool_path(name), |pool| condition(pool, type_)["reason"] == reason).await.unwrap()
}

/// Waits for an Event, and returns its message.
async fn until_event(server: &ApiServer, path: &str, name: &str, reason: &str) -> String {
    let is_match = |event: &&Value| event["involvedObject"]["name"] == name && event["reason"] == reason;
    let list = server
        .until(reason, path, |list| array_items(&list["items"]).any(|event| is_match(&event)))
        .await
        .unwrap();
    array_items(&list["items"]).find(is_match).unwrap()["message"].as_str().unwrap().to_owned()
}

const POOL_EVENTS: &str = "/api/v1/namespaces/default/events";

#[tokio::test]
async fn a_restart_with_a_full_pool_writes_nothing_and_changes_during_downtime_are_handled() {
    let server = with_pool_crd(ApiServer::start(BINARY).await.unwrap()).await;
    add_pool(&server, "lan", json!({"addresses": ["192.0.2.1-192.0.2.20"]})).await;
    for number in 0..25 {
        create(&server, &format!("s{number}"), json!({})).await;
    }
    let controller = start(server, &[]).await;
    let all_have_status =
        |list: &Value| array_items(&list["items"]).all(|service| !summary(service).is_empty());
    let before = controller.until("all conditions", SERVICES, all_have_status).await.unwrap();
    let mut states: Vec<String> = array_items(&before["items"]).map(summary).collect();
    states.sort();
    states.dedup();
    assert_eq!((states.len(), states[20].as_str()), (21, "PoolFull"), "{states:?}");
    assert!(until_event(&controller.server, POOL_EVENTS, "lan", "Full").await.contains("20 of 20"));
    controller
        .until("the usage", &pool_path("lan"), |pool| {
            pool["status"]["ipv4"] == json!({"used": 20, "free": 0})
        })
        .await
        .unwrap();

    // The oldest Services are reconciled first. So once this new Service has a status, the restarted controller has handled all others.
    let controller = start(controller.kill().await.unwrap(), &[]).await;
    create(&controller.server, "z-last", json!({})).await;
    until_summary(&controller.server, "z-last", "PoolFull").await;
    let series = r#"service_load_balancer_pool_addresses{kind="LoadBalancerPool",pool="lan",family="IPv4",state="used"} 20"#;
    eventually(series, async || {
        controller.get_from_controllers("/metrics", None).await.unwrap().1.contains(series).then_some(())
    })
    .await;
    delete(&controller.server, &format!("{SERVICES}/z-last")).await;
    assert_eq!(controller.send("GET", SERVICES, &Value::Null).await.unwrap()["items"], before["items"]);

    let server = controller.kill().await.unwrap();
    let holder =
        array_items(&before["items"]).find(|service| summary(service).ends_with("Assigned")).unwrap();
    delete(&server, &format!("{SERVICES}/{}", holder["metadata"]["name"].as_str().unwrap())).await;
    add_pool(&server, "more", json!({"addresses": ["198.51.100.4/30"]})).await;
    let controller = start(server, &[]).await;
    let all_assigned =
        |list: &Value| array_items(&list["items"]).all(|service| summary(service).ends_with("Assigned"));
    let after = controller.until("an address for every Service", SERVICES, all_assigned).await.unwrap();
    assert_eq!(
        array_items(&after["items"]).map(summary).collect::<std::collections::BTreeSet<_>>().len(),
        24
    );
    let is_old = |service: &&Value| summary(service).ends_with("Assigned") && *service != holder;
    let other = array_items(&before["items"]).find(is_old).unwrap();
    delete(&controller.server, &format!("{SERVICES}/{}", other["metadata"]["name"].as_str().unwrap())).await;
    let address = other["status"]["loadBalancer"]["ingress"][0]["ip"].as_str().unwrap();
    controller.until_logged(&["released load balancer address", address, "service deleted"]).await.unwrap();
    controller.stop().await.unwrap();
}

#[tokio::test]
async fn services_keep_or_regain_their_addresses_when_pools_change() {
    let controller = start(with_pool_crd(ApiServer::start(BINARY).await.unwrap()).await, &[]).await;
    let server = &controller.server;
    create(server, "web", json!({})).await;
    until_summary(server, "web", "NoPool").await;
    let node = json!({"metadata": {"name": "lb-node"}, "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]}});
    server.send("POST", "/api/v1/nodes", &node).await.unwrap();
    // Nodes and pools arrive on different watches. So `autoAssign` stays off until the controller has seen the Node.
    let pool = json!({"addresses": ["192.0.2.1"], "coolDownSeconds": 3600, "autoAssign": false});
    add_pool(server, "lan", pool).await;
    until_pool(server, "lan", "Ready", "OverlapsNode").await;
    assert!(until_event(server, POOL_EVENTS, "lan", "OverlapsNode").await.contains("Node lb-node"));
    let patch_pool =
        async |spec: Value| server.send("PATCH", &pool_path("lan"), &json!({"spec": spec})).await.unwrap();
    patch_pool(json!({"autoAssign": true})).await;
    until_summary(server, "web", "PoolFull").await;
    patch_pool(json!({"addresses": ["192.0.2.1-192.0.2.2"]})).await;
    until_summary(server, "web", "192.0.2.2 Assigned").await;

    create(server, "api", json!({})).await;
    delete(server, &format!("{SERVICES}/web")).await;
    let is_cooling = |pool: &Value| pool["status"]["coolingDown"][0]["value"] == "192.0.2.2";
    server.until("the cool-down", &pool_path("lan"), is_cooling).await.unwrap();
    let controller = start(controller.kill().await.unwrap(), &[]).await;
    let server = &controller.server;
    let patch_pool =
        async |spec: Value| server.send("PATCH", &pool_path("lan"), &json!({"spec": spec})).await.unwrap();
    create(server, "web", json!({})).await;
    until_summary(server, "web", "192.0.2.2 Assigned").await;
    until_summary(server, "api", "PoolFull").await;
    patch_pool(json!({"coolDownSeconds": 2})).await;
    server.send("PATCH", &format!("{SERVICES}/web"), &json!({"spec": {"type": "ClusterIP"}})).await.unwrap();
    assert_eq!(until_summary(server, "web", "").await["metadata"]["annotations"], Value::Null);
    let api = until_summary(server, "api", "192.0.2.2 Assigned").await;

    let reservation =
        json!({"address": "192.0.2.3", "namespace": api["metadata"]["namespace"], "name": "api"});
    patch_pool(json!({"addresses": ["192.0.2.1-192.0.2.3"], "reservations": [reservation]})).await;
    let pool = until_pool(server, "lan", "ReservationsHonored", "ReservationUnused").await;
    assert_eq!(condition(&pool, "Compliant")["status"], "True");
    assert!(until_event(server, EVENTS, "api", "ReservationUnused").await.contains("192.0.2.3"));

    patch_pool(json!({"addresses": ["192.0.2.8/30"], "reservations": null})).await;
    until_summary(server, "api", "192.0.2.2 OutsideOfPools").await;
    until_pool(server, "lan", "Compliant", "OutsideOfPools").await;
    add_pool(server, "other", json!({"addresses": ["192.0.2.11-192.0.2.12"]})).await;
    until_pool(server, "other", "Ready", "OverlapsPool").await;
    let cidr = &ranges().service_cidrs[0];
    add_pool(server, "inside", json!({"addresses": [cidr]})).await;
    until_pool(server, "inside", "Ready", "OverlapsServiceCIDR").await;
    delete(server, &pool_path("lan")).await;
    let controller = start(controller.kill().await.unwrap(), &[]).await;
    create(&controller.server, "new", json!({})).await;
    until_summary(&controller.server, "new", "192.0.2.11 Assigned").await;
    until_summary(&controller.server, "api", "192.0.2.2 OutsideOfPools").await;
    controller.stop().await.unwrap();
}

#[tokio::test]
async fn sharing_conflicts_and_other_controllers_are_reported() {
    let server = with_pool_crd(ApiServer::start(BINARY).await.unwrap()).await;
    add_pool(&server, "lan", json!({"addresses": ["192.0.2.1-192.0.2.9"]})).await;
    create(&server, "other-class", json!({"loadBalancerClass": "example.com/other"})).await;
    let other_class = write_ingress(&server, "other-class", json!([{"ip": "192.0.2.1"}])).await;
    create(&server, "proxied", json!({})).await;
    let proxied = write_ingress(&server, "proxied", json!([{"ip": "192.0.2.2", "ipMode": "Proxy"}])).await;
    let controller = start(server, &[]).await;
    let server = &controller.server;
    let local = |port: u16, app: &str| {
        json!({"metallb.io/allow-shared-ip": "key", "loadBalancerIP": "192.0.2.9", "externalTrafficPolicy": "Local",
            "selector": {"app": app}, "ports": [{"port": port}]})
    };
    create(server, "first", local(80, "a")).await;
    until_summary(server, "first", "192.0.2.9 Assigned").await;
    create(server, "second", local(443, "b")).await;
    until_summary(server, "second", "SharingConflict").await;
    assert!(
        until_event(server, EVENTS, "second", "SharingConflict")
            .await
            .contains("selectors must be identical")
    );
    server
        .send("PATCH", &format!("{SERVICES}/first"), &json!({"spec": {"selector": {"app": "b"}}}))
        .await
        .unwrap();
    until_summary(server, "second", "192.0.2.9 Assigned").await;

    create(server, "web", json!({})).await;
    until_summary(server, "web", "192.0.2.3 Assigned").await;
    write_ingress(server, "web", json!([{"ip": "203.0.113.7"}])).await;
    until_summary(server, "web", "203.0.113.7 OtherController").await;
    assert!(until_event(server, EVENTS, "web", "OtherController").await.contains(r#""rival""#));
    write_ingress(server, "web", Value::Null).await;
    until_summary(server, "web", "192.0.2.3 OtherController").await;
    write_ingress(server, "web", Value::Null).await;
    let is_left_alone = |service: &Value| condition(service, ASSIGNED_CONDITION)["status"] == "False";
    let web = server
        .until("the controller to leave the Service alone", &format!("{SERVICES}/web"), is_left_alone)
        .await
        .unwrap();
    assert_eq!(summary(&web), "OtherController");

    until_event(server, EVENTS, "proxied", "OtherController").await;
    for (name, before) in [("other-class", other_class), ("proxied", proxied)] {
        assert_eq!(server.send("GET", &format!("{SERVICES}/{name}"), &Value::Null).await.unwrap(), before);
    }
    let controller =
        start(controller.kill().await.unwrap(), &["--load-balancer-class=example.com/other"]).await;
    until_summary(&controller.server, "other-class", "192.0.2.1 Assigned").await;
    controller.stop().await.unwrap();
}

#[tokio::test]
async fn an_address_in_the_external_ips_of_another_service_gets_a_warning() {
    let server = with_pool_crd(ApiServer::start(BINARY).await.unwrap()).await;
    add_pool(&server, "lan", json!({"addresses": ["192.0.2.1-192.0.2.4"]})).await;
    let external = |addresses: &[&str]| json!({"type": "ClusterIP", "allocateLoadBalancerNodePorts": null, "externalIPs": addresses});
    create(&server, "external", external(&["192.0.2.1", "192.0.2.2"])).await;
    let controller = start(server, &[]).await;
    let server = &controller.server;
    for (name, fields, address) in [
        ("own", json!({"loadBalancerIP": "192.0.2.4", "externalIPs": ["192.0.2.4"]}), "192.0.2.4"),
        ("first", json!({}), "192.0.2.3"),
        ("requested", json!({"loadBalancerIP": "192.0.2.1"}), "192.0.2.1"),
        ("last", json!({}), "192.0.2.2"),
    ] {
        create(server, name, fields).await;
        until_summary(server, name, &format!("{address} Assigned")).await;
    }
    create(server, "later", external(&["192.0.2.3"])).await;
    for (name, other) in [("requested", "external"), ("last", "external"), ("first", "later")] {
        let message = until_event(server, EVENTS, name, "ExternalIPConflict").await;
        assert!(message.contains(&format!("/{other},")), "{message}");
    }
    let path = format!("{EVENTS}?fieldSelector=reason=ExternalIPConflict,type=Warning");
    let events = server.send("GET", &path, &Value::Null).await.unwrap();
    assert_eq!(array_items(&events["items"]).count(), 3, "{events}");
    controller.stop().await.unwrap();
}

/// Sets a Service's `ANNOUNCED_CONDITION`, as the announcer on a node would after it tried to announce the address.
async fn set_announced_condition(server: &ApiServer, name: &str, reason: &str) {
    let path = format!("{SERVICES}/{name}");
    let service = server.send("GET", &path, &Value::Null).await.unwrap();
    let status = if reason == "Announced" { "True" } else { "False" };
    let announced = json!({"type": ANNOUNCED_CONDITION, "status": status, "reason": reason, "message": "",
        "lastTransitionTime": "2026-01-01T00:00:00Z"});
    let conditions = [condition(&service, ASSIGNED_CONDITION), &announced];
    server
        .send("PATCH", &format!("{path}/status"), &json!({"status": {"conditions": conditions}}))
        .await
        .unwrap();
}

/// Creates a running pod with the announcers' label.
async fn add_announcer_pod(server: &ApiServer, name: &str, node: &str, host_network: bool) {
    let pod = json!({"metadata": {"name": name, "labels": {"app": "service-announcer"}},
        "spec": {"nodeName": node, "hostNetwork": host_network, "containers": [{"name": "announcer", "image": "announcer"}]}});
    server.send("POST", PODS, &pod).await.unwrap();
    set_container_state(server, name, "running", 0).await;
}

async fn set_container_state(server: &ApiServer, pod: &str, state: &str, restarts: u8) {
    let container = json!({"name": "announcer", "state": {state: {}}, "restartCount": restarts});
    let patch = json!({"status": {"containerStatuses": [container]}});
    server.send("PATCH", &format!("{PODS}/{pod}/status"), &patch).await.unwrap();
}

/// Sets `Announced` to true for the Service `web`, and checks that it is still true after the controller has served a later Service.
async fn announce_and_check(server: &ApiServer, later: &str) {
    set_announced_condition(server, "web", "Announced").await;
    check_announced(server, later).await;
}

async fn check_announced(server: &ApiServer, later: &str) {
    create(server, later, json!({})).await;
    let is_served = |service: &Value| summary(service).ends_with(" Assigned");
    server.until("an address", &format!("{SERVICES}/{later}"), is_served).await.unwrap();
    let web = server.send("GET", &format!("{SERVICES}/web"), &Value::Null).await.unwrap();
    assert_eq!(condition(&web, ANNOUNCED_CONDITION)["status"], "True", "{later}");
}

async fn until_withdrawn(server: &ApiServer) {
    let is_withdrawn = |service: &Value| condition(service, ANNOUNCED_CONDITION)["status"] != "True";
    let web = server.until("the withdrawal", &format!("{SERVICES}/web"), is_withdrawn).await.unwrap();
    let announced = condition(&web, ANNOUNCED_CONDITION);
    assert_eq!([&announced["status"], &announced["reason"]], ["Unknown", "NoAnnouncer"]);
    assert_eq!(web["metadata"]["annotations"][ANNOUNCED_RECORD], "192.0.2.1");
    assert_eq!(summary(&web), "192.0.2.1 Assigned");
}

#[tokio::test]
async fn announced_is_withdrawn_when_the_cluster_reports_no_running_announcer() {
    let server = with_pool_crd(ApiServer::start(BINARY).await.unwrap()).await;
    add_pool(&server, "lan", json!({"addresses": ["192.0.2.1-192.0.2.20"]})).await;
    create(&server, "web", json!({})).await;
    let controller = start(server, &[]).await;
    until_summary(&controller.server, "web", "192.0.2.1 Assigned").await;
    set_announced_condition(&controller.server, "web", "Announced").await;

    // Announcers need not run in pods, and a pod outside the host's network is not an announcer.
    let server = controller.kill().await.unwrap();
    add_announcer_pod(&server, "tenant", "n3", false).await;
    let controller = start(server, &[]).await;
    check_announced(&controller.server, "without-pods").await;

    let server = controller.kill().await.unwrap();
    server.send("POST", "/api/v1/nodes", &json!({"metadata": {"name": "n2"}})).await.unwrap();
    add_announcer_pod(&server, "first", "n1", true).await;
    add_announcer_pod(&server, "second", "n2", true).await;
    set_container_state(&server, "first", "waiting", 0).await;
    let controller = start(server, &[]).await;
    let server = &controller.server;
    check_announced(server, "with-one-announcer").await;

    let silent = json!({"status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}});
    server.send("PATCH", "/api/v1/nodes/n2/status", &silent).await.unwrap();
    until_withdrawn(server).await;
    assert!(until_event(server, EVENTS, "web", "NoAnnouncer").await.contains("192.0.2.1"));
    // An announcer that writes the condition is alive, whatever its kubelet has reported.
    announce_and_check(server, "after-a-write").await;

    // That announcer crashed before its kubelet saw it run.
    set_container_state(server, "first", "waiting", 1).await;
    until_withdrawn(server).await;
    announce_and_check(server, "after-a-crash").await;

    let controller = start(controller.kill().await.unwrap(), &[]).await;
    until_withdrawn(&controller.server).await;

    let server = controller.kill().await.unwrap();
    delete(&server, &format!("{PODS}/second?gracePeriodSeconds=0")).await;
    set_container_state(&server, "first", "running", 2).await;
    let controller = start(server, &[]).await;
    announce_and_check(&controller.server, "before-the-deletion").await;
    delete(&controller.server, &format!("{PODS}/first?gracePeriodSeconds=0")).await;
    until_withdrawn(&controller.server).await;
    controller.stop().await.unwrap();
}

#[tokio::test]
async fn only_an_automatic_address_that_never_worked_is_replaced_after_a_conflict() {
    let server = with_pool_crd(ApiServer::start(BINARY).await.unwrap()).await;
    add_pool(&server, "lan", json!({"addresses": ["192.0.2.1-192.0.2.20"]})).await;
    create(&server, "adopted", json!({})).await;
    write_ingress(&server, "adopted", json!([{"ip": "192.0.2.1"}])).await;
    let controller = start(server, &[]).await;
    let server = &controller.server;
    create(server, "requested", json!({"loadBalancerIP": "192.0.2.2"})).await;
    create(server, "announced", json!({})).await;
    let kept = [
        ("adopted", "192.0.2.1 Assigned"),
        ("requested", "192.0.2.2 Assigned"),
        ("announced", "192.0.2.3 Assigned"),
    ];
    for (name, expected) in kept {
        until_summary(server, name, expected).await;
    }
    set_announced_condition(server, "announced", "Announced").await;
    for (name, _) in kept {
        set_announced_condition(server, name, "AddressConflict").await;
    }

    create(server, "new", json!({})).await;
    for last in 4..=9 {
        let service = until_summary(server, "new", &format!("192.0.2.{last} Assigned")).await;
        assert_eq!(condition(&service, ANNOUNCED_CONDITION), &Value::Null);
        set_announced_condition(server, "new", "AddressConflict").await;
    }
    create(server, "next", json!({})).await;
    until_summary(server, "next", "192.0.2.10 Assigned").await;
    for (name, expected) in kept.into_iter().chain([("new", "192.0.2.9 Assigned")]) {
        until_summary(server, name, expected).await;
    }
    controller.stop().await.unwrap();
}

#[tokio::test]
async fn a_conflicting_address_of_a_full_pool_is_replaced_from_a_new_pool() {
    let server = with_pool_crd(ApiServer::start(BINARY).await.unwrap()).await;
    add_pool(&server, "first", json!({"addresses": ["192.0.2.1"]})).await;
    let controller = start(server, &[]).await;
    let server = &controller.server;
    create(server, "web", json!({})).await;
    until_summary(server, "web", "192.0.2.1 Assigned").await;
    set_announced_condition(server, "web", "AddressConflict").await;
    // Services share one watch, so the controller has seen the conflict once it reports on a later Service.
    create(server, "later", json!({"loadBalancerIP": "192.0.2.99"})).await;
    until_summary(server, "later", "OutsideOfPools").await;

    add_pool(server, "second", json!({"addresses": ["192.0.2.2"]})).await;
    until_summary(server, "web", "192.0.2.2 Assigned").await;
    controller.stop().await.unwrap();
}

#[tokio::test]
async fn a_requested_address_replaces_foreign_addresses_and_a_hostname_does_not_block_updates() {
    let server = with_pool_crd(ApiServer::start(BINARY).await.unwrap()).await;
    add_pool(&server, "lan", json!({"addresses": ["192.0.2.1-192.0.2.3"], "coolDownSeconds": 600})).await;
    create(&server, "web", json!({})).await;
    write_ingress(&server, "web", json!([{"ip": "192.0.2.11"}, {"ip": "192.0.2.12"}])).await;
    let controller = start(server, &[]).await;
    let server = &controller.server;
    assert!(
        until_event(server, EVENTS, "web", "OtherController").await.contains("request an address or a pool")
    );
    let request = async |address: &str| {
        server
            .send("PATCH", &format!("{SERVICES}/web"), &json!({"spec": {"loadBalancerIP": address}}))
            .await
            .unwrap();
        until_summary(server, "web", &format!("{address} Assigned")).await
    };
    request("192.0.2.1").await;

    let hostname = json!({"hostname": "web.example.org"});
    write_ingress(server, "web", json!([{"ip": "192.0.2.1"}, hostname])).await;
    assert_eq!(request("192.0.2.2").await["status"]["loadBalancer"]["ingress"][1], hostname);

    request("192.0.2.3").await;
    let pool = until_pool(server, "lan", "Filling", "Full").await;
    let message = condition(&pool, "Filling")["message"].as_str().unwrap();
    assert!(
        message.contains("1 of 3 IPv4 addresses are used, with 0 reserved and 2 cooling down"),
        "{message}"
    );
    controller.stop().await.unwrap();
}

#[tokio::test]
async fn services_of_metallb_keep_their_addresses_and_new_services_use_metallb_pools() {
    let server = ApiServer::start(BINARY).await.unwrap();
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {
        "spec": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
        "status": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}}});
    let definition = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "ipaddresspools.metallb.io"},
        "spec": {"group": "metallb.io", "scope": "Namespaced", "names": {"kind": "IPAddressPool", "plural": "ipaddresspools"},
            "versions": [{"name": "v1beta1", "served": true, "storage": true, "subresources": {"status": {}}, "schema": schema}]}});
    install(&server, definition).await;
    let pool = json!({"apiVersion": "metallb.io/v1beta1", "kind": "IPAddressPool",
        "metadata": {"name": "lan", "namespace": server.namespace}, "spec": {"addresses": ["192.0.2.0/29"], "avoidBuggyIPs": true}});
    let pool = server.apply(&pool).await.unwrap();
    create(&server, "pending", json!({})).await;
    create(
        &server,
        "web",
        json!({"metallb.io/ip-allocated-from-pool": "lan", "metallb.universe.tf/address-pool": "lan"}),
    )
    .await;
    write_ingress(&server, "web", json!([{"ip": "192.0.2.1"}])).await;

    let flag = format!("--metallb-namespace={}", server.namespace);
    let controller = start(server, &[&flag]).await;
    until_summary(&controller.server, "web", "192.0.2.1 Assigned").await;
    let pending = until_summary(&controller.server, "pending", "192.0.2.2 Assigned").await;
    assert_eq!(pending["metadata"]["annotations"], json!({"metallb.io/ip-allocated-from-pool": "lan"}));
    let usage = json!({"assignedIPv4": 2, "availableIPv4": 5, "assignedIPv6": 0, "availableIPv6": 0});
    controller.until("the usage", &pool, |pool| pool["status"] == usage).await.unwrap();
    controller
        .until_logged(&["wrote load balancer status", "pending", "assigned 192.0.2.2 from IPAddressPool lan"])
        .await
        .unwrap();
    controller.stop().await.unwrap();
}

#[tokio::test]
#[ignore = "needs kube-apiserver 1.30"]
async fn dual_stack_addresses_come_from_two_pools_on_kubernetes_1_30() {
    let mut options = ranges();
    options.service_cidrs.push("fd00:96::/112".to_owned());
    let server =
        with_pool_crd(ApiServer::real(require::variable("KUBE_BIN_1_30").into(), &options).await.unwrap())
            .await;
    add_pool(&server, "ipv4", json!({"addresses": ["192.0.2.0/24"]})).await;
    let controller = start(server, &[]).await;
    create(&controller.server, "prefers-dual-stack", json!({"ipFamilyPolicy": "PreferDualStack"})).await;
    until_summary(&controller.server, "prefers-dual-stack", "192.0.2.1 Assigned").await;
    create(
        &controller.server,
        "requires-dual-stack",
        json!({"ipFamilyPolicy": "RequireDualStack", "metallb.io/loadBalancerIPs": "2001:db8::7"}),
    )
    .await;
    until_summary(&controller.server, "requires-dual-stack", "OutsideOfPools").await;
    add_pool(&controller.server, "ipv6", json!({"addresses": ["2001:db8::/64"]})).await;
    until_summary(&controller.server, "prefers-dual-stack", "192.0.2.1 2001:db8::1 Assigned").await;
    until_summary(&controller.server, "requires-dual-stack", "192.0.2.2 2001:db8::7 Assigned").await;
    let invalid = json!({"spec": {"addresses": ["the office"]}});
    assert_eq!(controller.server.client.call("PATCH", &pool_path("ipv6"), &invalid).await.unwrap().0, 422);
}
