//! The allocation, audit, range and pool controllers end where a fresh process would, in whatever order objects arrive.
//! `ORDER_SEEDS` runs more orders.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response};
use hyper::body::Frame;
use kube::Client;
use kube::client::Body;
use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};
use serde_json::{Value, json};
use service_controllers::allocation::{self, Settings};
use service_controllers::controller::Controller;
use service_lab_apiserver::server::Portless;
use service_tests::beside::OWN;
use service_tests::cluster::{IP_ADDRESSES, SERVICE_CIDRS, SERVICES, service};
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard, WaitForCancellationFutureOwned};
use tower::ServiceExt as _;

use crate::stored::Stored;
use crate::{client, lab, settings};

/// Longer than every grace period and retry delay; the clock is paused.
const SETTLE: Duration = Duration::from_mins(3);

/// Running controllers and their writes, Events excepted. They stop when this is dropped.
struct Running {
    writes: Arc<Mutex<Vec<String>>>,
    /// By path. Cancelling a token closes that watch, and the next one gets 410, which forces a relist.
    watches: Arc<Mutex<BTreeMap<String, CancellationToken>>>,
    _stop: DropGuard,
}

/// A response body that ends when a token is cancelled.
struct Closable<B>(B, Pin<Box<WaitForCancellationFutureOwned>>);

impl<B: hyper::body::Body<Data = Bytes> + Unpin> hyper::body::Body for Closable<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        if self.1.as_mut().poll(context).is_ready() {
            return Poll::Ready(None);
        }
        Pin::new(&mut self.0).poll_frame(context)
    }
}

fn start(lab: &Portless) -> Running {
    let writes = Arc::<Mutex<Vec<String>>>::default();
    let (router, log, stop) = (lab.trusting(), Arc::clone(&writes), CancellationToken::new());
    let watches = Arc::<Mutex<BTreeMap<String, CancellationToken>>>::default();
    let open = Arc::clone(&watches);
    let recording = tower::service_fn(move |request: Request<Body>| {
        if request.method() != Method::GET && !request.uri().path().contains("/events") {
            log.lock().push(format!("{} {}", request.method(), request.uri().path()));
        }
        let (router, close) = (router.clone(), CancellationToken::new());
        let is_watch = request.uri().query().is_some_and(|query| query.contains("watch=true"));
        let expired = is_watch
            && open
                .lock()
                .insert(request.uri().path().to_owned(), close.clone())
                .is_some_and(|last| last.is_cancelled());
        async move {
            let mut response = router.oneshot(request).await.unwrap();
            if expired {
                let gone = json!({"kind": "Status", "status": "Failure", "reason": "Expired", "code": 410});
                response = Response::builder().status(410).body(gone.to_string().into())?;
            }
            Ok::<_, http::Error>(response.map(|body| Closable(body, Box::pin(close.cancelled_owned()))))
        }
    });
    let controllers = [
        Controller::Allocation,
        Controller::Addresses,
        Controller::NodePorts,
        Controller::PortRanges,
        Controller::Pools,
    ];
    let settings = Settings { controllers: controllers.into(), ..settings() };
    tokio::spawn(allocation::start(Client::new(recording, "default"), settings, stop.clone()));
    Running { writes, watches, _stop: stop.drop_guard() }
}

/// A backup, by collection: Services with and without allocations, their ledger entries without owners, ranges and pools.
fn backup() -> Vec<(String, Value)> {
    let custom = |kind: &str, name: &str, spec: Value| {
        let object = json!({"apiVersion": "service-control-plane.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec});
        (format!("{OWN}/{}s", kind.to_lowercase()), object)
    };
    let mut objects = vec![
        custom("NodePortRange", "extra", json!({"firstPort": 31000, "lastPort": 31009})),
        custom(
            "NodePortRange",
            "static",
            json!({"firstPort": 30000, "lastPort": 30009, "role": "StaticOnly"}),
        ),
        custom(
            "ServicePool",
            "inner",
            json!({"addresses": ["10.96.0.64/28"], "nodePorts": [{"firstPort": 31000, "lastPort": 31004}]}),
        ),
        custom("ServicePool", "outer", json!({"addresses": ["10.97.0.0/28"]})),
        (
            SERVICE_CIDRS.to_owned(),
            json!({"metadata": {"name": "extra"}, "spec": {"cidrs": ["10.97.0.0/24"]}}),
        ),
    ];
    for n in 2..5 {
        let (name, address, port) = (format!("restored-{n}"), format!("10.96.0.{n}"), 30000 + n);
        let parent = json!({"group": "", "resource": "services", "namespace": "default", "name": name});
        let fixed =
            json!({"type": "NodePort", "clusterIP": address, "ports": [{"port": 80, "nodePort": port}]});
        objects.extend([
            (SERVICES.to_owned(), service(&name, &fixed)),
            (
                SERVICES.to_owned(),
                service(&format!("new-{n}"), &json!({"type": "NodePort", "ports": [{"port": 80}]})),
            ),
            (IP_ADDRESSES.to_owned(), json!({"metadata": {"name": address}, "spec": {"parentRef": parent}})),
            custom("NodePort", &port.to_string(), json!({"parentRef": parent, "protocols": ["TCP"]})),
        ]);
    }
    objects
}

/// As in a restore, an object that already exists, or is already gone, is not an error.
async fn send(client: &Client, method: Method, path: &str, body: &Value) {
    let request = Request::builder().method(method).uri(path).header("content-type", "application/json");
    match client.request_text(request.body(body.to_string().into_bytes()).unwrap()).await {
        Err(kube::Error::Api(status)) if [404, 409].contains(&status.code) => {}
        result => drop(result.unwrap()),
    }
}

#[tokio::test(start_paused = true)]
async fn any_order_ends_where_a_fresh_controller_would() {
    let mut failures = Vec::new();
    for seed in 0..std::env::var("ORDER_SEEDS").map_or(8, |count| count.parse().unwrap()) {
        let mut rng = StdRng::seed_from_u64(seed);
        let lab = lab(&["10.96.0.0/24"], "30000-32767");
        let (client, mut running) = (client(&lab), start(&lab));
        // The second copy of an object replaces the first, under a new UID.
        let mut objects = [backup(), backup()].concat();
        objects.shuffle(&mut rng);
        for (path, object) in &objects {
            let name = object["metadata"]["name"].as_str().unwrap();
            send(&client, Method::DELETE, &format!("{path}/{name}"), &json!({})).await;
            send(&client, Method::POST, path, object).await;
            match rng.random_range(0..16) {
                0 => {
                    drop(running);
                    running = start(&lab);
                }
                1..4 => sleep(Duration::from_secs(3)).await,
                4..8 => sleep(Duration::from_millis(10)).await,
                8 => running
                    .watches
                    .lock()
                    .values()
                    .filter(|_| rng.random())
                    .for_each(CancellationToken::cancel),
                _ => {}
            }
        }
        sleep(SETTLE).await;
        drop(running);
        let complaints = Stored::read(&client).await.complaints();
        let fresh = start(&lab);
        sleep(SETTLE).await;
        let writes = fresh.writes.lock().clone();
        failures.extend(complaints.iter().chain(&writes).map(|failure| format!("seed {seed}: {failure}")));
    }
    assert!(failures.is_empty(), "{failures:#?}");
}
