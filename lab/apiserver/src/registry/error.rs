//! The error type of the code below the HTTP layer. It holds the `metav1.Status` of a rejected request.
//!
//! The messages come from `service_api::status`, and `resource_info` builds the errors that name a kind. Only `http::errors`
//! converts an error into a response.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use service_api::errors::FieldErrors;
use service_api::status;

use crate::store::{ObjectError, WriteError};

/// A rejected request. The Status is boxed to keep `Result`s small.
#[derive(Debug, thiserror::Error)]
#[error("{}", .status.message.as_deref().unwrap_or_default())]
pub struct ApiError {
    /// The Status that is sent to the client.
    pub(crate) status: Box<Status>,
    /// The texts of the `Warning` headers that were collected before the request was rejected.
    pub(crate) warnings: Vec<String>,
}

impl From<Status> for ApiError {
    fn from(status: Status) -> Self {
        Box::new(status).into()
    }
}

impl From<Box<Status>> for ApiError {
    fn from(status: Box<Status>) -> Self {
        Self { status, warnings: Vec::new() }
    }
}

impl From<ObjectError> for ApiError {
    fn from(error: ObjectError) -> Self {
        Self::internal(&error.to_string())
    }
}

impl From<WriteError<ApiError>> for ApiError {
    fn from(error: WriteError<ApiError>) -> Self {
        match error {
            WriteError::Aborted(rejection) => rejection,
            WriteError::Storage(error) => status::store_unavailable(&error.to_string()).into(),
        }
    }
}

impl ApiError {
    /// The HTTP status code.
    pub fn code(&self) -> u16 {
        self.status.code.and_then(|code| u16::try_from(code).ok()).unwrap_or(500)
    }

    /// Returns a 422 for invalid request options.
    pub(crate) fn invalid_options(kind: &str, errors: impl Into<FieldErrors>) -> Self {
        status::invalid("meta.k8s.io", kind, "", errors).into()
    }

    /// Returns a 400 for a malformed request.
    pub fn bad_request(message: impl Into<String>) -> Self {
        status::bad_request(message).into()
    }

    /// Returns a 500 for an internal error, in upstream's format.
    pub(crate) fn internal(message: &str) -> Self {
        status::internal_error(message).into()
    }
}
