//! Replicas share pools under concurrent load. `SCM_TEST_CREATES` and `SCM_TEST_RESTARTS` lengthen the run.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::future::join_all;
use service_tests::cluster::IP_ADDRESSES;

use super::*;

const CLIENTS: usize = 30;

/// Creates a Service in the namespace `load`, and checks that its values are in the pool.
async fn create(client: &Client, name: &str, with_port: bool) -> Value {
    let spec = if with_port { node_port(0) } else { json!({"ports": [{"port": 80}]}) };
    let spec = succeed(client, "POST", &services("load"), &service(name, &spec)).await["spec"].take();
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

/// kube-apiserver's repair controller works from a cache, and can recreate the IPAddress of a Service that was just deleted.
/// It records an Event when it does. Any other remaining address is a leak, and fails the test.
async fn remove_addresses_that_the_server_recreated(client: &Client) {
    let addresses = succeed(client, "GET", IP_ADDRESSES, &Value::Null).await;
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
            succeed(client, "GET", &events, &Value::Null).await["items"][0].is_object().then_some(())
        })
        .await;
        println!("kube-apiserver recreated {ip} for the deleted Service {name}");
        client.call("DELETE", &format!("{IP_ADDRESSES}/{ip}"), &Value::Null).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn replicas_lose_nothing_in_rolling_restarts_and_fill_a_pool_to_its_last_value() {
    let (creates, restarts, replicas) =
        (scale("SCM_TEST_CREATES", 100), scale("SCM_TEST_RESTARTS", 1), scale("SCM_TEST_REPLICAS", 2));
    let cluster = Cluster::start("KUBEBUILDER_ASSETS", 0).await;
    cluster.team("load", json!({"addresses": ["10.96.16.0/24"], "nodePorts": [span(31000, 31099)]})).await;
    join_all((0..replicas).map(|_| cluster.add_replica())).await;
    cluster.synced().await;

    let (created, rolling) = (Cell::new(0_usize), Cell::new(true));
    let churn = join_all((0..CLIENTS).map(async |_| {
        let client = cluster.client();
        while rolling.get() || created.get() < creates {
            let number = created.replace(created.get() + 1);
            create(&client, &format!("s{number}"), number % 4 == 0).await;
            remove(&client, &format!("{}/s{number}", services("load"))).await;
        }
    }));
    let roll = async {
        for restart in 1..=restarts {
            for _ in 0..replicas {
                cluster.add_replica().await;
                cluster.remove_replica().terminate().await.unwrap();
            }
            println!("rolling restart {restart}: {} creates", created.get());
        }
        rolling.set(false);
    };
    tokio::join!(churn, roll);
    println!("{} creates and deletes", created.get());
    remove_addresses_that_the_server_recreated(&cluster.server.client).await;

    // A leaked value of either kind would make one of these creates fail.
    let mut specs = fill(&cluster, 0..100, true).await;
    assert_eq!(specs.iter().map(port_of).collect::<BTreeSet<_>>().len(), 100);
    cluster.rejects("load", "more", &node_port(0), "100 used, 0 reserved, 0 cooling down").await;
    specs.extend(fill(&cluster, 100..240, false).await);
    let lower = specs
        .iter()
        .map(address_of)
        .filter(|address| address.parse::<std::net::Ipv4Addr>().unwrap().octets()[3] < 16);
    assert_eq!(lower.collect::<Vec<_>>(), [""; 0], "the upper band is used first");
    fill(&cluster, 240..256, false).await;
    cluster.rejects("load", "more", &json!({}), "256 used, 0 reserved, 0 cooling down").await;
}

/// Creates `count` Services from concurrent clients. Returns how long each took.
async fn timed(cluster: &Cluster, namespace: &str, clients: usize, count: usize) -> Vec<Duration> {
    let body = json!({"metadata": {"generateName": "s"}, "spec": {"ports": [{"port": 80}]}});
    let all = (0..clients).map(async |_| {
        let (client, mut times) = (cluster.client(), Vec::new());
        client.get("/version").await.unwrap();
        for _ in 0..count.div_ceil(clients) {
            let start = Instant::now();
            succeed(&client, "POST", &services(namespace), &body).await;
            times.push(start.elapsed());
        }
        times
    });
    join_all(all).await.concat()
}

/// Allocates every other address of the /16. Both allocators go by IPAddresses, which are much cheaper to create than Services.
async fn prefill(cluster: &Cluster, count: usize) {
    let parent = json!({"group": "example.com", "resource": "gateways", "name": "prefill"});
    join_all((0..CLIENTS).map(async |index| {
        let client = cluster.client();
        for number in (index..count).step_by(CLIENTS) {
            let name = format!("10.96.{}.{}", number / 128, number % 128 * 2);
            let address = json!({"metadata": {"name": name}, "spec": {"parentRef": parent}});
            succeed(&client, "POST", IP_ADDRESSES, &address).await;
        }
    }))
    .await;
}

/// Waits until the webhook has seen the addresses that were allocated without it, because nothing else keeps it from choosing them.
/// A watch is ordered, so it has seen them all once it has seen a later Service fill a pool of one address.
async fn await_bypassed_addresses(cluster: &Cluster) {
    const ADDRESS: &str = "10.96.0.3";
    let client = &cluster.server.client;
    let labels = json!({"sentinel": ""});
    let spec = json!({"addresses": [format!("{ADDRESS}/32")], "serviceSelector": {"matchLabels": labels}, "priority": 99, "fallback": "Forbidden"});
    let pool = define(client, "ServicePool", "sentinel", spec).await;
    let mut probe = service("probe", &json!({"ports": [{"port": 80}]}));
    probe["metadata"]["labels"] = labels;
    let dry_run = format!("{}?dryRun=All", services("default"));
    let await_answer = async |text: &str| {
        eventually(text, async || {
            let (_, answer) = client.call("POST", &dry_run, &probe).await.unwrap();
            answer.to_string().contains(text).then_some(())
        })
        .await;
    };

    cluster.create("bypass", "sentinel", &json!({"clusterIP": ADDRESS})).await;
    await_answer("1 used").await;
    cluster.delete("bypass", "sentinel").await;
    await_answer(&format!("\"{ADDRESS}\"")).await;
    remove(client, &pool).await;
}

/// Also the latency benchmark: `SCM_TEST_SAMPLES` sets its length, and `SCM_TEST_PREFILL` the number of allocated addresses.
#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn generated_names_are_admitted_from_a_cluster_wide_pool() {
    let cluster = Cluster::start("KUBEBUILDER_ASSETS", 2).await;
    namespace(&cluster.server.client, "bypass", "bypass").await;
    let selector = json!({"matchExpressions": [{"key": "team", "operator": "NotIn", "values": ["bypass"]}]});
    cluster
        .configure(&json!({"namespaceSelector": selector, "failurePolicy": "Fail", "timeoutSeconds": 8}))
        .await;
    prefill(&cluster, scale("SCM_TEST_PREFILL", 30)).await;
    let compare = async |case: &str, namespace: &str| {
        for (clients, count) in [(1, 5), (CLIENTS, 2 * CLIENTS)] {
            let mut times: [Vec<Duration>; 2] = [Vec::new(), Vec::new()];
            for _ in 0..scale("SCM_TEST_SAMPLES", 1) {
                times[0].extend(timed(&cluster, "bypass", clients, count).await);
                await_bypassed_addresses(&cluster).await;
                times[1].extend(timed(&cluster, namespace, clients, count).await);
            }
            let [without, with] = times.map(|mut times| {
                times.sort_unstable();
                times[times.len() / 2]
            });
            println!(
                "{case}, {clients} clients: median {with:.1?}, without the webhook {without:.1?}, ratio {:.2}",
                with.div_duration_f64(without)
            );
        }
    };
    compare("no pool", "default").await;
    cluster.team("load", json!({"addresses": [CIDRS[0]], "lowerBand": {"addresses": 32768}})).await;
    cluster.synced().await;
    compare("/16 pool", "load").await;
    let stored = succeed(&cluster.server.client, "GET", &services("load"), &Value::Null).await;
    for service in stored["items"].as_array().unwrap() {
        assert!(
            address_of(&service["spec"]).parse::<std::net::Ipv4Addr>().unwrap().octets()[2] >= 128,
            "{service}"
        );
    }
}

/// kube-apiserver allocates before it calls validating webhooks, so a slow one makes it hold ports that no watch shows.
#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn a_request_that_outlives_its_claim_causes_no_collision() {
    let cluster = Cluster::start("KUBEBUILDER_ASSETS", 1).await;
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let configuration = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration", "metadata": {"name": "slow"},
        "webhooks": [{
            "name": "slow.example.com", "admissionReviewVersions": ["v1"], "sideEffects": "None", "failurePolicy": "Ignore",
            "clientConfig": {"url": format!("https://{}", silent.local_addr().unwrap())},
            "objectSelector": {"matchLabels": {"slow": "true"}},
            "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["services"]}],
        }],
    });
    let client = cluster.client();
    succeed(
        &client,
        "POST",
        "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations",
        &configuration,
    )
    .await;
    cluster.team("red", json!({"nodePorts": [span(31000, 31199)], "lowerBand": {"nodePorts": 0}})).await;
    cluster.synced().await;
    let ports: Value = (1..=30).map(|port| json!({"name": format!("p{port}"), "port": port})).collect();
    let (mut slow, path) = (service("slow", &json!({"type": "NodePort", "ports": ports})), services("red"));
    slow["metadata"]["labels"] = json!({"slow": "true"});
    let others = async {
        let _held = tokio::time::timeout(Duration::from_mins(1), silent.accept()).await.unwrap().unwrap();
        // A claim lasts five seconds.
        tokio::time::sleep(Duration::from_millis(5200)).await;
        for number in 0..40 {
            cluster.create("red", &format!("s{number}"), &json!({"type": "NodePort"})).await;
        }
    };
    tokio::join!(succeed(&client, "POST", &path, &slow), others);
}
