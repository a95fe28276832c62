//! The protobuf messages of `meta.v1`.

use std::collections::BTreeMap;

use k8s_openapi::{apimachinery::pkg::apis::meta::v1 as api, jiff::Timestamp};
use prost::Message;
use serde::{Deserialize, Deserializer};

use crate::{
    objects::{IdentityWire, MetaWire, OwnerWire, Pairs},
    protobuf::non_zero,
};

/// A timestamp. An empty message corresponds to `null` in JSON.
#[derive(Message)]
pub struct Time {
    #[prost(int64, optional, tag = 1)]
    seconds: Option<i64>,
}

impl Time {
    /// An invalid time counts as absent.
    pub(super) fn from_json<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Option::<String>::deserialize(deserializer)?;
        Ok(Self { seconds: text.and_then(|text| text.parse().ok()).map(Timestamp::as_second) })
    }

    pub(super) const fn unix_seconds(&self) -> Option<i64> {
        self.seconds
    }

    fn timestamp(self) -> Option<Timestamp> {
        Timestamp::from_second(self.seconds?).ok()
    }

    pub(super) fn rfc3339(self) -> Option<String> {
        Some(self.timestamp()?.to_string())
    }
}

/// An entry of a string map. The value is bytes because annotations need not be UTF-8.
#[derive(Message)]
pub struct Entry {
    #[prost(string, tag = 1)]
    pub key: String,
    #[prost(bytes = "vec", tag = 2)]
    pub value: Vec<u8>,
}

impl Entry {
    fn pair(self) -> (String, String) {
        (self.key, to_string_lossy(self.value))
    }
}

/// Replaces each byte that is not valid UTF-8 with U+FFFD, as Go's JSON encoder does.
fn to_string_lossy(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).unwrap_or_else(|error| {
        let chunks = error.as_bytes().utf8_chunks();
        chunks
            .flat_map(|chunk| {
                chunk.valid().chars().chain(chunk.invalid().iter().map(|_| char::REPLACEMENT_CHARACTER))
            })
            .collect()
    })
}

pub(super) fn pairs(entries: Vec<Entry>) -> Pairs {
    let mut pairs: Vec<_> = entries.into_iter().map(Entry::pair).collect();
    pairs.sort();
    Pairs(pairs)
}

pub(super) fn map(entries: Vec<Entry>) -> Option<BTreeMap<String, String>> {
    non_zero(entries.into_iter().map(Entry::pair).collect())
}

#[derive(Message)]
pub struct ObjectMeta {
    #[prost(string, tag = 1)]
    pub name: String,
    #[prost(string, tag = 2)]
    pub generate_name: String,
    #[prost(string, tag = 3)]
    pub namespace: String,
    #[prost(string, tag = 5)]
    pub uid: String,
    #[prost(string, tag = 6)]
    pub resource_version: String,
    #[prost(int64, tag = 7)]
    pub generation: i64,
    #[prost(message, optional, tag = 8)]
    pub creation_timestamp: Option<Time>,
    #[prost(message, optional, tag = 9)]
    pub deletion_timestamp: Option<Time>,
    #[prost(message, repeated, tag = 11)]
    pub labels: Vec<Entry>,
    #[prost(message, repeated, tag = 12)]
    pub annotations: Vec<Entry>,
    #[prost(message, repeated, tag = 13)]
    pub owner_references: Vec<OwnerWire>,
    #[prost(string, repeated, tag = 14)]
    pub finalizers: Vec<String>,
}

impl From<ObjectMeta> for MetaWire {
    fn from(meta: ObjectMeta) -> Self {
        Self {
            name: meta.name,
            generate_name: non_zero(meta.generate_name),
            namespace: meta.namespace,
            uid: meta.uid,
            resource_version: meta.resource_version,
            generation: meta.generation,
            creation_timestamp: meta.creation_timestamp.and_then(Time::rfc3339),
            deletion_timestamp: meta.deletion_timestamp.and_then(Time::rfc3339),
            labels: pairs(meta.labels),
            annotations: pairs(meta.annotations),
            owner_references: meta.owner_references,
            finalizers: meta.finalizers,
        }
    }
}

/// Leaves out `generateName`, `generation` and `ownerReferences`.
impl From<ObjectMeta> for api::ObjectMeta {
    fn from(meta: ObjectMeta) -> Self {
        Self {
            name: non_zero(meta.name),
            namespace: non_zero(meta.namespace),
            uid: non_zero(meta.uid),
            resource_version: non_zero(meta.resource_version),
            creation_timestamp: meta.creation_timestamp.and_then(Time::timestamp).map(api::Time),
            deletion_timestamp: meta.deletion_timestamp.and_then(Time::timestamp).map(api::Time),
            labels: map(meta.labels),
            annotations: map(meta.annotations),
            finalizers: non_zero(meta.finalizers),
            ..Self::default()
        }
    }
}

#[derive(Message)]
pub(crate) struct PartialObjectMetadata {
    #[prost(message, required, tag = 1)]
    metadata: ObjectMeta,
}

impl From<PartialObjectMetadata> for MetaWire {
    fn from(object: PartialObjectMetadata) -> Self {
        object.metadata.into()
    }
}

/// An object of any kind, reduced to the metadata that identifies it.
#[derive(Message)]
pub(crate) struct Identified {
    #[prost(message, required, tag = 1)]
    pub(crate) metadata: Identity,
}

#[derive(Message)]
pub(crate) struct Identity {
    #[prost(string, tag = 1)]
    pub(crate) name: String,
    #[prost(string, tag = 3)]
    pub(crate) namespace: String,
    #[prost(string, tag = 5)]
    pub(crate) uid: String,
    #[prost(string, tag = 6)]
    pub(crate) resource_version: String,
    #[prost(int64, tag = 7)]
    pub(crate) generation: i64,
}

impl Identified {
    /// Returns the identity fields that can be decoded before the first malformed part of `raw`.
    pub(crate) fn salvage(raw: &[u8]) -> IdentityWire {
        let mut object = Self::default();
        // A failed merge keeps the fields that it has read.
        let _ = object.merge(raw);
        let Identity { name, namespace, uid, resource_version, .. } = object.metadata;
        IdentityWire { name, namespace, uid, resource_version }
    }
}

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
