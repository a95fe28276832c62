//! Creates objects.

use jiff::Timestamp;
use serde_json::Value;
use service_api::errors::{self, FieldErrors};

use crate::managed_fields::{UpdateContext, track_update};
use crate::registry::error::ApiError;
use crate::registry::object::{self, meta, set_meta};
use crate::registry::options::WriteOptions;
use crate::registry::strategy::{Findings, Strategy};
use crate::registry::{Target, Tx};

use super::namespace::admit_create;
use super::{Api, ResponseBody, WriteOutcome, owners, warned};

/// The maximum number of attempts to generate an unused name. Upstream has the same limit.
const NAME_ATTEMPTS: usize = 8;

/// Creates the object of a POST. The object must already be decoded and defaulted. This function sets its managed fields.
///
/// # Errors
/// 400 if the body names another namespace, 404 or 403 if the namespace is missing or terminating, 403 if the kind does not admit the
/// object, 422 if the object is invalid, 409 if the name is in use, and any error of the kind's allocation.
pub(crate) fn create(
    api: &Api,
    target: &Target,
    mut object: Value,
    options: &WriteOptions,
    now: Timestamp,
) -> Result<WriteOutcome, ApiError> {
    match_namespace(&mut object, &target.namespace)?;
    let owner_warning = owners::dedup(&mut object, owners::Stage::Sent);
    remove_deletion_fields(&mut object);
    let context = UpdateContext { manager: &options.manager, subresource: None, now };
    track_update(api.registry.schema(target.id), None, &mut object, &context);
    // An invalid resource version is ignored.
    let has_resource_version =
        meta(&object, "resourceVersion").parse::<u64>().is_ok_and(|version| version != 0);
    let strategy = &*api.info(target).strategy;
    // Reject an object that is too large to be validated inside the transaction.
    let field_errors = strategy.early_errors(&object);
    let created = if field_errors.is_empty() {
        let mut draft = Draft::new(strategy, object, now);
        let info = api.info(target);
        match draft.take_errors() {
            None => api.transact(options.dry_run, |tx| {
                create_in(api, target, draft, options, now, has_resource_version, tx)
            }),
            // The object is invalid, but a missing namespace or ServiceAccount is reported first, so a transaction checks for those.
            // The validation errors are formatted after that transaction, because a long list is slow to format.
            Some(field_errors) => api
                .transact(true, |tx| draft.admit(api, target, tx))
                .and_then(|()| Err(ApiError::invalid(info, meta(&draft.object, "name"), field_errors))),
        }
    } else {
        Err(ApiError::invalid(api.info(target), meta(&object, "name"), field_errors))
    };
    warned(created, Vec::from_iter(owner_warning))
}

/// A new object that is ready for its transaction.
pub(super) struct Draft {
    object: Value,
    /// Whether the server generated the name.
    generated: bool,
    /// The result of validation before the transaction. It is `None` for a kind that is validated during allocation.
    checked: Option<Findings>,
}

impl Draft {
    /// Runs the steps that need no transaction. The object must be decoded and defaulted, and have its managed fields.
    pub(super) fn new(strategy: &dyn Strategy, mut object: Value, now: Timestamp) -> Self {
        set_system_fields(&mut object, now);
        let generated = meta(&object, "name").is_empty() && !meta(&object, "generateName").is_empty();
        if generated {
            choose_name(strategy, &mut object);
        }
        let checked = (!strategy.allocates()).then(|| strategy.check_create(&mut object));
        Self { object, generated, checked }
    }

    /// Takes the validation errors, if the object was already validated and is invalid.
    fn take_errors(&mut self) -> Option<FieldErrors> {
        let checked = self.checked.as_mut().filter(|checked| !checked.faults.is_empty())?;
        Some(std::mem::take(&mut checked.faults))
    }

    /// Runs the admission checks that precede validation.
    fn admit(&self, api: &Api, target: &Target, tx: &Tx<'_>) -> Result<(), ApiError> {
        // An error has the name that the client knows.
        let name = meta(&self.object, if self.generated { "generateName" } else { "name" });
        let info = api.info(target);
        admit_create(&api.registry, tx, info, &target.namespace, name)?;
        let admitted = info.strategy.admit_create(&self.object, tx, &api.registry);
        admitted.map_err(|detail| ApiError::forbidden(info, name, &detail))
    }
}

/// Sets the namespace of the object in a request body to the namespace in the path.
///
/// # Errors
/// 400 if the body names another namespace.
pub(crate) fn match_namespace(object: &mut Value, namespace: &str) -> Result<(), ApiError> {
    let given = meta(object, "namespace");
    if given == namespace {
        return Ok(());
    }
    if given.is_empty() {
        set_meta(object, "namespace", Some(namespace.into()));
    } else if namespace.is_empty() {
        set_meta(object, "namespace", None);
    } else {
        return Err(ApiError::bad_request(
            "the namespace of the provided object does not match the namespace sent on the request",
        ));
    }
    Ok(())
}

/// Creates an object inside a transaction. `has_resource_version` is whether the client set a resource version.
pub(super) fn create_in(
    api: &Api,
    target: &Target,
    draft: Draft,
    options: &WriteOptions,
    now: Timestamp,
    has_resource_version: bool,
    tx: &mut Tx<'_>,
) -> Result<WriteOutcome, ApiError> {
    let info = api.info(target);
    let strategy = &*info.strategy;
    let context = api.context(now, options);
    draft.admit(api, target, tx)?;
    let Draft { mut object, generated, checked } = draft;
    let is_taken = |name: &str| !name.is_empty() && tx.get(target.id, &target.namespace, name).is_some();
    for _ in 1..NAME_ATTEMPTS {
        if generated && is_taken(meta(&object, "name")) {
            choose_name(strategy, &mut object);
        }
    }
    let name = meta(&object, "name").to_owned();
    let taken = is_taken(&name);
    let findings = match checked {
        None => strategy.allocate_create(&mut object, target.part(), tx, &context),
        Some(findings) if target.sub.is_some() => Ok(findings),
        Some(findings) => strategy.begin_create(&mut object, tx, &context).map(|()| findings),
    };
    let Findings { faults: field_errors, mut warnings } = findings.map_err(|rejected| {
        // If the name is in use, report the conflict instead of a server error such as a full IP range. A server error would suggest
        // a retry, which cannot succeed.
        let is_name_conflict = taken && rejected.code() >= 500;
        if is_name_conflict { ApiError::already_exists(info, &name) } else { rejected }
    })?;
    if !field_errors.is_empty() {
        return Err(ApiError::invalid(info, &name, field_errors));
    }
    if has_resource_version {
        let error = errors::forbidden(
            "metadata.resourceVersion",
            "resourceVersion should not be set on objects to be created",
        );
        return warned(Err(ApiError::invalid(info, &name, error)), warnings);
    }
    if taken {
        return warned(Err(ApiError::already_exists(info, &name)), warnings);
    }
    warnings.extend(api.registry.create_warning(info).map(str::to_owned));
    let response = if options.dry_run {
        ResponseBody::Value(object)
    } else {
        set_meta(&mut object, "resourceVersion", None);
        ResponseBody::Stored(tx.put(target.id, object)?)
    };
    Ok(WriteOutcome::created(response, warnings))
}

fn set_system_fields(object: &mut Value, now: Timestamp) {
    let metadata = object::meta_mut(object);
    metadata.insert("uid".to_owned(), Value::String(uuid::Uuid::new_v4().to_string()));
    metadata.insert("creationTimestamp".to_owned(), Value::String(object::time_text(now)));
    remove_deletion_fields(object);
}

/// Removes the deletion fields and `selfLink`, which a client may not set on a new object.
fn remove_deletion_fields(object: &mut Value) {
    for field in ["deletionTimestamp", "deletionGracePeriodSeconds", "selfLink"] {
        object::meta_mut(object).remove(field);
    }
}

/// Completes a `generateName` with a random suffix.
fn choose_name(strategy: &dyn Strategy, object: &mut Value) {
    let name = strategy.generate_name(meta(object, "generateName"), &object::name_suffix(&mut rand::rng()));
    set_meta(object, "name", Some(Value::String(name)));
}
