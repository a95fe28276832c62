//! The benchmark workloads for the controllers: Services with many pods, created and updated only through API requests.
//!
//! A pod is as large as a pod that a Deployment creates (about 5 KB with its managed fields), so decoding it costs as much as in a cluster.
//! This module builds the requests, but does not send them.

use bytes::Bytes;
use http::Method;
use serde_json::{Value, json};

use crate::measure::load::LoadRequest;

/// A workload of numbered Services and pods.
#[derive(Debug, Clone, Copy)]
pub struct Workload {
    /// The name of the workload.
    pub name: &'static str,
    /// The number of Services.
    pub services: usize,
    /// The number of pods in each Service.
    pub pods: usize,
    /// The number of namespaces that the Services are spread over.
    pub namespaces: usize,
}

/// The workloads for which benchmark results are reported.
pub const WORKLOADS: [Workload; 5] = [
    Workload { name: "medium", services: 1000, pods: 10, namespaces: 10 },
    Workload { name: "medium1ns", services: 1000, pods: 10, namespaces: 1 },
    Workload { name: "large", services: 2000, pods: 20, namespaces: 10 },
    Workload { name: "huge", services: 1, pods: 5000, namespaces: 1 },
    // Kubernetes' scalability limits: 5,000 nodes and 150,000 pods, here behind 10,000 Services.
    Workload { name: "limit", services: 10_000, pods: 15, namespaces: 100 },
];

const SMALL_WORKLOAD_NODES: usize = 100;
const LARGE_WORKLOAD_NODES: usize = 5000;
/// A workload with at least this many pods counts as large.
const LARGE_WORKLOAD_PODS: usize = 100_000;
const ZONES: [&str; 3] = ["a", "b", "c"];

impl Workload {
    /// Returns the total number of pods.
    pub const fn total_pods(&self) -> usize {
        self.services * self.pods
    }

    fn nodes(&self) -> usize {
        if self.total_pods() >= LARGE_WORKLOAD_PODS { LARGE_WORKLOAD_NODES } else { SMALL_WORKLOAD_NODES }
    }

    fn namespace(&self, service: usize) -> String {
        format!("crowd-{}", service % self.namespaces)
    }

    fn namespace_of(&self, pod: usize) -> String {
        self.namespace(pod % self.services)
    }

    /// Returns the requests that create the nodes, in three zones, and the namespaces.
    pub fn nodes_and_namespaces(&self) -> Vec<LoadRequest> {
        let node = |number: usize| {
            let name = format!("node-{number}");
            let labels = json!({
                "kubernetes.io/hostname": name, "topology.kubernetes.io/zone": ZONES[number % ZONES.len()]});
            post("/api/v1/nodes", &json!({"metadata": {"name": name, "labels": labels}}))
        };
        let namespace = |number: usize| {
            post("/api/v1/namespaces", &json!({"metadata": {"name": format!("crowd-{number}")}}))
        };
        (0..self.nodes()).map(node).chain((0..self.namespaces).map(namespace)).collect()
    }

    /// Returns the requests that create the whole workload and make its pods ready. The four batches must be sent in order.
    pub fn setup(&self) -> [Vec<LoadRequest>; 4] {
        let creations = (0..self.total_pods()).map(|pod| self.creation(pod)).collect();
        let statuses = (0..self.total_pods()).map(|pod| self.status(pod, true)).collect();
        [self.nodes_and_namespaces(), self.services(), creations, statuses]
    }

    /// Returns the requests that create the Services.
    pub fn services(&self) -> Vec<LoadRequest> {
        (0..self.services).map(|number| service(&self.namespace(number), number)).collect()
    }

    /// Returns the request that creates a pod, without a status.
    pub fn creation(&self, pod: usize) -> LoadRequest {
        let path = format!("/api/v1/namespaces/{}/pods", self.namespace_of(pod));
        post(&path, &pod_manifest(pod, pod % self.services, pod % self.nodes()))
    }

    /// Returns the request that deletes a pod immediately.
    pub fn deletion(&self, pod: usize) -> LoadRequest {
        LoadRequest {
            method: Method::DELETE,
            path: self.path(pod, "?gracePeriodSeconds=0"),
            body: Bytes::new(),
        }
    }

    /// Returns the request that deletes a pod gracefully. Without a kubelet, the pod then stays terminating.
    pub fn termination(&self, pod: usize) -> LoadRequest {
        LoadRequest { method: Method::DELETE, path: self.path(pod, ""), body: Bytes::new() }
    }

    /// Returns a status update that sets the pod's phase to `Running`, and sets its IP address and its readiness.
    pub fn status(&self, pod: usize, ready: bool) -> LoadRequest {
        self.patch(pod, &status(pod, ready))
    }

    /// Returns a pod status update that affects no endpoint. Pass a different `round` each time, or the update changes nothing.
    pub fn irrelevant_status(&self, pod: usize, round: usize) -> LoadRequest {
        let mut status = status(pod, true);
        status["containerStatuses"][0]["restartCount"] = round.into();
        status["message"] = format!("round {round}").into();
        self.patch(pod, &status)
    }

    fn patch(&self, pod: usize, status: &Value) -> LoadRequest {
        let body = Bytes::from(json!({ "status": status }).to_string());
        LoadRequest { method: Method::PATCH, path: self.path(pod, "/status"), body }
    }

    fn path(&self, pod: usize, rest: &str) -> String {
        format!("/api/v1/namespaces/{}/pods/{}{rest}", self.namespace_of(pod), name(pod))
    }
}

/// The number in the names of a rollout's Service and of its first pod. The Services and pods of every workload have lower numbers.
const ROLLOUT_NUMBER: usize = 1_000_000;

/// Returns the request that creates a rollout's Service.
pub fn roll_out_service() -> LoadRequest {
    service("crowd-0", ROLLOUT_NUMBER)
}

/// Converts the index of a pod within a rollout to its pod number.
pub const fn roll_out_pod(number: usize) -> usize {
    ROLLOUT_NUMBER + number
}

/// Returns the request that creates a pod of a rollout, without a status.
pub fn roll_out_creation(pod: usize) -> LoadRequest {
    post("/api/v1/namespaces/crowd-0/pods", &pod_manifest(pod, ROLLOUT_NUMBER, pod % SMALL_WORKLOAD_NODES))
}

/// Like [`Workload::status`], but for a pod of a rollout.
pub fn roll_out_status(pod: usize, ready: bool) -> LoadRequest {
    let body = Bytes::from(json!({ "status": status(pod, ready) }).to_string());
    LoadRequest {
        method: Method::PATCH,
        path: format!("/api/v1/namespaces/crowd-0/pods/{}/status", name(pod)),
        body,
    }
}

fn service(namespace: &str, number: usize) -> LoadRequest {
    let app = format!("app-{number}");
    post(
        &format!("/api/v1/namespaces/{namespace}/services"),
        &json!({"metadata": {"name": app, "labels": {"app": app}}, "spec": {"selector": {"app": app},
            "ports": [{"name": "http", "port": 80, "targetPort": "http"}]}}),
    )
}

/// The pods from this number on belong to later revisions of their Deployment.
const LATER_REVISIONS: usize = 2 * ROLLOUT_NUMBER;
const PODS_PER_REVISION: usize = 100_000;

/// The number of the first pod of a later revision.
pub const fn first_pod_of_revision(revision: usize) -> usize {
    LATER_REVISIONS + revision * PODS_PER_REVISION
}

/// The name of a pod. As in a Deployment, the part before the last dash identifies the revision.
pub fn name(pod: usize) -> String {
    if pod < LATER_REVISIONS {
        format!("pod-{pod}")
    } else {
        format!("pod-{}-{pod}", pod / PODS_PER_REVISION)
    }
}

/// Parses the number from a pod's name.
pub fn number(name: &str) -> Option<usize> {
    name.strip_prefix("pod-")?.rsplit('-').next()?.parse().ok()
}

fn post(path: &str, body: &Value) -> LoadRequest {
    LoadRequest { method: Method::POST, path: path.to_owned(), body: Bytes::from(body.to_string()) }
}

fn address(pod: usize) -> String {
    format!("10.{}.{}.{}", 128 + pod / 62_500, pod / 250 % 250, pod % 250 + 1)
}

fn pod_manifest(pod: usize, service: usize, node: usize) -> Value {
    let app = format!("app-{service}");
    let container = |name: &str, port: u16| {
        let variable =
            |number: u16| json!({"name": format!("SETTING_{number}"), "value": format!("value-of-{number}")});
        let probe = json!({"httpGet": {"path": "/healthz", "port": port, "scheme": "HTTP"},
            "initialDelaySeconds": 5, "timeoutSeconds": 1, "periodSeconds": 10, "successThreshold": 1,
            "failureThreshold": 3});
        json!({"name": name, "image": format!("registry.example.test/team/{name}:v1.2.3"),
            "ports": [{"name": "http", "containerPort": port}],
            "env": (0..2).map(variable).collect::<Vec<_>>(),
            "resources": {"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "100m", "memory": "128Mi"}},
            "readinessProbe": probe,
            "volumeMounts": [{"name": "token", "mountPath": "/var/run/secrets"}]})
    };
    json!({
        "metadata": {"name": name(pod), "labels": {"app": app, "pod-template-hash": "5d59d67564",
            "app.kubernetes.io/part-of": "crowd"},
            "annotations": {"example.test/checksum": "0123456789abcdef".repeat(8)}},
        "spec": {"nodeName": format!("node-{node}"), "serviceAccountName": "default",
            "containers": [container("main", 8080)],
            "volumes": [{"name": "token", "emptyDir": {}}],
            "tolerations": [
                {"key": "node.kubernetes.io/not-ready", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300},
                {"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300}]}
    })
}

fn status(pod: usize, ready: bool) -> Value {
    let ready_status = if ready { "True" } else { "False" };
    let condition = |kind: &str, status: &str| {
        json!({"type": kind, "status": status, "lastProbeTime": null,
            "lastTransitionTime": "2026-11-01T00:00:00Z"})
    };
    let container = |name: &str| {
        json!({"name": name, "ready": ready, "restartCount": 0, "started": true,
            "image": format!("registry.example.test/team/{name}:v1.2.3"),
            "imageID": format!("registry.example.test/team/{name}@sha256:{}", "0123456789abcdef".repeat(4)),
            "containerID": format!("containerd://{}", "fedcba9876543210".repeat(4)),
            "state": {"running": {"startedAt": "2026-11-01T00:00:00Z"}}})
    };
    json!({
        "phase": "Running", "hostIP": "192.0.2.1", "podIP": address(pod), "podIPs": [{"ip": address(pod)}],
        "startTime": "2026-11-01T00:00:00Z", "qosClass": "Burstable",
        "conditions": [condition("Initialized", "True"), condition("PodScheduled", "True"),
            condition("ContainersReady", ready_status), condition("Ready", ready_status)],
        "containerStatuses": [container("main")]
    })
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn every_pod_has_its_own_address() {
        let addresses: HashSet<String> = (0..200_000).map(address).collect();
        assert_eq!(addresses.len(), 200_000);
        assert!(addresses.iter().all(|text| text.parse::<std::net::Ipv4Addr>().is_ok()));
        assert_eq!(number(&name(17)), Some(17));
    }
}
