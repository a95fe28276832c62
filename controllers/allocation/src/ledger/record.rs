//! The record of an allocation: an IPAddress or NodePort object, reduced to the fields that decisions depend on.

use std::net::IpAddr;

use k8s_openapi::api::networking::v1::IPAddress;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use service_allocators::ServiceKey;
use service_allocators::pools::{Seconds, Value};
use service_api::crds::nodeport::{NodePortSpec, PortParent, port_of};
use service_api::crds::{self};
use service_api::keys;
pub use service_api::keys::SERVICE_UID;
use service_client::text::Uid;
use service_controller::report::trigger::Event;

/// The annotation with the time at which a record was last reclaimed. To *reclaim* a record is to patch it so that it stays with its
/// Service. Setting the annotation gives the record a new version.
pub(crate) const LAST_CLAIM: &str = "service-control-plane.io/claimed-at";
/// The finalizer that keeps an IPAddress for as long as a Service uses its address.
pub const IN_USE: &str = "service-control-plane.io/in-use";
/// The label of the NodePorts that our controllers manage.
pub(crate) const MANAGED_BY: &str = "service-control-plane.io/managed-by";
/// The value of the label [`MANAGED_BY`].
pub(crate) const MANAGER: &str = "service-controller-manager";

/// Which kind of object a record is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum RecordKind {
    /// IPAddress.
    Address,
    /// NodePort.
    Port,
}

/// How a record changed.
#[derive(Debug, Clone, Copy)]
pub(super) enum RecordChange {
    Added,
    Updated,
    Deleted,
}

impl RecordKind {
    /// The value that a record of this kind and name stands for, unless the name is invalid.
    pub(crate) fn value_of(self, name: &str) -> Option<Value> {
        match self {
            Self::Address => name.parse().ok().map(Value::Address),
            Self::Port => port_of(name).map(Value::Port),
        }
    }

    /// The trigger event for a change of a record of this kind.
    pub(super) const fn event(self, change: RecordChange) -> Event {
        match (self, change) {
            (Self::Address, RecordChange::Added) => Event::AddressAdded,
            (Self::Address, RecordChange::Updated) => Event::AddressChanged,
            (Self::Address, RecordChange::Deleted) => Event::AddressDeleted,
            (Self::Port, RecordChange::Added) => Event::NodePortAdded,
            (Self::Port, RecordChange::Updated) => Event::NodePortChanged,
            (Self::Port, RecordChange::Deleted) => Event::NodePortDeleted,
        }
    }
}

/// An IPAddress or NodePort object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// Its kind.
    pub kind: RecordKind,
    /// Its name, which is the value. The name of a NodePort may end in a protocol, as in `30005-tcp`.
    pub name: Box<str>,
    /// Its UID, which is absent while it is [assumed](Self::is_assumed).
    pub uid: Uid,
    /// Its resource version, which is 0 while it is [assumed](Self::is_assumed).
    pub version: u64,
    /// The Service that its value is allocated to, or `None` if `spec.parentRef` names another kind of object.
    pub parent: Option<ServiceKey>,
    /// The UID of that Service, on records that our controllers created.
    pub parent_uid: Option<Uid>,
    /// Whether our controllers or an API server created it. Otherwise a user created it.
    pub managed: bool,
    /// When it was created.
    pub created: Seconds,
    /// Whether it has a deletion timestamp. Its value stays allocated until the object is gone.
    pub is_being_deleted: bool,
    /// Whether it has the finalizer [`IN_USE`].
    pub has_finalizer: bool,
    /// The spec, if it is a NodePort.
    pub port: Option<Box<NodePortSpec>>,
}

impl Record {
    /// The record of an IPAddress.
    pub fn of_address(object: &IPAddress) -> Self {
        let parent = &object.spec.parent_ref;
        let is_service =
            parent.group.as_deref().unwrap_or_default().is_empty() && parent.resource == "services";
        let key = || ServiceKey::new(parent.namespace.clone().unwrap_or_default(), &*parent.name);
        let labels = object.metadata.labels.as_ref();
        let manager = labels.and_then(|labels| labels.get(keys::IPADDRESS_MANAGED_BY));
        Self {
            parent: is_service.then(key),
            managed: manager.is_some_and(|name| name == keys::IPADDRESS_MANAGER),
            ..Self::of(RecordKind::Address, &object.metadata)
        }
    }

    /// The record of a NodePort.
    pub fn of_port(object: &crds::NodePort) -> Self {
        let PortParent { namespace, name, .. } = &object.spec.parent_ref;
        let key = || ServiceKey::new(namespace.as_str(), name.as_str());
        let labels = object.metadata.labels.as_ref();
        Self {
            parent: object.spec.parent_ref.is_service().then(key),
            managed: labels.and_then(|labels| labels.get(MANAGED_BY)).is_some_and(|name| name == MANAGER),
            port: Some(Box::new(object.spec.clone())),
            ..Self::of(RecordKind::Port, &object.metadata)
        }
    }

    fn of<'a>(kind: RecordKind, meta: &'a ObjectMeta) -> Self {
        let text = |field: &'a Option<String>| field.as_deref().unwrap_or_default();
        let annotations = meta.annotations.as_ref();
        Self {
            kind,
            name: text(&meta.name).into(),
            uid: text(&meta.uid).into(),
            version: version_of(meta),
            parent: None,
            parent_uid: annotations.and_then(|all| all.get(SERVICE_UID)).map(|uid| uid.as_str().into()),
            managed: false,
            created: meta.creation_timestamp.as_ref().map_or_default(|time| time.0.as_second()),
            is_being_deleted: meta.deletion_timestamp.is_some(),
            has_finalizer: meta.finalizers.iter().flatten().any(|name| name == IN_USE),
            port: None,
        }
    }

    /// Whether the request that creates the record is still waiting for a response. Such a record is cached in advance, so that no other
    /// reconcile chooses its value. The term comes from kube-scheduler's assumed pods.
    pub(crate) const fn is_assumed(&self) -> bool {
        self.version == 0
    }

    /// Its address or port, unless its name is invalid.
    pub fn value(&self) -> Option<Value> {
        self.kind.value_of(&self.name)
    }

    /// The address, if it is an IPAddress with a valid name.
    pub(crate) fn address(&self) -> Option<IpAddr> {
        (self.kind == RecordKind::Address).then(|| self.name.parse().ok()).flatten()
    }

    /// The port, if it is a NodePort with a valid name.
    pub(crate) fn number(&self) -> Option<u16> {
        (self.kind == RecordKind::Port).then(|| port_of(&self.name)).flatten()
    }
}

/// The resource version of an object. A version that is not a number counts as the largest possible version, so that it never seems
/// stale.
pub(crate) fn version_of(meta: &ObjectMeta) -> u64 {
    parse_version(meta.resource_version.as_deref().unwrap_or_default())
}

/// Like [`version_of`], for the text of a resource version.
pub(super) fn parse_version(text: &str) -> u64 {
    text.parse().unwrap_or(u64::MAX)
}
