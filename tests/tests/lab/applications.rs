//! Uses the real Helm and kubectl to install a chart in the lab. The chart has a database, a node agent, a hook, RBAC and a CRD.

use std::time::Duration;

use service_tests::cli::kubectl::program;
use service_tests::cli::user::{LabUser, has};
use tokio::process::Command;

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lab/chart");

async fn succeed(command: &mut Command) -> String {
    let output = command.output().await.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// Repeats a kubectl command until it prints exactly the words in `expected`, in any order. `expected` must be sorted.
async fn until(user: &LabUser, line: &str, expected: &[&str]) {
    let mut words = Vec::new();
    for _ in 0..300 {
        words = user.ok(line).await.split_whitespace().map(str::to_owned).collect();
        words.sort();
        if words == expected {
            return;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    assert_eq!(words, expected, "{line}");
}

#[tokio::test]
#[ignore = "needs kubectl and helm"]
async fn a_chart_installs_gets_endpoints_and_can_be_dumped() {
    let user = LabUser::start(BINARY, program().await, &["--nodes", "2"]).await;
    let home = tempfile::tempdir().unwrap();
    let helm = || {
        let mut helm = Command::new("helm");
        helm.env("HOME", home.path()).env("KUBECONFIG", &user.kubectl.kubeconfig);
        helm
    };
    has(
        &succeed(helm().args(["install", "shop", CHART, "--wait", "--timeout=2m"])).await,
        &["does not enforce"],
    );
    has(&user.ok("get jobs,statefulsets,backups,pvc").await, &["Complete", "2/2", "nightly", "data-db-1"]);
    let endpoints = |service: &str, field: &str| {
        format!(
            "get endpointslices -l kubernetes.io/service-name={service} -o jsonpath={{.items[*].endpoints[*].{field}}}"
        )
    };
    until(&user, &endpoints("db", "hostname"), &["db-0", "db-1"]).await;
    until(&user, &endpoints("agent", "nodeName"), &["k8s-node-1", "k8s-node-2"]).await;

    let (directory, stream) = (home.path().join("dump"), home.path().join("dump.txt"));
    user.ok(&format!("cluster-info dump --output-directory {}", directory.display())).await;
    std::fs::write(&stream, user.ok("cluster-info dump -o yaml").await).unwrap();
    for dump in [directory, stream] {
        let explained =
            succeed(Command::new(BINARY).args(["explain", "svc", "default/db", "--dump"]).arg(dump)).await;
        has(&explained, &["db-0", "db-1", "note: skipped"]);
    }

    succeed(helm().args(["uninstall", "shop"])).await;
    until(&user, "get pods,backups -l !job-name -o name", &[]).await;
    user.server.stop().await.unwrap();
}
