//! Builds the requests that write `Endpoints` objects.

use serde::Serialize;
use service_client::api::{Verb, Write};
use service_client::objects::ObjectKind;
use service_client::protobuf::ContentType;
use service_client::text::{Labels, Text};

use super::{Meta, delete_body, protobuf};
use crate::cache::endpoints::EndpointsObject;
use crate::objects::subsets::{Subset, SubsetsBody};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Body<'a> {
    api_version: &'static str,
    kind: &'static str,
    metadata: Meta<'a>,
    subsets: SubsetsBody<'a>,
}

fn request(verb: Verb, namespace: &Text, name: Option<&Text>, body: Vec<u8>) -> Write {
    Write {
        verb,
        resource: ObjectKind::Endpoints,
        namespace: Some(namespace.clone()),
        name: name.cloned(),
        status: false,
        body: body.into(),
    }
}

/// Returns the request that writes these labels, annotations and addresses. It is an update of `existing`, or a create if that is `None`.
///
/// # Errors
/// If the object cannot be serialized as JSON. That does not happen with data that was decoded from JSON.
pub fn put(
    content_type: ContentType,
    namespace: &Text,
    name: &Text,
    existing: Option<&EndpointsObject>,
    labels: &Labels,
    annotations: &Labels,
    subsets: &[Subset],
) -> Result<Write, serde_json::Error> {
    let metadata = Meta {
        name,
        generate_name: None,
        namespace,
        uid: existing.map(|old| &old.uid),
        resource_version: existing.map(|old| old.version.to_string()),
        labels,
        annotations,
        owner_references: existing.map_or(&[], |old| &old.owners),
        finalizers: existing.map_or(&[], |old| &old.finalizers),
    };
    let body = if content_type == ContentType::Protobuf {
        protobuf::endpoints(&metadata, subsets)
    } else {
        let subsets = SubsetsBody { namespace, subsets };
        serde_json::to_vec(&Body { api_version: "v1", kind: "Endpoints", metadata, subsets })?
    };
    let verb = if existing.is_some() { Verb::Update } else { Verb::Create };
    Ok(request(verb, namespace, existing.map(|_| name), body))
}

/// The request that deletes the object. It fails if the object has a newer version.
///
/// # Errors
/// As for [`put`].
pub(crate) fn delete(
    namespace: &Text,
    name: &Text,
    existing: &EndpointsObject,
) -> Result<Write, serde_json::Error> {
    Ok(request(Verb::Delete, namespace, Some(name), delete_body(&existing.uid, Some(existing.version))?))
}
