//! Checks that the static pod and the systemd unit agree with the Deployment and with each other. These tests only read the manifests;
//! the cluster tests run the static pod.

use serde_json::{Value, json};
use service_tests::require;

use crate::files::{kustomize, objects, read, sh};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const INSTALLED_BINARY: &str = "/usr/local/bin/service-controller-manager";
const UNIT: &str = "manifests/control-plane/service-controller-manager.service";

fn static_pod() -> Value {
    objects(&read("manifests/control-plane/static-pod.yaml"))[0]["spec"].clone()
}

#[test]
fn the_static_pod_is_as_confined_as_the_deployment() {
    let deployment = &objects(&read("manifests/deployment.yaml"))[0]["spec"]["template"]["spec"];
    for field in ["/securityContext", "/containers/0/securityContext", "/containers/0/resources"] {
        assert_eq!(static_pod().pointer(field).unwrap(), deployment.pointer(field).unwrap(), "{field}");
    }
}

#[test]
fn the_static_pod_for_kubeadm_differs_only_in_its_kubeconfig_and_its_user() {
    const KUBECONFIG: &str = "/etc/kubernetes/controller-manager.conf";
    let mut expected = objects(&read("manifests/control-plane/static-pod.yaml"))[0].clone();
    let spec = &mut expected["spec"];
    spec["securityContext"] =
        json!({"runAsUser": 0, "runAsGroup": 0, "seccompProfile": {"type": "RuntimeDefault"}});
    spec["containers"][0]["args"][1] = format!("--kubeconfig={KUBECONFIG}").into();
    spec["containers"][0]["volumeMounts"][0]["mountPath"] = KUBECONFIG.into();
    spec["volumes"][0]["hostPath"] = json!({"path": KUBECONFIG, "type": "File"});
    assert_eq!(objects(&read("manifests/control-plane/static-pod-kubeadm.yaml"))[0], expected);
}

#[test]
fn the_unit_has_the_command_and_the_kubeconfig_of_the_static_pod() {
    let unit = read(UNIT).replace("\\\n", " ");
    let setting = |prefix: &str| unit.lines().find_map(|line| line.strip_prefix(prefix)).unwrap();
    let command = setting("ExecStart=")
        .replace("${CREDENTIALS_DIRECTORY}/kubeconfig", setting("LoadCredential=kubeconfig:"));
    let arguments: Vec<&str> = command.strip_prefix(INSTALLED_BINARY).unwrap().split_whitespace().collect();
    assert_eq!(json!(arguments), static_pod()["containers"][0]["args"]);
}

#[test]
#[ignore = "needs kubectl"]
fn the_control_plane_user_has_the_same_permissions_as_the_deployment() {
    let (control_plane, deployment) = (objects(&read("manifests/control-plane/rbac.yaml")), kustomize(""));
    for kind in ["ClusterRole", "Role"] {
        let rules =
            |all: &[Value]| all.iter().find(|object| object["kind"] == kind).unwrap()["rules"].clone();
        assert_eq!(rules(&control_plane), rules(&deployment), "{kind}");
    }
}

#[test]
#[ignore = "needs systemd-analyze"]
fn systemd_accepts_the_unit() {
    require::programs(&["systemd-analyze"]);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("service-controller-manager.service");
    // `systemd-analyze` requires that the unit's program exists.
    std::fs::write(&file, read(UNIT).replace(INSTALLED_BINARY, BINARY)).unwrap();
    // Without `--recursive-errors=no`, an unknown setting does not affect the exit status.
    let result = sh(&format!("systemd-analyze verify --recursive-errors=no '{}'", file.display()));
    assert_eq!(result, Ok(String::new()));
}
