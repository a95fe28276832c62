//! Defines and injects the faults of the simulation. Each fault also specifies which of the controllers' work may be late because of it.

use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use tokio::time::Instant;

use super::progress::Scope;
use super::run::{LEASE_DURATION, RETRY_PERIOD, Run};
use super::server::{RECOVERY, SLOW_NAMESPACE, TimedFault};

/// How long the Lease may be without a working holder: the time for the Lease to expire, and for a standby to notice the expiry.
const TAKEOVER: Duration = LEASE_DURATION.saturating_add(RETRY_PERIOD.saturating_mul(3));
/// The server's `Retry-After`, with jitter.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// The longest backoff before a relist, with jitter.
const RELIST_BACKOFF: Duration = Duration::from_secs(40);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// One process gets outdated data about one resource from the API server.
    Lag,
    /// etcd is restored from a snapshot, with or without a revision bump.
    Restore,
    /// Admission adds metadata.
    Mutate,
    /// Admission rejects creates.
    Reject,
    /// Admission is slow while other Services keep changing.
    Backlog,
    /// Writes are stored, but their responses are lost.
    LostResponse,
    /// Another client changes an object just before the code under test writes it.
    Conflict,
    /// The server responds with 429, either to half of the requests or to every write.
    Throttle,
    /// A process is killed.
    Restart,
    /// The leader shuts down, or cannot renew its Lease.
    LeaderChange,
    /// No process can list or watch one resource.
    Unreadable,
    /// Admission takes 8 or 32 seconds in one namespace.
    SlowNamespace,
    /// Lease requests are slow, or fail for less than the renew deadline. client-go keeps its Lease in both cases.
    LeaseTrouble,
    /// Many Services change together, first while writes are throttled and then during a takeover.
    BulkChange,
    /// Another client keeps undoing a write.
    ConflictingWriter,
}

impl Fault {
    pub(super) const ALL: [Self; 15] = [
        Self::Lag,
        Self::Restore,
        Self::Mutate,
        Self::Reject,
        Self::Backlog,
        Self::LostResponse,
        Self::Conflict,
        Self::Throttle,
        Self::Restart,
        Self::LeaderChange,
        Self::Unreadable,
        Self::SlowNamespace,
        Self::LeaseTrouble,
        Self::BulkChange,
        Self::ConflictingWriter,
    ];

    pub(super) fn named(name: &str) -> Self {
        let found = Self::ALL.into_iter().find(|fault| format!("{fault:?}") == name);
        found.unwrap_or_else(|| panic!("unknown fault {name:?}; expected one of {:?}", Self::ALL))
    }

    /// Chooses the faults of a seed. A run that enables only a few kinds of fault finds more bugs than a run that always enables all of
    /// them.
    pub(super) fn choose(rng: &mut StdRng) -> Vec<Self> {
        let probability = |fault| match fault {
            Self::BulkChange => 0.04,
            Self::Backlog | Self::ConflictingWriter => 0.1,
            Self::Unreadable | Self::SlowNamespace | Self::LeaseTrouble => 0.25,
            _ => 0.35,
        };
        Self::ALL.into_iter().filter(|fault| rng.random_bool(probability(*fault))).collect()
    }

    pub(super) const fn needs_election(self) -> bool {
        matches!(self, Self::LeaderChange | Self::LeaseTrouble | Self::BulkChange)
    }
}

impl Run {
    pub(super) async fn inject(&mut self, fault: Fault, process: &'static str) {
        let length = Duration::from_secs(self.rng.random_range(1..9));
        match fault {
            // The scenario injects these faults itself.
            Fault::Mutate | Fault::Backlog | Fault::BulkChange | Fault::ConflictingWriter => {}
            Fault::Lag => self.lag(process, length * 4),
            Fault::Restore => self.restore(length / 4).await,
            // The next three faults may delay only the objects whose writes have failed, and only until their backoff ends.
            Fault::Reject => {
                let resource = self.pick(self.scenario.may_reject_creates).unwrap();
                self.activate(fault, TimedFault::Reject(resource), length, Scope::Nothing, Duration::ZERO);
            }
            Fault::LostResponse => {
                self.activate(fault, TimedFault::LostResponse, length, Scope::Nothing, Duration::ZERO);
            }
            Fault::Conflict => {
                self.activate(fault, TimedFault::Conflict, length, Scope::Nothing, Duration::ZERO);
            }
            Fault::Throttle if self.rng.random_bool(0.3) => self.overload(length * 2),
            Fault::Throttle => {
                self.activate(fault, TimedFault::Throttle, length, Scope::Everything, RETRY_AFTER);
            }
            Fault::Restart => self.kill(process),
            Fault::LeaderChange => self.change_leader(LEASE_DURATION + length),
            Fault::Unreadable => self.make_unreadable(length * 10),
            Fault::SlowNamespace => {
                let delay = Duration::from_secs(self.pick(&[8, 8, 32]).unwrap());
                let scope = Scope::Namespace(SLOW_NAMESPACE);
                self.activate(fault, TimedFault::SlowNamespace(delay), length * 2, scope, delay);
            }
            Fault::LeaseTrouble => self.disrupt_lease(length * 4),
        }
    }

    /// Rejects every write with 429.
    pub(super) fn overload(&mut self, length: Duration) {
        self.activate(Fault::Throttle, TimedFault::Overload, length, Scope::Everything, RETRY_AFTER);
    }

    pub(super) fn kill(&mut self, process: &'static str) {
        self.trace_fault(Fault::Restart, &process, Duration::ZERO);
        self.interrupt(Duration::ZERO);
        self.start(process);
    }

    fn lag(&mut self, process: &'static str, length: Duration) {
        let resource = self.pick(self.scenario.may_lag).unwrap();
        self.trace_fault(Fault::Lag, &(process, resource), length);
        self.allow_delay(Scope::Everything, length);
        // A lag matters most when the lagging process starts or becomes the leader, so schedule a fault that causes this.
        let next = self.pick(&[Fault::Restart, Fault::LeaderChange, Fault::LeaderChange]).unwrap();
        if self.faults.contains(&next) {
            self.follow_up.get_or_insert((next, process, self.rng.random_range(2..7)));
        }
        let mut state = self.server.state();
        let now = Instant::now();
        let revision = state.history.revision();
        state.lags.retain(|_, (_, until)| now < *until);
        state.lags.entry((process, resource.to_owned())).or_insert((revision, now + length));
    }

    async fn restore(&mut self, downtime: Duration) {
        let recent = &self.snapshots[self.snapshots.len().saturating_sub(8)..];
        let snapshot = *recent.choose(&mut self.rng).unwrap();
        let bumps_revision = self.rng.random_bool(0.6);
        self.snapshots.retain(|revision| *revision <= snapshot);
        self.server.state().recovered_at = Instant::now() + RECOVERY;
        self.trace_fault(Fault::Restore, &format_args!("to r{snapshot}, bump {bumps_revision}"), downtime);
        self.server.state().activate(TimedFault::Down, downtime);
        self.interrupt(downtime);
        // The restored Lease may name another holder.
        if self.uses_leader_election {
            for replica in ["a", "b"] {
                self.allow_exit(replica, downtime + RECOVERY);
            }
        }
        self.server.state().restore(snapshot, bumps_revision, (self.scenario.invariants)());
        if self.rng.random() {
            self.wait(LEASE_DURATION + RECOVERY).await;
        }
    }

    fn change_leader(&mut self, partition: Duration) {
        let leader = self.leader();
        if self.rng.random_bool(0.3) {
            self.trace_fault(Fault::LeaderChange, &TimedFault::Partition(leader), partition);
            self.server.state().activate(TimedFault::Partition(leader), partition);
            self.interrupt(partition);
            self.allow_exit(leader, partition + LEASE_DURATION);
        } else {
            self.trace_fault(Fault::LeaderChange, &leader, Duration::ZERO);
            self.interrupt(Duration::ZERO);
            self.shut_down(leader);
        }
    }

    /// Picks a resource, ends its open watches as expired, and makes every new list or watch of that resource fail.
    fn make_unreadable(&mut self, length: Duration) {
        let resource = self.pick(self.scenario.may_be_unreadable).unwrap();
        let code = self.pick(&[403, 429, 500]).unwrap();
        // A process that is starting or taking over cannot work without its first list.
        let is_interrupted = Instant::now() < self.interrupted_until;
        let scope = if is_interrupted { Scope::Everything } else { Scope::ReadersOf(resource) };
        self.activate(
            Fault::Unreadable,
            TimedFault::Unreadable(resource, code),
            length,
            scope,
            RELIST_BACKOFF,
        );
        self.server.state().expire_watches(resource);
    }

    fn disrupt_lease(&mut self, length: Duration) {
        // Skip the fault if Lease requests have already failed. With further failures, even a correct client would lose its Lease.
        if !self.server.state().lease_is_healthy() {
            return;
        }
        let (timed_fault, length) = self
            .pick(&[(TimedFault::SlowLease, length), (TimedFault::LeaseOutage, Duration::from_secs(7))])
            .unwrap();
        self.activate(Fault::LeaseTrouble, timed_fault, length, Scope::Nothing, Duration::ZERO);
    }

    /// Activates `timed_fault` for `length`. The work in `scope` may be delayed for that long, plus `extra_delay`.
    fn activate(
        &mut self,
        fault: Fault,
        timed_fault: TimedFault,
        length: Duration,
        scope: Scope,
        extra_delay: Duration,
    ) {
        self.trace_fault(fault, &timed_fault, length);
        self.server.state().activate(timed_fault, length);
        self.allow_delay(scope, length + extra_delay);
    }

    fn trace_fault(&self, fault: Fault, detail: &dyn std::fmt::Debug, length: Duration) {
        self.server.state().trace(format_args!("fault {fault:?} {detail:?} for {length:?}"));
    }

    /// Records an *interruption*: the controllers have to restart or change their leader. They can resume after `length` at the earliest,
    /// or later if another fault is still in effect.
    fn interrupt(&mut self, length: Duration) {
        let faults_end = self.server.state().progress.delay_allowed_until(Instant::now() + length, |_| true);
        self.resume_after(faults_end);
    }

    fn allow_delay(&mut self, scope: Scope, length: Duration) {
        let now = Instant::now();
        self.server.state().allow_delay(scope, now + length);
        if now < self.interrupted_until {
            self.resume_after(now + length);
        }
    }

    /// Prolongs an interruption, so that the controllers can start or take over once a fault has ended.
    fn resume_after(&mut self, fault_end: Instant) {
        let resumption = if self.uses_leader_election { TAKEOVER } else { Duration::from_secs(1) };
        self.interrupted_until = self.interrupted_until.max(fault_end + resumption);
        self.server.state().allow_delay(Scope::Everything, self.interrupted_until);
    }
}
