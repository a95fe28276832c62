//! Tests that an undecodable object is not mistaken for a deleted object. At start-up, the controllers must keep its dependents.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use http::{Method, Request, Response};
use kube::client::Body;
use parking_lot::Mutex;
use serde_json::{Value, json};
use service_controllers::controller::Controller;
use service_controllers::index::Index;
use service_controllers::objects::ObjectKind;
use service_controllers::runtime::{Settings, start};
use tokio_util::sync::CancellationToken;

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
    let writes = Arc::new(Mutex::new(Vec::new()));
    let received = Arc::clone(&writes);
    let server = tower::service_fn(move |request: Request<Body>| {
        let path: Vec<&str> = request.uri().path().rsplit('/').collect();
        if request.method() != Method::GET {
            received.lock().push(format!("{} {}", request.method(), path[1]));
        }
        let list = json!({"metadata": {"resourceVersion": "5"}, "items": lists[path[0]]});
        let is_watch = request.uri().query().is_some_and(|query| query.contains("watch=true"));
        async move {
            if is_watch {
                std::future::pending::<()>().await;
            }
            Ok::<_, Infallible>(Response::new(Body::from(list.to_string().into_bytes())))
        }
    });
    let controllers = [Controller::Slices, Controller::Endpoints, Controller::Mirrors].into();
    let settings = Settings { controllers, ..Settings::default() };
    let ready = settings.ready.clone();
    let running = start(kube::Client::new(server, "n"), settings, CancellationToken::new());
    tokio::time::timeout(Duration::from_secs(20), running).await.unwrap_err();
    assert!(ready.is_cancelled());
    let mut writes = writes.lock().clone();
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
