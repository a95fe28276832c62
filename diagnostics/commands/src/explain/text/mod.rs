//! Formats explanations as text. A long list is shortened, and shows its faulty entries first.

mod others;

use std::fmt::Write as _;

use service_findings::explain::Reason;
use service_findings::explain::finding::Finding;
use service_findings::explain::report::{
    AddressSummary, Change, EndpointsSummary, EventSummary, FamilyVerdict, HintSummary, NearMiss, Origin,
    PodState, PodVerdict, PortSummary, ServiceExplanation, Severity, SliceState, SliceSummary, TruncatedList,
    Unknown, ZoneSummary,
};
use service_findings::words::counted;

use crate::paint::{Paint, Row, Style};

pub(super) use others::{address, cidr, node_port, pod, range, slice};

/// Formats the explanation of a Service.
pub(super) fn service(
    explanation: &ServiceExplanation,
    can_probe: bool,
    paint: Paint,
    max_rows: usize,
) -> String {
    let mut page = Page::new(paint, max_rows);
    page.service_header(explanation);
    if can_probe {
        page.suggest_probe(explanation);
    }
    page.addresses_and_ports(explanation);
    page.pods(explanation);
    // A near miss is a pod that almost matches the selector. Near misses are hidden for a healthy Service, because the pods of the
    // application's other components differ by one label on purpose.
    if explanation.counts.ready < explanation.counts.selected.max(1) {
        page.near_misses(&explanation.near_misses);
    }
    page.slices(&explanation.slices);
    page.hints(&explanation.hints);
    page.endpoints(explanation.endpoints.as_ref());
    for policy in &explanation.traffic_policies {
        page.heading("TRAFFIC POLICY");
        let names_suffix = names_suffix(&policy.nodes_that_drop);
        page.line(Style::Plain, &format!("{}{names_suffix}", policy.message));
    }
    page.history(&explanation.changes, &explanation.events, &explanation.unknown);
    page.out
}

struct Page {
    out: String,
    paint: Paint,
    max_rows: usize,
}

fn plain(text: impl Into<String>) -> (Style, String) {
    (Style::Plain, text.into())
}

/// Formats the first names of a list as a suffix for a message, as in `: a, b and 3 more`.
fn names_suffix(names: &TruncatedList<String>) -> String {
    let more = names.count.saturating_sub(names.first.len());
    match (names.first.is_empty(), more) {
        (true, _) => String::new(),
        (false, 0) => format!(": {}", names.first.join(", ")),
        (false, more) => format!(": {} and {more} more", names.first.join(", ")),
    }
}

impl Page {
    fn new(paint: Paint, max_rows: usize) -> Self {
        Self { out: String::new(), paint, max_rows }
    }

    /// Prints the first line, which names the object and summarizes it.
    fn title(&mut self, what: &str, summary: &str) {
        let colon = if summary.is_empty() { "" } else { ": " };
        let title = self.paint.wrapped(Style::Bold, 0, &format!("{what}{colon}{summary}"));
        let _ = writeln!(self.out, "{title}");
    }

    fn findings(&mut self, findings: &[Finding]) {
        for finding in findings {
            self.line(
                finding.severity.into(),
                &format!("{} {}: {}", finding.severity, finding.reason, finding.message),
            );
            if let Some(fix) = finding.fix {
                let _ =
                    writeln!(self.out, "    {}", self.paint.wrapped(Style::Plain, 4, &format!("Fix: {fix}")));
            }
        }
    }

    /// Prints a short list on one line, unless the list is empty.
    fn list(&mut self, what: &str, names: &[String]) {
        if !names.is_empty() {
            self.line(Style::Plain, &format!("{what}: {}", names.join(", ")));
        }
    }

    /// Prints how many rows were omitted from a table of `total` rows.
    fn note_omitted_rows(&mut self, total: usize) {
        if let Some(more) = total.checked_sub(self.max_rows).filter(|more| *more > 0) {
            self.line(Style::Faint, &format!("and {more} more; --show {total} shows all"));
        }
    }

    fn heading(&mut self, text: &str) {
        let text = self.paint.wrapped(Style::Bold, 0, text);
        let _ = writeln!(self.out, "\n{text}");
    }

    fn line(&mut self, style: Style, text: &str) {
        let text = self.paint.wrapped(style, 2, text);
        let _ = writeln!(self.out, "  {text}");
    }

    fn table(&mut self, rows: &[Row]) {
        self.out += &self.paint.table("  ", rows);
    }

    fn service_header(&mut self, explanation: &ServiceExplanation) {
        let service = &explanation.service;
        let selector: Vec<String> =
            service.selector.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let mut summary = vec![service.r#type.clone()];
        summary.extend(service.headless.then(|| "headless".to_owned()));
        summary.extend(service.external_name.is_none().then(|| service.families.join(" and ")));
        summary.push(if selector.is_empty() {
            "no selector".to_owned()
        } else {
            format!("selector {}", selector.join(","))
        });
        summary.extend(service.publish_not_ready_addresses.then(|| "publishNotReadyAddresses".to_owned()));
        summary.extend((service.hinting != "Off").then(|| format!("hints by {}", service.hinting)));
        self.title(&format!("Service {}/{}", service.namespace, service.name), &summary.join(", "));
        let (style, verdict) = verdict(explanation);
        self.line(style, &format!("Verdict: {verdict}"));
        self.findings(&explanation.findings);
    }

    fn suggest_probe(&mut self, explanation: &ServiceExplanation) {
        if explanation.unknown.iter().any(Unknown::is_next_step) {
            let service = &explanation.service;
            let command = format!("service-controller-manager probe {}/{}", service.namespace, service.name);
            // A wrapped command could not be copied.
            let command = self.paint.text(Style::Plain, &command);
            let _ = writeln!(self.out, "  If connections fail, test them from the cluster: {command}");
        }
    }

    fn addresses_and_ports(&mut self, explanation: &ServiceExplanation) {
        if !explanation.addresses.is_empty() {
            self.heading("ADDRESSES");
            let row = |entry: &AddressSummary| {
                vec![plain(entry.role), plain(&entry.address), plain(short_origin(&entry.origin))]
            };
            let rows: Vec<Row> = with_header("TYPE ADDRESS LOCATION", explanation.addresses.iter().map(row));
            self.table(&rows);
        }
        if !explanation.ports.is_empty() {
            self.heading("PORTS");
            let row = |entry: &PortSummary| {
                let target = entry.target_port.as_deref().map(|target| format!(" -> {target}"));
                let node = entry.node_port.map_or_default(|port| port.to_string());
                let origin = entry.origin.as_ref().map_or_default(short_origin);
                let name = if entry.name.is_empty() { "-" } else { &entry.name };
                let port = format!("{}/{}{}", entry.port, entry.protocol, target.unwrap_or_default());
                vec![plain(name), plain(port), plain(node), plain(origin)]
            };
            let rows: Vec<Row> =
                with_header("NAME PORT NODE-PORT LOCATION", explanation.ports.iter().map(row));
            self.table(&rows);
        }
    }

    fn pods(&mut self, explanation: &ServiceExplanation) {
        let counts = &explanation.counts;
        if counts.selected == 0 {
            return;
        }
        // These pods are ready endpoints, although they are not ready themselves.
        let published = counts.by_reason.get(&Reason::Published).copied().unwrap_or(0);
        let why = if explanation.service.publish_not_ready_addresses { "published anyway" } else { "kept" };
        self.heading(&format!(
            "PODS: {} selected, {} ready, {}{} not ready, {} excluded",
            counts.selected,
            counts.ready - published,
            if published > 0 { format!("{published} {why}, ") } else { String::new() },
            counts.not_ready,
            counts.left_out
        ));
        let mut pods: Vec<&PodVerdict> = explanation.pods.iter().collect();
        // Faulty pods come first. The sort is stable, so each group stays ordered by name.
        pods.sort_by_key(|pod| {
            (
                std::cmp::Reverse(pod.state),
                pod.reason == Reason::Ready,
                !pod.families.iter().any(|f| f.pending.is_some()),
            )
        });
        let rows: Vec<Row> = with_header(
            "NAME STATE REASON SLICE NODE DETAILS",
            pods.iter().take(self.max_rows).map(|pod| pod_row(pod)),
        );
        self.table(&rows);
        self.note_omitted_rows(pods.len());
    }

    fn near_misses(&mut self, near: &[NearMiss]) {
        if near.is_empty() {
            return;
        }
        self.heading("NEAR MISSES");
        for miss in near {
            let pods = counted(miss.pods.count, "pod");
            self.line(
                Style::Yellow,
                &format!("{pods}, {}: {}{}", miss.reason, miss.message, names_suffix(&miss.pods)),
            );
        }
    }

    fn slices(&mut self, slices: &[SliceSummary]) {
        if slices.is_empty() {
            return;
        }
        self.heading(&format!("SLICES: {}", slices.len()));
        let mut shown: Vec<&SliceSummary> = slices.iter().collect();
        // Slices that are up to date (`Right`) come last.
        shown.sort_by_key(|slice| slice.state == SliceState::Right);
        let rows: Vec<Row> =
            with_header(SLICE_COLUMNS, shown.iter().take(self.max_rows).map(|slice| slice_row(slice)));
        self.table(&rows);
        self.note_omitted_rows(slices.len());
    }

    fn hints(&mut self, hints: &[HintSummary]) {
        for summary in hints.iter().filter(|summary| summary.reason != "Off") {
            self.heading(&format!("HINTS: {}", summary.family));
            let style = if summary.given { Style::Green } else { Style::Yellow };
            self.line(style, &format!("{}: {}", summary.reason, summary.message));
            let row = |zone: &ZoneSummary| {
                let name = if zone.zone.is_empty() { "<no zone>" } else { &zone.zone };
                let share = zone.cpu_share.map(|share| format!("{:.0}% of the CPU", share * 100.0));
                let least = zone.at_least.map(|least| format!("at least {least} endpoints"));
                vec![
                    plain(name),
                    plain(zone.ready.to_string()),
                    plain(zone.hinted.to_string()),
                    plain([share, least].into_iter().flatten().collect::<Vec<_>>().join(", ")),
                ]
            };
            let rows: Vec<Row> = with_header("ZONE READY HINTED DETAILS", summary.zones.iter().map(row));
            self.table(&rows);
        }
    }

    fn endpoints(&mut self, summary: Option<&EndpointsSummary>) {
        let Some(summary) = summary.filter(|summary| summary.exists || summary.state != "None") else {
            return;
        };
        self.heading("ENDPOINTS OBJECT");
        // A state that starts with "To" means that a write is pending.
        let style = if summary.state.starts_with("To") { Style::Yellow } else { Style::Plain };
        self.line(style, &summary.message);
        if summary.only_in_slices.count > 0 {
            let names_suffix = names_suffix(&summary.only_in_slices);
            self.line(
                Style::Plain,
                &format!(
                    "{} only in EndpointSlices{names_suffix}",
                    counted(summary.only_in_slices.count, "address")
                ),
            );
        }
        if summary.only_in_endpoints.count > 0 {
            let (count, names_suffix) =
                (summary.only_in_endpoints.count, names_suffix(&summary.only_in_endpoints));
            self.line(
                Style::Plain,
                &format!("{} only in Endpoints{names_suffix}", counted(count, "address")),
            );
        }
    }

    fn history(&mut self, changes: &[Change], events: &[EventSummary], unknown: &[Unknown]) {
        let changes = without_repeated_creations(changes);
        if !changes.is_empty() {
            self.heading("LAST CHANGES");
            let row = |change: &Change| {
                vec![
                    plain(&change.time),
                    plain(&change.object),
                    plain(&change.operation),
                    plain(&change.manager),
                ]
            };
            let rows: Vec<Row> =
                with_header("TIME OBJECT OPERATION MANAGER", changes.iter().take(self.max_rows).map(row));
            self.table(&rows);
        }
        if !events.is_empty() {
            self.heading("EVENTS");
            let row = |event: &EventSummary| {
                let style = if event.r#type == "Warning" { Style::Yellow } else { Style::Plain };
                let times = if event.count > 1 { format!("{}x", event.count) } else { String::new() };
                vec![plain(&event.time), (style, event.reason.clone()), plain(times), plain(&event.message)]
            };
            let rows: Vec<Row> =
                with_header("TIME REASON COUNT MESSAGE", events.iter().take(self.max_rows).map(row));
            self.table(&rows);
        }
        let unknown: Vec<_> = unknown.iter().filter(|unknown| !unknown.is_next_step()).collect();
        if !unknown.is_empty() {
            self.heading("UNKNOWN");
            for unknown in unknown {
                self.line(Style::Faint, &format!("{}: {}; {}", unknown.kind, unknown.why, unknown.means));
            }
        }
    }
}

/// An origin's last clause names its IPAddress or NodePort object, which is worth printing only if that object is wrong.
fn short_origin(origin: &Origin) -> &str {
    match (&origin.ledger, origin.message.rsplit_once("; ")) {
        (Some(record), Some((rest, _))) if record.agrees => rest,
        _ => &origin.message,
    }
}

/// Merges an object's creation with the first write of its field manager, because the two are the same request.
fn without_repeated_creations(changes: &[Change]) -> Vec<Change> {
    let mut rows = changes.to_vec();
    for created in changes.iter().filter(|change| change.operation == "Create") {
        let is_first_write = |row: &&mut Change| {
            row.object == created.object
                && row.time == created.time
                && matches!(&*row.operation, "Update" | "Apply")
        };
        if let Some(row) = rows.iter_mut().find(is_first_write) {
            row.operation.clone_from(&created.operation);
            rows.retain(|row| row.object != created.object || !row.manager.is_empty());
        }
    }
    rows
}

fn verdict(explanation: &ServiceExplanation) -> (Style, String) {
    let lacks_pods = explanation.pods.is_empty()
        && !explanation.service.selector.is_empty()
        && explanation.service.external_name.is_none();
    let lacks_endpoints = explanation.service.selector.is_empty()
        && explanation.service.external_name.is_none()
        && explanation.slices.is_empty()
        && explanation.endpoints.is_none();
    match explanation.findings.first().map(|finding| (finding.severity, finding.reason)) {
        Some((Severity::Problem, code @ ("NoClusterIP" | "NoNodePort"))) => {
            (Style::Yellow, format!("pending ({code})"))
        }
        Some((Severity::Problem, code)) => (Style::Red, format!("broken ({code})")),
        Some((Severity::Warning, code)) => (Style::Yellow, format!("needs attention ({code})")),
        _ if lacks_pods || lacks_endpoints => {
            (Style::Yellow, "unknown; the Service's backends are not in the input".to_owned())
        }
        _ => (Style::Green, "no problems found in the objects".to_owned()),
    }
}

/// Puts a header row above `rows`. `names` has the column names, separated by spaces.
fn with_header(names: &str, rows: impl IntoIterator<Item = Row>) -> Vec<Row> {
    std::iter::once(names.split(' ').map(|name| (Style::Faint, name.to_owned())).collect())
        .chain(rows)
        .collect()
}

const SLICE_COLUMNS: &str = "NAME FAMILY STATE READY PORTS DETAILS";

fn pod_row(pod: &PodVerdict) -> Row {
    let style = match pod.state {
        PodState::Ready if pod.reason != Reason::Published => Style::Green,
        PodState::Ready | PodState::NotReady => Style::Yellow,
        PodState::LeftOut => Style::Red,
    };
    let mut details = pod.message.clone();
    for family in pod.families.iter().filter(|family| family.state != pod.state) {
        let _ = write!(details, "; in {} {:?}: {}", family.family, family.state, family.reason);
    }
    for pending in pod.families.iter().filter_map(|family| family.pending.as_ref()) {
        let _ = write!(details, "; {pending}");
    }
    if let Some(reason) = pod.not_in_endpoints {
        let _ = write!(details, "; not in the Endpoints object: {reason}");
    }
    let slices: Vec<String> = pod.families.iter().filter_map(slice_and_hints).collect();
    vec![
        plain(&pod.name),
        (style, format!("{:?}", pod.state)),
        plain(if pod.reason == Reason::Ready { "-".to_owned() } else { pod.reason.to_string() }),
        plain(slices.join(" ")),
        plain(pod.zone.as_ref().map_or_else(
            || pod.node.clone().unwrap_or_default(),
            |zone| format!("{} in {zone}", pod.node.as_deref().unwrap_or_default()),
        )),
        plain(details),
    ]
}

/// The slice that a pod is in, and the zones and nodes of its hints.
fn slice_and_hints(family: &FamilyVerdict) -> Option<String> {
    let slice = family.slice.as_ref()?;
    let hints = family.hints.as_ref().map(|hints| {
        let all: Vec<&str> = hints.zones.iter().chain(&hints.nodes).map(String::as_str).collect();
        format!(" for {}", all.join(","))
    });
    Some(format!("{slice}{}", hints.unwrap_or_default()))
}

fn slice_row(slice: &SliceSummary) -> Row {
    let (style, state) = match slice.state {
        SliceState::Right => (Style::Green, "UpToDate"),
        SliceState::NotOurs => (Style::Plain, "Custom"),
        SliceState::ToUpdate => (Style::Yellow, "ToUpdate"),
        SliceState::ToCreate => (Style::Yellow, "ToCreate"),
        SliceState::ToDelete => (Style::Yellow, "ToDelete"),
    };
    let capacity_note = slice.capacity.map_or_else(String::new, |capacity| format!(" (max {capacity})"));
    let manager_or_change = match slice.state {
        SliceState::NotOurs => {
            slice.managed_by.as_ref().map_or("managed manually".to_owned(), |by| format!("managed by {by}"))
        }
        _ => slice.change.clone().unwrap_or_default(),
    };
    let triggered = slice.trigger_time.as_ref().map(|time| format!("triggered at {time}"));
    let summary: Vec<String> =
        [Some(manager_or_change).filter(|text| !text.is_empty()), triggered].into_iter().flatten().collect();
    vec![
        plain(&slice.name),
        plain(&slice.family),
        (style, state.to_owned()),
        plain(format!("{}/{}{capacity_note}", slice.ready, slice.endpoints)),
        plain(if slice.ports.is_empty() { "no ports".to_owned() } else { slice.ports.join(" ") }),
        plain(summary.join("; ")),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use service_client::objects::ObjectKind;
    use service_findings::explain::{self, Settings, Snapshot, Subject};

    use super::*;

    #[test]
    fn a_creation_and_its_first_write_are_merged_into_one_row() {
        let change = |time: &str, operation: &str, manager: &str| Change {
            time: time.to_owned(),
            object: "Service web".to_owned(),
            manager: manager.to_owned(),
            operation: operation.to_owned(),
        };
        let rows = |changes: &[Change]| -> Vec<String> {
            without_repeated_creations(changes)
                .iter()
                .map(|row| format!("{} {}", row.operation, row.manager))
                .collect()
        };
        let created = change("1", "Create", "");
        let status = change("1", "Update/status", "lb");
        assert_eq!(
            rows(&[created.clone(), status, change("1", "Update", "helm")]),
            ["Update/status lb", "Create helm"]
        );
        assert_eq!(rows(&[change("2", "Update", "helm"), created]), ["Update helm", "Create "]);
    }

    #[test]
    fn service_text_starts_with_the_verdict_and_findings() {
        let subject = Subject::Service { namespace: "demo".into(), name: "web".into() };
        let mut snapshot = Snapshot::new(subject);
        let objects = [
            (
                ObjectKind::Services,
                json!({"metadata": {"name": "web", "namespace": "demo"}, "spec": {"type": "ClusterIP", "ipFamilies": ["IPv4"],
                    "clusterIP": "10.96.0.9", "clusterIPs": ["10.96.0.9"], "selector": {"app": "web", "tier": "x"}, "ports": [{"port": 80}]}}),
            ),
            (
                ObjectKind::Pods,
                json!({"metadata": {"name": "p", "namespace": "demo", "labels": {"app": "web", "tier": "y"}}}),
            ),
        ];
        for (kind, object) in objects {
            snapshot.add(kind, &serde_json::to_vec(&object).unwrap()).unwrap();
        }
        snapshot.mark_known(ObjectKind::Nodes);
        let found = explain::service(&snapshot, "demo", "web", &Settings::default()).unwrap();
        let expected = "\
Service demo/web: ClusterIP, IPv4, selector app=web,tier=x
  Verdict: broken (NoPods)
  Problem NoPods: The selector app=web,tier=x matches no pods. The closest is pod p, which has tier=y instead of tier=x.
    Fix: Make spec.selector match the labels of running pods in the Service's namespace (in a workload, spec.template.metadata.labels).
  Note SlicesUnknown: The input has no EndpointSlices; showing the expected state.

ADDRESSES
  TYPE       ADDRESS    LOCATION
  ClusterIP  10.96.0.9  range unknown

PORTS
  NAME  PORT    NODE-PORT  LOCATION
  -     80/TCP

NEAR MISSES
  1 pod, OneLabelOff: labeled tier=y instead of tier=x: p

UNKNOWN
  managedFields: the dump was made without --show-managed-fields; the change history is incomplete
";
        assert_eq!(service(&found, true, Paint::plain(), 20), expected);
    }
}
