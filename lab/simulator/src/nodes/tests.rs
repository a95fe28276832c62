//! Tests simulated nodes and workload controllers together, driven by watch events.

use std::sync::Arc;
use std::time::Duration;

use jiff::SignedDuration;
use serde_json::{Value, json};
use service_api::address::Family;
use tokio_util::sync::CancellationToken;

use super::{Delays, Settings, monitor_nodes, run, simulated_nodes};
use crate::local::{DEPLOYMENTS, EVENTS, GroupResource, Local, NODES, PODS, REPLICA_SETS};
use crate::registry::object::meta;
use crate::testing;
use crate::workloads;

/// A timeout that only a failing test reaches.
const TIMEOUT: Duration = Duration::from_secs(30);

struct TestCluster {
    user: Local,
    stop: CancellationToken,
}

impl TestCluster {
    fn start(nodes: usize) -> Self {
        Self::start_with_families(nodes, &[Family::V4])
    }

    fn start_with_families(nodes: usize, families: &[Family]) -> Self {
        let api = testing::api();
        let stop = CancellationToken::new();
        let settings = Settings { count: nodes, zones: vec!["a".into(), "b".into()] };
        let kubelets = Local::new(Arc::clone(&api), "kubelet");
        let (simulated_nodes, token) = (simulated_nodes(&settings, families).unwrap(), stop.clone());
        tokio::spawn(async move { run(&kubelets, simulated_nodes, None, token.cancelled()).await.unwrap() });
        let (loss_client, token) = (Local::new(Arc::clone(&api), "node-loss"), stop.clone());
        let times = Delays { quarantine: SignedDuration::ZERO };
        tokio::spawn(async move { monitor_nodes(&loss_client, times, token.cancelled()).await.unwrap() });
        let controllers = Local::new(Arc::clone(&api), "workloads");
        let token = stop.clone();
        tokio::spawn(async move { workloads::run(&controllers, token.cancelled()).await.unwrap() });
        Self { user: Local::new(api, "user"), stop }
    }

    async fn wait_until(
        &self,
        kind: GroupResource,
        what: &str,
        done: impl Fn(&[Value]) -> bool,
    ) -> Vec<Value> {
        let wait = async {
            loop {
                let (_, mut watch) = self.user.list_and_watch(kind).unwrap();
                let objects = self.user.list(kind, None);
                if done(&objects) {
                    return objects;
                }
                let _ = watch.next_batch().await;
            }
        };
        let objects = tokio::time::timeout(TIMEOUT, wait).await;
        objects.unwrap_or_else(|_| {
            panic!("timed out waiting for {what}\n{:#}", json!(self.user.list(kind, None)))
        })
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

fn deployment(replicas: i64, annotations: &Value) -> Value {
    json!({
        "metadata": {"name": "hello"},
        "spec": {
            "replicas": replicas, "selector": {"matchLabels": {"app": "hello"}},
            "template": {
                "metadata": {"labels": {"app": "hello"}, "annotations": annotations},
                "spec": {"containers": [{"name": "c", "image": "i:1", "ports": [{"name": "http", "containerPort": 8080}]}]}
            }
        }
    })
}

#[tokio::test]
async fn a_workload_gets_its_pods_once_its_service_account_exists() {
    let cluster = TestCluster::start(1);
    let mut deployment = deployment(2, &no_delay_annotations());
    deployment["spec"]["template"]["spec"]["serviceAccountName"] = json!("late");
    cluster.user.create(DEPLOYMENTS, "default", &deployment).unwrap();
    let has_failed = |all: &[Value]| all[0]["status"]["conditions"][2]["type"] == "ReplicaFailure";
    cluster.wait_until(DEPLOYMENTS, "the failure", has_failed).await;
    assert_eq!(cluster.user.list(PODS, None), [] as [Value; 0]);
    cluster
        .user
        .create(crate::local::SERVICE_ACCOUNTS, "default", &json!({"metadata": {"name": "late"}}))
        .unwrap();
    cluster.wait_until(PODS, "two pods", |pods| pods.len() == 2).await;
    cluster.wait_until(DEPLOYMENTS, "the end of the failure", |all| !has_failed(all)).await;
}

fn no_delay_annotations() -> Value {
    json!({
        "lab.service-controller-manager.io/start-after": "0s", "lab.service-controller-manager.io/ends-after": "0s",
    })
}

fn is_ready(pod: &Value) -> bool {
    let conditions = pod.pointer("/status/conditions").and_then(Value::as_array);
    conditions
        .into_iter()
        .flatten()
        .any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

#[tokio::test]
async fn a_deployment_runs_scales_and_is_replaced() {
    let cluster = TestCluster::start(3);
    cluster.user.create(DEPLOYMENTS, "default", &deployment(3, &no_delay_annotations())).unwrap();
    let pods = cluster
        .wait_until(PODS, "three ready pods", |pods| pods.iter().filter(|pod| is_ready(pod)).count() == 3)
        .await;
    let nodes: std::collections::BTreeSet<&str> =
        pods.iter().map(|pod| pod["spec"]["nodeName"].as_str().unwrap()).collect();
    assert_eq!(nodes.len(), 3);
    let addresses: std::collections::BTreeSet<&str> =
        pods.iter().map(|pod| pod["status"]["podIP"].as_str().unwrap()).collect();
    assert_eq!(addresses.len(), 3);
    cluster
        .wait_until(DEPLOYMENTS, "a finished rollout", |all| {
            all.iter().all(|deployment| deployment["status"]["availableReplicas"] == 3)
        })
        .await;

    cluster
        .user
        .update(DEPLOYMENTS, ("default", "hello"), |deployment| deployment["spec"]["replicas"] = json!(2))
        .unwrap();
    cluster.wait_until(PODS, "two pods", |pods| pods.len() == 2 && pods.iter().all(is_ready)).await;

    let first = cluster.user.list(PODS, None).remove(0);
    cluster.user.delete(PODS, ("default", meta(&first, "name")), None, None).unwrap();
    cluster
        .wait_until(PODS, "a replacement", |pods| {
            pods.len() == 2 && pods.iter().all(|pod| is_ready(pod) && meta(pod, "uid") != meta(&first, "uid"))
        })
        .await;
    assert_eq!(cluster.user.list(REPLICA_SETS, None).len(), 1);
}

#[tokio::test]
async fn a_failing_readiness_probe_stops_the_rollout() {
    let cluster = TestCluster::start(2);
    cluster.user.create(DEPLOYMENTS, "default", &deployment(3, &no_delay_annotations())).unwrap();
    cluster
        .wait_until(PODS, "three ready pods", |pods| pods.iter().filter(|pod| is_ready(pod)).count() == 3)
        .await;
    cluster
        .user
        .update(DEPLOYMENTS, ("default", "hello"), |deployment| {
            deployment["spec"]["template"]["spec"]["containers"][0]["readinessProbe"] =
                json!({"httpGet": {"path": "/nope", "port": "http"}, "periodSeconds": 5});
        })
        .unwrap();
    let events = cluster
        .wait_until(EVENTS, "an Unhealthy Event", |events| {
            events.iter().any(|event| event["reason"] == "Unhealthy")
        })
        .await;
    let emitted = events.iter().find(|event| event["reason"] == "Unhealthy").unwrap();
    assert_eq!(emitted["message"], json!("Readiness probe failed: HTTP probe failed with statuscode: 404"));
    let pods = cluster.user.list(PODS, None);
    assert_eq!((pods.len(), pods.iter().filter(|pod| is_ready(pod)).count()), (4, 3));
}

#[tokio::test]
async fn a_pod_created_while_the_kubelet_was_stopped_gets_an_unused_address() {
    let cluster = TestCluster { user: Local::new(testing::api(), "user"), stop: CancellationToken::new() };
    let settings = Settings { count: 1, zones: Vec::new() };
    let have_addresses = |pods: &[Value]| pods.iter().all(|pod| pod["status"]["podIP"].is_string());
    // Pod `a` is created second but listed first, so the restarted kubelet sees it before pod `b`, which already has an address.
    for name in ["b", "a"] {
        let pod = json!({
            "metadata": {"name": name, "annotations": no_delay_annotations()},
            "spec": {"containers": [{"name": "c", "image": "i:1"}]},
        });
        cluster.user.create(PODS, "default", &pod).unwrap();
        let stop = async {
            cluster.wait_until(PODS, "an address for each pod", have_addresses).await;
        };
        let nodes = simulated_nodes(&settings, &[Family::V4]).unwrap();
        run(&cluster.user, nodes, None, stop).await.unwrap();
    }
    let pods = cluster.user.list(PODS, None);
    assert_ne!(pods[0]["status"]["podIP"], pods[1]["status"]["podIP"]);
}

#[tokio::test]
async fn a_cordoned_node_gets_no_pods() {
    let cluster = TestCluster::start(2);
    cluster.wait_until(NODES, "two nodes", |nodes| nodes.len() == 2).await;
    cluster
        .user
        .update(NODES, ("", "k8s-node-1"), |node| node["spec"]["unschedulable"] = json!(true))
        .unwrap();
    for name in ["a", "b"] {
        let pod = json!({"metadata": {"name": name, "annotations": no_delay_annotations()}, "spec": {"containers": [{"name": "c", "image": "i:1"}]}});
        cluster.user.create(PODS, "default", &pod).unwrap();
    }
    let pods = cluster
        .wait_until(PODS, "two ready pods", |pods| pods.iter().filter(|pod| is_ready(pod)).count() == 2)
        .await;
    assert!(pods.iter().all(|pod| pod["spec"]["nodeName"] == "k8s-node-2"));
}

fn named_pod(name: &str, labels: &Value, spec: &Value) -> Value {
    let mut pod = json!({
        "metadata": {"name": name, "annotations": no_delay_annotations(), "labels": labels},
        "spec": {"containers": [{"name": "c", "image": "i:1"}]},
    });
    for (field, value) in spec.as_object().unwrap() {
        pod["spec"][field] = value.clone();
    }
    pod
}

fn is_on_node(node: &str) -> impl Fn(&&Value) -> bool {
    move |pod| pod["spec"]["nodeName"] == node
}

#[tokio::test]
async fn pods_are_spread_over_the_remaining_nodes_after_a_node_is_deleted() {
    for deleted_node in ["k8s-node-1", "k8s-node-2", "k8s-node-3"] {
        let cluster = TestCluster::start(3);
        cluster.wait_until(NODES, "three nodes", |nodes| nodes.len() == 3).await;
        cluster.user.delete(NODES, ("", deleted_node), None, None).unwrap();
        cluster.wait_until(NODES, "two nodes", |nodes| nodes.len() == 2).await;
        cluster.user.create(DEPLOYMENTS, "default", &deployment(6, &no_delay_annotations())).unwrap();
        let pods = cluster
            .wait_until(PODS, "six ready pods", |pods| pods.iter().filter(|pod| is_ready(pod)).count() == 6)
            .await;
        let mut counts: Vec<usize> = ["k8s-node-1", "k8s-node-2", "k8s-node-3"]
            .iter()
            .map(|node| pods.iter().filter(is_on_node(node)).count())
            .collect();
        counts.sort_unstable();
        assert_eq!(counts, [0, 3, 3], "after deleting {deleted_node}");
    }
}

#[tokio::test]
async fn the_pods_of_a_deleted_node_are_removed_and_replaced() {
    let cluster = TestCluster::start(3);
    cluster.user.create(DEPLOYMENTS, "default", &deployment(3, &no_delay_annotations())).unwrap();
    let all_ready = |pods: &[Value]| pods.len() == 3 && pods.iter().all(is_ready);
    cluster.wait_until(PODS, "three ready pods", all_ready).await;
    cluster.user.delete(NODES, ("", "k8s-node-1"), None, None).unwrap();
    cluster
        .wait_until(PODS, "a replacement elsewhere", |pods| {
            all_ready(pods) && !pods.iter().any(|pod| is_on_node("k8s-node-1")(&pod))
        })
        .await;
    // When a client recreates the Node, the kubelet reports a status and the node accepts pods again.
    cluster.user.create(NODES, "", &json!({"metadata": {"name": "k8s-node-1"}})).unwrap();
    let pinned = json!({"nodeSelector": {"kubernetes.io/hostname": "k8s-node-1"}});
    cluster.user.create(PODS, "default", &named_pod("pinned", &json!({}), &pinned)).unwrap();
    cluster
        .wait_until(PODS, "a ready pod on the recreated node", |pods| {
            pods.iter().any(|pod| is_on_node("k8s-node-1")(&pod) && is_ready(pod))
        })
        .await;
}

fn set_ready_condition(cluster: &TestCluster, node: &str, status: &str) {
    cluster
        .user
        .update_status(NODES, ("", node), |node| {
            let conditions = node["status"]["conditions"].as_array_mut().unwrap();
            let ready = conditions.iter_mut().find(|condition| condition["type"] == "Ready").unwrap();
            ready["status"] = json!(status);
        })
        .unwrap();
}

#[tokio::test]
async fn the_pods_of_an_unreachable_node_become_unready() {
    let cluster = TestCluster::start(2);
    cluster.user.create(DEPLOYMENTS, "default", &deployment(2, &no_delay_annotations())).unwrap();
    cluster
        .wait_until(PODS, "two ready pods", |pods| pods.iter().filter(|pod| is_ready(pod)).count() == 2)
        .await;
    set_ready_condition(&cluster, "k8s-node-1", "Unknown");
    let is_lost = |pod: &Value| is_on_node("k8s-node-1")(&pod) && !is_ready(pod);
    let pods = cluster.wait_until(PODS, "an unready pod", |pods| pods.iter().any(is_lost)).await;
    assert_eq!(pods.iter().filter(|pod| is_ready(pod)).count(), 1);
    let taints = |node: &Value| node.pointer("/spec/taints").and_then(Value::as_array).map_or(0, Vec::len);
    cluster.wait_until(NODES, "a taint", |nodes| nodes.iter().map(taints).sum::<usize>() == 2).await;
    cluster
        .wait_until(EVENTS, "NodeNotReady", |events| {
            events.iter().any(|event| event["reason"] == "NodeNotReady")
        })
        .await;
    // Add a taint that the default five-minute toleration does not cover, so that the pod is deleted. The pod stays terminating until the
    // node is ready again.
    let first = pods.iter().find(|pod| is_lost(pod)).unwrap();
    cluster
        .user
        .update(NODES, ("", "k8s-node-1"), |node| {
            let taint = json!({"key": "mine", "effect": "NoExecute"});
            node["spec"]["taints"].as_array_mut().unwrap().push(taint);
        })
        .unwrap();
    let find_lost_pod =
        |pods: &[Value]| pods.iter().find(|pod| meta(pod, "uid") == meta(first, "uid")).cloned();
    cluster
        .wait_until(PODS, "an eviction", |pods| {
            find_lost_pod(pods).is_some_and(|pod| !meta(&pod, "deletionTimestamp").is_empty())
        })
        .await;
    set_ready_condition(&cluster, "k8s-node-1", "True");
    cluster.wait_until(PODS, "the removal of the evicted pod", |pods| find_lost_pod(pods).is_none()).await;
}

#[tokio::test]
async fn an_unschedulable_pod_gets_an_event_and_is_bound_when_there_is_room() {
    let cluster = TestCluster::start(1);
    cluster.wait_until(NODES, "a node", |nodes| nodes.len() == 1).await;
    cluster
        .user
        .update_status(NODES, ("", "k8s-node-1"), |node| node["status"]["allocatable"]["pods"] = json!("1"))
        .unwrap();
    for name in ["a", "b"] {
        cluster.user.create(PODS, "default", &named_pod(name, &json!({}), &json!({}))).unwrap();
    }
    let events = cluster
        .wait_until(EVENTS, "FailedScheduling", |events| {
            events.iter().any(|event| event["reason"] == "FailedScheduling")
        })
        .await;
    let emitted = events.iter().find(|event| event["reason"] == "FailedScheduling").unwrap();
    assert_eq!(emitted["message"], json!("0/1 nodes are available: 1 Too many pods."));
    let unschedulable = |pod: &Value| {
        let conditions = pod.pointer("/status/conditions").and_then(Value::as_array);
        conditions
            .into_iter()
            .flatten()
            .any(|condition| condition["type"] == "PodScheduled" && condition["reason"] == "Unschedulable")
    };
    let pods = cluster.wait_until(PODS, "an unschedulable pod", |pods| pods.iter().any(unschedulable)).await;
    let bound = pods.iter().find(|pod| !unschedulable(pod)).unwrap();
    cluster.user.delete(PODS, ("default", meta(bound, "name")), None, None).unwrap();
    cluster
        .wait_until(PODS, "the remaining pod to become ready", |pods| {
            pods.len() == 1 && pods.iter().all(is_ready)
        })
        .await;
}

#[tokio::test]
async fn readiness_follows_a_readiness_gate() {
    let cluster = TestCluster::start(1);
    let gated = json!({"readinessGates": [{"conditionType": "example.com/attached"}]});
    cluster.user.create(PODS, "default", &named_pod("gated", &json!({}), &gated)).unwrap();
    let reason = |pod: &Value| {
        let conditions = pod.pointer("/status/conditions").and_then(Value::as_array);
        let ready = conditions.into_iter().flatten().find(|condition| condition["type"] == "Ready");
        ready.map(|condition| condition["reason"].clone())
    };
    cluster
        .wait_until(PODS, "an unmet readiness gate", |pods| {
            pods.iter().any(|pod| reason(pod) == Some(json!("ReadinessGatesNotReady")))
        })
        .await;
    let set_gate = |status: &str| {
        let condition = json!({"type": "example.com/attached", "status": status, "lastProbeTime": null,
            "lastTransitionTime": "2026-01-01T00:00:00Z"});
        cluster
            .user
            .update_status(PODS, ("default", "gated"), |pod| {
                let list = pod["status"]["conditions"].as_array_mut().unwrap();
                list.retain(|existing| existing["type"] != "example.com/attached");
                list.push(condition);
            })
            .unwrap();
    };
    set_gate("True");
    cluster.wait_until(PODS, "a ready pod", |pods| pods.iter().all(is_ready)).await;
    set_gate("False");
    cluster.wait_until(PODS, "an unready pod", |pods| !pods.iter().any(is_ready)).await;
}

#[tokio::test]
async fn a_relabelled_pod_is_released_and_replaced_but_not_deleted() {
    let cluster = TestCluster::start(2);
    cluster.user.create(DEPLOYMENTS, "default", &deployment(2, &no_delay_annotations())).unwrap();
    let pods = cluster
        .wait_until(PODS, "two ready pods", |pods| pods.iter().filter(|pod| is_ready(pod)).count() == 2)
        .await;
    let name = meta(&pods[0], "name").to_owned();
    let relabel = |app: &str| {
        cluster
            .user
            .update(PODS, ("default", &name), |pod| pod["metadata"]["labels"]["app"] = json!(app))
            .unwrap();
    };
    let has_owner = |pod: &Value| pod.pointer("/metadata/ownerReferences").is_some();
    relabel("debug");
    let pods = cluster
        .wait_until(PODS, "a replacement", |pods| {
            pods.len() == 3
                && pods.iter().all(is_ready)
                && pods.iter().filter(|pod| has_owner(pod)).count() == 2
        })
        .await;
    assert!(pods.iter().any(|pod| meta(pod, "name") == name && !has_owner(pod)));
    cluster
        .user
        .update(DEPLOYMENTS, ("default", "hello"), |deployment| deployment["spec"]["replicas"] = json!(0))
        .unwrap();
    cluster
        .wait_until(PODS, "only the released pod to remain", |pods| {
            pods.len() == 1 && meta(&pods[0], "name") == name
        })
        .await;
    // With its original labels, the pod is adopted again and then deleted as surplus.
    relabel("hello");
    cluster.wait_until(PODS, "the removal of all pods", <[Value]>::is_empty).await;
}

#[tokio::test]
async fn pod_addresses_follow_the_order_of_the_ip_families() {
    for (families, pod_ips, node_ips) in [
        (&[Family::V6][..], &["fd00:10:244:1::2"][..], &["fd00:192:168:10::20"][..]),
        (
            &[Family::V6, Family::V4],
            &["fd00:10:244:1::2", "10.244.1.2"],
            &["fd00:192:168:10::20", "192.168.10.20"],
        ),
        (
            &[Family::V4, Family::V6],
            &["10.244.1.2", "fd00:10:244:1::2"],
            &["192.168.10.20", "fd00:192:168:10::20"],
        ),
    ] {
        let cluster = TestCluster::start_with_families(1, families);
        cluster.user.create(PODS, "default", &named_pod("pod-network", &json!({}), &json!({}))).unwrap();
        cluster.wait_until(PODS, "a ready pod", |pods| pods.iter().all(is_ready)).await;
        cluster
            .user
            .create(PODS, "default", &named_pod("host-network", &json!({}), &json!({"hostNetwork": true})))
            .unwrap();
        cluster.wait_until(PODS, "two ready pods", |pods| pods.len() == 2 && pods.iter().all(is_ready)).await;
        for (name, expected) in [("pod-network", pod_ips), ("host-network", node_ips)] {
            let pod = cluster.user.get(PODS, "default", name).unwrap();
            let listed: Vec<Value> = expected.iter().map(|ip| json!({"ip": ip})).collect();
            assert_eq!(pod["status"]["podIP"], json!(expected[0]), "{families:?}");
            assert_eq!(pod["status"]["podIPs"], json!(listed), "{families:?}");
            assert_eq!(pod["status"]["hostIP"], json!(node_ips[0]), "{families:?}");
        }
    }
}

#[tokio::test]
async fn a_pod_has_the_zone_of_its_node() {
    let cluster = TestCluster::start(2);
    cluster.user.create(DEPLOYMENTS, "default", &deployment(2, &no_delay_annotations())).unwrap();
    let zone = |pod: &Value| pod["metadata"]["labels"]["topology.kubernetes.io/zone"].clone();
    let pods = cluster
        .wait_until(PODS, "two ready pods", |pods| pods.iter().filter(|pod| is_ready(pod)).count() == 2)
        .await;
    for pod in pods {
        let expected = if pod["spec"]["nodeName"] == "k8s-node-1" { "a" } else { "b" };
        assert_eq!(zone(&pod), json!(expected));
    }
    let on_known_node = cluster.user.create(
        PODS,
        "default",
        &named_pod("on-known-node", &json!({}), &json!({"nodeName": "k8s-node-2"})),
    );
    assert_eq!(zone(&on_known_node.unwrap()), json!("b"));
    let on_unknown_node = cluster.user.create(
        PODS,
        "default",
        &named_pod("on-unknown-node", &json!({}), &json!({"nodeName": "other"})),
    );
    assert_eq!(zone(&on_unknown_node.unwrap()), Value::Null);
}
