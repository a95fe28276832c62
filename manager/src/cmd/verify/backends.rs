//! The pods behind the run's Services. They are `probe`'s pods, changed to sleep and to have a readiness that the run controls.

use serde_json::{Value as Json, json};
use service_client::source::Query;
use service_controllers::keys::ZONE;
use service_controllers::probe::{Task, Template};
use tokio::sync::Mutex;

use super::api::{Api, NAMESPACES, condition, items, name_of};
use super::outcome::{Outcome, Stop, ensure};
use crate::cmd::probe::pods::{PodError, Pods, describe};

const READINESS_GATE: &str = "service-control-plane.io/verify-ready";
/// The name of each pod's container port.
pub(super) const PORT_NAME: &str = "web";

pub(super) struct Backends<'a> {
    api: &'a Api,
    template: Template,
    pods: Mutex<Pods<'a>>,
}

impl<'a> Backends<'a> {
    pub(super) fn new(api: &'a Api, template: Template) -> Self {
        Self { api, pods: Mutex::new(Pods::new(&api.client, &template, api.timeout)), template }
    }

    pub(super) fn path(&self, pod: &Json) -> String {
        format!("{NAMESPACES}/{}/pods/{}", self.template.namespace, name_of(pod))
    }

    /// The nodes that can run the pods. A control plane without any nodes is tested as far as possible.
    pub(super) async fn usable_nodes(&self) -> Outcome<Vec<Json>> {
        let mut nodes: Vec<Json> = self.api.list(Query::list("/api/v1/nodes")).await?;
        if nodes.is_empty() {
            return Err(Stop::skip("the cluster has no node to run a pod; a lab needs --nodes"));
        }
        nodes.retain(is_usable);
        if nodes.is_empty() {
            let why = "no node can run a pod: every Linux node is unready, cordoned or tainted; see `kubectl describe nodes`, \
                       or use --skip conditions,named-ports,zone-hints";
            return Err(Stop::Abort(why.to_owned()));
        }
        Ok(nodes)
    }

    /// Starts an unready pod of `app` for each container port, and returns the pods once they run.
    pub(super) async fn start(&self, app: &str, ports: &[u16], zone: Option<&str>) -> Outcome<Vec<Json>> {
        self.usable_nodes().await?;
        let mut pods = self.pods.lock().await;
        if pods.is_empty() {
            self.wait_for_service_account()
                .await
                .map_err(|stop| Stop::Abort(format!("cannot create pods: {stop}")))?;
            pods.prepare(&Task::default()).await?;
        }
        let mut names = Vec::new();
        for port in ports {
            self.api.check_interrupted()?;
            names.push(pods.start_edited(&Task::default(), |pod| self.edit(pod, app, *port, zone)).await?);
        }
        let mut running = Vec::new();
        for name in names {
            let pod = self.api.interrupted.run_until_cancelled(pods.running(&name, self.api.timeout)).await;
            self.api.check_interrupted()?;
            running.push(json!(pod.transpose()?));
        }
        Ok(running)
    }

    /// Admission rejects pods until a controller has given the new namespace its ServiceAccount.
    async fn wait_for_service_account(&self) -> Outcome<()> {
        let path = format!("{NAMESPACES}/{}/serviceaccounts/default", self.template.namespace);
        let exists =
            async || ensure(!self.api.get(&path).await?.is_null(), "a default ServiceAccount", "none");
        self.api.eventually(exists).await
    }

    fn edit(&self, pod: &mut Json, app: &str, port: u16, zone: Option<&str>) {
        pod["metadata"]["labels"] = json!({"app": app});
        pod["spec"]["readinessGates"] = json!([{"conditionType": READINESS_GATE}]);
        if let Some(zone) = zone {
            pod["spec"]["nodeSelector"][ZONE] = zone.into();
        }
        // As the container's first process, `sleep` ignores SIGTERM, so a deleted pod stays for its grace period.
        let container = &mut pod["spec"]["containers"][0];
        container["command"] = json!(["sleep"]);
        container["args"] = json!([self.template.deadline.as_secs().to_string()]);
        container["ports"] = json!([{"name": PORT_NAME, "containerPort": port}]);
        // The lab's simulated pods should do the same.
        let annotations = &mut pod["metadata"]["annotations"];
        annotations["lab.service-controller-manager.io/start-after"] = "0s".into();
        annotations["lab.service-controller-manager.io/ends-after"] = "1h".into();
    }

    /// Sets a pod's readiness gate, and waits until its kubelet has followed.
    pub(super) async fn set_ready(&self, pod: &Json, is_ready: bool) -> Outcome<()> {
        let (path, status) = (self.path(pod), if is_ready { "True" } else { "False" });
        let patch = json!({"status": {"conditions": [{"type": READINESS_GATE, "status": status}]}});
        self.api.patch(&format!("{path}/status"), &patch).await?;
        self.api.wait_for_condition(&path, "Ready", status).await
    }

    pub(super) async fn remove(self) {
        self.pods.into_inner().remove().await;
    }
}

fn is_usable(node: &Json) -> bool {
    condition(node, "Ready").is_some_and(|ready| ready["status"] == "True")
        && node["metadata"]["labels"]["kubernetes.io/os"] == "linux"
        && node["spec"]["unschedulable"] != true
        && items(&node["spec"]["taints"]).all(|taint| taint["effect"] == "PreferNoSchedule")
}

impl From<PodError> for Stop {
    /// Leaves out the advice about flags that only `probe` has.
    fn from(error: PodError) -> Self {
        Self::Abort(match error {
            PodError::Request { action, source, .. } => format!("cannot {action}: {}", describe(&source)),
            PodError::Unschedulable { pod, why } => format!("no node can run {pod}: {why}"),
            PodError::Timeout { pod, why } => format!("{pod} did not start in time: {why}; raise --timeout"),
            error => error.to_string(),
        })
    }
}
