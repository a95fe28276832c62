//! Tests that an undecodable object is not mistaken for a deleted object. At start-up, the controllers must keep its dependents.

use std::time::Duration;

use serde_json::{Value, json};
use service_client::objects::ObjectKind;
use service_controller::controller::ControllerId;
use service_endpoints::cache::Index;

use crate::server::{Request, Server, hang, respond};
use crate::setup::{Running, settings};

/// An object named `web` that has only metadata and the given top-level field.
fn object_with(field: &str, value: &Value) -> Value {
    json!({"metadata": {"name": "web", "namespace": "n", "uid": "u", "resourceVersion": "3"}, field: value})
}

/// Starts the controllers against a server with these objects and one mirrored slice. Returns the method and resource of each write.
async fn startup_writes(services: &[Value], endpoints: &[Value]) -> Vec<String> {
    let mut slice = object_with("addressType", &json!("IPv4"));
    slice["metadata"]["labels"] = json!({"kubernetes.io/service-name": "web",
        "endpointslice.kubernetes.io/managed-by": "endpointslicemirroring-controller.k8s.io"});
    let lists = json!({"services": services, "endpoints": endpoints, "endpointslices": [slice], "pods": [], "nodes": []});
    let server = Server::new(move |request| {
        let list = json!({"metadata": {"resourceVersion": "5"}, "items": lists[request.last_segment()]});
        if request.is_watch() { hang() } else { respond(200, list) }
    });
    let settings = settings(&[ControllerId::Slices, ControllerId::Endpoints, ControllerId::Mirrors]);
    let ready = settings.ready.clone();
    let running = Running::start(server.client(), settings);
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert!(ready.is_cancelled() && !running.task.is_finished());
    running.task.abort();
    let describe =
        |write: &Request| format!("{} {}", write.method, write.uri.path().rsplit('/').nth(1).unwrap());
    let mut writes: Vec<String> = server.requests(Request::is_write).iter().map(describe).collect();
    writes.sort();
    writes
}

#[tokio::test(start_paused = true)]
async fn an_undecodable_service_keeps_its_endpoints_and_slices() {
    let endpoints = [object_with("subsets", &json!([]))];
    assert_eq!(startup_writes(&[], &endpoints).await, ["DELETE endpoints", "DELETE endpointslices"]);
    assert_eq!(startup_writes(&[object_with("spec", &json!(7))], &endpoints).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn undecodable_endpoints_keep_their_mirrored_slices() {
    let services = [object_with("spec", &json!({}))];
    assert_eq!(startup_writes(&services, &[]).await, ["DELETE endpointslices"]);
    assert_eq!(startup_writes(&services, &[object_with("subsets", &json!(7))]).await, [""; 0]);
}

#[test]
fn the_undecodable_mark_is_cleared_by_a_deletion_or_a_list_without_the_object() {
    let (mut index, kind, names) =
        (Index::default(), ObjectKind::Services, ["deleted", "unlisted", "listed"]);
    let marked = |index: &Index| names.map(|name| index.is_undecodable(kind, &"n".into(), &name.into()));
    for name in names {
        index.mark_undecodable(kind, "n", name);
    }
    index.clear_undecodable(kind, "n", "deleted");
    index.list_begins(kind);
    assert_eq!(marked(&index), [false, true, true]);
    index.mark_undecodable(kind, "n", "listed");
    assert_eq!(index.list_ends(kind), []);
    assert_eq!(marked(&index), [false, false, true]);
}
