//! Builds the status that a kubelet reports for a simulated pod. Pure.

use std::net::IpAddr;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::super::probes::BACK_OFF;
use super::super::simulated_node::SimulatedNode;
use super::containers::State;
use super::pod::{PodContainer, PodContainers, PodOutcome, Role};
use super::time;

/// Where a pod runs.
#[derive(Clone, Copy)]
pub(super) struct Place<'a> {
    pub simulated: &'a SimulatedNode,
    pub addresses: &'a [IpAddr],
    pub start: Timestamp,
}

/// The kubelet's part of the status.
pub(super) fn render(
    pod: &Value,
    pod_containers: &PodContainers<'_>,
    place: &Place<'_>,
    now: Timestamp,
) -> Value {
    let host = &place.simulated.addresses;
    let listed =
        |addresses: &[IpAddr]| -> Value { addresses.iter().map(|address| json!({"ip": address})).collect() };
    let statuses = |init: bool| -> Vec<Value> {
        let all =
            pod_containers.all.iter().filter(|container_info| (container_info.role != Role::Main) == init);
        all.map(|container_info| container_status(pod, pod_containers, container_info, now)).collect()
    };
    let mut status = json!({
        "phase": phase(pod_containers, now),
        "startTime": time(place.start),
        "hostIP": host.first(), "hostIPs": listed(host),
        "podIP": place.addresses.first(), "podIPs": listed(place.addresses),
        "conditions": conditions(pod, pod_containers, place, now),
        "containerStatuses": statuses(false),
    });
    let init = statuses(true);
    if !init.is_empty() {
        status["initContainerStatuses"] = json!(init);
    }
    if let Some(containers) = pod["spec"]["ephemeralContainers"].as_array().filter(|all| !all.is_empty()) {
        status["ephemeralContainerStatuses"] = containers.iter().map(ephemeral_status).collect();
    }
    if let Some((reason, message)) = &pod_containers.termination_reason {
        (status["reason"], status["message"]) = (json!(reason), json!(message));
    }
    status
}

fn phase(pod_containers: &PodContainers<'_>, now: Timestamp) -> &'static str {
    match pod_containers.outcome {
        PodOutcome::Succeeded(_) => "Succeeded",
        PodOutcome::Failed(_) | PodOutcome::DeadlineExceeded(_) | PodOutcome::Evicted(_) => "Failed",
        PodOutcome::NotTerminated if is_initialized(pod_containers, now) => "Running",
        PodOutcome::NotTerminated => "Pending",
    }
}

fn is_initialized(pod_containers: &PodContainers<'_>, now: Timestamp) -> bool {
    pod_containers.initialized.is_some_and(|time| time <= now)
}

/// The reason and message of a condition that is `False`.
struct FalseReason {
    reason: &'static str,
    message: Option<String>,
}

fn conditions(
    pod: &Value,
    pod_containers: &PodContainers<'_>,
    place: &Place<'_>,
    now: Timestamp,
) -> Vec<Value> {
    let ended = match pod_containers.outcome {
        PodOutcome::NotTerminated => None,
        PodOutcome::Succeeded(_) => Some("PodCompleted"),
        _ => Some("PodFailed"),
    };
    let unready = pod_containers.readiness_containers().filter(|container_info| !container_info.run.ready);
    let since = match pod_containers.outcome.time() {
        Some(time) => time,
        None if pod_containers.ready() => pod_containers
            .readiness_containers()
            .map(|container_info| container_info.run.since)
            .max()
            .unwrap_or(now),
        None => unready.map(|container_info| container_info.run.since).min().unwrap_or(now),
    };
    let containers_reason = match ended {
        Some(reason) => Some(FalseReason { reason, message: None }),
        None if pod_containers.ready() => None,
        None => {
            Some(FalseReason { reason: "ContainersNotReady", message: Some(unready_message(pod_containers)) })
        }
    };
    let gates = unmet_gates(pod);
    let gated = containers_reason.is_none() && !gates.is_empty();
    let ready = if gated {
        Some(FalseReason { reason: "ReadinessGatesNotReady", message: Some(gates.join(", ")) })
    } else {
        None
    };
    let has_gates = pod.pointer("/spec/readinessGates").is_some_and(Value::is_array);
    let ready_since = if has_gates && containers_reason.is_none() { now } else { since };
    let initialized = initialized(pod_containers, now, ended);
    let init_since = pod_containers
        .initialized
        .filter(|time| *time <= now && pod_containers.has_init())
        .unwrap_or(place.start);
    let mut all = vec![
        condition(
            "PodReadyToStartContainers",
            ended.map(|_| FalseReason { reason: "", message: None }).as_ref(),
            place.start,
        ),
        condition("Initialized", initialized.as_ref(), init_since),
        condition("Ready", containers_reason.as_ref().or(ready.as_ref()), ready_since),
        condition("ContainersReady", containers_reason.as_ref(), since),
    ];
    if let (PodOutcome::Evicted(at), Some((_, why))) =
        (pod_containers.outcome, &pod_containers.termination_reason)
    {
        all.push(json!({"type": "DisruptionTarget", "status": "True", "lastProbeTime": null, "lastTransitionTime": time(at),
            "reason": "TerminationByKubelet", "message": why}));
    }
    all
}

fn condition(kind: &str, false_reason: Option<&FalseReason>, since: Timestamp) -> Value {
    let mut out = json!({
        "type": kind, "status": if false_reason.is_none() { "True" } else { "False" }, "lastProbeTime": null,
        "lastTransitionTime": time(since),
    });
    if let Some(false_reason) = false_reason {
        if !false_reason.reason.is_empty() {
            out["reason"] = json!(false_reason.reason);
        }
        if let Some(message) = &false_reason.message {
            out["message"] = json!(message);
        }
    }
    out
}

fn unready_message(pod_containers: &PodContainers<'_>) -> String {
    let names: Vec<&str> = pod_containers
        .readiness_containers()
        .filter(|container_info| !container_info.run.ready)
        .map(PodContainer::name)
        .collect();
    format!("containers with unready status: [{}]", names.join(" "))
}

/// Returns the reason why the pod is not initialized, or `None` if it is.
fn initialized(
    pod_containers: &PodContainers<'_>,
    now: Timestamp,
    ended: Option<&'static str>,
) -> Option<FalseReason> {
    if is_initialized(pod_containers, now) || !pod_containers.has_init() {
        return None;
    }
    let done = |container_info: &&PodContainer<'_>| match container_info.role {
        Role::Init => container_info.run.state == State::Ended && container_info.exit_code == 0,
        Role::Sidecar => container_info.run.started,
        Role::Main => true,
    };
    let names: Vec<&str> = pod_containers
        .all
        .iter()
        .filter(|container_info| !done(container_info))
        .map(PodContainer::name)
        .collect();
    let message = format!("containers with incomplete status: [{}]", names.join(" "));
    Some(FalseReason { reason: ended.unwrap_or("ContainersNotInitialized"), message: Some(message) })
}

/// Returns the kubelet's message for each readiness gate whose condition is not `True`.
fn unmet_gates(pod: &Value) -> Vec<String> {
    let gates = pod.pointer("/spec/readinessGates").and_then(Value::as_array);
    let conditions = pod.pointer("/status/conditions").and_then(Value::as_array);
    let unmet = |gate: &Value| {
        let kind = gate["conditionType"].as_str()?;
        match conditions.into_iter().flatten().find(|condition| condition["type"] == kind) {
            None => Some(format!("corresponding condition of pod readiness gate {kind:?} does not exist.")),
            Some(condition) if condition["status"] == "True" => None,
            Some(condition) => {
                let status = condition["status"].as_str().unwrap_or_default();
                Some(format!("the status of pod readiness gate {kind:?} is not \"True\", but {status}"))
            }
        }
    };
    gates.into_iter().flatten().filter_map(unmet).collect()
}

fn container_status(
    pod: &Value,
    pod_containers: &PodContainers<'_>,
    container_info: &PodContainer<'_>,
    now: Timestamp,
) -> Value {
    let uid = pod.pointer("/metadata/uid").and_then(Value::as_str).unwrap_or_default();
    let run = &container_info.run;
    let ended = |begun: Timestamp, at: Timestamp, code: i64| {
        let reason = if code == 0 { "Completed" } else { "Error" };
        json!({"terminated": {
            "exitCode": code, "reason": reason, "startedAt": time(begun), "finishedAt": time(at),
        }})
    };
    let latest_termination =
        |run: &super::containers::Run| ended(run.begun, run.ended.unwrap_or(now), container_info.exit_code);
    let state = match run.state {
        State::Waiting if pod_containers.has_init() => json!({"waiting": {"reason": "PodInitializing"}}),
        State::Waiting => json!({"waiting": {"reason": "ContainerCreating"}}),
        State::Running => json!({"running": {"startedAt": time(run.begun)}}),
        State::AwaitingRestart if container_info.backs_off() => {
            json!({"waiting": {"reason": "CrashLoopBackOff",
            "message": format!("back-off {}s restarting failed container", BACK_OFF / 1000)}})
        }
        State::AwaitingRestart | State::Ended => latest_termination(run),
    };
    let last = match (run.state, container_info.previous_run()) {
        (State::AwaitingRestart, _) if container_info.backs_off() => latest_termination(run),
        (State::Waiting, _) | (_, None) => json!({}),
        (_, Some((begun, at, code))) => ended(begun, at, code),
    };
    // An init container that has completed counts as ready.
    let done =
        container_info.role == Role::Init && run.state == State::Ended && container_info.exit_code == 0;
    let mut out = json!({
        "name": container_info.spec.get("name"), "image": container_info.spec.get("image"), "imageID": "",
        "ready": run.ready && container_info.role != Role::Init || done, "restartCount": run.restarts,
        "started": run.started && container_info.role != Role::Init, "state": state, "lastState": last,
    });
    if run.state != State::Waiting {
        out["containerID"] = json!(format!("simulated://{uid}/{}", container_info.name()));
    }
    out
}

impl PodContainers<'_> {
    /// Returns whether the pod has init containers.
    fn has_init(&self) -> bool {
        self.all.iter().any(|container_info| container_info.role != Role::Main)
    }
}

/// Returns the status of an ephemeral container, which the lab never runs. The status reports a failed start, because `kubectl debug` waits
/// until its container runs or has terminated.
fn ephemeral_status(container: &Value) -> Value {
    json!({
        "name": container["name"], "image": container["image"], "imageID": "", "ready": false, "restartCount": 0, "lastState": {},
        "state": {"terminated": {"exitCode": 128, "reason": "StartError", "startedAt": null, "finishedAt": null,
            "message": "the lab does not run ephemeral containers"}},
    })
}
