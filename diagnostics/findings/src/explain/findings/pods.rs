//! Selected pods that are not ready endpoints, or have no DNS record.

use service_api::keys;

use super::Case;
use crate::explain::code::Code;
use crate::explain::details::Activity;
use crate::explain::finding::Finding;
use crate::explain::fix::Fix;
use crate::explain::reason::Reason;
use crate::explain::related::ObjectId;
use crate::explain::report::{PodState, PodVerdict, Severity};
use crate::verdict::EndpointRules;
use crate::words::{counted, listed};

pub(super) fn check(case: &Case<'_, '_>, findings: &mut Vec<Finding>) {
    let pods = &case.explanation.pods;
    findings.extend(check_readiness(case));
    findings.extend(check_missing_nodes(case));
    let working = pods.iter().filter(|pod| is_working(case, pod));
    for family in &case.explanation.service.families {
        let mut verdicts = working.clone().flat_map(|pod| &pod.families);
        if working.clone().next().is_some()
            && !verdicts.any(|verdict| verdict.family == *family && verdict.state == PodState::Ready)
        {
            findings
                .push(Code::NoEndpointsOfFamily.warning(format!("No ready pod has an {family} address.")));
        }
    }
    findings.extend(check_host_names(case));
    findings.extend(check_restarts(case));
    findings.extend(check_mixed_releases(case));
}

fn check_missing_nodes(case: &Case<'_, '_>) -> Option<Finding> {
    let (pods, nodes) = (&case.explanation.pods, &case.snapshot.index.nodes);
    let rules = EndpointRules::new(&case.snapshot.index, case.service);
    let still_listed: Vec<&str> = (case.pods.iter())
        .filter(|pod| !case.service.publish_not_ready && rules.assumed_node(pod).is_some())
        .filter(|pod| pod.node.as_ref().is_some_and(|node| !nodes.contains_key(node)))
        .map(|pod| &*pod.name)
        .collect();
    let left_out = pods.iter().filter(|pod| pod.reason == Reason::NodeUnknown).map(|pod| pod.name.as_str());
    let names = listed(still_listed.iter().copied().chain(left_out));
    let outlook = if still_listed.is_empty() {
        ""
    } else {
        " Their endpoints stay until the Service or one of its pods changes, or for up to a day."
    };
    (!names.is_empty()).then(|| {
        Code::NodeUnknown.warning(format!("Pods are bound to nodes that do not exist: {names}.{outlook}"))
    })
}

/// Whether a pod is a ready endpoint only because of `publishNotReadyAddresses`.
fn is_published_unready(case: &Case<'_, '_>, pod: &PodVerdict) -> bool {
    let cached = || case.snapshot.index.namespace(&case.key.0)?.pods.get(&pod.name);
    case.service.publish_not_ready
        && pod.state == PodState::Ready
        && cached().is_some_and(|(pod, _)| !pod.ready)
}

fn is_working(case: &Case<'_, '_>, pod: &PodVerdict) -> bool {
    pod.state == PodState::Ready && !is_published_unready(case, pod)
}

fn check_readiness(case: &Case<'_, '_>) -> Option<Finding> {
    let pods = &case.explanation.pods;
    let is_failing = |pod: &&PodVerdict| {
        !is_working(case, pod) && !matches!(pod.reason, Reason::Terminating | Reason::TerminalPhase)
    };
    let (failing, any_works) = (pods.iter().find(is_failing), pods.iter().any(|pod| is_working(case, pod)));
    let pod = if any_works { failing } else { failing.or(pods.first()) }?;
    let (name, cause) = (&pod.name, cause(case, pod));
    let mut finding = match (any_works, pods.len()) {
        (false, 1) => Code::NoReadyEndpoint.problem(format!("The only pod, {name}, is not ready: {cause}.")),
        (false, total) => {
            Code::NoReadyEndpoint.problem(format!("None of the {total} pods is ready. {name}: {cause}."))
        }
        (true, total) => {
            let (count, total) = (pods.iter().filter(is_failing).count(), counted(total, "pod"));
            let verb = if count == 1 { "is" } else { "are" };
            Code::PodsNotReady.warning(format!("{count} of {total} {verb} not ready. {name}: {cause}."))
        }
    };
    if pods.iter().any(|pod| is_published_unready(case, pod)) {
        if case.explanation.service.headless {
            finding.severity = Severity::Note;
            finding.message += " The pods of a headless Service may be waiting for each other.";
        } else {
            finding.message += " Unready pods still receive traffic.";
        }
    }
    let cached = case.pods.iter().find(|cached| *cached.name == **name);
    let node_failure = cached.and_then(|pod| case.snapshot.node_failure_of(&case.service.namespace, pod));
    finding.news =
        news(case, pod).filter(|_| node_failure.is_none()).map(|news| format!("Pod {name}: {news}"));
    let is_withdrawn = pod.reason == Reason::ConditionNotTrue && cached.is_some_and(|pod| pod.ready);
    Some(match Fix::for_node(node_failure.is_some(), is_withdrawn) {
        Some(fix) => finding.with_fix(fix),
        None => finding,
    })
}

/// Describes why a pod is not ready, from its status and its warning Events. The status alone does not say why a probe or a mount
/// fails.
fn cause(case: &Case<'_, '_>, pod: &PodVerdict) -> String {
    let from_status = pod.message.trim_end_matches('.');
    from_events(case, pod).map_or_else(|| from_status.to_owned(), |events| format!("{from_status}; {events}"))
}

/// Quotes the pod's last warning with its age, unless the status has the same text, and names the probe that has killed a container.
fn from_events(case: &Case<'_, '_>, pod: &PodVerdict) -> Option<String> {
    let probe = case.snapshot.killing_probe(&case.key.0, &pod.name);
    let event = case.snapshot.last_pod_warning(&ObjectId::new("Pod", &case.key.0, &pod.name));
    // After a kill, only a failure to start the container again adds anything.
    let warning = event.filter(|event| probe.is_none() || event.reason == "Failed").and_then(|event| {
        let text = event.message.trim_end().trim_end_matches('.');
        (!pod.message.contains(text.trim_start_matches("Error: ")))
            .then(|| format!("last warning{}: {text}", case.snapshot.age_of(event)))
    });
    warning.into_iter().chain(probe).reduce(|warning, probe| format!("{warning}; {probe}"))
}

/// The part of [`cause`] that the log lacks. The log has the reason words of a pod's status, but neither its messages nor its Events.
fn news(case: &Case<'_, '_>, pod: &PodVerdict) -> Option<String> {
    let id = ObjectId::new("Pod", &case.key.0, &pod.name);
    let detail = case
        .snapshot
        .pods
        .get(&id.key)
        .filter(|_| !matches!(pod.reason, Reason::Terminating | Reason::TerminalPhase))?;
    let container = detail.container.as_ref();
    let scheduled = detail.unmet_conditions.iter().find(|condition| condition.type_ == "PodScheduled");
    let is_running =
        container.map_or(detail.waits_for_gate(), |container| container.activity != Activity::NotRunning);
    (container.and_then(|container| container.message.clone()))
        .or_else(|| scheduled?.message.clone())
        .or_else(|| from_events(case, pod))
        .or_else(|| is_running.then(|| pod.message.clone()))
}

fn check_restarts(case: &Case<'_, '_>) -> Option<Finding> {
    let restarts = Some(&case.snapshot.related.restarts).filter(|restarts| !restarts.is_empty())?;
    let counts = case.pods.iter().filter_map(|pod| {
        Some((restarts.get(&(case.service.namespace.clone(), pod.name.clone()))?, &pod.name))
    });
    let (count, pod) = counts.max()?;
    Some(Code::PodsRestarting.note(format!(
        "Pod {pod} is ready, but has restarted {count} times. Each restart drops its connections."
    )))
}

fn check_host_names(case: &Case<'_, '_>) -> Option<Finding> {
    let service = &case.service.name;
    let mut named = case.pods.iter().filter(|pod| pod.hostname.is_some() || pod.subdomain.is_some());
    let pod = named.find(|pod| pod.hostname.is_none() || pod.subdomain.as_ref() != Some(service))?;
    let problem = match &pod.subdomain {
        Some(subdomain) if subdomain == service => "it sets no hostname".to_owned(),
        Some(subdomain) => format!("its subdomain is {subdomain}, not {service}"),
        None => "it sets no subdomain".to_owned(),
    };
    let message =
        format!("The host name of {} is not published under this Service: {problem}.", case.name_of(pod));
    case.explanation.service.headless.then(|| Code::HostnameNotPublished.note(message))
}

/// Reports a selector that matches the pods of two releases of one Helm chart. Both releases declare the same ports, so only the pods'
/// labels distinguish them.
fn check_mixed_releases(case: &Case<'_, '_>) -> Option<Finding> {
    let first = case.labels_of(case.pods.first()?)?;
    let key = [keys::APP_INSTANCE, "release"].into_iter().find(|key| first.get(key).is_some())?;
    let releases = case.pods.iter().filter_map(|pod| case.labels_of(pod)?.get(key));
    // A Service that does not belong to one release may span several on purpose.
    let service_release = case.service.labels.get(key)?;
    let is_mixed = releases.clone().any(|release| release == service_release)
        && releases.clone().any(|release| release != service_release);
    is_mixed.then(|| {
        Code::MixedBackends.warning(format!(
            "The selector omits {key}, so it matches the pods of several releases: {}.",
            listed(releases)
        ))
    })
}
