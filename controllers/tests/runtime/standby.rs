//! Tests the takeover by a standby replica. The new leader must relist every kind, and must remove endpoints even if a list fails.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::{Method, Request, Response};
use http_body::Frame;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use kube::client::Body;
use parking_lot::Mutex;
use rstest::rstest;
use serde_json::{Value, json};
use service_controllers::controller::Controller;
use service_controllers::lease::Candidate;
use service_controllers::runtime::{Settings, start};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tower::service_fn;

pub(super) fn candidate() -> Candidate {
    Candidate {
        namespace: "k".into(),
        name: "lock".into(),
        identity: "me".into(),
        duration: Duration::from_secs(15),
        renew_deadline: Duration::from_secs(10),
        retry_period: Duration::from_secs(2),
    }
}

pub(super) fn service() -> Value {
    json!({"metadata": {"name": "web", "namespace": "n", "uid": "u", "resourceVersion": "2"},
        "spec": {"type": "ClusterIP", "clusterIP": "10.96.0.9", "ipFamilies": ["IPv4"], "selector": {"app": "web"},
            "ports": [{"port": 80, "targetPort": 80, "protocol": "TCP"}]}})
}

pub(super) fn pod(ready: bool) -> Value {
    let (version, status) = if ready { ("3", "True") } else { ("6", "False") };
    json!({"metadata": {"name": "web", "namespace": "n", "uid": "p", "resourceVersion": version, "labels": {"app": "web"}},
        "spec": {"nodeName": "node"},
        "status": {"phase": "Running", "podIP": "10.1.0.1", "podIPs": [{"ip": "10.1.0.1"}],
            "conditions": [{"type": "Ready", "status": status}]}})
}

/// The slice that has the endpoint of [`pod`].
pub(super) fn slice(ready: bool) -> Value {
    json!({"metadata": {"name": "web-1", "namespace": "n", "uid": "s", "resourceVersion": if ready { "4" } else { "7" },
            "labels": {"endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io",
                "kubernetes.io/service-name": "web"},
            "ownerReferences": [{"apiVersion": "v1", "kind": "Service", "name": "web", "uid": "u", "controller": true,
                "blockOwnerDeletion": true}]},
        "addressType": "IPv4", "ports": [{"name": "", "port": 80, "protocol": "TCP"}],
        "endpoints": [{"addresses": ["10.1.0.1"], "nodeName": "node",
            "conditions": {"ready": ready, "serving": ready, "terminating": false},
            "targetRef": {"kind": "Pod", "namespace": "n", "name": "web", "uid": "p"}}]})
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    ListsAreThrottled,
    ListsHang,
    ReadsFail,
}

/// An API server on which another replica is the leader at first. By the time that replica releases the Lease, the pod has become unready.
#[derive(Default)]
struct Server {
    /// Whether the other replica has already marked the pod as unready in the slice.
    is_slice_up_to_date: bool,
    /// Whether the watch of pods fails to deliver the event in which the pod becomes unready.
    pod_watch_lags: bool,
    /// Whether the pod was also deleted. The watch delivers the deletion only after the new leader's first write.
    is_deleted: bool,
    /// Whether the pod's Node does not exist.
    lacks_node: bool,
    /// A resource, and the fault that affects it once the other replica has released the Lease.
    fault: Option<(&'static str, Fault)>,
    leader_has_left: AtomicBool,
    lease_taken: CancellationToken,
    /// The resources that were listed in full since the other replica released the Lease.
    lists: Mutex<Vec<String>>,
    /// For each write of the slice, the condition `ready` of its endpoint, or `null` if the slice has no endpoint.
    writes: Mutex<Vec<Value>>,
}

impl Server {
    async fn respond(&self, request: Request<Body>) -> Response<UnsyncBoxBody<Bytes, Infallible>> {
        let reply = |code: u16, body: Value| {
            Response::builder().status(code).body(UnsyncBoxBody::new(Full::from(body.to_string()))).unwrap()
        };
        let (request, body) = request.into_parts();
        let leader_has_left = self.leader_has_left.load(Relaxed);
        let resource = request.uri.path().rsplit('/').next().unwrap();
        if request.method != Method::GET {
            let written: Value = serde_json::from_slice(&body.collect().await.unwrap().to_bytes()).unwrap();
            match resource {
                "lock" => self.lease_taken.cancel(),
                "events" => {}
                _ => self.writes.lock().push(written["endpoints"][0]["conditions"]["ready"].clone()),
            }
            return reply(200, if resource == "web-1" { slice(false) } else { written });
        }
        if resource == "lock" {
            let spec = json!({"holderIdentity": if leader_has_left { "" } else { "other" }, "leaseDurationSeconds": 3600});
            return reply(
                200,
                json!({"metadata": {"name": "lock", "namespace": "k", "resourceVersion": "1"}, "spec": spec}),
            );
        }

        let query = request.uri.query().unwrap_or_default();
        let is_watch = query.contains("watch=true");
        match self.fault.filter(|(affected, _)| leader_has_left && *affected == resource) {
            Some((_, Fault::ReadsFail)) => return reply(500, json!({})),
            Some((_, Fault::ListsAreThrottled)) if !is_watch => return reply(429, json!({})),
            Some((_, Fault::ListsHang)) if !is_watch => std::future::pending().await,
            _ => {}
        }
        if is_watch {
            let delivers_pod_events =
                !self.pod_watch_lags && resource == "pods" && query.ends_with("resourceVersion=5");
            let event = format!("{}\n", json!({"type": "MODIFIED", "object": pod(false)}));
            let lease_taken = self.lease_taken.clone();
            let after_takeover = async move {
                lease_taken.cancelled().await;
                sleep(Duration::from_millis(100)).await;
                Ok(Frame::data(Bytes::from(event)))
            };
            let deletion = stream::once(async {
                sleep(Duration::from_secs(2)).await;
                let event = format!("{}\n", json!({"type": "DELETED", "object": pod(false)}));
                Ok(Frame::data(Bytes::from(event)))
            });
            let events = stream::once(after_takeover)
                .take(delivers_pod_events.into())
                .chain(deletion.take((delivers_pod_events && self.is_deleted).into()));
            return Response::new(UnsyncBoxBody::new(StreamBody::new(events.chain(stream::pending()))));
        }
        if leader_has_left && query != "limit=1" {
            self.lists.lock().push(resource.to_owned());
        }
        let item = match resource {
            "services" => service(),
            "pods" => pod(!leader_has_left),
            "endpointslices" => slice(!(leader_has_left && self.is_slice_up_to_date)),
            _ if self.lacks_node => json!({"metadata": {"name": "other", "resourceVersion": "1"}}),
            _ => json!({"metadata": {"name": "node", "resourceVersion": "1"}}),
        };
        reply(
            200,
            json!({"metadata": {"resourceVersion": if leader_has_left { "8" } else { "5" }}, "items": [item]}),
        )
    }

    /// Starts a standby, which takes over and then leads for `seconds` of virtual time. Returns the recorded `lists` and `writes`.
    async fn take_over(self, seconds: u64) -> (Vec<String>, Vec<Value>) {
        let server = Arc::new(self);
        let shared = Arc::clone(&server);
        let service = service_fn(move |request| {
            let server = Arc::clone(&shared);
            async move { Ok::<_, Infallible>(server.respond(request).await) }
        });
        let settings = Settings {
            controllers: [Controller::Slices].into(),
            leader_election: Some(candidate()),
            ..Settings::default()
        };
        let shutdown = CancellationToken::new();
        let controllers =
            tokio::spawn(start(kube::Client::new(service, "default"), settings, shutdown.clone()));
        sleep(Duration::from_secs(20)).await;
        assert!(server.writes.lock().is_empty(), "a standby must not write slices");
        server.leader_has_left.store(true, Relaxed);
        server.lease_taken.cancelled().await;
        sleep(Duration::from_secs(seconds)).await;
        shutdown.cancel();
        controllers.await.unwrap().unwrap();
        server.lists.lock().sort();
        (server.lists.lock().clone(), server.writes.lock().clone())
    }
}

#[rstest]
#[case::slice_is_outdated(false, &[false])]
#[case::slice_is_up_to_date(true, &[])]
#[tokio::test(start_paused = true)]
async fn a_new_leader_lists_each_kind_once_and_writes_only_what_is_missing(
    #[case] is_slice_up_to_date: bool,
    #[case] expected: &[bool],
    #[values(1, 60)] seconds: u64,
) {
    let (lists, writes) =
        Server { is_slice_up_to_date, pod_watch_lags: true, ..Server::default() }.take_over(seconds).await;
    assert_eq!(lists, ["endpointslices", "nodes", "pods", "services"]);
    assert_eq!(writes, expected);
}

#[rstest]
#[tokio::test(start_paused = true)]
async fn a_failing_list_does_not_delay_the_removal_of_an_endpoint(
    #[values("services", "nodes", "endpointslices", "pods")] resource: &'static str,
    #[values(Fault::ListsAreThrottled, Fault::ListsHang)] fault: Fault,
) {
    let (_, writes) = Server { fault: Some((resource, fault)), ..Server::default() }.take_over(2).await;
    assert_eq!(writes, [false]);
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_that_cannot_read_pods_writes_nothing_from_its_stale_pod_cache() {
    let server =
        Server { is_slice_up_to_date: true, fault: Some(("pods", Fault::ReadsFail)), ..Server::default() };
    let (lists, writes) = server.take_over(120).await;
    assert_eq!(lists, ["endpointslices", "nodes", "services"]);
    assert!(writes.is_empty(), "{writes:?}");
}

/// After its first write, the new leader must not wait for its pod cache to reach the resource version of that write.
#[tokio::test(start_paused = true)]
async fn a_new_leader_removes_a_deleted_pod_while_the_relist_of_pods_is_throttled() {
    let server =
        Server { is_deleted: true, fault: Some(("pods", Fault::ListsAreThrottled)), ..Server::default() };
    let (_, writes) = server.take_over(4).await;
    assert_eq!(writes, [json!(false), Value::Null]);
}

#[tokio::test(start_paused = true)]
async fn a_failing_list_of_nodes_does_not_bring_back_the_pod_of_a_deleted_node() {
    let server =
        Server { lacks_node: true, fault: Some(("nodes", Fault::ListsAreThrottled)), ..Server::default() };
    let (_, writes) = server.take_over(20).await;
    assert_eq!(writes, [Value::Null]);
}
