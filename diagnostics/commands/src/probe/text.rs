//! Formats the result of a probe as text: the findings, then a table of clients and targets.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use service_client::terminal::printable;
use service_findings::explain::report::Severity;
use service_findings::probe::{Client, Connection, ProbeReport, Target};
use service_findings::words::counted;

use crate::check::text::findings;
use crate::paint::{Paint, Style};

/// A table with more targets than this shows only the targets with a failure.
const MAX_ROWS: usize = 16;

pub(super) fn report(service: &str, report: &ProbeReport, paint: Paint) -> String {
    let mut out = findings(&report.check.findings, paint) + &table(&report.connections, paint);
    let passed = report.connections.iter().filter(|connection| connection.is_reached()).count();
    let mut totals = vec![format!("{passed} of {} passed", counted(report.connections.len(), "test"))];
    let count =
        |severity| report.check.findings.iter().filter(|finding| finding.severity == severity).count();
    let others = [
        (count(Severity::Problem), "problem"),
        (count(Severity::Warning), "warning"),
        (report.check.silenced, "silenced finding"),
    ];
    totals
        .extend(others.into_iter().filter(|(count, _)| *count > 0).map(|(count, noun)| counted(count, noun)));
    let _ = writeln!(
        out,
        "\n{}",
        paint.text(Style::Bold, &format!("Probed Service {service}: {}.", totals.join(", ")))
    );
    for unknown in &report.check.unknown {
        let _ = writeln!(out, "Unknown ({}): {}; {}.", unknown.kind, printable(&unknown.why), unknown.means);
    }
    out
}

fn table(connections: &[Connection], paint: Paint) -> String {
    let mut clients: Vec<&Client> = connections.iter().map(|connection| &connection.from).collect();
    clients.dedup();
    let mut targets: BTreeMap<&Target, Vec<&Connection>> = BTreeMap::new();
    for connection in connections {
        targets.entry(&connection.to).or_default().push(connection);
    }
    let target_count = targets.len();
    targets.retain(|_, row| target_count <= MAX_ROWS || row.iter().any(|connection| connection.failed > 0));

    let heading =
        clients.iter().map(|client| (Style::Bold, client.to_string().trim_start_matches("a ").to_owned()));
    let mut rows = vec![[(Style::Bold, "to \\ from".to_owned())].into_iter().chain(heading).collect()];
    for (target, row) in &targets {
        let cells = clients
            .iter()
            .map(|client| cell(row.iter().find(|connection| connection.from == **client).copied()));
        rows.push([(Style::Plain, target.to_string())].into_iter().chain(cells).collect());
    }
    match (targets.len(), target_count - targets.len()) {
        (0, _) => format!("  Every client reached all of its targets ({target_count} in total).\n"),
        (_, 0) => paint.table("  ", &rows),
        (_, hidden) => {
            format!(
                "{}  Not shown: {} without a failure.\n",
                paint.table("  ", &rows),
                counted(hidden, "target")
            )
        }
    }
}

fn cell(connection: Option<&Connection>) -> (Style, String) {
    let Some(Connection { outcome, succeeded, failed, .. }) = connection else {
        return (Style::Faint, "-".to_owned());
    };
    match (succeeded, failed) {
        (_, 0) => (Style::Green, outcome.to_string()),
        (0, _) => (Style::Red, outcome.to_string()),
        _ => (Style::Yellow, format!("{failed} of {} failed", succeeded + failed)),
    }
}
