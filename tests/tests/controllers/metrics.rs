//! Checks that our versions of the upstream Kubernetes metrics have the same names, types, labels and buckets as the originals.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use service_tests::{
    measure::series::{Family, families},
    servers::{
        account::Account,
        external_controllers::{ENDPOINTS, ExternalControllers, SERVICES, SLICES},
        http::request,
        lab::service,
    },
};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const UPSTREAM: &str = include_str!("../../upstream-metrics.tsv");
/// The upstream metrics that this program cannot export. Each entry is a name prefix and the reason.
const UNSUPPORTED: [(&str, &str); 2] = [
    ("rest_client_exec_plugin_", "they describe the Go client's credential plugins"),
    ("rest_client_transport_", "they describe the Go client's connections"),
];

/// Returns upstream's metric families, by name.
fn upstream() -> BTreeMap<String, Family> {
    let lines = UPSTREAM.lines().filter(|line| !line.starts_with('#'));
    let list = |text: &str| -> Vec<String> {
        if text == "-" { Vec::new() } else { text.split(',').map(ToOwned::to_owned).collect() }
    };
    let family = |line: &str| {
        let [name, kind, labels, buckets] =
            <[&str; 4]>::try_from(line.split('\t').collect::<Vec<_>>()).unwrap();
        let labels: BTreeSet<String> = list(labels).into_iter().collect();
        let buckets = list(buckets).iter().map(|bound| bound.parse().unwrap()).collect();
        (name.to_owned(), Family { kind: kind.to_owned(), labels, buckets })
    };
    lines.map(family).collect()
}

/// Starts controllers and gives them work of every kind, so that their metrics have samples.
async fn start_with_samples() -> ExternalControllers {
    let hello = json!({"selector": {"app": "hello"}, "type": "NodePort", "trafficDistribution": "PreferSameZone",
        "ports": [{"port": 80}]});
    let selectorless = json!({"ports": [{"port": 80}]});
    let endpoints = json!({"metadata": {"name": "selectorless"},
        "subsets": [{"addresses": [{"ip": "10.0.0.1"}, {"ip": "10.0.0.2"}], "ports": [{"port": 80}]}]});
    let objects = [
        (SERVICES, service("hello", &hello)),
        (SERVICES, service("selectorless", &selectorless)),
        (ENDPOINTS, endpoints),
    ];
    let allow_paths_flag = "--authorization-always-allow-paths=/metrics,/readyz";
    let cluster = ExternalControllers::start(BINARY, Account::Controllers, &objects, &[allow_paths_flag])
        .await
        .unwrap();
    // Cause allocation errors by requesting a cluster IP and a node port that are already allocated.
    let hello = cluster.send("GET", &format!("{SERVICES}/hello"), &Value::Null).await.unwrap();
    let services = cluster.server.path("", "services");
    for spec in [
        json!({"clusterIP": hello["spec"]["clusterIP"], "ports": [{"port": 80}]}),
        json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": hello["spec"]["ports"][0]["nodePort"]}]}),
    ] {
        let rejected =
            cluster.server.client.call("POST", &services, &service("refused", &spec)).await.unwrap();
        assert_eq!(rejected.0, 422, "{}", rejected.1);
    }
    // Do not count the slice of the Service `kubernetes`, which the API server writes itself.
    let managed =
        |slice: &&Value| slice["metadata"]["labels"]["endpointslice.kubernetes.io/managed-by"].is_string();
    let has_two_slices =
        |list: &Value| list["items"].as_array().is_some_and(|all| all.iter().filter(managed).count() == 2);
    cluster.until("two slices", SLICES, has_two_slices).await.unwrap();
    cluster.until_logged(&["wrote slices", "mirroring"]).await.unwrap();
    cluster
}

#[tokio::test]
async fn metrics_match_upstream_in_type_labels_and_buckets() {
    let cluster = start_with_samples().await;
    let (code, text) = cluster.get_from_controllers("/metrics", None).await.unwrap();
    assert_eq!(code, 200, "{text}");
    let scraped =
        cluster.server.client.send(request("GET", "/metrics", String::new().into()).unwrap()).await.unwrap();
    let (controllers, mut all) = (families(&text), families(std::str::from_utf8(&scraped.body).unwrap()));
    all.extend(controllers.clone());
    let mut wrong = Vec::new();
    for (name, theirs) in upstream() {
        if UNSUPPORTED.iter().any(|(prefix, _)| name.starts_with(prefix)) {
            assert!(!controllers.contains_key(&name), "{name} is exported, but is listed in `UNSUPPORTED`");
            continue;
        }
        // A counter for something that has not happened has no series, so its labels cannot be compared.
        match all.get(&name) {
            Some(ours) if ours.agrees(&theirs) => {}
            ours => wrong.push(format!("{name}: {ours:?} instead of {theirs:?}")),
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    cluster.stop().await.unwrap();
}
