//! Checks that deleting `manifests/load-balancer` does not delete the user's pools. Also checks that the announcer (the DaemonSet that
//! announces load balancer addresses on the network) can be upgraded without an interruption, and that its account changes only what is
//! the announcer's.

use http::Request;
use rstest::rstest;
use serde_json::{Value, json};
use service_allocators::load_balancer::{ANNOUNCED_CONDITION, ANNOUNCED_RECORD, ASSIGNED_CONDITION};
use service_tests::{
    eventually::eventually,
    require,
    servers::api_server::{ApiServer, ranges},
};

use crate::chart_lookups::Shell;
use crate::files::{kustomize, objects, read};

#[test]
#[ignore = "needs kubectl"]
fn the_folder_installs_the_crd_only_through_an_init_container() {
    let all = kustomize("load-balancer");
    assert!(all.iter().all(|object| object["kind"] != "CustomResourceDefinition"));
    let init = all.iter().find_map(|object| object.pointer("/spec/template/spec/initContainers/0/args"));
    assert_eq!(init, Some(&json!(["install-crds", "--load-balancer"])));
    let names = json!([service_api::crds::load_balancer_definition().metadata.name]);
    assert!(all.iter().any(|object| object["rules"][0]["resourceNames"] == names));
}

#[test]
fn two_announcers_can_run_on_one_node_without_privileged_mode() {
    let spec = &objects(&read("manifests/load-balancer/announcer.yaml"))[0]["spec"];
    assert_eq!(spec["updateStrategy"]["rollingUpdate"], json!({"maxSurge": 1, "maxUnavailable": 0}));
    let container = &spec["template"]["spec"]["containers"][0];
    assert_eq!([&container["ports"], &container["resources"]["limits"]["cpu"]], [&Value::Null; 2]);
    assert_eq!(
        container["securityContext"]["capabilities"],
        json!({"drop": ["ALL"], "add": ["NET_RAW", "NET_ADMIN"]})
    );

    let monitoring = objects(&read("manifests/load-balancer/monitoring.yaml"));
    let service = monitoring.iter().find(|object| object["metadata"]["name"] == "service-announcer-metrics");
    let service = &service.unwrap()["spec"];
    assert_eq!(service["selector"], spec["template"]["metadata"]["labels"]);
    let flag = format!("--secure-port={}", service["ports"][0]["targetPort"]);
    assert!(container["args"].as_array().unwrap().contains(&json!(flag)), "{container}");
}

const CHART: &str = "helm install test $CHART --skip-crds --namespace lb --create-namespace -f $CHART/load-balancer-only.yaml";
const STATUS: &str = "/api/v1/namespaces/default/services/web/status";
const FOLDER: &str = "kubectl apply -k manifests/load-balancer";

#[rstest]
#[case::chart("KUBEBUILDER_ASSETS", CHART, "lb")]
#[case::folder_on_1_30("KUBE_BIN_1_30", FOLDER, "kube-system")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs helm, kubectl, KUBEBUILDER_ASSETS and KUBE_BIN_1_30"]
async fn the_announcer_changes_only_its_condition_and_annotation(
    #[case] assets: &str,
    #[case] install: &str,
    #[case] namespace: &str,
) {
    let server = ApiServer::real(require::variable(assets).into(), &ranges()).await.unwrap();
    let shell = Shell::new(&server);
    shell.run(&format!("{install}; kubectl -n default create service loadbalancer web --tcp=80")).unwrap();
    let announcer = format!("system:serviceaccount:{namespace}:service-announcer");
    let patch_as_announcer = async |query: &str, patch: &Value| {
        let request = Request::patch(format!("{STATUS}{query}"))
            .header("Content-Type", "application/strategic-merge-patch+json")
            .header("Impersonate-User", &announcer);
        let response = server.client.send(request.body(patch.to_string().into()).unwrap()).await.unwrap();
        if response.code == 200 { Ok(()) } else { Err(response.json()["message"].to_string()) }
    };
    let is_denied = |result: &Result<(), String>| {
        result.as_ref().is_err_and(|message| message.contains("may change only its condition and annotation"))
    };
    let metadata = |fields: Value| json!({"metadata": fields});
    let ingress = |entries: Value| json!({"status": {"loadBalancer": {"ingress": entries}}});
    let set = |kind: &str, status: &str| {
        let condition = json!({"type": kind, "status": status, "reason": "Test", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"});
        json!({"status": {"conditions": [condition]}})
    };
    let remove = |kind: &str| json!({"status": {"conditions": [{"type": kind, "$patch": "delete"}]}});
    let own_changes = [
        set(ANNOUNCED_CONDITION, "True"),
        metadata(json!({"annotations": {ANNOUNCED_RECORD: "192.0.2.1"}})),
        set(ANNOUNCED_CONDITION, "False"),
        metadata(json!({"annotations": {ANNOUNCED_RECORD: null}})),
        remove(ANNOUNCED_CONDITION),
    ];
    let mut other_changes = vec![
        ingress(json!([{"ip": "192.0.2.66"}])),
        set(ASSIGNED_CONDITION, "False"),
        metadata(json!({"labels": {"app": "other"}})),
        metadata(json!({"labels": null})),
        metadata(json!({"annotations": {"metallb.io/loadBalancerIPs": "192.0.2.66"}})),
        metadata(json!({"finalizers": ["example.com/keep"]})),
        metadata(json!({"generateName": "other-"})),
    ];
    eventually("the policy is in force", async || {
        is_denied(&patch_as_announcer("?dryRun=All", &other_changes[0]).await).then_some(())
    })
    .await;
    let check = async |other_changes: &[Value]| {
        for patch in &own_changes {
            assert_eq!(patch_as_announcer("", patch).await, Ok(()), "{patch}");
        }
        for patch in other_changes {
            let result = patch_as_announcer("", patch).await;
            assert!(is_denied(&result), "{patch}: {result:?}");
        }
    };
    check(&other_changes).await;

    // Other accounts are not restricted. The announcer cannot change or remove what they have written.
    for patch in [
        ingress(json!([{"ip": "192.0.2.1", "ports": [{"port": 80, "protocol": "TCP"}]}])),
        set(ASSIGNED_CONDITION, "True"),
        metadata(
            json!({"annotations": {"metallb.io/loadBalancerIPs": "192.0.2.1"}, "finalizers": ["example.com/other"]}),
        ),
    ] {
        server.send("PATCH", STATUS, &patch).await.unwrap();
    }
    other_changes.extend([
        ingress(Value::Null),
        ingress(json!([{"ip": "192.0.2.1", "ipMode": "Proxy", "ports": [{"port": 80, "protocol": "TCP"}]}])),
        remove(ASSIGNED_CONDITION),
        set("example.com/Other", "True"),
        metadata(json!({"annotations": null})),
        metadata(json!({"finalizers": null})),
    ]);
    check(&other_changes).await;
    server.stop().await.unwrap();
}
