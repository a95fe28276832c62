//! Checks that deleting `manifests/load-balancer` does not delete the user's pools. Also checks that the announcer (the DaemonSet that
//! announces load balancer addresses on the network) can be upgraded without an interruption.

use serde_json::{Value, json};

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
