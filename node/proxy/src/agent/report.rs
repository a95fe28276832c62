//! Reports the proxy's problems through logs, Events and metrics. A lasting problem is logged only once.

use std::{
    collections::{BTreeSet, HashMap},
    io,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use k8s_openapi::{
    api::{core::v1::ObjectReference, events::v1 as events},
    apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta},
};
use kube::{
    Api, Client,
    api::PostParams,
    runtime::events::{Event, EventType, Recorder, Reporter as Source},
};

use service_api::address::Family;

use super::{SchedulerProblem, node_problem::NodeProblem, pod_ranges};
use crate::{
    config::Backend,
    endpoint::ServiceKey,
    metrics::Metrics,
    names,
    sync::{PlanInputs, Report},
    track::Cluster,
};

/// The source of Events.
const CONTROLLER: &str = "kube-proxy";
/// A second proxy is suspected after this many repairs in a row, each within `QUIET_PERIOD` of the previous repair.
const SECOND_PROXY_THRESHOLD: usize = 3;
const QUIET_PERIOD: Duration = Duration::from_mins(5);
/// The API's limit for the note of an Event, in bytes.
const NOTE_LIMIT: usize = 1024;
/// The delay in seconds before each attempt to send an Event.
const EVENT_DELAYS: [u64; 6] = [0, 1, 4, 15, 40, 60];

pub(super) struct Reporter {
    client: Client,
    recorder: Recorder,
    metrics: Metrics,
    is_sync_failing: bool,
    rejected: BTreeSet<ServiceKey>,
    node_problem: Option<NodeProblem>,
    last_repair: Instant,
    consecutive_repairs: usize,
    /// The number of repair steps that have not been logged yet.
    repairs: usize,
    logged_warnings: BTreeSet<String>,
    /// The families whose pod range was reported as wrong.
    families_with_wrong_pod_range: Vec<Family>,
    scheduler_problems: HashMap<ServiceKey, SchedulerProblem>,
}

impl Reporter {
    pub(super) fn new(client: Client, node: String, metrics: Metrics) -> Self {
        let source = Source { controller: CONTROLLER.to_owned(), instance: Some(node) };
        Self {
            recorder: Recorder::new(client.clone(), source),
            client,
            metrics,
            is_sync_failing: false,
            rejected: BTreeSet::new(),
            node_problem: None,
            last_repair: Instant::now(),
            consecutive_repairs: 0,
            repairs: 0,
            logged_warnings: BTreeSet::new(),
            families_with_wrong_pod_range: Vec::new(),
            scheduler_problems: HashMap::new(),
        }
    }

    /// Logs when the Node becomes unusable or usable.
    pub(super) fn log_node_problem(&mut self, cluster: &Cluster, problem: Option<NodeProblem>) {
        if std::mem::replace(&mut self.node_problem, problem) == problem {
            return;
        }
        if let Some(problem) = problem {
            tracing::warn!(node = cluster.node_name(), "{problem}");
        } else {
            tracing::info!(node = cluster.node_name(), "the Node is now usable");
        }
    }

    /// Logs once for each family if a Service shows that the pod range is wrong.
    pub(super) fn check_pod_ranges(&mut self, inputs: PlanInputs<'_>, key: &ServiceKey, families: &[Family]) {
        for &family in families {
            if !self.families_with_wrong_pod_range.contains(&family)
                && let Some(mismatch) = pod_ranges::check(inputs, key, family)
            {
                self.families_with_wrong_pod_range.push(family);
                tracing::warn!(
                    "{mismatch}, so the proxy cannot distinguish pods from external clients, which affects masquerading and \
                     externalTrafficPolicy: Local; set --cluster-cidr (clusterCIDR) to the cluster's pod ranges, or choose \
                     another --detect-local-mode"
                );
            }
        }
    }

    /// Reports a sync. `rejected` holds all Services whose rules the kernel currently rejects.
    pub(super) fn report_sync(
        &mut self,
        report: &Report,
        rejected: &BTreeSet<ServiceKey>,
        cluster: &Cluster,
        has_synced_before: bool,
    ) {
        self.rejected.retain(|key| rejected.contains(key));
        self.metrics.rejected.set(i64::try_from(rejected.len()).unwrap_or(0));
        let as_u64 = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
        self.metrics.transactions.inc_by(as_u64(report.transactions));
        self.metrics.steps.inc_by(as_u64(report.steps));
        let repair_count = report.repairs;
        self.metrics.repairs.inc_by(as_u64(repair_count));
        if has_synced_before {
            self.repairs += repair_count;
        }
        if let Some(error) = &report.stopped {
            self.metrics.record_failure(error.category());
            if !std::mem::replace(&mut self.is_sync_failing, true) {
                tracing::warn!(%error, "failed to sync the rules; retrying");
            }
        }
        for (key, error) in &report.rejected {
            self.metrics.record_failure(error.category());
            if self.rejected.insert(key.clone()) {
                tracing::warn!(service = %key, %error, "failed to program a Service; retrying");
                self.emit_event(cluster, key, "FailedToProgramService", "Sync", error.to_string());
            }
        }
    }

    /// Logs the recovery if the previous sync had failed.
    pub(super) fn log_recovery(&mut self) {
        if std::mem::take(&mut self.is_sync_failing) {
            tracing::info!("the rules are in sync again");
        }
    }

    /// Logs a warning, unless this process has logged it before.
    pub(super) fn warn_once(&mut self, warning: String) {
        if !self.logged_warnings.contains(&warning) {
            tracing::warn!("{warning}");
            self.logged_warnings.insert(warning);
        }
    }

    pub(super) fn warn_of_closed_addresses(&mut self, addresses: &str) {
        let warning = crate::migrate::CLOSED_ADDRESSES;
        if self.logged_warnings.insert(format!("{warning} {addresses}")) {
            tracing::warn!(addresses, "{warning}");
        }
    }

    /// Discards the pending count of repairs, because a starting kube-proxy caused the repairs.
    pub(super) fn forget_repairs(&mut self) {
        self.repairs = 0;
    }

    /// Logs the repairs since the last call. Call this only when it is clear that kube-proxy did not cause the repairs.
    pub(super) fn log_repairs(&mut self) {
        let count = std::mem::take(&mut self.repairs);
        if count == 0 {
            return;
        }
        let previous = std::mem::replace(&mut self.last_repair, Instant::now());
        self.consecutive_repairs =
            if previous.elapsed() < QUIET_PERIOD { self.consecutive_repairs + 1 } else { 1 };
        if self.consecutive_repairs == 1 {
            tracing::warn!(
                count,
                "repaired rules that another program changed, such as a firewall that reloaded; new connections can fail \
                 until the rules are repaired, so make the firewall replace only its own tables and chains"
            );
        } else if self.consecutive_repairs < SECOND_PROXY_THRESHOLD {
            tracing::info!(count, "repaired more rules");
        } else if self.consecutive_repairs == SECOND_PROXY_THRESHOLD {
            tracing::warn!(count, "another program keeps changing the rules; is kube-proxy still running?");
        }
    }

    pub(super) fn health_port_failed(
        &self,
        cluster: &Cluster,
        key: &ServiceKey,
        address: SocketAddr,
        error: &io::Error,
    ) {
        tracing::warn!(service = %key, %address, %error, "failed to bind health check node port; retrying");
        let note =
            format!("node {} failed to bind health check node port {address}: {error}", cluster.node_name());
        self.emit_event(cluster, key, "FailedToStartServiceHealthcheck", "Listen", note);
    }

    /// Warns once if a Service does not get the scheduler that it selects.
    pub(super) fn check_scheduler(&mut self, cluster: &Cluster, key: &ServiceKey, backend: Backend) {
        let Some(problem) = SchedulerProblem::of(cluster, key, backend) else {
            self.scheduler_problems.remove(key);
            return;
        };
        if self.scheduler_problems.insert(key.clone(), problem.clone()).as_ref() == Some(&problem) {
            return;
        }
        tracing::warn!(service = %key, "{problem}");
        // Every node finds the same problem. All nodes choose the same name for the Event, so only the first node creates the Event.
        let hash = names::hash(&format!("{:?} {problem}", cluster.service_uid(key))).to_lowercase();
        let event = events::Event {
            metadata: ObjectMeta { name: Some(format!("{}.{hash}", key.name())), ..ObjectMeta::default() },
            event_time: Some(MicroTime(jiff::Timestamp::now())),
            type_: Some("Warning".to_owned()),
            reason: Some(problem.reason().to_owned()),
            action: Some("Sync".to_owned()),
            note: Some(problem.to_string()),
            regarding: Some(service_reference(cluster, key)),
            reporting_controller: Some(CONTROLLER.to_owned()),
            reporting_instance: Some(cluster.node_name().to_owned()),
            ..events::Event::default()
        };
        let api = Api::namespaced(self.client.clone(), key.namespace());
        send_in_background(move || {
            let (api, event) = (api.clone(), event.clone());
            async move {
                match api.create(&PostParams::default(), &event).await {
                    Err(kube::Error::Api(status)) if status.is_already_exists() => Ok(()),
                    result => result.map(drop),
                }
            }
        });
    }

    /// Emits a warning Event about a Service in the background.
    fn emit_event(&self, cluster: &Cluster, key: &ServiceKey, reason: &str, action: &str, mut note: String) {
        note.truncate(note.floor_char_boundary(NOTE_LIMIT));
        let event = Event {
            type_: EventType::Warning,
            reason: reason.to_owned(),
            note: Some(note),
            action: action.to_owned(),
            secondary: None,
        };
        let request = Arc::new((self.recorder.clone(), event, service_reference(cluster, key)));
        send_in_background(move || {
            let request = Arc::clone(&request);
            async move {
                let (recorder, event, regarding_object) = &*request;
                recorder.publish(event, regarding_object).await
            }
        });
    }
}

fn service_reference(cluster: &Cluster, key: &ServiceKey) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("Service".to_owned()),
        namespace: Some(key.namespace().to_owned()),
        name: Some(key.name().to_owned()),
        // `kubectl describe` selects Events by UID.
        uid: cluster.service_uid(key).map(str::to_owned),
        ..ObjectReference::default()
    }
}

/// Retries the request for an Event until it succeeds or the attempts are used up.
fn send_in_background<F: Future<Output = kube::Result<()>> + Send>(send: impl Fn() -> F + Send + 'static) {
    tokio::spawn(async move {
        for delay in EVENT_DELAYS {
            tokio::time::sleep(Duration::from_secs(delay)).await;
            let request = send();
            let Err(error) = request.await else { return };
            tracing::debug!(%error, "failed to send an Event");
        }
    });
}
