//! Builds the bodies and preconditions of write requests, with one module for each kind.
//!
//! These modules only encode a write. The planners decide its content.

pub mod endpoints;
pub(crate) mod order;
mod protobuf;
pub mod slices;

use serde::Serialize;
use service_client::text::{Labels, Text, Uid};

use crate::objects::Owner;

/// The metadata of a written object. With a UID and a resource version, the write succeeds only if the object has not changed since it was
/// read.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Meta<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    generate_name: Option<&'a str>,
    namespace: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    resource_version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    uid: Option<&'a Uid>,
    labels: &'a Labels,
    #[serde(skip_serializing_if = "Labels::is_empty")]
    annotations: &'a Labels,
    #[serde(skip_serializing_if = "<[Owner]>::is_empty")]
    owner_references: &'a [Owner],
    #[serde(skip_serializing_if = "<[Text]>::is_empty")]
    finalizers: &'a [Text],
}

/// The body of a delete request, with the precondition that the object has this UID, and this version if one is given.
fn delete_body(uid: &Uid, version: Option<u64>) -> Result<Vec<u8>, serde_json::Error> {
    let mut body =
        serde_json::json!({"apiVersion": "v1", "kind": "DeleteOptions", "preconditions": {"uid": uid}});
    if let Some(version) = version {
        body["preconditions"]["resourceVersion"] = version.to_string().into();
    }
    serde_json::to_vec(&body)
}
