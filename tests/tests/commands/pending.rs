//! Tests `explain`, `check` and `ranges` on a Service that is waiting for a node port. No allocation controller is running to assign it.

use serde_json::json;
use service_tests::servers::lab::{Lab, SERVICES, service};
use service_tests::servers::launch::kubeconfig_text;
use service_tests::servers::process::clean_command;

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");

/// Runs a command against the lab, and asserts its exit status and parts of its output.
async fn assert_prints(lab: &Lab, command: &str, status: i32, expected: &[&str]) {
    let kubeconfig = lab.server.dir.path().join("commands.kubeconfig");
    std::fs::write(&kubeconfig, kubeconfig_text(&lab.server.target.url())).unwrap();
    let output =
        clean_command(BINARY).args(command.split(' ')).env("KUBECONFIG", kubeconfig).output().await.unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(status), "{command}: {text}");
    for part in expected {
        assert!(text.contains(part), "{command} lacks {part:?}: {text}");
    }
}

#[tokio::test]
async fn a_missing_node_port_is_attributed_to_the_allocator_unless_the_range_is_full() {
    const FULL: &str = "NodePortRange kubernetes (30000-30001) is full";
    let flags = ["--controllers=none", "--allocation=reconcile"];
    let lab = Lab::start_with(BINARY, &["10.96.0.0/24"], "30000-30001", &flags).await.unwrap();
    let pending = json!({"type": "NodePort", "clusterIP": "10.96.0.9", "ports": [{"port": 80}]});
    assert_eq!(lab.create("web", &pending).await.unwrap().0, 201);
    let flag = "--controllers '*,service-allocation-controller'";
    assert_prints(&lab, "explain default/web", 0, &["pending (NoNodePort)", "no allocator", flag]).await;
    assert_prints(&lab, "explain nodeportrange/kubernetes", 0, &["has 2 of 2 node ports free"]).await;

    // A Service in another namespace takes both node ports. The commands must then report that the range is full.
    let ports =
        json!([{"name": "a", "port": 80, "nodePort": 30000}, {"name": "b", "port": 81, "nodePort": 30001}]);
    let holder = service("holder", &json!({"type": "NodePort", "clusterIP": "10.96.0.8", "ports": ports}));
    let path = SERVICES.replace("default", "kube-system");
    assert_eq!(lab.client.call("POST", &path, &holder).await.unwrap().0, 201);
    assert_prints(
        &lab,
        "explain default/web",
        0,
        &["range is full: 2 of the 2 node ports 30000-30001", "Widen the node port range"],
    )
    .await;
    assert_prints(&lab, "explain nodeportrange kubernetes", 0, &[FULL]).await;
    assert_prints(&lab, "ranges", 0, &[FULL]).await;
    assert_prints(&lab, "check -A", 1, &["Problem NoNodePort", "Warning RangeFull", FULL]).await;
    assert_prints(&lab, "explain servicepool gold", 1, &["ServicePool gold not found"]).await;
    lab.stop().await.unwrap();
}
