//! Reduces the [`Cause`] of an outage to what a list needs: a few words, and the class that ranks it.

use service_controllers_runtime::report::format::reason::{self, Kind, Reason};
use service_controllers_runtime::report::format::{Entry, ServiceState};

use super::model::{Class, Ending, Millis};
use super::stretch::{
    Cause, MAX_ROUTINE_START, Past, REMOVED, REPLACEMENT_DELAY, Stretch, failed_node, kind_of, reason_of,
};

/// A replacement that starts within this time is not blamed for an outage.
const QUICK_START: Millis = 10_000;

/// A stretch that has ended, and its cause.
pub(super) struct Evidence<'a> {
    pub(super) stretch: &'a Stretch,
    pub(super) cause: &'a Cause,
}

impl Evidence<'_> {
    const fn length(&self) -> Millis {
        self.stretch.end - self.stretch.start
    }

    const fn is_open(&self) -> bool {
        matches!(self.stretch.ending, Ending::Ongoing | Ending::Unknown)
    }

    fn had_no_pods(&self) -> bool {
        let without_pods = &self.cause.without_pods;
        without_pods.is_running()
            || without_pods.length(self.stretch.end) >= REPLACEMENT_DELAY.max(self.length() / 2)
    }

    fn is_stale(&self) -> bool {
        self.cause.stale.is_running() || self.cause.stale.length(self.stretch.end) > self.length() / 2
    }

    /// The reason of a pod that was slow to start, and for how long it waited. A quiet log can end with the line that names a pod, so the
    /// latest pod of an open outage counts however briefly it has waited.
    fn slow_start(&self) -> Option<(&str, Millis)> {
        let Self { stretch, cause } = self;
        if self.is_open() {
            let (_, latest) = cause.waiting.last().filter(|_| !cause.without_pods.is_running())?;
            return Some((reason_of(latest), Millis::MAX));
        }
        let &(length, _, entry) = cause.longest_waiting(stretch.end).first()?;
        let length = length.min(self.length() - cause.without_pods.length(stretch.end));
        (length >= (self.length() / 2).clamp(QUICK_START, MAX_ROUTINE_START))
            .then_some((reason_of(entry), length))
    }

    /// The latest unusual reason of a waiting pod. It matters most, because a failed rollout begins with a routine one.
    fn failed_start(&self) -> Option<&str> {
        self.cause
            .waiting
            .iter()
            .map(|(_, entry)| entry)
            .rfind(|entry| kind_of(entry).is_unusual())
            .map(reason_of)
    }

    /// Whether no pod failed or was slow, and neither the Service nor the labels of its pods changed.
    pub(super) fn is_faultless(&self) -> bool {
        // The pod of a Job is unready for a moment before it has completed. Its probe can fail even before the kubelet notices the exit.
        let is_completed = |why: &str| reason::shorten(why).eq_ignore_ascii_case(reason::COMPLETED);
        let completed_soon = |pod: &Entry| {
            let mut soon = self.cause.waiting.iter().filter(|(at, _)| at - self.stretch.start < QUICK_START);
            soon.any(|(_, later)| later.name == pod.name && is_completed(reason_of(later)))
        };
        let left = self.cause.left.iter().filter(|pod| kind_of(pod) != Kind::Probe || !completed_soon(pod));
        let is_fault =
            |why: &str| (Kind::of(why) != Kind::Routine || why == reason::NOT_SELECTED) && !is_completed(why);
        matches!(self.stretch.verdict.state, ServiceState::Down | ServiceState::NoneServing)
            && self.cause.service_change.is_none()
            && !left.map(reason_of).chain(self.failed_start()).any(is_fault)
            && self.slow_start().is_none()
            && !self.is_stale()
    }

    pub(super) fn class(&self) -> Class {
        let Self { stretch, cause } = self;
        let is_as_found = stretch.past == Past::AsFound;
        let lacks_family = |why: &str| {
            matches!(
                Reason::parse(why),
                Some((Reason::NoIpv4 | Reason::NoIpv6 | Reason::NoAddressInFamily, _))
            )
        };
        let lacks_family = stretch.verdict.family.is_some() || self.failed_start().is_some_and(lacks_family);
        match stretch.verdict.state {
            ServiceState::Deleted if stretch.ending != Ending::Recovered => Class::Deleted,
            ServiceState::Deleted => Class::Fault,
            ServiceState::Kept | ServiceState::Unknown => Class::Uncertain,
            _ if self.is_stale() => Class::Fault,
            // Many charts declare a port or an IP family that their pods never have.
            ServiceState::PortMismatch if is_as_found => Class::Idle,
            _ if is_as_found && lacks_family => Class::Idle,
            _ if self.is_faultless() && stretch.past != Past::WasUp && cause.began_empty => Class::Idle,
            _ if self.is_faultless() && self.had_no_pods() => Class::LostPods,
            // A workload that failed and was then scaled to zero must not stay on top for ever.
            _ if self.is_open() && cause.without_pods.is_running() => Class::LostPods,
            _ => Class::Fault,
        }
    }

    /// The last pods to leave. If the log began later, these are the pods that its first line found waiting.
    fn last_pods(&self) -> impl Iterator<Item = &Entry> {
        let Cause { left, waiting, .. } = self.cause;
        let first_line = waiting.first().map(|(at, _)| *at).filter(|_| left.is_empty());
        let found = waiting.iter().take_while(move |(at, _)| Some(*at) == first_line);
        left.iter().chain(found.map(|(_, entry)| entry))
    }

    /// The Node whose failure took the last endpoints away, if they were all on it.
    pub(super) fn failed_node(&self) -> Option<&str> {
        let node = failed_node(self.last_pods().next()?)?;
        self.last_pods().all(|entry| failed_node(entry) == Some(node)).then_some(node)
    }

    /// The Node from which all of the last pods were evicted.
    fn evicting_node(&self) -> Option<&str> {
        let node = self.cause.left.first()?.node.as_deref()?;
        let mut left = self.cause.left.iter();
        left.all(|entry| {
            entry.node.as_deref() == Some(node)
                && reason::disruption(reason_of(entry)) == Some(reason::EVICTED)
        })
        .then_some(node)
    }

    /// That Node, unless a replacement had a fault of its own.
    pub(super) fn drained_node(&self) -> Option<&str> {
        let is_stuck = self.slow_start().is_some_and(|(_, length)| length > MAX_ROUTINE_START);
        self.evicting_node().filter(|_| !is_stuck && self.failed_start().is_none() && !self.is_stale())
    }

    /// Says why the replacements of deleted pods did not start, and keeps an eviction or a preemption next to that.
    fn describe_replacement(&self) -> Option<String> {
        let left = reason_of(self.cause.left.first()?);
        let disruption = reason::disruption(left);
        let is_gone = [reason::TERMINATING, reason::TERMINATED, reason::DELETED].contains(&left);
        let why = self.failed_start().or(self.slow_start().map(|(why, _)| why));
        let why = why.filter(|_| is_gone || disruption.is_some())?;
        let why = if Kind::of(why) == Kind::Probe { &format!("new pod {why}") } else { reason::shorten(why) };
        Some(match (self.evicting_node(), disruption) {
            (Some(node), _) => format!("{why} after eviction from Node {node}"),
            (None, Some(disruption)) => format!("{why} after {disruption}"),
            (None, None) => why.to_owned(),
        })
    }

    /// The cause in a few words.
    pub(super) fn summarize(&self) -> String {
        let cause = self.cause;
        let left = cause.left.first().and_then(|entry| entry.why.as_deref());
        let summary = match (self.stretch.verdict.state, self.failed_node(), self.drained_node()) {
            (ServiceState::Deleted, ..) => "deleted",
            (ServiceState::Kept, ..) => "kubelets stopped reporting",
            _ if self.is_stale() => "slices are out of date",
            (ServiceState::PortMismatch, ..) => "port mismatch",
            (_, Some(node), _) => {
                let reason = self.last_pods().next().map(reason_of).unwrap_or_default();
                let state = reason.split(':').next().unwrap_or_default();
                return state.replacen("its Node", &format!("Node {node}"), 1);
            }
            (.., Some(node)) => return format!("evicted from Node {node}"),
            (ServiceState::Down, ..) if cause.is_mirrored && cause.event.is_none() => "no mirrored endpoint",
            _ => return self.describe_replacement().unwrap_or_else(|| self.main_reason(left).to_owned()),
        };
        summary.to_owned()
    }

    /// Chooses between the reason of the last pod to leave and everything else that the log has.
    fn main_reason<'a>(&'a self, left: Option<&'a str>) -> &'a str {
        let cause = self.cause;
        let pod = |why: Option<&'a str>| why.map(reason::shorten);
        pod(self.failed_start().or(left.filter(|why| Kind::of(why).is_unusual())))
            .or(left.filter(|why| cause.service_change.is_some() || *why == reason::NOT_SELECTED))
            .or(cause.event.as_deref().filter(|_| !cause.is_new_service))
            .or(pod(self.slow_start().filter(|_| left.is_none()).map(|(why, _)| why)))
            .or(self.had_no_pods().then_some("no pods"))
            .or(cause.is_recreated().then_some("recreated"))
            .or((left == Some(reason::DELETED)).then_some("pod deleted"))
            .or(left.filter(|reason| *reason != REMOVED))
            .or(pod(cause.waiting.last().map(|(_, entry)| reason_of(entry)).or(left)))
            .unwrap_or("unknown")
    }
}
