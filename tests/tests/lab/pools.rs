//! Checks that the cool-downs of a ServicePool survive a restart of the server, and that conflicting pools report the conflict in their
//! status. A cool-down is the period after a Service releases an address or node port, during which no other Service may get it.

use std::time::Duration;

use serde_json::{Value, json};
use service_tests::servers::{account::Account, external_controllers::ExternalControllers, lab::Lab};
use tokio::time::sleep;

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const POOLS: &str = "/apis/service-control-plane.io/v1alpha1/servicepools";

async fn until(lab: &Lab, path: &str, is_expected: impl Fn(&Value) -> bool) -> Value {
    for _ in 0..2000 {
        let (_, object) = lab.client.get(path).await.unwrap();
        if is_expected(&object) {
            return object;
        }
        sleep(Duration::from_millis(10)).await;
    }
    panic!("{:?}", lab.client.get(path).await);
}

fn pool(name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "service-control-plane.io/v1alpha1", "kind": "ServicePool",
        "metadata": {"name": name}, "spec": spec})
}

#[tokio::test]
async fn cool_downs_survive_a_restart() {
    let data = tempfile::tempdir().unwrap();
    let directory = data.path().to_string_lossy().into_owned();
    let flags = ["--controllers", "service-pool-controller", "--data-dir", &directory];
    let lab = Lab::start_with(BINARY, &["10.96.0.0/24"], "30000-30099", &flags).await.unwrap();
    let spec = json!({"addresses": ["10.96.0.128/28"], "coolDownSeconds": 3600,
        "nodePorts": [{"firstPort": 30050, "lastPort": 30059}]});
    let (code, response) = lab.client.call("POST", POOLS, &pool("gold", &spec)).await.unwrap();
    assert_eq!(code, 201, "{response}");
    // Watch events of different kinds can arrive in any order. Wait until the controller has seen the pool, so that it cannot see the
    // deletion of the Service first.
    until(&lab, &format!("{POOLS}/gold"), |pool| pool["status"]["conditions"].is_array()).await;
    let explicit_spec =
        json!({"type": "NodePort", "clusterIP": "10.96.0.130", "ports": [{"port": 80, "nodePort": 30055}]});
    assert_eq!(lab.create("web", &explicit_spec).await.unwrap().0, 201);
    assert_eq!(lab.delete("web").await.unwrap().0, 200);
    let pool = until(&lab, &format!("{POOLS}/gold"), |pool| {
        pool["status"]["coolingDown"].as_array().is_some_and(|all| all.len() == 2)
    })
    .await;
    let cooling_entries = pool["status"]["coolingDown"].as_array().unwrap();
    assert!(cooling_entries.iter().all(|cooling| cooling["service"] == "default/web"), "{cooling_entries:?}");

    let label = json!({"metadata": {"labels": {"a": "b"}}});
    assert_eq!(lab.client.call("PATCH", &format!("{POOLS}/gold"), &label).await.unwrap().0, 200);
    let lab = lab.restart().await.unwrap();
    let (code, response) = lab.create("api", &explicit_spec).await.unwrap();
    assert_eq!(code, 422, "{response}");
    assert!(
        response["message"].as_str().unwrap().contains("was released by Service default/web"),
        "{response}"
    );
    let ports = json!([{"name": "new", "port": 1}, {"name": "http", "port": 80}]);
    let (_, web) = lab.create("web", &json!({"type": "NodePort", "ports": ports})).await.unwrap();
    assert_eq!(web["spec"]["clusterIP"], "10.96.0.130", "{web}");
    assert_eq!(web["spec"]["ports"][1]["nodePort"], 30055, "{web}");
    until(&lab, &format!("{POOLS}/gold"), |pool| pool["status"]["coolingDown"].is_null()).await;
    lab.stop().await.unwrap();
}

/// A webhook that keeps running still enforces them.
#[tokio::test]
async fn the_cool_downs_that_the_status_omits_are_still_counted_after_a_restart() {
    let data = tempfile::tempdir().unwrap();
    let directory = data.path().to_string_lossy().into_owned();
    let flags = ["--controllers", "service-pool-controller", "--data-dir", &directory];
    let lab = Lab::start_with(BINARY, &["10.96.0.0/24"], "30000-30999", &flags).await.unwrap();
    let spec = json!({"coolDownSeconds": 3600, "nodePorts": [{"firstPort": 30000, "lastPort": 30599}]});
    assert_eq!(lab.client.call("POST", POOLS, &pool("gold", &spec)).await.unwrap().0, 201);
    let path = format!("{POOLS}/gold");
    until(&lab, &path, |pool| pool["status"]["conditions"].is_array()).await;
    let ports: Vec<_> = (1..=600).map(|port| json!({"name": format!("p{port}"), "port": port})).collect();
    assert_eq!(lab.create("web", &json!({"type": "NodePort", "ports": ports})).await.unwrap().0, 201);
    assert_eq!(lab.delete("web").await.unwrap().0, 200);
    until(&lab, &path, |pool| pool["status"]["coolingDown"].is_array()).await;

    let lab = lab.restart().await.unwrap();
    let witness = pool("witness", &json!({"addresses": ["10.96.0.128/28"]}));
    assert_eq!(lab.client.call("POST", POOLS, &witness).await.unwrap().0, 201);
    until(&lab, &format!("{POOLS}/witness"), |pool| pool["status"]["conditions"].is_array()).await;
    assert_eq!(
        lab.client.call("PATCH", &path, &json!({"spec": {"addresses": ["10.96.0.64/28"]}})).await.unwrap().0,
        200
    );
    let status = until(&lab, &path, |pool| pool["status"]["ipv4"].is_object()).await["status"].take();
    assert_eq!(
        status["nodePorts"],
        json!({"lower": {"free": 0, "used": 0}, "upper": {"free": 0, "used": 0}})
    );
    assert!(
        status["coolingDown"].as_array().unwrap().iter().all(|cooling| cooling["service"] == "default/web")
    );
    lab.stop().await.unwrap();
}

#[tokio::test]
async fn overlapping_and_out_of_range_pools_report_a_condition() {
    let flags = ["--leader-elect=false", "--controllers=service-pool-controller"];
    let cluster = ExternalControllers::start(BINARY, Account::Ledger, &[], &flags).await.unwrap();
    let outside =
        json!({"addresses": ["198.18.99.0/28"], "nodePorts": [{"firstPort": 20000, "lastPort": 20009}]});
    let partly_outside =
        json!({"addresses": ["10.96.0.192/28"], "nodePorts": [{"firstPort": 21000, "lastPort": 21009}]});
    for (name, spec, reason, message_part) in [
        ("a", &json!({"addresses": ["10.96.0.128/27"]}), "InUse", ""),
        (
            "b",
            &json!({"addresses": ["10.96.0.144/28"]}),
            "Faulty",
            "10.96.0.144/28 is entirely within ServicePool a",
        ),
        (
            "b2",
            &json!({"addresses": ["10.96.0.128/26"]}),
            "InUse",
            "10.96.0.128-10.96.0.159 belongs to ServicePool a",
        ),
        ("c", &outside, "OutsideOfRanges", "198.18.99.0/28 is in no ServiceCIDR"),
        ("d", &partly_outside, "OutsideOfRanges", "21000-21009 is in no usable node port range"),
    ] {
        cluster.send("POST", POOLS, &pool(name, spec)).await.unwrap();
        let ready = |pool: &Value| {
            let mut conditions = pool["status"]["conditions"].as_array().into_iter().flatten();
            conditions.any(|condition| condition["type"] == "Ready" && condition["reason"] == reason)
        };
        let seen = cluster.until(reason, &format!("{POOLS}/{name}"), ready).await.unwrap();
        assert!(seen["status"].to_string().contains(message_part), "{seen}");
    }
    cluster.stop().await.unwrap();
}
