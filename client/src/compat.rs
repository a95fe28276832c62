//! Superseded public items, kept so that programs written against a release still work. Nothing else uses them.

use tokio::runtime::Builder;

use crate::watch::guard::Guard;

/// Formerly made a runtime sleep between polls.
pub mod bursts {
    /// Returns the builder unchanged.
    #[deprecated(note = "has no effect; build a plain runtime")]
    pub fn coalesce(runtime: &mut super::Builder) -> &mut super::Builder {
        runtime
    }
}

impl Guard {
    /// Has no effect.
    #[deprecated(note = "every list is consistent")]
    pub fn list_from_cache(&self) {}

    /// Has no effect.
    #[deprecated(note = "every update is delivered")]
    pub fn skip_unchanged_pods(&self) {}
}
