//! The rules of ServiceAccount. The lab validates only its metadata.

use serde_json::Value;
use service_api::errors::FieldErrors;
use service_api::meta::Naming;

use super::meta;
use crate::registry::strategy::{Strategy, Subresource};

/// The rules of ServiceAccount.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ServiceAccount;

impl Strategy for ServiceAccount {
    fn validate_create(&self, obj: &Value) -> FieldErrors {
        meta::create_errors(obj, Naming::SUBDOMAIN)
    }

    fn validate_update(&self, new: &Value, old: &Value, _sub: Subresource) -> FieldErrors {
        meta::update_errors(new, old)
    }

    fn returns_deleted(&self) -> bool {
        true
    }
}
