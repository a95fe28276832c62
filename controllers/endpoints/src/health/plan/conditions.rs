//! Plans the patches that override the conditions of a slice's endpoints, and the patches that later restore the original conditions.
//!
//! The author is the user or tool that wrote the slice. While the controller overrides the conditions of an endpoint, the annotation
//! [`ORIGINAL_CONDITIONS`] records the author's conditions. After the last override ends, a second patch removes the annotation and our
//! entry in the managed fields. If that entry stayed, the author's next server-side apply would conflict, because `endpoints` is an
//! atomic list.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use service_controller::controller::ControllerId;
use service_controller::report::words::few as short_list;

use super::coverage::{Check, CheckedSlice};
use crate::health::annotation::ORIGINAL_CONDITIONS;
use crate::health::slice::{
    address, annotation, applied_endpoints, endpoints, is_ready, is_terminating, owns_endpoints,
    takes_traffic,
};

/// A merge patch of a slice.
#[derive(Debug)]
pub(crate) struct SlicePatch {
    /// The version on which the patch was planned.
    pub(crate) slice: Arc<EndpointSlice>,
    pub(crate) body: Value,
    /// A description of the change, for the log.
    pub(crate) summary: String,
}

/// The conditions that an endpoint should have.
#[derive(Debug, Clone, Copy)]
pub(super) enum DesiredConditions {
    Unchanged,
    /// The conditions that the slice's author wrote.
    Original,
    /// The endpoint may not be probed. It stays out of service if it has failed, and otherwise has its author's conditions.
    Unprobed,
    /// The author's conditions, except that a terminating endpoint is not ready.
    Passed,
    Failed,
}

/// The two conditions that the controller writes. An absent condition means true.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Readiness {
    #[serde(skip_serializing_if = "Option::is_none")]
    ready: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    serving: Option<bool>,
}

/// The author's conditions of an endpoint that the controller has overridden.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Original {
    #[serde(flatten)]
    readiness: Readiness,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    terminating: bool,
    /// Whether the last applied manifest already had the overriding conditions, although the author had replaced them since.
    #[serde(default, rename = "inManifest", skip_serializing_if = "std::ops::Not::not")]
    in_manifest: bool,
}

/// The value of [`ORIGINAL_CONDITIONS`].
type Originals = BTreeMap<IpAddr, Original>;

impl Readiness {
    const FAILED: Self = Self { ready: Some(false), serving: Some(false) };
    const DRAINING: Self = Self { ready: Some(false), serving: Some(true) };

    fn of(endpoint: &Endpoint) -> Self {
        let conditions = endpoint.conditions.clone().unwrap_or_default();
        Self { ready: conditions.ready, serving: conditions.serving }
    }
}

impl Original {
    /// Whether the endpoint still has conditions that the controller could have written. Any others come from a later edit by the author,
    /// and so do those that the author has `applied` since.
    fn is_overridden_in(self, endpoint: &Endpoint, applied: Option<Readiness>) -> bool {
        match Readiness::of(endpoint) {
            current if applied == Some(current) && !self.in_manifest => false,
            Readiness::FAILED => true,
            Readiness::DRAINING => self.terminating || is_terminating(endpoint),
            _ => false,
        }
    }
}

fn recorded_originals(slice: &EndpointSlice) -> Option<Originals> {
    annotation(slice, ORIGINAL_CONDITIONS).map(|text| serde_json::from_str(text).unwrap_or_default())
}

/// The addresses that stay out of service because they had failed when their probes were no longer allowed.
pub(super) fn held_out(checked: &CheckedSlice<'_>) -> Vec<IpAddr> {
    let originals = recorded_originals(checked.object).unwrap_or_default();
    let failed =
        endpoints(checked.object).iter().filter(|endpoint| Readiness::of(endpoint) == Readiness::FAILED);
    failed
        .filter_map(address)
        .filter(|address| checked.may_not_probe(*address) && originals.contains_key(address))
        .collect()
}

pub(super) fn patch(
    checked: &CheckedSlice<'_>,
    desired: impl Fn(IpAddr) -> DesiredConditions,
) -> Option<SlicePatch> {
    if matches!(checked.check, Check::Invalid(_)) {
        return None;
    }
    let slice = checked.object;
    let stored = recorded_originals(slice);
    let earlier_originals = stored.clone().unwrap_or_else(|| unrecorded_originals(checked));
    let applied: BTreeMap<IpAddr, Readiness> = applied_endpoints(slice)
        .iter()
        .filter_map(|endpoint| Some((address(endpoint)?, Readiness::of(endpoint))))
        .collect();
    let mut originals = Originals::new();
    let mut updated = endpoints(slice).to_vec();
    let mut changes = Vec::new();
    for endpoint in &mut updated {
        let Some(address) = address(endpoint) else { continue };
        let current = Readiness::of(endpoint);
        let applied = applied.get(&address).copied();
        let recorded =
            earlier_originals.get(&address).filter(|original| original.is_overridden_in(endpoint, applied));
        let original = recorded.map_or(current, |original| original.readiness);
        let new = readiness_for(endpoint, original, desired(address));
        if new != original {
            let (terminating, in_manifest) = (is_terminating(endpoint), applied == Some(new));
            originals.insert(address, Original { readiness: original, terminating, in_manifest });
        }
        if new != current {
            let conditions = endpoint.conditions.get_or_insert_default();
            conditions.ready = new.ready;
            conditions.serving = new.serving;
            let state = if takes_traffic(endpoint) { "is serving" } else { "is not ready" };
            changes.push(format!("{address} {state}"));
        }
    }

    let mut body = json!({"metadata": {"annotations": {ORIGINAL_CONDITIONS: json!(originals).to_string()}}});
    if !changes.is_empty() {
        body["endpoints"] = json!(updated);
        let ready = updated.iter().filter(|endpoint| is_ready(endpoint)).count();
        let summary =
            format!("{}; {ready} of {} ready in the slice", short_list(changes.into_iter()), updated.len());
        return Some(SlicePatch { slice: Arc::clone(slice), body, summary });
    }
    if originals.is_empty() {
        // An endpoint that its author has taken out of service may never pass.
        let in_service = updated.iter().filter(|endpoint| takes_traffic(endpoint));
        let all_pass = in_service
            .filter_map(|endpoint| checked.health(address(endpoint)?))
            .all(|health| health.last_passed);
        return (all_pass && (stored.is_some() || owns_endpoints(slice))).then(|| release_ownership(slice));
    }
    let summary = "record the original conditions".to_owned();
    (stored != Some(originals)).then(|| SlicePatch { slice: Arc::clone(slice), body, summary })
}

/// Returns the conditions to write. They never give an endpoint traffic that its `original` conditions deny.
fn readiness_for(endpoint: &Endpoint, original: Readiness, desired: DesiredConditions) -> Readiness {
    let current = Readiness::of(endpoint);
    let is_unready = original.ready == Some(false);
    // Proxies still use a terminating endpoint if it is serving.
    let is_draining = is_terminating(endpoint) && original.serving != Some(false);
    match desired {
        DesiredConditions::Unchanged => current,
        DesiredConditions::Unprobed if current == Readiness::FAILED => current,
        DesiredConditions::Failed if !is_unready || is_draining => Readiness::FAILED,
        DesiredConditions::Passed if !is_unready && is_terminating(endpoint) => {
            Readiness { ready: Some(false), serving: Some(is_draining) }
        }
        _ => original,
    }
}

/// Reconstructs the original conditions of the endpoints that version 0.2.0 marked as failed. That version did not record the original
/// conditions, so the only trace of its changes is the controller's entry in the managed fields.
fn unrecorded_originals(checked: &CheckedSlice<'_>) -> Originals {
    if !owns_endpoints(checked.object) {
        return Originals::new();
    }
    let marked =
        endpoints(checked.object).iter().filter(|endpoint| Readiness::of(endpoint) == Readiness::FAILED);
    let probed = marked.filter_map(address).filter(|address| !checked.refused.contains_key(address));
    probed.map(|address| (address, Original::default())).collect()
}

/// Removes the annotation and our entry in the managed fields.
fn release_ownership(slice: &Arc<EndpointSlice>) -> SlicePatch {
    let mut body = json!({"metadata": {"annotations": {ORIGINAL_CONDITIONS: null}}});
    if let Some(entries) = &slice.metadata.managed_fields {
        let our_manager = Some(ControllerId::EndpointHealth.name());
        let others: Vec<_> = entries.iter().filter(|entry| entry.manager.as_deref() != our_manager).collect();
        // The API server ignores an empty list, but clears the managed fields if the list has a single empty entry.
        body["metadata"]["managedFields"] = if others.is_empty() { json!([{}]) } else { json!(others) };
    }
    let summary = "give up the ownership of the endpoints".to_owned();
    SlicePatch { slice: Arc::clone(slice), body, summary }
}
