//! The outcome of a step.

use std::fmt::Display;

/// Why a step did not pass.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Stop {
    /// The step does not apply to this cluster.
    #[error("{0}")]
    Skip(String),
    /// The cluster did something wrong.
    #[error("expected {expected}, but saw {seen}")]
    Fail { expected: String, seen: String },
    /// The step applies but cannot run, for example because its pod does not start or too few addresses are free. Other steps still run.
    #[error("{0}")]
    Blocked(String),
    /// The run cannot continue. This does not mean that the cluster's Services are broken.
    #[error("{0}")]
    Abort(String),
}

impl Stop {
    pub(super) fn skip(reason: impl Into<String>) -> Self {
        Self::Skip(reason.into())
    }

    pub(super) fn fail(expected: impl Into<String>, seen: impl Into<String>) -> Self {
        Self::Fail { expected: expected.into(), seen: seen.into() }
    }
}

/// A step that passes returns a description of what it saw.
pub(super) type Outcome<T = String> = Result<T, Stop>;

/// Fails the step unless the condition holds.
pub(super) fn ensure(holds: bool, expected: impl Into<String>, seen: impl Into<String>) -> Outcome<()> {
    holds.ok_or_else(|| Stop::fail(expected, seen))
}

/// The items with commas between them, or `none`.
pub(super) fn comma_separated(items: impl IntoIterator<Item = impl Display>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    if items.is_empty() { "none".to_owned() } else { items.join(", ") }
}
