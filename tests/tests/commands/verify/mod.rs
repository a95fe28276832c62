//! Tests `verify` on the lab. The tests on kube-apiserver are in `allocation/admission/verify.rs`.

mod controllers;
mod faults;
mod harness;
mod obstacles;

use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};
use service_tests::eventually::eventually;
use service_tests::servers::external_controllers::OWN;

use self::faults::hide_slices;
use self::harness::{Exchange, Fault, Lab, NO_FAULT};

/// The arguments of a run that creates Services and a pool, and then waits for the pool's status. With the fault [`hide_pool_status`], the
/// status never appears, so the test has time to interrupt the run.
const INTERRUPTIBLE_RUN: &str = "verify --steps=named-ports,pool --pools --timeout=10m";

fn hide_pool_status(exchange: &mut Exchange) {
    if exchange.is("GET", "/servicepools/") {
        exchange.replace("/status", Value::Null);
    }
}

fn pool(spec: &Value) -> Value {
    json!({"apiVersion": "service-control-plane.io/v1alpha1", "kind": "ServicePool", "metadata": {"name": "all"}, "spec": spec})
}

#[tokio::test]
async fn the_default_steps_pass_and_write_only_in_their_namespace() {
    let lab = Lab::start().await;
    let run = lab.verify("-o json", NO_FAULT).await;
    run.assert(
        0,
        &[
            "lower band 10.96.0.1-10.96.1.0",
            "upper band 30086-32767",
            "allocated by the lab",
            "written by service-controller-manager",
        ],
    );
    assert_eq!(
        run.steps("skip"),
        ["components", "webhook", "load-balancer", "endpoint-health", "slice-split", "service-cidr", "pool"]
    );
    let report = run.json();
    let namespace = report["namespace"].as_str().unwrap();
    for write in run.writes() {
        let is_inside = write.uri.path().contains(&format!("/namespaces/{namespace}"));
        assert!(is_inside || write.request["kind"] == "Namespace", "{}", write.uri);
        let spec = &write.request["spec"];
        assert!(spec["type"] != "LoadBalancer" || spec["loadBalancerClass"].is_string(), "{spec}");
    }
    lab.assert_nothing_is_left().await;

    let optional = "--steps=slice-split,service-cidr,pool --slice-split --service-cidrs --pools";
    lab.verify(optional, NO_FAULT).await.assert(0, &["slices of 100, 1 endpoints", "3 passed"]);
    lab.assert_nothing_is_left().await;
}

#[tokio::test]
async fn the_allocation_controller_is_named_and_steps_without_a_node_are_skipped() {
    let lab = Lab::with(&["--allocation=reconcile"]).await;
    lab.verify("", NO_FAULT).await.assert(0, &["allocated by service-allocation-controller", "has no node"]);
    lab.verify("--steps=conditions", NO_FAULT).await.assert(2, &["has no node", "no step ran"]);
    lab.verify("--steps=release --skip=release", NO_FAULT).await.assert(2, &["no step ran"]);
    lab.verify("--steps=pool", NO_FAULT).await.assert(2, &["needs --pools"]);
    lab.assert_nothing_is_left().await;
}

#[tokio::test]
async fn verify_respects_an_existing_pool_and_never_exhausts_it() {
    let lab = Lab::with(&[]).await;
    let spec = json!({
        "addresses": ["10.96.16.0/24"],
        "nodePorts": [{"firstPort": 31000, "lastPort": 31099}],
        "coolDownSeconds": 600,
        "fallback": "Forbidden",
    });
    lab.send("POST", &format!("{OWN}/servicepools"), pool(&spec)).await;
    let run = lab.verify("--pools", NO_FAULT).await;
    run.assert(
        0,
        &[
            "ServicePool all",
            "upper band 10.96.16.17-",
            "lower band 31000-31015",
            "pass  release",
            "pass  pool",
        ],
    );

    let small = json!({"spec": {"addresses": ["10.96.32.0/29"], "coolDownSeconds": 0}});
    lab.send("PATCH", &format!("{OWN}/servicepools/all"), small).await;
    lab.verify("--steps=upper-band", NO_FAULT).await.assert(2, &["fewer than 10 IPv4 addresses are free"]);
}

#[tokio::test]
async fn verify_leaves_nothing_cooling_down() {
    let lab = Lab::with(&[]).await;
    // The twelve Services below need every port of the pool.
    let spec = json!({"addresses": ["10.96.16.0/28"], "nodePorts": [{"firstPort": 31000, "lastPort": 31011}],
        "coolDownSeconds": 86400, "fallback": "Forbidden"});
    lab.send("POST", &format!("{OWN}/servicepools"), pool(&spec)).await;
    lab.verify("--steps=upper-band,port-records,release", NO_FAULT).await.assert(0, &["3 passed"]);
    for index in 0..12 {
        let service = json!({"metadata": {"name": format!("s{index}")}, "spec": {"type": "NodePort", "ports": [{"port": 80}]}});
        lab.send("POST", "/api/v1/namespaces/default/services", service).await;
    }
}

#[tokio::test]
async fn a_forbidden_service_type_is_skipped_unless_our_webhook_denies_it() {
    fn deny(exchange: &mut Exchange, message: &str) {
        if exchange.request["spec"]["type"] == "LoadBalancer" {
            exchange.reject(403, message);
        }
    }
    let lab = Lab::with(&[]).await;
    let steps = "--steps=ranges,health-check-port";
    let policies: [Fault; 3] = [
        |exchange| deny(exchange, "forbidden: exceeded quota: team"),
        |exchange| deny(exchange, "forbidden: ValidatingAdmissionPolicy 'a' with binding 'a' denied request"),
        |exchange| deny(exchange, r#"admission webhook "policy.example.com" denied the request"#),
    ];
    for policy in policies {
        lab.verify(steps, policy).await.assert(0, &["forbids this LoadBalancer Service"]);
    }
    let ours: Fault = |exchange| {
        deny(exchange, r#"admission webhook "mutate.service-control-plane.io" denied the request"#);
    };
    lab.verify(steps, ours).await.assert(1, &["fail  health-check-port"]);
}

#[tokio::test]
async fn a_port_that_another_client_takes_counts_as_released() {
    let lab = Lab::with(&[]).await;
    let spec = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 31000}]});
    let rival = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "rival"}, "spec": spec});
    lab.send("POST", "/api/v1/namespaces/default/services", rival).await;
    let fake_rival_port: Fault = |exchange| exchange.replace("/spec/ports/0/nodePort", json!(31000));
    lab.verify("--steps=release", fake_rival_port).await.assert(0, &["31000"]);
}

#[tokio::test]
async fn a_deleted_namespace_is_not_a_failed_step() {
    let lab = Lab::with(&[]).await;
    let deleted: Fault = |exchange| {
        if exchange.uri.path().contains("/namespaces/service-verify-") {
            exchange.reject(404, "not found");
        }
    };
    lab.verify("--steps=release", deleted).await.assert(2, &["another client deleted namespace"]);
}

#[tokio::test]
async fn cleanup_is_retried_after_an_api_server_outage() {
    static HAS_FAILED: AtomicBool = AtomicBool::new(false);
    let lab = Lab::with(&[]).await;
    let restarting: Fault = |exchange| {
        if exchange.is("DELETE", "/namespaces/") && !HAS_FAILED.swap(true, Ordering::Relaxed) {
            exchange.reject(401, "Unauthorized");
        }
    };
    lab.verify("--steps=ranges", restarting).await.assert(0, &["1 passed"]);
    assert!(HAS_FAILED.load(Ordering::Relaxed));
}

/// The README reads the log of this Service, in which a second deletion would look like a repeated line.
#[tokio::test]
async fn the_service_with_a_health_check_port_is_created_once() {
    let run = Lab::with(&[]).await.verify("--steps=health-check-port", NO_FAULT).await;
    run.assert(0, &["1 passed"]);
    let writes = run.writes().filter(|write| write.request["metadata"]["name"] == "health-check-port");
    assert_eq!(writes.filter(|write| write.is("POST", "services") && !write.is("POST", "dryRun")).count(), 1);
}

#[tokio::test]
async fn no_load_balancer_is_created_if_admission_removes_its_class() {
    let lab = Lab::with(&[]).await;
    let run = lab
        .verify("--steps=health-check-port", |exchange| {
            exchange.replace("/spec/loadBalancerClass", Value::Null);
        })
        .await;
    run.assert(2, &["admission changes loadBalancerClass"]);
    assert!(run.writes().all(|write| !write.creates("health-check-port") || write.is("POST", "dryRun")));
}

#[tokio::test]
async fn json_and_junit_report_every_kind_of_result() {
    let lab = Lab::with(&[]).await;
    let deny: Fault = |exchange| {
        if exchange.creates("release") {
            exchange.reject(403, "denied by <a & \"b\">");
        }
    };
    let run = lab.verify("--steps=webhook,ranges,release -o json", deny).await;
    run.assert(1, &["--steps release"]);
    assert_eq!(
        ["skip", "pass", "fail"].map(|result| run.steps(result)),
        [["webhook"], ["ranges"], ["release"]]
    );
    assert_eq!(run.json()["steps"][2]["seen"], "status 403: denied by <a & \"b\">");

    let run = lab.verify("--steps=webhook,ranges,release -o junit", deny).await;
    let counts = r#"tests="3" failures="1" errors="0" skipped="1""#;
    run.assert(1, &[counts, "<failure message=", "<skipped message=", "&lt;a &amp; &quot;b&quot;&gt;"]);
    assert!(run.out.starts_with("<?xml") && run.out.ends_with("</testsuites>\n"), "{}", run.out);
    lab.verify("--steps=webhook -o junit", NO_FAULT).await.assert(2, &[r#"<error message="no step ran"#]);
}

#[tokio::test]
async fn a_missing_permission_node_or_image_is_named_without_waiting() {
    let lab = Lab::start().await;
    let deny_pod_permissions: Fault = |exchange| {
        if exchange.request["spec"]["resourceAttributes"]["resource"] == "pods" {
            exchange.replace("/status/allowed", json!(false));
        }
    };
    let run = lab.verify("", deny_pod_permissions).await;
    run.assert(2, &["permission to create pods, delete pods, get pods, list pods, patch pods/status;"]);
    assert_eq!(run.writes().count(), 0);
    lab.verify("--steps=release", deny_pod_permissions).await.assert(0, &["1 passed"]);

    let cases: [(&str, Fault); 3] = [
        ("(missing:1) cannot pull its image", |exchange| {
            exchange
                .replace("/status/containerStatuses/0/state", json!({"waiting": {"reason": "ErrImagePull"}}));
        }),
        ("no node can run pod backend-0", |exchange| {
            if exchange.is("GET", "/pods/") {
                let condition = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable"});
                exchange.replace("/status", json!({"conditions": [condition]}));
            }
        }),
        ("every Linux node is unready, cordoned or tainted", |exchange| {
            if exchange.is("GET", "/nodes") {
                exchange.replace("/items/0/spec", json!({"unschedulable": true}));
                exchange.replace("/items/1/spec", json!({"taints": [{"key": "a", "effect": "NoSchedule"}]}));
            }
        }),
    ];
    for (message, fault) in cases {
        let run = lab.verify("--steps=conditions,mirroring,zone-hints --image=missing:1", fault).await;
        run.assert(2, &[message, "skip  conditions", "pass  mirroring", "skip  zone-hints"]);
        lab.assert_nothing_is_left().await;
    }
}

#[tokio::test]
async fn an_interrupted_run_cleans_up() {
    let lab = Lab::start().await;
    let run = lab.spawn(INTERRUPTIBLE_RUN, hide_pool_status).await;
    run.wait_for("GET", "/servicepools/").await;
    run.signal("INT").await.assert(2, &["pass  named-ports", "skip  pool", "interrupted"]);
    lab.assert_nothing_is_left().await;
}

#[tokio::test]
async fn a_later_run_cleans_up_after_a_killed_run_but_not_after_an_active_one() {
    let lab = Lab::start().await;
    let running = lab.spawn("verify --steps=slice-writer --timeout=10m", hide_slices).await;
    running.wait_for("GET", "/endpointslices").await;
    let in_use = lab.scratch_namespaces().await;
    for later in ["--cleanup", "--steps=ranges"] {
        let killed = lab.spawn(INTERRUPTIBLE_RUN, hide_pool_status).await;
        let pool = killed.wait_for("GET", "/servicepools/").await;
        let name = pool["metadata"]["name"].as_str().unwrap();
        // A run regularly patches its namespace to renew the namespace's lifetime. Kill the run just after a renewal, because a renewal in
        // flight could undo the patch below.
        killed.wait_for("PATCH", "/api/v1/namespaces/").await;
        killed.signal("KILL").await;
        let expired =
            json!({"metadata": {"annotations": {"service-control-plane.io/lifetime-seconds": "0"}}});
        lab.send("PATCH", &format!("/api/v1/namespaces/{name}"), expired).await;

        lab.verify(later, NO_FAULT).await.assert(0, &[&format!("Deleted namespace {name}")]);
        eventually("one namespace", async || (lab.scratch_namespaces().await == in_use).then_some(())).await;
    }
    running.signal("TERM").await.assert(2, &["interrupted"]);
    lab.assert_nothing_is_left().await;
}
