//! Tests the webhook together with other webhooks, racing clients, API Priority and Fairness, and a lagging cache.
//!
//! The scenarios share one server, because a server is slow to start. Small pools lie in the *lower band* of the server's ranges: the
//! part that is used last. So the server does not allocate their values to other Services by chance.
//!
//! The webhook *claims* the values that it chooses, so that other requests avoid them. A test webhook *holds* a request by delaying its
//! response.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::FutureExt as _;
use futures::future::{LocalBoxFuture, join_all};
use tokio::time::sleep;

use super::other_webhooks::{EARLIER, LATER, OtherWebhooks, VALIDATING, with_instructions};
use super::*;

const FLOW_CONTROL: &str = include_str!("../../../../manifests/webhook/flow-control.yaml");

#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS and root"]
async fn requests_that_kube_apiserver_would_accept_succeed() {
    let cluster = Cluster::start("KUBEBUILDER_ASSETS", 2).await;
    let others = OtherWebhooks::install(&cluster).await;
    let scenarios: [(&str, LocalBoxFuture<'_, ()>); 10] = [
        ("mutating webhooks", other_mutating_webhooks_run_in_either_order(&cluster).boxed_local()),
        (
            "denied request",
            a_request_that_is_later_denied_does_not_fill_a_pool(&cluster, &others).boxed_local(),
        ),
        (
            "slow requests",
            the_lower_band_is_preferred_to_values_that_slow_requests_may_hold(&cluster, &others)
                .boxed_local(),
        ),
        (
            "racing creates",
            the_slower_of_two_racing_applies_becomes_an_update(&cluster, &others).boxed_local(),
        ),
        ("relabelling", relabelling_into_another_pool_warns(&cluster).boxed_local()),
        ("renamed port", a_renamed_port_keeps_its_node_port_from_a_pool(&cluster).boxed_local()),
        ("log", each_decision_is_logged(&cluster).boxed_local()),
        (
            "flow control",
            waiting_creates_do_not_starve_the_webhook_of_flow_control_seats(&cluster).boxed_local(),
        ),
        ("lagging cache", a_lagging_cache_does_not_fill_a_pool(&cluster).boxed_local()),
        ("namespace", a_replica_in_a_pod_uses_the_namespace_of_its_service_account(&cluster).boxed_local()),
    ];
    let mut failed = Vec::new();
    for (name, scenario) in scenarios {
        failed.extend(AssertUnwindSafe(scenario).catch_unwind().await.is_err().then_some(name));
    }
    assert_eq!(failed, [""; 0]);
}

/// Returns the instruction for a test webhook to set the field at `path`.
fn set(path: &str, value: impl Into<Value>) -> Value {
    json!({"patch": [{"op": "add", "path": path, "value": value.into()}]})
}

fn labelled(mut service: Value, pool: &str) -> Value {
    service["metadata"]["labels"] = json!({"pool": pool});
    service
}

/// Creates a pool that selects the Services [`labelled`] with its name. If the pool is full, those Services are rejected.
async fn create_pool(cluster: &Cluster, name: &str, spec: Value) {
    let base = json!({"serviceSelector": {"matchLabels": {"pool": name}}, "fallback": "Forbidden"});
    create_object(&cluster.server.client, "ServicePool", name, with(base, &spec)).await;
}

async fn other_mutating_webhooks_run_in_either_order(cluster: &Cluster) {
    let addresses = ["10.96.50.0/24", "fd00:96::5000/120"];
    create_pool(cluster, "one", json!({"addresses": addresses, "nodePorts": [span(31000, 31099)]})).await;
    create_pool(cluster, "two", json!({"addresses": ["10.96.51.0/24"], "nodePorts": [span(31100, 31199)]}))
        .await;
    create_pool(cluster, "last", json!({"addresses": ["10.96.52.7/32"], "nodePorts": [span(30010, 30010)]}))
        .await;
    cluster.wait_until_synced().await;
    let (client, path) = (&cluster.server.client, services_path("default"));
    let (plain, balancer) = (json!({"ports": [{"port": 80}]}), json!({"type": "LoadBalancer"}));
    let disable_node_ports = set("/spec/allocateLoadBalancerNodePorts", false);
    let to_cluster_ip = [("/spec/type", "ClusterIP"), ("/spec/externalTrafficPolicy", "")];
    let to_cluster_ip =
        json!({"patch": to_cluster_ip.map(|(path, value)| set(path, value)["patch"][0].take())});
    let local = with(with(plain.clone(), &balancer), &json!({"externalTrafficPolicy": "Local"}));
    // Each case has the requested spec, the other webhook's change, and the expected prefixes of the address and of the node port.
    let cases = [
        (node_port(0), to_cluster_ip.clone(), "10.96.50.", "null"),
        (plain.clone(), set("/spec/ipFamilies", ["IPv6"]), "fd00:96::50", "null"),
        (plain.clone(), set("/spec/clusterIP", "None"), "None", "null"),
        (node_port(0), set("/metadata/labels/pool", "two"), "10.96.51.", "311"),
        (with(plain.clone(), &balancer), disable_node_ports.clone(), "10.96.50.", "null"),
        (plain.clone(), set("/spec/type", "NodePort"), "10.96.50.", "310"),
        (local, set("/spec/externalTrafficPolicy", "Cluster"), "10.96.50.", "310"),
        // Values that the user or the other webhook chose are kept.
        (with(node_port(31001), &balancer), disable_node_ports, "10.96.50.", "31001"),
        (plain.clone(), set("/spec/clusterIP", "10.96.50.2"), "10.96.50.2", "null"),
    ];
    for webhook in [EARLIER, LATER] {
        for (index, (spec, change, address, port)) in cases.iter().enumerate() {
            let name = format!("{webhook}-{index}");
            let body = with_instructions(labelled(service(&name, spec), "one"), webhook, change);
            for query in ["?dryRun=All", ""] {
                let mut stored = call_ok(client, "POST", &format!("{path}{query}"), &body).await;
                let node_port = stored["spec"]["ports"][0]["nodePort"].take().to_string();
                assert!(
                    address_of(&stored["spec"]).starts_with(address) && node_port.starts_with(port),
                    "{change} by {webhook}: {node_port} {stored}"
                );
                assert_eq!(stored["status"], json!({"loadBalancer": {}}));
            }
            cluster.delete("default", &name).await;
        }
    }

    // The later webhook changes the Service, so kube-apiserver calls our webhook twice. The first call claims the pool's only address and
    // port, and the second call must choose them again.
    let mut body = labelled(service("", &node_port(0)), "last");
    body["metadata"]["generateName"] = json!("last-");
    let body = with_instructions(body, LATER, &set("/metadata/labels/seen", "yes"));
    let spec = call_ok(client, "POST", &path, &body).await["spec"].take();
    assert_eq!((address_of(&spec), port_of(&spec)), ("10.96.52.7", 30010));

    call_ok(client, "POST", &path, &labelled(service("updated", &plain), "one")).await;
    let update = with_instructions(json!({"spec": {"type": "NodePort"}}), LATER, &to_cluster_ip);
    let stored = call_ok(client, "PATCH", &format!("{path}/updated"), &update).await;
    assert!(stored["spec"]["ports"][0]["nodePort"].is_null(), "{stored}");
    assert_eq!(stored["status"], json!({"loadBalancer": {}}));
}

async fn a_request_that_is_later_denied_does_not_fill_a_pool(cluster: &Cluster, others: &OtherWebhooks) {
    cluster.create_team_pool("denied", json!({"addresses": ["10.96.0.53/32"], "fallback": "Allowed"})).await;
    cluster.wait_until_synced().await;
    let (client, path) = (cluster.client(), services_path("denied"));
    let bad =
        with_instructions(service("bad", &node_port(0)), VALIDATING, &json!({"hold": true, "deny": true}));
    let good = others.release_during("bad", async { cluster.create("denied", "good", &json!({})).await });
    let (bad, good) = others.run_while_holding("bad", send(&client, "POST", &path, &bad), good).await;
    assert_eq!((bad.code, address_of(&good)), (400, "10.96.0.53"));
}

/// kube-apiserver allocates after the mutating webhooks and before the validating webhooks. No watch shows an address until it is
/// allocated, and no watch shows a node port until the Service is stored.
async fn the_lower_band_is_preferred_to_values_that_slow_requests_may_hold(
    cluster: &Cluster,
    others: &OtherWebhooks,
) {
    cluster
        .create_team_pool(
            "slow-port",
            json!({"nodePorts": [span(30020, 30023)], "lowerBand": {"nodePorts": 3}}),
        )
        .await;
    cluster
        .create_team_pool(
            "slow-address",
            json!({"addresses": ["10.96.0.80/30"], "lowerBand": {"addresses": 3}}),
        )
        .await;
    cluster.wait_until_synced().await;
    let race = async |name: &str, webhook: &str| {
        let (client, path) = (cluster.client(), services_path(name));
        let slow = with_instructions(service(name, &node_port(0)), webhook, &json!({"hold": true}));
        let next = async {
            // Wait until the slow request's claim, which lasts five seconds, has expired.
            sleep(Duration::from_millis(5200)).await;
            cluster.create(name, "next", &node_port(0)).await
        };
        let (slow, next) = others.run_while_holding(name, send(&client, "POST", &path, &slow), next).await;
        assert_eq!(slow.code, 201, "{}", slow.json());
        [slow.json()["spec"].take(), next]
    };
    let (ports, addresses) = tokio::join!(race("slow-port", VALIDATING), race("slow-address", LATER));
    assert!(port_of(&ports[0]) == 30023 && (30020..30023).contains(&port_of(&ports[1])), "{ports:?}");
    assert_eq!(address_of(&addresses[0]), "10.96.0.83");
    assert!(address_of(&addresses[1]).starts_with("10.96.0.8"), "{addresses:?}");
}

async fn the_slower_of_two_racing_applies_becomes_an_update(cluster: &Cluster, others: &OtherWebhooks) {
    let reserved = [("put", "10.96.0.101"), ("twin", "10.96.0.102")]
        .map(|(name, address)| json!({"namespace": "race", "name": name, "address": address}));
    let node_port_spec = json!({"type": "NodePort", "ports": [{"port": 80}]});
    let spec =
        json!({"addresses": ["10.96.0.100/30"], "nodePorts": [span(30030, 30033)], "reservations": reserved});
    cluster.create_team_pool("race", spec).await;
    cluster.wait_until_synced().await;
    for (name, method) in [("apply", "PATCH"), ("put", "PUT")] {
        let path = |manager: &str| format!("{}/{name}?fieldManager={manager}", services_path("race"));
        let (client, body) = (cluster.client(), service(name, &node_port_spec));
        let (held, paths) =
            (with_instructions(body.clone(), EARLIER, &json!({"hold": true})), [path("a"), path("b")]);
        let (slower, faster) = others
            .run_while_holding(
                name,
                send(&client, method, &paths[0], &held),
                send(&cluster.server.client, method, &paths[1], &body),
            )
            .await;
        // Admission cannot tell a PUT from a POST, which could be stored without the reserved address.
        let expected = if method == "PUT" { 409 } else { 200 };
        assert_eq!((faster.code, slower.code), (201, expected), "{} {}", faster.json(), slower.json());
        assert!(method == "PUT" || slower.json()["spec"] == faster.json()["spec"], "{}", slower.json());
    }

    // The webhook sees the second request before the first is stored. Both requests are entitled to the reserved address.
    let (client, body) = (cluster.client(), service("twin", &node_port_spec));
    let path = format!("{}/twin?fieldManager=a", services_path("race"));
    let held = with_instructions(body.clone(), LATER, &json!({"hold": true}));
    let second = others.release_during("twin", send(&cluster.server.client, "PATCH", &path, &body));
    let (first, second) =
        others.run_while_holding("twin", send(&client, "PATCH", &path, &held), second).await;
    assert_eq!((first.code, second.code), (201, 200), "{} {}", first.json(), second.json());

    // The slower requests have leaked none of the pool's values, so a fourth Service still fits.
    cluster.create("race", "fourth", &node_port_spec).await;
    let again = cluster.post("race", "fourth", &node_port_spec).await;
    assert_eq!((again.code, &again.json()["reason"]), (409, &json!("AlreadyExists")));

    // In a pool with room, the slower apply needs no retry. The port that it leaks is not chosen again.
    cluster.create_team_pool("roomy", json!({"nodePorts": [span(30060, 30079)]})).await;
    cluster.wait_until_synced().await;
    let (path, body) =
        (format!("{}/web?fieldManager=a", services_path("roomy")), service("web", &node_port_spec));
    let held = with_instructions(body.clone(), EARLIER, &json!({"hold": true}));
    let mut once = request("PATCH", &path, held.to_string().into()).unwrap();
    once.headers_mut().insert("content-type", "application/apply-patch+yaml".parse().unwrap());
    let slower = async { client.send(once).await.unwrap() };
    let (slower, faster) =
        others.run_while_holding("web", slower, send(&cluster.server.client, "PATCH", &path, &body)).await;
    assert_eq!((faster.code, slower.code), (201, 200), "{}", slower.json());
    // After this time, the claim alone no longer protects the leaked port.
    sleep(Duration::from_secs(6)).await;
    for number in 0..18 {
        cluster.create("roomy", &format!("s{number}"), &node_port_spec).await;
    }
}

async fn relabelling_into_another_pool_warns(cluster: &Cluster) {
    create_pool(cluster, "before", json!({"addresses": ["10.96.0.117/32"]})).await;
    create_pool(cluster, "after", json!({"addresses": ["10.96.0.118/32"]})).await;
    cluster.wait_until_synced().await;
    let (client, path) = (&cluster.server.client, format!("{}/moved", services_path("default")));
    call_ok(client, "POST", &services_path("default"), &labelled(service("moved", &node_port(0)), "before"))
        .await;
    let moved = send(client, "PATCH", &path, &labelled(json!({}), "after")).await;
    assert_eq!(moved.code, 200);
    assert!(moved.warnings().concat().contains("10.96.0.117 is outside of ServicePool after"), "{moved:?}");
    let unrelated = send(client, "PATCH", &path, &json!({"metadata": {"labels": {"a": "b"}}})).await;
    assert_eq!((unrelated.code, unrelated.warnings()), (200, Vec::new()));
}

async fn a_renamed_port_keeps_its_node_port_from_a_pool(cluster: &Cluster) {
    cluster.create_team_pool("rename", json!({"nodePorts": [span(31500, 31599)]})).await;
    cluster.wait_until_synced().await;
    let spec = |name: &str| json!({"type": "NodePort", "ports": [{"name": name, "port": 80}]});
    let before = cluster.create("rename", "web", &spec("http")).await;
    let path = format!("{}/web", services_path("rename"));
    let after = call_ok(&cluster.server.client, "PUT", &path, &service("web", &spec("www"))).await;
    assert_eq!(port_of(&after["spec"]), port_of(&before));
}

async fn each_decision_is_logged(cluster: &Cluster) {
    let reserved = json!({"namespace": "logged", "name": "owner", "address": "10.96.0.71"});
    let spec = json!({"addresses": ["10.96.0.70/31"], "reservations": [reserved], "fallback": "Allowed"});
    cluster.create_team_pool("logged", spec).await;
    cluster.wait_until_synced().await;
    cluster.create("logged", "web", &json!({})).await;
    cluster.assert_rejects("logged", "non-owner", &json!({"clusterIP": "10.96.0.71"}), "reserved").await;
    cluster.create("logged", "owner", &json!({})).await;
    let late = cluster.create("logged", "late", &json!({})).await;
    cluster.create("logged", "fixed", &json!({"clusterIP": "10.96.0.57"})).await;
    let mut unnamed = service("", &json!({"ports": [{"port": 80}]}));
    unnamed["metadata"]["generateName"] = json!("job-");
    let generated =
        call_ok(&cluster.server.client, "POST", &services_path("logged"), &unnamed).await["spec"].take();
    let log: String = cluster.replicas.lock().iter().map(Process::output).collect();
    for (service, address, rule) in [
        ("job-", address_of(&generated), "PoolFallback"),
        ("web", "10.96.0.70", "Pool"),
        ("non-owner", "10.96.0.71", "ReservationViolated"),
        ("owner", "10.96.0.71", "Reservation"),
        ("late", address_of(&late), "PoolFallback"),
    ] {
        let about = format!("namespace=\"logged\" service=\"{service}\"");
        let lines: Vec<&str> = log.lines().filter(|line| line.contains(&about)).collect();
        let [line] = lines[..] else { panic!("{service}: {lines:?}") };
        let fields = ["servicepool=\"logged\"", address, &format!("rule=\"{rule}\"")];
        assert!(fields.iter().all(|field| line.contains(field)), "{line}");
    }
    let requested = "allocated clusterIP 10.96.0.57 from the lower band of 10.96.0.0/16, as requested";
    assert!(log.lines().any(|line| line.contains(requested) && line.contains("rule=\"Requested\"")), "{log}");
}

/// In API Priority and Fairness, a create keeps its seat during admission. The webhook needs seats too, to claim values and to read
/// namespaces.
async fn waiting_creates_do_not_starve_the_webhook_of_flow_control_seats(cluster: &Cluster) {
    let object = |kind: &str, spec: Value| json!({"apiVersion": "flowcontrol.apiserver.k8s.io/v1", "kind": kind, "metadata": {"name": "crowded"}, "spec": spec});
    let queuing = json!({"type": "Queue", "queuing": {"queues": 1, "handSize": 1, "queueLengthLimit": 100}});
    let level = json!({"type": "Limited", "limited": {"nominalConcurrencyShares": 1, "borrowingLimitPercent": 0, "limitResponse": queuing}});
    let all = json!({"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"], "clusterScope": true});
    let accounts =
        json!({"kind": "ServiceAccount", "serviceAccount": {"namespace": "kube-system", "name": "*"}});
    let schema = json!({"priorityLevelConfiguration": {"name": "crowded"}, "matchingPrecedence": 100,
        "rules": [{"subjects": [accounts], "resourceRules": [all]}]});
    let binding = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding", "metadata": {"name": "deployer"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "ServiceAccount", "namespace": "kube-system", "name": "deployer"}]});
    let crowded = [object("PriorityLevelConfiguration", level), object("FlowSchema", schema), binding];
    let mut uids = Vec::new();
    for object in crowded.into_iter().chain(account::documents(FLOW_CONTROL).unwrap()) {
        let path = cluster.server.apply(&object).await.unwrap();
        if object["kind"] == "FlowSchema" {
            uids.push(
                call_ok(&cluster.server.client, "GET", &path, &Value::Null).await["metadata"]["uid"].take(),
            );
        }
    }
    let send_as = async |account: &str, method: &str, path: &str, body: String| {
        let mut request = request(method, path, body.into()).unwrap();
        let user = format!("system:serviceaccount:kube-system:{account}");
        request.headers_mut().insert("impersonate-user", user.parse().unwrap());
        request.headers_mut().insert("content-type", "application/json".parse().unwrap());
        cluster.client().send(request).await.unwrap()
    };
    for (account, uid) in ["deployer", "service-webhook"].into_iter().zip(&uids) {
        eventually("the FlowSchema", async || {
            let response = send_as(account, "GET", "/api/v1/namespaces/default", String::new()).await;
            let schema = response.headers["x-kubernetes-pf-flowschema-uid"].to_str().unwrap();
            (response.code == 200 && uid == schema).then_some(())
        })
        .await;
    }
    cluster.create_team_pool("crowd", json!({"addresses": ["10.96.0.208/28"]})).await;
    cluster.wait_until_synced().await;
    let creates = (0..16).map(async |number| {
        let body = service(&format!("s{number}"), &json!({"ports": [{"port": 80}]}));
        send_as("deployer", "POST", &services_path("crowd"), body.to_string()).await.json()
    });
    for stored in join_all(creates).await {
        assert!(
            stored["spec"]["clusterIP"].as_str().is_some_and(|ip| ip.starts_with("10.96.0.2")),
            "{stored}"
        );
    }
    for replica in cluster.replicas.lock().iter() {
        assert!(!replica.output().contains("failed to write claims"), "{}", replica.output());
    }
    remove(&cluster.server.client, "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas/crowded").await;
}

/// Replaces all replicas of the webhook with `replica`.
async fn replace_replicas_with(cluster: &Cluster, replica: Process) {
    while !cluster.endpoints.lock().is_empty() {
        cluster.remove_replica().kill().await.unwrap();
    }
    cluster.add_to_load_balancer(replica);
    cluster.wait_until_synced().await;
}

/// The replica may list Services and IPAddresses but not watch them, so its cache stays as it was at the start.
async fn a_lagging_cache_does_not_fill_a_pool(cluster: &Cluster) {
    cluster
        .create_team_pool("lag", json!({"addresses": ["10.96.0.59/32"], "nodePorts": [span(30040, 30040)]}))
        .await;
    cluster.wait_until_synced().await;
    cluster.create("lag", "old", &node_port(0)).await;
    let kubeconfig =
        cluster.server.kubeconfig_of(Account::Webhook, &cluster.server.target.url()).await.unwrap();
    let mut role = Account::Webhook.objects().unwrap().remove(1);
    let rules = role["rules"].as_array_mut().unwrap();
    for rule in rules.iter_mut().filter(|rule| rule["verbs"] == json!(["list", "watch"])).take(2) {
        rule["verbs"] = json!(["list"]);
    }
    cluster.server.apply(&role).await.unwrap();
    let review = json!({"spec": {"user": Account::Webhook.user().unwrap(), "resourceAttributes": {"verb": "watch", "resource": "services"}}});
    eventually("the narrower role", async || {
        let path = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
        (call_ok(&cluster.server.client, "POST", path, &review).await["status"]["allowed"] == false)
            .then_some(())
    })
    .await;
    replace_replicas_with(cluster, cluster.spawn_with(&kubeconfig, &WEBHOOK).await).await;
    cluster.assert_rejects("lag", "early", &node_port(0), "has no free").await;
    cluster.delete("lag", "old").await;
    let spec = cluster.create("lag", "new", &node_port(0)).await;
    assert_eq!((address_of(&spec), port_of(&spec)), ("10.96.0.59", 30040));
}

/// The certificates that the API server presents, as PEM. The last certificate is the server's CA.
async fn server_certificates(cluster: &Cluster) -> String {
    let target = &cluster.server.target;
    let (tls, tcp) = (target.tls.clone().unwrap(), TcpStream::connect(&target.authority).await.unwrap());
    let stream =
        tokio_rustls::TlsConnector::from(tls).connect("localhost".try_into().unwrap(), tcp).await.unwrap();
    let pem =
        |der| format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", STANDARD.encode(der));
    stream.get_ref().1.peer_certificates().unwrap().iter().map(pem).collect()
}

/// The replica runs as it would in a pod: in its own mount namespace, with a service account's files at the path where a kubelet mounts
/// them.
async fn a_replica_in_a_pod_uses_the_namespace_of_its_service_account(cluster: &Cluster) {
    let (client, target) = (&cluster.server.client, &cluster.server.target);
    cluster.create_team_pool("netplane", json!({"addresses": ["10.96.0.60/32"]})).await;
    let webhook_service =
        service("service-webhook", &json!({"type": "ExternalName", "externalName": "127.0.0.1"}));
    call_ok(client, "POST", &services_path("netplane"), &webhook_service).await;
    let webhook_service = json!({"namespace": "netplane", "name": "service-webhook", "port": cluster.port});
    for path in cluster.configure(&json!({})).await {
        let mut configuration = call_ok(client, "GET", &path, &Value::Null).await;
        for webhook in configuration["webhooks"].as_array_mut().unwrap() {
            let service = &mut webhook["clientConfig"]["service"];
            *service = with(service.take(), &webhook_service);
        }
        call_ok(client, "PATCH", &path, &json!({"webhooks": configuration["webhooks"]})).await;
    }
    let files = cluster.dir.path().join("secrets/kubernetes.io/serviceaccount");
    std::fs::create_dir_all(&files).unwrap();
    let (token, certificates) = (target.token.clone().unwrap(), server_certificates(cluster).await);
    for (name, text) in [("namespace", "netplane"), ("token", &token), ("ca.crt", &certificates)] {
        std::fs::write(files.join(name), text).unwrap();
    }
    let (host, port) = target.authority.split_once(':').unwrap();
    let mut command = Command::new("unshare");
    command
        .args(["--mount", "sh", "-c", r#"mount --bind "$0" /var/run && exec "$@""#])
        .arg(cluster.dir.path());
    command.arg(binary()).args(WEBHOOK).arg("--bind-address=127.0.0.1").env_remove("KUBECONFIG");
    command.env("KUBERNETES_SERVICE_HOST", host).env("KUBERNETES_SERVICE_PORT", port);
    replace_replicas_with(
        cluster,
        start_controllers(command, &cluster.dir.path().join("pod.log")).await.unwrap(),
    )
    .await;
    assert_eq!(address_of(&cluster.create("netplane", "web", &json!({})).await), "10.96.0.60");
    let lease = "/apis/coordination.k8s.io/v1/namespaces/netplane/leases/service-webhook";
    call_ok(client, "GET", lease, &Value::Null).await;
}
