//! Reads logs from a simulated API server, on a paused clock.

use http::{Request, Response};
use kube::client::Body;
use rstest::rstest;
use serde_json::{Value, json};

use super::*;
use crate::cmd::{components::CONTROLLERS, logs::merge::Merge};

fn pod(name: &str, state: &str, has_restarted: bool) -> Value {
    let last_state = json!({"terminated": has_restarted.then(|| json!({"exitCode": 1}))});
    let status = json!({"name": CONTROLLERS.container, "state": {state: {}}, "lastState": last_state});
    json!({"metadata": {"namespace": "kube-system", "name": name}, "status": {"containerStatuses": [status]}})
}

/// A cluster in which the user may list only the pods of `kube-system`. A pod's name determines its log.
fn cluster(pods: &[Value]) -> Client {
    let list = json!({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": pods}).to_string();
    let server = tower::service_fn(move |request: Request<Body>| {
        let (list, uri) = (list.clone(), request.uri().to_string());
        let log = |seconds: &[u8]| {
            let line = |second| {
                format!("2026-01-01T00:00:0{second}.5Z 2026-01-01T00:00:0{second}Z  INFO line-{second}")
            };
            (200, seconds.iter().map(line).collect::<Vec<_>>().join("\n"))
        };
        async move {
            let (code, body) = match uri.split(['/', '?']).nth(6) {
                _ if uri.contains("kube-system/pods?") => (200, list),
                Some("leader") if uri.contains("previous=true") => log(&[1]),
                Some("leader") if uri.contains("follow=true") => log(&[3, 5, 6]),
                Some("leader") => log(&[3, 5]),
                Some("crashing") => log(&[2, 4]),
                Some("pruned") => (200, "unable to retrieve container logs for containerd://1f".to_owned()),
                Some("cut-off") => std::future::pending().await,
                _ => (403, json!({"kind": "Status", "code": 403, "message": "forbidden"}).to_string()),
            };
            Response::builder().status(code).body(Body::from(body.into_bytes()))
        }
    });
    service_client::retry::retrying(&Client::new(server, "default"))
}

#[rstest]
#[case::existing(false, "line-1 line-2 line-3 line-4 line-5")]
#[case::followed(true, "line-1 line-2 line-3 line-4 line-5 line-6")]
#[tokio::test(start_paused = true)]
async fn each_reachable_line_is_read_once_and_in_order(#[case] follows: bool, #[case] expected: &str) {
    let pods = [
        pod("leader", "running", true),
        pod("crashing", "waiting", true),
        pod("cut-off", "running", false),
        pod("pruned", "waiting", true),
    ];
    let sources = open(&cluster(&pods), follows).await.unwrap();
    let messages = tokio::task::spawn_blocking(move || {
        let mut sources = sources;
        let mut merge = Merge::of(&mut sources);
        std::iter::from_fn(|| Some(merge.next_entry(|| ())?.2.unwrap().message)).take(6).collect::<Vec<_>>()
    });
    assert_eq!(messages.await.unwrap().join(" "), expected);
}

#[rstest]
#[case("cut-off", "pod kube-system/cut-off: its kubelet did not respond within 5 s; pass the files")]
#[case("denied", "forbidden; you need permission to list pods and to get pods/log")]
#[tokio::test(start_paused = true)]
async fn it_is_an_error_if_no_log_can_be_read(#[case] name: &str, #[case] expected: &str) {
    let error = open(&cluster(&[pod(name, "running", false)]), false).await.err().unwrap().to_string();
    assert!(error.contains(expected), "{error}");
}
