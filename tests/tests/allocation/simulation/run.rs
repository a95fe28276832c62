//! Runs the fault simulation for one random seed. A run starts the simulated processes and advances the clock. It checks that the
//! controllers meet their deadlines and that no process exits unexpectedly.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use kube::Client;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use service_controller::lease::Candidate;
use service_lab_apiserver::server::LabConfig;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::faults::Fault;
use super::server::{Connection, Invariants, Server};

/// The default timings of leader election.
pub(super) const LEASE_DURATION: Duration = Duration::from_secs(15);
pub(super) const RETRY_PERIOD: Duration = Duration::from_secs(2);
const RENEW_DEADLINE: Duration = Duration::from_secs(10);
/// A run counts as settled after this long without a change. This period is longer than every retry delay and grace period.
const QUIET_PERIOD: Duration = Duration::from_secs(85);

/// The arguments with which a process is started.
pub(super) struct Start {
    pub(super) name: &'static str,
    pub(super) client: Client,
    pub(super) election: Option<Candidate>,
    pub(super) shutdown: CancellationToken,
}

pub(super) struct Scenario {
    pub(super) config: LabConfig,
    pub(super) invariants: fn() -> Box<dyn Invariants>,
    /// Runs a process: either a replica of the controllers, or one of the processes that `other_processes` names.
    pub(super) program: Box<dyn Fn(Start) -> BoxFuture<'static, ()>>,
    pub(super) other_processes: &'static [&'static str],
    /// The resources for which the server may serve outdated data.
    pub(super) may_lag: &'static [&'static str],
    /// The resources that may become unreadable.
    pub(super) may_be_unreadable: &'static [&'static str],
    /// The resources whose creates may be rejected.
    pub(super) may_reject_creates: &'static [&'static str],
}

/// A simulated process. It is killed when this is dropped.
struct Process {
    connection: Arc<Connection>,
    shutdown: CancellationToken,
    task: JoinHandle<()>,
    /// Whether the simulation has asked the process to exit.
    is_stopping: bool,
}

impl Drop for Process {
    fn drop(&mut self) {
        self.connection.killed.cancel();
        self.shutdown.cancel();
        self.task.abort();
    }
}

pub(super) struct Run {
    pub(super) server: Server,
    pub(super) rng: StdRng,
    pub(super) faults: Vec<Fault>,
    pub(super) scenario: Scenario,
    pub(super) uses_leader_election: bool,
    /// Until this time, the controllers may be starting or changing their leader.
    pub(super) interrupted_until: Instant,
    /// The revisions to which the server can be restored.
    pub(super) snapshots: Vec<u64>,
    /// A second fault that `Fault::Lag` has scheduled. The tuple has the fault, its target process and the number of steps to wait.
    pub(super) follow_up: Option<(Fault, &'static str, u8)>,
    processes: BTreeMap<&'static str, Process>,
    /// An injected fault may cause a process to lose its Lease and exit. For each process, such an exit is accepted until this time.
    may_exit_until: BTreeMap<&'static str, Instant>,
    starts: usize,
    /// The number of stored changes when the pending work was last computed.
    changes_seen: usize,
}

impl Run {
    pub(super) fn new(mut rng: StdRng, faults: Vec<Fault>, scenario: Scenario) -> Self {
        let server = Server::new(scenario.config.clone(), rng.random());
        let mut state = server.state();
        state.trace(format_args!("enabled: {faults:?}"));
        state.invariants = Some((scenario.invariants)());
        drop(state);
        Self {
            server,
            rng,
            uses_leader_election: faults.iter().any(|fault| fault.needs_election()),
            faults,
            scenario,
            interrupted_until: Instant::now() + Duration::from_secs(1),
            snapshots: Vec::new(),
            follow_up: None,
            processes: BTreeMap::new(),
            may_exit_until: BTreeMap::new(),
            starts: 0,
            changes_seen: 0,
        }
    }

    /// Returns the random number generator of a seed, and the faults to enable: `faults` if given, or else the faults that the seed
    /// chooses.
    pub(super) fn seeded(seed: u64, faults: Option<Vec<Fault>>) -> (StdRng, Vec<Fault>) {
        let mut rng = StdRng::seed_from_u64(seed);
        let chosen = Fault::choose(&mut rng);
        (rng, faults.unwrap_or(chosen))
    }

    pub(super) fn start_processes(&mut self) {
        let replicas: &[&str] = if self.uses_leader_election { &["a", "b"] } else { &["a"] };
        for name in replicas.iter().chain(self.scenario.other_processes) {
            self.start(name);
        }
    }

    pub(super) fn start(&mut self, name: &'static str) {
        self.starts += 1;
        self.server.state().trace(format_args!("{name} starts"));
        let election = self.uses_leader_election.then(|| Candidate {
            namespace: "default".to_owned(),
            name: "leader".to_owned(),
            identity: format!("{name}-{}", self.starts),
            duration: LEASE_DURATION,
            renew_deadline: RENEW_DEADLINE,
            retry_period: RETRY_PERIOD,
        });
        let (client, connection) = self.server.connect(name);
        let shutdown = CancellationToken::new();
        let task = tokio::spawn((self.scenario.program)(Start {
            name,
            client,
            election,
            shutdown: shutdown.clone(),
        }));
        self.processes.insert(name, Process { connection, shutdown, task, is_stopping: false });
    }

    pub(super) fn shut_down(&mut self, name: &'static str) {
        let process = self.processes.get_mut(name).unwrap();
        process.is_stopping = true;
        process.shutdown.cancel();
    }

    pub(super) fn allow_exit(&mut self, name: &'static str, length: Duration) {
        let until = Instant::now() + length;
        let latest = self.may_exit_until.entry(name).or_insert(until);
        *latest = until.max(*latest);
    }

    /// The replica that the Lease names.
    pub(super) fn leader(&self) -> &'static str {
        let lease = self.server.state().objects.get("leases", "default/leader").cloned();
        let holder = lease.as_ref().and_then(|lease| lease["spec"]["holderIdentity"].as_str());
        if holder.is_some_and(|holder| holder.starts_with('b')) { "b" } else { "a" }
    }

    pub(super) fn pick<T: Clone>(&mut self, choices: &[T]) -> Option<T> {
        choices.choose(&mut self.rng).cloned()
    }

    /// Possibly injects a fault, and then lets some time pass. A scenario calls this after each change that it makes to the cluster.
    pub(super) async fn step(&mut self) {
        self.snapshots.push(self.server.state().history.revision());
        if let Some(&fault) = self.faults.choose(&mut self.rng).filter(|_| self.rng.random_bool(0.3)) {
            let names: Vec<_> = self.processes.keys().copied().collect();
            let process = self.pick(&names).unwrap();
            self.inject(fault, process).await;
        }
        match self.follow_up.take() {
            Some((fault, process, 0)) => self.inject(fault, process).await,
            later => self.follow_up = later.map(|(fault, process, steps)| (fault, process, steps - 1)),
        }
        let pause = self.pick(&[0, 3, 20, 300, 1500, 5000]).unwrap();
        self.wait(Duration::from_millis(pause)).await;
        // Occasionally wait for all faults to end. Otherwise overlapping faults could postpone every deadline of a run.
        if self.rng.random_bool(0.05) {
            self.wait_until_idle().await;
        }
    }

    /// Lets time pass, and checks the processes and their progress at least once a second.
    pub(super) async fn wait(&mut self, length: Duration) {
        let end = Instant::now() + length;
        while Instant::now() < end {
            self.update_pending();
            sleep((end - Instant::now()).min(Duration::from_secs(1))).await;
            self.supervise();
            self.update_pending();
            let checked = self.server.state().progress.check(Instant::now());
            checked.unwrap_or_else(|overdue| panic!("{overdue}"));
        }
    }

    /// Restarts the processes that have exited. Panics if a process exited or abandoned a write, unless a fault explains that.
    fn supervise(&mut self) {
        for name in self.processes.keys().copied().collect::<Vec<_>>() {
            let process = &self.processes[name];
            let may_exit = process.is_stopping
                || self.may_exit_until.get(name).is_some_and(|until| Instant::now() < *until);
            let abandoned = process.connection.abandoned.lock().take();
            if process.task.is_finished() {
                assert!(
                    may_exit,
                    "unexplained exit: process {name} exited, but no fault allows it to lose its Lease"
                );
                self.start(name);
            } else if let Some(write) = abandoned.filter(|_| !may_exit) {
                panic!("abandoned write: the server was still admitting {write}");
            }
        }
    }

    /// Completes the deletion of terminating slices and Endpoints objects. They would otherwise stay, because `Fault::Mutate` adds a
    /// finalizer to them.
    fn finalize(&self) {
        let mut state = self.server.state();
        for resource in ["endpoints", "endpointslices"] {
            let deleted = state
                .objects
                .all(resource)
                .filter(|(_, object)| object["metadata"]["deletionTimestamp"].is_string());
            for key in deleted.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
                state.delete(resource, &key);
            }
        }
    }

    fn update_pending(&mut self) {
        if self.server.state().changes == self.changes_seen {
            return;
        }
        self.finalize();
        let mut state = self.server.state();
        self.changes_seen = state.changes;
        let pending = state.invariants.as_ref().unwrap().pending(&state.objects);
        state.progress.set_pending(pending, Instant::now());
    }

    /// Waits until the faults are over and no work is pending. The wait is bounded, because overdue work fails the run.
    pub(super) async fn wait_until_idle(&mut self) {
        loop {
            self.wait(Duration::from_secs(1)).await;
            let state = self.server.state();
            let now = Instant::now();
            if state.progress.is_idle()
                && state.progress.delay_allowed_until(state.recovered_at, |_| true) < now
            {
                return;
            }
        }
    }

    /// Waits until the faults are over, nothing is pending and nothing has changed for a long time.
    pub(super) async fn settle(&mut self) {
        self.wait_until_idle().await;
        let idle_since = Instant::now();
        loop {
            self.wait(Duration::from_secs(5)).await;
            let state = self.server.state();
            if state.progress.is_idle() && state.changed_at.max(idle_since).elapsed() >= QUIET_PERIOD {
                return state.trace("settled");
            }
            assert!(idle_since.elapsed() < 5 * QUIET_PERIOD, "the controllers never stop writing");
        }
    }

    /// Replaces all processes by one freshly started process, and asserts that it has nothing to write.
    pub(super) async fn compare_with_a_fresh_process(mut self) {
        self.processes.clear();
        self.uses_leader_election = false;
        self.start("fresh");
        sleep(QUIET_PERIOD).await;
        let Process { connection, task, .. } = &self.processes["fresh"];
        assert!(
            !task.is_finished() && !connection.watches.lock().is_empty(),
            "the fresh process does not run"
        );
        let writes = connection.writes.lock().clone();
        assert!(
            writes.is_empty(),
            "a freshly started controller should have nothing to write, but it sent {writes:?}"
        );
    }
}
