//! Tests that the lab warns if Services wait for an allocation controller that is not running.

use serde_json::json;
use service_tests::eventually::eventually;
use service_tests::servers::lab::Lab;

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const FLAG: &str = "--controllers '*,service-allocation-controller'";

#[tokio::test]
async fn pending_services_cause_one_warning_that_names_the_flag() {
    let flags = ["--allocation=reconcile", "--controllers=none"];
    let lab = Lab::start_with(BINARY, &["10.96.0.0/24"], "30000-30001", &flags).await.unwrap();
    let ports = json!([{"name": "a", "port": 1}, {"name": "b", "port": 2}, {"name": "c", "port": 3}]);
    // The first two Services must not cause the warning, because a controller would not help them: `headless` needs no address, and
    // `too-many-ports` needs more node ports than the range has.
    for (name, spec) in [
        ("headless", json!({"clusterIP": "None"})),
        ("too-many-ports", json!({"type": "NodePort", "ports": ports})),
        ("pending-1", json!({"type": "NodePort", "clusterIP": "10.96.0.7", "ports": [{"port": 80}]})),
        ("pending-2", json!({"ports": [{"port": 80}]})),
    ] {
        let (code, response) = lab.create(name, &spec).await.unwrap();
        assert_eq!(code, 201, "{response}");
    }

    let log = eventually("a warning", async || {
        Some(lab.server.process.output()).filter(|log| log.contains(FLAG) && log.ends_with('\n'))
    })
    .await;
    let warnings: Vec<&str> = log.lines().filter(|line| line.contains(FLAG)).collect();
    std::assert_matches!(warnings[..], [line] if line.contains("WARN") && line.contains("pending-"));
    lab.stop().await.unwrap();
}
