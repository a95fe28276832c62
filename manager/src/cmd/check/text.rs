//! Findings as text.

use std::fmt::Write as _;

use service_client::source::printable;
use service_controllers::check::{CheckReport, Diagnostic};
use service_controllers::explain::report::Severity;
use service_controllers::words::counted;

use crate::paint::{Look, Paint};

pub(super) fn report(report: &CheckReport, paint: Paint) -> String {
    let mut out = findings(&report.findings, paint);
    let count = |severity| report.findings.iter().filter(|finding| finding.severity == severity).count();
    let mut totals = vec![match count(Severity::Problem) {
        0 => "no problems found".to_owned(),
        problems => counted(problems, "problem"),
    }];
    let others = [
        (count(Severity::Warning), "warning"),
        (count(Severity::Note), "note"),
        (report.silenced, "silenced finding"),
    ];
    totals
        .extend(others.into_iter().filter(|(count, _)| *count > 0).map(|(count, noun)| counted(count, noun)));
    let summary = format!("Checked {}: {}.", counted(report.services, "Service"), totals.join(", "));
    let _ = writeln!(out, "{}", paint.text(Look::Bold, &summary));
    for unknown in &report.unknown {
        let _ = writeln!(out, "Unknown ({}): {}; {}.", unknown.kind, printable(&unknown.why), unknown.means);
    }
    out
}

/// One paragraph for each finding.
pub(in crate::cmd) fn findings(findings: &[Diagnostic], paint: Paint) -> String {
    let mut out = String::new();
    for finding in findings {
        let label = paint.text(finding.severity.into(), &format!("{} {}", finding.severity, finding.code));
        let slash = if finding.namespace.is_empty() { "" } else { "/" };
        let mut object = format!("{} {}{slash}{}", finding.kind, finding.namespace, finding.name);
        if let (Some(file), Some(line)) = (&finding.file, finding.line) {
            let _ = write!(object, " ({file}:{line})");
        }
        let _ = writeln!(
            out,
            "{label}: {}\n  {}\n  Fix: {}\n",
            printable(&object),
            printable(&finding.message),
            finding.fix
        );
    }
    out
}
