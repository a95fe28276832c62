//! A lab API server without a listening port, for the tests of this crate.

use std::sync::Arc;

use service_lab_apiserver::server::{LabConfig, Portless};

use crate::registry::verbs::Api;

/// Returns the API of a lab that has the cluster's default objects and allocates cluster IPs from 10.96.0.0/12.
pub(crate) fn api() -> Arc<Api> {
    Portless::open(&LabConfig::local()).unwrap().api()
}
