//! `verify` on kube-apiserver, without kubelets or kube-controller-manager.

use rstest::rstest;
use serde_json::{Value, json};
use service_tests::{account, launch::kubeconfig_as, person::has, process::clear_settings};
use tokio::process::Command;

use super::{Cluster, binary, define, eventually, remove, service, services, span, succeed};

const MANUAL: &str = include_str!("../../../../docs/verify.md");
const USER: &str = "verifier";
/// The steps that need neither a pod nor an endpoint controller.
const ALLOCATION: &str = "verify --pools --skip=slice-writer,mirroring";

impl Cluster {
    /// Gives the user the manual's role.
    async fn authorize_verifier(&self) {
        let yaml = MANUAL.split_once("```yaml\n").unwrap().1.split_once("```").unwrap().0;
        let role = account::documents(yaml).unwrap().remove(0);
        let binding = json!({
            "apiVersion": "rbac.authorization.k8s.io/v1",
            "kind": "ClusterRoleBinding",
            "metadata": {"name": USER},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role["metadata"]["name"]},
            "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": USER}],
        });
        self.server.apply(&role).await.unwrap();
        self.server.apply(&binding).await.unwrap();
        let review =
            json!({"spec": {"user": USER, "resourceAttributes": {"verb": "list", "resource": "nodes"}}});
        eventually("the role", async || {
            let path = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
            (succeed(&self.server.client, "POST", path, &review).await["status"]["allowed"] == true)
                .then_some(())
        })
        .await;
    }

    /// Runs a command, and checks its exit status and output.
    async fn assert_command(&self, user: Option<&str>, arguments: &str, status: i32, parts: &[&str]) {
        let kubeconfig = self.dir.path().join("verify.kubeconfig");
        std::fs::write(&kubeconfig, kubeconfig_as(&self.server.target.url(), user)).unwrap();
        let mut command = Command::new(binary());
        clear_settings(&mut command).args(arguments.split(' ')).arg("--kubeconfig").arg(kubeconfig);
        let output = tokio::select! {
            output = command.kill_on_drop(true).output() => output.unwrap(),
            () = self.control_namespaces() => unreachable!(),
        };
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(status), "{text}");
        has(&text, parts);
    }

    /// Does kube-controller-manager's work for scratch namespaces: adds the ServiceAccount and completes the deletion.
    async fn control_namespaces(&self) {
        let client = self.client();
        loop {
            let (_, mut list) = client
                .get("/api/v1/namespaces?labelSelector=service-control-plane.io/verify-run")
                .await
                .unwrap();
            for namespace in list["items"].as_array_mut().unwrap() {
                assert_eq!(
                    namespace["metadata"]["labels"]["pod-security.kubernetes.io/enforce"],
                    "restricted"
                );
                let path = format!("/api/v1/namespaces/{}", namespace["metadata"]["name"].as_str().unwrap());
                if namespace["status"]["phase"] == "Terminating" {
                    for resource in ["services", "pods"] {
                        assert_eq!(
                            client.get(&format!("{path}/{resource}")).await.unwrap().1["items"],
                            json!([])
                        );
                    }
                    namespace["spec"] = json!({});
                    client.call("PUT", &format!("{path}/finalize"), namespace).await.unwrap();
                } else {
                    let account = json!({"metadata": {"name": "default"}});
                    client.call("POST", &format!("{path}/serviceaccounts"), &account).await.unwrap();
                }
            }
            tokio::time::sleep(std::time::Duration::from_millis(250)).await;
        }
    }

    /// Adds a ready Node, on which no pod will start.
    async fn add_idle_node(&self) {
        let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
        let node =
            json!({"metadata": {"name": "idle", "labels": {"kubernetes.io/os": "linux"}}, "status": status});
        succeed(&self.server.client, "POST", "/api/v1/nodes", &node).await;
        succeed(
            &self.server.client,
            "PATCH",
            "/api/v1/nodes/idle",
            &json!({"spec": {"taints": Value::Null}}),
        )
        .await;
    }
}

#[rstest]
#[case("KUBE_BIN_1_30", "skip  address-records")]
#[case("KUBE_BIN_1_32", "skip  address-records")]
#[case("KUBE_BIN", "pass  address-records")]
#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn it_passes_with_working_components_or_none_and_fails_with_stopped_ones(
    #[case] server: &str,
    #[case] records: &str,
) {
    let cluster = Cluster::start(server, 1).await;
    let ledger = cluster.ledger(&[]).await;
    let user = Some(USER);
    cluster
        .assert_command(user, "verify", 2, &["lacks the cluster-wide permission", "create namespaces"])
        .await;
    cluster.authorize_verifier().await;
    let working = ["pass  webhook", "pass  port-records", "the webhook filled a pool", records];
    cluster.assert_command(user, ALLOCATION, 0, &working).await;

    cluster.remove_replica().kill().await.unwrap();
    ledger.kill().await.unwrap();
    let stopped = "verify --steps=webhook,port-records,pool --pools --timeout=1s";
    cluster
        .assert_command(
            user,
            stopped,
            1,
            &["admitted a Service without one", "no record", "values of ServicePool"],
        )
        .await;

    for configuration in cluster.configure(&json!({})).await {
        remove(&cluster.server.client, &configuration).await;
    }
    remove(&cluster.server.client, "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings/service-ledger")
        .await;
    let stock = [
        "allocated by kube-apiserver",
        "upper band fd00:96::101-",
        "the ledger is not installed",
        "pass  dual-stack",
    ];
    cluster.assert_command(user, ALLOCATION, 0, &stock).await;
}

/// A pod that times out has passed admission.
#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn pods_are_admitted_under_restricted_pod_security_and_a_limit_on_the_ratio() {
    let cluster = Cluster::start("KUBE_BIN", 0).await;
    let client = &cluster.server.client;
    cluster.add_idle_node().await;
    let limits = json!([{"type": "Container", "maxLimitRequestRatio": {"cpu": "1", "memory": "1"}}]);
    let range = json!({"metadata": {"name": "ratio"}, "spec": {"limits": limits}});
    succeed(client, "POST", "/api/v1/namespaces/default/limitranges", &range).await;
    succeed(client, "POST", &services("default"), &service("web", &json!({"ports": [{"port": 80}]}))).await;
    cluster
        .assert_command(
            None,
            "probe default/web --in-cluster-only --timeout=1s",
            2,
            &["did not finish in time"],
        )
        .await;

    cluster.authorize_verifier().await;
    cluster
        .assert_command(Some(USER), "verify --steps=conditions --timeout=5s", 2, &["did not start in time"])
        .await;
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_cluster_wide_pool_passes_but_a_wrong_flag_and_a_stopped_strict_webhook_fail() {
    let cluster = Cluster::start("KUBE_BIN", 1).await;
    let pool = json!({
        "addresses": ["10.96.16.0/24"],
        "nodePorts": [span(31000, 31199)],
        "coolDownSeconds": 600,
        "fallback": "Forbidden",
    });
    cluster.configure(&json!({"failurePolicy": "Fail"})).await;
    define(&cluster.server.client, "ServicePool", "all", pool).await;
    cluster
        .assert_command(None, ALLOCATION, 0, &["ServicePool all: allocated by the webhook", "pass  release"])
        .await;

    let webhook = include_str!("../../../../manifests/webhook/deployment.yaml");
    let ledger = include_str!("../../../../manifests/ledger/deployment.yaml");
    for (manifest, subcommand, message) in
        [(webhook, "webhook", "service-webhook to have"), (ledger, "run", "service-ledger to have")]
    {
        let mut workload = account::documents(manifest).unwrap().pop().unwrap();
        workload["spec"]["template"]["spec"]["containers"][0]["args"] =
            json!([subcommand, "--service-node-port-range=30000-30999"]);
        let path = cluster.server.apply(&workload).await.unwrap();
        cluster.assert_command(None, "verify --steps=node-port-range", 1, &[message, "30000-30999"]).await;
        remove(&cluster.server.client, &path).await;
    }

    // An upgrade from chart 0.3.0 leaves a StatefulSet without pods.
    let mut deployment = account::documents(webhook).unwrap().pop().unwrap();
    let mut replaced = deployment.clone();
    replaced["kind"] = json!("StatefulSet");
    replaced["spec"] = json!({"replicas": 0, "selector": deployment["spec"]["selector"], "template": deployment["spec"]["template"]});
    cluster.server.apply(&replaced).await.unwrap();
    let path = cluster.server.apply(&deployment).await.unwrap();
    deployment["status"] = json!({"replicas": 2, "readyReplicas": 2});
    succeed(&cluster.server.client, "PUT", &format!("{path}/status"), &deployment).await;
    cluster.assert_command(None, "verify --steps=components", 0, &["2 of 2 pods ready"]).await;

    cluster.remove_replica().kill().await.unwrap();
    let stopped = "verify --steps=webhook,release --timeout=1s";
    cluster.assert_command(None, stopped, 1, &["failed calling webhook", "0 passed, 2 failed"]).await;
}
