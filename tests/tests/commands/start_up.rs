//! Tests that the daemons log their start at the default level. The filter selects our lines by the prefix `service_` of their targets.
//!
//! `proxy` and `announce` need a network namespace, so the tests in `network` wait for their lines.

use rstest::rstest;
use service_api::log_messages::LAB_SERVING;
use service_tests::{
    eventually::eventually,
    servers::{
        lab::Lab,
        launch::kubeconfig_text,
        process::{Process, clean_command},
    },
};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");

async fn until_logged_at_info(process: &Process, message: &str) {
    let is_logged = || process.output().lines().any(|line| line.contains(" INFO ") && line.contains(message));
    eventually(message, async || is_logged().then_some(())).await;
}

#[rstest]
#[case::run("run", &["enabled controllers", "caches are filled", "leading"])]
#[case::webhook("webhook --webhook-port=0", &["the webhook is listening"])]
#[tokio::test]
async fn a_daemon_and_its_lab_log_their_start(#[case] arguments: &str, #[case] messages: &[&str]) {
    let lab = Lab::start(BINARY, &["10.96.0.0/24"], "30000-30009").await.unwrap();
    until_logged_at_info(&lab.server.process, LAB_SERVING).await;

    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("kubeconfig"), kubeconfig_text(&lab.server.target.url())).unwrap();
    let mut command = clean_command(BINARY);
    command.args(arguments.split(' ')).current_dir(&dir);
    command.args(["--kubeconfig=kubeconfig", "--bind-address=127.0.0.1", "--secure-port=0"]);
    let daemon = Process::start(command, &dir.path().join("log")).unwrap();
    for message in [&["metrics and readiness", "connected to the API server"], messages].concat() {
        until_logged_at_info(&daemon, message).await;
    }
    daemon.terminate().await.unwrap();
    lab.stop().await.unwrap();
}

#[test]
fn exactly_our_packages_have_the_prefix_of_the_log_filter() {
    for package in include_str!("../../../Cargo.lock").split("[[package]]\nname = \"").skip(1) {
        let (name, _) = package.split_once('"').unwrap();
        let is_ours = !package.contains("\nsource = ");
        assert_eq!(name.replace('-', "_").starts_with("service_"), is_ours, "{name}");
    }
}
