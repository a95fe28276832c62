//! Tests the shutdown of a set of controllers.

use std::time::Duration;

use http::Method;
use service_controller::controller::ControllerId;
use service_controller_manager::controllers::Settings;
use tokio::time::{Instant, sleep, timeout};

use crate::server::{Reply, Request, Server, empty_list, hang, list, respond};
use crate::setup::{Running, candidate, service, settings};

/// Replies as a server that has one Service and no slices. Writes and watches get no response.
fn serve_lists(request: &Request) -> Reply {
    match request.last_segment() {
        _ if request.is_write() || request.is_watch() => hang(),
        "services" => list(5, &[service()]),
        _ => empty_list(5),
    }
}

fn start_with_election(server: &Server) -> Running {
    let settings = Settings { leader_election: Some(candidate()), ..settings(&[ControllerId::Slices]) };
    Running::start(server.client(), settings)
}

async fn assert_stops_quickly(running: Running) {
    let start = Instant::now();
    timeout(Duration::from_mins(5), running.stop()).await.expect("the shutdown timed out");
    assert!(start.elapsed() < Duration::from_secs(5), "the shutdown took {:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn an_unresponsive_server_does_not_delay_shutdown() {
    let server = Server::new(serve_lists);
    let running = Running::start(server.client(), settings(&[ControllerId::Slices]));
    assert!(server.receives(1, |request| request.method == Method::POST).await);
    assert_stops_quickly(running).await;
}

#[tokio::test(start_paused = true)]
async fn an_election_without_responses_is_retried_until_shutdown() {
    let server = Server::new(|_| hang());
    let running = start_with_election(&server);
    sleep(Duration::from_secs(40)).await;
    assert!(server.requests(|_| true).len() >= 3, "an attempt that gets no response is retried");
    assert_stops_quickly(running).await;
}

/// A Lease that this replica holds, as the API server returns it.
const HELD_LEASE: &str = r#"{"metadata":{"name":"lock","namespace":"kube-system","resourceVersion":"7"},"spec":{"holderIdentity":"me","leaseDurationSeconds":15}}"#;
const CONFLICT: &str = r#"{"kind":"Status","status":"Failure","reason":"Conflict","code":409,"message":"the object has been modified"}"#;

#[tokio::test(start_paused = true)]
async fn the_leader_keeps_running_after_another_client_edits_its_lease() {
    let is_for_lease = |request: &Request| request.uri.path().contains("/leases/");
    let mut is_acquired = false;
    let server = Server::new(move |request| {
        if !is_for_lease(request) {
            return serve_lists(request);
        }
        // The first write acquires the Lease. Later writes conflict with another client's edit.
        if request.is_write() && is_acquired {
            return respond(409, CONFLICT);
        }
        is_acquired |= request.is_write();
        respond(200, HELD_LEASE)
    });
    let running = start_with_election(&server);
    let keeps_writing = server.receives(3, |request| is_for_lease(request) && request.is_write()).await;
    assert!(keeps_writing && !running.task.is_finished(), "the controller gave up after a conflict");
    running.stop().await;
}
