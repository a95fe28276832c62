//! Tests cases in which the API server rejects an address or port that the allocation controller chose. Also tests that the controller
//! emits an Event if it is unclear which port should get a reserved node port.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use http::{Method, Request, Response};
use k8s_openapi::api::core::v1::{Event, Service};
use k8s_openapi::api::networking::v1::ServiceCIDR;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::client::Body;
use kube::{Api, Client};
use rstest::rstest;
use serde_json::{Value, json};
use service_api::crds::ServicePool;
use service_lab_apiserver::server::Portless;
use tokio::time::sleep;
use tower::ServiceExt as _;

use crate::stored::{Stored, wait_until_consistent};
use crate::{client, lab, service, start_leader};

/// Creates a pool for all Services, with the node ports from 30000 to `last_port`.
async fn create_pool(client: &Client, last_port: u16, mut spec: Value) {
    spec["serviceSelector"] = json!({});
    spec["nodePorts"] = json!([{"firstPort": 30000, "lastPort": last_port}]);
    let pool = serde_json::from_value(json!({"metadata": {"name": "gold"}, "spec": spec})).unwrap();
    Api::<ServicePool>::all(client.clone()).create(&PostParams::default(), &pool).await.unwrap();
}

fn services(client: &Client) -> Api<Service> {
    Api::default_namespaced(client.clone())
}

async fn create(client: &Client, name: &str, ports: Value) {
    let service = service(name, &json!({"type": "NodePort", "ports": ports}));
    services(client).create(&PostParams::default(), &service).await.unwrap();
}

/// Returns the first node port of the Service `web`, once every Service is fully allocated and no IPAddress or NodePort object has leaked.
async fn settled_node_port(client: &Client) -> i32 {
    wait_until_consistent(client).await;
    services(client).get("web").await.unwrap().spec.unwrap().ports.unwrap()[0].node_port.unwrap()
}

async fn assert_warning(client: &Client, reason: &str, text: &str) {
    sleep(Duration::from_secs(1)).await;
    let events = Api::<Event>::all(client.clone()).list(&ListParams::default()).await.unwrap().items;
    let is_expected = |event: &Event| {
        event.type_.as_deref() == Some("Warning")
            && event.reason.as_deref() == Some(reason)
            && event.message.as_ref().is_some_and(|message| message.contains(text))
    };
    assert!(events.iter().any(is_expected), "{events:#?}");
}

/// Returns a client whose patches of Services are denied if `denies` returns true for the body of the patch.
fn with_admission(lab: &Portless, denies: impl Fn(&Value) -> bool + Clone + Send + 'static) -> Client {
    let router = crate::unauthenticated_router(lab);
    let server = tower::service_fn(move |request: Request<Body>| {
        let (router, denies) = (router.clone(), denies.clone());
        async move {
            let (parts, body) = request.into_parts();
            let body = body.collect_bytes().await.unwrap();
            let is_patch = parts.method == Method::PATCH && parts.uri.path().contains("/services/");
            if is_patch && denies(&serde_json::from_slice(&body).unwrap()) {
                let status = json!({"kind": "Status", "status": "Failure", "code": 403, "message": "denied by policy"});
                return Ok(Response::builder().status(403).body(status.to_string().into()).unwrap());
            }
            router.oneshot(Request::from_parts(parts, Body::from(body))).await
        }
    });
    Client::new(server, "default")
}

#[rstest]
#[case::another_port_of_the_pool(30005, 30005..=30005)]
#[case::the_fallback(30004, 30005..=30009)]
#[tokio::test(start_paused = true)]
async fn the_controller_chooses_another_port_after_a_rejection_for_a_cool_down(
    #[case] last_port: u16,
    #[case] expected: std::ops::RangeInclusive<i32>,
) {
    let lab = lab(&["10.96.0.0/24"], "30000-30009");
    let client = client(&lab);
    create_pool(&client, last_port, json!({"coolDownSeconds": 600})).await;
    let ports =
        (30000..30005).map(|port| json!({"name": format!("p{port}"), "port": port, "nodePort": port}));
    create(&client, "old", ports.collect()).await;
    services(&client).delete("old", &DeleteParams::default()).await.unwrap();

    let leader = start_leader(client.clone());
    create(&client, "web", json!([{"port": 80}])).await;
    assert!(expected.contains(&settled_node_port(&client).await));
    // The warning is certain only if the pool has no usable port. Otherwise the controller may choose the usable port at the first attempt.
    if last_port == 30004 {
        assert_warning(&client, "AllocationRejected", "is cooling down").await;
    }
    leader.abort();
}

#[tokio::test(start_paused = true)]
async fn the_controller_falls_back_if_a_denial_names_no_address_or_port() {
    let lab = lab(&["10.96.0.0/24"], "30000-30009");
    let client = client(&lab);
    create_pool(&client, 30000, json!({})).await;
    let leader = start_leader(with_admission(&lab, |patch| patch["spec"]["ports"][0]["nodePort"] == 30000));
    create(&client, "web", json!([{"port": 80}])).await;

    assert_ne!(settled_node_port(&client).await, 30000);
    assert_warning(&client, "AllocationRejected", "denied by policy").await;
    leader.abort();
}

#[tokio::test(start_paused = true)]
async fn the_controller_backs_off_and_keeps_its_chosen_port_if_every_patch_is_denied() {
    let lab = lab(&["10.96.0.0/24"], "30000-30009");
    let client = client(&lab);
    create_pool(&client, 30000, json!({})).await;
    let (allows_patches, attempts) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
    let (is_allowed, counter) = (Arc::clone(&allows_patches), Arc::clone(&attempts));
    let leader = start_leader(with_admission(&lab, move |patch| {
        counter.fetch_add(usize::from(patch["spec"].is_object()), Ordering::Relaxed);
        !is_allowed.load(Ordering::Relaxed)
    }));
    create(&client, "web", json!([{"port": 80}])).await;

    sleep(Duration::from_mins(1)).await;
    let attempts = attempts.load(Ordering::Relaxed);
    assert!((2..=10).contains(&attempts), "{attempts} attempts in a minute");
    assert_eq!(Stored::read(&client).await.ports.len(), 1);
    assert_warning(&client, "AllocationRejected", "denied by policy").await;

    allows_patches.store(true, Ordering::Relaxed);
    assert_eq!(settled_node_port(&client).await, 30000);
    leader.abort();
}

#[tokio::test(start_paused = true)]
async fn a_reserved_node_port_that_is_assigned_by_position_gets_a_warning() {
    let lab = lab(&["10.96.0.0/24"], "30000-30009");
    let client = client(&lab);
    let reservations = json!([{"namespace": "default", "name": "web", "nodePort": 30003}]);
    create_pool(&client, 30005, json!({"reservations": reservations})).await;
    let leader = start_leader(client.clone());
    create(&client, "web", json!([{"name": "a", "port": 80}, {"name": "b", "port": 81}])).await;

    assert_eq!(settled_node_port(&client).await, 30003);
    assert_warning(&client, "AmbiguousReservation", "port a got the reserved node port 30003").await;
    leader.abort();
}

#[tokio::test(start_paused = true)]
async fn ties_that_match_no_port_get_one_warning() {
    let lab = lab(&["10.96.0.0/24"], "30000-30009");
    let client = client(&lab);
    let reservations = json!([{"namespace": "default", "name": "web", "nodePort": 30003}]);
    create_pool(&client, 30005, json!({"reservations": reservations})).await;
    let ties =
        json!({"metadata": {"annotations": {"service-control-plane.io/reserved-ports": "30003=https"}}});
    let pools = Api::<ServicePool>::all(client.clone());
    pools.patch("gold", &PatchParams::default(), &Patch::Merge(ties)).await.unwrap();
    let leader = start_leader(client.clone());
    create(&client, "web", json!([{"name": "websecure", "port": 443}])).await;

    assert_ne!(settled_node_port(&client).await, 30003);
    let mismatch = r#"30003 is for port https, and the Service's ports are "websecure" (443)"#;
    assert_warning(&client, "ReservationUnused", mismatch).await;
    assert_eq!(messages_after(&client, Duration::from_mins(1)).await.len(), 1);
    leader.abort();
}

/// The messages of all Events after `wait`, oldest first.
async fn messages_after(client: &Client, wait: Duration) -> Vec<String> {
    sleep(wait).await;
    let events = Api::<Event>::all(client.clone()).list(&ListParams::default()).await.unwrap().items;
    events.into_iter().filter_map(|event| event.message).collect()
}

#[tokio::test(start_paused = true)]
async fn a_lasting_rejection_is_one_event_although_its_message_varies() {
    let lab = lab(&["10.96.0.0/24"], "30000-30009");
    let client = client(&lab);
    create_pool(&client, 30001, json!({"coolDownSeconds": 3600, "fallback": "Forbidden"})).await;
    for (name, port) in [("first", 30000), ("second", 30001)] {
        create(&client, name, json!([{"port": 80, "nodePort": port}])).await;
        services(&client).delete(name, &DeleteParams::default()).await.unwrap();
    }
    let leader = start_leader(client.clone());
    create(&client, "web", json!([{"port": 80}])).await;

    let messages = messages_after(&client, Duration::from_mins(2)).await;
    std::assert_matches!(&messages[..], [only] if only.contains("is cooling down"));
    leader.abort();
}

#[tokio::test(start_paused = true)]
async fn a_pending_service_gets_a_new_event_when_another_family_is_full() {
    let lab = lab(&["10.96.0.0/29", "fd00::/125"], "30000-30009");
    let client = client(&lab);
    let leader = start_leader(client.clone());
    let fillers = ["IPv4"; 5].into_iter().chain(["IPv6"; 7]);
    for (number, family) in fillers.enumerate() {
        let filler =
            service(&format!("filler-{number}"), &json!({"ipFamilies": [family], "ports": [{"port": 80}]}));
        services(&client).create(&PostParams::default(), &filler).await.unwrap();
    }
    wait_until_consistent(&client).await;
    let web = service("web", &json!({"ipFamilyPolicy": "RequireDualStack", "ports": [{"port": 80}]}));
    services(&client).create(&PostParams::default(), &web).await.unwrap();
    assert_eq!(messages_after(&client, Duration::from_mins(1)).await.len(), 1);

    let cidr = json!({"metadata": {"name": "extra"}, "spec": {"cidrs": ["10.97.0.0/24"]}});
    let cidr: ServiceCIDR = serde_json::from_value(cidr).unwrap();
    Api::all(client.clone()).create(&PostParams::default(), &cidr).await.unwrap();
    let messages = messages_after(&client, Duration::from_mins(1)).await;
    std::assert_matches!(&messages[..], [_, new] if new.contains("fd00::/125"));
    assert_eq!(messages_after(&client, Duration::from_mins(30)).await[2..], messages[1..]);
    leader.abort();
}
