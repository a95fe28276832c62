//! Error responses.

use axum::{
    Json,
    response::{IntoResponse as _, Response},
};
use http::StatusCode;
use serde_json::json;

/// The reason why a request is rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    /// The status code of the response.
    pub status: StatusCode,
    /// The error message.
    pub message: String,
}

/// Returns a response with this status, and the reason as JSON.
pub(crate) fn reject(status: StatusCode, message: &str) -> Response {
    (status, Json(json!({"error": message}))).into_response()
}
