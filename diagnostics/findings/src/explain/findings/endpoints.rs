//! Findings about published endpoints, meaning the endpoints in a Service's EndpointSlices and Endpoints object. The findings cover
//! mistakes in manually managed endpoints, and differences from what the controllers would write.

use std::collections::BTreeSet;
use std::net::IpAddr;

use service_allocators::pools::Value;
use service_api::keys;
use service_client::objects::ObjectKind;
use service_endpoints::endpointslice::plan::unmirrored_pods;
use service_endpoints::objects::subsets::Subset;
use service_endpoints::objects::{Hinting, Port, SliceManager, TargetPort};

use super::absence::{Absent, Confidence};
use super::{Application, Case, selector};
use crate::explain::code::Code;
use crate::explain::details::format_port;
use crate::explain::finding::Finding;
use crate::explain::fix::Fix;
use crate::explain::related::ObjectId;
use crate::explain::report::{Severity, SliceState, SliceSummary};
use crate::words::{counted, listed};

pub(super) fn check(case: &Case<'_, '_>, findings: &mut Vec<Finding>) {
    if case.service.deleting {
        findings.push(Code::Deleting.warning("The Service is being deleted."));
    }
    if let Some(name) = &case.explanation.service.external_name {
        if name.parse::<IpAddr>().is_ok() {
            let message = format!(
                "externalName {name} is an IP address, but DNS serves it as a host name, which does not resolve."
            );
            // Some Ingress controllers read `externalName` themselves instead of using DNS, so an IP address works for them.
            let is_routed = case.lookup.references.contains_key(case.key);
            findings.push(if is_routed {
                Code::ExternalNameIsIP
                    .note(format!("{message} A route to this Service works only if the route's controller reads externalName directly."))
            } else {
                Code::ExternalNameIsIP.problem(message)
            });
        }
        check_external_name(case, name, findings);
        findings.push(
            Code::ExternalName.note(format!("The Service is a DNS alias for {name} and uses no endpoints.")),
        );
    } else if case.service.selector.is_none() {
        findings.push(
            Code::NoSelector.note("The Service has no selector, so its endpoints are managed separately."),
        );
        check_published_endpoints(case, findings);
        findings.extend(check_cluster_ip_as_endpoint(case));
        findings.extend(check_leftovers(case));
    } else if case.snapshot.related.manual_endpoints.contains(case.key)
        && (case.pods.is_empty() || lists_non_pod_address(case))
    {
        let message =
            "The Service has a selector, so the controller replaces the addresses in its Endpoints manifest.";
        let code = Code::EndpointsOverwritten;
        findings.push(if case.pods.is_empty() { code.problem(message) } else { code.warning(message) });
    } else if !case.snapshot.knows_state_of_pods(case.service) && !case.is_changed() {
        check_published_endpoints(case, findings);
    }
    if !case.is_changed() {
        check_drift(case, findings);
    }
    if case.service.hinting() != Hinting::Off && case.snapshot.knows_nodes() {
        let withheld =
            case.explanation.hints.iter().filter(|hints| !hints.given && hints.reason != "NoReadyEndpoints");
        findings.extend(withheld.map(|hints| {
            Code::HintsWithheld
                .warning(format!("{} endpoints have no topology hints: {}.", hints.family, hints.message))
        }));
    }
}

/// Turns the problem that no pod serves into a warning if a slice of another manager has a ready endpoint, which proxies use too.
pub(super) fn allow_for_custom_slices(case: &Case<'_, '_>, findings: &mut [Finding]) {
    let mut slices = case.explanation.slices.iter();
    let Some(slice) = slices.find(|slice| slice.state == SliceState::NotOurs && slice.ready > 0) else {
        return;
    };
    for finding in findings {
        if [Code::NoPods.name(), Code::NoReadyEndpoint.name()].contains(&finding.reason) {
            finding.severity = finding.severity.max(Severity::Warning);
            finding.message =
                format!("{} EndpointSlice {} has other ready endpoints.", finding.message, slice.name);
        }
    }
}

/// Whether the Endpoints object in the input has an address that no selected pod has.
fn lists_non_pod_address(case: &Case<'_, '_>) -> bool {
    let pod_ips: foldhash::HashSet<_> = case.pods.iter().flat_map(|pod| &pod.ips).collect();
    let subsets = case.snapshot.subsets.get(case.key).into_iter().flatten();
    subsets
        .flat_map(|subset| subset.ready.iter().chain(&subset.not_ready))
        .any(|address| !pod_ips.contains(&address.ip))
}

fn check_external_name(case: &Case<'_, '_>, name: &str, findings: &mut Vec<Finding>) {
    let is_incomplete = match name.split('.').collect::<Vec<_>>()[..] {
        [_] | [.., "svc"] => true,
        [service, namespace] => {
            case.snapshot.services.contains_key(&(namespace.to_owned(), service.to_owned()))
        }
        _ => false,
    };
    // Tailscale's operator replaces `externalName`, so the value in the manifest does not matter.
    let mut annotations = case.object.metadata.annotations.iter().flatten();
    if is_incomplete && !annotations.any(|(key, _)| key.starts_with("tailscale.com/")) {
        findings.push(Code::ExternalNameIncomplete.warning(format!(
            "externalName {name} is not a full DNS name, and search domains do not apply to an alias."
        )));
    }
    for (port, spec) in case.service.ports.iter().zip(service_api::service::ports(case.spec())) {
        if let TargetPort::Number(target @ 1..) = port.target
            && target != spec.port
        {
            findings.push(
                Code::ExternalNamePortMapping.note(format!(
                    "An ExternalName Service does not translate port {} to {target}.",
                    spec.port
                )),
            );
        }
    }
}

/// Returns a sentence about an Endpoints or EndpointSlice manifest that is in this Service's namespace but belongs to no Service.
fn orphaned_manifest_hint(case: &Case<'_, '_>) -> Option<String> {
    const MAX_SEARCHED: usize = 50;
    let mut backends = case.snapshot.related.manual_backends.get(&case.key.0)?.iter().take(MAX_SEARCHED);
    let (object, service) = backends
        .find(|(_, service)| !case.snapshot.services.contains_key(&(case.key.0.clone(), service.clone())))?;
    Some(if service.is_empty() {
        format!(" {object} lacks the label {}.", keys::SERVICE_NAME)
    } else {
        format!(" {object} is for a Service named {service}, which does not exist.")
    })
}

/// Looks for a workload with the same name as the Service, and returns a sentence that lists the workload's pod labels. The sentence is a
/// hint for a Service without a selector.
fn same_name_workload_hint(case: &Case<'_, '_>) -> Option<String> {
    let (namespace, name) = case.key;
    let app = case.lookup.workload(namespace, name);
    let name = app.map_or(name.as_str(), Application::workload);
    let template = ["Deployment", "StatefulSet", "DaemonSet"].into_iter().find_map(|kind| {
        let template = case.snapshot.related.templates.get(&ObjectId::new(kind, namespace, name))?;
        Some((format!("{kind} {name}"), &template.labels))
    });
    let (workload, labels) = template.or_else(|| app.map(|app| (app.name(), app.labels)))?;
    (!labels.is_empty())
        .then(|| format!(" The {workload} has the pod labels {}.", selector::format_labels(labels)))
}

/// The subsets of the Service's Endpoints object. Empty if the controller generates that object from the Service's pods.
fn manual_subsets<'a>(case: &'a Case<'_, '_>) -> &'a [Subset] {
    let object = case.snapshot.index.endpoints(&case.key.0, &case.key.1);
    let manual = object.filter(|object| !(case.service.selects_pods() && object.is_managed()));
    manual.and_then(|object| object.subsets.as_deref()).map_or(&[], Vec::as_slice)
}

/// Reports an endpoint whose address is a cluster IP. Proxies translate a destination only once, so they cannot forward traffic from one
/// cluster IP to another.
fn check_cluster_ip_as_endpoint(case: &Case<'_, '_>) -> Option<Finding> {
    if case.explanation.service.headless {
        return None;
    }
    let addresses = manual_subsets(case).iter().flat_map(|subset| &subset.ready);
    let ip = addresses.filter_map(|address| address.ip.to_string().parse().ok()).find(|ip| {
        let value = Value::Address(*ip);
        case.lookup.holders.contains_key(&value) && !case.snapshot.related.example_values.contains(&value)
    })?;
    Some(
        Code::EndpointIsClusterIP
            .warning(format!("The endpoint {ip} is a cluster IP, to which kube-proxy cannot forward.")),
    )
}

/// Reports the pods that stay in the slices of an earlier selector, because no mirror replaces them.
fn check_leftovers(case: &Case<'_, '_>) -> Option<Finding> {
    let objects = case.snapshot.index.namespace(&case.key.0)?;
    let [slices, mirror] =
        [SliceManager::Slices, SliceManager::Mirrors].map(|manager| objects.slices_of(manager, &case.key.1));
    let is_pending =
        |name: &str| case.explanation.slices.iter().any(|slice| slice.name == name && slice.change.is_some());
    let mut leftovers = unmirrored_pods(case.service, slices, mirror);
    // The mirror in the input does not reflect the manifests yet.
    leftovers.retain(|(slice, _)| !is_pending(&slice.name) && !case.is_changed());
    let pods: BTreeSet<_> =
        leftovers.iter().flat_map(|(_, endpoints)| endpoints).filter_map(|endpoint| endpoint.pod()).collect();
    let slices: BTreeSet<_> = leftovers.iter().map(|(slice, _)| &slice.name).collect();
    (!pods.is_empty()).then(|| {
        Code::LeftoverEndpoints.warning(format!(
            "The Service has no selector, but still has endpoints for {} ({}) in {}. They no longer follow the pods' readiness or deletion.",
            counted(pods.len(), "pod"),
            listed(&pods),
            listed(&slices)
        ))
    })
}

/// Checks a Service using only its EndpointSlices and Endpoints object.
fn check_published_endpoints(case: &Case<'_, '_>, findings: &mut Vec<Finding>) {
    let object = case.snapshot.index.endpoints(&case.key.0, &case.key.1);
    let subsets = manual_subsets(case);
    // Upstream never deletes the slices of a Service that has lost its selector, and proxies go on using them.
    let keeps_old_slices = !case.service.selects_pods() && !case.is_changed();
    // Mirrored slices are skipped, because they only repeat the Endpoints object, and that object may be newer.
    let slices = case.explanation.slices.iter().filter(|slice| {
        (slice.state != SliceState::ToDelete || keeps_old_slices)
            && (object.is_none() || slice.managed_by.as_deref() != Some(keys::MIRROR_MANAGER))
    });
    let ready =
        slices.clone().map(|slice| slice.ready).sum::<usize>() + object.map_or(0, |object| object.ready);
    if ready == 0 {
        let has_unready_endpoints = slices.clone().any(|slice| slice.endpoints > 0)
            || subsets.iter().any(|subset| !subset.not_ready.is_empty());
        let has_objects = object.is_some() || slices.count() > 0;
        let knows_endpoints = case.is_new()
            || case.snapshot.knows(ObjectKind::Slices)
            || case.snapshot.knows(ObjectKind::Endpoints);
        if has_unready_endpoints || (case.service.selects_pods() && has_objects) {
            findings.push(
                Code::NoReadyEndpoint
                    .problem("The Service's EndpointSlices and Endpoints list no ready address."),
            );
        } else if case.is_new() && has_objects {
            findings.push(Code::NoEndpoints.warning("The Service has no selector and its endpoints are empty. The application may fill them at run time."));
        } else if !case.service.selects_pods() && knows_endpoints {
            let hint = orphaned_manifest_hint(case).or_else(|| same_name_workload_hint(case));
            let workload = if hint.is_some() { Confidence::Likely } else { Confidence::Possible };
            let finding = Code::NoEndpoints.problem(format!(
                "The Service has no endpoints: it has no selector, and no Endpoints or EndpointSlice for {} lists an address.{}",
                case.key.1,
                hint.unwrap_or_default()
            ));
            findings.push(case.adjust_for_absence(Absent::Endpoints { workload }, finding));
        }
        return;
    }
    // The name of a headless Service resolves to the endpoints' addresses regardless of their ports, so the ports need not match.
    if !case.explanation.service.headless && (!subsets.is_empty() || slices.clone().count() > 0) {
        check_families(case, &slices.filter(|slice| slice.ready > 0).collect::<Vec<_>>(), findings);
    }
}

/// Whether a slice has an endpoint that is ready, and not only because of `publishNotReadyAddresses`.
fn is_serving(case: &Case<'_, '_>, slice: &SliceSummary) -> bool {
    let in_namespace = case.snapshot.index.namespace(&case.key.0).into_iter();
    let mut of_pods = in_namespace.flat_map(|objects| objects.slices_of(SliceManager::Slices, &case.key.1));
    of_pods.find(|cached| *cached.name == slice.name).map_or(slice.ready > 0, |cached| {
        cached.endpoints.iter().any(|endpoint| endpoint.is_ready() && endpoint.serving != Some(false))
    })
}

/// Checks that each IP family has a serving endpoint, and a ready endpoint for each port. `slices` are those with a ready endpoint.
/// Proxies use such an endpoint even if it is not serving, so its ports count.
fn check_families(case: &Case<'_, '_>, slices: &[&SliceSummary], findings: &mut Vec<Finding>) {
    // The IP families of a manifest depend on the cluster, and other managers may publish names instead of addresses.
    let accepts_any = case.is_new() || slices.iter().any(|slice| slice.family == "FQDN");
    let (families, mut unserved) = (case.service.slice_families(), Vec::new());
    for family in families {
        let slices = slices.iter().filter(|slice| accepts_any || slice.family == family.name());
        let subsets = manual_subsets(case).iter().filter(|subset| {
            let mut ips = subset.ready.iter().map(|address| &address.ip);
            ips.any(|ip| accepts_any || ip.is_ipv6().is_none() || family.holds(ip))
        });
        if !slices.clone().any(|slice| is_serving(case, slice)) && subsets.clone().next().is_none() {
            unserved.push(family.name());
            continue;
        }
        let describe = |port: &Port| {
            format_port(&port.name, &port.port.unwrap_or_default().to_string(), port.protocol.name())
        };
        let ports = slices
            .flat_map(|slice| slice.ports.clone())
            .chain(subsets.flat_map(|subset| &subset.ports).map(describe));
        check_endpoint_ports(case, &ports.collect::<Vec<_>>(), findings);
    }
    let message = || format!("No {} endpoint is both ready and serving.", unserved.join(" or "));
    if !unserved.is_empty() {
        let is_down = unserved.len() == families.len();
        findings.push(if is_down {
            Code::NoReadyEndpoint.problem(message())
        } else {
            Code::NoEndpointsOfFamily.warning(message())
        });
    }
}

fn check_endpoint_ports(case: &Case<'_, '_>, endpoint_ports: &[String], findings: &mut Vec<Finding>) {
    for port in &case.service.ports {
        let protocol = port.protocol.name();
        let has_name = |endpoint_port: &&String| {
            endpoint_port.split_once(':').map_or("", |(name, _)| name) == &*port.name
        };
        let same_name: Vec<&String> = endpoint_ports.iter().filter(has_name).collect();
        if same_name.iter().any(|endpoint_port| endpoint_port.ends_with(protocol)) {
            continue;
        }
        let port_description = if port.name.is_empty() {
            "without a name".to_owned()
        } else {
            format!("named \"{}\"", port.name)
        };
        let message = if same_name.is_empty() {
            let available =
                if endpoint_ports.is_empty() { "no ports".to_owned() } else { listed(endpoint_ports) };
            format!(
                "The Service needs an endpoint port {port_description} ({protocol}), but the endpoints have {available}."
            )
        } else {
            format!(
                "The protocols differ: the Service port {port_description} is {protocol}, but the endpoints have {}. An omitted protocol means TCP.",
                listed(same_name)
            )
        };
        let code =
            if case.service.selects_pods() { Code::NamedPortMissing } else { Code::EndpointPortMismatch };
        findings.extend(Some(code.problem(message)).filter(|finding| !findings.contains(finding)));
    }
}

/// Whether a pod has been ready for longer than `GRACE_SECONDS`, but the Service's slices still list no ready endpoint.
fn has_unpublished_pod(case: &Case<'_, '_>) -> bool {
    const GRACE_SECONDS: i64 = 60;
    let (snapshot, explanation) = (case.snapshot, case.explanation);
    let is_old = |time: Option<i64>| time.is_none_or(|time| case.lookup.now - time > GRACE_SECONDS);
    let in_slices =
        explanation.slices.iter().any(|slice| slice.state != SliceState::ToCreate && slice.ready > 0);
    let in_endpoints = explanation.endpoints.as_ref().is_some_and(|object| object.ready > 0);
    // The input files may contain EndpointSlices and Endpoints for other namespaces only. Their absence from this namespace then proves
    // nothing.
    let is_proven = (snapshot.is_from_server && snapshot.knows(ObjectKind::Slices))
        || (!in_endpoints && snapshot.published_in.contains(&case.key.0));
    is_proven
        && !in_slices
        && explanation.counts.ready > 0
        && is_old(case.created())
        && case.pods.iter().any(|pod| pod.ready && is_old(pod.ready_since))
}

/// Whether the controllers might keep endpoints, although this command was not told so.
fn may_have_kept_endpoints(case: &Case<'_, '_>) -> bool {
    let index = &case.snapshot.index;
    let mut details = case.pods.iter().filter_map(|pod| index.pod_details(&case.key.0, &pod.name));
    !index.options.keep_during_node_disruption
        && case.explanation.counts.ready == 0
        && details.any(|details| details.is_unconfirmed)
}

/// Names a pod that the controllers might have withdrawn, although this command ran without their flag and has seen no verdict.
fn possible_withdrawal(case: &Case<'_, '_>) -> Option<String> {
    let index = &case.snapshot.index;
    if index.options.withdraw_unreachable_nodes || index.checks_nodes() {
        return None;
    }
    let pod = index.possibly_withdrawn(case.service).filter(|pod| pod.ready).min_by_key(|pod| &pod.name)?;
    let (name, node) = (&pod.name, pod.node.as_ref()?);
    Some(format!(
        " If the controllers run with --withdraw-unreachable-nodes, they may have withdrawn pod {name} because its node {node} does not answer."
    ))
}

fn check_drift(case: &Case<'_, '_>, findings: &mut Vec<Finding>) {
    let is_unpublished = has_unpublished_pod(case);
    let effect = if is_unpublished {
        " No ready pod is published, so the Service gets no traffic."
    } else if may_have_kept_endpoints(case) {
        " If the controllers run with --keep-endpoints-during-node-disruption, pass that flag here too."
    } else {
        ""
    };
    let count =
        |state: SliceState| case.explanation.slices.iter().filter(|slice| slice.state == state).count();
    let changes = listed(case.explanation.slices.iter().filter_map(|slice| {
        let change = slice.change.as_deref()?;
        Some(format!("{} ({change})", slice.name))
    }));
    if !changes.is_empty() {
        let withdrawal = possible_withdrawal(case).filter(|_| !is_unpublished).unwrap_or_default();
        let message = format!("The EndpointSlices are out of date. Pending: {changes}.{effect}{withdrawal}");
        findings.push(Code::SlicesDiffer.problem_if(is_unpublished, message));
    }
    let foreign = count(SliceState::NotOurs);
    if foreign > 0 {
        let slices = counted(foreign, "EndpointSlice");
        findings.push(
            Code::ForeignSlices.note(format!("The Service has {slices} managed outside the control plane.")),
        );
    }
    if !case.snapshot.knows(ObjectKind::Slices) {
        findings
            .push(Code::SlicesUnknown.note("The input has no EndpointSlices; showing the expected state."));
    }
    if let Some(endpoints) = &case.explanation.endpoints {
        let message = || format!("Endpoints object: {}.", endpoints.message);
        let is_down = is_unpublished && changes.is_empty();
        if endpoints.state == "ToUpdate"
            && !is_down
            && case.snapshot.hand_written_endpoints.contains(case.key)
        {
            let outlook = " Another client edited it, and the edit stays until the Service or one of its pods changes, or for up to a day.";
            findings.push(Code::EndpointsDiffer.warning(message() + outlook).with_fix(Fix::KeepOrUndoEdit));
        } else if matches!(endpoints.state, "ToUpdate" | "ToCreate" | "ToDelete") {
            findings.push(if is_down {
                Code::EndpointsDiffer.problem(message() + effect)
            } else {
                Code::EndpointsDiffer.warning(message())
            });
        } else if endpoints.over_capacity {
            findings.push(Code::OverCapacity.warning(message()));
        }
    }
}
