//! Tests `verify` with full ranges, with admission policies that deny its requests, and in runs that end early.

use serde_json::{Value, json};
use service_tests::servers::external_controllers::OWN;
use service_tests::servers::lab::service;

use super::faults::hide_slices;
use super::harness::{Exchange, Fault, Lab, NO_FAULT};
use super::pool;

const SERVICES: &str = "/api/v1/namespaces/default/services";
const DENIAL: &str = r#"admission webhook "policy.example.com" denied the request"#;

fn deny(exchange: &mut Exchange, kind: &str) {
    if exchange.request["kind"] == kind {
        exchange.reject(400, DENIAL);
    }
}

fn with_node_ports(name: &str, count: u16) -> Value {
    let ports: Vec<Value> =
        (1..=count).map(|port| json!({"name": format!("p{port}"), "port": port})).collect();
    service(name, &json!({"type": "NodePort", "ports": ports}))
}

#[tokio::test]
async fn with_too_few_node_ports_verify_tests_cluster_ips_but_does_not_pass() {
    let lab = Lab::with_node_ports("30000-30019", &[]).await;
    lab.send("POST", SERVICES, with_node_ports("most", 19)).await;
    lab.verify("--pools", NO_FAULT)
        .await
        .assert(2, &["fewer than 10 node ports", "pass  release", "pass  pool"]);
    lab.verify("--steps=release", NO_FAULT).await.assert(2, &["pass  release", "fewer than 10 node ports"]);
    lab.send("POST", SERVICES, with_node_ports("last", 1)).await;
    lab.verify("--pools", NO_FAULT)
        .await
        .assert(1, &["fail  ranges", "range is full", "pass  duplicates", " 1 failed"]);
}

#[tokio::test]
async fn a_full_pool_fails_only_if_it_forbids_fallback() {
    let lab = Lab::with(&[]).await;
    let spec = json!({"nodePorts": [{"firstPort": 30010, "lastPort": 30011}]});
    lab.send("POST", &format!("{OWN}/servicepools"), pool(&spec)).await;
    lab.send("POST", SERVICES, with_node_ports("both", 2)).await;
    lab.verify("--steps=ranges", NO_FAULT).await.assert(0, &["fewer than 10 node ports"]);
    lab.send("PATCH", &format!("{OWN}/servicepools/all"), json!({"spec": {"fallback": "Forbidden"}})).await;
    lab.verify("--steps=ranges", NO_FAULT).await.assert(1, &["free node ports for a new Service"]);
}

#[tokio::test]
async fn verify_fails_for_a_pool_without_a_usable_address_or_port() {
    let lab = Lab::with(&[]).await;
    let path = format!("{OWN}/servicepools");
    for (spec, noun) in [
        (json!({"addresses": ["10.43.0.0/16"]}), "IPv4 addresses"),
        (json!({"addresses": ["10.96.0.0/16", "fd00:43::/112"]}), "IPv6 addresses"),
        (json!({"nodePorts": [{"firstPort": 20000, "lastPort": 20999}]}), "node ports"),
    ] {
        lab.send("POST", &path, pool(&spec)).await;
        let run = lab.verify("--steps=ranges,upper-band", NO_FAULT).await;
        run.assert(1, &[&format!("ServicePool all to have usable {noun}")]);
        lab.verify("--steps=mirroring,upper-band", NO_FAULT).await.assert(2, &["free in ServicePool all"]);
        lab.send("DELETE", &format!("{path}/all"), json!({})).await;
    }
}

#[tokio::test]
async fn a_pool_that_is_much_larger_than_the_range_is_tested() {
    let lab = Lab::with(&[]).await;
    lab.send("POST", &format!("{OWN}/servicepools"), pool(&json!({"addresses": ["10.0.0.0/8"]}))).await;
    lab.verify("--steps=ranges,upper-band,requested", NO_FAULT).await.assert(0, &["3 passed"]);
}

#[tokio::test]
async fn a_run_that_cannot_start_prints_only_the_error_and_reports_every_step() {
    let lab = Lab::with(&[]).await;
    let faults: [Fault; 2] =
        [|exchange| exchange.reject(401, "Unauthorized"), |exchange| deny(exchange, "Namespace")];
    for fault in faults {
        let text = lab.verify("", fault).await;
        text.assert(2, &["error: "]);
        assert!(!text.out.contains("skip") && !text.out.contains("failed"), "{}", text.out);
        let json = lab.verify("--steps=ranges,release -o json", fault).await;
        assert_eq!(json.steps("skip"), ["ranges", "release"]);
        assert!(!json.err.contains("skip "), "{}", json.err);
        lab.verify("--steps=ranges -o junit", fault).await.assert(2, &[r#"name="ranges""#, "<error "]);
    }
}

#[tokio::test]
async fn a_pool_may_select_by_a_label_that_admission_adds() {
    let lab = Lab::with(&[]).await;
    let spec = json!({"addresses": ["10.96.16.0/24"], "serviceSelector": {"matchLabels": {"tier": "gold"}}});
    lab.send("POST", &format!("{OWN}/servicepools"), pool(&spec)).await;
    let add_label: Fault = |exchange| {
        if exchange.response["kind"] == "Service" {
            exchange.response["metadata"]["labels"]["tier"] = json!("gold");
        }
    };
    lab.verify("--steps=ranges", add_label).await.assert(0, &["ServicePool all", "10.96.16.0/24"]);
}

#[tokio::test]
async fn no_step_fails_if_a_webhook_denies_node_port_services() {
    let lab = Lab::with(&[]).await;
    let deny_node_ports: Fault = |exchange| {
        if exchange.request["spec"]["type"] == "NodePort" {
            exchange.reject(400, DENIAL);
        }
    };
    lab.verify("", deny_node_ports)
        .await
        .assert(0, &["pass  ranges", "skip  node-port-range", "pass  release"]);
}

#[tokio::test]
async fn every_output_format_lists_all_steps_when_a_policy_denies_the_run() {
    let lab = Lab::with(&[]).await;
    let complete = lab.verify("-o json", NO_FAULT).await;
    let steps = [complete.steps("pass"), complete.steps("skip")].concat();
    let policies: [Fault; 2] = [|exchange| deny(exchange, "Service"), |exchange| deny(exchange, "Endpoints")];
    for policy in policies {
        for (format, pattern) in [
            ("text", "  STEP  "),
            ("json", r#""STEP""#),
            ("yaml", "name: STEP\n"),
            ("junit", r#"name="STEP""#),
        ] {
            let run = lab.verify(&format!("-o {format}"), policy).await;
            run.assert(2, &["a policy denied POST", "--labels", " 0 failed"]);
            for step in &steps {
                assert!(run.out.contains(&pattern.replace("STEP", step)), "{step}: {}", run.out);
            }
        }
    }
    lab.assert_nothing_is_left().await;
}

#[tokio::test]
async fn a_failed_step_sets_the_exit_status_even_if_a_pod_cannot_start() {
    let lab = Lab::start().await;
    let deny_pods_and_hide_slices: Fault = |exchange| {
        deny(exchange, "Pod");
        hide_slices(exchange);
    };
    lab.verify("--steps=conditions", deny_pods_and_hide_slices)
        .await
        .assert(2, &["cannot create pods", "--labels"]);
    let run = lab.verify("--steps=conditions,mirroring --timeout=1s", deny_pods_and_hide_slices).await;
    run.assert(1, &["skip  conditions", "fail  mirroring"]);
}

#[tokio::test]
async fn every_object_has_the_requested_labels_and_pods_are_deleted_after_their_step() {
    let lab = Lab::start().await;
    let run = lab.verify("--pools --labels=team=network,app=test", NO_FAULT).await;
    run.assert(0, &["pass  zone-hints", "pass  pool"]);
    let mut pods = 0;
    for write in run.writes() {
        let labels = &write.request["metadata"]["labels"];
        assert!(
            write.method != "POST" || (labels["team"] == "network" && labels["app"] == "test"),
            "{}",
            write.request
        );
        if write.is("POST", "/pods") && !write.is("POST", "dryRun") {
            pods += 1;
            assert!(pods <= 2, "the pods of an earlier step still exist");
        } else if write.is("DELETE", "/pods/") {
            pods = 0;
        }
    }
    for invalid in ["team", "=a", "team=a/b"] {
        lab.verify(&format!("--labels={invalid}"), NO_FAULT).await.assert(2, &["invalid value", "--labels"]);
    }
}
