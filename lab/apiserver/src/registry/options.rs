//! The validated request options that the verbs take.

use crate::decode::FieldValidation;

/// Options of a create, update or patch.
#[derive(Clone, Debug, Default)]
pub(crate) struct WriteOptions {
    /// The field manager for `metadata.managedFields`, from the query or the User-Agent.
    pub(crate) manager: String,
    /// How unknown and duplicate fields are handled.
    pub(crate) field_validation: FieldValidation,
    /// Whether to compute the response without storing anything.
    pub(crate) dry_run: bool,
    /// Whether a server-side apply takes over conflicting fields from other managers.
    pub(crate) force: bool,
}

/// The propagation policy, which decides what happens to the dependents of a deleted object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Propagation {
    /// The dependents are deleted after their owner.
    Background,
    /// The dependents are deleted before their owner.
    Foreground,
    /// The dependents are kept, and their owner reference is removed.
    Orphan,
}

impl Propagation {
    /// Returns the policy with this name.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "Background" => Self::Background,
            "Foreground" => Self::Foreground,
            "Orphan" => Self::Orphan,
            _ => return None,
        })
    }
}

/// The conditions that an object must meet to be deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Preconditions {
    /// The required UID.
    pub(crate) uid: Option<String>,
    /// The required resource version.
    pub(crate) resource_version: Option<String>,
}

/// Options of a delete.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeleteOptions {
    /// The grace period, in seconds.
    pub(crate) grace_seconds: Option<i64>,
    /// The conditions that the object must meet.
    pub(crate) preconditions: Preconditions,
    /// The propagation policy. `None` selects the default, which is background deletion.
    pub(crate) propagation: Option<Propagation>,
    /// Whether to respond with 202 (Accepted) if the object still exists after the request. `orphanDependents=false` sets this option.
    pub(crate) waits: bool,
    /// Whether to compute the response without storing anything.
    pub(crate) dry_run: bool,
}
