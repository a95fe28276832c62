//! Tests the repair of a deleted slice while the watch of Services lags.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use http::{Method, Request, Response};
use kube::client::Body;
use rstest::rstest;
use serde_json::{Value, json};
use service_controllers::controller::Controller;
use service_controllers::runtime::{Settings, start};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tower::service_fn;

use crate::standby::{pod, service, slice};

/// What happens when the controller looks the Service up.
#[derive(Clone, Copy, PartialEq)]
enum Lookup {
    Deleted,
    Found,
    Fails,
    Hangs,
}

async fn deletion(mut object: Value, delay: Duration) -> (u16, Value) {
    sleep(delay).await;
    object["metadata"]["resourceVersion"] = json!("8");
    (200, json!({"type": "DELETED", "object": object}))
}

async fn read(resource: &str, query: &str, lookup: Lookup) -> (u16, Value) {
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
        ("services", Lookup::Fails) if is_lookup => return (500, json!({})),
        ("services", Lookup::Hangs) if is_lookup => pending().await,
        ("services", Lookup::Found) if is_lookup => vec![service()],
        ("services", _) if !is_lookup => vec![service()],
        ("endpointslices", _) => vec![slice(true)],
        ("pods", _) => vec![pod(true)],
        ("nodes", _) => vec![json!({"metadata": {"name": "node", "resourceVersion": "1"}})],
        _ => Vec::new(),
    };
    let version = if query == "limit=1" { "8" } else { "5" };
    (200, json!({"metadata": {"resourceVersion": version}, "items": items}))
}

#[rstest]
#[tokio::test(start_paused = true)]
async fn a_slice_is_recreated_unless_the_api_server_says_that_its_service_is_gone(
    #[values(Lookup::Deleted, Lookup::Found, Lookup::Fails, Lookup::Hangs)] lookup: Lookup,
) {
    let created = CancellationToken::new();
    let on_create = created.clone();
    let server = service_fn(move |request: Request<Body>| {
        let on_create = on_create.clone();
        let (request, _) = request.into_parts();
        async move {
            let resource = request.uri.path().rsplit('/').next().unwrap();
            if request.method == Method::POST && resource == "endpointslices" {
                on_create.cancel();
            }
            let (code, body) = read(resource, request.uri.query().unwrap_or_default(), lookup).await;
            let body = Body::from(format!("{body}\n").into_bytes());
            Ok::<_, Infallible>(Response::builder().status(code).body(body).unwrap())
        }
    });
    let settings =
        Settings { controllers: [Controller::Slices].into(), leader_election: None, ..Settings::default() };
    let running =
        tokio::spawn(start(kube::Client::new(server, "default"), settings, CancellationToken::new()));

    let is_recreated = timeout(Duration::from_secs(3), created.cancelled()).await.is_ok();
    assert_eq!(is_recreated, lookup != Lookup::Deleted);
    running.abort();
}
