//! Tests the repair of deleted slices while the watch of Services lags.

use std::time::Duration;

use http::Method;
use rstest::rstest;
use serde_json::{Value, json};
use service_controller::controller::ControllerId;
use tokio::time::sleep;

use crate::server::{Reply, Request, Server, after, event, hang, list, respond};
use crate::setup::{Running, pod, service, settings, slice};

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

fn deletion(mut object: Value, delay: Duration) -> Reply {
    object["metadata"]["resourceVersion"] = json!("8");
    let events: String = copies(&object).iter().map(|copy| event("DELETED", copy)).collect();
    after(sleep(delay), respond(200, events))
}

fn read(request: &Request, lookup: Lookup) -> Reply {
    let (resource, query) = (request.last_segment(), request.query());
    if request.is_watch() {
        let is_first = query.ends_with("resourceVersion=5");
        return match resource {
            "endpointslices" if is_first => deletion(slice(true), Duration::from_secs(1)),
            "services" if is_first && lookup == Lookup::Deleted => {
                deletion(service(), Duration::from_millis(1900))
            }
            _ => hang(),
        };
    }
    let is_lookup = query.contains("fieldSelector=metadata.name");
    let items = match (resource, lookup) {
        ("services", Lookup::Fails) if is_lookup => return respond(500, "{}"),
        ("services", Lookup::Hangs) if is_lookup => return hang(),
        ("services", Lookup::Found) if is_lookup => vec![service()],
        ("services", _) if !is_lookup => copies(&service()),
        ("endpointslices", _) => copies(&slice(true)),
        ("pods", _) => vec![pod(true)],
        ("nodes", _) => vec![json!({"metadata": {"name": "node", "resourceVersion": "1"}})],
        _ => Vec::new(),
    };
    list(if request.is_version_check() { 8 } else { 5 }, &items)
}

fn creates_slice(request: &Request) -> bool {
    request.method == Method::POST && request.last_segment() == "endpointslices"
}

#[rstest]
#[tokio::test(start_paused = true)]
async fn slices_are_recreated_within_a_second_unless_the_api_server_says_that_their_services_are_gone(
    #[values(Lookup::Deleted, Lookup::Found, Lookup::Fails, Lookup::Hangs)] lookup: Lookup,
) {
    let mut names = (0..usize::MAX).map(|number| format!("new-{number}"));
    let server = Server::new(move |request| {
        if !creates_slice(request) {
            return read(request, lookup);
        }
        let name = names.next().unwrap();
        respond(
            201,
            json!({"metadata": {"name": name, "namespace": "n", "uid": name, "resourceVersion": "9"}}),
        )
    });
    let _running = Running::start(server.client(), settings(&[ControllerId::Slices]));

    let (seconds, expected) = if lookup == Lookup::Deleted { (3, 0) } else { (2, SERVICES) };
    sleep(Duration::from_secs(seconds)).await;
    assert_eq!(server.requests(creates_slice).len(), expected);
}
