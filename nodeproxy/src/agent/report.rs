//! Log lines (one per outage), Events and counters.

use std::{
    collections::BTreeSet,
    io,
    net::SocketAddr,
    time::{Duration, Instant},
};

use k8s_openapi::api::core::v1::ObjectReference;
use kube::{
    Client,
    runtime::events::{Event, EventType, Recorder, Reporter as Source},
};

use service_api::address::Family;

use super::pod_ranges;
use crate::{
    endpoint::ServiceKey,
    metrics::Metrics,
    sync::{Known, Report},
    track::Cluster,
};

/// This many repairs, with no quiet period between them, suggest a second proxy.
const RIVAL: usize = 3;
const QUIET: Duration = Duration::from_mins(5);
/// The API's limit for the note of an Event, in bytes.
const NOTE_LIMIT: usize = 1024;
/// Seconds before each attempt to send an Event.
const EVENT_DELAYS: [u64; 6] = [0, 1, 4, 15, 40, 60];

pub(super) struct Reporter {
    recorder: Recorder,
    metrics: Metrics,
    stopped: bool,
    refused: BTreeSet<ServiceKey>,
    node_problem: Option<&'static str>,
    last_edit: Instant,
    edits: usize,
    /// The families whose pod range was reported as wrong.
    wrong_ranges: Vec<Family>,
}

impl Reporter {
    pub(super) fn new(client: Client, node: String, metrics: Metrics) -> Self {
        let source = Source { controller: "kube-proxy".to_owned(), instance: Some(node) };
        Self {
            recorder: Recorder::new(client, source),
            metrics,
            stopped: false,
            refused: BTreeSet::new(),
            node_problem: None,
            last_edit: Instant::now(),
            edits: 0,
            wrong_ranges: Vec::new(),
        }
    }

    /// Logs when the Node becomes unusable or usable. Call it only once Nodes have been listed.
    pub(super) fn node(&mut self, cluster: &Cluster, needs_address: bool) {
        let problem = if cluster.node().is_none() {
            Some(
                "the Node was not found; node ports and Local traffic policies may not work; check --hostname-override",
            )
        } else {
            needs_address.then_some("the Node has no address; node ports are unreachable until it has one")
        };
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
    pub(super) fn pod_ranges(&mut self, known: Known<'_>, key: &ServiceKey, families: &[Family]) {
        for &family in families {
            if !self.wrong_ranges.contains(&family)
                && let Some(mismatch) = pod_ranges::check(known, key, family)
            {
                self.wrong_ranges.push(family);
                tracing::warn!(
                    "{mismatch}, so the proxy cannot tell pods from external clients, which affects masquerading and \
                     externalTrafficPolicy: Local; set --cluster-cidr (clusterCIDR) to the cluster's pod ranges, or choose \
                     another --detect-local-mode"
                );
            }
        }
    }

    /// Reports a sync. `refused` are all Services that the kernel currently rejects.
    pub(super) fn synced(
        &mut self,
        report: &Report,
        refused: &BTreeSet<ServiceKey>,
        cluster: &Cluster,
        started: bool,
    ) {
        self.refused.retain(|key| refused.contains(key));
        self.metrics.refused.set(i64::try_from(refused.len()).unwrap_or(0));
        let steps = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
        self.metrics.transactions.inc_by(steps(report.transactions));
        self.metrics.steps.inc_by(steps(report.steps));
        self.metrics.put_right.inc_by(steps(report.put_right));
        if started && report.put_right > 0 {
            self.edited(report.put_right);
        }
        if let Some(error) = &report.stopped {
            self.metrics.failed(error.category());
            if !std::mem::replace(&mut self.stopped, true) {
                tracing::warn!(%error, "failed to sync the rules; retrying");
            }
        }
        for (key, error) in &report.refused {
            self.metrics.failed(error.category());
            if self.refused.insert(key.clone()) {
                tracing::warn!(service = %key, %error, "failed to program a Service; retrying");
                self.event(cluster, key, "FailedToProgramService", "Sync", error.to_string());
            }
        }
    }

    pub(super) fn settled(&mut self) {
        if std::mem::take(&mut self.stopped) {
            tracing::info!("the rules are in sync again");
        }
    }

    fn edited(&mut self, count: usize) {
        let previous = std::mem::replace(&mut self.last_edit, Instant::now());
        self.edits = if previous.elapsed() < QUIET { self.edits + 1 } else { 1 };
        if self.edits == 1 {
            tracing::warn!(
                count,
                "repaired rules that another program changed, such as a firewall that reloaded; new connections can fail \
                 until such a repair, so make the firewall replace only its own tables and chains"
            );
        } else if self.edits < RIVAL {
            tracing::info!(count, "repaired more rules");
        } else if self.edits == RIVAL {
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
        self.event(cluster, key, "FailedToStartServiceHealthcheck", "Listen", note);
    }

    /// Sends a warning about a Service in the background.
    fn event(&self, cluster: &Cluster, key: &ServiceKey, reason: &str, action: &str, mut note: String) {
        note.truncate(note.floor_char_boundary(NOTE_LIMIT));
        let about = ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Service".to_owned()),
            namespace: Some(key.namespace().to_owned()),
            name: Some(key.name().to_owned()),
            // `kubectl describe` selects Events by UID.
            uid: cluster.service_uid(key).map(str::to_owned),
            ..ObjectReference::default()
        };
        let event = Event {
            type_: EventType::Warning,
            reason: reason.to_owned(),
            note: Some(note),
            action: action.to_owned(),
            secondary: None,
        };
        let recorder = self.recorder.clone();
        tokio::spawn(async move {
            for delay in EVENT_DELAYS {
                tokio::time::sleep(Duration::from_secs(delay)).await;
                let Err(error) = recorder.publish(&event, &about).await else { return };
                tracing::debug!(%error, "failed to send an Event");
            }
        });
    }
}
