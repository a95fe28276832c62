//! Tests the order in which the kinds are listed at start-up. If pods were listed before Nodes, a pod could become an endpoint although its
//! Node has been deleted.

use std::time::Duration;

use rstest::rstest;
use service_controller::controller::ControllerId;
use tokio::time::sleep;

use crate::server::{Server, after, empty_list, hang};
use crate::setup::{Running, settings};

const DELAY: Duration = Duration::from_millis(500);

#[rstest]
#[tokio::test(start_paused = true)]
async fn pods_are_listed_after_a_slow_list(
    #[values("nodes", "endpointslices", "endpoints")] slow: &'static str,
) {
    let server = Server::new(move |request| match request.last_segment() {
        _ if request.is_watch() => hang(),
        resource if resource == slow => after(sleep(DELAY), empty_list(5)),
        _ => empty_list(5),
    });
    let settings = settings(&[ControllerId::Slices, ControllerId::Endpoints]);
    let ready = settings.ready.clone();
    let running = Running::start(server.client(), settings);
    ready.cancelled().await;
    running.stop().await;

    let lists = server.requests(|request| !request.is_watch());
    let requested = |resource: &str| lists.iter().find(|list| list.last_segment() == resource).unwrap().time;
    assert!(requested(slow) + DELAY <= requested("pods"), "{lists:?}");
}
