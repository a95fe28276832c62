//! The parts that all kinds share: metadata and conditions.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1 as api;
use prost::Message;
use serde::Deserialize;

use super::values::{Pairs, Time, list, nullable};
use crate::protobuf::non_zero;

/// A Unix timestamp in seconds.
pub type Seconds = i64;

/// Formats a timestamp as RFC 3339. A timestamp that is out of range becomes the Unix epoch.
#[must_use]
pub fn rfc3339(time: Seconds) -> String {
    Timestamp::from_second(time).unwrap_or(Timestamp::UNIX_EPOCH).to_string()
}

/// The value of an object's label.
#[must_use]
pub fn label<'a>(meta: &'a MetaWire, key: &str) -> Option<&'a str> {
    meta.labels.get(key)
}

/// The object metadata that the caches need.
#[derive(Clone, Deserialize, Message, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct MetaWire {
    /// Name of the object.
    #[serde(deserialize_with = "nullable")]
    #[prost(string, tag = 1)]
    pub name: String,
    /// Namespace, empty for cluster-scoped kinds.
    #[serde(deserialize_with = "nullable")]
    #[prost(string, tag = 3)]
    pub namespace: String,
    /// Uid of the object.
    #[serde(deserialize_with = "nullable")]
    #[prost(string, tag = 5)]
    pub uid: String,
    /// Version of the object; a decimal number.
    #[serde(deserialize_with = "nullable")]
    #[prost(string, tag = 6)]
    pub resource_version: String,
    /// Prefix the name was generated from, or empty.
    #[serde(deserialize_with = "nullable")]
    #[prost(string, tag = 2)]
    pub generate_name: String,
    /// Counts the changes of the desired state.
    #[serde(deserialize_with = "nullable")]
    #[prost(int64, tag = 7)]
    pub generation: i64,
    /// The creation time.
    #[prost(message, required, tag = 8)]
    pub creation_timestamp: Time,
    /// Present if the object is being deleted.
    #[prost(message, optional, tag = 9)]
    pub deletion_timestamp: Option<Time>,
    /// Labels by key.
    #[prost(message, repeated, tag = 11)]
    pub labels: Pairs,
    /// Annotations by key.
    #[prost(message, repeated, tag = 12)]
    pub annotations: Pairs,
    /// Owners.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 13)]
    pub owner_references: Vec<OwnerWire>,
    /// Finalizers.
    #[serde(deserialize_with = "list")]
    #[prost(string, repeated, tag = 14)]
    pub finalizers: Vec<String>,
}

/// Leaves out `generateName`, `generation` and `ownerReferences`.
impl From<MetaWire> for api::ObjectMeta {
    fn from(meta: MetaWire) -> Self {
        // An object is being deleted even if the time of its deletion is out of range.
        let deletion = meta.deletion_timestamp.map(|time| time.timestamp().unwrap_or(Timestamp::MAX));
        Self {
            name: non_zero(meta.name),
            namespace: non_zero(meta.namespace),
            uid: non_zero(meta.uid),
            resource_version: non_zero(meta.resource_version),
            creation_timestamp: meta.creation_timestamp.timestamp().map(api::Time),
            deletion_timestamp: deletion.map(api::Time),
            labels: non_zero(meta.labels.into_map()),
            annotations: non_zero(meta.annotations.into_map()),
            finalizers: non_zero(meta.finalizers),
            ..Self::default()
        }
    }
}

/// Identifies an object and its version.
#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
pub struct IdentityWire {
    /// Name of the object.
    #[prost(string, tag = 1)]
    pub name: String,
    /// Namespace, empty for cluster-scoped kinds.
    #[prost(string, tag = 3)]
    pub namespace: String,
    /// Uid of the object.
    #[prost(string, tag = 5)]
    pub uid: String,
    /// Version of the object; a decimal number.
    #[prost(string, tag = 6)]
    pub resource_version: String,
}

impl IdentityWire {
    /// Returns the identity that can be decoded before the first malformed part of the protobuf object `raw`.
    pub(crate) fn salvage(raw: &[u8]) -> Self {
        let mut object = MetadataOnly::<Self>::default();
        // A failed merge keeps the fields that it has read.
        let _ = object.merge(raw);
        object.metadata
    }
}

/// A protobuf object of any kind, reduced to its metadata.
#[derive(Message)]
#[prost(skip_debug)]
pub(crate) struct MetadataOnly<M: Message + Default> {
    #[prost(message, required, tag = 1)]
    pub(crate) metadata: M,
}

/// An owner reference.
#[derive(Clone, Deserialize, Message, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct OwnerWire {
    /// Group and version of the owner.
    #[prost(string, tag = 5)]
    pub api_version: String,
    /// Kind of the owner.
    #[prost(string, tag = 1)]
    pub kind: String,
    /// Name of the owner.
    #[prost(string, tag = 3)]
    pub name: String,
    /// Uid of the owner.
    #[prost(string, tag = 4)]
    pub uid: String,
    /// Whether the owner is the managing controller.
    #[prost(bool, optional, tag = 6)]
    pub controller: Option<bool>,
    /// Whether the owner's deletion waits for this object.
    #[prost(bool, optional, tag = 7)]
    pub block_owner_deletion: Option<bool>,
}

/// A condition of a pod, a Node or a Service.
#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
pub struct ConditionWire {
    /// Its type, such as `Ready`.
    #[prost(string, tag = 1)]
    pub r#type: String,
    /// `True`, `False` or `Unknown`.
    #[prost(string, tag = 2)]
    pub status: String,
    /// When the status last changed.
    #[prost(message, required, tag = 4)]
    pub last_transition_time: Time,
    /// Why it has this status, in one word.
    #[serde(deserialize_with = "nullable")]
    #[prost(string, tag = 5)]
    pub reason: String,
}
