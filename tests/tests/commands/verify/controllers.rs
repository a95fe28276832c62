//! Tests `verify` on labs that leave allocation to service-allocation-controller, and on labs in which controllers are missing.

use serde_json::json;
use service_tests::servers::external_controllers::OWN;
use service_tests::servers::lab::service;

use super::harness::{Lab, NO_FAULT};
use super::pool;

const ALLOCATE_IN_CONTROLLER: &str = "--allocation=reconcile";

#[tokio::test]
async fn every_allocation_step_runs_with_the_allocation_controller() {
    let lab = Lab::with(&[ALLOCATE_IN_CONTROLLER, "--nodes=2", "--zones=a,b"]).await;
    let run = lab.verify("--pools --service-cidrs -o json", NO_FAULT).await;
    run.assert(0, &["service-allocation-controller filled a pool"]);
    assert_eq!(
        run.steps("skip"),
        ["components", "webhook", "load-balancer", "endpoint-health", "slice-split"]
    );
    lab.assert_nothing_is_left().await;
}

#[tokio::test]
async fn a_full_pool_is_not_mistaken_for_a_missing_allocation_controller() {
    let lab = Lab::with(&[ALLOCATE_IN_CONTROLLER]).await;
    let spec = json!({"addresses": ["10.96.16.1/32"], "fallback": "Forbidden"});
    lab.send("POST", &format!("{OWN}/servicepools"), pool(&spec)).await;
    let last = service("last", &json!({"clusterIP": "10.96.16.1", "ports": [{"port": 80}]}));
    lab.send("POST", "/api/v1/namespaces/default/services", last).await;
    let run = lab.verify("--steps=ranges", NO_FAULT).await;
    run.assert(1, &["free IPv4 addresses for a new Service", "ServicePool all"]);
    assert!(!run.out.contains("--controllers"), "{}", run.out);
}

#[tokio::test]
async fn one_step_fails_for_each_missing_controller_and_names_it() {
    let lab = Lab::with(&[ALLOCATE_IN_CONTROLLER, "--nodes=2", "--zones=a,b", "--controllers=none"]).await;
    let run = lab.verify("--steps=ranges,upper-band,requested,slice-writer,endpoints-writer,mirroring --timeout=1s -o json", NO_FAULT).await;
    run.assert(
        1,
        &[
            "--controllers '*,service-allocation-controller'",
            "--controllers '*,endpointslice-controller'",
            "--controllers '*,endpoints-controller'",
            "--controllers '*,endpointslice-mirroring-controller'",
            "needs namespace-controller",
        ],
    );
    assert_eq!(run.steps("skip"), ["upper-band", "requested"]);
}

#[tokio::test]
async fn pods_start_in_a_lab_without_service_accounts() {
    let lab = Lab::with(&["--nodes=2", "--controllers=endpointslice-controller,namespace-controller"]).await;
    lab.verify("--steps=ranges,slice-labels,conditions", NO_FAULT).await.assert(0, &["3 passed"]);
}
