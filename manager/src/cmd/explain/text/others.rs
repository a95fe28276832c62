//! Explanations of pods, slices, addresses, node ports, ranges and pools as text.

use service_controllers::explain::Kind;
use service_controllers::explain::explanation::{PodExplanation, SliceExplanation};
use service_controllers::explain::range::RangeExplanation;
use service_controllers::explain::report::Unknown;
use service_controllers::explain::report::others::{
    AddressExplanation, CidrExplanation, Holding, NodePortExplanation,
};

use super::{Page, Row, SLICE_COLUMNS, named, plain, pod_row, slice_row, with_header};
use crate::paint::{Look, Paint};

/// Formats the explanation of a pod.
pub(in super::super) fn pod(found: &PodExplanation, paint: Paint, show: usize) -> String {
    let mut page = Page::new(paint, show);
    let pod = &found.pod;
    let mut summary: Vec<String> = Vec::new();
    summary.push(pod.node.as_ref().map_or("not scheduled".to_owned(), |node| format!("on {node}")));
    summary.push(if pod.addresses.is_empty() { "no address".to_owned() } else { pod.addresses.join(" ") });
    summary.push(if pod.ready { "ready" } else { "not ready" }.to_owned());
    summary.extend(pod.terminating.then(|| "terminating".to_owned()));
    page.title(&format!("Pod {}/{}", pod.namespace, pod.name), &summary.join(", "));
    page.findings(&found.findings);
    if !found.services.is_empty() {
        page.heading("SERVICES");
        let rows: Vec<Row> = found
            .services
            .iter()
            .map(|of| {
                let mut row = pod_row(&of.verdict);
                row[0] = plain(&of.service);
                row
            })
            .collect();
        page.table(&with_header("NAME STATE REASON SLICE NODE DETAILS", rows));
    }
    if !found.near_services.is_empty() {
        page.heading("NEAR MISSES");
        for near in &found.near_services {
            page.line(Look::Yellow, &format!("Service {}: the pod is {}", near.service, near.message));
        }
    }
    page.history(&found.changes, &found.events, &found.unknown);
    page.out
}

/// Formats the explanation of an EndpointSlice.
pub(in super::super) fn slice(found: &SliceExplanation, paint: Paint, show: usize) -> String {
    let mut page = Page::new(paint, show);
    let of = if found.service.is_empty() {
        "no Service".to_owned()
    } else {
        format!("for Service {}", found.service)
    };
    page.title(&format!("EndpointSlice {}/{}", found.namespace, found.slice.name), &of);
    page.findings(&found.findings);
    page.table(&with_header(SLICE_COLUMNS, [slice_row(&found.slice)]));
    if !found.endpoints.is_empty() {
        page.heading("ENDPOINTS");
        let flag = |name: &str, value: Option<bool>| value.map(|value| format!("{name}={value}"));
        let rows: Vec<Row> = found
            .endpoints
            .iter()
            .take(show)
            .map(|endpoint| {
                let of = &endpoint.conditions;
                let flags = [
                    flag("ready", of.ready),
                    flag("serving", of.serving),
                    flag("terminating", of.terminating),
                ];
                let hints = endpoint.hints.iter().flat_map(|hints| hints.zones.iter().chain(&hints.nodes));
                let hints: Vec<&str> = hints.map(String::as_str).collect();
                let verdict = endpoint.verdict.as_ref();
                let why = verdict.map(|verdict| format!("{}: {}", verdict.reason, verdict.message));
                vec![
                    plain(endpoint.addresses.join(" ")),
                    plain(endpoint.pod.clone().unwrap_or_default()),
                    plain(flags.into_iter().flatten().collect::<Vec<_>>().join(" ")),
                    plain(if hints.is_empty() { String::new() } else { format!("for {}", hints.join(",")) }),
                    plain(why.unwrap_or_default()),
                ]
            })
            .collect();
        page.table(&with_header("ADDRESS POD CONDITIONS HINTS DETAILS", rows));
        page.more(found.endpoints.len());
    }
    page.history(&found.changes, &found.events, &found.unknown);
    page.out
}

fn holding(page: &mut Page, holding: Holding, unknown: &[Unknown], message: &str) {
    if holding.is_certain(unknown) {
        page.line(look(holding), &format!("{holding:?}: {message}"));
    } else {
        page.line(Look::Yellow, &format!("Unknown: {message}."));
    }
}

fn look(holding: Holding) -> Look {
    match holding {
        Holding::Held | Holding::Free | Holding::Pod => Look::Green,
        Holding::Unrecorded | Holding::Orphaned | Holding::Unavailable => Look::Yellow,
        Holding::Contested => Look::Red,
    }
}

/// Formats the explanation of an address.
pub(in super::super) fn address(found: &AddressExplanation, paint: Paint, show: usize) -> String {
    let mut page = Page::new(paint, show);
    page.title(&found.address, "");
    holding(&mut page, found.holding, &found.unknown, &found.message);
    page.list("Services", &found.services);
    page.list("Pods", &found.pods);
    page.line(Look::Plain, &found.frees);
    page.history(&found.changes, &[], &found.unknown);
    page.out
}

/// Formats the explanation of a node port.
pub(in super::super) fn node_port(found: &NodePortExplanation, paint: Paint, show: usize) -> String {
    let mut page = Page::new(paint, show);
    page.title(&format!("Node port {}", found.port), "");
    holding(&mut page, found.holding, &found.unknown, &found.message);
    page.list("Services", &found.services);
    for clash in &found.clashes {
        page.line(Look::Yellow, clash);
    }
    page.line(Look::Plain, &found.frees);
    page.history(&found.changes, &[], &found.unknown);
    page.out
}

/// Formats the explanation of a ServiceCIDR.
pub(in super::super) fn cidr(found: &CidrExplanation, paint: Paint, show: usize) -> String {
    let mut page = Page::new(paint, show);
    page.title(&format!("ServiceCIDR {}", found.name), "");
    let is_full =
        found.parts.iter().any(|part| [part.lower, part.upper].iter().all(|[used, size]| used == size));
    page.line(if found.usable && !is_full { Look::Green } else { Look::Yellow }, &found.message);
    if let Some(condition) = &found.condition {
        page.line(Look::Plain, &format!("Condition {condition}"));
    }
    let rows: Vec<Row> = found
        .parts
        .iter()
        .map(|part| {
            let of = |band: [u64; 2]| format!("{}/{}", band[0], band[1]);
            vec![
                plain(&part.cidr),
                plain(format!("{} used", of(part.lower))),
                plain(format!("{} used", of(part.upper))),
            ]
        })
        .collect();
    page.table(&with_header("CIDR LOWER-BAND UPPER-BAND", rows));
    for clash in found.parts.iter().flat_map(|part| part.clashes.iter().map(move |clash| (part, clash))) {
        page.line(Look::Yellow, &format!("{} {}", clash.0.cidr, clash.1));
    }
    page.line(Look::Plain, &format!("{}{}", found.frees, named(&found.blockers)));
    page.history(&found.changes, &found.events, &found.unknown);
    page.out
}

/// Formats the explanation of a NodePortRange or a ServicePool.
pub(in super::super) fn range(kind: Kind, found: &RangeExplanation, paint: Paint, show: usize) -> String {
    let mut page = Page::new(paint, show);
    page.title(&format!("{} {}", kind.name(), found.name), "");
    page.findings(&found.findings);
    // Entries with nothing free were already printed as findings.
    for usage in found.usage.iter().filter(|usage| usage.free > 0) {
        page.line(Look::Green, &usage.message);
    }
    if found.usage.is_empty() {
        page.line(
            Look::Yellow,
            "No value is known to be usable: each is excluded, outside the ranges, or not in the input.",
        );
    }
    page.history(&[], &[], &found.unknown);
    page.out
}
