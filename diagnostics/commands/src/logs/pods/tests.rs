//! Reads logs from a simulated API server, on a paused clock.

use http::{Request, Response};
use kube::client::Body;
use rstest::rstest;
use serde_json::{Value, json};

use super::*;
use crate::{components::ENDPOINT_HEALTH, logs::merge::Merge};

fn pod(name: &str, state: &str, has_restarted: bool) -> Value {
    let last_state = json!({"terminated": has_restarted.then(|| json!({"exitCode": 1}))});
    let container =
        [SHADOW, ENDPOINT_HEALTH].into_iter().find(|other| other.name == name).unwrap_or(CONTROLLERS);
    let status = json!({"name": container.container, "state": {state: {}}, "lastState": last_state});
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
                Some("restarted") if uri.contains("previous=true") && uri.contains("sinceTime") => {
                    log(&[1, 2])
                }
                Some("leader" | "restarted") if uri.contains("previous=true") => log(&[1]),
                Some("restarted") if uri.contains("follow=true") => log(&[3]),
                Some("restarted") => log(&[]),
                Some("service-shadow") => log(&[7]),
                Some("service-endpoint-health") => log(&[8]),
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

/// Every namespace has a pod with the controllers' labels, but their ClusterRoleBinding names only `netplane`.
#[tokio::test]
async fn the_pod_of_a_tenant_is_not_taken_for_ours() {
    let server = tower::service_fn(|request: Request<Body>| async move {
        let path = request.uri().path();
        let pods = ["kube-system", "netplane", "tenant"]
            .into_iter()
            .filter(|namespace| path == "/api/v1/pods" || path.contains(namespace))
            .map(|namespace| {
                let status = &pod("leader", "running", false)["status"];
                json!({"metadata": {"namespace": namespace, "name": "leader"}, "status": status})
            });
        let binding = json!({
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": CONTROLLERS.name},
            "subjects": [{"kind": "ServiceAccount", "namespace": "netplane", "name": CONTROLLERS.name}],
        });
        let (kind, items) = if path.ends_with("/pods") {
            ("PodList", pods.collect())
        } else {
            ("ClusterRoleBindingList", vec![binding])
        };
        let list = json!({"kind": kind, "apiVersion": "v1", "metadata": {}, "items": items});
        Response::builder().body(Body::from(list.to_string().into_bytes()))
    });
    let found = containers::find(&Client::new(server, "tenant")).await.unwrap();
    let pods: Vec<String> = found.iter().map(Container::pod_key).collect();
    assert_eq!(pods, ["kube-system/leader", "netplane/leader"]);
}

/// Reads as many messages as `expected` has, and checks which logs belong to a running container.
async fn assert_reads(pods: &[Value], follows: bool, expected: &str, running: &[usize]) {
    let (sources, count) = (open(&cluster(pods), follows).await.unwrap(), expected.split(' ').count());
    let read = tokio::task::spawn_blocking(move || {
        let mut sources = sources;
        let mut merge = Merge::of(&mut sources);
        let messages = std::iter::from_fn(|| Some(merge.next_entry(|| ())?.2.unwrap().message));
        (
            messages.take(count + usize::from(!follows)).collect::<Vec<_>>().join(" "),
            Vec::from_iter(merge.running),
        )
    });
    assert_eq!(read.await.unwrap(), (expected.to_owned(), running.to_vec()));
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
        pod(SHADOW.name, "running", false),
    ];
    assert_reads(&pods, follows, expected, &[2]).await;
}

#[tokio::test(start_paused = true)]
async fn following_reads_the_rest_of_the_previous_container_first() {
    assert_reads(&[pod("restarted", "running", true)], true, "line-1 line-2 line-3", &[1]).await;
}

#[tokio::test(start_paused = true)]
async fn the_shadow_pod_is_read_if_no_active_controller_has_a_log() {
    let pods = ["denied", ENDPOINT_HEALTH.name, SHADOW.name].map(|name| pod(name, "running", false));
    assert_reads(&pods, false, "line-7 line-8", &[0, 1]).await;
}

#[rstest]
#[case("cut-off", "pod kube-system/cut-off: its kubelet did not respond within 5 s; pass the files")]
#[case("denied", "forbidden; you need permission to list pods and to get pods/log")]
#[tokio::test(start_paused = true)]
async fn it_is_an_error_if_no_log_can_be_read(#[case] name: &str, #[case] expected: &str) {
    let error = open(&cluster(&[pod(name, "running", false)]), false).await.err().unwrap().to_string();
    assert!(error.contains(expected), "{error}");
}
