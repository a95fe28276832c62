//! Types that are decoded directly from API responses. Each type has only the fields that are read.
//!
//! A pod is about 5 KB of JSON, and only a twentieth of that is needed to build an endpoint. The parser skips everything else without
//! allocating. The `…Wire` types exist only while one watch event is processed; the caches convert them to smaller types.
//!
//! One struct serves both encodings. Its protobuf tags are the field numbers in Kubernetes' `generated.proto` files. Kubernetes omits
//! zero values from JSON but includes them in protobuf, so a field is an `Option` only if it is a pointer in Go or is never zero.

mod containers;
pub mod kind;
mod lease;
pub(crate) mod lenient;
pub mod metadata;
mod node;
pub mod partial;
mod pod;
mod pod_details;
mod salvage;
mod service;
mod slice;
pub(crate) mod status;
pub mod stored;
mod typed;
mod values;

pub use self::kind::ObjectKind;
pub use self::lease::{NodeLease, NodeLeaseSpec};
pub use self::lenient::{Lenient, Read, Watched};
pub use self::metadata::{ConditionWire, IdentityWire, MetaWire, OwnerWire};
pub use self::node::{NodeAddressWire, NodeSpecWire, NodeStatusWire, NodeWire, ResourceWire, TaintWire};
pub use self::pod::{
    ContainerPortWire, ContainerWire, IpWire, PodMetaWire, PodSpecWire, PodStatusWire, PodWire,
};
pub use self::pod_details::PodDetails;
pub use self::service::{
    AffinityWire, ClientIpWire, IntOrText, IpAddressSpecWire, IpAddressWire, ParentWire, ServicePortWire,
    ServiceSpecWire, ServiceWire, TargetPortWire,
};
pub use self::slice::{
    AddressWire, EndpointConditionsWire, EndpointWire, EndpointsWire, HintsWire, NamedWire, PortWire,
    RefWire, SliceWire, SubsetPortWire, SubsetWire,
};
pub use self::stored::Stored;
pub use self::values::{Pair, Pairs, Time, list, nullable};

/// Implements [`Watched`] for `…Wire` types. Each entry is `type: kind`, optionally followed by `then method`. That method runs after
/// protobuf is decoded, and removes what JSON would have omitted.
#[macro_export]
macro_rules! watched_wire {
    ($($wire:ty: $kind:ident $(then $finish:ident)?),* $(,)?) => {
        $(impl $crate::objects::Watched for $wire {
            const KIND: $crate::objects::ObjectKind = $crate::objects::ObjectKind::$kind;
            const PROTOBUF: Option<$crate::protobuf::Decoder<Self>> =
                Some(|raw| $crate::protobuf::decode(raw)$(.map(Self::$finish))?);

            fn version(&self) -> &str {
                &self.metadata.resource_version
            }

            fn identity(&self) -> $crate::objects::IdentityWire {
                let meta = &self.metadata;
                $crate::objects::IdentityWire {
                    name: meta.name.clone(),
                    namespace: meta.namespace.clone(),
                    uid: meta.uid.clone(),
                    resource_version: meta.resource_version.clone(),
                }
            }
        })*
    };
}

watched_wire! {
    NodeWire: Nodes then keep_only_cpu,
    ServiceWire: Services,
    PodWire: Pods,
    SliceWire: Slices then omit_empty_references,
    EndpointsWire: Endpoints then omit_empty_references,
    IpAddressWire: Addresses,
}
