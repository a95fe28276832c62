//! One seed: its processes, the faults that it chooses, and the invariants that concern time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use kube::Client;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use service_controllers::lease::Candidate;
use service_lab_apiserver::server::LabConfig;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::server::{Connection, Invariants, Server, Window};

const LEASE: Duration = Duration::from_secs(15);
/// How long pending work may see no progress, once no fault holds it up.
const STARVED: Duration = Duration::from_secs(30);
/// The longest retry delay, with its jitter.
const BACKOFF: Duration = Duration::from_secs(75);
/// How long the product has to notice a restore, once no fault holds it up.
const RECOVERY: Duration = Duration::from_secs(30);
/// Longer than the longest retry delay, grace period and wait before slices are merged.
const QUIET: Duration = Duration::from_secs(85);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The server of one process lags for one resource.
    Lag,
    /// etcd is restored from a snapshot, with or without a revision bump.
    Restore,
    /// Admission adds metadata.
    Mutate,
    /// Admission rejects creates.
    Reject,
    /// Admission is slow while other Services keep changing.
    Backlog,
    Lost,
    Conflict,
    Throttle,
    /// A process is killed.
    Restart,
    /// The leader shuts down, or cannot renew its Lease.
    LeaderChange,
}

impl Fault {
    pub(super) const ALL: [Self; 10] = {
        use Fault::{Backlog, Conflict, Lag, LeaderChange, Lost, Mutate, Reject, Restart, Restore, Throttle};
        [Lag, Restore, Mutate, Reject, Backlog, Lost, Conflict, Throttle, Restart, LeaderChange]
    };

    pub(super) fn named(name: &str) -> Self {
        let found = Self::ALL.into_iter().find(|fault| format!("{fault:?}") == name);
        found.unwrap_or_else(|| panic!("unknown fault {name:?}; expected one of {:?}", Self::ALL))
    }

    /// The faults of a seed. Leaving most of them out finds more than always mixing all.
    pub(super) fn choose(rng: &mut StdRng) -> Vec<Self> {
        let chance = |fault| if fault == Self::Backlog { 0.1 } else { 0.4 };
        Self::ALL.into_iter().filter(|fault| rng.random_bool(chance(*fault))).collect()
    }
}

/// What a process is started with.
pub(super) struct Start {
    pub(super) name: &'static str,
    pub(super) client: Client,
    pub(super) election: Option<Candidate>,
    pub(super) shutdown: CancellationToken,
}

pub(super) struct Scenario {
    pub(super) config: LabConfig,
    pub(super) invariants: fn() -> Box<dyn Invariants>,
    /// Runs a replica of the controllers, or one of `others`.
    pub(super) program: Box<dyn Fn(Start) -> BoxFuture<'static, ()>>,
    pub(super) others: &'static [&'static str],
    /// The resources that may lag.
    pub(super) watched: &'static [&'static str],
    /// The resources whose creates may be rejected.
    pub(super) created: &'static [&'static str],
}

/// Killed when dropped.
struct Process {
    connection: Arc<Connection>,
    shutdown: CancellationToken,
    task: JoinHandle<()>,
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
    /// Until then, faults may hold up any work.
    disturbed_until: Instant,
    scenario: Scenario,
    elects: bool,
    processes: BTreeMap<&'static str, Process>,
    starts: usize,
    snapshots: Vec<u64>,
    /// A fault that follows a lag, its process, and the number of steps until then.
    follow_up: Option<(Fault, &'static str, u8)>,
    /// Pending work with the time since when it has not progressed, and the time at which it was computed.
    pending: (BTreeMap<String, Instant>, Instant),
}

impl Run {
    pub(super) fn new(mut rng: StdRng, faults: Vec<Fault>, scenario: Scenario) -> Self {
        let server = Server::new(scenario.config.clone(), rng.random());
        let mut state = server.state();
        state.trace(format_args!("enabled: {faults:?}"));
        state.invariants = Some((scenario.invariants)());
        drop(state);
        let (elects, now) = (faults.contains(&Fault::LeaderChange), Instant::now());
        let (processes, snapshots, pending) = (BTreeMap::new(), Vec::new(), (BTreeMap::new(), now));
        Self {
            server,
            rng,
            faults,
            disturbed_until: now - Duration::from_secs(2),
            scenario,
            elects,
            processes,
            starts: 0,
            snapshots,
            follow_up: None,
            pending,
        }
    }

    /// The generator of a seed, and its faults unless they are given.
    pub(super) fn seeded(seed: u64, faults: Option<Vec<Fault>>) -> (StdRng, Vec<Fault>) {
        let mut rng = StdRng::seed_from_u64(seed);
        let chosen = Fault::choose(&mut rng);
        (rng, faults.unwrap_or(chosen))
    }

    pub(super) fn start_processes(&mut self) {
        let replicas: &[&str] = if self.elects { &["a", "b"] } else { &["a"] };
        for name in replicas.iter().chain(self.scenario.others) {
            self.start(name);
        }
    }

    fn start(&mut self, name: &'static str) {
        self.starts += 1;
        self.server.state().trace(format_args!("{name} starts"));
        let election = self.elects.then(|| Candidate {
            namespace: "default".to_owned(),
            name: "leader".to_owned(),
            identity: format!("{name}-{}", self.starts),
            duration: LEASE,
            renew_deadline: Duration::from_secs(10),
            retry_period: Duration::from_secs(4),
        });
        let ((client, connection), shutdown) = (self.server.connect(name), CancellationToken::new());
        let task = tokio::spawn((self.scenario.program)(Start {
            name,
            client,
            election,
            shutdown: shutdown.clone(),
        }));
        self.processes.insert(name, Process { connection, shutdown, task });
    }

    pub(super) fn pick<T: Clone>(&mut self, choices: &[T]) -> Option<T> {
        choices.choose(&mut self.rng).cloned()
    }

    /// What follows each change of a scenario: perhaps a fault, and a pause.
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
    }

    async fn inject(&mut self, fault: Fault, process: &'static str) {
        let length = Duration::from_secs(self.rng.random_range(1..9));
        match fault {
            // The scenario decides when these happen.
            Fault::Mutate | Fault::Backlog => {}
            Fault::Lag => {
                let (resource, length) = (self.pick(self.scenario.watched).unwrap(), length * 4);
                self.disturb(fault, &(process, resource), length);
                // A lag matters most when its process starts or takes over.
                let next = self.pick(&[Fault::Restart, Fault::LeaderChange, Fault::LeaderChange]).unwrap();
                if self.faults.contains(&next) {
                    self.follow_up.get_or_insert((next, process, self.rng.random_range(2..7)));
                }
                let (mut state, now) = (self.server.state(), Instant::now());
                let revision = state.history.revision();
                state.lags.retain(|_, (_, until)| now < *until);
                state.lags.entry((process, resource.to_owned())).or_insert((revision, now + length));
            }
            Fault::Restore => {
                let recent = &self.snapshots[self.snapshots.len().saturating_sub(8)..];
                let (snapshot, bump) = (*recent.choose(&mut self.rng).unwrap(), self.rng.random_bool(0.6));
                self.snapshots.retain(|revision| *revision <= snapshot);
                self.server.state().recovered_at = Instant::now() + RECOVERY;
                self.open(fault, Window::Down, length / 4);
                self.disturb(fault, &format_args!("to r{snapshot}, bump {bump}"), LEASE);
                self.server.state().restore(snapshot, bump, (self.scenario.invariants)());
                if self.rng.random() {
                    self.wait(LEASE + RECOVERY).await;
                }
            }
            Fault::Reject => {
                let resource = self.pick(self.scenario.created).unwrap();
                self.open(fault, Window::Reject(resource), length);
            }
            Fault::Lost => self.open(fault, Window::Lost, length),
            Fault::Conflict => self.open(fault, Window::Conflict, length),
            Fault::Throttle => self.open(fault, Window::Throttle, length),
            Fault::Restart => {
                self.disturb(fault, &process, Duration::ZERO);
                self.start(process);
            }
            Fault::LeaderChange => {
                let lease = self.server.state().objects.get("leases", "default/leader").cloned();
                let holder = lease.as_ref().and_then(|lease| lease["spec"]["holderIdentity"].as_str());
                let leader = if holder.is_some_and(|holder| holder.starts_with('b')) { "b" } else { "a" };
                if self.rng.random_bool(0.3) {
                    self.open(fault, Window::Partition(leader), LEASE + length);
                } else {
                    self.disturb(fault, &leader, Duration::ZERO);
                    self.processes[leader].shutdown.cancel();
                }
            }
        }
    }

    fn open(&mut self, fault: Fault, window: Window, length: Duration) {
        self.disturb(fault, &window, length);
        self.server.state().windows.insert(window, Instant::now() + length);
    }

    fn disturb(&mut self, fault: Fault, detail: &dyn std::fmt::Debug, length: Duration) {
        let (mut state, now) = (self.server.state(), Instant::now());
        state.trace(format_args!("fault {fault:?} {detail:?} for {length:?}"));
        // Any fault may cost the Lease.
        let until = now + length + if self.elects { LEASE } else { Duration::ZERO };
        self.disturbed_until = self.disturbed_until.max(until);
        if now < state.recovered_at {
            state.recovered_at = self.disturbed_until + RECOVERY;
        }
    }

    /// Lets time pass. Meanwhile it restarts processes that exit, removes admission's finalizer from deleted objects, and
    /// checks that no key starves.
    pub(super) async fn wait(&mut self, length: Duration) {
        let end = Instant::now() + length;
        while Instant::now() < end {
            sleep((end - Instant::now()).min(Duration::from_secs(1))).await;
            let exited = self.processes.iter().filter(|(_, process)| process.task.is_finished());
            for name in exited.map(|(name, _)| *name).collect::<Vec<_>>() {
                self.start(name);
            }
            if self.server.state().changed_at >= self.pending.1 {
                self.finalize();
                self.update_pending();
            }
            let shares_backoff = self.server.state().invariants.as_ref().unwrap().keys_depend_on_each_other();
            for (work, since) in &self.pending.0 {
                // Work that a fault has held up may be in backoff. `since` is up to a second late.
                let was_held_up = *since <= self.disturbed_until + Duration::from_secs(1);
                let backoff_end = (was_held_up || shares_backoff).then(|| self.disturbed_until + BACKOFF);
                let deadline = backoff_end.map_or(*since, |end| end.max(*since)) + STARVED;
                assert!(Instant::now() < deadline, "a key starves: for {:?}, {work}", since.elapsed());
            }
        }
    }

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
        let (state, now) = (self.server.state(), Instant::now());
        let pending = state.invariants.as_ref().unwrap().pending(&state.objects);
        let since = |work: &String| self.pending.0.get(work).copied().unwrap_or(now);
        self.pending = (pending.iter().map(|work| (work.clone(), since(work))).collect(), now);
    }

    /// Waits until the faults are over, nothing is pending and nothing has changed for a long time.
    pub(super) async fn settle(&mut self) {
        let limit = self.disturbed_until.max(Instant::now()) + 5 * QUIET;
        loop {
            self.wait(Duration::from_secs(5)).await;
            let quiet_since = self.server.state().changed_at.max(self.disturbed_until);
            if self.pending.0.is_empty() && quiet_since.elapsed() >= QUIET {
                return self.server.state().trace("settled");
            }
            assert!(Instant::now() < limit, "the controllers never stop writing");
        }
    }

    /// Replaces all processes by a fresh one, which must have nothing to write.
    pub(super) async fn compare_with_a_fresh_process(mut self) {
        self.processes.clear();
        self.elects = false;
        self.start("fresh");
        sleep(QUIET).await;
        let Process { connection, task, .. } = &self.processes["fresh"];
        assert!(
            !task.is_finished() && !connection.watches.lock().is_empty(),
            "the fresh process does not run"
        );
        let writes = connection.writes.lock().clone();
        assert!(writes.is_empty(), "the settled state differs from a fresh controller's: {writes:?}");
    }
}
