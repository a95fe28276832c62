//! Withdraws the condition `Announced` when the cluster reports no running announcer that could correct it.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::json;
use service_allocators::load_balancer::{ANNOUNCED_CONDITION, ANNOUNCED_RECORD, announced_addresses};

use super::service::Decision;

pub(crate) const POD_LABEL: &str = "app=service-announcer";
const NO_ANNOUNCER: &str = "NoAnnouncer";

/// What a kubelet last reported about an announcer's pod.
#[derive(PartialEq, Eq)]
pub(crate) struct AnnouncerPod {
    /// The name of its Node, if it runs.
    pub(crate) runs_on: Option<String>,
    /// This reveals a run that was too short to be reported.
    restarts: Option<i32>,
}

impl AnnouncerPod {
    /// Returns `None` for a pod outside the host's network. It cannot announce, and any tenant could give it the label.
    pub(crate) fn of(pod: Pod) -> Option<Self> {
        let spec = pod.spec.filter(|spec| spec.host_network == Some(true))?;
        let containers = pod.status.and_then(|status| status.container_statuses).unwrap_or_default();
        let runs =
            containers.iter().filter_map(|found| found.state.as_ref()).any(|state| state.running.is_some());
        let restarts = containers.iter().map(|container| container.restart_count).max();
        Some(Self { runs_on: spec.node_name.filter(|_| runs), restarts })
    }
}

/// Returns the patch that withdraws the condition, if it is true. The annotation keeps the addresses from being taken for new ones.
///
/// The status becomes `Unknown`, because a node that is cut off from the API server looks like one without power, but still answers.
pub(crate) fn withdraw(service: &Service, now: Timestamp) -> Option<Decision> {
    let mut conditions = service.status.as_ref()?.conditions.clone()?;
    let announced =
        conditions.iter_mut().find(|found| found.type_ == ANNOUNCED_CONDITION && found.status == "True")?;
    let addresses =
        announced_addresses(service).iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let message = format!(
        "{addresses} may not be announced: no announcer pod is running on a Node that reports its status"
    );
    (announced.status, announced.reason) = ("Unknown".to_owned(), NO_ANNOUNCER.to_owned());
    (announced.message, announced.last_transition_time) = (message.clone(), Time(now));
    let patch = json!({"metadata": {"annotations": {ANNOUNCED_RECORD: addresses}}, "status": {"conditions": conditions}});
    let event = (NO_ANNOUNCER, message);
    Some(Decision {
        patch: Some(patch),
        event: Some(event.clone()),
        warnings: vec![event],
        ..Decision::default()
    })
}
