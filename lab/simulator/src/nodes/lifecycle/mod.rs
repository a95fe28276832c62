//! Computes the state of a simulated pod as a pure function of the pod, its start time and the current time.
//!
//! Annotations with the prefix `lab.service-controller-manager.io/` control the pod's behavior. Durations look like `500ms`, `10s` or `2m`.
//!
//! | annotation | meaning |
//! | --- | --- |
//! | `start-after` | how long the first containers take to start (1s) |
//! | `init-takes` | how long each init container runs (500ms) |
//! | `init-fails` | `true`: init containers exit with status 1 |
//! | `ready-after` | how long a started container takes to become ready, in addition to the delays of its probes (0s) |
//! | `never-ready` | `true`: the pod never becomes ready |
//! | `flap` | once the pod is ready, its readiness toggles at this interval |
//! | `fail` | the containers run for this long, then exit with status 1 |
//! | `out-of-memory` | the containers run for this long, then are `OOMKilled` |
//! | `complete` | the containers run for this long, then exit with status 0 |
//! | `ends-after` | how long the containers take to terminate once the pod is deleted, at most the grace period |
//!
//! The default of `ends-after` is the time that a container's `preStop` hook sleeps, plus the value of `--delay-shutdown` if the container
//! runs `agnhost`. If the pod has neither, the default is 2s.

mod containers;
mod observed;
mod pod;
mod status;

use std::net::IpAddr;

use jiff::{SignedDuration, Timestamp};
use serde_json::Value;
use service_lab_apiserver::pod_annotations::{PREFIX, millis};

use self::containers::State;
use self::pod::PodContainers;
use super::probes;
use super::probing::ProbeTracker;
use super::simulated_node::SimulatedNode;

const START_AFTER: i64 = 1_000;
const INIT_DURATION: i64 = 500;
const ENDS_AFTER: i64 = 2_000;
/// The kubelet's reason and message for a pod that exceeded `activeDeadlineSeconds`.
const DEADLINE_EXCEEDED: (&str, &str) =
    ("DeadlineExceeded", "Pod was active on the node longer than the specified deadline");
/// The status reason of a pod that was evicted for exceeding a limit.
const EVICTED: &str = "Evicted";

/// The state of a pod at one point in time.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct PodState {
    /// The status that the kubelet reports. Fields that it omits stay unchanged.
    pub(crate) status: Value,
    /// Whether the pod is being deleted and its containers have terminated, so that the object can be removed.
    pub(crate) can_be_removed: bool,
    /// The Events that the pod should have by now.
    pub(crate) pod_events: Vec<PodEvent>,
    /// When the state changes next.
    pub(crate) next: Option<Timestamp>,
    /// The running containers and their start times.
    pub(crate) running: Vec<(String, Timestamp)>,
}

/// An Event of a pod, with the number of times that it has occurred.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PodEvent {
    /// `Normal` or `Warning`.
    pub(crate) kind: &'static str,
    /// The Event's reason.
    pub(crate) reason: &'static str,
    /// The Event's message.
    pub(crate) message: String,
    /// The part of the Event's name that distinguishes it from the pod's other Events.
    pub(crate) key: String,
    /// The Event's `fieldPath`.
    pub(crate) path: Value,
    /// The number of occurrences since the pod started.
    pub(crate) count: i64,
}

/// Returns a pod's state at `now`. `start` is when the pod got its addresses on the node. Probe results come from `probing`. If `probing`
/// is `None`, the results are simulated from the elapsed time.
pub(super) fn pod_state_at(
    pod: &Value,
    simulated: &SimulatedNode,
    (addresses, start): (&[IpAddr], Timestamp),
    probing: Option<&ProbeTracker>,
    now: Timestamp,
) -> PodState {
    let pod_containers = PodContainers::of(pod, start, probing, now);
    let end = termination_time(pod);
    let next = [pod_containers.next, end].into_iter().flatten().filter(|next| *next > now).min();
    let pod_events = collect_events(&pod_containers, now);
    let placement = status::Placement { simulated, addresses, start };
    let runs = pod_containers.all.iter().filter(|container| container.run.state == State::Running);
    let running = runs.map(|container| (container.name().to_owned(), container.run.begun)).collect();
    PodState {
        status: status::render(pod, &pod_containers, &placement, now),
        can_be_removed: end.is_some_and(|end| end <= now),
        pod_events,
        next,
        running,
    }
}

/// Returns the pod's Events. They report failed probes, containers killed by probes, and the pod's termination by a deadline or eviction.
fn collect_events(pod_containers: &PodContainers<'_>, now: Timestamp) -> Vec<PodEvent> {
    let mut events = Vec::new();
    for container in &pod_containers.all {
        for failures in container.failures(now) {
            let path = probes::field_path(container.list, container.name());
            let probe = failures.kind.name().to_lowercase();
            events.push(PodEvent {
                kind: "Warning",
                reason: "Unhealthy",
                message: probes::event_message(failures.kind, &failures.message),
                key: format!("unhealthy.{probe}.{}", container.name()),
                path: path.clone(),
                count: failures.count,
            });
            let restarted = if container.timeline.restarts { ", will be restarted" } else { "" };
            events.push(PodEvent {
                kind: "Normal",
                reason: "Killing",
                message: format!("Container {} failed {probe} probe{restarted}", container.name()),
                key: format!("killing.{probe}.{}", container.name()),
                path,
                count: failures.kills,
            });
        }
    }
    if let Some((reason, message)) = &pod_containers.termination_reason {
        events.push(PodEvent {
            kind: "Warning",
            reason,
            message: message.clone(),
            key: reason.to_lowercase(),
            path: Value::Null,
            count: 1,
        });
    }
    events.retain(|event| event.count > 0);
    events
}

/// Returns the time at which the containers of a deleted pod finish terminating.
fn termination_time(pod: &Value) -> Option<Timestamp> {
    let grace_period_end: Timestamp = pod.pointer("/metadata/deletionTimestamp")?.as_str()?.parse().ok()?;
    let grace =
        pod.pointer("/metadata/deletionGracePeriodSeconds").and_then(Value::as_i64).unwrap_or_default()
            * 1000;
    let shutdown_millis =
        annotation(pod, "ends-after").and_then(millis).or_else(|| shutdown_time(pod)).unwrap_or(ENDS_AFTER);
    Some(after(grace_period_end, shutdown_millis.min(grace) - grace))
}

/// Returns how many milliseconds the slowest container takes to terminate, or `None` if no container has a shutdown delay.
fn shutdown_time(pod: &Value) -> Option<i64> {
    let lists = ["containers", "initContainers"].into_iter().filter_map(|list| pod["spec"][list].as_array());
    let total = |container: &Value| {
        pre_stop_sleep(container).into_iter().chain(shutdown_delay(container)).reduce(i64::saturating_add)
    };
    lists.flatten().filter_map(total).max()
}

/// The duration of a `preStop` hook's `sleep` action, or of the `sleep` commands in its `exec` action.
fn pre_stop_sleep(container: &Value) -> Option<i64> {
    let hook = &container["lifecycle"]["preStop"];
    if let Some(seconds) = hook["sleep"]["seconds"].as_i64() {
        return Some(seconds.max(0).saturating_mul(1000));
    }
    let arguments = hook["exec"]["command"].as_array()?.iter().filter_map(Value::as_str);
    let commands = arguments.flat_map(|argument| argument.split([';', '&', '|', '(', ')', '"', '\'']));
    let words: Vec<&str> = commands.flat_map(str::split_whitespace).collect();
    let sleeps = words.array_windows().filter(|[command, _]| command.rsplit('/').next() == Some("sleep"));
    sleeps
        .filter_map(|&[_, length]| if length == "infinity" { Some(i64::MAX) } else { millis(length) })
        .reduce(i64::saturating_add)
}

/// The `--delay-shutdown` of an `agnhost` container.
fn shutdown_delay(container: &Value) -> Option<i64> {
    let image = container.get("image")?.as_str()?.rsplit('/').next()?;
    let words: Vec<&str> = container.get("args")?.as_array()?.iter().filter_map(Value::as_str).collect();
    let index = words.iter().position(|word| word.starts_with("--delay-shutdown"))?;
    let text = words[index].strip_prefix("--delay-shutdown=").or_else(|| words.get(index + 1).copied());
    millis(text?).filter(|_| image.split([':', '@']).next() == Some("agnhost"))
}

fn annotation<'a>(pod: &'a Value, name: &str) -> Option<&'a str> {
    pod.pointer("/metadata/annotations")?.get(format!("{PREFIX}{name}"))?.as_str()
}

fn after(time: Timestamp, millis: i64) -> Timestamp {
    time.saturating_add(SignedDuration::from_millis(millis)).unwrap_or(time)
}

fn millis_between(from: Timestamp, to: Timestamp) -> i64 {
    to.as_millisecond().saturating_sub(from.as_millisecond())
}

/// Formats a time as in API objects, with whole seconds.
fn time(at: Timestamp) -> String {
    at.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

#[cfg(test)]
mod tests;
