//! Tests the allocation controller when it can write IPAddresses, but its patches of a Service fail.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use http::{Method, Request, Response};
use k8s_openapi::api::core::v1::Service;
use kube::api::{DeleteParams, PostParams};
use kube::client::Body;
use kube::{Api, Client, ResourceExt as _};
use rstest::rstest;
use serde_json::json;
use service_lab_apiserver::server::Portless;
use tokio::time::sleep;
use tower::ServiceExt as _;

use crate::stored::{Stored, wait_until_consistent};
use crate::{client, lab, service, start_leader};

/// Patches succeed after this many failures. Without this limit, a controller that retries without a delay would hang the test, because
/// Tokio's paused clock advances only while all tasks are idle.
const MAX_FAILURES: usize = 200;

/// Returns a client whose patches of Services fail with this status code, and a counter of those patches.
fn failing_patches(lab: &Portless, code: u16) -> (Client, Arc<AtomicUsize>) {
    let patches = Arc::new(AtomicUsize::new(0));
    let (router, counter) = (crate::unauthenticated_router(lab), Arc::clone(&patches));
    let server = tower::service_fn(move |request: Request<Body>| {
        let is_patch = request.method() == Method::PATCH && request.uri().path().contains("/services/");
        let fails = is_patch && counter.fetch_add(1, Ordering::Relaxed) < MAX_FAILURES;
        let router = router.clone();
        async move {
            if fails {
                let status =
                    json!({"kind": "Status", "status": "Failure", "code": code, "message": "denied"});
                return Ok(Response::builder().status(code).body(status.to_string().into()).unwrap());
            }
            router.oneshot(request).await
        }
    });
    (Client::new(server, "default"), patches)
}

async fn create_web(services: &Api<Service>) {
    services
        .create(&PostParams::default(), &service("web", &json!({"ports": [{"port": 80}]})))
        .await
        .unwrap();
}

/// The UIDs of the IPAddresses that belong to a Service named `web`.
fn addresses_of_web(stored: &Stored) -> Vec<String> {
    let addresses = stored.addresses.iter().filter(|address| address.spec.parent_ref.name == "web");
    addresses.map(|address| address.uid().unwrap()).collect()
}

/// The controller *reclaims* an IPAddress: it patches the IPAddress to keep the address for the Service. The resulting watch event must
/// not trigger an immediate retry of the failed Service patch.
#[rstest]
#[case::server_error(500)]
#[case::admission_policy(422)]
#[case::restored_server(409)]
#[tokio::test(start_paused = true)]
async fn reclaiming_an_ip_address_does_not_end_the_backoff(#[case] code: u16) {
    let lab = lab(&["10.96.0.0/28"], "30000-30009");
    let (failing, patches) = failing_patches(&lab, code);
    let leader = start_leader(failing);
    create_web(&Api::default_namespaced(client(&lab))).await;

    sleep(Duration::from_secs(20)).await;
    let patches = patches.load(Ordering::Relaxed);
    assert!((2..=25).contains(&patches), "expected about one retry a second, but got {patches}");
    leader.abort();
}

#[tokio::test(start_paused = true)]
async fn the_address_of_a_deleted_service_is_released_while_patches_of_the_recreated_service_fail() {
    let lab = lab(&["10.96.0.0/28"], "30000-30009");
    let services: Api<Service> = Api::default_namespaced(client(&lab));
    let leader = start_leader(client(&lab));
    create_web(&services).await;
    let old = addresses_of_web(&wait_until_consistent(&client(&lab)).await);
    leader.abort();
    services.delete("web", &DeleteParams::default()).await.unwrap();
    create_web(&services).await;
    assert_eq!(addresses_of_web(&Stored::read(&client(&lab)).await), old);

    let (failing, patches) = failing_patches(&lab, 500);
    let leader = start_leader(failing);
    sleep(Duration::from_secs(5)).await;
    let remaining = addresses_of_web(&Stored::read(&client(&lab)).await);
    assert!((1..MAX_FAILURES).contains(&patches.load(Ordering::Relaxed)));
    assert!(!remaining.contains(&old[0]), "{remaining:?}");
    leader.abort();
}
