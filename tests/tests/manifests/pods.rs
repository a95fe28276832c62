//! Checks the pod settings that the manifests of several components must share.

use rstest::rstest;
use serde_json::{Value, json};

use crate::files::{kustomize, objects, read};

fn pod(file: &str) -> Value {
    let all = objects(&read(&format!("manifests/{file}")));
    all.iter().find_map(|object| object.pointer("/spec/template/spec")).unwrap().clone()
}

#[rstest]
fn pods_are_as_confined_as_the_controllers(
    #[values(
        "ledger/deployment.yaml",
        "webhook/deployment.yaml",
        "shadow/deployment.yaml",
        "load-balancer/deployment.yaml",
        "endpoint-health/deployment.yaml"
    )]
    file: &str,
) {
    let (base, pod) = (pod("deployment.yaml"), pod(file));
    for field in ["securityContext", "enableServiceLinks", "nodeSelector"] {
        assert_eq!(pod[field], base[field], "{field}");
    }
    for container in ["containers", "initContainers"].iter().filter_map(|list| pod[list].as_array()).flatten()
    {
        assert_eq!(container["securityContext"], base["containers"][0]["securityContext"]);
        // Shadow mode runs the endpoint controllers, whose memory grows with the cluster's pods.
        assert_eq!(container["resources"]["limits"]["memory"].is_string(), !file.starts_with("shadow"));
    }
}

#[rstest]
fn replicas_spread_and_leave_a_failed_node(
    #[values(
        "deployment.yaml",
        "ledger/deployment.yaml",
        "webhook/deployment.yaml",
        "load-balancer/deployment.yaml",
        "endpoint-health/deployment.yaml"
    )]
    file: &str,
) {
    let pod = pod(file);
    let [spread] = &pod["topologySpreadConstraints"].as_array().unwrap()[..] else {
        panic!(
            "expected exactly one spread constraint: each additional constraint excludes the nodes that lack its topology label"
        )
    };
    assert_eq!(
        [&spread["topologyKey"], &spread["whenUnsatisfiable"], &spread["nodeTaintsPolicy"]],
        ["kubernetes.io/hostname", "DoNotSchedule", "Honor"]
    );
    let toleration = |key: &str| {
        pod["tolerations"].as_array().unwrap().iter().find(|toleration| toleration["key"] == key).unwrap()
    };
    assert_eq!(toleration("node-role.kubernetes.io/control-plane")["effect"], "NoSchedule");
    assert_eq!(toleration("node.kubernetes.io/unreachable")["tolerationSeconds"], 30);
}

#[rstest]
#[ignore = "needs kubectl"]
fn a_folder_installs_the_crds_only_through_an_init_container(
    #[values("ledger", "webhook", "allocation")] folder: &str,
) {
    let all = kustomize(folder);
    assert!(all.iter().all(|object| object["kind"] != "CustomResourceDefinition"));
    let init = all.iter().find_map(|object| object.pointer("/spec/template/spec/initContainers/0/args"));
    assert_eq!(init, Some(&json!(["install-crds"])));
    let names = json!(service_api::crds::definitions().map(|definition| definition.metadata.name));
    assert!(all.iter().any(|object| object["rules"][0]["resourceNames"] == names));
}
