//! The records (IPAddress and NodePort objects) that a Service should have. This module does no I/O.

use std::net::IpAddr;

use service_allocators::pools::{Seconds, Value};
use service_allocators::{PortSharing, ServiceKey};
use service_api::crds::NodePortSpec;
use service_client::text::Uid;

use crate::ledger::{CachedService, LedgerCache, Record, RecordKind};

/// An IPAddress or NodePort object that should exist.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DesiredRecord {
    pub(crate) kind: RecordKind,
    pub(crate) name: Box<str>,
    /// The Service that the address or port is allocated to.
    pub(crate) parent: ServiceKey,
    /// The UID of that Service.
    pub(crate) parent_uid: Uid,
    /// The spec, if the record is a NodePort.
    pub(crate) port: Option<Box<NodePortSpec>>,
}

impl DesiredRecord {
    /// The IPAddress for a cluster IP of a Service.
    pub(crate) fn for_address(key: &ServiceKey, service: &CachedService, address: IpAddr) -> Self {
        Self {
            kind: RecordKind::Address,
            name: address.to_string().into(),
            parent: key.clone(),
            parent_uid: service.uid.clone(),
            port: None,
        }
    }

    /// The address or port that this object records.
    pub(crate) fn value(&self) -> Option<Value> {
        self.kind.value_of(&self.name)
    }

    /// Whether `record` has the same kind and name as this object.
    pub(crate) fn is_for(&self, record: &Record) -> bool {
        self.kind == record.kind && self.name == record.name
    }

    /// Whether `record` belongs to the same Service. Both the name and the UID of the Service must match.
    pub(crate) fn has_same_parent_as(&self, record: &Record) -> bool {
        record.parent.as_ref() == Some(&self.parent) && record.parent_uid.as_ref() == Some(&self.parent_uid)
    }

    /// The placeholder that the cache holds while the create request for this object is in flight. See [`Record::is_assumed`].
    pub(crate) fn assumed(&self, now: Seconds) -> Record {
        Record {
            kind: self.kind,
            name: self.name.clone(),
            uid: Uid::Absent,
            version: 0,
            parent: Some(self.parent.clone()),
            parent_uid: Some(self.parent_uid.clone()),
            managed: true,
            created: now,
            is_being_deleted: false,
            has_finalizer: false,
            port: self.port.clone(),
        }
    }
}

/// One record for each cluster IP and node port of a Service. Kinds of record that the API server does not serve are left out.
pub(crate) fn desired_records(
    cache: &LedgerCache,
    key: &ServiceKey,
    service: &CachedService,
) -> Vec<DesiredRecord> {
    let addresses = service.addresses().iter().filter(|_| cache.knows_addresses());
    let addresses = addresses.map(|address| DesiredRecord::for_address(key, service, *address));
    addresses.chain(desired_node_ports(cache, key, service)).collect()
}

/// The NodePort objects of a Service, including the one for its health check node port.
pub(crate) fn desired_node_ports(
    cache: &LedgerCache,
    key: &ServiceKey,
    service: &CachedService,
) -> Vec<DesiredRecord> {
    if !cache.kinds.serves("nodeports") {
        return Vec::new();
    }
    let per_protocol = cache.allocations().ports.sharing() == PortSharing::PerProtocol;
    let record = |(name, spec): (String, NodePortSpec)| DesiredRecord {
        kind: RecordKind::Port,
        name: name.into(),
        parent: key.clone(),
        parent_uid: service.uid.clone(),
        port: Some(Box::new(spec)),
    };
    service.node_ports(per_protocol).into_iter().map(record).collect()
}
