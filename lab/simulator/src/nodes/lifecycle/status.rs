//! Builds the status that a kubelet reports for a simulated pod. The module does no I/O.

use std::net::IpAddr;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::super::probes::BACK_OFF;
use super::super::simulated_node::SimulatedNode;
use super::containers::State;
use super::pod::{PodContainer, PodContainers, PodOutcome, Role};
use super::time;

/// A pod's node, addresses and start time.
#[derive(Clone, Copy)]
pub(super) struct Placement<'a> {
    pub(crate) simulated: &'a SimulatedNode,
    pub(crate) addresses: &'a [IpAddr],
    pub(crate) start: Timestamp,
}

/// The kubelet's part of the status.
pub(super) fn render(
    pod: &Value,
    pod_containers: &PodContainers<'_>,
    placement: &Placement<'_>,
    now: Timestamp,
) -> Value {
    let host_ips = &placement.simulated.addresses;
    let ip_list =
        |addresses: &[IpAddr]| -> Value { addresses.iter().map(|address| json!({"ip": address})).collect() };
    let statuses = |init: bool| -> Vec<Value> {
        let all = pod_containers.all.iter().filter(|container| (container.role != Role::Main) == init);
        all.map(|container| container_status(pod, pod_containers, container, now)).collect()
    };
    let mut status = json!({
        "phase": phase(pod_containers, now),
        "startTime": time(placement.start),
        "hostIP": host_ips.first(), "hostIPs": ip_list(host_ips),
        "podIP": placement.addresses.first(), "podIPs": ip_list(placement.addresses),
        "conditions": conditions(pod, pod_containers, placement, now),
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
    placement: &Placement<'_>,
    now: Timestamp,
) -> Vec<Value> {
    let terminal_reason = match pod_containers.outcome {
        PodOutcome::NotTerminated => None,
        PodOutcome::Succeeded(_) => Some("PodCompleted"),
        _ => Some("PodFailed"),
    };
    let unready = pod_containers.readiness_containers().filter(|container| !container.run.ready);
    let since = match pod_containers.outcome.time() {
        Some(time) => time,
        None if pod_containers.ready() => {
            pod_containers.readiness_containers().map(|container| container.run.since).max().unwrap_or(now)
        }
        None => unready.map(|container| container.run.since).min().unwrap_or(now),
    };
    let containers_reason = match terminal_reason {
        Some(reason) => Some(FalseReason { reason, message: None }),
        None if pod_containers.ready() => None,
        None => {
            Some(FalseReason { reason: "ContainersNotReady", message: Some(unready_message(pod_containers)) })
        }
    };
    let gates = unmet_gates(pod);
    let gated = containers_reason.is_none() && !gates.is_empty();
    let gates_reason = if gated {
        Some(FalseReason { reason: "ReadinessGatesNotReady", message: Some(gates.join(", ")) })
    } else {
        None
    };
    let has_gates = pod.pointer("/spec/readinessGates").is_some_and(Value::is_array);
    let ready_since = if has_gates && containers_reason.is_none() { now } else { since };
    let init_reason = uninitialized_reason(pod_containers, now, terminal_reason);
    let init_since = pod_containers
        .initialized
        .filter(|time| *time <= now && pod_containers.has_init())
        .unwrap_or(placement.start);
    let mut all = vec![
        condition(
            "PodReadyToStartContainers",
            terminal_reason.map(|_| FalseReason { reason: "", message: None }).as_ref(),
            placement.start,
        ),
        condition("Initialized", init_reason.as_ref(), init_since),
        condition("Ready", containers_reason.as_ref().or(gates_reason.as_ref()), ready_since),
        condition("ContainersReady", containers_reason.as_ref(), since),
    ];
    if let (PodOutcome::Evicted(at), Some((_, message))) =
        (pod_containers.outcome, &pod_containers.termination_reason)
    {
        all.push(json!({"type": "DisruptionTarget", "status": "True", "lastProbeTime": null, "lastTransitionTime": time(at),
            "reason": "TerminationByKubelet", "message": message}));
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
        .filter(|container| !container.run.ready)
        .map(PodContainer::name)
        .collect();
    format!("containers with unready status: [{}]", names.join(" "))
}

/// Returns the reason why the pod is not initialized, or `None` if it is.
fn uninitialized_reason(
    pod_containers: &PodContainers<'_>,
    now: Timestamp,
    terminal_reason: Option<&'static str>,
) -> Option<FalseReason> {
    if is_initialized(pod_containers, now) || !pod_containers.has_init() {
        return None;
    }
    let has_completed = |container: &&PodContainer<'_>| match container.role {
        Role::Init => container.run.state == State::Termination && container.exit_code == 0,
        Role::Sidecar => container.run.started,
        Role::Main => true,
    };
    let names: Vec<&str> = pod_containers
        .all
        .iter()
        .filter(|container| !has_completed(container))
        .map(PodContainer::name)
        .collect();
    let message = format!("containers with incomplete status: [{}]", names.join(" "));
    Some(FalseReason {
        reason: terminal_reason.unwrap_or("ContainersNotInitialized"),
        message: Some(message),
    })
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
    container: &PodContainer<'_>,
    now: Timestamp,
) -> Value {
    let uid = pod.pointer("/metadata/uid").and_then(Value::as_str).unwrap_or_default();
    let run = &container.run;
    let terminated_state = |begun: Timestamp, at: Timestamp, code: i64| {
        let reason = match code {
            0 => "Completed",
            _ if container.timeline.ran_out_of_memory(begun, at) => "OOMKilled",
            _ => "Error",
        };
        json!({"terminated": {
            "exitCode": code, "reason": reason, "startedAt": time(begun), "finishedAt": time(at),
        }})
    };
    let latest_termination = |run: &super::containers::Run| {
        terminated_state(run.begun, run.ended.unwrap_or(now), container.exit_code)
    };
    let state = match run.state {
        State::Waiting if pod_containers.has_init() => json!({"waiting": {"reason": "PodInitializing"}}),
        State::Waiting => json!({"waiting": {"reason": "ContainerCreating"}}),
        State::Running => json!({"running": {"startedAt": time(run.begun)}}),
        State::AwaitingRestart if container.backs_off() => {
            json!({"waiting": {"reason": "CrashLoopBackOff",
            "message": format!("back-off {}s restarting failed container", BACK_OFF / 1000)}})
        }
        State::AwaitingRestart | State::Termination => latest_termination(run),
    };
    let last_state = match (run.state, container.previous_run()) {
        (State::AwaitingRestart, _) if container.backs_off() => latest_termination(run),
        (State::Waiting, _) | (_, None) => json!({}),
        (_, Some((begun, at, code))) => terminated_state(begun, at, code),
    };
    // An init container that has completed counts as ready.
    let has_completed =
        container.role == Role::Init && run.state == State::Termination && container.exit_code == 0;
    let mut out = json!({
        "name": container.spec.get("name"), "image": container.spec.get("image"), "imageID": "",
        "ready": run.ready && container.role != Role::Init || has_completed, "restartCount": run.restarts,
        "started": run.started && container.role != Role::Init, "state": state, "lastState": last_state,
    });
    if run.state != State::Waiting {
        out["containerID"] = json!(format!("simulated://{uid}/{}", container.name()));
    }
    out
}

impl PodContainers<'_> {
    /// Returns whether the pod has init containers.
    fn has_init(&self) -> bool {
        self.all.iter().any(|container| container.role != Role::Main)
    }
}

/// Returns the status of an ephemeral container, which the lab never runs. The status reports a failed start, because `kubectl debug` would
/// otherwise wait forever for the container to run or terminate.
fn ephemeral_status(container: &Value) -> Value {
    json!({
        "name": container["name"], "image": container["image"], "imageID": "", "ready": false, "restartCount": 0, "lastState": {},
        "state": {"terminated": {"exitCode": 128, "reason": "StartError", "startedAt": null, "finishedAt": null,
            "message": "the lab does not run ephemeral containers"}},
    })
}
