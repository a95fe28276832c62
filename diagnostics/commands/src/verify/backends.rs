//! The pods behind the Services that a `verify` run creates. They are built like the pods of `probe`, but they only sleep, and the run
//! controls their readiness.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;

use crate::input::Query;
use http::Method;
use serde_json::{Value as Json, json};
use service_api::keys::{ENDS_AFTER, OS, ZONE};
use service_findings::probe::{Task, Template};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::api::{Api, LONGEST_PAUSE, NAMESPACES, QUOTA_LAG, is_ready, items, name_of};
use super::outcome::{Outcome, Stop};
use super::policy;
use super::services::STEP_LABEL;
use crate::probe::pods::{PodError, Pods, describe};

const READINESS_GATE: &str = "service-control-plane.io/verify-ready";
/// The name of each pod's container port.
pub(super) const PORT_NAME: &str = "web";

pub(super) struct Backends<'a> {
    api: &'a Api,
    template: Template,
    labels: BTreeMap<String, String>,
    pods: Mutex<Pods<'a>>,
    /// The names of the current step's pods.
    started: RefCell<Vec<String>>,
    /// Why a pod could not start. Later steps report this reason immediately instead of waiting for the same failure.
    start_failure: OnceCell<String>,
}

impl<'a> Backends<'a> {
    pub(super) fn new(api: &'a Api, template: Template, labels: BTreeMap<String, String>) -> Self {
        let pods = Mutex::new(Pods::new(&api.client, &template, api.timeout).with_labels(labels.clone()));
        Self { api, template, labels, pods, started: RefCell::default(), start_failure: OnceCell::new() }
    }

    pub(super) fn path(&self, name: &str) -> String {
        format!("{NAMESPACES}/{}/pods/{name}", self.template.namespace)
    }

    /// The nodes that can run the pods. If the cluster has no nodes at all, the step is skipped, so that the other steps still test the
    /// control plane.
    pub(super) async fn usable_nodes(&self) -> Outcome<Vec<Json>> {
        let mut nodes: Vec<Json> = self.api.list(Query::list("/api/v1/nodes")).await?;
        if nodes.is_empty() {
            return Err(Stop::skip("the cluster has no node to run a pod; a lab needs --nodes"));
        }
        nodes.retain(is_usable);
        if nodes.is_empty() {
            let reason = "no node can run a pod: every Linux node is unready, cordoned or tainted; see `kubectl describe nodes`, \
                       or use --skip slice-labels,conditions,named-ports,zone-hints";
            return Err(Stop::Blocked(reason.to_owned()));
        }
        Ok(nodes)
    }

    /// Starts one pod for each entry of `ports`, and returns the pods once they run. The pods stay unready until `set_ready` is called.
    pub(super) async fn start(&self, step: &str, ports: &[u16], zone: Option<&str>) -> Outcome<Vec<Json>> {
        if let Some(start_failure) = self.start_failure.get() {
            return Err(Stop::Blocked(start_failure.clone()));
        }
        let outcome = self.try_start(step, ports, zone).await;
        if let Err(Stop::Blocked(start_failure)) = &outcome {
            self.start_failure.get_or_init(|| start_failure.clone());
        }
        outcome
    }

    async fn try_start(&self, step: &str, ports: &[u16], zone: Option<&str>) -> Outcome<Vec<Json>> {
        self.usable_nodes().await?;
        let mut pods = self.pods.lock().await;
        if pods.is_empty() {
            self.wait_for_service_account()
                .await
                .map_err(|stop| Stop::Blocked(format!("cannot create pods: {stop}")))?;
            retry_on_quota(async || pods.prepare(&Task::default()).await).await?;
        }
        let mut names = Vec::new();
        for port in ports {
            self.api.check_interrupted()?;
            let edit = |pod: &mut Json| self.edit(pod, step, *port, zone);
            let name = retry_on_quota(async || pods.start_edited(&Task::default(), edit).await).await?;
            self.started.borrow_mut().push(name.clone());
            names.push(name);
        }
        let mut running = Vec::new();
        for name in names {
            let pod = self.api.interrupted.run_until_cancelled(pods.running(&name, self.api.timeout)).await;
            self.api.check_interrupted()?;
            running.push(json!(pod.transpose()?));
        }
        Ok(running)
    }

    /// Waits until pods can be created. kube-apiserver rejects pods until a controller has created the new namespace's ServiceAccount.
    ///
    /// The lab does not require that account and may never create it. So instead of looking for the account, this tries to create a pod as
    /// a dry run. A rejection for any other reason is reported later, when the real pod is created.
    async fn wait_for_service_account(&self) -> Outcome<()> {
        let path = format!("{NAMESPACES}/{}/pods?dryRun=All", self.template.namespace);
        let mut pod = self.template.pod(0, &Task::default(), None);
        pod["metadata"]["labels"] = json!(self.labels);
        let try_pod = async || match self.api.send(Method::POST, &path, &pod).await? {
            Err(rejection) if rejection.lacks_service_account() => Err(Stop::fail(
                "serviceaccount-controller to create the default ServiceAccount",
                rejection.to_string(),
            )),
            _ => Ok(()),
        };
        self.api.eventually(try_pod).await
    }

    fn edit(&self, pod: &mut Json, step: &str, port: u16, zone: Option<&str>) {
        pod["metadata"]["labels"][STEP_LABEL] = step.into();
        pod["spec"]["readinessGates"] = json!([{"conditionType": READINESS_GATE}]);
        if let Some(zone) = zone {
            pod["spec"]["nodeSelector"][ZONE] = zone.into();
        }
        // As the container's first process, `sleep` ignores SIGTERM, so a deleted pod stays for its grace period.
        let container = &mut pod["spec"]["containers"][0];
        container["command"] = json!(["sleep"]);
        container["args"] = json!([self.template.deadline.as_secs().to_string()]);
        container["ports"] = json!([{"name": PORT_NAME, "containerPort": port}]);
        // These annotations make the lab's simulated pods behave in the same way.
        let annotations = &mut pod["metadata"]["annotations"];
        annotations["lab.service-controller-manager.io/start-after"] = "0s".into();
        annotations[ENDS_AFTER] = "1h".into();
    }

    /// Sets a pod's readiness gate, and waits until the kubelet has updated the pod's Ready condition to match.
    pub(super) async fn set_ready(&self, pod: &Json, is_ready: bool) -> Outcome<()> {
        let (path, status) = (self.path(name_of(pod)), if is_ready { "True" } else { "False" });
        let patch = json!({"status": {"conditions": [{"type": READINESS_GATE, "status": status}]}});
        self.api.patch(&format!("{path}/status"), &patch).await?;
        self.api.wait_for_condition(&path, "Ready", status).await
    }

    /// Deletes the pods of the step that has ended, which frees their share of a quota.
    pub(super) async fn end_step(&self) -> Outcome<()> {
        for name in self.started.take() {
            self.api.delete(&self.path(&name)).await?;
        }
        Ok(())
    }

    pub(super) async fn remove(self) {
        self.pods.into_inner().remove().await;
    }
}

async fn retry_on_quota<T>(mut create: impl AsyncFnMut() -> Result<T, PodError>) -> Result<T, PodError> {
    let start = Instant::now();
    loop {
        match create().await {
            Err(PodError::Request { source, .. })
                if policy::is_quota(&describe(&source)) && start.elapsed() < QUOTA_LAG =>
            {
                sleep(LONGEST_PAUSE).await;
            }
            result => return result,
        }
    }
}

fn is_usable(node: &Json) -> bool {
    is_ready(node)
        && node["metadata"]["labels"][OS] == "linux"
        && node["spec"]["unschedulable"] != true
        && items(&node["spec"]["taints"]).all(|taint| taint["effect"] == "PreferNoSchedule")
}

impl From<PodError> for Stop {
    /// Converts a pod's error. Any advice about flags that only `probe` has is left out.
    fn from(error: PodError) -> Self {
        Self::Blocked(match error {
            PodError::Request { action, source, .. } => {
                let reason = describe(&source);
                let remedy = policy::remedy(&reason).unwrap_or("use --skip for the steps that need a pod");
                format!("cannot {action}: {reason}; {remedy}")
            }
            PodError::Unschedulable { pod, why } => format!("no node can run {pod}: {why}"),
            PodError::Timeout { pod, why } => format!("{pod} did not start in time: {why}; raise --timeout"),
            error => error.to_string(),
        })
    }
}
