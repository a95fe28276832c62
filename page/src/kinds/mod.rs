//! The kinds that the web UI shows, and the conversion of each object to the row that the browser receives.
//!
//! The module does no I/O. A row has only the fields that the UI shows, so changes to other fields of an object cause no update.

mod balancer;
mod ledger;
mod service;
mod slice;

use std::{borrow::Cow, collections::BTreeMap, fmt::Debug};

use jiff::Timestamp;
use k8s_openapi::{
    api::{core::v1 as core, discovery::v1 as discovery, networking::v1 as networking},
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
};
use kube::core::{ApiResource, DynamicResourceScope};
use serde::{Deserialize, Deserializer, Serialize, de::DeserializeOwned};
use service_api::crds;

pub(crate) use self::{
    ledger::{Address, Cidr, Node, NodePort, Pool, PortRange},
    service::Service,
    slice::{Condition, Endpoint, SERVICE_LABEL, Slice},
};

/// A kind that the web UI shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// Services.
    Services,
    /// EndpointSlices.
    Slices,
    /// IPAddresses.
    Addresses,
    /// ServiceCIDRs.
    Cidrs,
    /// NodePorts.
    NodePorts,
    /// NodePortRanges.
    PortRanges,
    /// ServicePools.
    Pools,
    /// LoadBalancerPools.
    BalancerPools,
    /// MetalLB's IPAddressPools.
    MetalLbPools,
    /// Nodes, for their zones.
    Nodes,
}

impl Kind {
    /// All kinds, in the order of their tables.
    pub(crate) const ALL: [Self; 10] = [
        Self::Services,
        Self::Slices,
        Self::Addresses,
        Self::Cidrs,
        Self::NodePorts,
        Self::PortRanges,
        Self::Pools,
        Self::BalancerPools,
        Self::MetalLbPools,
        Self::Nodes,
    ];

    /// Returns the resource name, which identifies the kind to the browser.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Services => "services",
            Self::Slices => "endpointslices",
            Self::Addresses => "ipaddresses",
            Self::Cidrs => "servicecidrs",
            Self::NodePorts => "nodeports",
            Self::PortRanges => "nodeportranges",
            Self::Pools => "servicepools",
            Self::BalancerPools => "loadbalancerpools",
            Self::MetalLbPools => "ipaddresspools",
            Self::Nodes => "nodes",
        }
    }

    /// Returns the API resource of the kind.
    pub(crate) fn resource(self) -> ApiResource {
        match self {
            Self::Services => ApiResource::erase::<core::Service>(&()),
            Self::Slices => ApiResource::erase::<discovery::EndpointSlice>(&()),
            Self::Addresses => ApiResource::erase::<networking::IPAddress>(&()),
            Self::Cidrs => ApiResource::erase::<networking::ServiceCIDR>(&()),
            Self::NodePorts => ApiResource::erase::<crds::NodePort>(&()),
            Self::PortRanges => ApiResource::erase::<crds::NodePortRange>(&()),
            Self::Pools => ApiResource::erase::<crds::ServicePool>(&()),
            Self::BalancerPools => ApiResource::erase::<crds::LoadBalancerPool>(&()),
            Self::MetalLbPools => ApiResource::erase::<crds::metallb::IPAddressPool>(&()),
            Self::Nodes => ApiResource::erase::<core::Node>(&()),
        }
    }
}

/// An object that the web UI reads and converts to a row.
pub(crate) trait TableObject: DeserializeOwned + Clone + Debug + Send + Sync + 'static {
    /// The kind.
    const KIND: Kind;
    /// Returns the metadata. Only the name, namespace, resource version, labels and timestamps are used.
    fn meta(&self) -> &ObjectMeta;
    /// Returns the row for the browser, as a JSON object.
    fn row(&self) -> String;
}

/// Returns an object's key within its kind: its name, prefixed with the namespace if it has one.
pub(crate) fn key_of(meta: &ObjectMeta) -> String {
    let name = meta.name.as_deref().unwrap_or_default();
    match meta.namespace.as_deref() {
        Some(namespace) if !namespace.is_empty() => format!("{namespace}/{name}"),
        _ => name.to_owned(),
    }
}

/// Serializes a row. The types that rows use always serialize, so the fallback to an empty row is only a precaution.
fn json_text(row: &impl Serialize) -> String {
    serde_json::to_string(row).unwrap_or_else(|_| "{}".to_owned())
}

/// When an object was created, in milliseconds.
fn creation_millis(meta: &ObjectMeta) -> Option<i64> {
    meta.creation_timestamp.as_ref().map(|time| time.0.as_millisecond())
}

/// The part of an object's metadata that the web UI reads.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[derive(Default)]
struct TrimmedMetadata {
    name: Option<String>,
    namespace: Option<String>,
    resource_version: Option<String>,
    labels: Option<BTreeMap<String, String>>,
    creation_timestamp: Option<Timestamp>,
    deletion_timestamp: Option<Timestamp>,
}

/// Deserializes metadata without `managedFields` and annotations, which make up most of the metadata.
fn trimmed_metadata<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ObjectMeta, D::Error> {
    let trimmed = TrimmedMetadata::deserialize(deserializer)?;
    Ok(ObjectMeta {
        name: trimmed.name,
        namespace: trimmed.namespace,
        resource_version: trimmed.resource_version,
        labels: trimmed.labels,
        creation_timestamp: trimmed.creation_timestamp.map(Time),
        deletion_timestamp: trimmed.deletion_timestamp.map(Time),
        ..ObjectMeta::default()
    })
}

/// Deserializes a list that the API may send as `null`.
fn null_as_empty<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

macro_rules! resource {
    ($($object:ident),*) => {$(
        impl kube::Resource for $object {
            type DynamicType = ApiResource;
            type Scope = DynamicResourceScope;

            fn kind(resource: &ApiResource) -> Cow<'_, str> {
                Cow::Borrowed(&resource.kind)
            }
            fn group(resource: &ApiResource) -> Cow<'_, str> {
                Cow::Borrowed(&resource.group)
            }
            fn version(resource: &ApiResource) -> Cow<'_, str> {
                Cow::Borrowed(&resource.version)
            }
            fn plural(resource: &ApiResource) -> Cow<'_, str> {
                Cow::Borrowed(&resource.plural)
            }
            fn meta(&self) -> &ObjectMeta {
                &self.metadata
            }
            fn meta_mut(&mut self) -> &mut ObjectMeta {
                &mut self.metadata
            }
        }
    )*};
}

resource!(Address, Cidr, Node, NodePort, Pool, PortRange, Service, Slice);
