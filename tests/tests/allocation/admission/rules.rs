//! Tests the rules of ServicePools and NodePortRanges on kube-apiserver. The webhook enforces the rules, and the ledger (the audit
//! controllers) reports violations. The scenarios share one server, because a server is slow to start.

use rstest::rstest;
use service_tests::servers::lab::{IP_ADDRESSES, Lab, SERVICE_CIDRS};
use service_tests::servers::launch::secure_port;
use service_tests::servers::process::clean_command;

use super::*;

#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn pools_and_ranges_are_enforced_and_audited() {
    let cluster = Cluster::start("KUBEBUILDER_ASSETS", 1).await;
    let ledger = cluster.start_ledger(&["--protect-addresses"]).await;
    a_dry_run_passes_next_to_an_excluded_port(&cluster).await;
    reservations_apply_to_all_services_and_survive_recreation(&cluster).await;
    define_reservations(&cluster.server.client).await;
    cluster.wait_until_synced().await;
    a_reservation_survives_edits(&cluster.server.client).await;
    ignored_reservations_are_reported(&cluster.server.client).await;
    a_non_canonical_address_is_reported(&cluster).await;
    port_ranges_apply_to_all_services(&cluster).await;
    a_recreated_service_regains_its_ports_during_the_cool_down(&cluster).await;
    rejected_creates_do_not_use_up_a_pool(&cluster).await;
    new_namespaces_get_their_pool(&cluster).await;
    a_cleared_ca_bundle_is_restored(&cluster).await;
    pools_keep_their_promises_when_pools_change(&cluster).await;
    team_pools_nest_in_a_cluster_pool(&cluster).await;
    dry_runs_pass_with_several_service_cidrs(&cluster).await;
    system_services_avoid_what_the_rules_withhold(&cluster).await;
    an_outage_rejects_only_requests_that_allocate(&cluster).await;
    cluster.fail_open().await;
    violations_are_reported(&cluster, &ledger).await;

    // No finalizer blocks the deletion of a range once the ledger is gone.
    ledger.kill().await.unwrap();
    let range = format!("{OWN}/nodeportranges/static");
    remove(&cluster.server.client, &range).await;
    assert_eq!(cluster.server.client.get(&range).await.unwrap().0, 404);
}

/// The pool of the manifest, on a small cluster that then gets a second range.
#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn one_pool_follows_the_ranges_and_bands_of_the_cluster() {
    let cluster = Cluster::with_cidrs("KUBEBUILDER_ASSETS", 1, ["10.96.0.0/27", "fd00:96::/123"]).await;
    let _ledger = cluster.start_ledger(&[]).await;
    let client = &cluster.server.client;
    let mut pool: Value =
        serde_saphyr::from_str(include_str!("../../../../manifests/kind-pool.yaml")).unwrap();
    let path = create_object(client, "ServicePool", "cluster", pool["spec"].take()).await;
    cluster.wait_until_synced().await;
    let spec = with(node_port(0), &json!({"ipFamilyPolicy": "RequireDualStack"}));
    for number in 0..14 {
        let stored = cluster.create("default", &format!("web-{number}"), &spec).await;
        let v6: std::net::Ipv6Addr = stored["clusterIPs"][1].as_str().unwrap().parse().unwrap();
        let v4: std::net::Ipv4Addr = address_of(&stored).parse().unwrap();
        assert!(v4.octets()[3] > 16 && v6.octets()[15] > 16 && port_of(&stored) > 30085, "{stored}");
    }

    // The upper band of the first range is full now.
    let added = json!({"metadata": {"name": "added"}, "spec": {"cidrs": ["172.20.0.0/24"]}});
    call_ok(client, "POST", SERVICE_CIDRS, &added).await;
    let is_counted = |pool: &Value| pool["status"]["ipv4"]["upper"]["free"] == 238;
    cluster.server.until("the added range", &path, is_counted).await.unwrap();
    cluster.wait_until_synced().await;
    let address = address_of(&cluster.create("default", "later", &json!({})).await).to_owned();
    assert!(address.starts_with("172.20.0."), "{address}");
    let line = format!("allocated clusterIP {address} from the upper band of ServicePool cluster");
    eventually(&line, async || cluster.replicas.lock()[0].output().contains(&line).then_some(())).await;
    let ready = call_ok(client, "GET", &path, &Value::Null).await["status"]["conditions"][0].take();
    assert_eq!((&ready["status"], &ready["message"]), (&json!("True"), &json!("the pool is in use")));
}

async fn reservations_apply_to_all_services_and_survive_recreation(cluster: &Cluster) {
    let reservation_owner = json!({"namespace": "shop", "name": "checkout"});
    let reservations = [
        with(json!({"address": "10.96.30.5"}), &reservation_owner),
        with(json!({"nodePort": 32105}), &reservation_owner),
    ];
    cluster.create_team_pool("shop", json!({"addresses": ["10.96.30.0/27", "fd00:96::3000/120"], "nodePorts": [span(32100, 32109)], "reservations": reservations})).await;
    cluster.wait_until_synced().await;
    for spec in [json!({"clusterIP": "10.96.30.5"}), node_port(32105)] {
        cluster.assert_rejects("shop", "non-owner", &spec, "reserved for Service shop/checkout").await;
        cluster.assert_rejects("default", "non-owner", &spec, "for a Service in another namespace").await;
    }
    let fixed = json!({"type": "NodePort", "clusterIP": "10.96.30.6", "ipFamilyPolicy": "PreferDualStack"});
    for _ in 0..3 {
        let spec = cluster.create("shop", "checkout", &node_port(0)).await;
        assert_eq!((address_of(&spec), port_of(&spec)), ("10.96.30.5", 32105));
        cluster.delete("shop", "checkout").await;
    }
    for _ in 0..3 {
        let spec = cluster.create("shop", "fixed", &fixed).await;
        assert!(
            (32100..=32109).contains(&port_of(&spec))
                && spec["clusterIPs"][1].as_str().unwrap().starts_with("fd00:96::30"),
            "{spec}"
        );
        cluster.delete("shop", "fixed").await;
    }
}

/// Runs the reservation scenarios on the lab.
#[tokio::test]
async fn the_lab_keeps_reservations_and_warns_of_ignored_reservations() {
    let lab = Lab::start(&binary(), &CIDRS, PORTS).await.unwrap();
    define_reservations(&lab.client).await;
    a_reservation_survives_edits(&lab.client).await;
    ignored_reservations_are_reported(&lab.client).await;
}

const RESERVED: u16 = 32400;
/// The only other node port in the pool of [`RESERVED`].
const SPARE: u16 = 32401;

async fn define_reservations(client: &Client) {
    create_namespace(client, "edit", "edit").await;
    let pool = json!({
        "namespaceSelector": {"matchLabels": {"team": "edit"}}, "fallback": "Forbidden", "exclusive": true,
        "addresses": ["10.96.32.0/28"], "nodePorts": [span(RESERVED, SPARE)],
        "reservations": [
            {"namespace": "edit", "name": "web", "nodePort": RESERVED},
            {"namespace": "default", "name": "expired", "address": "10.96.32.5", "until": "2020-01-01T00:00:00Z"},
            {"namespace": "default", "name": "misplaced", "address": "10.97.1.5"},
        ],
    });
    create_object(client, "ServicePool", "edit", pool).await;
}

async fn a_reservation_survives_edits(client: &Client) {
    let tcp = |port: u16| json!({"name": format!("tcp-{port}"), "port": port});
    let udp = |port: u16| json!({"name": format!("udp-{port}"), "port": port, "protocol": "UDP"});
    let web = service("web", &json!({"type": "NodePort", "ports": [tcp(80)]}));
    call_ok(client, "POST", &services_path("edit"), &web).await;
    let path = format!("{}/web", services_path("edit"));
    // Each entry has a patch, the node ports that are expected after the patch (with the health check node port last), and whether the
    // client gets a warning.
    let edits = [
        (json!({"ports": [tcp(443)]}), vec![RESERVED], false),
        (json!({"ports": [tcp(90), tcp(443)]}), vec![SPARE, RESERVED], false),
        (json!({"ports": [tcp(91), udp(443)]}), vec![SPARE, RESERVED], false),
        (json!({"ports": [udp(443), tcp(91)]}), vec![RESERVED, SPARE], false),
        (json!({"ports": [tcp(91)]}), vec![SPARE], true),
        (json!({"ports": [tcp(53), udp(53), tcp(91)]}), vec![RESERVED, RESERVED, SPARE], false),
        (json!({"ports": [tcp(54), udp(54)]}), vec![RESERVED, RESERVED], false),
        (json!({"type": "ClusterIP"}), vec![], false),
        (json!({"type": "LoadBalancer"}), vec![RESERVED, RESERVED], false),
        (json!({"externalTrafficPolicy": "Local", "ports": [tcp(80)]}), vec![RESERVED, SPARE], false),
        (json!({"externalTrafficPolicy": "Cluster", "ports": [tcp(81)]}), vec![RESERVED], false),
        (
            json!({"externalTrafficPolicy": "Local", "allocateLoadBalancerNodePorts": false, "ports": [tcp(82)]}),
            vec![SPARE],
            true,
        ),
        (json!({"type": "NodePort"}), vec![RESERVED], false),
    ];
    for (patch, expected, warns) in edits {
        let response = send(client, "PATCH", &path, &json!({"spec": patch})).await;
        assert_eq!(response.code, 200, "{patch}: {}", response.json());
        let spec = response.json()["spec"].take();
        let ports = spec["ports"].as_array().unwrap().iter().map(|port| &port["nodePort"]);
        let ports: Vec<u64> = ports.chain([&spec["healthCheckNodePort"]]).filter_map(Value::as_u64).collect();
        assert_eq!(json!(ports), json!(expected), "{patch}");
        let warnings = response.warnings().concat();
        assert_eq!(warnings.contains("for Service edit/web is unused"), warns, "{patch}: {warnings}");
    }
}

async fn ignored_reservations_are_reported(client: &Client) {
    let dry_run = format!("{}?dryRun=All", services_path("default"));
    for (name, warning) in [("expired", "expired at 2020-01-01"), ("misplaced", "is outside of the pool")] {
        let response =
            send(client, "POST", &dry_run, &service(name, &json!({"ports": [{"port": 80}]}))).await;
        assert!(response.code == 201 && response.warnings().concat().contains(warning), "{response:?}");
    }
}

async fn a_non_canonical_address_is_reported(cluster: &Cluster) {
    let client = &cluster.server.client;
    create_namespace(client, "spelling", "none").await;
    cluster.create("spelling", "web", &json!({"clusterIP": "FD00:96::071"})).await;
    // kube-apiserver deletes the IPAddress of a non-canonical address, but only after a minute. The test deletes it now to save time.
    let record = format!("{IP_ADDRESSES}/fd00:96::71");
    cluster
        .server
        .until("the finalizer", &record, |seen| seen["metadata"]["finalizers"].is_array())
        .await
        .unwrap();
    remove(client, &record).await;
    call_ok(client, "PATCH", &record, &json!({"metadata": {"finalizers": null}})).await;
    let has_remedy = |events: &Value| events.to_string().contains("with the canonical form fd00:96::71");
    cluster.server.until("the Event", "/api/v1/namespaces/spelling/events", has_remedy).await.unwrap();

    let kubeconfig = cluster.dir.path().join("admin");
    std::fs::write(&kubeconfig, cluster.server.kubeconfig()).unwrap();
    let output = clean_command(binary())
        .args(["check", "-n", "spelling", "--kubeconfig"])
        .arg(kubeconfig)
        .output()
        .await
        .unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("ClusterIPNotCanonical"), "{output:?}");
    cluster.delete("spelling", "web").await;
}

async fn port_ranges_apply_to_all_services(cluster: &Cluster) {
    let client = &cluster.server.client;
    let parent = json!({"group": "example.com", "resource": "gateways", "namespace": "a", "name": "b"});
    create_object(client, "NodePort", "30003", json!({"parentRef": parent, "protocols": ["TCP"]})).await;
    create_object(client, "NodePort", "30004-udp", json!({"parentRef": parent, "protocols": ["UDP"]})).await;
    create_object(client, "NodePortRange", "closed", with(span(30005, 32000), &json!({"role": "Excluded"})))
        .await;
    create_object(
        client,
        "NodePortRange",
        "static",
        with(span(32001, 32099), &json!({"role": "StaticOnly"})),
    )
    .await;
    create_object(client, "NodePortRange", "beyond", span(40000, 42999)).await;
    cluster.wait_until_synced().await;
    cluster.wait_for_condition("nodeportranges/beyond", "OutsideServerRange").await;
    cluster.assert_rejects("default", "a", &node_port(30005), "excluded by NodePortRange closed").await;
    cluster.assert_rejects("default", "a", &node_port(30003), "kubectl get nodeport 30003").await;
    cluster.assert_rejects("default", "a", &node_port(30004), "kubectl get nodeport 30004-udp").await;
    cluster.create("default", "static", &node_port(32001)).await;
    for _ in 0..8 {
        assert!(port_of(&cluster.create("default", "any", &node_port(0)).await) >= 32100);
        cluster.delete("default", "any").await;
    }
}

async fn a_recreated_service_regains_its_ports_during_the_cool_down(cluster: &Cluster) {
    cluster.create_team_pool("cool", json!({"addresses": ["10.96.31.0/24"], "nodePorts": [span(32200, 32299)], "coolDownSeconds": 600})).await;
    cluster.wait_until_synced().await;
    let web = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": [{"name": "http", "port": 80}, {"name": "https", "port": 443}]});
    let first = cluster.create("cool", "web", &web).await;
    for _ in 0..3 {
        cluster.delete("cool", "web").await;
        assert_eq!(cluster.create("cool", "web", &web).await, first);
    }
    cluster.delete("cool", "web").await;
    cluster
        .server
        .until("the cool-down", &format!("{OWN}/servicepools/cool"), |pool| {
            pool["status"]["coolingPorts"][2].is_object()
        })
        .await
        .unwrap();
    cluster
        .assert_rejects("default", "non-owner", &json!({"clusterIP": first["clusterIP"]}), "cooling down")
        .await;

    cluster.add_replica().await;
    cluster.remove_replica().kill().await.unwrap();
    cluster.wait_until_synced().await;
    let ports =
        json!([{"name": "new", "port": 1}, {"name": "https", "port": 8443}, {"name": "http", "port": 8080}]);
    let second = cluster.create("cool", "web", &with(web, &json!({"ports": ports}))).await;
    for (before, after) in [(0, 2), (1, 1)] {
        assert_eq!(second["ports"][after]["nodePort"], first["ports"][before]["nodePort"], "{second}");
    }
    assert_eq!(second["healthCheckNodePort"], first["healthCheckNodePort"]);
}

async fn pools_keep_their_promises_when_pools_change(cluster: &Cluster) {
    let client = &cluster.server.client;
    let reservations = json!([{"nodePort": 32525, "namespace": "mail", "name": "smtp"}]);
    cluster
        .create_team_pool(
            "mail",
            json!({"priority": -1, "nodePorts": [span(32500, 32599)], "reservations": reservations}),
        )
        .await;
    let carved = json!({"namespaceSelector": {"matchLabels": {"team": "carved"}}, "nodePorts": [span(32524, 32533)],
        "exclusive": true, "coolDownSeconds": 3600});
    cluster.create_team_pool("carved", carved.clone()).await;
    cluster.wait_until_synced().await;
    assert_eq!(port_of(&cluster.create("mail", "smtp", &node_port(0)).await), 32525);
    cluster.wait_for_condition("servicepools/mail", "InUse").await;

    // The pool is renamed during a cool-down, and a new replica learns of the cool-down from the new pool's status.
    cluster.create("carved", "till", &node_port(32530)).await;
    cluster.delete("carved", "till").await;
    let is_cooling = |pool: &Value| pool["status"]["coolingDown"][0]["value"] == "32530";
    cluster.server.until("the cool-down", &format!("{OWN}/servicepools/carved"), is_cooling).await.unwrap();
    let renamed = create_object(client, "ServicePool", "renamed", carved).await;
    remove(client, &format!("{OWN}/servicepools/carved")).await;
    cluster.wait_until_synced().await;
    cluster.assert_rejects("carved", "other", &node_port(32530), "reserve it for this Service").await;
    cluster.server.until("the moved cool-down", &renamed, is_cooling).await.unwrap();
    cluster.add_replica().await;
    cluster.remove_replica().kill().await.unwrap();
    cluster.wait_until_synced().await;
    assert_eq!(port_of(&cluster.create("carved", "till", &node_port(0)).await), 32530);

    let public = json!({"priority": 10, "namespaceSelector": {"matchLabels": {"team": "carved"}}, "nodePorts": [span(32600, 32609)]});
    create_object(client, "ServicePool", "public", public).await;
    cluster.wait_until_synced().await;
    let response = cluster.post("carved", "front", &node_port(32531)).await;
    assert!(
        response.code == 201 && response.warnings().concat().contains("outside of ServicePool public"),
        "{response:?}"
    );
}

async fn dry_runs_pass_with_several_service_cidrs(cluster: &Cluster) {
    let client = &cluster.server.client;
    let cidr = json!({"metadata": {"name": "more"}, "spec": {"cidrs": ["10.97.0.0/24"]}});
    call_ok(client, "POST", SERVICE_CIDRS, &cidr).await;
    cluster.create_team_pool("more", json!({"addresses": ["10.97.0.16/28"]})).await;
    cluster.wait_until_synced().await;
    eventually("the new range in a warning", async || {
        let response = cluster.post("nested", "out-of-range", &json!({"clusterIP": "192.0.2.1"})).await;
        response.warnings().concat().contains("10.97.0.0/24").then_some(())
    })
    .await;
    let dry_run = format!("{}?dryRun=All", services_path("more"));
    for _ in 0..10 {
        call_ok(client, "POST", &dry_run, &service("web", &node_port(0))).await;
    }
    let outside = service("web", &with(node_port(0), &json!({"clusterIP": "10.97.0.99"})));
    assert_eq!(client.call("POST", &dry_run, &outside).await.unwrap().0, 403);
}

async fn rejected_creates_do_not_use_up_a_pool(cluster: &Cluster) {
    cluster.create_team_pool("tiny", json!({"addresses": ["10.96.44.0/31"], "coolDownSeconds": 600})).await;
    cluster.wait_until_synced().await;
    for name in ["x", "y", "z"] {
        cluster
            .assert_rejects("tiny", name, &json!({"sessionAffinity": "Sometimes"}), "Unsupported value")
            .await;
    }
    for name in ["a", "b"] {
        cluster.create("tiny", name, &json!({})).await;
        let again = cluster.post("tiny", name, &json!({})).await;
        assert_eq!((again.code, &again.json()["reason"]), (409, &json!("AlreadyExists")));
    }
    // Make Service `b` terminating. The webhook then knows that the next request is not one of two racing creates, so it reports the
    // conflict itself instead of leaving that to kube-apiserver.
    let finalizer = json!({"metadata": {"finalizers": ["example.com/hold"]}});
    call_ok(&cluster.server.client, "PATCH", &format!("{}/b", services_path("tiny")), &finalizer).await;
    cluster.delete("tiny", "b").await;
    cluster
        .assert_rejects("tiny", "b", &json!({}), "denied the request: services \"b\" already exists")
        .await;
    cluster.assert_rejects("tiny", "c", &json!({}), "(2 in total: 2 used, 0 reserved, 0 cooling down)").await;

    // This create allocates no address, so no watch shows that it failed. The next request has to wait until the webhook's claim (its
    // short-lived reservation) on the port expires.
    cluster
        .create_team_pool("port", json!({"nodePorts": [span(32300, 32300)], "coolDownSeconds": 600}))
        .await;
    cluster.wait_until_synced().await;
    cluster
        .assert_rejects(
            "port",
            "x",
            &with(node_port(0), &json!({"clusterIP": "192.0.2.1"})),
            "does not match",
        )
        .await;
    assert_eq!(port_of(&cluster.create("port", "a", &node_port(0)).await), 32300);
}

async fn new_namespaces_get_their_pool(cluster: &Cluster) {
    for name in (0..8).map(|number| format!("new-{number}")) {
        create_namespace(&cluster.server.client, &name, "cool").await;
        assert!(address_of(&cluster.create(&name, "web", &json!({})).await).starts_with("10.96.31."));
    }
}

async fn a_cleared_ca_bundle_is_restored(cluster: &Cluster) {
    let path = cluster.configure(&json!({})).await.remove(0);
    let (_, mut object) = cluster.server.client.get(&path).await.unwrap();
    object["webhooks"][0]["clientConfig"]["caBundle"] = Value::Null;
    call_ok(&cluster.server.client, "PUT", &path, &object).await;
    cluster
        .server
        .until("the bundle", &path, |seen| seen["webhooks"][0]["clientConfig"]["caBundle"].is_string())
        .await
        .unwrap();
}

async fn team_pools_nest_in_a_cluster_pool(cluster: &Cluster) {
    create_object(
        &cluster.server.client,
        "ServicePool",
        "all",
        json!({"addresses": ["10.96.128.0/17"], "priority": -1, "fallback": "Forbidden"}),
    )
    .await;
    cluster
        .create_team_pool(
            "nested",
            json!({"addresses": ["10.96.200.7/32"], "fallback": "Allowed", "exclusive": true}),
        )
        .await;
    cluster.wait_until_synced().await;
    cluster.wait_for_condition("servicepools/all", "InUse").await;
    cluster.create("default", "ordinary", &json!({})).await;
    assert_eq!(address_of(&cluster.create("nested", "a", &json!({})).await), "10.96.200.7");
    let warnings = cluster.post("nested", "b", &json!({})).await.warnings();
    assert!(warnings.concat().contains("ServicePool nested has no free IPv4 addresses"), "{warnings:?}");
    for line in [
        r#"allocated clusterIP 10.96.200.7 from ServicePool nested webhook=Mutate namespace="nested" service="a" servicepool="nested" objects="ipaddresses/10.96.200.7" rule="Pool""#,
        "from the upper band of 10.96.0.0/16, because ServicePool nested is full",
    ] {
        eventually(line, async || cluster.replicas.lock()[0].output().contains(line).then_some(())).await;
    }
    cluster.wait_for_condition("servicepools/nested", "PoolFallback").await;
    cluster.create("kube-system", "kube-dns", &json!({"clusterIP": "10.96.0.10"})).await;
    the_api_server_service_is_admitted(cluster).await;
}

async fn the_api_server_service_is_admitted(cluster: &Cluster) {
    cluster.delete("default", "kubernetes").await;
    // The API server also recreates this Service itself, but only every 10 s.
    eventually("default/kubernetes", async || {
        let response = cluster.post("default", "kubernetes", &json!({"clusterIP": "10.96.0.1"})).await;
        assert!(!response.json().to_string().contains("webhook"), "{}", response.json());
        (cluster.server.client.get("/api/v1/namespaces/default/services/kubernetes").await.unwrap().0 == 200)
            .then_some(())
    })
    .await;
}

async fn violations_are_reported(cluster: &Cluster, ledger: &Process) {
    cluster.create("tiny", "stray", &with(node_port(30500), &json!({"clusterIP": "10.96.30.5"}))).await;
    cluster.create("tiny", "outside", &json!({"clusterIP": "10.96.0.77"})).await;
    let metrics = Client::new(secure_port(ledger).unwrap());
    for (object, reason) in [
        ("servicepools/shop", "ReservationViolated"),
        ("servicepools/tiny", "OutsidePool"),
        ("nodeportranges/closed", "PortExcluded"),
    ] {
        cluster.wait_for_condition(object, reason).await;
        cluster
            .server
            .until(reason, "/api/v1/namespaces/tiny/events", |events| events.to_string().contains(reason))
            .await
            .unwrap();
        let scraped = metrics.send(request("GET", "/metrics", "".into()).unwrap()).await.unwrap().body;
        assert!(
            String::from_utf8_lossy(&scraped)
                .contains(&format!("service_ledger_policy_violations{{reason=\"{reason}\""))
        );
    }
    call_ok(
        &cluster.server.client,
        "PATCH",
        "/api/v1/namespaces/tiny",
        &json!({"metadata": {"labels": {"team": null}}}),
    )
    .await;
    cluster.wait_for_condition("servicepools/tiny", "NoViolations").await;
}

/// Most node ports are excluded by now, and half of the addresses are in the pool `all`.
async fn system_services_avoid_what_the_rules_withhold(cluster: &Cluster) {
    for number in 0..6 {
        let spec = cluster.create("kube-system", &format!("add-on-{number}"), &node_port(0)).await;
        let is_in_pool = address_of(&spec).split('.').nth(2).unwrap().parse::<u8>().unwrap() >= 128;
        assert!(port_of(&spec) >= 32100 && is_in_pool, "{spec}");
    }
    let response = cluster.post("kube-system", "fixed", &node_port(30600)).await;
    assert!(response.code == 201 && response.warnings().concat().contains("excluded by"), "{response:?}");
}

/// In a dry run, kube-apiserver gives the second port the number after the first, which is excluded. No pool may exist yet, or the
/// webhook would choose that port.
async fn a_dry_run_passes_next_to_an_excluded_port(cluster: &Cluster) {
    let client = &cluster.server.client;
    let dry_run = format!("{}?dryRun=All", services_path("default"));
    let range = create_object(
        client,
        "NodePortRange",
        "agents",
        with(span(30080, 30085), &json!({"role": "Excluded"})),
    )
    .await;
    cluster.wait_until_synced().await;
    let with_port = |number: u16| {
        let ports = json!([{"name": "http", "port": 80, "nodePort": number}, {"name": "https", "port": 443}]);
        service("dry", &json!({"type": "NodePort", "ports": ports}))
    };
    call_ok(client, "POST", &dry_run, &with_port(30079)).await;
    assert_eq!(client.call("POST", &dry_run, &with_port(30080)).await.unwrap().0, 403);
    remove(client, &range).await;
}

/// Stops the only replica.
async fn an_outage_rejects_only_requests_that_allocate(cluster: &Cluster) {
    let client = &cluster.server.client;
    let path = format!("{}/blue-green", services_path("default"));
    cluster.create("default", "blue-green", &node_port(0)).await;
    cluster.remove_replica().kill().await.unwrap();
    cluster.assert_rejects("default", "late", &json!({}), "failed calling webhook").await;
    cluster.create("kube-system", "logs", &json!({})).await;
    cluster.create("default", "headless", &json!({"clusterIP": "None"})).await;
    cluster.create("default", "alias", &json!({"type": "ExternalName", "externalName": "example.com"})).await;
    let selector_change =
        json!({"metadata": {"labels": {"a": "b"}}, "spec": {"selector": {"colour": "green"}}});
    call_ok(client, "PATCH", &path, &selector_change).await;
    call_ok(client, "PUT", &path, &service("blue-green", &node_port(0))).await;
    for spec in [
        json!({"ports": [{"port": 80, "appProtocol": "http"}]}),
        json!({"externalTrafficPolicy": "Local"}),
        json!({"type": "ClusterIP"}),
        json!({"ports": [{"port": 80, "targetPort": 8080}]}),
    ] {
        call_ok(client, "PATCH", &path, &json!({"spec": spec})).await;
    }
    for (name, spec) in [
        ("blue-green", node_port(32700)),
        ("blue-green", json!({"ipFamilyPolicy": "RequireDualStack"})),
        ("alias", json!({"type": "ClusterIP"})),
    ] {
        let path = format!("{}/{name}", services_path("default"));
        let (code, status) = client.call("PATCH", &path, &json!({"spec": spec})).await.unwrap();
        assert!(code == 500 && status.to_string().contains("failed calling webhook"), "{spec}: {status}");
    }
    the_api_server_service_is_admitted(cluster).await;
}

#[rstest]
#[case("KUBE_BIN_1_30")]
#[case("KUBE_BIN_1_32")]
#[tokio::test]
#[ignore = "needs KUBE_BIN_1_30 and KUBE_BIN_1_32"]
async fn without_the_service_cidr_api_only_node_ports_are_managed(#[case] variable: &str) {
    let cluster = Cluster::start(variable, 1).await;
    let ledger = cluster.start_ledger(&[]).await;
    cluster
        .create_team_pool("old", json!({"addresses": ["10.96.16.0/28"], "nodePorts": [span(31000, 31000)]}))
        .await;
    cluster.wait_until_synced().await;
    let response = cluster.post("old", "web", &node_port(0)).await;
    assert_eq!(port_of(&response.json()["spec"]), 31000);
    assert!(response.warnings().concat().contains("Kubernetes 1.33"));
    cluster.wait_for_condition("servicepools/old", "AddressesUnsupported").await;
    cluster
        .server
        .until("the NodePort", &format!("{OWN}/nodeports/31000"), |seen| seen["kind"] == "NodePort")
        .await
        .unwrap();
    // Cause an Event about a port, and wait for it. If the ledger emitted an Event about an address, that Event would have arrived by then.
    create_object(
        &cluster.server.client,
        "NodePortRange",
        "closed",
        with(span(31000, 31000), &json!({"role": "Excluded"})),
    )
    .await;
    let events = cluster
        .server
        .until("an Event", "/api/v1/events", |events| events.to_string().contains("PortExcluded"))
        .await
        .unwrap();
    assert!(!format!("{events}{}", ledger.output()).contains("recreate"), "{events}");

    let kubeconfig = cluster.dir.path().join("admin");
    std::fs::write(&kubeconfig, cluster.server.kubeconfig()).unwrap();
    let output =
        clean_command(binary()).args(["ranges", "--kubeconfig"]).arg(kubeconfig).output().await.unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    for expected in ["30000-32767", "excluded by NodePortRange closed", "cluster IPs are not checked"] {
        assert!(report.contains(expected), "{output:?}");
    }
    assert!(!report.contains("Outside every range"), "{report}");

    // Check that the match conditions also work with the CEL version of older servers.
    an_outage_rejects_only_requests_that_allocate(&cluster).await;
}
