//! Workloads, and the pods and nodes that are simulated for them.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::{Error, Value, json};
use service_api::keys;
use service_api::labels::Selector;
use service_client::objects::PodSpecWire;
use service_client::text::{Labels, Text};
use service_endpoints::objects::NamedPort;

use super::strict::field;
use crate::explain::profile::{Profile, injection};
use crate::explain::related::{ObjectId, Template};
use crate::explain::snapshot::declared_ports;

/// The maximum number of pods that are simulated for all manifests together.
pub(crate) const MAX_PODS: usize = 100_000;

/// The built-in kinds with a pod template.
pub(super) const KINDS: [&str; 7] =
    ["Deployment", "StatefulSet", "DaemonSet", "ReplicaSet", "ReplicationController", "Job", "CronJob"];

/// The properties of a workload or a Pod manifest that affect Services.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts about the object")]
pub(crate) struct Workload {
    /// The number of pods, or `None` for one pod on each node.
    pub(crate) replicas: Option<usize>,
    pub(crate) labels: Labels,
    pub(crate) selector: Option<Selector>,
    pub(crate) ports: Vec<NamedPort>,
    pub(crate) profile: Arc<Profile>,
    /// Whether applying the workload replaces the pods that it already has.
    pub(crate) rolls_out: bool,
    /// Whether the manifest leaves the number of replicas to the cluster.
    pub(crate) autoscaled: bool,
    /// Whether the workload comes from a cluster rather than from a manifest.
    pub(crate) stored: bool,
    /// The number of a StatefulSet's first pod.
    pub(crate) first_ordinal: usize,
    uid: Option<String>,
    recreates: bool,
    lacks_nodes: bool,
    hostname: String,
    subdomain: String,
    service_name: Option<String>,
    failure: Option<String>,
}

pub(super) fn template_path(kind: &str) -> &'static [&'static str] {
    match kind {
        "Pod" => &[],
        "CronJob" => &["spec", "jobTemplate", "spec", "template"],
        _ => &["spec", "template"],
    }
}

/// Whether a custom resource has a selector and a pod template like a Deployment. Examples are an Argo Rollout and a DeploymentConfig.
pub(super) fn is_custom_workload(object: &Value) -> bool {
    object["spec"]["selector"].is_object() && object["spec"]["template"]["spec"]["containers"].is_array()
}

/// Returns the workload that is scaled by a custom resource: an Argo Rollout's `workloadRef` or a KEDA `scaleTargetRef`.
pub(super) fn scaled_by(object: &Value, namespace: &str) -> Option<ObjectId> {
    let target = object["spec"].get("workloadRef").or(object["spec"].get("scaleTargetRef"))?;
    Some(ObjectId::new(target["kind"].as_str().unwrap_or("Deployment"), namespace, target["name"].as_str()?))
}

fn pod_labels(kind: &str, object: &Value) -> Result<Labels, Error> {
    let labels: BTreeMap<String, String> =
        field(object, &[template_path(kind), &["metadata", "labels"]].concat())?;
    Ok(labels.into_iter().map(|(key, value)| (Text::from(key), Text::from(value))).collect())
}

/// The pod labels of a Helm hook that runs while its release serves traffic.
pub(super) fn hook_labels(kind: &str, object: &Value) -> Option<Labels> {
    let events = object["metadata"]["annotations"]["helm.sh/hook"].as_str()?;
    pod_labels(kind, object).ok().filter(|_| events.contains("upgrade") || events.contains("post-install"))
}

impl Workload {
    /// Reads a workload. Returns `None` for a workload that is managed by another workload, for a stored Job, and for a Helm hook.
    pub(super) fn read(kind: &str, object: &Value, rolls_out: bool) -> Result<Option<Self>, Error> {
        let (metadata, is_job) = (&object["metadata"], matches!(kind, "Job" | "CronJob"));
        let is_managed = matches!(kind, "ReplicaSet" | "ReplicationController")
            && metadata["ownerReferences"][0].is_object();
        let is_hook = (is_job || kind == "Pod") && metadata["annotations"]["helm.sh/hook"].is_string();
        if is_managed || is_hook || (is_job && metadata["uid"].is_string()) {
            return Ok(None);
        }
        let template = template_path(kind);
        let pod: PodSpecWire = field(object, &[template, &["spec"]].concat())?;
        let replicas: Option<usize> = field(object, &["spec", "replicas"])?;
        let selector: LabelSelector = field(object, &["spec", "selector"])?;
        let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
        let failure = conditions
            .find(|condition| condition["type"] == "ReplicaFailure" && condition["status"] == "True");
        let text = |value: &Value| value.as_str().filter(|text| !text.is_empty()).map(ToOwned::to_owned);
        let pod_template = template.iter().fold(object, |value, name| &value[name]);
        let mut profile = Profile::read(&pod_template["spec"]);
        profile.injection = injection(&pod_template["metadata"]);
        Ok(Some(Self {
            replicas: (kind != "DaemonSet").then_some(replicas.unwrap_or(1)),
            labels: pod_labels(kind, object)?,
            selector: Selector::from_label_selector(&selector).ok().filter(|selector| !selector.is_empty()),
            ports: declared_ports(&pod),
            recreates: object["spec"]["strategy"]["type"] == "Recreate",
            // The status is also zero until the controller has seen the DaemonSet.
            lacks_nodes: object["status"]["desiredNumberScheduled"] == 0
                && object["status"]["observedGeneration"].as_i64() >= metadata["generation"].as_i64(),
            profile: profile.into(),
            stored: false,
            first_ordinal: field::<u32>(object, &["spec", "ordinals", "start"])?
                .try_into()
                .unwrap_or_default(),
            rolls_out,
            autoscaled: replicas.is_none(),
            uid: text(&metadata["uid"]),
            hostname: pod.hostname,
            subdomain: pod.subdomain,
            service_name: text(&object["spec"]["serviceName"]),
            failure: failure.and_then(|condition| text(&condition["message"])),
        }))
    }

    pub(super) fn service_name(&self) -> Option<&str> {
        self.service_name.as_deref()
    }

    pub(super) fn template(&self) -> Template {
        Template {
            uid: self.uid.clone(),
            labels: self.labels.clone(),
            selector: self.selector.clone(),
            ports: self.ports.clone(),
            replicas: self.replicas,
            lacks_nodes: self.stored && self.lacks_nodes,
            failure: self.failure.clone(),
            recreates: self.recreates,
            stored: self.stored,
        }
    }

    /// Builds a pod of the workload that is not scheduled yet.
    pub(super) fn pod(&self, id: &ObjectId, name: &str, ordinal: usize) -> Value {
        let port = |port: &NamedPort| json!({"name": port.name, "containerPort": port.number, "protocol": port.protocol});
        let ports: Vec<Value> = self.ports.iter().map(port).collect();
        let mut pod = json!({
            "metadata": {"namespace": id.key.0, "labels": self.labels},
            "spec": {"hostname": self.hostname, "subdomain": self.subdomain, "containers": [{"ports": ports}]},
        });
        if id.kind == "StatefulSet" {
            pod["spec"]["hostname"] = name.into();
            pod["spec"]["subdomain"] = self.service_name().unwrap_or_default().into();
            pod["metadata"]["labels"][keys::POD_NAME] = name.into();
            pod["metadata"]["labels"][keys::POD_INDEX] = ordinal.to_string().into();
        } else if id.kind == "Job" {
            for label in ["job-name", "batch.kubernetes.io/job-name"] {
                pod["metadata"]["labels"][label] = id.key.1.as_str().into();
            }
        }
        pod
    }
}

/// The address of a simulated pod.
pub(crate) fn pod_address(number: usize, ipv6: bool) -> IpAddr {
    let number = u32::try_from(number).unwrap_or(u32::MAX) & 0x3f_ffff;
    if ipv6 {
        Ipv6Addr::from((0xfd00_u128 << 112) | (0x51_u128 << 96) | u128::from(number + 1)).into()
    } else {
        // 100.64.0.0/10 is shared address space (RFC 6598), which real pods rarely use.
        Ipv4Addr::from(0x6440_0000_u32 | (number + 1)).into()
    }
}

/// Makes a pod ready on a node. The pod gets one address for each entry of `families` (true means IPv6), derived from `number`.
pub(crate) fn start_on_node(pod: &mut Value, name: &str, node: &str, number: usize, families: &[bool]) {
    let ips: Vec<Value> = families.iter().map(|ipv6| json!({"ip": pod_address(number, *ipv6)})).collect();
    pod["metadata"]["name"] = name.into();
    pod["metadata"]["uid"] = format!("sim-pod-{name}-{number}").into();
    pod["spec"]["nodeName"] = node.into();
    pod["status"] = json!({
        "phase": "Running", "podIP": ips.first().map(|ip| ip["ip"].clone()), "podIPs": ips,
        "conditions": [{"type": "Ready", "status": "True"}, {"type": "ContainersReady", "status": "True"}],
    });
}

/// A node that is ready.
pub(crate) fn node(name: &str, zone: &str, milli_cpu: i64) -> Value {
    json!({
        "metadata": {"name": name, "labels": {keys::ZONE: zone}},
        "status": {"allocatable": {"cpu": format!("{milli_cpu}m")}, "conditions": [{"type": "Ready", "status": "True"}]},
    })
}
