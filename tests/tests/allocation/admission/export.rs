//! Follows `docs/restore.md` from one kube-apiserver to another, with the webhook, the ledger and the load balancer controller.

use std::collections::BTreeMap;
use std::path::Path;

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use service_tests::cli::guide;
use service_tests::cli::user::has;

use super::shell::Shell;
use super::*;

const NAMESPACES: [&str; 3] = ["shop", "strict", "on"];

/// The cluster IPs, the node port of each port, and the load balancer addresses of each Service.
async fn values(cluster: &Cluster) -> BTreeMap<String, Value> {
    let describe = |service: &Value| {
        let (metadata, spec) = (&service["metadata"], &service["spec"]);
        let ports: BTreeMap<_, _> = (spec["ports"].as_array().into_iter().flatten())
            .map(|port| (format!("{} {}", port["port"], port["protocol"]), &port["nodePort"]))
            .collect();
        let values = json!([
            spec["clusterIPs"],
            ports,
            spec["healthCheckNodePort"],
            service["status"]["loadBalancer"]
        ]);
        (format!("{} {}", metadata["namespace"], metadata["name"]), values)
    };
    eventually("every load balancer's address", async || {
        let all = services(cluster).await;
        let waits = |service: &Value| {
            service["spec"]["type"] == "LoadBalancer"
                && service["status"]["loadBalancer"]["ingress"].is_null()
        };
        (!all.iter().any(waits)).then(|| all.iter().map(describe).collect())
    })
    .await
}

async fn services(cluster: &Cluster) -> Vec<Value> {
    let mut all = Vec::new();
    for namespace in NAMESPACES {
        let list = call_ok(&cluster.server.client, "GET", &services_path(namespace), &Value::Null).await;
        let items = list["items"].as_array().cloned().unwrap_or_default();
        all.extend(items.into_iter().map(|item| with(item, &json!({"apiVersion": "v1", "kind": "Service"}))));
    }
    all
}

fn mixed_spec(number: usize) -> Value {
    let dns = json!([{"name": "dns", "port": 53, "protocol": "UDP"}, {"name": "dns-tcp", "port": 53}, {"name": "9153", "port": 9154}]);
    let web = json!([{"name": "http", "port": 80}, {"name": "https", "port": 443}]);
    match number % 20 {
        0 => {
            json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": web, "ipFamilyPolicy": "PreferDualStack"})
        }
        1 => json!({"clusterIP": "None"}),
        2 | 3 => json!({"type": "NodePort", "ports": dns}),
        4..8 => json!({"type": "NodePort", "ports": web, "ipFamilyPolicy": "RequireDualStack"}),
        8 | 9 => json!({"type": "NodePort"}),
        10 => json!({"ipFamilies": ["IPv6"]}),
        _ => json!({}),
    }
}

/// The Service as Velero restores it, with its ports in the reverse order.
fn stripped(mut service: Value) -> Value {
    let metadata = &service["metadata"];
    service["metadata"] = json!({"name": metadata["name"], "namespace": metadata["namespace"], "annotations": metadata["annotations"]});
    let spec = &mut service["spec"];
    if spec["clusterIP"] != "None" {
        (spec["clusterIP"], spec["clusterIPs"]) = (Value::Null, Value::Null);
    }
    spec["healthCheckNodePort"] = Value::Null;
    let ports = spec["ports"].as_array_mut().unwrap();
    ports.reverse();
    for port in ports {
        port["nodePort"] = Value::Null;
    }
    with(service, &json!({"status": null}))
}

/// Velero stores each object twice.
fn write_backup(directory: &Path, services: &[Value]) {
    for (service, version) in
        services.iter().flat_map(|service| [(service, ""), (service, "v1-preferredversion")])
    {
        let [namespace, name] =
            ["namespace", "name"].map(|field| service["metadata"][field].as_str().unwrap());
        let folder = directory.join("resources/services").join(version).join("namespaces").join(namespace);
        std::fs::create_dir_all(&folder).unwrap();
        std::fs::write(folder.join(format!("{name}.json")), service.to_string()).unwrap();
    }
}

/// A cluster with the namespaces, a load balancer pool and all controllers.
async fn start(cidrs: [&str; 2]) -> (Cluster, [Process; 2]) {
    let cluster = Cluster::with_cidrs("KUBEBUILDER_ASSETS", 1, cidrs).await;
    for namespace in NAMESPACES {
        create_namespace(&cluster.server.client, namespace, namespace).await;
    }
    let controllers = [
        cluster.start_ledger(&[]).await,
        cluster.start_load_balancer(&["198.51.100.0/24", "2001:db8::/120"]).await,
    ];
    (cluster, controllers)
}

async fn add_strict_pool(cluster: &Cluster) {
    let spec = json!({"namespaceSelector": {"matchLabels": {"team": "strict"}}, "fallback": "Forbidden", "exclusive": true,
        "addresses": ["10.96.128.0/17"], "nodePorts": [span(31400, 32767)]});
    create_object(&cluster.server.client, "ServicePool", "strict", spec).await;
}

/// Waits until every exported pool has these conditions, and no others.
fn await_conditions(shell: &Shell, context: &str, expected: &str) {
    let list = format!(
        "kubectl --context {context} get servicepools,loadbalancerpools -l service-control-plane.io/export"
    );
    let conditions =
        "-o 'jsonpath={range .items[*]}{range .status.conditions[*]}{.type}={.status} {end}{\"\\n\"}{end}'";
    guide::retry(expected, || {
        let (is_ok, output) = shell.run(&format!("{list} {conditions} | sort -u"));
        (is_ok && output.trim() == expected, output)
    });
}

const HEALTHY: &str = "Ready=True Filling=False Compliant=True ReservationsHonored=True";

/// `SCM_TEST_CREATES` is the number of Services.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs KUBEBUILDER_ASSETS and kubectl"]
async fn every_service_gets_its_values_back_in_a_new_cluster() {
    let ((old, _old_controllers), (new, _new_controllers)) = tokio::join!(start(CIDRS), start(CIDRS));
    let (shell, page) = (Shell::new(&[("old", &old), ("new", &new)]), guide::page("restore.md"));
    let follow = |heading| guide::follow(guide::section(&page, heading), |command| shell.run(command));
    for number in 0..size_from_env("SCM_TEST_CREATES", 260) {
        old.create(NAMESPACES[number % 3], &format!("s{number}"), &mixed_spec(number)).await;
    }
    add_strict_pool(&old).await;
    let (before, mut backup) = (values(&old).await, services(&old).await);
    write_backup(shell.directory(), &backup);
    shell.ok("tar czf backup.tar.gz resources && service-controller-manager ranges --export --context old > live.yaml");
    follow("1. Export the values");
    shell.ok("cmp live.yaml export.yaml && test $(grep -c 'kind: ServicePool' export.yaml) -gt 1");

    // The export does no harm in the cluster that it came from.
    shell.ok("kubectl --context old apply -f export.yaml");
    await_conditions(&shell, "old", HEALTHY);
    old.wait_until_synced().await;
    let findings =
        shell.run("service-controller-manager check --from-server -A --context old --ignore NoEndpoints").1;
    assert!(!findings.contains("export-") && !findings.contains("Reservation"), "{findings}");
    let taken = backup.iter().find(|service| service["spec"]["type"] == "NodePort").unwrap();
    for spec in [
        json!({"clusterIP": taken["spec"]["clusterIP"]}),
        node_port(port_of(&taken["spec"]).try_into().unwrap()),
    ] {
        assert_eq!(old.post("default", "rival", &spec).await.code, 422);
    }
    assert_eq!(values(&old).await, before);
    shell.ok("service-controller-manager ranges --export --context old | cmp - export.yaml");

    add_strict_pool(&new).await;
    follow("2. Prepare the new cluster");
    await_conditions(&shell, "new", HEALTHY);
    backup.shuffle(&mut StdRng::seed_from_u64(1));
    for (number, saved) in backup.into_iter().enumerate() {
        if number % 7 == 0 {
            new.create("default", &format!("newcomer-{number}"), &mixed_spec(number)).await;
        }
        let path = services_path(saved["metadata"]["namespace"].as_str().unwrap());
        let response = send(&new.server.client, "POST", &path, &stripped(saved)).await;
        assert_eq!((response.code, response.warnings()), (201, Vec::new()), "{}", response.json());
    }
    assert_eq!(values(&new).await, before);
    await_conditions(&shell, "new", HEALTHY);

    old.delete("shop", "s3").await;
    follow("A blue/green pair");
    assert!(!shell.ok("kubectl --context new get servicepools -o yaml").contains("name: s3\n"));
    follow("4. Delete or refresh the export");
    assert_eq!(shell.ok("kubectl --context new get servicepools -o name").lines().count(), 1);
}

/// A Service that is stored with these values, as a line of JSON.
fn saved(name: &str, address: &str, node_port: u16, balancer: &str) -> String {
    let spec =
        json!({"type": "LoadBalancer", "clusterIP": address, "ports": [{"port": 80, "nodePort": node_port}]});
    let assigned = json!({"type": "service-control-plane.io/AddressAssigned", "status": "True"});
    let mut service = with(
        service(name, &spec),
        &json!({"status": {"conditions": [assigned], "loadBalancer": {"ingress": [{"ip": balancer}]}}}),
    );
    service["metadata"]["namespace"] = json!("shop");
    format!("{service}\n")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs KUBEBUILDER_ASSETS and kubectl"]
async fn a_value_that_cannot_come_back_is_named_before_the_restore() {
    let (cluster, _controllers) = start(CIDRS).await;
    let shell = Shell::new(&[("new", &cluster)]);
    let backup = saved("far", "10.200.0.5", 20080, "203.0.113.5")
        + &saved("late", "10.96.0.50", 30050, "198.51.100.50");
    std::fs::write(shell.directory().join("backup.json"), backup).unwrap();
    let squatter =
        json!({"type": "LoadBalancer", "clusterIP": "10.96.0.50", "loadBalancerIP": "198.51.100.50"});
    cluster.create("on", "early", &with(node_port(30050), &squatter)).await;
    values(&cluster).await;
    shell.ok("service-controller-manager ranges --export -f backup.json > export.yaml");

    let causes = [
        "Service shop/far cannot get 10.200.0.5 back: it is excluded or outside the usable ranges",
        "Service shop/far cannot get 20080 back: it is excluded or outside the usable ranges",
        "Service shop/far cannot get 203.0.113.5 back: 203.0.113.5 is in no pool",
        "Service shop/late cannot get 10.96.0.50 back: Service on/early has it",
        "Service shop/late cannot get 198.51.100.50 back: Service on/early has it",
        "Service shop/late cannot get 30050 back: Service on/early has it",
    ];
    has(&shell.run("service-controller-manager check --from-server -f export.yaml").1, &causes);
    shell.ok("kubectl apply -f export.yaml && kubectl wait --for=condition=Ready servicepools,loadbalancerpools --all");
    has(&shell.run("service-controller-manager check --from-server -A").1, &causes);
    has(
        &shell.run("service-controller-manager check --from-server -n shop").1,
        &[causes[0], causes[3], causes[5]],
    );
    has(&shell.ok("kubectl get servicepools,loadbalancerpools -o json"), &causes[..5]);

    cluster.delete("on", "early").await;
    guide::retry("the status to drop the holder", || {
        let status = shell.ok("kubectl get servicepools,loadbalancerpools -o json");
        (!status.contains("on/early"), status)
    });
    cluster.create("shop", "far", &json!({"type": "LoadBalancer"})).await;
    assert!(values(&cluster).await[r#""shop" "far""#].to_string().contains("198.51.100."));
}

/// The pools lose their label, which an earlier release ignores. `SCM_BINARY` can name that release itself.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs KUBEBUILDER_ASSETS and kubectl"]
async fn an_earlier_release_sees_pools_that_select_nothing_and_rank_last() {
    let (cluster, _controllers) = start(CIDRS).await;
    let shell = Shell::new(&[("new", &cluster)]);
    std::fs::write(
        shell.directory().join("backup.json"),
        saved("till", "10.96.0.50", 30050, "198.51.100.50"),
    )
    .unwrap();
    let team = json!({"priority": -2_000_000_000, "addresses": ["10.96.0.48/29"], "nodePorts": [span(30048, 30055)], "exclusive": true});
    cluster.create_team_pool("zoo", team).await;
    shell.ok("service-controller-manager ranges --export -f backup.json | grep -v '^  labels:' | kubectl apply -f -");
    cluster.wait_until_synced().await;

    let member = cluster.create("zoo", "member", &node_port(0)).await;
    assert!((30048..=30055).contains(&port_of(&member)) && port_of(&member) != 30050, "{member}");
    cluster.assert_rejects("on", "stranger", &json!({"clusterIP": "10.96.0.48"}), "ServicePool zoo").await;
    let till = cluster
        .create("shop", "till", &json!({"type": "LoadBalancer", "loadBalancerIP": "198.51.100.50"}))
        .await;
    assert_eq!((address_of(&till), port_of(&till)), ("10.96.0.50", 30050));
    cluster.create("on", "other", &json!({"type": "LoadBalancer"})).await;
    values(&cluster).await;
    for service in services(&cluster).await {
        assert_eq!(
            service["metadata"]["annotations"]["service-control-plane.io/ip-allocated-from-pool"],
            "lan"
        );
    }
    let log = cluster.replicas.lock()[0].output();
    let decisions = log.lines().filter(|line| line.contains("service=\"other\""));
    assert_eq!(decisions.filter(|line| line.contains("rule=\"SharedRange\"")).count(), 2, "{log}");
}

/// In a pool, the requests for one Service take turns. An exported value is in no pool, but a second request must not choose it meanwhile.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs KUBEBUILDER_ASSETS and kubectl"]
async fn racing_applies_of_an_exported_service_all_succeed() {
    let cluster = Cluster::start("KUBEBUILDER_ASSETS", 1).await;
    create_namespace(&cluster.server.client, "shop", "shop").await;
    let shell = Shell::new(&[("new", &cluster)]);
    let backup = (50..58).map(|n| saved(&format!("s{n}"), &format!("10.96.0.{n}"), 30000 + n, "192.0.2.1"));
    std::fs::write(shell.directory().join("backup.json"), backup.collect::<String>()).unwrap();
    shell.ok("service-controller-manager ranges --export -f backup.json | kubectl apply -f -");
    cluster.wait_until_synced().await;
    for number in 50..58 {
        let path = format!("{}/s{number}?fieldManager=git", services_path("shop"));
        let body = service(&format!("s{number}"), &json!({"type": "NodePort", "ports": [{"port": 80}]}));
        let applies = (0..3).map(async |_| send(&cluster.client(), "PATCH", &path, &body).await.json());
        for response in futures::future::join_all(applies).await {
            assert_eq!(response["spec"]["ports"][0]["nodePort"], 30000 + number, "{response}");
        }
    }
}
