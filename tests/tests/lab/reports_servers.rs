//! Tests the problem report P10 in `tests/reports`: servers that share a store agree on which IP addresses and node ports are free.

use std::{collections::BTreeSet, sync::Arc};

use serde_json::{Value, json};
use service_lab_apiserver::{
    http::auth::Token,
    registry::verbs::Api,
    server::{self, Bound, Controllers, LabConfig},
};
use service_tests::servers::{
    http::{Client, Target},
    invariants,
    lab::{IP_ADDRESSES, Lab, SERVICES, service},
    tls,
};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const TOKEN: &str = "admintoken";

/// All clients use the same server.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p10_clients_of_one_server_agree_on_what_is_free() {
    let lab =
        Lab::start(BINARY, &["10.96.0.0/16"], "30000-32767").await.unwrap_or_else(|error| panic!("{error}"));
    Box::pin(assert_servers_agree(&lab.server.target, &lab.server.target)).await;
    lab.stop().await.unwrap();
}

/// Two servers share one store, and each server has half of the clients.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p10_two_servers_agree_on_what_is_free() {
    let first = server::build(config()).await.unwrap();
    let api: Arc<Api> = first.api();
    let second = server::build_on(config(), api).await.unwrap();
    assert_ne!(first.address(), second.address());
    let (a, b) = (target(&first), target(&second));
    let shutdown = CancellationToken::new();
    let serving = [first, second].map(|bound| tokio::spawn(bound.run(shutdown.clone())));
    Box::pin(assert_servers_agree(&a, &b)).await;
    shutdown.cancel();
    for server in serving {
        server.await.unwrap();
    }
}

fn config() -> LabConfig {
    LabConfig {
        service_cidrs: vec!["10.96.0.0/16".parse().unwrap()],
        token: Some(Token::new(TOKEN)),
        controllers: Controllers {
            garbage_collector: false,
            namespaces: false,
            accounts: false,
            root_ca: false,
        },
        ..LabConfig::local()
    }
}

fn target(bound: &Bound) -> Target {
    let trust = tls::trusting(bound.ca_pem().as_bytes()).unwrap();
    Target::new(&bound.url(), trust, Some(TOKEN.to_owned())).unwrap()
}

/// Runs the report's three steps against two servers.
///
/// 1. An address or port that is released through one server is free on the other server.
/// 2. Concurrent creates allocate nothing twice.
/// 3. If two concurrent requests ask for the same port, one request succeeds, and the rejected request leaves nothing allocated.
async fn assert_servers_agree(left: &Target, right: &Target) {
    let (a, b) = (Client::new(left.clone()), Client::new(right.clone()));
    released_address_and_port_are_reusable(&a, &b).await;
    concurrent_creates(left, right).await;
    assert_eq!(violations(&a).await, Vec::<String>::new());
    Box::pin(race_for_one_node_port(&a, &b)).await;
    assert_eq!(violations(&b).await, Vec::<String>::new());
}

async fn released_address_and_port_are_reusable(a: &Client, b: &Client) {
    let spec =
        json!({"type": "NodePort", "clusterIP": "10.96.0.77", "ports": [{"port": 80, "nodePort": 30777}]});
    let same = service("same", &spec);
    for round in 0..50 {
        for client in [a, b] {
            let (code, response) = client.call("POST", SERVICES, &same).await.unwrap();
            assert_eq!(code, 201, "round {round}: {response}");
            assert_eq!(delete(client, "same").await, 200);
        }
    }
}

async fn concurrent_creates(left: &Target, right: &Target) {
    let mut creating = JoinSet::new();
    for (number, target) in [left, right].into_iter().cycle().take(24).enumerate() {
        let client = Client::new(target.clone());
        creating.spawn(async move {
            for round in 0..10 {
                let body = service(
                    &format!("n-{number}-{round}"),
                    &json!({"type": "NodePort", "ports": [{"port": 80}]}),
                );
                assert_eq!(client.call("POST", SERVICES, &body).await.unwrap().0, 201);
            }
        });
    }
    while let Some(done) = creating.join_next().await {
        done.unwrap();
    }
}

async fn race_for_one_node_port(a: &Client, b: &Client) {
    let spec = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30050}]});
    let [left, right] = ["left", "right"].map(|name| service(name, &spec));
    for round in 0..100 {
        let (first, second) = tokio::join!(a.call("POST", SERVICES, &left), b.call("POST", SERVICES, &right));
        let codes = [first.unwrap().0, second.unwrap().0];
        assert_eq!(BTreeSet::from(codes), BTreeSet::from([201, 422]), "round {round}");
        assert_eq!(delete(b, if codes[0] == 201 { "left" } else { "right" }).await, 200);
    }
}

async fn delete(client: &Client, name: &str) -> u16 {
    client.call("DELETE", &format!("{SERVICES}/{name}"), &Value::Null).await.unwrap().0
}

/// Returns the inconsistencies between the Services and the IPAddresses that one server lists.
async fn violations(client: &Client) -> Vec<String> {
    let mut lists = Vec::new();
    for path in ["/api/v1/services", IP_ADDRESSES] {
        let list = client.get(path).await.unwrap().1;
        lists.push(list["items"].as_array().cloned().unwrap_or_default());
    }
    invariants::violations(&lists[0], &lists[1])
}
