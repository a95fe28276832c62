//! Tests a Service that requests a specific address and node port. No other Service uses them, but their IPAddress and NodePort objects
//! still name another Service as the owner.

use std::sync::Arc;
use std::time::Duration;

use http::{Method, Request};
use k8s_openapi::api::core::v1::{Event, Service};
use kube::api::{DeleteParams, ListParams, PostParams};
use kube::client::Body;
use kube::{Api, Client, ResourceExt as _};
use rstest::rstest;
use serde_json::{Value, json};
use service_lab_apiserver::server::Portless;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tower::ServiceExt as _;

use crate::stored::{Stored, wait_until_consistent};
use crate::{client, lab, service, start_leader};

/// A duration that is shorter than any of the controller's retry timers. The clock is paused, so time passes only while every task waits.
const SHORTER_THAN_A_RETRY: Duration = Duration::from_millis(500);

/// Returns a client and a semaphore. The client's requests with this HTTP method wait until the semaphore is closed.
fn gated_client(lab: &Portless, method: Method) -> (Client, Arc<Semaphore>) {
    let gate = Arc::new(Semaphore::new(0));
    let (router, held) = (crate::unauthenticated_router(lab), Arc::clone(&gate));
    let server = tower::service_fn(move |request: Request<Body>| {
        let (router, held, is_held) = (router.clone(), Arc::clone(&held), request.method() == method);
        async move {
            if is_held {
                held.acquire().await.unwrap_err();
            }
            router.oneshot(request).await
        }
    });
    (Client::new(server, "default"), gate)
}

async fn create(client: &Client, name: &str, spec: &Value) {
    let services: Api<Service> = Api::default_namespaced(client.clone());
    services.create(&PostParams::default(), &service(name, spec)).await.unwrap();
}

fn spec_with_automatic_allocation() -> Value {
    json!({"type": "NodePort", "ports": [{"port": 80}]})
}

/// The cluster IP and the node port whose IPAddress and NodePort objects name this Service.
fn recorded_for(stored: &Stored, name: &str) -> (String, u16) {
    let address = stored.addresses.iter().find(|address| address.spec.parent_ref.name == name).unwrap();
    let port = stored.ports.iter().find(|port| port.spec.parent_ref.name == name).unwrap();
    (address.name_any(), port.name_any().parse().unwrap())
}

/// Creates a Service that requests the address and node port recorded for `holder`, and lets the controller's blocked writes through.
/// Checks that the new Service gets both, and that no Event is emitted.
async fn request_values_of(holder: &str, client: &Client, gate: &Semaphore) {
    sleep(SHORTER_THAN_A_RETRY).await;
    let (address, port) = recorded_for(&Stored::read(client).await, holder);
    let spec = json!({"type": "NodePort", "clusterIP": address, "ports": [{"port": 80, "nodePort": port}]});
    create(client, "requester", &spec).await;
    sleep(Duration::from_millis(100)).await;
    gate.close();

    let stored = timeout(SHORTER_THAN_A_RETRY, wait_until_consistent(client)).await.unwrap();
    assert_eq!(recorded_for(&stored, "requester"), (address, port));
    sleep(Duration::from_secs(15)).await;
    let events = Api::<Event>::all(client.clone()).list(&ListParams::default()).await.unwrap();
    assert_eq!(events.items, []);
}

#[tokio::test(start_paused = true)]
async fn an_explicit_request_wins_over_an_automatic_choice_not_yet_written_to_its_service() {
    let lab = lab(&["10.96.0.0/24"], "30000-30009");
    let (slow, gate) = gated_client(&lab, Method::PATCH);
    let (client, leader) = (client(&lab), start_leader(slow));
    create(&client, "automatic", &spec_with_automatic_allocation()).await;
    request_values_of("automatic", &client, &gate).await;
    leader.abort();
}

#[rstest]
#[case::deleted(false)]
#[case::recreated(true)]
#[tokio::test(start_paused = true)]
async fn a_request_gets_the_values_of_a_deleted_service(#[case] is_recreated: bool) {
    let lab = lab(&["10.96.0.0/24"], "30000-30009");
    let (slow, gate) = gated_client(&lab, Method::DELETE);
    let (client, leader) = (client(&lab), start_leader(slow));
    create(&client, "old", &spec_with_automatic_allocation()).await;
    wait_until_consistent(&client).await;
    Api::<Service>::default_namespaced(client.clone()).delete("old", &DeleteParams::default()).await.unwrap();
    if is_recreated {
        create(&client, "old", &json!({"clusterIP": "None"})).await;
    }
    request_values_of("old", &client, &gate).await;
    leader.abort();
}
