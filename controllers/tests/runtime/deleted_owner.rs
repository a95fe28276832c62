//! Tests the repair of deleted slices while the watch of Services lags.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use http::{Method, Request, Response};
use kube::client::Body;
use rstest::rstest;
use serde_json::{Value, json};
use service_controllers::controller::Controller;
use service_controllers::runtime::{Settings, start};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tower::service_fn;

use crate::standby::{pod, service, slice};

/// Several times the number of workers.
const SERVICES: usize = 40;

/// What happens when the controller looks the Service up.
#[derive(Clone, Copy, PartialEq)]
enum Lookup {
    Deleted,
    Found,
    Fails,
    Hangs,
}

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

async fn deletion(mut object: Value, delay: Duration) -> (u16, String) {
    sleep(delay).await;
    object["metadata"]["resourceVersion"] = json!("8");
    let events: Vec<String> =
        copies(&object).iter().map(|copy| json!({"type": "DELETED", "object": copy}).to_string()).collect();
    (200, events.join("\n"))
}

async fn read(resource: &str, query: &str, lookup: Lookup) -> (u16, String) {
    if query.contains("watch=true") {
        let is_first = query.ends_with("resourceVersion=5");
        return match resource {
            "endpointslices" if is_first => deletion(slice(true), Duration::from_secs(1)).await,
            "services" if is_first && lookup == Lookup::Deleted => {
                deletion(service(), Duration::from_millis(1900)).await
            }
            _ => pending().await,
        };
    }
    let is_lookup = query.contains("fieldSelector=metadata.name");
    let items = match (resource, lookup) {
        ("services", Lookup::Fails) if is_lookup => return (500, "{}".to_owned()),
        ("services", Lookup::Hangs) if is_lookup => pending().await,
        ("services", Lookup::Found) if is_lookup => vec![service()],
        ("services", _) if !is_lookup => copies(&service()),
        ("endpointslices", _) => copies(&slice(true)),
        ("pods", _) => vec![pod(true)],
        ("nodes", _) => vec![json!({"metadata": {"name": "node", "resourceVersion": "1"}})],
        _ => Vec::new(),
    };
    let version = if query == "limit=1" { "8" } else { "5" };
    (200, json!({"metadata": {"resourceVersion": version}, "items": items}).to_string())
}

#[rstest]
#[tokio::test(start_paused = true)]
async fn slices_are_recreated_within_a_second_unless_the_api_server_says_that_their_services_are_gone(
    #[values(Lookup::Deleted, Lookup::Found, Lookup::Fails, Lookup::Hangs)] lookup: Lookup,
) {
    let created = Arc::new(AtomicUsize::new(0));
    let on_create = Arc::clone(&created);
    let server = service_fn(move |request: Request<Body>| {
        let on_create = Arc::clone(&on_create);
        let (request, _) = request.into_parts();
        async move {
            let resource = request.uri.path().rsplit('/').next().unwrap();
            let (code, body) = if request.method == Method::POST && resource == "endpointslices" {
                let name = format!("new-{}", on_create.fetch_add(1, Ordering::Relaxed));
                let metadata = json!({"name": name, "namespace": "n", "uid": name, "resourceVersion": "9"});
                (201, json!({"metadata": metadata}).to_string())
            } else {
                read(resource, request.uri.query().unwrap_or_default(), lookup).await
            };
            let body = Body::from(format!("{body}\n").into_bytes());
            Ok::<_, Infallible>(Response::builder().status(code).body(body).unwrap())
        }
    });
    let settings =
        Settings { controllers: [Controller::Slices].into(), leader_election: None, ..Settings::default() };
    let running =
        tokio::spawn(start(kube::Client::new(server, "default"), settings, CancellationToken::new()));

    let (seconds, expected) = if lookup == Lookup::Deleted { (3, 0) } else { (2, SERVICES) };
    sleep(Duration::from_secs(seconds)).await;
    assert_eq!(created.load(Ordering::Relaxed), expected);
    running.abort();
}
