//! Tests the shutdown of a set of controllers.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use http::{Method, Request, Response};
use kube::client::Body;
use service_controllers::controller::Controller;
use service_controllers::lease::Candidate;
use service_controllers::runtime::{Settings, start};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tower::service_fn;

/// Returns the response body of a server that has one Service and no slices. Writes and watches get no response.
fn respond(request: &Request<Body>) -> Option<String> {
    if request.method() != Method::GET || request.uri().query().is_some_and(|q| q.contains("watch=true")) {
        return None;
    }
    let items = if request.uri().path().ends_with("/services") {
        r#"{"metadata":{"name":"web","namespace":"n","uid":"u","resourceVersion":"3"},"spec":{"type":"ClusterIP","clusterIP":"10.96.0.9","ipFamilies":["IPv4"],"selector":{"app":"web"},"ports":[{"port":80}]}}"#
    } else {
        ""
    };
    Some(format!(r#"{{"metadata":{{"resourceVersion":"5"}},"items":[{items}]}}"#))
}

#[tokio::test(start_paused = true)]
async fn an_unresponsive_server_does_not_delay_shutdown() {
    let (write_sender, mut write_receiver) = mpsc::unbounded_channel();
    let service = service_fn(move |request: Request<Body>| {
        let write_sender = write_sender.clone();
        async move {
            if request.method() == Method::POST {
                write_sender.send(()).unwrap();
            }
            match respond(&request) {
                Some(body) => Ok::<_, Infallible>(Response::new(Body::from(body.into_bytes()))),
                None => std::future::pending().await,
            }
        }
    });
    let shutdown = CancellationToken::new();
    let settings = Settings { controllers: [Controller::Slices].into(), ..Settings::default() };
    let controllers = tokio::spawn(start(kube::Client::new(service, "default"), settings, shutdown.clone()));
    write_receiver.recv().await.unwrap();
    let shutdown_start = tokio::time::Instant::now();
    shutdown.cancel();
    controllers.await.unwrap().unwrap();
    assert!(
        shutdown_start.elapsed() < Duration::from_secs(5),
        "the shutdown took {:?}",
        shutdown_start.elapsed()
    );
}

fn settings_with_election() -> Settings {
    let candidate = Candidate {
        namespace: "kube-system".into(),
        name: "lease".into(),
        identity: "me".into(),
        duration: Duration::from_secs(15),
        renew_deadline: Duration::from_secs(10),
        retry_period: Duration::from_secs(2),
    };
    Settings {
        controllers: [Controller::Slices].into(),
        leader_election: Some(candidate),
        ..Settings::default()
    }
}

#[tokio::test(start_paused = true)]
async fn an_election_without_responses_is_retried_until_shutdown() {
    let tries = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&tries);
    let service = service_fn(move |_: Request<Body>| {
        counter.fetch_add(1, Ordering::Relaxed);
        std::future::pending::<Result<Response<Body>, Infallible>>()
    });
    let shutdown = CancellationToken::new();
    let controllers = tokio::spawn(start(
        kube::Client::new(service, "default"),
        settings_with_election(),
        shutdown.clone(),
    ));
    tokio::time::sleep(Duration::from_secs(40)).await;
    assert!(tries.load(Ordering::Relaxed) >= 3, "an attempt that gets no response is retried");
    let shutdown_start = tokio::time::Instant::now();
    shutdown.cancel();
    let ended = tokio::time::timeout(Duration::from_mins(5), controllers).await;
    ended.expect("the shutdown timed out").unwrap().unwrap();
    assert!(
        shutdown_start.elapsed() < Duration::from_secs(5),
        "the shutdown took {:?}",
        shutdown_start.elapsed()
    );
}

/// A Lease that this replica holds, as the API server returns it.
const HELD_LEASE: &str = r#"{"metadata":{"name":"lease","namespace":"kube-system","resourceVersion":"7"},"spec":{"holderIdentity":"me","leaseDurationSeconds":15}}"#;
const CONFLICT: &str = r#"{"kind":"Status","status":"Failure","reason":"Conflict","code":409,"message":"the object has been modified"}"#;

#[tokio::test(start_paused = true)]
async fn the_leader_keeps_running_after_another_client_edits_its_lease() {
    let tries = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&tries);
    let (write_sender, mut writes) = mpsc::unbounded_channel();
    let service = service_fn(move |request: Request<Body>| {
        let (write_sender, counter) = (write_sender.clone(), Arc::clone(&counter));
        async move {
            let is_lease_request = request.uri().path().contains("/leases/");
            let (code, body) = if is_lease_request && request.method() != Method::GET {
                // The first write acquires the Lease. Later writes conflict with another client's edit.
                let earlier_writes = counter.fetch_add(1, Ordering::Relaxed);
                let _ = write_sender.send(());
                if earlier_writes == 0 { (200, HELD_LEASE.to_owned()) } else { (409, CONFLICT.to_owned()) }
            } else if is_lease_request {
                (200, HELD_LEASE.to_owned())
            } else if let Some(body) = respond(&request) {
                (200, body)
            } else {
                std::future::pending().await
            };
            Ok::<_, Infallible>(Response::builder().status(code).body(Body::from(body.into_bytes())).unwrap())
        }
    });
    let shutdown = CancellationToken::new();
    let controllers = tokio::spawn(start(
        kube::Client::new(service, "default"),
        settings_with_election(),
        shutdown.clone(),
    ));
    for _ in 0..3 {
        writes.recv().await.expect("the controller gave up after a conflict");
    }
    assert!(!controllers.is_finished(), "the controller gave up after a conflict");
    shutdown.cancel();
    controllers.await.unwrap().unwrap();
}
