//! Extracts details from pods, slices and Events. Explanations need these details, but the controllers do not cache them.

use std::fmt;

use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus, PodCondition};
use service_api::keys;
use service_client::objects::SliceWire;
use service_client::objects::metadata::label;
use service_endpoints::objects::NamedPort;

use super::probe_kills::Exit;
use super::report::{Change, EventSummary, SliceState, SliceSummary};
use super::wire::{EventWire, HistoryWire, PodDetailWire, PodSpecDetail};

/// Why a pod is not ready, according to its status.
#[derive(Debug, Default)]
pub(super) struct PodDetail {
    pub(crate) uid: String,
    pub(crate) phase: String,
    /// The pod's `status.reason`, such as `NodeLost` or `Evicted`.
    pub(crate) reason: String,
    /// Conditions that are not True.
    pub(crate) unmet_conditions: Vec<PodCondition>,
    /// Readiness gates whose condition is missing or not True.
    pub(crate) unmet_gates: Vec<String>,
    /// Whether the pod has a Ready condition, with any status.
    pub(crate) has_ready_condition: bool,
    /// Whether the condition ContainersReady is True.
    pub(crate) has_ready_containers: bool,
    /// Whether the pod is scheduled, and whether it has its volumes and its network, according to its conditions.
    is_scheduled: bool,
    has_sandbox: bool,
    /// The state of the container that keeps the pod from being ready.
    pub(crate) container: Option<FailingContainer>,
    /// The names of the containers that are ready. They include the init containers that have succeeded.
    ready_containers: Vec<String>,
    /// The exits of containers that a probe may have caused.
    pub(crate) exits: Vec<Exit>,
}

#[derive(Debug)]
pub(super) struct FailingContainer {
    pub(crate) state: String,
    /// The kubelet's own text, which can quote the container's command.
    pub(crate) message: Option<String>,
    pub(crate) activity: Activity,
}

/// What a container is doing that keeps its pod from being ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Activity {
    NotRunning,
    /// It is a running init container, and not a sidecar.
    Initializing,
    /// It is running, but has not passed its readiness or startup probe.
    FailingProbe,
}

impl PodDetail {
    /// Whether only a readiness gate keeps the pod from being ready.
    pub(super) fn waits_for_gate(&self) -> bool {
        !self.unmet_gates.is_empty() && !self.unmet_conditions.iter().any(|c| c.type_ == "ContainersReady")
    }

    /// Whether an Event's `fieldPath`, such as `spec.containers{proxy}`, names a container that is ready now.
    pub(super) fn is_ready_at(&self, field_path: &str) -> bool {
        self.ready_containers.iter().any(|name| field_path.ends_with(&format!("{{{name}}}")))
    }

    /// Whether a warning Event with this reason may still apply, and says more than the status. Times cannot show that, because the
    /// kubelet throttles repeated Events.
    pub(super) fn may_suffer_from(&self, reason: &str) -> bool {
        match (reason, self.container.as_ref().map(|container| container.activity)) {
            ("BackOff" | "NodeNotReady", _)
            | (_, Some(Activity::Initializing))
            | ("Unhealthy", Some(Activity::NotRunning))
            | ("Failed", Some(Activity::FailingProbe)) => false,
            ("FailedScheduling", _) => !self.is_scheduled,
            ("FailedMount" | "FailedAttachVolume" | "FailedCreatePodSandBox" | "NetworkNotReady", _) => {
                !self.has_sandbox
            }
            _ => true,
        }
    }
}

impl fmt::Display for FailingContainer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.message {
            Some(message) => write!(f, "{} ({message})", self.state),
            None => f.write_str(&self.state),
        }
    }
}

impl From<String> for FailingContainer {
    fn from(state: String) -> Self {
        Self { state, message: None, activity: Activity::NotRunning }
    }
}

impl From<PodDetailWire> for PodDetail {
    fn from(wire: PodDetailWire) -> Self {
        let conditions = wire.status.conditions.unwrap_or_default();
        let is_true = |name: &str| conditions.iter().any(|c| c.type_ == name && c.status == "True");
        let unmet_gates = wire.spec.readiness_gates.iter().map(|gate| gate.condition_type.clone());
        let ready = conditions.iter().find(|condition| condition.type_ == "Ready");
        let containers =
            wire.status.init_container_statuses.iter().chain(&wire.status.container_statuses).flatten();
        Self {
            uid: wire.metadata.uid,
            ready_containers: containers.clone().filter(|c| c.ready).map(|c| c.name.clone()).collect(),
            exits: containers.filter_map(|status| Exit::read(status, ready, &wire.spec)).collect(),
            container: failing_container(
                &wire.status.init_container_statuses.unwrap_or_default(),
                &wire.spec,
                true,
            )
            .or_else(|| {
                failing_container(&wire.status.container_statuses.unwrap_or_default(), &wire.spec, false)
            }),
            unmet_gates: unmet_gates.filter(|gate| !is_true(gate)).collect(),
            has_ready_condition: ready.is_some(),
            has_ready_containers: is_true("ContainersReady"),
            is_scheduled: is_true("PodScheduled"),
            has_sandbox: is_true("PodReadyToStartContainers"),
            phase: wire.status.phase.unwrap_or_default(),
            reason: wire.status.reason.unwrap_or_default(),
            unmet_conditions: conditions.into_iter().filter(|condition| condition.status != "True").collect(),
        }
    }
}

fn failing_container(
    statuses: &[ContainerStatus],
    spec: &PodSpecDetail,
    is_init: bool,
) -> Option<FailingContainer> {
    let unready = statuses.iter().filter(|status| !status.ready);
    let states = unready.filter_map(|status| Some((status, status.state.as_ref()?)));
    let failing = states.filter(|(_, state)| {
        !is_init || state.terminated.as_ref().is_none_or(|terminated| terminated.exit_code != 0)
    });
    // Init containers run in order. Among the other containers, a container that is not running is more informative than a container that
    // fails a probe.
    let (status, state) = failing.min_by_key(|(_, state)| !is_init && state.running.is_some())?;
    let container = format!("{}container {}", if is_init { "init " } else { "" }, status.name);
    let describe_exit = |terminated: &ContainerStateTerminated| {
        format!(
            "{}, exit code {}",
            terminated.reason.as_deref().unwrap_or("Terminated"),
            terminated.exit_code
        )
    };
    if let Some(waiting) = &state.waiting {
        let last = status.last_state.as_ref().and_then(|last| last.terminated.as_ref());
        let state = format!("{} in {container}", waiting.reason.as_deref().unwrap_or("Waiting"));
        let exit = last.map_or_default(|terminated| format!(" ({})", describe_exit(terminated)));
        // The message of a crash loop only names its delay.
        let message =
            waiting.message.clone().filter(|_| waiting.reason.as_deref() != Some("CrashLoopBackOff"));
        return Some(FailingContainer { message, ..(state + &exit).into() });
    }
    if let Some(terminated) = &state.terminated {
        return Some(format!("{container} terminated ({})", describe_exit(terminated)).into());
    }
    let is_sidecar = (spec.init_containers.iter())
        .any(|init| init.name == status.name && init.restart_policy.as_deref() == Some("Always"));
    let (activity, progress) = if is_init && !is_sidecar {
        (Activity::Initializing, "has not finished")
    } else {
        (Activity::FailingProbe, "is running but has not passed its readiness or startup probe")
    };
    state.running.as_ref().map(|_| FailingContainer {
        state: format!("{container} {progress}"),
        message: None,
        activity,
    })
}

/// A slice that none of our controllers manages.
#[derive(Debug)]
pub(super) struct ForeignSlice {
    pub(crate) service: String,
    pub(crate) summary: SliceSummary,
    pub(crate) is_labeled_headless: bool,
    /// The address and the Node of each ready endpoint that names its Node.
    pub(crate) ready_on_nodes: Vec<(String, String)>,
    /// The addresses after the first one of each endpoint.
    pub(crate) extra_addresses: Vec<String>,
}

impl ForeignSlice {
    pub(super) fn new(wire: &SliceWire) -> Self {
        let port = |port: &service_client::objects::PortWire| {
            let number = port.port.map_or("*".to_owned(), |number| number.to_string());
            let name = port.name.as_deref().unwrap_or_default();
            let protocol = port.protocol.as_deref().unwrap_or("TCP");
            format_port(name, &number, protocol)
        };
        let ready = || wire.endpoints.iter().filter(|endpoint| endpoint.conditions.ready != Some(false));
        let summary = SliceSummary {
            name: wire.metadata.name.clone(),
            managed_by: label(&wire.metadata, keys::MANAGED_BY).map(ToOwned::to_owned),
            family: wire.address_type.clone(),
            ports: wire.ports.iter().map(port).collect(),
            endpoints: wire.endpoints.len(),
            ready: ready().count(),
            capacity: None,
            state: SliceState::NotOurs,
            change: None,
            trigger_time: None,
        };
        Self {
            service: label(&wire.metadata, keys::SERVICE_NAME).unwrap_or_default().to_owned(),
            summary,
            is_labeled_headless: label(&wire.metadata, keys::HEADLESS).is_some(),
            extra_addresses: wire
                .endpoints
                .iter()
                .flat_map(|endpoint| endpoint.addresses.iter().skip(1).cloned())
                .collect(),
            ready_on_nodes: ready()
                .filter_map(|endpoint| {
                    Some((endpoint.addresses.first()?.clone(), endpoint.node_name.clone()?))
                })
                .collect(),
        }
    }
}

pub(super) fn describe_port(port: &NamedPort) -> String {
    format_port(&port.name, &port.number.to_string(), port.protocol.name())
}

/// Formats a port as `name:number/protocol`.
pub(super) fn format_port(name: &str, number: &str, protocol: &str) -> String {
    if name.is_empty() { format!("{number}/{protocol}") } else { format!("{name}:{number}/{protocol}") }
}

impl HistoryWire {
    /// Returns the object's creation and the writes recorded in its `managedFields`, unsorted.
    pub(super) fn changes(&self, object: &str) -> Vec<Change> {
        let change = |time: &str, manager: &str, operation: String| Change {
            time: time.to_owned(),
            object: object.to_owned(),
            manager: manager.to_owned(),
            operation,
        };
        let created = self.creation_timestamp.iter().map(|time| change(time, "", "Create".to_owned()));
        let written = self.managed_fields.iter().filter_map(|entry| {
            let operation = match entry.subresource.as_str() {
                "" => entry.operation.clone(),
                part => format!("{}/{part}", entry.operation),
            };
            Some(change(entry.time.as_ref()?, &entry.manager, operation))
        });
        created.chain(written).collect()
    }
}

impl From<EventWire> for EventSummary {
    fn from(wire: EventWire) -> Self {
        let (count, observed) = wire.series.map_or((None, None), |s| (s.count, s.last_observed_time));
        let times = [observed, wire.last_timestamp, wire.event_time, wire.first_timestamp];
        Self {
            time: times.into_iter().flatten().find(|time| !time.is_empty()).unwrap_or_default(),
            r#type: wire.r#type,
            reason: wire.reason,
            message: wire.message,
            count: count.or(wire.count).unwrap_or(1),
        }
    }
}
