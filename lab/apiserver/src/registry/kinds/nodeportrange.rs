//! NodePortRange objects, which define the available node ports and how they are allocated.
//!
//! The allocator starts to use a range when its object is stored, and stops when the object is deleted.

use serde_json::Value;
use service_api::crds::nodeportrange;
use service_api::errors::FieldErrors;

use super::{own, typed};
use crate::registry::strategy::{Strategy, Subresource};

/// The rules of NodePortRange.
#[derive(Clone, Copy, Debug, Default)]
pub struct NodePortRange;

impl Strategy for NodePortRange {
    fn default(&self, obj: &mut Value) {
        typed::edit(obj, nodeportrange::default);
    }

    fn prepare_create(&self, obj: &mut Value) {
        typed::edit(obj, nodeportrange::prepare_create);
    }

    fn validate_create(&self, obj: &Value) -> FieldErrors {
        own::validate_as(obj, nodeportrange::validate_create)
    }

    fn prepare_update(&self, new: &mut Value, old: &Value, sub: Subresource) {
        if sub == Subresource::Status {
            typed::edit_update(new, old, nodeportrange::prepare_status_update);
        } else {
            typed::edit_update(new, old, nodeportrange::prepare_update);
        }
    }

    fn validate_update(&self, new: &Value, old: &Value, sub: Subresource) -> FieldErrors {
        match sub {
            Subresource::Status => own::validate_update_as(new, old, nodeportrange::validate_status_update),
            _ => own::validate_update_as(new, old, nodeportrange::validate_update),
        }
    }
}
