//! Formats the explanations of pods, slices, addresses, node ports, ranges and pools as text.
//!
//! In an explanation, the field `holding` is the allocation state of an address or port. The field `frees` is advice on how to free or
//! request that address or port, or on how to delete a ServiceCIDR.

use service_client::objects::ObjectKind;
use service_findings::explain::range::RangeExplanation;
use service_findings::explain::report::Unknown;
use service_findings::explain::report::others::{
    AddressExplanation, AllocationState, CidrExplanation, NodePortExplanation, PodExplanation,
    SliceExplanation,
};

use super::{Page, Row, SLICE_COLUMNS, names_suffix, plain, pod_row, slice_row, with_header};
use crate::paint::{Paint, Style};

/// Formats the explanation of a pod.
pub(in super::super) fn pod(explanation: &PodExplanation, paint: Paint, max_rows: usize) -> String {
    let mut page = Page::new(paint, max_rows);
    let pod = &explanation.pod;
    let mut summary: Vec<String> = Vec::new();
    summary.push(pod.node.as_ref().map_or("not scheduled".to_owned(), |node| format!("on {node}")));
    summary.push(if pod.addresses.is_empty() { "no address".to_owned() } else { pod.addresses.join(" ") });
    summary.push(if pod.ready { "ready" } else { "not ready" }.to_owned());
    summary.extend(pod.terminating.then(|| "terminating".to_owned()));
    page.title(&format!("Pod {}/{}", pod.namespace, pod.name), &summary.join(", "));
    page.findings(&explanation.findings);
    if !explanation.services.is_empty() {
        page.heading("SERVICES");
        let rows: Vec<Row> = explanation
            .services
            .iter()
            .map(|membership| {
                let mut row = pod_row(&membership.verdict);
                row[0] = plain(&membership.service);
                row
            })
            .collect();
        page.table(&with_header("NAME STATE REASON SLICE NODE DETAILS", rows));
    }
    if !explanation.near_services.is_empty() {
        page.heading("NEAR MISSES");
        for near in &explanation.near_services {
            page.line(Style::Yellow, &format!("Service {}: the pod is {}", near.service, near.message));
        }
    }
    page.history(&explanation.changes, &explanation.events, &explanation.unknown);
    page.out
}

/// Formats the explanation of an EndpointSlice.
pub(in super::super) fn slice(explanation: &SliceExplanation, paint: Paint, max_rows: usize) -> String {
    let mut page = Page::new(paint, max_rows);
    let owner = if explanation.service.is_empty() {
        "no Service".to_owned()
    } else {
        format!("for Service {}", explanation.service)
    };
    page.title(&format!("EndpointSlice {}/{}", explanation.namespace, explanation.slice.name), &owner);
    page.findings(&explanation.findings);
    page.table(&with_header(SLICE_COLUMNS, [slice_row(&explanation.slice)]));
    if !explanation.endpoints.is_empty() {
        page.heading("ENDPOINTS");
        let flag = |name: &str, value: Option<bool>| value.map(|value| format!("{name}={value}"));
        let rows: Vec<Row> = explanation
            .endpoints
            .iter()
            .take(max_rows)
            .map(|endpoint| {
                let endpoint_conditions = &endpoint.conditions;
                let flags = [
                    flag("ready", endpoint_conditions.ready),
                    flag("serving", endpoint_conditions.serving),
                    flag("terminating", endpoint_conditions.terminating),
                ];
                let hints = endpoint.hints.iter().flat_map(|hints| hints.zones.iter().chain(&hints.nodes));
                let hints: Vec<&str> = hints.map(String::as_str).collect();
                let verdict = endpoint.verdict.as_ref();
                let details = verdict.map(|verdict| format!("{}: {}", verdict.reason, verdict.message));
                vec![
                    plain(endpoint.addresses.join(" ")),
                    plain(endpoint.pod.clone().unwrap_or_default()),
                    plain(flags.into_iter().flatten().collect::<Vec<_>>().join(" ")),
                    plain(if hints.is_empty() { String::new() } else { format!("for {}", hints.join(",")) }),
                    plain(details.unwrap_or_default()),
                ]
            })
            .collect();
        page.table(&with_header("ADDRESS POD CONDITIONS HINTS DETAILS", rows));
        page.note_omitted_rows(explanation.endpoints.len());
    }
    page.history(&explanation.changes, &explanation.events, &explanation.unknown);
    page.out
}

fn write_allocation_state(page: &mut Page, holding: AllocationState, unknown: &[Unknown], message: &str) {
    if holding.is_certain(unknown) {
        page.line(style(holding), &format!("{holding:?}: {message}"));
    } else {
        page.line(Style::Yellow, &format!("Unknown: {message}."));
    }
}

fn style(holding: AllocationState) -> Style {
    match holding {
        AllocationState::Held | AllocationState::Free | AllocationState::Pod => Style::Green,
        AllocationState::Unrecorded | AllocationState::Orphaned | AllocationState::Unavailable => {
            Style::Yellow
        }
        AllocationState::Contested => Style::Red,
    }
}

/// Formats the explanation of an address.
pub(in super::super) fn address(explanation: &AddressExplanation, paint: Paint, max_rows: usize) -> String {
    let mut page = Page::new(paint, max_rows);
    page.title(&explanation.address, "");
    write_allocation_state(&mut page, explanation.holding, &explanation.unknown, &explanation.message);
    page.list("Services", &explanation.services);
    page.list("Pods", &explanation.pods);
    page.line(Style::Plain, &explanation.frees);
    page.history(&explanation.changes, &[], &explanation.unknown);
    page.out
}

/// Formats the explanation of a node port.
pub(in super::super) fn node_port(
    explanation: &NodePortExplanation,
    paint: Paint,
    max_rows: usize,
) -> String {
    let mut page = Page::new(paint, max_rows);
    page.title(&format!("Node port {}", explanation.port), "");
    write_allocation_state(&mut page, explanation.holding, &explanation.unknown, &explanation.message);
    page.list("Services", &explanation.services);
    for clash in &explanation.clashes {
        page.line(Style::Yellow, clash);
    }
    page.line(Style::Plain, &explanation.frees);
    page.history(&explanation.changes, &[], &explanation.unknown);
    page.out
}

/// Formats the explanation of a ServiceCIDR.
pub(in super::super) fn cidr(explanation: &CidrExplanation, paint: Paint, max_rows: usize) -> String {
    let mut page = Page::new(paint, max_rows);
    page.title(&format!("ServiceCIDR {}", explanation.name), "");
    let is_full =
        explanation.parts.iter().any(|part| [part.lower, part.upper].iter().all(|[used, size]| used == size));
    page.line(
        if explanation.usable && !is_full { Style::Green } else { Style::Yellow },
        &explanation.message,
    );
    if let Some(condition) = &explanation.condition {
        page.line(Style::Plain, &format!("Condition {condition}"));
    }
    let rows: Vec<Row> = explanation
        .parts
        .iter()
        .map(|part| {
            let used_of_size = |band: [u64; 2]| format!("{}/{}", band[0], band[1]);
            vec![
                plain(&part.cidr),
                plain(format!("{} used", used_of_size(part.lower))),
                plain(format!("{} used", used_of_size(part.upper))),
            ]
        })
        .collect();
    page.table(&with_header("CIDR LOWER-BAND UPPER-BAND", rows));
    for part in &explanation.parts {
        for clash in &part.clashes {
            page.line(Style::Yellow, &format!("{} {clash}", part.cidr));
        }
    }
    page.line(Style::Plain, &format!("{}{}", explanation.frees, names_suffix(&explanation.blockers)));
    page.history(&explanation.changes, &explanation.events, &explanation.unknown);
    page.out
}

/// Formats the explanation of a NodePortRange or a ServicePool.
pub(in super::super) fn range(
    kind: ObjectKind,
    explanation: &RangeExplanation,
    paint: Paint,
    max_rows: usize,
) -> String {
    let mut page = Page::new(paint, max_rows);
    page.title(&format!("{} {}", kind.name(), explanation.name), "");
    page.findings(&explanation.findings);
    // An entry without free addresses or ports is skipped, because it was already printed as a finding.
    for usage in &explanation.usage {
        if usage.free > 0 {
            page.line(if usage.is_filling() { Style::Yellow } else { Style::Green }, &usage.message);
        }
        if let Some(users) = usage.describe_users() {
            page.line(Style::Plain, &users);
        }
    }
    let reservations: Vec<Row> = explanation.reservations.iter().map(|text| vec![plain(text)]).collect();
    if !reservations.is_empty() {
        page.table(&with_header("RESERVATIONS", reservations));
    } else if explanation.usage.is_empty() {
        page.line(
            Style::Yellow,
            "No address or port is known to be usable: each is excluded, outside the ranges, or not in the input.",
        );
    }
    page.history(&[], &[], &explanation.unknown);
    page.out
}
