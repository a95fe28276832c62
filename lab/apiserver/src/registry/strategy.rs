//! The steps that are specific to a kind: defaulting, preparation, validation, allocation and cleanup after a delete.
//!
//! The generic verbs call these steps in upstream's order. Steps that take no transaction are pure. The other steps read and write
//! through the transaction that stores the object. Their writes are rolled back if a later step rejects the request, or if the request is
//! a dry run.
//!
//! ```text
//! create:  default -> managed fields -> check_create -> [tx: begin_create -> exists? -> put]
//! update:  default -> managed fields -> check_update -> [tx: put, or remove if the last finalizer is gone]
//! delete:  [tx: refuse_delete -> mark as being deleted, or remove]
//!
//! [tx: ...]    = steps that run in one transaction
//! remove       = after_delete -> delete -> restore
//! check_create = prepare_create -> validate_create -> warnings, and likewise check_update
//! ```
//!
//! Most writes are validated against the stored object before the transaction begins. The transaction then checks that the stored object
//! has not changed. A kind that allocates values is instead validated inside the transaction, by `allocate_create` and `allocate_update`.
//!
//! Some kinds have rules that work on a Rust type instead of JSON. Such a kind overrides the whole `check_*` or `allocate_*` step, so that
//! the old and the new object are each deserialized only once.

use jiff::Timestamp;
use serde_json::Value;
use service_api::errors::FieldErrors;

use super::error::ApiError;
use super::object::{carry_meta, carry_system_fields};
use super::{Registry, Tx};

/// Which part of an object a request addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Subresource {
    /// The object itself.
    None,
    /// `…/status`.
    Status,
    /// `…/scale`.
    Scale,
    /// `…/binding`.
    Binding,
    /// `…/eviction`.
    Eviction,
    /// `…/finalize`.
    Finalize,
    /// `…/ephemeralcontainers`.
    EphemeralContainers,
    /// `…/resize`.
    Resize,
}

/// The request context for the steps that run inside a transaction.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    /// The registry of all kinds, in which a step can look up other resources.
    pub(crate) registry: &'a Registry,
    /// The time of the request, which is also used for creation timestamps.
    pub(crate) now: Timestamp,
    /// Whether the transaction will be discarded.
    pub(crate) dry_run: bool,
}

/// The result of validating an object.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Findings {
    /// All validation errors, including those of the metadata, in upstream's order. An object with errors is not stored.
    pub(crate) faults: FieldErrors,
    /// The texts of `Warning` headers. An object with errors has none.
    pub(crate) warnings: Vec<String>,
}

impl Findings {
    /// Creates the result. `warnings` is called only if there are no errors.
    pub(crate) fn new(faults: FieldErrors, warnings: impl FnOnce() -> Vec<String>) -> Self {
        let warnings = if faults.is_empty() { warnings() } else { Vec::new() };
        Self { faults, warnings }
    }
}

/// The steps of one kind. Objects are whole JSON objects, already decoded, pruned and typed by the kind's schema, with
/// `apiVersion` and `kind`.
///
/// The default implementations suit a kind without rules of its own.
pub(crate) trait Strategy: Send + Sync {
    /// Applies the static defaults of the API version. They are applied to every decoded body and to every patched object.
    fn default(&self, _obj: &mut Value) {}

    /// Whether objects are validated during allocation, by [`Strategy::allocate_create`] and [`Strategy::allocate_update`].
    /// Otherwise they are validated before the transaction begins.
    fn allocates(&self) -> bool {
        false
    }

    /// Runs before the transaction, and returns the errors that must be found early. For example, it rejects an object that is too large
    /// to be validated during allocation.
    fn early_errors(&self, _obj: &Value) -> FieldErrors {
        FieldErrors::new()
    }

    /// Returns the additional errors of an object that was sent in a form other than the stored form, such as an `events.k8s.io/v1`
    /// Event. `obj` is already converted to the stored form, and `live` is the currently stored object, if any.
    fn view_errors(&self, _obj: &Value, _live: Option<&Value>) -> FieldErrors {
        FieldErrors::new()
    }

    /// Prepares and checks a new object; its name, UID and creation time are already set.
    fn check_create(&self, obj: &mut Value) -> Findings {
        self.prepare_create(obj);
        Findings::new(self.validate_create(obj), || self.warnings(obj, None, Subresource::None))
    }

    /// Copies the system fields from `old`, then prepares and validates an update through `sub`.
    fn check_update(&self, new: &mut Value, old: &Value, sub: Subresource) -> Findings {
        carry_meta(new, old, "generation");
        self.prepare_update(new, old, sub);
        carry_system_fields(new, old);
        Findings::new(self.validate_update(new, old, sub), || self.warnings(new, Some(old), sub))
    }

    /// Allocates the values of a new object, stages the related writes, and validates the object. As in upstream, nothing is
    /// allocated for an object that is created through a subresource.
    ///
    /// # Errors
    /// If the allocation fails.
    fn allocate_create(
        &self,
        obj: &mut Value,
        _sub: Subresource,
        _tx: &mut Tx<'_>,
        _ctx: &Context<'_>,
    ) -> Result<Findings, ApiError> {
        Ok(self.check_create(obj))
    }

    /// Allocates the values that an update through `sub` needs, stages the related writes, and validates the update.
    ///
    /// # Errors
    /// If the allocation fails.
    fn allocate_update(
        &self,
        new: &mut Value,
        old: &Value,
        sub: Subresource,
        _tx: &mut Tx<'_>,
        _ctx: &Context<'_>,
    ) -> Result<Findings, ApiError> {
        Ok(self.check_update(new, old, sub))
    }

    /// Checks that the objects on which a new object depends exist. This takes precedence over validation.
    ///
    /// # Errors
    /// The reason why the object is forbidden.
    fn admit_create(&self, _obj: &Value, _tx: &Tx<'_>, _registry: &Registry) -> Result<(), String> {
        Ok(())
    }

    /// Completes a new object with data from other objects, in the transaction that stores it.
    fn begin_create(&self, _obj: &mut Value, _tx: &mut Tx<'_>, _ctx: &Context<'_>) -> Result<(), ApiError> {
        Ok(())
    }

    /// Returns the name for an object that has a `generateName` but no name. `suffix` is five random characters.
    fn generate_name(&self, base: &str, suffix: &str) -> String {
        service_api::meta::generated_name(base, suffix)
    }

    /// Resets the fields that a client may not set on create: the status, and the generation if the kind has a generation.
    fn prepare_create(&self, _obj: &mut Value) {}

    /// Returns all validation errors of a new object, including those of its metadata, in upstream's order.
    fn validate_create(&self, _obj: &Value) -> FieldErrors {
        FieldErrors::new()
    }

    /// Returns the texts of `Warning` headers for a create (`old` is `None`) or an update, like upstream's `WarningsOnCreate` and
    /// `WarningsOnUpdate`.
    fn warnings(&self, _new: &Value, _old: Option<&Value>, _sub: Subresource) -> Vec<String> {
        Vec::new()
    }

    /// Returns the warning for a deprecated kind. It is added to every response for the kind, including reads and deletes.
    fn deprecation(&self) -> Option<&'static str> {
        None
    }

    /// Restores the fields that an update through `sub` may not change, and increments the generation. This runs before validation.
    fn prepare_update(&self, _new: &mut Value, _old: &Value, _sub: Subresource) {}

    /// Returns all validation errors of an update through `sub`, including those of the metadata.
    fn validate_update(&self, _new: &Value, _old: &Value, _sub: Subresource) -> FieldErrors {
        FieldErrors::new()
    }

    /// Whether [`Strategy::on_read`] can change an object of this kind. If not, stored bodies are served without parsing.
    fn decorates(&self) -> bool {
        false
    }

    /// Completes a stored object, for example with newer defaults. Like upstream's decorator, this runs before the object is served or
    /// compared. Returns whether the object was changed.
    fn on_read(&self, _obj: &mut Value) -> bool {
        false
    }

    /// Returns the field manager whose updates are not recorded in `managedFields`. That manager is a controller that takes over a
    /// task from kube-apiserver. In Kubernetes, the fields that kube-apiserver sets have no owner.
    fn untracked_manager(&self) -> Option<&'static str> {
        None
    }

    /// Whether a PUT, or an apply patch of the status subresource, may create an object that does not exist.
    fn create_on_update(&self) -> bool {
        false
    }

    /// Whether an update may omit `metadata.resourceVersion`.
    fn unconditional_update(&self) -> bool {
        true
    }

    /// Returns the grace period of a delete in seconds. `requested` is the request's `gracePeriodSeconds`. `None` means that the kind has
    /// no graceful deletion, and `Some(0)` means that the object is deleted immediately.
    fn grace_seconds(&self, _obj: &Value, _requested: Option<i64>) -> Option<i64> {
        None
    }

    /// Returns an error if the object may not be deleted.
    fn reject_delete(&self, _obj: &Value) -> Option<ApiError> {
        None
    }

    /// Whether something other than `metadata.finalizers` blocks the deletion, such as a namespace's `spec.finalizers`.
    fn holds_deletion(&self, _obj: &Value) -> bool {
        false
    }

    /// Called when a delete marks the object instead of removing it. For example, a namespace sets its phase to `Terminating` here.
    fn mark_deleted(&self, _obj: &mut Value) {}

    /// Releases and deletes everything that belongs to the object, in the transaction that removes it. If an update removes the
    /// last finalizer, this is called for both the old and the new version, so on the second call the related objects may already be gone.
    fn after_delete(&self, _old: &Value, _tx: &mut Tx<'_>, _ctx: &Context<'_>) -> Result<(), ApiError> {
        Ok(())
    }

    /// Recreates a removed object if another object still needs it. This runs right after the removal, in the same transaction.
    fn restore(&self, _old: &Value, _tx: &mut Tx<'_>, _ctx: &Context<'_>) -> Result<(), ApiError> {
        Ok(())
    }

    /// The part of upstream's etcd key that precedes `namespace/name`, or `None` if that part is the resource's name. Some error
    /// messages show the key.
    fn storage_prefix(&self) -> Option<&'static str> {
        None
    }

    /// Whether DELETE returns the deleted object instead of a Status, like upstream's `ReturnDeletedObject`.
    fn returns_deleted(&self) -> bool {
        false
    }
}

/// A kind without rules of its own.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Plain;

impl Strategy for Plain {}
