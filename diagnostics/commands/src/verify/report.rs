//! Formats the results of a run as text, JSON and JUnit XML. It does no I/O.

use serde::Serialize;
use service_client::terminal::printable;

use crate::paint::{Paint, Style};

/// The width of the column of step names.
const NAME_WIDTH: usize = 18;
const DETAIL_COLUMN: usize = "pass  ".len() + NAME_WIDTH + 1;

#[derive(Debug, Serialize)]
#[serde(tag = "result", rename_all = "lowercase")]
pub(super) enum Verdict {
    Pass { detail: String },
    Fail { expected: String, seen: String, next: &'static str },
    Skip { reason: String },
}

impl Verdict {
    fn lines(&self) -> Vec<String> {
        match self {
            Self::Pass { detail } => detail.lines().map(str::to_owned).collect(),
            Self::Fail { expected, seen, next } => {
                vec![
                    format!("Expected: {expected}"),
                    format!("Seen:     {seen}"),
                    format!("Next:     {next}"),
                ]
            }
            Self::Skip { reason } => vec![reason.clone()],
        }
    }
}

#[derive(Debug, Serialize)]
pub(super) struct StepReport {
    pub(super) name: &'static str,
    #[serde(flatten)]
    pub(super) verdict: Verdict,
    pub(super) seconds: f64,
}

impl StepReport {
    pub(super) fn text(&self, paint: Paint) -> String {
        let (style, result) = match self.verdict {
            Verdict::Pass { .. } => (Style::Green, "pass"),
            Verdict::Fail { .. } => (Style::Red, "fail"),
            Verdict::Skip { .. } => (Style::Yellow, "skip"),
        };
        let lines: Vec<String> = self
            .verdict
            .lines()
            .iter()
            .map(|line| paint.wrapped(Style::Plain, DETAIL_COLUMN, line))
            .collect();
        let detail = lines.join(&format!("\n{:DETAIL_COLUMN$}", ""));
        format!("{}  {:NAME_WIDTH$} {detail}\n", paint.text(style, result), self.name)
    }

    fn junit(&self) -> String {
        let text = self.verdict.lines().iter().map(|line| xml(line)).collect::<Vec<_>>().join("\n");
        let content = match &self.verdict {
            Verdict::Pass { .. } => format!("<system-out>{text}</system-out>"),
            Verdict::Fail { expected, .. } => {
                format!(r#"<failure message="expected {}">{text}</failure>"#, xml(expected))
            }
            Verdict::Skip { .. } => format!(r#"<skipped message="{text}"/>"#),
        };
        test_case(self.name, self.seconds, &content)
    }
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Report {
    pub(super) server_version: Option<String>,
    pub(super) namespace: Option<String>,
    pub(super) steps: Vec<StepReport>,
    pub(super) passed: usize,
    pub(super) failed: usize,
    skipped: usize,
    pub(super) seconds: f64,
    /// Why the run could not start or finish.
    pub(super) error: Option<String>,
    /// Whether the run got past its first step. If not, the text output has only the error.
    #[serde(skip)]
    pub(super) has_started: bool,
}

impl Report {
    pub(super) fn add(&mut self, step: StepReport) {
        match step.verdict {
            Verdict::Pass { .. } => self.passed += 1,
            Verdict::Fail { .. } => self.failed += 1,
            Verdict::Skip { .. } => self.skipped += 1,
        }
        self.steps.push(step);
    }

    /// The last lines of the text output. The steps are not included, because each step was printed when it finished.
    pub(super) fn summary(&self) -> String {
        let Self { passed, failed, skipped, seconds, .. } = self;
        let counts = format!("\n{passed} passed, {failed} failed, {skipped} skipped in {seconds:.1} s.\n");
        let failures = self.steps.iter().filter(|step| matches!(step.verdict, Verdict::Fail { .. }));
        let names: Vec<&str> = failures.map(|step| step.name).collect();
        if names.is_empty() {
            return counts;
        }
        format!("{counts}To repeat only the failed steps, use --steps {}\n", names.join(","))
    }

    pub(super) fn junit(&self) -> String {
        let Self { failed, skipped, seconds, .. } = self;
        let error = self
            .error
            .iter()
            .map(|error| test_case("run", 0.0, &format!(r#"<error message="{}"/>"#, xml(error))));
        let errors = error.len();
        let cases: Vec<String> = self.steps.iter().map(StepReport::junit).chain(error).collect();
        let (tests, cases) = (cases.len(), cases.concat());
        format!(
            r#"<?xml version="1.0" encoding="UTF-8"?>
<testsuites>
  <testsuite name="verify" tests="{tests}" failures="{failed}" errors="{errors}" skipped="{skipped}" time="{seconds:.3}">
{cases}  </testsuite>
</testsuites>
"#
        )
    }
}

fn test_case(name: &str, seconds: f64, content: &str) -> String {
    format!("    <testcase classname=\"verify\" name=\"{name}\" time=\"{seconds:.3}\">{content}</testcase>\n")
}

/// Escapes a line for an attribute or an element. XML cannot represent most control characters.
fn xml(line: &str) -> String {
    printable(line).replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}
