//! Deletes objects: immediately, after a grace period, or after their finalizers are removed and their dependents are gone.

use std::collections::HashSet;
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use service_api::status;

use crate::registry::error::ApiError;
use crate::registry::object::{self, is_deleting, meta, meta_list, meta_number, set_meta};
use crate::registry::options::{DeleteOptions, Preconditions, Propagation};
use crate::registry::resource_info::ResourceInfo;
use crate::registry::strategy::Context;
use crate::registry::{Target, Tx};
use crate::store::Stored;

use super::namespace::admit_delete;
use super::{Api, ResponseBody, SuccessCode, WriteOutcome};

/// The finalizer that keeps an owner until its dependents are orphaned.
pub(crate) const ORPHAN: &str = "orphan";
/// The finalizer that keeps an owner until its dependents are deleted.
pub(crate) const FOREGROUND: &str = "foregroundDeletion";

/// Deletes one object.
///
/// # Errors
/// 404 if it does not exist, 409 if a precondition fails, and 403 if it may not be deleted.
pub(crate) fn delete(
    api: &Api,
    target: &Target,
    options: &DeleteOptions,
    now: Timestamp,
) -> Result<WriteOutcome, ApiError> {
    let info = api.info(target);
    admit_delete(info, &target.name)?;
    api.transact(options.dry_run, |tx| {
        let found = tx.get(target.id, &target.namespace, &target.name).cloned();
        let stored = found.ok_or_else(|| ApiError::not_found(info, &target.name))?;
        let context = Context { registry: &api.registry, now, dry_run: options.dry_run };
        let (response, still_exists) = Deletion { info, options, context }.run(&stored, tx)?;
        let code = if still_exists && options.waits { SuccessCode::Accepted } else { SuccessCode::Ok };
        Ok(WriteOutcome { response, code, warnings: Vec::new() })
    })
}

/// Deletes the listed objects one by one, and skips objects that no longer exist.
///
/// # Errors
/// The error of the first object that cannot be deleted. The objects before it stay deleted.
pub(crate) fn delete_collection(
    api: &Api,
    target: &Target,
    objects: &[Arc<Stored>],
    options: &DeleteOptions,
    now: Timestamp,
) -> Result<(), ApiError> {
    for object in objects {
        let object_target = Target::object(target.id, &object.namespace, &object.name);
        match delete(api, &object_target, options, now) {
            Err(error) if error.code() != 404 => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

struct Deletion<'a> {
    info: &'a ResourceInfo,
    options: &'a DeleteOptions,
    context: Context<'a>,
}

impl Deletion<'_> {
    /// Returns the response, and whether the object still exists.
    fn run(&self, stored: &Arc<Stored>, tx: &mut Tx<'_>) -> Result<(ResponseBody, bool), ApiError> {
        let strategy = &*self.info.strategy;
        let mut old = object::parse(&stored.body);
        strategy.on_read(&mut old);
        self.check_preconditions(&self.options.preconditions, &old)?;
        if let Some(rejection) = strategy.reject_delete(&old) {
            return Err(rejection);
        }
        if strategy.holds_deletion(&old) {
            return Ok((self.mark_terminating(stored, old, tx)?, true));
        }
        let mut new = old.clone();
        let grace_period = match self.grace(&mut new, &old) {
            Grace::AlreadyPending => {
                return Ok((self.deleted_response(ResponseBody::Stored(Arc::clone(stored)), &old), true));
            }
            Grace::Seconds(seconds) => Some(seconds),
            Grace::Unsupported => None,
        };
        self.set_gc_finalizers(&mut new);
        let has_finalizers = !meta_list(&new, "finalizers").is_empty();
        if has_finalizers && grace_period.is_none() {
            mark_for_deletion(&mut new, self.context.now);
        }
        if has_finalizers || grace_period.is_some_and(|seconds| seconds > 0) {
            return Ok((self.store(stored, new, &old, tx)?, true));
        }
        strategy.after_delete(&old, tx, &self.context)?;
        // With a grace period of zero, upstream marks the object and then deletes it, so watches see the deletion timestamp.
        let last = if grace_period.is_some() { new } else { old.clone() };
        if self.options.dry_run {
            return Ok((self.deleted_response(ResponseBody::Value(last.clone()), &last), false));
        }
        let uid = meta(&last, "uid").to_owned();
        let removed = tx.delete(stored.resource, &stored.namespace, &stored.name, last)?;
        strategy.restore(&old, tx, &self.context)?;
        Ok((self.object_or_status(ResponseBody::Stored(removed), &stored.name, &uid), false))
    }

    fn check_preconditions(&self, wanted: &Preconditions, old: &Value) -> Result<(), ApiError> {
        let name = meta(old, "name");
        let found = meta(old, "uid");
        if let Some(uid) = wanted.uid.as_deref().filter(|uid| *uid != found) {
            let detail = format!(
                "the UID in the precondition ({uid}) does not match the UID in record ({found}). The object might \
                 have been deleted and then recreated"
            );
            return Err(ApiError::precondition(self.info, name, &detail));
        }
        let found = meta(old, "resourceVersion");
        if let Some(version) = wanted.resource_version.as_deref().filter(|version| *version != found) {
            let detail = format!(
                "the ResourceVersion in the precondition ({version}) does not match the ResourceVersion in record \
                 ({found}). The object might have been modified"
            );
            return Err(ApiError::precondition(self.info, name, &detail));
        }
        Ok(())
    }

    /// Marks an object for deletion. This is for objects with kind-specific finalizers, such as a namespace's `spec.finalizers`. Removing
    /// those finalizers completes the deletion.
    fn mark_terminating(
        &self,
        stored: &Arc<Stored>,
        old: Value,
        tx: &mut Tx<'_>,
    ) -> Result<ResponseBody, ApiError> {
        if is_deleting(&old) {
            return Ok(ResponseBody::Stored(Arc::clone(stored)));
        }
        let mut new = old;
        set_meta(&mut new, "deletionTimestamp", Some(json!(object::time_text(self.context.now))));
        self.info.strategy.mark_deleted(&mut new);
        self.set_gc_finalizers(&mut new);
        if self.options.dry_run {
            return Ok(ResponseBody::Value(new));
        }
        Ok(ResponseBody::Stored(tx.put(stored.resource, new)?))
    }

    /// Determines the grace period and sets the deletion fields, if the kind supports graceful deletion.
    fn grace(&self, new: &mut Value, old: &Value) -> Grace {
        let requested = self.options.grace_seconds.map(|seconds| if seconds < 0 { 1 } else { seconds });
        if is_deleting(old) {
            let Some(pending) = meta_number(old, "deletionGracePeriodSeconds") else {
                return Grace::Unsupported;
            };
            if self.info.strategy.grace_seconds(old, requested).is_none() {
                return Grace::Unsupported;
            }
            let Some(seconds) = requested.filter(|seconds| *seconds < pending) else {
                return Grace::AlreadyPending;
            };
            if let Some(until) = object::parse_time(meta(old, "deletionTimestamp")) {
                let sooner = until.saturating_add(SignedDuration::from_secs(seconds - pending));
                let until = sooner.unwrap_or(until);
                set_meta(new, "deletionTimestamp", Some(json!(object::time_text(until))));
            }
            set_meta(new, "deletionGracePeriodSeconds", Some(json!(seconds)));
            return Grace::Seconds(seconds);
        }
        let Some(seconds) = self.info.strategy.grace_seconds(old, requested) else {
            return Grace::Unsupported;
        };
        let seconds = if seconds < 0 { 1 } else { seconds };
        let until = self.context.now.saturating_add(SignedDuration::from_secs(seconds));
        let until = until.unwrap_or(self.context.now);
        set_meta(new, "deletionTimestamp", Some(json!(object::time_text(until))));
        set_meta(new, "deletionGracePeriodSeconds", Some(json!(seconds)));
        bump_generation(new);
        Grace::Seconds(seconds)
    }

    /// Adds or removes the garbage collector's finalizers according to the propagation policy.
    fn set_gc_finalizers(&self, new: &mut Value) {
        let Some(propagation) = self.options.propagation else { return };
        let before: Vec<String> = meta_list(new, "finalizers").into_iter().map(str::to_owned).collect();
        let mut after: Vec<String> =
            before.iter().filter(|f| *f != ORPHAN && *f != FOREGROUND).cloned().collect();
        match propagation {
            Propagation::Orphan => after.push(ORPHAN.to_owned()),
            Propagation::Foreground => after.push(FOREGROUND.to_owned()),
            Propagation::Background => {}
        }
        let after_set: HashSet<&String> = after.iter().collect();
        let is_unchanged =
            before.len() == after.len() && before.iter().all(|finalizer| after_set.contains(finalizer));
        if !is_unchanged {
            set_meta(new, "finalizers", (!after.is_empty()).then(|| json!(after)));
        }
    }

    /// Stores the marked object, if marking changed anything.
    fn store(
        &self,
        stored: &Arc<Stored>,
        new: Value,
        old: &Value,
        tx: &mut Tx<'_>,
    ) -> Result<ResponseBody, ApiError> {
        if new == *old {
            Ok(ResponseBody::Stored(Arc::clone(stored)))
        } else if self.options.dry_run {
            Ok(ResponseBody::Value(new))
        } else {
            Ok(ResponseBody::Stored(tx.put(stored.resource, new)?))
        }
    }

    fn deleted_response(&self, response: ResponseBody, object: &Value) -> ResponseBody {
        self.object_or_status(response, meta(object, "name"), meta(object, "uid"))
    }

    fn object_or_status(&self, response: ResponseBody, name: &str, uid: &str) -> ResponseBody {
        if self.info.strategy.returns_deleted() {
            return response;
        }
        let removed = status::removed(self.info.group, self.info.resource, name, uid);
        ResponseBody::Status(Box::new(status::success(removed)))
    }
}

/// The grace period of a deletion.
enum Grace {
    /// The kind has no graceful deletion.
    Unsupported,
    /// The grace period is this many seconds.
    Seconds(i64),
    /// An earlier deletion is in progress, and this request does not shorten its grace period.
    AlreadyPending,
}

/// Marks an object for deletion, for a kind without graceful deletion.
fn mark_for_deletion(object: &mut Value, now: Timestamp) {
    if !is_deleting(object) {
        bump_generation(object);
        set_meta(object, "deletionTimestamp", Some(json!(object::time_text(now))));
    }
    set_meta(object, "deletionGracePeriodSeconds", Some(json!(0)));
}

fn bump_generation(object: &mut Value) {
    if let Some(generation) = meta_number(object, "generation").filter(|generation| *generation > 0) {
        set_meta(object, "generation", Some(json!(generation + 1)));
    }
}
