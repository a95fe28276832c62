//! Creates a probe's pods, waits for their results, and removes them. `verify` runs its pods in the same way.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use kube::{Api, Client};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use service_client::error::{single_line, with_causes};
use service_findings::probe::{Incomplete, Plan, Results, Task, Template};
use tokio::time::{Instant, sleep};

use super::{objects, progress};

/// The interval at which the pods are polled. Polling is enough for a few pods and a few seconds, and it needs no permission to watch.
const POLL: Duration = Duration::from_millis(400);

#[derive(Debug, thiserror::Error)]
pub enum PodError {
    #[error("cannot {action}: {}{}", describe(source), advice(source, permission_hint))]
    Request { action: &'static str, permission_hint: &'static str, source: Box<kube::Error> },
    #[error("cannot build a manifest: {0}")]
    Manifest(#[from] serde_json::Error),
    #[error("{pod} cannot be scheduled: {why} Choose other nodes with --node")]
    Unschedulable { pod: String, why: String },
    #[error("{pod} cannot pull its image: {why}; choose another with --image")]
    Image { pod: String, why: String },
    #[error("the container in {pod} failed: {why}; --image must have BusyBox's tools")]
    Container { pod: String, why: String },
    #[error("{pod} failed: {why}")]
    Failed { pod: String, why: String },
    #[error("{pod} did not finish in time: {why}; raise --timeout, or choose other nodes with --node")]
    Timeout { pod: String, why: String },
    #[error("cannot read the termination message of {pod}: {source}")]
    Results { pod: String, source: Incomplete },
}

impl PodError {
    /// Whether the user lacks a permission.
    pub(super) fn is_unauthorized(&self) -> bool {
        matches!(self, Self::Request { source, .. } if is_unauthorized(source))
    }

    fn is_denied_by_admission(&self) -> bool {
        matches!(self, Self::Request { source, .. } if is_status(source, 403) && !is_unauthorized(source))
    }
}

const NEEDS_PODS: &str = "; probe needs to create, get and delete pods in the Service's namespace";
const NEEDS_HOST_NETWORK: &str = "; --host-network needs a namespace with the privileged Pod Security level";
const NEEDS_QUOTA: &str =
    "; probe needs room in the ResourceQuota for one pod on each node; choose fewer nodes with --node";
const NEEDS_EPHEMERAL: &str = "; --inspect-backend needs permission to patch pods/ephemeralcontainers";

fn request_error(
    action: &'static str,
    permission_hint: &'static str,
) -> impl FnOnce(kube::Error) -> PodError {
    move |source| PodError::Request { action, permission_hint, source: Box::new(source) }
}

pub(crate) fn describe(error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) => single_line(&status.message),
        error => with_causes(error),
    }
}

/// Whether authorization denied the request. A 403 can also come from admission, and only the API server's message distinguishes them.
pub(crate) fn is_unauthorized(error: &kube::Error) -> bool {
    is_status(error, 403) && describe(error).contains(" is forbidden: User ")
}

fn advice(error: &kube::Error, permission_hint: &'static str) -> &'static str {
    if is_unauthorized(error) {
        permission_hint
    } else if describe(error).contains("hostNetwork") {
        NEEDS_HOST_NETWORK
    } else if describe(error).contains("exceeded quota") {
        NEEDS_QUOTA
    } else {
        ""
    }
}

fn is_status(error: &kube::Error, code: u16) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == code)
}

/// The objects of one probe. Call [`Self::remove`] even if [`Self::create`] fails.
pub(crate) struct Pods<'a> {
    client: &'a Client,
    api: Api<Pod>,
    jobs: Api<Job>,
    template: Template,
    /// Replaces the template's resource requests and limits, if admission rejects the template's values.
    resources: Option<Value>,
    labels: BTreeMap<String, String>,
    deadline: Instant,
    /// Whether the Job may exist. Like `started`, this field is set before the request is sent, because a failed request may still have
    /// taken effect.
    has_job: bool,
    /// The number of pods for which a create request was sent.
    started: usize,
    job_uid: Option<String>,
}

impl<'a> Pods<'a> {
    pub(crate) fn new(client: &'a Client, template: &Template, timeout: Duration) -> Self {
        let namespace = &template.namespace;
        let (api, jobs) =
            (Api::namespaced(client.clone(), namespace), Api::namespaced(client.clone(), namespace));
        Self {
            client,
            api,
            jobs,
            template: template.clone(),
            deadline: Instant::now() + timeout,
            resources: None,
            labels: BTreeMap::new(),
            has_job: false,
            started: 0,
            job_uid: None,
        }
    }

    /// Adds labels to the pods and their Job.
    pub(crate) fn with_labels(self, labels: BTreeMap<String, String>) -> Self {
        Self { labels, ..self }
    }

    fn add_labels(&self, object: &mut Value) {
        for (key, value) in &self.labels {
            object["metadata"]["labels"][key] = value.as_str().into();
        }
    }

    pub(super) async fn create(&mut self, plan: &Plan) -> Result<(), PodError> {
        if let Some(task) = plan.pods.first() {
            self.prepare(task).await?;
        }
        self.start(&plan.pods).await
    }

    /// Checks that a task's pod can be created and removed, and creates the Job that will own the pods.
    pub(crate) async fn prepare(&mut self, task: &Task) -> Result<(), PodError> {
        self.choose_resources(task).await?;
        // Before creating anything, check that the user may delete pods. The check deletes a pod that does not exist yet.
        delete(&self.api, &self.template.pod_name(0))
            .await
            .map_err(request_error("delete pods", NEEDS_PODS))?;
        self.job_uid = self.create_job().await?;
        Ok(())
    }

    /// Uses dry runs to find resource requests and limits that admission accepts.
    ///
    /// These are tried in order:
    ///
    /// 1. The template's small requests. They fit on a busy node, but a LimitRange may reject them.
    /// 2. No requests or limits. A LimitRange with a minimum or a maximum then fills in its defaults.
    /// 3. Requests that equal the limits. They satisfy a LimitRange that only restricts the ratio of limit to request.
    async fn choose_resources(&mut self, task: &Task) -> Result<(), PodError> {
        let dry_run = PostParams { dry_run: true, ..PostParams::default() };
        let error = match self.create_pod(&dry_run, self.next_pod(task)).await {
            Err(error) if error.is_denied_by_admission() => error,
            result => return result,
        };
        let amounts = json!({"cpu": "200m", "memory": "128Mi"});
        for resources in [json!({}), json!({"requests": amounts, "limits": amounts})] {
            self.resources = Some(resources);
            if self.create_pod(&dry_run, self.next_pod(task)).await.is_ok() {
                return Ok(());
            }
        }
        Err(error)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.started == 0
    }

    /// Creates a pod for each task.
    pub(super) async fn start(&mut self, tasks: &[Task]) -> Result<(), PodError> {
        for task in tasks {
            self.start_edited(task, |_| ()).await?;
        }
        Ok(())
    }

    /// Creates a task's pod and returns the pod's name. `edit` can change the manifest first.
    pub(crate) async fn start_edited(
        &mut self,
        task: &Task,
        edit: impl FnOnce(&mut Value),
    ) -> Result<String, PodError> {
        let (name, mut pod) = (self.template.pod_name(self.started), self.next_pod(task));
        edit(&mut pod);
        self.started += 1;
        self.create_pod(&PostParams::default(), pod).await.map(|()| name)
    }

    fn next_pod(&self, task: &Task) -> Value {
        let mut pod = self.template.pod(self.started, task, self.job_uid.as_deref());
        self.add_labels(&mut pod);
        if let Some(resources) = &self.resources {
            pod["spec"]["containers"][0]["resources"] = resources.clone();
        }
        pod
    }

    async fn create_pod(&self, params: &PostParams, pod: Value) -> Result<(), PodError> {
        let created = self.api.create(params, &serde_json::from_value(pod)?).await;
        created.map(drop).map_err(request_error("create pods", NEEDS_PODS))
    }

    /// Creates a Job to own the pods, and returns the Job's UID. If this command is killed, the cluster removes the pods together with the
    /// Job. If the API server rejects the Job, this returns `None` and the probe continues without a Job.
    async fn create_job(&mut self) -> Result<Option<String>, PodError> {
        let mut job = self.template.job();
        self.add_labels(&mut job);
        self.add_labels(&mut job["spec"]["template"]);
        let job = serde_json::from_value(job)?;
        let created = async {
            delete(&self.jobs, &self.template.name).await?;
            self.has_job = true;
            self.jobs.create(&PostParams::default(), &job).await
        };
        match created.await {
            Ok(job) => Ok(job.metadata.uid),
            Err(error @ kube::Error::Api(_)) => {
                let why = describe(&error);
                progress(&format!(
                    "warning: if this command is killed, its pods stop but are not deleted: {why}"
                ));
                Ok(None)
            }
            Err(error) => Err(request_error("create a Job", "")(error)),
        }
    }

    /// Waits for the results of `tasks`, which must be the most recently started tasks.
    pub(super) async fn results(&self, plan: &Plan, tasks: &[Task]) -> Result<Results, PodError> {
        let first = self.started - tasks.len();
        let waits = tasks.iter().enumerate().map(|(index, task)| async move {
            let pod = self.template.pod_name(first + index);
            let message = self.termination_message(&pod, task).await?;
            progress(&format!("Finished from {}.", task.client));
            Ok::<_, PodError>((pod, task, message))
        });
        let mut results = Results::default();
        for (pod, task, message) in try_join_all(waits).await? {
            results.read(plan, task, &message).map_err(|source| PodError::Results { pod, source })?;
        }
        Ok(results)
    }

    /// Adds an ephemeral container to the backend pod that the task names, and runs the task in that container.
    pub(super) async fn inspect(
        &self,
        plan: &Plan,
        task: &Task,
        results: &mut Results,
    ) -> Result<(), PodError> {
        let pod = task.client.pod.clone().unwrap_or_default();
        let patch = Patch::Strategic(self.template.backend_patch(task));
        let patched = self.api.patch_ephemeral_containers(&pod, &PatchParams::default(), &patch).await;
        patched.map_err(request_error("add an ephemeral container", NEEDS_EPHEMERAL))?;
        let message = self.termination_message(&pod, task).await?;
        results.read(plan, task, &message).map_err(|source| PodError::Results { pod, source })
    }

    async fn termination_message(&self, name: &str, task: &Task) -> Result<String, PodError> {
        let node = task.client.node.as_ref().map_or_default(|node| format!(" on {node}"));
        let pod = format!("pod {name}{node}");
        loop {
            let current = self.api.get(name).await.map_err(request_error("get pods", NEEDS_PODS))?;
            let status = current.status.unwrap_or_default();
            if let Some(outcome) = container_outcome(&pod, &status, &self.template.name) {
                return outcome;
            }
            if Instant::now() >= self.deadline {
                return Err(self.timed_out(name, pod, status).await);
            }
            sleep(POLL).await;
        }
    }

    /// Waits until a pod runs and has an address.
    pub(crate) async fn running(&self, name: &str, timeout: Duration) -> Result<Pod, PodError> {
        let (pod, deadline) = (format!("pod {name} ({})", self.template.image), Instant::now() + timeout);
        loop {
            let current = self.api.get(name).await.map_err(request_error("get pods", NEEDS_PODS))?;
            let status = current.status.clone().unwrap_or_default();
            if container_outcome(&pod, &status, &self.template.name).transpose()?.is_some() {
                return Err(PodError::Container { pod, why: "it exited early".to_owned() });
            }
            if status.phase.as_deref() == Some("Running") && status.pod_ip.is_some() {
                return Ok(current);
            }
            if Instant::now() >= deadline {
                return Err(self.timed_out(name, pod, status).await);
            }
            sleep(POLL).await;
        }
    }

    async fn timed_out(&self, name: &str, pod: String, status: PodStatus) -> PodError {
        let warning = objects::last_warning(self.client, &self.template.namespace, name).await;
        let why = warning.unwrap_or_else(|| format!("it is {}", status.phase.unwrap_or_default()));
        PodError::Timeout { pod, why: single_line(&why) }
    }

    /// Deletes the pods and the Job. A failure only prints a warning, so that it hides neither the results nor an earlier error.
    pub(crate) async fn remove(self) {
        let names: Vec<_> = (0..self.started).map(|index| self.template.pod_name(index)).collect();
        let pods = join_all(names.iter().map(|name| delete(&self.api, name))).await;
        let job = if self.has_job { delete(&self.jobs, &self.template.name).await } else { Ok(()) };
        if let Some(error) = pods.into_iter().chain([job]).find_map(Result::err) {
            let (name, why) = (&self.template.name, describe(&error));
            progress(&format!("warning: cannot delete Job {name} and pods {name}-*: {why}"));
        }
    }
}

/// Returns a container's termination message, or an error if the container failed or cannot start. Returns `None` while the container is
/// starting or running.
fn container_outcome(pod: &str, status: &PodStatus, container: &str) -> Option<Result<String, PodError>> {
    let pod = pod.to_owned();
    let cause = |reason: &Option<String>, message: &Option<String>| {
        single_line(
            message
                .as_deref()
                .filter(|text| !text.is_empty())
                .or(reason.as_deref())
                .unwrap_or("no reason given")
                .trim(),
        )
    };
    let mut containers =
        status.container_statuses.iter().chain(&status.ephemeral_container_statuses).flatten();
    let state = containers
        .find(|entry| entry.name == container)
        .and_then(|entry| entry.state.clone())
        .unwrap_or_default();
    if let Some(end) = state.terminated.as_ref().filter(|end| end.exit_code == 0) {
        return Some(Ok(end.message.clone().unwrap_or_default()));
    }
    // The kubelet gives a reason if it rejects or evicts the pod.
    if status.phase.as_deref() == Some("Failed") && status.reason.is_some() {
        return Some(Err(PodError::Failed { pod, why: cause(&status.reason, &status.message) }));
    }
    if let Some(end) = state.terminated {
        return Some(Err(PodError::Container { pod, why: cause(&end.reason, &end.message) }));
    }
    if let Some(waiting) = state.waiting {
        let why = cause(&waiting.reason, &waiting.message);
        return match waiting.reason.as_deref()? {
            "ErrImagePull" | "ImagePullBackOff" | "ErrImageNeverPull" | "InvalidImageName" => {
                Some(Err(PodError::Image { pod, why }))
            }
            "CreateContainerConfigError" => Some(Err(PodError::Failed { pod, why })),
            _ => None,
        };
    }
    let condition =
        status.conditions.iter().flatten().find(|entry| entry.reason.as_deref() == Some("Unschedulable"))?;
    Some(Err(PodError::Unschedulable { pod, why: cause(&condition.reason, &condition.message) }))
}

/// Deletes an object and its dependents, unless it is already gone.
async fn delete<K: Clone + DeserializeOwned + std::fmt::Debug>(api: &Api<K>, name: &str) -> kube::Result<()> {
    match api.delete(name, &DeleteParams::background()).await {
        Err(error) if !is_status(&error, 404) => Err(error),
        _ => Ok(()),
    }
}
