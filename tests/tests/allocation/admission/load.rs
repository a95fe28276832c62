//! Tests webhook replicas that share pools under concurrent load. `SCM_TEST_CREATES` and `SCM_TEST_RESTARTS` lengthen the run.
//!
//! A replica *claims* the values that it chooses, so that other requests avoid them for a while.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use service_tests::servers::lab::IP_ADDRESSES;

use super::*;

const CLIENTS: usize = 30;

/// Creates a Service in the namespace `load`, and checks that its values are in the pool.
async fn create(client: &Client, name: &str, with_port: bool) -> Value {
    let spec = if with_port { node_port(0) } else { json!({"ports": [{"port": 80}]}) };
    let spec = call_ok(client, "POST", &services_path("load"), &service(name, &spec)).await["spec"].take();
    assert!(
        address_of(&spec).starts_with("10.96.16.")
            && (!with_port || (31000..31100).contains(&port_of(&spec))),
        "{spec}"
    );
    spec
}

async fn fill(cluster: &Cluster, numbers: std::ops::Range<usize>, with_port: bool) -> Vec<Value> {
    let clients = (0..CLIENTS).map(async |index| {
        let (client, mut specs) = (cluster.client(), Vec::new());
        for number in numbers.clone().skip(index).step_by(CLIENTS) {
            specs.push(create(&client, &format!("fill-{number}"), with_port).await);
        }
        specs
    });
    join_all(clients).await.concat()
}

/// kube-apiserver's repair controller works from a cache, and can recreate the IPAddress of a Service that was just deleted. It then
/// records an Event. This function deletes those IPAddresses.
///
/// The test fails if an IPAddress remains without such an Event, because that address has leaked.
async fn remove_addresses_that_the_server_recreated(client: &Client) {
    let addresses = call_ok(client, "GET", IP_ADDRESSES, &Value::Null).await;
    for address in addresses["items"].as_array().unwrap() {
        let (ip, parent) = (address["metadata"]["name"].as_str().unwrap(), &address["spec"]["parentRef"]);
        if parent["namespace"] != "load" {
            continue;
        }
        let name = parent["name"].as_str().unwrap();
        let events = format!(
            "/api/v1/namespaces/load/events?fieldSelector=reason=ClusterIPNotAllocated,involvedObject.name={name}"
        );
        eventually(&format!("an Event that accounts for {address}"), async || {
            call_ok(client, "GET", &events, &Value::Null).await["items"][0].is_object().then_some(())
        })
        .await;
        println!("kube-apiserver recreated {ip} for the deleted Service {name}");
        client.call("DELETE", &format!("{IP_ADDRESSES}/{ip}"), &Value::Null).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn a_pool_can_be_filled_completely_after_rolling_restarts_under_load() {
    let (creates, restarts, replicas) = (
        size_from_env("SCM_TEST_CREATES", 100),
        size_from_env("SCM_TEST_RESTARTS", 1),
        size_from_env("SCM_TEST_REPLICAS", 2),
    );
    let cluster = Cluster::start("KUBEBUILDER_ASSETS", 0).await;
    cluster
        .create_team_pool("load", json!({"addresses": ["10.96.16.0/24"], "nodePorts": [span(31000, 31099)]}))
        .await;
    join_all((0..replicas).map(|_| cluster.add_replica())).await;
    cluster.wait_until_synced().await;

    let (created, is_restarting) = (Cell::new(0_usize), Cell::new(true));
    let churn = join_all((0..CLIENTS).map(async |_| {
        let client = cluster.client();
        while is_restarting.get() || created.get() < creates {
            let number = created.replace(created.get() + 1);
            create(&client, &format!("s{number}"), number % 4 == 0).await;
            remove(&client, &format!("{}/s{number}", services_path("load"))).await;
        }
    }));
    let restart_replicas = async {
        for restart in 1..=restarts {
            for _ in 0..replicas {
                cluster.add_replica().await;
                cluster.remove_replica().terminate().await.unwrap();
            }
            println!("rolling restart {restart}: {} creates", created.get());
        }
        is_restarting.set(false);
    };
    tokio::join!(churn, restart_replicas);
    println!("{} creates and deletes", created.get());
    remove_addresses_that_the_server_recreated(&cluster.server.client).await;

    // A leaked address or node port would make one of these creates fail.
    let mut specs = fill(&cluster, 0..100, true).await;
    assert_eq!(specs.iter().map(port_of).collect::<BTreeSet<_>>().len(), 100);
    cluster.assert_rejects("load", "more", &node_port(0), "100 used, 0 reserved, 0 cooling down").await;
    specs.extend(fill(&cluster, 100..239, false).await);
    let lower = specs
        .iter()
        .map(address_of)
        .filter(|address| address.parse::<std::net::Ipv4Addr>().unwrap().octets()[3] <= 16);
    assert_eq!(
        lower.collect::<Vec<_>>(),
        [""; 0],
        "the lower band should stay unused until the upper band is full"
    );
    fill(&cluster, 239..256, false).await;
    cluster.assert_rejects("load", "more", &json!({}), "256 used, 0 reserved, 0 cooling down").await;
}

/// kube-apiserver allocates ports before it calls validating webhooks. While such a webhook is slow, no watch shows the allocated ports.
#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn a_request_that_outlives_its_claim_causes_no_collision() {
    let cluster = Cluster::start("KUBEBUILDER_ASSETS", 1).await;
    let unresponsive_webhook = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let configuration = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration", "metadata": {"name": "slow"},
        "webhooks": [{
            "name": "slow.example.com", "admissionReviewVersions": ["v1"], "sideEffects": "None", "failurePolicy": "Ignore",
            "clientConfig": {"url": format!("https://{}", unresponsive_webhook.local_addr().unwrap())},
            "objectSelector": {"matchLabels": {"slow": "true"}},
            "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["services"]}],
        }],
    });
    let client = cluster.client();
    call_ok(
        &client,
        "POST",
        "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations",
        &configuration,
    )
    .await;
    cluster
        .create_team_pool("red", json!({"nodePorts": [span(31000, 31199)], "lowerBand": {"nodePorts": 0}}))
        .await;
    cluster.wait_until_synced().await;
    let ports: Value = (1..=30).map(|port| json!({"name": format!("p{port}"), "port": port})).collect();
    let (mut slow, path) =
        (service("slow", &json!({"type": "NodePort", "ports": ports})), services_path("red"));
    slow["metadata"]["labels"] = json!({"slow": "true"});
    let others = async {
        let _held = tokio::time::timeout(Duration::from_mins(1), unresponsive_webhook.accept())
            .await
            .unwrap()
            .unwrap();
        // Wait until the slow request's claim, which lasts five seconds, has expired.
        tokio::time::sleep(Duration::from_millis(5200)).await;
        for number in 0..40 {
            cluster.create("red", &format!("s{number}"), &json!({"type": "NodePort"})).await;
        }
    };
    tokio::join!(call_ok(&client, "POST", &path, &slow), others);
}
