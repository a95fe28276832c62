//! Runs a process that logs the history of a dual-stack server, and reads its log.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::path::Path;
use std::time::Duration;

use futures::FutureExt as _;
use jiff::Timestamp;
use serde::Serialize;
use serde_json::{Value, json};
use service_controller::report::format::{INTERRUPTED, WATCHING};
use service_history::logs::{Line, find_lines};
use service_history::timeline::{Builder, Class, Millis, Outage, OutageLog, Timeline};
use service_tests::eventually::eventually;
use service_tests::servers::account::Account;
use service_tests::servers::api_server::{ApiServer, ServerChoice, ranges};
use service_tests::servers::external_controllers::ExternalControllers;
use service_tests::servers::process::Process;
use tempfile::TempDir;
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use super::{BINARY, log_line};

const CONTROLLERS: &str = "--controllers=endpointslice-controller,endpointslice-mirroring-controller";
const FLAGS: [&str; 5] = [
    CONTROLLERS,
    "--leader-elect=false",
    "--kube-api-qps=1000",
    "--kube-api-burst=1000",
    "--authorization-always-allow-paths=/readyz,/metrics",
];

pub(super) struct Rig {
    pub(super) controllers: ExternalControllers,
    pub(super) upstream: Option<(Process, TempDir)>,
}

/// Starts kube-controller-manager as the writer of a server's slices.
pub(super) fn start_upstream(assets: &Path, server: &ApiServer) -> (Process, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("admin"), server.kubeconfig()).unwrap();
    let mut command = Command::new(assets.join("kube-controller-manager"));
    command.args(FLAGS).args(["--secure-port=0", "--kubeconfig"]).arg(dir.path().join("admin"));
    (Process::start(command, &dir.path().join("log")).unwrap(), dir)
}

impl Rig {
    /// Our controllers, which keep endpoints during a node disruption.
    pub(super) async fn active() -> Self {
        Self::start("--keep-endpoints-during-node-disruption", false).await
    }

    /// Shadow mode, next to kube-controller-manager or to the lab's controllers.
    pub(super) async fn shadow() -> Self {
        Self::start("--shadow", true).await
    }

    /// Runs a test that causes `interruptions` of the history. Shadow mode also takes 5 s without a CPU for one, and leaves a gap in the
    /// history. A test that fails with such an extra interruption in its log is therefore repeated, at most twice.
    pub(super) async fn run(is_shadow: bool, interruptions: usize, mut test: impl AsyncFnMut(&Self)) {
        for attempts_left in (0..3).rev() {
            let rig = if is_shadow { Self::shadow().await } else { Self::active().await };
            let Err(failure) = AssertUnwindSafe(test(&rig)).catch_unwind().await else {
                return rig.controllers.stop().await.unwrap();
            };
            if attempts_left == 0 || rig.controllers.output().matches(INTERRUPTED).count() <= interruptions {
                resume_unwind(failure);
            }
        }
    }

    async fn start(flag: &str, needs_writer: bool) -> Self {
        let mut ranges = ranges();
        ranges.service_cidrs.push("fd00:96::/112".to_owned());
        let (server, upstream) = if let ServerChoice::Assets(assets) = ServerChoice::from_environment() {
            let server = ApiServer::real(assets.clone(), &ranges).await.unwrap();
            let upstream = needs_writer.then(|| start_upstream(&assets, &server));
            (server, upstream)
        } else {
            let controllers = if needs_writer { CONTROLLERS } else { "--controllers=none" };
            (ApiServer::lab_with_ranges(BINARY, &ranges, &[controllers]).await.unwrap(), None)
        };
        server.send("POST", "/api/v1/nodes", &json!({"metadata": {"name": "n"}})).await.unwrap();
        let controllers =
            ExternalControllers::on(server, BINARY, Account::Admin, &[&FLAGS[..], &[flag]].concat())
                .await
                .unwrap();
        controllers
            .until_logged(&[if needs_writer { WATCHING } else { "started to publish pods" }])
            .await
            .unwrap();
        Self { controllers, upstream }
    }

    /// Waits until the process's watch of `resource` has delivered these objects.
    pub(super) async fn until_seen(&self, resource: &str, objects: impl IntoIterator<Item = &Value>) {
        let version = |object: &Value| object["metadata"]["resourceVersion"].as_str()?.parse::<u64>().ok();
        let newest = objects.into_iter().filter_map(version).max();
        let series = format!("service_controller_watch_resource_version{{resource=\"{resource}\"}} ");
        eventually(&series, async || {
            let (_, metrics) = self.controllers.get_from_controllers("/metrics", None).await.unwrap();
            (metrics.lines().find_map(|line| line.strip_prefix(&series)?.parse().ok()) >= newest)
                .then_some(())
        })
        .await;
    }

    pub(super) async fn log(&self) -> Log {
        Log::read(self.controllers.output(), &self.controllers.server.namespace, Some(now().await))
    }

    /// Waits until `complaint` has none about the log.
    pub(super) async fn until(&self, complaint: impl Fn(&Log) -> Option<String>) {
        let start = Instant::now();
        while let Some(complaint) = complaint(&self.log().await) {
            assert!(start.elapsed() < Duration::from_mins(1), "the log has not caught up: {complaint}");
            sleep(Duration::from_millis(20)).await;
        }
    }
}

/// Returns a time that no earlier or later line of the log has.
pub(super) async fn now() -> Millis {
    sleep(Duration::from_millis(2)).await;
    let now = Timestamp::now().as_millisecond();
    sleep(Duration::from_millis(2)).await;
    now
}

/// The word for a state in JSON.
pub(super) fn word(state: impl Serialize) -> String {
    json!(state).as_str().unwrap().to_owned()
}

pub(super) struct Log {
    text: String,
    lines: Vec<Line>,
    namespace: String,
    /// A time at which the process was still running.
    now: Option<Millis>,
}

impl Log {
    pub(super) fn read(text: String, namespace: &str, now: Option<Millis>) -> Self {
        // The last line may be incomplete.
        let lines = text
            .split_inclusive('\n')
            .filter_map(|line| line.strip_suffix('\n'))
            .flat_map(find_lines)
            .collect();
        Self { text, lines, namespace: namespace.to_owned(), now }
    }

    pub(super) fn timeline(&self, service: &str) -> Timeline {
        let mut builder = Builder::new(&self.namespace, service);
        self.lines.iter().for_each(|line| builder.push(&log_line(0, line)));
        builder.build(self.now)
    }

    /// The outages of each Service, as `logs --outages` finds them.
    pub(super) fn outages(&self) -> BTreeMap<String, Vec<Outage>> {
        let mut log = OutageLog::default();
        let ended: Vec<_> = self.lines.iter().flat_map(|line| log.push(&log_line(0, line))).collect();
        let mut outages = BTreeMap::<_, Vec<_>>::new();
        for found in
            ended.into_iter().chain(log.finish(self.now).0).filter(|one| one.outage.class != Class::Suspicion)
        {
            outages.entry(found.service).or_default().push(found.outage);
        }
        outages
    }

    /// The lines about a Service or about none, for the message of a failure.
    pub(super) fn about(&self, service: &str) -> String {
        let field = format!("service={service:?}");
        self.text
            .split_inclusive('\n')
            .filter(|line| line.contains(&field) || !line.contains("service="))
            .collect()
    }
}
