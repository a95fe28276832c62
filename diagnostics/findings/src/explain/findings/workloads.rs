//! Selectors that match the wrong workload or additional workloads, in cases that the port checks do not detect.

use service_api::keys;
use service_endpoints::objects::TargetPort;

use super::{Application, Case};
use crate::explain::code::Code;
use crate::explain::finding::Finding;

/// Labels that distinguish the variants of one application.
const VARIANT_LABELS: [&str; 6] =
    ["version", "app.kubernetes.io/version", "track", "color", "variant", "canary"];
/// Labels that distinguish different applications, or the components of an application.
const IDENTITY_LABELS: [&str; 6] =
    ["app", keys::APP_NAME, "component", "app.kubernetes.io/component", "tier", "role"];

pub(super) fn check(case: &Case<'_, '_>, findings: &mut Vec<Finding>) {
    findings.extend(check_copied_selector(case));
    if !findings
        .iter()
        .any(|finding| [Code::MixedBackends.name(), Code::NamedPortMissing.name()].contains(&finding.reason))
    {
        findings.extend(check_mixed_workloads(case).or_else(|| check_helm_hooks(case)));
    }
}

/// Detects a selector that was copied from another Service. The workload that has the same name as this Service is then left without any
/// Service.
fn check_copied_selector(case: &Case<'_, '_>) -> Option<Finding> {
    let (lookup, selected) = (case.lookup, case.applications.first()?);
    if selected.workload() == case.key.1 || !case.snapshot.has_all_services() {
        return None;
    }
    let intended = lookup
        .workload(&case.key.0, &case.key.1)
        .filter(|app| !app.is_job() && !lookup.selects(case.key, app))?;
    let is_copy = intended.workload() != selected.workload()
        && lookup.services_of(intended).next().is_none()
        && lookup.services_of(selected).nth(1).is_some();
    is_copy.then(|| {
        Code::WrongWorkload.warning(format!(
            "The selector matches {}, which has another Service, while no Service selects {}.",
            selected.name(),
            intended.name()
        ))
    })
}

fn check_mixed_workloads(case: &Case<'_, '_>) -> Option<Finding> {
    let first = case.applications.iter().find(|app| !app.is_job())?;
    let label_differs = |other: &Application<'_>, key: &str| other.labels.get(key) != first.labels.get(key);
    let others = case.applications.iter().filter(|other| other.workload() != first.workload());
    let findings = others.filter_map(|other| {
        let message = |problem: &str| {
            format!("The selector matches both {} and {}, {problem}.", first.name(), other.name())
        };
        if other.is_job() {
            return Some(Code::MixedBackends.warning(message("which receives traffic while it runs")));
        }
        let [first_image, other_image] = [first, other].map(|app| {
            app.profile.containers.first().and_then(|container| container.image.rsplit('/').next())
        });
        let differing_identity_label = IDENTITY_LABELS.into_iter().find(|key| label_differs(other, key));
        if case.explanation.service.headless
            || (differing_identity_label.is_none()
                && VARIANT_LABELS.iter().any(|key| label_differs(other, key)))
        {
            None
        } else if first_image == other_image {
            differing_identity_label
                .map(|key| Code::MixedBackends.note(message(&format!("whose {key} labels differ"))))
        } else {
            Some(Code::MixedBackends.warning(message("which run different images")))
        }
    });
    findings.min_by_key(|finding| finding.severity)
}

fn check_helm_hooks(case: &Case<'_, '_>) -> Option<Finding> {
    let selector = case.service.selector.as_ref().filter(|_| !case.pods.is_empty())?;
    let (name, _) = case
        .snapshot
        .related
        .hooks
        .get(&case.key.0)?
        .iter()
        .find(|(_, labels)| labels.contain_all(selector))?;
    let message = format!("The selector also matches the pods of the Helm hook {name}.");
    // A pod without the named port gets no traffic from proxies, but DNS and `kubectl port-forward` still choose it.
    let gets_traffic = case.explanation.service.headless
        || case.service.ports.iter().any(|port| matches!(port.target, TargetPort::Number(_)));
    Some(if gets_traffic { Code::MixedBackends.warning(message) } else { Code::MixedBackends.note(message) })
}
