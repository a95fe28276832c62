//! The objects that a probe creates. The script that they run is fixed, and text from the cluster is passed to it only as arguments.

use std::time::Duration;

use serde_json::{Value, json};
use service_api::keys;

use super::connection::{CONNECT_TIMEOUT, ClientKind, TargetKind};
use super::plan::Task;

const AGENT: &str = include_str!("agent.sh");
/// The user `nobody`.
const USER: u32 = 65534;

/// The settings that the Job and the pods of one probe share.
#[derive(Clone, Debug, Default)]
pub struct Template {
    /// The name of the Job and of the ephemeral container, and the prefix of the pods' names.
    pub name: String,
    /// The Service's namespace.
    pub namespace: String,
    /// An image with BusyBox's tools.
    pub image: String,
    /// The time after which the cluster removes the objects by itself.
    pub deadline: Duration,
    /// Whether admission assigns the user ID and rejects pods that request another ID, as on OpenShift.
    pub user_is_assigned: bool,
    /// Whether the pods set no resource requests or limits, so that the defaults of a LimitRange apply.
    pub omits_resources: bool,
}

impl Template {
    /// A Job that starts no pods itself. It owns the probe's pods, so that they are deleted together with the Job at the deadline.
    #[must_use]
    pub fn job(&self) -> Value {
        let container = json!({"name": "unused", "image": self.image, "securityContext": self.security(), "resources": resources()});
        json!({
            "apiVersion": "batch/v1",
            "kind": "Job",
            "metadata": {"name": self.name, "namespace": self.namespace},
            "spec": {
                "parallelism": 0,
                "activeDeadlineSeconds": self.deadline.as_secs(),
                "ttlSecondsAfterFinished": 0,
                "template": {"spec": {"restartPolicy": "Never", "containers": [container]}},
            },
        })
    }

    /// The name of the pod for a task of the plan.
    #[must_use]
    pub fn pod_name(&self, index: usize) -> String {
        format!("{}-{index}", self.name)
    }

    /// The pod for a task. It has no labels, so no Service selects it. If admission adds labels, the readiness gate still keeps the pod
    /// from becoming ready.
    #[must_use]
    pub fn pod(&self, index: usize, task: &Task, job_uid: Option<&str>) -> Value {
        let mut container = self.container(task);
        if !self.omits_resources {
            container["resources"] = resources();
        }
        let mut pod = json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {
                "name": self.pod_name(index),
                "namespace": self.namespace,
                // A sidecar proxy would accept every connection itself.
                "annotations": {"sidecar.istio.io/inject": "false", "linkerd.io/inject": "disabled"},
            },
            "spec": {
                "containers": [container],
                "restartPolicy": "Never",
                "activeDeadlineSeconds": self.deadline.as_secs(),
                "terminationGracePeriodSeconds": 0,
                "automountServiceAccountToken": false,
                "enableServiceLinks": false,
                "hostNetwork": task.client.kind == ClientKind::Node,
                "readinessGates": [{"conditionType": "service-control-plane.io/never-ready"}],
                "nodeSelector": {keys::OS: "linux"},
                "tolerations": task.tolerations,
            },
        });
        if let Some(uid) = job_uid {
            pod["metadata"]["ownerReferences"] =
                json!([{"apiVersion": "batch/v1", "kind": "Job", "name": self.name, "uid": uid}]);
        }
        // Unlike `nodeName`, an affinity lets the scheduler report why a pod does not fit.
        if let Some(node) = &task.client.node {
            let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
            pod["spec"]["affinity"] = json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}});
        }
        pod
    }

    /// The strategic merge patch that adds a task's ephemeral container to its backend pod.
    #[must_use]
    pub fn backend_patch(&self, task: &Task) -> Value {
        let mut container = self.container(task);
        container["env"] = json!([{"name": "LISTENERS", "value": "1"}]);
        json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": task.client.pod, "namespace": self.namespace},
            "spec": {"ephemeralContainers": [container]},
        })
    }

    fn container(&self, task: &Task) -> Value {
        let mut args = vec![CONNECT_TIMEOUT.as_secs().to_string()];
        for target in &task.targets {
            let kind = match target.ip() {
                _ if target.kind == TargetKind::Name => "name",
                Some(_) => "address",
                None => "host",
            };
            let port = target.port.unwrap_or_default();
            args.extend([kind.to_owned(), target.host.clone(), port.to_string(), target.samples.to_string()]);
        }
        json!({
            "name": self.name,
            "image": self.image,
            "imagePullPolicy": "IfNotPresent",
            "command": ["sh", "-c", AGENT, "probe"],
            "args": args,
            "terminationMessagePolicy": "FallbackToLogsOnError",
            "securityContext": self.security(),
        })
    }

    /// A security context that satisfies the `restricted` Pod Security level.
    fn security(&self) -> Value {
        let mut context = json!({
            "runAsNonRoot": true,
            "allowPrivilegeEscalation": false,
            "readOnlyRootFilesystem": true,
            "capabilities": {"drop": ["ALL"]},
            "seccompProfile": {"type": "RuntimeDefault"},
        });
        if !self.user_is_assigned {
            context["runAsUser"] = USER.into();
        }
        context
    }
}

/// The resources of a container. Both requests and limits are set, because a ResourceQuota may require both.
fn resources() -> Value {
    json!({"requests": {"cpu": "10m", "memory": "16Mi"}, "limits": {"cpu": "500m", "memory": "128Mi"}})
}
