//! Creates objects under the CRDs of the first release. Checks that the objects survive when `install-crds` upgrades the CRDs, and when the
//! CRDs are rolled back.

use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use service_api::crds::{NodePortRangeSpec, NodePortSpec, ServicePoolSpec};
use service_tests::{
    require,
    servers::{api_server::ranges, launch::kubeconfig_text, real_server::RealServer},
};

use crate::files::{objects, read, sh};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const DEFINITIONS: &str = "tests/fixtures/crds-0.1.0/definitions.yaml";
const OBJECTS: &str = "tests/fixtures/crds-0.1.0/objects.yaml";
const NODE_PORT: &str = "tests/fixtures/crds-0.1.0/nodeport.yaml";

fn assert_keeps_fields<T: DeserializeOwned + Serialize>(spec: &Value) {
    let written = serde_json::to_value(T::deserialize(spec).unwrap()).unwrap();
    for (field, value) in spec.as_object().unwrap() {
        assert_eq!(&written[field], value, "{field}");
    }
}

#[test]
fn released_objects_still_decode() {
    for object in [OBJECTS, NODE_PORT].iter().flat_map(|file| objects(&read(file))) {
        match object["kind"].as_str().unwrap() {
            "ServicePool" => assert_keeps_fields::<ServicePoolSpec>(&object["spec"]),
            "NodePortRange" => assert_keeps_fields::<NodePortRangeSpec>(&object["spec"]),
            _ => assert_keeps_fields::<NodePortSpec>(&object["spec"]),
        }
    }
}

#[tokio::test]
#[ignore = "needs kube-apiserver and kubectl"]
async fn released_objects_survive_an_upgrade_and_a_rollback() {
    let server = RealServer::start(require::variable("KUBE_BIN").as_ref(), &ranges()).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("config"), kubeconfig_text(&server.target.url())).unwrap();
    let home = directory.path().display();
    let run = |script: &str| sh(&format!("export HOME='{home}' KUBECONFIG='{home}/config'; {script}"));
    let install = || run(&format!("'{BINARY}' install-crds"));
    let files = format!("-f {OBJECTS} -f {NODE_PORT}");
    let stored = || run(&format!("kubectl get {files} -o jsonpath='{{.items[*].spec}} {{..uid}}'")).unwrap();

    run(&format!("kubectl apply -f {DEFINITIONS}")).unwrap();
    // Discovery lags behind the creation of a CRD.
    run(&format!("until kubectl apply {files}; do [ $SECONDS -lt 60 ]; sleep 0.5; done")).unwrap();
    let before = stored();
    install().unwrap();
    assert_eq!(stored(), before);
    assert_eq!(install().unwrap().matches(" unchanged\n").count(), 3);
    assert_eq!(
        run(&format!("'{BINARY}' install-crds --load-balancer")).unwrap(),
        "customresourcedefinition/loadbalancerpools.service-control-plane.io created\n"
    );
    run(&format!("kubectl apply -f {DEFINITIONS}")).unwrap();
    assert_eq!(stored(), before);

    // The API server does not validate the fields that an update leaves unchanged, so recreate the objects to validate them against the
    // current schema.
    install().unwrap();
    run(&format!("kubectl delete {files}; kubectl create --validate=strict {files}")).unwrap();

    run("kubectl annotate crd --all --overwrite service-control-plane.io/installed-by-version=999.0.0")
        .unwrap();
    assert_eq!(install().unwrap().matches("installed by a newer release").count(), 3);

    run(&format!(
        r#"kubectl patch -f {NODE_PORT} --type merge -p '{{"metadata":{{"finalizers":["a.test/b"]}}}}'"#
    ))
    .unwrap();
    run("kubectl delete crd nodeports.service-control-plane.io --wait=false").unwrap();
    assert!(install().unwrap_err().contains("is being deleted"));
    server.stop().await.unwrap();
}
