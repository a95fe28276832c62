//! Implements updates by PUT and by all patch types, including updates that create an object or complete its deletion.

use std::sync::Arc;

use jiff::Timestamp;
use serde_json::Value;
use service_api::{errors, status};

use crate::managed_fields::{UpdateContext, remove_manager, settle_times, track_update};
use crate::registry::error::ApiError;
use crate::registry::object::{self, carry_meta, is_deleting, meta, meta_list, meta_number, parse_version};
use crate::registry::options::WriteOptions;
use crate::registry::resource_info::ResourceInfo;
use crate::registry::strategy::{Findings, Subresource};
use crate::registry::{Target, Tx};
use crate::store::Stored;

use super::create::{Draft, create_in, match_namespace};
use super::{Api, ResponseBody, WriteOutcome, owners, warned};

/// The object that the client wants to store.
pub(crate) struct Computed {
    /// The new object: decoded and defaulted.
    pub(crate) object: Value,
    /// Texts for `Warning` headers.
    pub(crate) warnings: Vec<String>,
    /// Whether `managedFields` is already up to date, as it is after a server-side apply.
    pub(crate) tracked: bool,
}

/// Options that control an update.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rules<'a> {
    /// Whether to create the object if it does not exist.
    pub(crate) create: bool,
    /// The uid that the object must have.
    pub(crate) uid: Option<&'a str>,
    /// Whether the new object is the result of a patch.
    pub(crate) patch: bool,
}

/// Replaces an object with the result of `compute`, in one transaction. `compute` gets `None` if the object does not exist.
///
/// # Errors
/// 404 if the object does not exist and may not be created, 409 if the client's version is outdated, 400 if the name differs, 422
/// if the object is invalid, and any error of `compute`.
pub(crate) fn change(
    api: &Api,
    target: &Target,
    options: &WriteOptions,
    now: Timestamp,
    rules: Rules<'_>,
    compute: impl FnOnce(Option<&Value>) -> Result<Computed, ApiError>,
) -> Result<WriteOutcome, ApiError> {
    let request = UpdateRequest { api, target, options, now, info: api.info(target) };
    api.transact(options.dry_run, |tx| {
        let stored = tx.get(target.id, &target.namespace, &target.name).cloned();
        let prepared = request.prepare(stored.as_ref(), rules, compute)?;
        request.finish(stored.as_ref(), prepared, tx)
    })
}

/// The maximum number of attempts at an update that keeps conflicting with concurrent writes. Upstream uses the same limit for patches.
const MAX_UPDATE_ATTEMPTS: usize = 5;

/// Like [`change`], but does nearly all the work before the transaction.
///
/// The update is computed against the current version, and the transaction checks that this version is still current. If the
/// version has changed, the update is retried, so `compute` may be called several times.
///
/// # Errors
/// The same errors as [`change`], and 409 if every attempt conflicts with another write.
pub(crate) fn change_optimistically(
    api: &Api,
    target: &Target,
    options: &WriteOptions,
    now: Timestamp,
    rules: Rules<'_>,
    mut compute: impl FnMut(Option<&Value>) -> Result<Computed, ApiError>,
) -> Result<WriteOutcome, ApiError> {
    let request = UpdateRequest { api, target, options, now, info: api.info(target) };
    for _ in 0..MAX_UPDATE_ATTEMPTS {
        let observed = api.store.read(|view| view.get(target.id, &target.namespace, &target.name).cloned());
        let prepared = request.prepare(observed.as_ref(), rules, &mut compute)?;
        let committed = api.transact(options.dry_run, |tx| {
            let found = tx.get(target.id, &target.namespace, &target.name);
            if found.map(|found| found.revision) != observed.as_ref().map(|observed| observed.revision) {
                return Ok(None);
            }
            request.finish(observed.as_ref(), prepared, tx).map(Some)
        })?;
        if let Some(outcome) = committed {
            return Ok(outcome);
        }
    }
    Err(ApiError::conflict(request.info, &target.name, status::STALE))
}

/// An update that is ready for its transaction.
struct Prepared {
    step: Step,
    /// The warnings to return whether or not the update succeeds.
    warnings: Vec<String>,
}

/// The work that remains for the transaction.
enum Step {
    /// Create the object, which does not exist.
    Create(Draft),
    /// Allocate the object's cluster IPs and node ports, then replace it. `repaired` is true if `old` had to be corrected after it was
    /// read, in which case the object is written even if the client changed nothing.
    Allocate { old: Value, repaired: bool, new: Value },
    /// Replace the object.
    Replace(ValidatedUpdate),
}

/// An update that is prepared and valid.
struct ValidatedUpdate {
    old: Value,
    new: Value,
    warnings: Vec<String>,
    /// Whether the object changed and must be written.
    needs_write: bool,
}

struct UpdateRequest<'a> {
    api: &'a Api,
    target: &'a Target,
    options: &'a WriteOptions,
    now: Timestamp,
    info: &'a ResourceInfo,
}

impl UpdateRequest<'_> {
    /// Computes the new object. None of this needs a transaction.
    fn prepare(
        &self,
        stored: Option<&Arc<Stored>>,
        rules: Rules<'_>,
        compute: impl FnOnce(Option<&Value>) -> Result<Computed, ApiError>,
    ) -> Result<Prepared, ApiError> {
        let Some(stored) = stored else { return self.prepare_new(rules, compute) };
        let mut old = object::parse(&stored.body);
        let mut repaired = self.info.strategy.on_read(&mut old);
        // A kind can have a field manager whose writes are not recorded in `managedFields`. Earlier releases did record them, so
        // remove that manager's entry, which could cause apply conflicts.
        if let Some(manager) = self.info.strategy.untracked_manager() {
            repaired |= remove_manager(&mut old, manager);
        }
        if let Some(uid) = rules.uid.filter(|uid| *uid != meta(&old, "uid")) {
            return Err(self.uid_conflict(uid, meta(&old, "uid")));
        }
        let mut computed = compute(Some(&old))?;
        let mut warnings = std::mem::take(&mut computed.warnings);
        let step = self.check_metadata(computed, rules).and_then(|mut computed| {
            warnings.append(&mut computed.warnings);
            self.update_managed_fields(Some(&old), &mut computed);
            let mut new = computed.object;
            self.check_version(&mut new, &old, stored)?;
            self.check_oversized(&new)?;
            if self.info.strategy.allocates() {
                return Ok(Step::Allocate { old, repaired, new });
            }
            let findings = self.info.strategy.check_update(&mut new, &old, self.target.part());
            self.accept_if_valid(old, repaired, new, findings).map(Step::Replace)
        });
        match step {
            Ok(step) => Ok(Prepared { step, warnings }),
            Err(mut error) => {
                warnings.append(&mut error.warnings);
                Err(ApiError { warnings, ..error })
            }
        }
    }

    fn prepare_new(
        &self,
        rules: Rules<'_>,
        compute: impl FnOnce(Option<&Value>) -> Result<Computed, ApiError>,
    ) -> Result<Prepared, ApiError> {
        if !rules.create {
            return Err(ApiError::not_found(self.info, &self.target.name));
        }
        if let Some(uid) = rules.uid {
            return Err(self.uid_conflict(uid, ""));
        }
        let mut computed = compute(None)?;
        let mut warnings = std::mem::take(&mut computed.warnings);
        let draft = self.draft(computed, rules, &mut warnings);
        match draft {
            Ok(draft) => Ok(Prepared { step: Step::Create(draft), warnings }),
            Err(mut error) => {
                warnings.append(&mut error.warnings);
                Err(ApiError { warnings, ..error })
            }
        }
    }

    fn draft(
        &self,
        computed: Computed,
        rules: Rules<'_>,
        warnings: &mut Vec<String>,
    ) -> Result<Draft, ApiError> {
        let uid = meta(&computed.object, "uid");
        if !uid.is_empty() {
            let detail = format!(
                "uid mismatch: the provided object specified uid {uid}, and no existing object was found"
            );
            return Err(ApiError::conflict(self.info, &self.target.name, &detail));
        }
        let mut computed = self.check_metadata(computed, rules)?;
        given_version(self.info, &computed.object)?;
        warnings.append(&mut computed.warnings);
        self.update_managed_fields(None, &mut computed);
        self.check_oversized(&computed.object)?;
        Ok(Draft::new(&*self.info.strategy, computed.object, self.now))
    }

    /// Rejects an object that is too large to be validated inside the transaction.
    fn check_oversized(&self, object: &Value) -> Result<(), ApiError> {
        let field_errors = self.info.strategy.early_errors(object);
        if field_errors.is_empty() {
            return Ok(());
        }
        Err(ApiError::invalid(self.info, meta(object, "name"), field_errors))
    }

    /// Completes the update. `stored` is the version that the update was prepared against. That version must still be current.
    fn finish(
        &self,
        stored: Option<&Arc<Stored>>,
        prepared: Prepared,
        tx: &mut Tx<'_>,
    ) -> Result<WriteOutcome, ApiError> {
        let outcome = match (prepared.step, stored) {
            (Step::Replace(validated), Some(stored)) => self.put(stored, validated, tx),
            (Step::Allocate { old, repaired, new }, Some(stored)) => {
                self.allocate(old, repaired, new, tx).and_then(|validated| self.put(stored, validated, tx))
            }
            (Step::Create(draft), _) => {
                create_in(self.api, self.target, draft, self.options, self.now, false, tx)
            }
            (_, None) => Err(ApiError::not_found(self.info, &self.target.name)),
        };
        warned(outcome, prepared.warnings)
    }

    fn allocate(
        &self,
        old: Value,
        repaired: bool,
        mut new: Value,
        tx: &mut Tx<'_>,
    ) -> Result<ValidatedUpdate, ApiError> {
        let context = self.api.context(self.now, self.options);
        let strategy = &*self.info.strategy;
        let findings = strategy.allocate_update(&mut new, &old, self.target.part(), tx, &context)?;
        self.accept_if_valid(old, repaired, new, findings)
    }

    /// Accepts a validated update, or returns its validation errors.
    fn accept_if_valid(
        &self,
        old: Value,
        repaired: bool,
        mut new: Value,
        findings: Findings,
    ) -> Result<ValidatedUpdate, ApiError> {
        let Findings { faults: field_errors, warnings } = findings;
        if !field_errors.is_empty() {
            return Err(ApiError::invalid(self.info, meta(&new, "name"), field_errors));
        }
        settle_times(&old, &mut new);
        let needs_write = repaired || new != old;
        Ok(ValidatedUpdate { old, new, warnings, needs_write })
    }

    /// Replaces the old object, or removes it if the update completes its deletion.
    fn put(
        &self,
        stored: &Arc<Stored>,
        validated: ValidatedUpdate,
        tx: &mut Tx<'_>,
    ) -> Result<WriteOutcome, ApiError> {
        let ValidatedUpdate { old, new, warnings, needs_write } = validated;
        let strategy = &*self.info.strategy;
        if self.is_last_step_of_deletion(&new, &old) {
            let context = self.api.context(self.now, self.options);
            strategy.after_delete(&old, tx, &context)?;
            strategy.after_delete(&new, tx, &context)?;
            tx.delete(self.target.id, &stored.namespace, &stored.name, old.clone())?;
            strategy.restore(&old, tx, &context)?;
            return Ok(WriteOutcome::of(ResponseBody::Value(new), warnings));
        }
        if !needs_write {
            return Ok(WriteOutcome::of(ResponseBody::Stored(Arc::clone(stored)), warnings));
        }
        let response = if self.options.dry_run {
            ResponseBody::Value(new)
        } else {
            ResponseBody::Stored(tx.put(self.target.id, new)?)
        };
        Ok(WriteOutcome::of(response, warnings))
    }

    fn check_metadata(&self, mut computed: Computed, rules: Rules<'_>) -> Result<Computed, ApiError> {
        match_target(&mut computed.object, self.target)?;
        let stage = if rules.patch { owners::Stage::Patched } else { owners::Stage::Sent };
        computed.warnings.extend(owners::dedup(&mut computed.object, stage));
        Ok(computed)
    }

    /// Updates `managedFields`. Fields that this subresource cannot set must not get an owner, so the kind's strategy first resets
    /// them to their old values.
    fn update_managed_fields(&self, old: Option<&Value>, computed: &mut Computed) {
        if computed.tracked {
            return;
        }
        if let Some(old) = old
            && self.info.strategy.untracked_manager() == Some(self.options.manager.as_str())
        {
            carry_meta(&mut computed.object, old, "managedFields");
            return;
        }
        let context = UpdateContext {
            manager: &self.options.manager,
            subresource: self.target.sub_name(),
            now: self.now,
        };
        let schema = self.api.registry.schema(self.target.id);
        match old.filter(|_| self.target.part() != Subresource::None) {
            Some(old) => {
                let mut prepared_copy = computed.object.clone();
                self.info.strategy.prepare_update(&mut prepared_copy, old, self.target.part());
                track_update(schema, Some(old), &mut prepared_copy, &context);
                carry_meta(&mut computed.object, &prepared_copy, "managedFields");
            }
            None => track_update(schema, old, &mut computed.object, &context),
        }
    }

    /// Checks that the client's resource version is the latest. A missing version counts as the latest if the kind allows
    /// unconditional updates.
    fn check_version(&self, new: &mut Value, old: &Value, stored: &Stored) -> Result<(), ApiError> {
        let version = given_version(self.info, new)?;
        if version == 0 {
            if !self.info.strategy.unconditional_update() {
                let error = errors::invalid("metadata.resourceVersion", 0, "must be specified for an update");
                // Upstream names the resource in this error, although its other validation errors name the kind.
                let name = meta(new, "name");
                return Err(status::invalid(self.info.group, self.info.resource, name, vec![error]).into());
            }
            carry_meta(new, old, "resourceVersion");
        } else if version != stored.revision {
            return Err(ApiError::conflict(self.info, &self.target.name, status::STALE));
        }
        Ok(())
    }

    /// Whether this update removes the last obstacle to the deletion of the object.
    fn is_last_step_of_deletion(&self, new: &Value, old: &Value) -> bool {
        is_deleting(old)
            && meta_number(old, "deletionGracePeriodSeconds").unwrap_or(0) == 0
            && meta_list(new, "finalizers").is_empty()
            && !self.info.strategy.holds_deletion(new)
    }

    fn uid_conflict(&self, wanted: &str, found: &str) -> ApiError {
        let prefix = self.info.strategy.storage_prefix().unwrap_or(self.info.resource);
        let namespace = &self.target.namespace;
        let slash = if namespace.is_empty() { "" } else { "/" };
        let name = &self.target.name;
        let detail = format!(
            "StorageError: invalid object, Code: 4, Key: /registry/{prefix}/{namespace}{slash}{name}, \
             ResourceVersion: 0, AdditionalErrorMsg: Precondition failed: UID in precondition: {wanted}, UID in \
             object meta: {found}"
        );
        ApiError::conflict(self.info, name, &detail)
    }
}

/// Checks that the namespace and name of the body match the namespace and name in the path.
///
/// # Errors
/// 400 if the namespace or the name differs.
pub(crate) fn match_target(object: &mut Value, target: &Target) -> Result<(), ApiError> {
    match_namespace(object, &target.namespace)?;
    let (name, wanted) = (meta(object, "name"), target.name.as_str());
    if name.is_empty() {
        return Err(ApiError::bad_request(format!(
            "the name of the object ({wanted} based on URL) was undeterminable: name must be provided"
        )));
    }
    (name == wanted).ok_or_else(|| other_name(name, wanted))
}

/// Returns the 400 for a request in which the name in the body differs from the name in the path.
pub(crate) fn other_name(name: &str, wanted: &str) -> ApiError {
    ApiError::bad_request(format!(
        "the name of the object ({name}) does not match the name on the URL ({wanted})"
    ))
}

/// Returns the resource version of an object in a request body, or 0 if the object has no resource version.
///
/// # Errors
/// 422 with Go's error message if the resource version is not a number.
fn given_version(info: &ResourceInfo, object: &Value) -> Result<u64, ApiError> {
    match meta(object, "resourceVersion") {
        "" => Ok(0),
        text => parse_version(text).map_err(|detail| {
            let error = errors::invalid("metadata.resourceVersion", text, detail);
            ApiError::invalid(info, meta(object, "name"), error)
        }),
    }
}
