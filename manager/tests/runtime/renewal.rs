//! Tests that the leader keeps its Lease despite API server faults. It must tolerate the same faults as kube-controller-manager.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use http::Method;
use parking_lot::Mutex;
use serde_json::{Value, json};
use service_client::leadership::Leadership;
use service_controller::lease::{Election, TermEnd};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::server::{Reply, Request, Server, after, connection_error, respond, retry_later};
use crate::setup::candidate;

/// The fault that affects one request.
enum Fault {
    None,
    Delay(Duration),
    Status(u16),
    /// The request takes effect, and then its connection breaks.
    LostResponse,
    /// The request takes effect, and a response with this status follows after a delay.
    LateResponse(Duration, u16),
}

/// Handles a request for the `stored` Lease.
async fn serve(stored: Arc<Mutex<Value>>, request: Request, fault: Fault) -> Reply {
    match fault {
        Fault::Status(code) => return retry_later(code, "failed"),
        Fault::Delay(delay) => sleep(delay).await,
        Fault::None | Fault::LostResponse | Fault::LateResponse(..) => {}
    }
    let mut stored = stored.lock();
    if request.method == Method::PUT {
        let mut lease = request.body;
        let version = &mut lease["metadata"]["resourceVersion"];
        if *version != stored["metadata"]["resourceVersion"] {
            return retry_later(409, "conflict");
        }
        *version = (version.as_str().unwrap().parse::<u64>().unwrap() + 1).to_string().into();
        *stored = lease;
    }
    match fault {
        Fault::LostResponse => connection_error("connection reset"),
        Fault::LateResponse(delay, 200) => after(sleep(delay), respond(200, &*stored)),
        Fault::LateResponse(delay, code) => after(sleep(delay), retry_later(code, "failed")),
        _ => respond(200, &*stored),
    }
}

/// Wins the election, and holds the Lease for up to five minutes. For each request after the election, `fault` gets the request's
/// number and the time since the election, and returns the fault to inject.
///
/// Returns how the leadership ended (`None` if it did not), and the HTTP methods of the requests after the election.
async fn hold_lease(
    fault: impl Fn(usize, Duration) -> Fault + Send + Sync + 'static,
) -> (Option<TermEnd>, Vec<Method>) {
    let stored = Arc::new(Mutex::new(json!({"metadata": {"name": "lock", "resourceVersion": "1"}})));
    let (elected, mut number) = (Instant::now(), 0);
    let server = Server::new(move |request| {
        let mut fault_of_request = Fault::None;
        if request.time > elected {
            number += 1;
            fault_of_request = fault(number, elected.elapsed());
        }
        serve(Arc::clone(&stored), request.clone(), fault_of_request).flatten().boxed()
    });
    let mut election = Election::new(&server.client(), candidate(), Leadership::follower(), Arc::default());
    let shutdown = CancellationToken::new();
    assert!(election.win(&shutdown).await);
    let end = timeout(Duration::from_mins(5), election.hold(&shutdown)).await.ok();
    let requests = server.requests(|request| request.time > elected);
    (end, requests.into_iter().map(|request| request.method).collect())
}

#[tokio::test(start_paused = true)]
async fn a_renewal_is_one_request() {
    let (end, methods) = hold_lease(|_, _| Fault::None).await;
    assert_eq!(end, None);
    assert!((149..=150).contains(&methods.len()) && !methods.contains(&Method::GET), "{methods:?}");
}

#[rstest::rstest]
#[case::slow(|_, _| Fault::Delay(Duration::from_millis(4900)))]
#[case::mostly_throttled(|number, _| if number % 8 == 0 { Fault::None } else { Fault::Status(429) })]
#[case::lost_responses(|number, _| if number % 4 == 0 { Fault::LostResponse } else { Fault::None })]
#[case::down_for_9_seconds(|_, time: Duration| if time.as_secs() % 30 < 9 { Fault::Status(500) } else { Fault::None })]
#[tokio::test(start_paused = true)]
async fn the_lease_is_kept(#[case] fault: fn(usize, Duration) -> Fault) {
    assert_eq!(hold_lease(fault).await.0, None);
}

#[tokio::test(start_paused = true)]
async fn a_failing_renewal_is_retried_every_second_until_leadership_ends() {
    let (end, methods) = hold_lease(|_, _| Fault::Status(500)).await;
    std::assert_matches!(&end, Some(TermEnd::Overdue(why)) if why.contains("500"));
    assert_eq!(methods.len(), 10);
}

#[rstest::rstest]
#[case::timeout(6000, 200)]
#[case::gateway_timeout(4500, 504)]
#[case::etcd_timeout(4500, 500)]
#[tokio::test(start_paused = true)]
async fn an_update_that_may_be_stored_is_followed_by_a_read(#[case] millis: u64, #[case] code: u16) {
    let (end, methods) = hold_lease(move |number, _| match number {
        1 => Fault::LateResponse(Duration::from_millis(millis), code),
        2..=4 => Fault::Delay(Duration::from_secs(2)),
        _ => Fault::None,
    })
    .await;
    assert_eq!(end, None);
    assert_eq!(methods[..4], [Method::PUT, Method::GET, Method::PUT, Method::PUT]);
}
