//! Tests that new Services carry traffic in both allocation modes. In `transaction` mode, the lab allocates the cluster IPs and node ports.
//! In `reconcile` mode, the allocation controller allocates them.

use std::fmt::Write as _;

use rstest::rstest;
use serde_json::Value;
use service_tests::cli::user::LabUser;
use service_tests::eventually::eventually;
use service_tests::require;
use service_tests::servers::launch::start_controllers;
use tokio::process::Command;

use crate::networked::{curl, isolate_and_find_kubectl, until_prints, until_responses};

const SERVICES: usize = 20;
/// The address of the node that runs the only pod.
const NODE: &str = "192.168.10.20";
const POD: &str = "
apiVersion: v1
kind: Pod
metadata: {name: one, labels: {app: web}}
spec: {nodeName: k8s-node-1, containers: [{name: c, image: x, ports: [{containerPort: 8080}]}]}
";
const SPECS: [&str; 4] = [
    "type: ClusterIP",
    "type: NodePort",
    "type: NodePort, ipFamilyPolicy: RequireDualStack",
    "type: LoadBalancer, externalTrafficPolicy: Local",
];

fn binary() -> String {
    std::env::var("SCM_BINARY").unwrap_or_else(|_| env!("CARGO_BIN_EXE_control-plane-under-test").into())
}

fn manifests() -> String {
    let mut manifests = String::new();
    for (number, spec) in SPECS.iter().cycle().take(SERVICES).enumerate() {
        writeln!(
            manifests,
            "---\napiVersion: v1\nkind: Service\nmetadata: {{name: web-{number}, labels: {{app: web}}}}\n\
             spec: {{{spec}, selector: {{app: web}}, ports: [{{port: 80, targetPort: 8080}}]}}"
        )
        .unwrap();
    }
    manifests
}

#[rstest]
#[tokio::test]
#[ignore = "needs KUBE_PROXY_BINARY, root, kubectl, nft and curl"]
async fn new_services_that_select_a_ready_pod_respond(
    #[values("transaction", "reconcile")] allocation: &str,
    #[values("ours", "kube-proxy")] proxy: &str,
) {
    let kubectl = isolate_and_find_kubectl().await;
    let mut flags = vec!["--nodes=1", "--network", "--allocation", allocation];
    flags.push("--controllers=*,-service-allocation-controller,-endpointslice-controller");
    let kube_proxy = require::variable("KUBE_PROXY_BINARY");
    if proxy == "kube-proxy" {
        flags.extend(["--proxy-command", &kube_proxy]);
    }
    let lab = LabUser::start(&binary(), kubectl, &flags).await;

    let mut run = Command::new(binary());
    run.arg("run").arg("--kubeconfig").arg(&lab.kubectl.kubeconfig).arg("--controllers");
    run.arg(match allocation {
        "reconcile" => "service-allocation-controller,endpointslice-controller",
        _ => "endpointslice-controller",
    });
    let controllers = start_controllers(run, &lab.server.dir.path().join("run.log")).await.unwrap();

    // Wait until the pod is ready before creating the Services, so that no later change to the pod causes a slice to be rewritten.
    lab.ok_with("apply -f -", POD).await;
    until_prints(&lab, "get pod one -o jsonpath={.status.containerStatuses[0].ready}", "true").await;
    lab.ok_with("create -f -", &manifests()).await;
    let specs = eventually("a cluster IP for every Service", async || {
        let list: Value = serde_json::from_str(&lab.ok("get services -l app=web -o json").await).unwrap();
        let specs: Vec<Value> = list["items"].as_array()?.iter().map(|item| item["spec"].clone()).collect();
        specs.iter().all(|spec| spec["clusterIP"].is_string()).then_some(specs)
    })
    .await;

    assert_eq!(specs.len(), SERVICES);
    for spec in &specs {
        for address in spec["clusterIPs"].as_array().unwrap().iter().filter_map(Value::as_str) {
            let url = format!("http://{}/", std::net::SocketAddr::new(address.parse().unwrap(), 80));
            until_responses(&url, &["hello from one"]).await;
        }
        if spec["type"] != "ClusterIP" {
            until_responses(&format!("http://{NODE}:{}/", spec["ports"][0]["nodePort"]), &["hello from one"])
                .await;
        }
        if spec["type"] == "LoadBalancer" {
            let url = format!("http://{NODE}:{}/healthz", spec["healthCheckNodePort"]);
            eventually("a health check that counts the pod", async || {
                let body: Value = serde_json::from_str(&curl(&url).await.0).ok()?;
                (body["localEndpoints"] == 1).then_some(())
            })
            .await;
        }
    }
    controllers.terminate().await.unwrap();
    lab.server.stop().await.unwrap();
}
