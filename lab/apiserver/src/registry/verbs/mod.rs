//! Create, read, update, patch and delete for every kind, with the steps in upstream's order.
//!
//! Each verb writes in one store transaction, so a rejected request leaves nothing behind. Some checks run before the transaction. The
//! transaction then confirms that the object has not changed since those checks. A dry run takes the same steps, and its transaction is
//! discarded.

mod binding;
mod change;
mod create;
mod delete;
mod evict;
mod list;
mod namespace;
mod owners;

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use serde_json::Value;

use crate::store::Stored;

use super::error::ApiError;
use super::object;
use super::options::WriteOptions;
use super::resource_info::ResourceInfo;
use super::strategy::Context;
use super::{Registry, Store, Target, Tx};

pub(crate) use binding::bind;
pub(crate) use change::{Computed, Rules, change, change_optimistically, match_target, other_name};
pub(crate) use create::{create, match_namespace};
pub(crate) use delete::{FOREGROUND, ORPHAN};
pub(crate) use delete::{delete, delete_collection};
pub(crate) use evict::evict;
pub(crate) use list::{ListAt, Page, PageRequest, check_token, list};

/// The registry and the store of one lab. Several servers can share it.
pub struct Api {
    /// The kinds.
    pub registry: Registry,
    /// The objects.
    pub store: Store,
}

/// The response body of a verb.
#[derive(Debug)]
pub(crate) enum ResponseBody {
    /// A stored version.
    Stored(Arc<Stored>),
    /// An object that is not stored in this form, such as the result of a dry run or the last state of a deleted object.
    Value(Value),
    /// A Status of success.
    Status(Box<Status>),
}

/// The status code of a successful request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SuccessCode {
    /// 200: the request is complete.
    Ok,
    /// 201: an object was created.
    Created,
    /// 202: a deletion with `orphanDependents=false` has started, and the object still exists.
    Accepted,
}

/// The result of a successful write.
#[derive(Debug)]
pub(crate) struct WriteOutcome {
    /// The response body.
    pub(crate) response: ResponseBody,
    /// The status code.
    pub(crate) code: SuccessCode,
    /// Texts for `Warning` headers.
    pub(crate) warnings: Vec<String>,
}

impl WriteOutcome {
    fn of(response: ResponseBody, warnings: Vec<String>) -> Self {
        Self { response, code: SuccessCode::Ok, warnings }
    }

    fn created(response: ResponseBody, warnings: Vec<String>) -> Self {
        Self { response, code: SuccessCode::Created, warnings }
    }
}

/// Prepends `warnings` to the warnings of a successful or failed request.
///
/// # Errors
/// The error of `result`.
pub(crate) fn warned(
    result: Result<WriteOutcome, ApiError>,
    mut warnings: Vec<String>,
) -> Result<WriteOutcome, ApiError> {
    match result {
        Ok(mut outcome) => {
            outcome.warnings.splice(0..0, warnings);
            Ok(outcome)
        }
        Err(mut error) => {
            warnings.append(&mut error.warnings);
            Err(ApiError { warnings, ..error })
        }
    }
}

impl Api {
    /// The kind that is addressed.
    pub(crate) fn info(&self, target: &Target) -> &ResourceInfo {
        self.registry.info(target.id)
    }

    /// Reads one object.
    ///
    /// # Errors
    /// 404 if the object does not exist.
    pub(crate) fn get(&self, target: &Target) -> Result<ResponseBody, ApiError> {
        let found = self.store.read(|view| view.get(target.id, &target.namespace, &target.name).cloned());
        let info = self.info(target);
        let stored = found.ok_or_else(|| ApiError::not_found(info, &target.name))?;
        if !info.strategy.decorates() {
            return Ok(ResponseBody::Stored(stored));
        }
        let mut value = object::parse(&stored.body);
        Ok(if info.strategy.on_read(&mut value) {
            ResponseBody::Value(value)
        } else {
            ResponseBody::Stored(stored)
        })
    }

    /// Runs `work` in a transaction. If `dry_run` is set, the transaction is discarded.
    fn transact<T>(
        &self,
        dry_run: bool,
        work: impl FnOnce(&mut Tx<'_>) -> Result<T, ApiError>,
    ) -> Result<T, ApiError> {
        Ok(if dry_run { self.store.dry_run(work) } else { self.store.write(work) }?)
    }

    fn context(&self, now: Timestamp, options: &WriteOptions) -> Context<'_> {
        Context { registry: &self.registry, now, dry_run: options.dry_run }
    }
}
