//! Tests the order in which the kinds are listed at start-up. If pods were listed before Nodes, a pod could become an endpoint although its
//! Node has been deleted.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use kube::client::Body;
use parking_lot::Mutex;
use rstest::rstest;
use service_controllers::controller::Controller;
use service_controllers::runtime::{Settings, start};
use tokio_util::sync::CancellationToken;
use tower::service_fn;

#[rstest]
#[tokio::test(start_paused = true)]
async fn pods_are_listed_after_a_slow_list(
    #[values("nodes", "endpointslices", "endpoints")] slow: &'static str,
) {
    let listed = Arc::new(Mutex::new(Vec::new()));
    let record = Arc::clone(&listed);
    let server = service_fn(move |request: Request<Body>| {
        let record = Arc::clone(&record);
        async move {
            if request.uri().query().is_some_and(|query| query.contains("watch=true")) {
                std::future::pending::<()>().await;
            }
            let resource = request.uri().path().rsplit('/').next().unwrap().to_owned();
            if resource == slow {
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
            record.lock().push(resource);
            let list = Bytes::from_static(br#"{"metadata":{"resourceVersion":"5"},"items":[]}"#);
            Ok::<_, Infallible>(Response::new(Full::new(list)))
        }
    });
    let settings = Settings {
        controllers: [Controller::Slices, Controller::Endpoints].into(),
        leader_election: None,
        ..Settings::default()
    };
    let (ready, shutdown) = (settings.ready.clone(), CancellationToken::new());
    let running = tokio::spawn(start(kube::Client::new(server, "default"), settings, shutdown.clone()));
    ready.cancelled().await;
    shutdown.cancel();
    running.await.unwrap().unwrap();

    let listed = listed.lock();
    let position = |resource: &str| listed.iter().position(|listed| listed == resource).unwrap();
    assert!(position(slow) < position("pods"), "{listed:?}");
}
