//! The set-up that the tests share: running controllers, their log, their settings and a few objects.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};
use service_allocation as allocation;
use service_client::error::Error;
use service_controller::controller::ControllerId;
use service_controller::lease::Candidate;
use service_controller_manager::controllers::{ControllerSet, Settings};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::subscriber::{DefaultGuard, NoSubscriber};

/// Controllers that run in the background, until [`Self::stop`] or the end of the test.
pub(crate) struct Running {
    pub(crate) task: JoinHandle<Result<(), Error>>,
    shutdown: CancellationToken,
}

impl Running {
    pub(crate) fn start(client: kube::Client, settings: Settings) -> Self {
        Self::start_set(client, ControllerSet::new(settings))
    }

    pub(crate) fn start_set(client: kube::Client, set: ControllerSet) -> Self {
        let shutdown = CancellationToken::new();
        Self { task: tokio::spawn(set.run(client, shutdown.clone())), shutdown }
    }

    /// Shuts the controllers down, and checks that they exit without an error.
    pub(crate) async fn stop(self) {
        self.shutdown.cancel();
        self.task.await.unwrap().unwrap();
    }

    pub(crate) async fn stop_after(self, duration: Duration) {
        sleep(duration).await;
        self.stop().await;
    }
}

/// The log of this thread, which is captured until this value is dropped.
pub(crate) struct Log {
    lines: Lines,
    _guard: DefaultGuard,
}

impl Log {
    pub(crate) fn capture(filter: &str) -> Self {
        // `tracing` caches whether each log statement is enabled, and all threads share that cache. If only one subscriber exists, a test
        // thread without a subscriber can cache "disabled" and so hide lines from this test. A second, global subscriber prevents that.
        let _ = tracing::subscriber::set_global_default(NoSubscriber::new());
        let lines = Lines::default();
        let writer = lines.clone();
        let format = tracing_subscriber::fmt().with_ansi(false).without_time().with_target(false);
        let subscriber = format.with_writer(move || writer.clone()).with_env_filter(filter).finish();
        Self { lines, _guard: tracing::subscriber::set_default(subscriber) }
    }

    /// Returns the lines since the last call, each with the time at which it was written.
    pub(crate) fn take_timed(&self) -> Vec<(Instant, String)> {
        std::mem::take(&mut *self.lines.0.lock())
    }

    /// Returns the lines since the last call.
    pub(crate) fn take(&self) -> Vec<String> {
        self.take_timed().into_iter().map(|(_, line)| line).collect()
    }
}

#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<(Instant, String)>>>);

impl Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(bytes);
        self.0.lock().extend(text.lines().map(|line| (Instant::now(), line.to_owned())));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The default settings, with only these controllers enabled.
pub(crate) fn settings(controllers: &[ControllerId]) -> Settings {
    Settings { controllers: controllers.iter().copied().collect(), ..Settings::default() }
}

pub(crate) fn ledger_settings(controllers: &[ControllerId]) -> allocation::Settings {
    allocation::Settings {
        controllers: controllers.iter().copied().collect(),
        ..allocation::Settings::default()
    }
}

pub(crate) fn candidate() -> Candidate {
    Candidate {
        namespace: "kube-system".into(),
        name: "lock".into(),
        identity: "me".into(),
        duration: Duration::from_secs(15),
        renew_deadline: Duration::from_secs(10),
        retry_period: Duration::from_secs(2),
    }
}

pub(crate) fn service() -> Value {
    json!({"metadata": {"name": "web", "namespace": "n", "uid": "u", "resourceVersion": "2"},
        "spec": {"type": "ClusterIP", "clusterIP": "10.96.0.9", "ipFamilies": ["IPv4"], "selector": {"app": "web"},
            "ports": [{"port": 80, "targetPort": 80, "protocol": "TCP"}]}})
}

pub(crate) fn pod(ready: bool) -> Value {
    let (version, status) = if ready { ("3", "True") } else { ("6", "False") };
    json!({"metadata": {"name": "web", "namespace": "n", "uid": "p", "resourceVersion": version, "labels": {"app": "web"}},
        "spec": {"nodeName": "node"},
        "status": {"phase": "Running", "podIP": "10.1.0.1", "podIPs": [{"ip": "10.1.0.1"}],
            "conditions": [{"type": "Ready", "status": status}]}})
}

/// The slice that has the endpoint of [`pod`].
pub(crate) fn slice(ready: bool) -> Value {
    json!({"metadata": {"name": "web-1", "namespace": "n", "uid": "s", "resourceVersion": if ready { "4" } else { "7" },
            "labels": {"endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io",
                "kubernetes.io/service-name": "web"},
            "ownerReferences": [{"apiVersion": "v1", "kind": "Service", "name": "web", "uid": "u", "controller": true,
                "blockOwnerDeletion": true}]},
        "addressType": "IPv4", "ports": [{"name": "", "port": 80, "protocol": "TCP"}],
        "endpoints": [{"addresses": ["10.1.0.1"], "nodeName": "node",
            "conditions": {"ready": ready, "serving": ready, "terminating": false},
            "targetRef": {"kind": "Pod", "namespace": "n", "name": "web", "uid": "p"}}]})
}
