//! Tests the problem report P04 in `tests/reports`: the gauges of allocated and available addresses and node ports are correct from the
//! first scrape.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use service_tests::servers::{
    http::request,
    lab::{Lab, SERVICE_CIDRS},
};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const EXTRA_CIDR: &str = "10.99.0.0/28";
const DEFAULT_CIDR: &str = "10.96.0.0/16";

/// The allocated and available counts of each address range and of the node ports.
#[derive(Debug, PartialEq, Eq)]
struct Gauges {
    ranges: BTreeMap<String, [u64; 2]>,
    ports: [u64; 2],
}

impl Gauges {
    async fn scrape(lab: &Lab) -> Self {
        let response =
            lab.client.send(request("GET", "/metrics", String::new().into()).unwrap()).await.unwrap();
        assert_eq!(response.code, 200);
        let text = String::from_utf8(response.body.to_vec()).unwrap();
        let value = |line: &str| line.rsplit(' ').next().unwrap().parse().unwrap();
        let mut gauges = Self { ranges: BTreeMap::new(), ports: [u64::MAX; 2] };
        for (index, gauge) in ["allocated", "available"].into_iter().enumerate() {
            let ips = format!("kube_apiserver_clusterip_allocator_{gauge}_ips{{cidr=\"");
            for line in text.lines().filter(|line| line.starts_with(&ips)) {
                let cidr = line[ips.len()..].split('"').next().unwrap();
                gauges.ranges.entry(cidr.to_owned()).or_insert([u64::MAX; 2])[index] = value(line);
            }
            let ports = format!("kube_apiserver_nodeport_allocator_{gauge}_ports ");
            gauges.ports[index] = value(text.lines().find(|line| line.starts_with(&ports)).unwrap());
        }
        gauges
    }

    fn expected(extra: Option<[u64; 2]>, default: [u64; 2], ports: [u64; 2]) -> Self {
        let extra = extra.map(|values| (EXTRA_CIDR.to_owned(), values));
        Self { ranges: extra.into_iter().chain([(DEFAULT_CIDR.to_owned(), default)]).collect(), ports }
    }
}

#[tokio::test]
async fn p04_gauges_are_correct_at_every_scrape() {
    let lab = Lab::start_on_disk(BINARY, &[DEFAULT_CIDR], "30000-32767")
        .await
        .unwrap_or_else(|error| panic!("{error}"));
    let initial = Gauges::expected(None, [1, 65533], [0, 2768]);
    assert_eq!(Gauges::scrape(&lab).await, initial, "before any Service");

    let range = json!({"apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR", "metadata": {"name": "extra"},
        "spec": {"cidrs": [EXTRA_CIDR]}, });
    let (code, response) = lab.client.call("POST", SERVICE_CIDRS, &range).await.unwrap();
    assert_eq!(code, 201, "{response}");
    assert_eq!(
        Gauges::scrape(&lab).await,
        Gauges::expected(Some([0, 14]), [1, 65533], [0, 2768]),
        "an empty range"
    );

    let (code, response) =
        lab.create("one", &json!({"clusterIP": "10.99.0.5", "ports": [{"port": 80}]})).await.unwrap();
    assert_eq!(code, 201, "{response}");
    let spec = json!({"type": "NodePort", "clusterIP": "10.96.0.9", "ports": [{"port": 80}]});
    assert_eq!(lab.create("two", &spec).await.unwrap().0, 201);
    let used = Gauges::expected(Some([1, 13]), [2, 65532], [1, 2767]);
    assert_eq!(Gauges::scrape(&lab).await, used, "immediately after the allocation");

    // The server checks and repairs its allocations whenever it starts. Restart it twice to show that a repair does not inflate the gauges.
    let lab = lab.restart().await.unwrap();
    assert_eq!(Gauges::scrape(&lab).await, used, "after a restart");
    let lab = lab.restart().await.unwrap();
    assert_eq!(Gauges::scrape(&lab).await, used, "after a second repair pass");

    assert_eq!(lab.delete("one").await.unwrap().0, 200);
    let deletion = lab.client.call("DELETE", &format!("{SERVICE_CIDRS}/extra"), &Value::Null).await.unwrap();
    assert_eq!(deletion.0, 200, "{}", deletion.1);
    assert_eq!(Gauges::scrape(&lab).await, Gauges::expected(None, [2, 65532], [1, 2767]), "a removed range");
    lab.stop().await.unwrap();
}
