//! A `Status`, reduced to the fields that classify an error.

use k8s_openapi::apimachinery::pkg::apis::meta::v1 as api;
use prost::Message;

use super::values::to_string_lossy;

#[derive(Message)]
pub(crate) struct Status {
    #[prost(bytes = "vec", tag = 3)]
    message: Vec<u8>,
    #[prost(string, tag = 4)]
    reason: String,
    #[prost(message, required, tag = 5)]
    details: StatusDetails,
    #[prost(int32, tag = 6)]
    code: i32,
}

#[derive(Message)]
struct StatusDetails {
    #[prost(message, repeated, tag = 4)]
    causes: Vec<StatusCause>,
    #[prost(int32, tag = 5)]
    retry_after_seconds: i32,
}

#[derive(Message)]
struct StatusCause {
    #[prost(string, tag = 1)]
    reason: String,
}

impl From<Status> for api::Status {
    fn from(status: Status) -> Self {
        let cause =
            |cause: StatusCause| api::StatusCause { reason: Some(cause.reason), ..Default::default() };
        let details = api::StatusDetails {
            causes: Some(status.details.causes.into_iter().map(cause).collect()),
            retry_after_seconds: Some(status.details.retry_after_seconds).filter(|seconds| *seconds > 0),
            ..Default::default()
        };
        Self {
            code: Some(status.code),
            message: Some(to_string_lossy(status.message)),
            reason: Some(status.reason),
            details: Some(details),
            ..Self::default()
        }
    }
}
