//! Tests a lab that is restarted on the same data directory with a different allocation mode.
//!
//! A *record* is an IPAddress or NodePort object.

use std::path::Path;

use serde_json::{Value, json};
use service_lab_apiserver::registry::Allocation;
use service_lab_apiserver::server::{LabConfig, Portless};

use super::requests::{Request, Verb};
use super::{CRDS, Lab, NETWORKING, SERVICES};
use crate::stored::wait_until_consistent;

fn open(directory: &Path, allocation: Allocation) -> Lab {
    let config = LabConfig {
        service_cidrs: vec!["10.96.0.0/24".parse().unwrap()],
        data_dir: Some(directory.to_owned()),
        allocation,
        ..LabConfig::local()
    };
    let server = Portless::open(&config).unwrap();
    Lab { client: crate::client(&server), server }
}

/// Runs a lab in its own runtime, so that no task keeps the directory locked afterwards.
fn with_lab(directory: &Path, allocation: Allocation, work: impl AsyncFnOnce(&Lab)) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { work(&open(directory, allocation)).await });
}

async fn accept(lab: &Lab, verb: Verb, name: &'static str, spec: Value) {
    let (code, response) = lab.send(&Request::new(verb, name, spec)).await;
    assert!(code.is_success(), "{response}");
}

fn spec_with_fixed_ip_and_port(host: u8) -> Value {
    let ports = json!([{"port": 80, "nodePort": 30000 + u16::from(host)}]);
    json!({"type": "NodePort", "clusterIP": format!("10.96.0.{host}"), "ports": ports})
}

/// The names of the Services that the IPAddress objects and the NodePort objects belong to.
async fn holders(lab: &Lab) -> [Vec<String>; 2] {
    let addresses = lab.list(&format!("{NETWORKING}/ipaddresses")).await;
    let ports = lab.list(&format!("{CRDS}/nodeports")).await;
    [addresses, ports].map(|records| {
        let name = |record: &Value| record["spec"]["parentRef"]["name"].as_str().unwrap().to_owned();
        let mut names: Vec<String> = records.iter().map(name).collect();
        names.sort();
        names
    })
}

#[test]
fn reconcile_mode_releases_records_that_transaction_mode_created() {
    let directory = tempfile::tempdir().unwrap();
    with_lab(directory.path(), Allocation::Transaction, async |lab| {
        for (name, host) in [("deleted", 2), ("converted", 3), ("kept", 4)] {
            accept(lab, Verb::Create, name, spec_with_fixed_ip_and_port(host)).await;
        }
    });
    with_lab(directory.path(), Allocation::Reconcile, async |lab| {
        accept(lab, Verb::Delete, "deleted", json!({})).await;
        accept(lab, Verb::Patch, "converted", json!({"type": "ExternalName", "externalName": "example.com"}))
            .await;
        accept(lab, Verb::Patch, "kept", json!({"selector": {"app": "web"}})).await;
        assert_eq!(holders(lab).await, [vec!["kept", "kubernetes"], vec!["kept"]]);
        accept(lab, Verb::Create, "new", spec_with_fixed_ip_and_port(2)).await;
    });
}

#[test]
fn transaction_mode_finishes_the_pending_work_of_the_controller() {
    let directory = tempfile::tempdir().unwrap();
    with_lab(directory.path(), Allocation::Reconcile, async |lab| {
        accept(lab, Verb::Create, "deleted", spec_with_fixed_ip_and_port(2)).await;
        accept(lab, Verb::Create, "kept", spec_with_fixed_ip_and_port(3)).await;
        let controller = crate::start_leader(lab.client.clone());
        wait_until_consistent(&lab.client).await;
        controller.abort();
    });
    with_lab(directory.path(), Allocation::Reconcile, async |lab| {
        accept(lab, Verb::Delete, "deleted", json!({})).await;
        let spec = json!({
            "type": "LoadBalancer", "externalTrafficPolicy": "Local", "ipFamilyPolicy": "PreferDualStack",
            "ports": [{"port": 80}],
        });
        accept(lab, Verb::Create, "pending", spec).await;
        assert_eq!(holders(lab).await[1], ["deleted", "kept"]);
    });
    with_lab(directory.path(), Allocation::Transaction, async |lab| {
        assert_eq!(holders(lab).await, [["kept", "kubernetes", "pending"], ["kept", "pending", "pending"]]);
        let spec = &lab.call_ok("GET", &format!("{SERVICES}/pending"), &Value::Null).await["spec"];
        assert!(spec["clusterIP"].is_string() && spec["healthCheckNodePort"].is_number(), "{spec}");
        accept(lab, Verb::Patch, "pending", json!({"selector": {"app": "web"}})).await;
        accept(lab, Verb::Create, "new", spec_with_fixed_ip_and_port(2)).await;
    });
}
