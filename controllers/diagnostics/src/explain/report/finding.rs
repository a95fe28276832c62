//! A finding and its severity.

use std::fmt;

use schemars::JsonSchema;
use serde::Serialize;

use crate::explain::code::Code;
use crate::explain::fix::Fix;

/// How serious a finding is. The worst sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
pub enum Severity {
    /// Traffic is lost, or an object would be rejected.
    Problem,
    /// Probably a mistake, but the objects do not prove it.
    Warning,
    /// Often intended, but worth knowing.
    Note,
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// Something wrong with an object, or worth knowing about it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(into = "FindingWithFix")]
#[schemars(with = "FindingWithFix")]
pub struct Finding {
    /// The severity.
    pub severity: Severity,
    /// The stable code.
    pub reason: &'static str,
    /// The cause.
    pub message: String,
}

/// Something wrong with an object, or worth knowing about it.
#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct FindingWithFix {
    /// The severity.
    severity: Severity,
    /// The stable code.
    reason: &'static str,
    /// The cause.
    message: String,
    /// What to do about it.
    #[serde(skip_serializing_if = "Option::is_none")]
    fix: Option<&'static str>,
}

impl From<Finding> for FindingWithFix {
    fn from(finding: Finding) -> Self {
        Self {
            fix: finding.fix(),
            severity: finding.severity,
            reason: finding.reason,
            message: finding.message,
        }
    }
}

impl Finding {
    /// What to do about it. A note that only describes the object has no fix.
    #[must_use]
    pub fn fix(&self) -> Option<&'static str> {
        let usual = || Code::named(self.reason).map(Code::fix).filter(|fix| !fix.is_empty());
        Fix::text_of(self.reason).or_else(usual)
    }

    /// Replaces the usual fix of the code.
    pub(crate) fn with_fix(self, fix: Fix) -> Self {
        debug_assert_eq!(self.reason, fix.reason());
        Self { reason: fix.reason(), ..self }
    }

    /// The sort key: worst first, then causes before effects.
    pub(crate) fn rank(&self) -> (Severity, Option<Code>) {
        (self.severity, Code::named(self.reason))
    }
}

impl Code {
    pub(crate) fn problem(self, message: impl Into<String>) -> Finding {
        Finding { severity: Severity::Problem, reason: self.name(), message: message.into() }
    }

    /// A problem if the objects prove it, and otherwise a warning.
    pub(crate) fn problem_if(self, proven: bool, message: impl Into<String>) -> Finding {
        if proven { self.problem(message) } else { self.warning(message) }
    }

    pub(crate) fn warning(self, message: impl Into<String>) -> Finding {
        Finding { severity: Severity::Warning, reason: self.name(), message: message.into() }
    }

    pub(crate) fn note(self, message: impl Into<String>) -> Finding {
        Finding { severity: Severity::Note, reason: self.name(), message: message.into() }
    }
}
