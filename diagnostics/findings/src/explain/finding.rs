//! The `Finding` type, and the methods that create one from a code.

use schemars::JsonSchema;
use serde::Serialize;

use super::code::Code;
use super::fix::Fix;
use super::severity::Severity;

/// Something wrong with an object, or worth knowing about it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Finding {
    /// The severity.
    pub severity: Severity,
    /// The stable code.
    pub reason: &'static str,
    /// The cause.
    pub message: String,
    /// What to do about it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fix: Option<&'static str>,
    /// What the finding adds to the log's account of an outage, without the part of the message that repeats it.
    #[serde(skip)]
    pub(crate) news: Option<String>,
}

impl Finding {
    /// Replaces the default fix, which comes from the finding's `Code`.
    pub(crate) fn with_fix(self, fix: Fix) -> Self {
        Self { fix: Some(fix.text()), ..self }
    }

    pub(crate) fn with_news(self, news: Option<String>) -> Self {
        Self { news, ..self }
    }

    /// The sort key: worst first, then causes before effects.
    pub(crate) fn rank(&self) -> (Severity, Option<Code>) {
        (self.severity, Code::from_name(self.reason))
    }
}

impl Code {
    /// Creates a finding with this code and its default fix.
    pub(crate) fn finding(self, severity: Severity, message: impl Into<String>) -> Finding {
        let fix = Some(self.fix()).filter(|fix| !fix.is_empty());
        Finding { severity, reason: self.name(), message: message.into(), fix, news: None }
    }

    pub(crate) fn problem(self, message: impl Into<String>) -> Finding {
        self.finding(Severity::Problem, message)
    }

    /// Creates a problem if the fault is `proven`, and otherwise a warning.
    pub(crate) fn problem_if(self, proven: bool, message: impl Into<String>) -> Finding {
        if proven { self.problem(message) } else { self.warning(message) }
    }

    pub(crate) fn warning(self, message: impl Into<String>) -> Finding {
        self.finding(Severity::Warning, message)
    }

    pub(crate) fn note(self, message: impl Into<String>) -> Finding {
        self.finding(Severity::Note, message)
    }
}
