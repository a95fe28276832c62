//! The severity of a finding.

use std::fmt;

use schemars::JsonSchema;
use serde::Serialize;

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
