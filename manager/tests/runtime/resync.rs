//! Tests the periodic resync, with the clock paused.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use service_controller::controller::ControllerId;
use tokio::time::{Instant, sleep};

use crate::server::{Reply, Request, Server, after, event, hang, list, respond};
use crate::setup::{Running, pod, service, settings, slice};

const SERVICES: usize = 40;
/// The Endpoints objects of the first Services are edited.
const EDITED: usize = 20;

/// One copy of the object for each Service. The copies select the same pod.
fn copies(object: &Value) -> Vec<Value> {
    let copy = |number| {
        let mut copy = object.clone();
        let metadata = object["metadata"].to_string().replace("web", &format!("web{number}"));
        copy["metadata"] = serde_json::from_str(&metadata).unwrap();
        copy
    };
    (0..SERVICES).map(copy).collect()
}

fn endpoints(version: &str, address: &Value) -> Value {
    json!({"metadata": {"name": "web", "namespace": "n", "uid": "e", "resourceVersion": version,
            "labels": {"endpoints.kubernetes.io/managed-by": "endpoint-controller"}},
        "subsets": [{"addresses": [address], "ports": [{"port": 80, "protocol": "TCP"}]}]})
}

fn pod_address() -> Value {
    json!({"ip": "10.1.0.1", "nodeName": "node", "targetRef": {"kind": "Pod", "namespace": "n", "name": "web", "uid": "p"}})
}

fn reply(request: &Request) -> Reply {
    let resource = request.last_segment();
    if request.is_write() {
        return respond(
            200,
            json!({"metadata": {"name": resource, "namespace": "n", "uid": "e", "resourceVersion": "9"}}),
        );
    }
    if request.is_watch() {
        if resource != "endpoints" || !request.query().ends_with("resourceVersion=5") {
            return hang();
        }
        let edited = copies(&endpoints("8", &json!({"ip": "192.0.2.1"})));
        let events: String = edited[..EDITED].iter().map(|object| event("MODIFIED", object)).collect();
        return after(sleep(Duration::from_secs(5)), respond(200, events));
    }
    let items = match resource {
        "services" => copies(&service()),
        "endpointslices" => copies(&slice(true)),
        "endpoints" => copies(&endpoints("4", &pod_address())),
        "pods" => vec![pod(true)],
        _ => vec![json!({"metadata": {"name": "node", "resourceVersion": "1"}})],
    };
    list(if request.is_version_check() { 9 } else { 5 }, &items)
}

#[tokio::test(start_paused = true)]
async fn edited_endpoints_are_repaired_within_a_day_and_nothing_else_is_written() {
    let (server, start) = (Server::new(reply), Instant::now());
    let controllers = [ControllerId::Slices, ControllerId::Endpoints, ControllerId::Mirrors];
    let _running = Running::start(server.client(), settings(&controllers));
    sleep(Duration::from_hours(24)).await;

    let writes = server.requests(Request::is_write);
    let mut paths: Vec<&str> = writes.iter().map(|write| write.uri.path()).collect();
    let mut expected: Vec<String> =
        (0..EDITED).map(|number| format!("/api/v1/namespaces/n/endpoints/web{number}")).collect();
    paths.sort_unstable();
    expected.sort_unstable();
    assert_eq!(paths, expected);
    for write in &writes {
        assert_eq!(write.body["subsets"][0]["addresses"], json!([pod_address()]));
    }
    let hours: BTreeSet<u64> = writes.iter().map(|write| (write.time - start).as_secs() / 3600).collect();
    assert!(
        hours.len() >= 6 && hours.first() >= Some(&12),
        "the repairs should be spread over the second half of the day: {hours:?}"
    );
}
