//! Types that are decoded directly from API responses. Each type has only the fields that the controllers read.
//!
//! A pod is about 5 KB of JSON, and only a twentieth of that is needed to build an endpoint. The parser skips everything else without
//! allocating. The `…Wire` types exist only while one watch event is processed; the caches convert them to smaller types.

pub mod kind;
mod kubelet;
mod lease;
pub(crate) mod lenient;
pub mod messages;
pub mod partial;
mod pod;
mod salvage;
mod service;
mod slice;
pub mod stored;
pub mod typed;
mod watched_pod;

use std::fmt;

use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::protobuf::{Decoder, decode};

pub use self::kind::ObjectKind;
pub use self::lease::{NodeLease, NodeLeaseSpec};
pub use self::lenient::{Lenient, Read, Watched};
pub use self::messages::PodDetails;
pub use self::pod::{
    AllocatableWire, ConditionWire, ContainerPortWire, ContainerWire, IpWire, NodeStatusWire, NodeWire,
    PodSpecWire, PodStatusWire, PodWire,
};
pub use self::service::{
    IntOrText, IpAddressSpecWire, IpAddressWire, ParentWire, ServicePortWire, ServiceSpecWire, ServiceWire,
};
pub use self::slice::{
    AddressWire, EndpointConditionsWire, EndpointWire, EndpointsWire, HintsWire, NamedWire, PortWire,
    RefWire, SliceWire, SubsetWire,
};
pub use self::stored::Stored;
pub use self::watched_pod::WatchedPod;

/// Key-value pairs, sorted by key. Labels and annotations are decoded into this type.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pairs(pub Vec<(String, String)>);

impl<'de> Deserialize<'de> for Pairs {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct PairsVisitor;
        impl<'de> Visitor<'de> for PairsVisitor {
            type Value = Pairs;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a map of strings")
            }
            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Pairs, A::Error> {
                let mut pairs = Vec::with_capacity(map.size_hint().unwrap_or(8));
                while let Some((key, value)) = map.next_entry::<String, Option<String>>()? {
                    pairs.push((key, value.unwrap_or_default()));
                }
                pairs.sort();
                Ok(Pairs(pairs))
            }
            fn visit_unit<E>(self) -> Result<Pairs, E> {
                Ok(Pairs::default())
            }
        }
        deserializer.deserialize_any(PairsVisitor)
    }
}

/// Deserializes a list that the API may omit or set to `null`.
pub fn list<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Vec<T>, D::Error> {
    Ok(Option::<Vec<T>>::deserialize(deserializer)?.unwrap_or_default())
}

/// An owner reference.
#[derive(Clone, Debug, Deserialize, prost::Message, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
#[prost(skip_debug)]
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

/// The object metadata that the controllers need.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MetaWire {
    /// Name of the object.
    pub name: String,
    /// Prefix the name was generated from.
    pub generate_name: Option<String>,
    /// Namespace, empty for cluster-scoped kinds.
    pub namespace: String,
    /// Uid of the object.
    pub uid: String,
    /// Version of the object; a decimal number.
    pub resource_version: String,
    /// Counts the changes of the desired state.
    pub generation: i64,
    /// The creation time, in RFC 3339 format.
    pub creation_timestamp: Option<String>,
    /// The time of the requested deletion, in RFC 3339 format.
    pub deletion_timestamp: Option<String>,
    /// Labels by key.
    pub labels: Pairs,
    /// Annotations by key.
    pub annotations: Pairs,
    /// Owners.
    #[serde(deserialize_with = "list")]
    pub owner_references: Vec<OwnerWire>,
    /// Finalizers.
    #[serde(deserialize_with = "list")]
    pub finalizers: Vec<String>,
}

/// A value whose content is ignored, because only its presence matters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IgnoredValue;

impl<'de> Deserialize<'de> for IgnoredValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        IgnoredAny::deserialize(deserializer).map(|_| Self)
    }
}

/// A pod's metadata: no annotations, no owners, no managed fields.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PodMetaWire {
    /// Name of the pod.
    pub name: String,
    /// Namespace of the pod.
    pub namespace: String,
    /// Uid of the pod.
    pub uid: String,
    /// Version of the object.
    pub resource_version: String,
    /// Present when the pod is being deleted.
    pub deletion_timestamp: Option<IgnoredValue>,
    /// Labels by key.
    pub labels: Pairs,
}

/// Identifies an object and its version.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct IdentityWire {
    /// Name.
    pub name: String,
    /// Namespace.
    pub namespace: String,
    /// Uid.
    pub uid: String,
    /// Version of the object.
    pub resource_version: String,
}

impl From<IdentityWire> for MetaWire {
    fn from(identity: IdentityWire) -> Self {
        let IdentityWire { name, namespace, uid, resource_version } = identity;
        Self { name, namespace, uid, resource_version, ..Self::default() }
    }
}

/// Implements [`Watched`]. Each entry is `type: kind by protobuf decoder`.
macro_rules! watched {
    ($($wire:ty: $kind:ident by $decoder:expr);* $(;)?) => {
        $(impl Watched for $wire {
            const KIND: ObjectKind = ObjectKind::$kind;
            const PROTOBUF: Option<Decoder<Self>> = Some($decoder);

            fn version(&self) -> &str {
                &self.metadata.resource_version
            }

            fn identity(&self) -> IdentityWire {
                let meta = &self.metadata;
                IdentityWire {
                    name: meta.name.clone(),
                    namespace: meta.namespace.clone(),
                    uid: meta.uid.clone(),
                    resource_version: meta.resource_version.clone(),
                }
            }
        })*
    };
}

watched! {
    NodeWire: Nodes by decode::<messages::Node, _>;
    ServiceWire: Services by decode::<messages::Service, _>;
    PodWire: Pods by |raw| messages::pod(raw, None).map(|(pod, _)| pod);
    SliceWire: Slices by decode::<messages::EndpointSlice, _>;
    EndpointsWire: Endpoints by decode::<messages::Endpoints, _>;
    IpAddressWire: Addresses by decode::<messages::IpAddress, _>;
}
