//! The cached form of an EndpointSlice.

use std::sync::Arc;

use serde::ser::SerializeStruct;
use serde::{Serialize, Serializer};
use service_api::address::Family;
use service_api::keys;
use service_client::objects::metadata::label;
use service_client::objects::{MetaWire, OwnerWire, SliceWire};
use service_client::text::{Address, Labels, Text, Uid};

use super::{Endpoint, Interners, Ports, version};

/// The `addressType` of a slice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize)]
pub enum AddressType {
    /// IPv4 addresses.
    IPv4,
    /// IPv6 addresses.
    IPv6,
    /// Domain names. Our controllers never create such slices.
    #[serde(rename = "FQDN")]
    Fqdn,
}

impl AddressType {
    /// The value in the API.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::IPv4 => "IPv4",
            Self::IPv6 => "IPv6",
            Self::Fqdn => "FQDN",
        }
    }

    /// The IP family, unless the addresses are domain names.
    pub(crate) const fn family(self) -> Option<Family> {
        match self {
            Self::IPv4 => Some(Family::V4),
            Self::IPv6 => Some(Family::V6),
            Self::Fqdn => None,
        }
    }

    /// Whether `address` belongs to this family.
    #[must_use]
    pub fn holds(self, address: &Address) -> bool {
        address.is_ipv6() == Some(self == Self::IPv6)
    }
}

impl From<Family> for AddressType {
    fn from(family: Family) -> Self {
        match family {
            Family::V4 => Self::IPv4,
            Family::V6 => Self::IPv6,
        }
    }
}

/// The controller that manages a slice, according to the label `endpointslice.kubernetes.io/managed-by`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SliceManager {
    /// The EndpointSlice controller.
    Slices,
    /// The mirroring controller.
    Mirrors,
}

/// An EndpointSlice that one of our controllers manages.
#[derive(Clone, Debug, PartialEq)]
pub struct Slice {
    /// `metadata.name`, which is empty until the slice is created.
    pub name: Text,
    /// `metadata.uid`.
    pub uid: Uid,
    /// `metadata.resourceVersion`.
    pub version: u64,
    /// `metadata.generation`, which also increases when the labels change.
    pub generation: i64,
    /// `metadata.generateName`.
    pub generate_name: Option<Text>,
    /// `metadata.labels`.
    pub labels: Labels,
    /// `metadata.annotations`.
    pub annotations: Labels,
    /// `metadata.ownerReferences`.
    pub owners: Arc<[Owner]>,
    /// `metadata.finalizers`.
    pub finalizers: Arc<[Text]>,
    /// Whether it has a `deletionTimestamp`.
    pub deleting: bool,
    /// `addressType`, which is immutable.
    pub family: AddressType,
    /// The ports, which apply to all of its endpoints.
    pub ports: Ports,
    /// The endpoints.
    pub endpoints: Arc<Vec<Endpoint>>,
}

/// An owner reference.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Owner {
    /// The owner's `apiVersion`.
    pub api_version: Text,
    /// The owner's kind.
    pub kind: Text,
    /// The owner's name.
    pub name: Text,
    /// The owner's UID.
    pub uid: Uid,
    /// Whether it is the managing controller.
    pub controller: Option<bool>,
    /// `blockOwnerDeletion`.
    pub block: Option<bool>,
}

impl Serialize for Owner {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut out = serializer.serialize_struct("OwnerReference", 6)?;
        out.serialize_field("apiVersion", &*self.api_version)?;
        out.serialize_field("kind", &*self.kind)?;
        out.serialize_field("name", &*self.name)?;
        out.serialize_field("uid", &self.uid)?;
        if let Some(controller) = self.controller {
            out.serialize_field("controller", &controller)?;
        }
        if let Some(block) = self.block {
            out.serialize_field("blockOwnerDeletion", &block)?;
        }
        out.end()
    }
}

impl Owner {
    /// Converts a decoded owner reference.
    pub(crate) fn read(wire: &OwnerWire, interners: &mut Interners) -> Self {
        Self {
            api_version: interners.texts.text(&wire.api_version),
            kind: interners.texts.text(&wire.kind),
            name: interners.texts.text(&wire.name),
            uid: wire.uid.as_str().into(),
            controller: wire.controller,
            block: wire.block_owner_deletion,
        }
    }

    /// A controller reference to an object of the core API group.
    #[must_use]
    pub fn controller(kind: &str, name: &Text, uid: &Uid) -> Self {
        Self {
            api_version: "v1".into(),
            kind: kind.into(),
            name: Arc::clone(name),
            uid: uid.clone(),
            controller: Some(true),
            block: Some(true),
        }
    }
}

/// Which of our controllers manages a slice, according to its `managed-by` label.
#[must_use]
pub fn manager(meta: &MetaWire) -> Option<SliceManager> {
    match label(meta, keys::MANAGED_BY) {
        Some(keys::SLICE_MANAGER) => Some(SliceManager::Slices),
        Some(keys::MIRROR_MANAGER) => Some(SliceManager::Mirrors),
        _ => None,
    }
}

impl Slice {
    /// Converts a decoded slice.
    pub fn read(mut wire: SliceWire, interners: &mut Interners) -> Self {
        let meta = &wire.metadata;
        Self {
            name: interners.texts.text(&meta.name),
            uid: meta.uid.as_str().into(),
            version: version(meta),
            generation: meta.generation,
            generate_name: interners.non_empty_text(&meta.generate_name),
            labels: interners.texts.labels(&meta.labels.0),
            annotations: interners.texts.labels(&meta.annotations.0),
            owners: meta.owner_references.iter().map(|o| Owner::read(o, interners)).collect(),
            finalizers: meta.finalizers.iter().map(|f| interners.texts.text(f)).collect(),
            deleting: meta.deletion_timestamp.is_some(),
            family: match wire.address_type.as_str() {
                "IPv4" => AddressType::IPv4,
                "IPv6" => AddressType::IPv6,
                _ => AddressType::Fqdn,
            },
            ports: Ports::read(&wire.ports, interners),
            // `into_iter` would keep the decoder's allocation, which is several times larger.
            endpoints: Arc::new(
                wire.endpoints
                    .drain(..)
                    .map(|e| Endpoint::read(e, &wire.metadata.namespace, interners))
                    .collect(),
            ),
        }
    }

    /// Whether one of the slice's owners is in the core API group and has the given `kind` and `uid`.
    #[must_use]
    pub fn is_owned_by(&self, kind: &str, uid: &Uid) -> bool {
        self.owners.iter().any(|o| &*o.kind == kind && &*o.api_version == "v1" && o.uid == *uid)
    }

    /// The label `kubernetes.io/service-name`.
    #[must_use]
    pub fn service(&self) -> Option<&Text> {
        self.labels.get(keys::SERVICE_NAME)
    }
}
