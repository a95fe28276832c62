//! Superseded public items, kept so that programs written against a release still work. Nothing else uses them.

pub mod deadline;
pub(crate) mod endpoint_pod;
mod guard;
pub(crate) mod writer;

/// Formerly made a runtime sleep between polls.
pub mod bursts {
    use tokio::runtime::Builder;

    /// Returns the builder unchanged.
    #[deprecated(note = "has no effect; build a plain runtime")]
    pub fn coalesce(runtime: &mut Builder) -> &mut Builder {
        runtime
    }
}
