//! Tests the takeover by a standby replica. The new leader must relist every kind, and must remove endpoints even if a list fails.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use rstest::rstest;
use serde_json::{Value, json};
use service_controller::controller::ControllerId;
use service_controller_manager::controllers::Settings;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::server::{Reply, Request, Server, event, hang, idle_watch, list, respond, streamed};
use crate::setup::{Running, candidate, pod, service, settings, slice};

#[derive(Clone, Copy, Debug)]
enum Fault {
    ListsAreThrottled,
    ListsHang,
    ReadsFail,
}

/// A cluster in which another replica is the leader at first. By the time that replica releases the Lease, the pod has become unready.
#[derive(Default)]
struct Cluster {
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
    leader_has_left: bool,
    lease_taken: CancellationToken,
    /// The resources that were listed in full since the other replica released the Lease.
    lists: Vec<String>,
    /// For each write of the slice, the condition `ready` of its endpoint, or `null` if the slice has no endpoint.
    writes: Vec<Value>,
}

impl Cluster {
    fn reply(&mut self, request: &Request) -> Reply {
        let (resource, leader_has_left) = (request.last_segment(), self.leader_has_left);
        if request.is_write() {
            match resource {
                "lock" => self.lease_taken.cancel(),
                "events" => {}
                _ => self.writes.push(request.body["endpoints"][0]["conditions"]["ready"].clone()),
            }
            return respond(200, if resource == "web-1" { slice(false) } else { request.body.clone() });
        }
        if resource == "lock" {
            let metadata = json!({"name": "lock", "namespace": "kube-system", "resourceVersion": "1"});
            let spec = json!({"holderIdentity": if leader_has_left { "" } else { "other" }, "leaseDurationSeconds": 3600});
            return respond(200, json!({"metadata": metadata, "spec": spec}));
        }
        match self.fault.filter(|(affected, _)| leader_has_left && *affected == resource) {
            Some((_, Fault::ReadsFail)) => return respond(500, "{}"),
            _ if request.is_watch() => return self.watch(request),
            Some((_, Fault::ListsAreThrottled)) => return respond(429, "{}"),
            Some((_, Fault::ListsHang)) => return hang(),
            None => {}
        }
        if leader_has_left && !request.is_version_check() {
            self.lists.push(resource.to_owned());
        }
        let item = match resource {
            "services" => service(),
            "pods" => pod(!leader_has_left),
            "endpointslices" => slice(!(leader_has_left && self.is_slice_up_to_date)),
            _ if self.lacks_node => json!({"metadata": {"name": "other", "resourceVersion": "1"}}),
            _ => json!({"metadata": {"name": "node", "resourceVersion": "1"}}),
        };
        list(if leader_has_left { 8 } else { 5 }, &[item])
    }

    fn watch(&self, request: &Request) -> Reply {
        let is_first_pod_watch =
            request.last_segment() == "pods" && request.query().ends_with("resourceVersion=5");
        if self.pod_watch_lags || !is_first_pod_watch {
            return idle_watch();
        }
        let lease_taken = self.lease_taken.clone();
        let change = stream::once(async move {
            lease_taken.cancelled().await;
            sleep(Duration::from_millis(100)).await;
            Ok(event("MODIFIED", pod(false)))
        });
        let deletion = stream::once(async {
            sleep(Duration::from_secs(2)).await;
            Ok(event("DELETED", pod(false)))
        });
        streamed(change.chain(deletion.take(self.is_deleted.into())).chain(stream::pending()))
    }

    /// Starts a standby, which takes over and then leads for `seconds` of virtual time. Returns the recorded `lists` and `writes`.
    async fn take_over(self, seconds: u64) -> (Vec<String>, Vec<Value>) {
        let lease_taken = self.lease_taken.clone();
        let cluster = Arc::new(Mutex::new(self));
        let shared = Arc::clone(&cluster);
        let server = Server::new(move |request| shared.lock().reply(request));
        let settings = Settings { leader_election: Some(candidate()), ..settings(&[ControllerId::Slices]) };
        let running = Running::start(server.client(), settings);
        sleep(Duration::from_secs(20)).await;
        assert!(cluster.lock().writes.is_empty(), "a standby must not write slices");
        cluster.lock().leader_has_left = true;
        lease_taken.cancelled().await;
        running.stop_after(Duration::from_secs(seconds)).await;
        let mut cluster = cluster.lock();
        cluster.lists.sort();
        (cluster.lists.clone(), cluster.writes.clone())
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
        Cluster { is_slice_up_to_date, pod_watch_lags: true, ..Cluster::default() }.take_over(seconds).await;
    assert_eq!(lists, ["endpointslices", "nodes", "pods", "services"]);
    assert_eq!(writes, expected);
}

#[rstest]
#[tokio::test(start_paused = true)]
async fn a_failing_list_does_not_delay_the_removal_of_an_endpoint(
    #[values("services", "nodes", "endpointslices", "pods")] resource: &'static str,
    #[values(Fault::ListsAreThrottled, Fault::ListsHang)] fault: Fault,
) {
    let (_, writes) = Cluster { fault: Some((resource, fault)), ..Cluster::default() }.take_over(2).await;
    assert_eq!(writes, [false]);
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_that_cannot_read_pods_writes_nothing_from_its_stale_pod_cache() {
    let cluster =
        Cluster { is_slice_up_to_date: true, fault: Some(("pods", Fault::ReadsFail)), ..Cluster::default() };
    let (lists, writes) = cluster.take_over(120).await;
    assert_eq!(lists, ["endpointslices", "nodes", "services"]);
    assert!(writes.is_empty(), "{writes:?}");
}

/// After its first write, the new leader must not wait for its pod cache to reach the resource version of that write.
#[tokio::test(start_paused = true)]
async fn a_new_leader_removes_a_deleted_pod_while_the_relist_of_pods_is_throttled() {
    let cluster =
        Cluster { is_deleted: true, fault: Some(("pods", Fault::ListsAreThrottled)), ..Cluster::default() };
    let (_, writes) = cluster.take_over(4).await;
    assert_eq!(writes, [json!(false), Value::Null]);
}

#[tokio::test(start_paused = true)]
async fn a_failing_list_of_nodes_does_not_bring_back_the_pod_of_a_deleted_node() {
    let cluster =
        Cluster { lacks_node: true, fault: Some(("nodes", Fault::ListsAreThrottled)), ..Cluster::default() };
    let (_, writes) = cluster.take_over(20).await;
    assert_eq!(writes, [Value::Null]);
}
