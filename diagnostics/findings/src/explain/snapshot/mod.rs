//! The objects from which an explanation is built, added one at a time.
//!
//! A snapshot keeps the same index of objects as the controllers do. It keeps further details only for the subject, which is the object or
//! set of objects being explained. This module neither fetches the objects nor diagnoses them.

mod allocations;
mod events;
mod evidence;
mod health;
mod nodes;
mod pods;
mod silent;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::{IPAddress, ServiceCIDR};
use serde::de::DeserializeOwned;
use service_allocation::servicecidr::addresses::{Parent, service_address};
use service_allocators::missing_values;
use service_allocators::pools::Value;
use service_api::crds::nodeport::port_of;
use service_api::crds::{NodePort, NodePortRange, ServicePool};
use service_api::keys;
use service_api::labels::Selector;
use service_api::service::{cluster_ips, fill_cluster_ips, ports, spec_of};
use service_client::objects::ObjectKind;
use service_client::objects::metadata::label;
use service_client::objects::{
    AddressWire, EndpointsWire, IpAddressWire, MetaWire, ServiceWire, SliceWire, SubsetWire, partial,
};
use service_client::text::{Labels, Text};
use service_endpoints::cache::Index;
use service_endpoints::cache::endpoints::EndpointsObject;
use service_endpoints::cache::slice_set::SliceSet;
use service_endpoints::endpointslice::authors::SliceAuthors;
use service_endpoints::objects::subsets::{Subset, SubsetAddress};
use service_endpoints::objects::{Interners, Pod};

pub(crate) use self::allocations::record as record_values;
use self::events::ObjectEvent;
pub(crate) use self::evidence::is_redacted;
pub(crate) use self::pods::declared_ports;
use super::claims;
use super::details::{ForeignSlice, PodDetail};
use super::kind::KINDS;
use super::probe_kills::ProbeFailure;
use super::related::{Key, ObjectId, Related, selects};
use super::report::EventSummary;
use super::wire::{EventWire, HistoryWire};
use crate::differences::is_hand_written;

/// The object or objects to explain. The subject determines how much of each object is kept.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Subject {
    /// A Service.
    Service {
        /// Its namespace.
        namespace: String,
        /// Its name.
        name: String,
    },
    /// A pod.
    Pod {
        /// Its namespace.
        namespace: String,
        /// Its name.
        name: String,
    },
    /// A slice.
    Slice {
        /// Its namespace.
        namespace: String,
        /// Its name.
        name: String,
    },
    /// An address.
    Address(IpAddr),
    /// A node port.
    NodePort(u16),
    /// A ServiceCIDR.
    Cidr(String),
    /// A NodePortRange or a ServicePool.
    Range {
        /// [`ObjectKind::NodePortRanges`] or [`ObjectKind::Pools`].
        kind: ObjectKind,
        /// Its name.
        name: String,
    },
    /// The Services or pods in one namespace whose labels match a selector.
    Selected {
        /// [`ObjectKind::Services`] or [`ObjectKind::Pods`].
        kind: ObjectKind,
        /// The namespace.
        namespace: String,
        /// The selector that their labels must match.
        selector: Selector,
    },
    /// All Services, with the objects that the controllers would write for them.
    #[default]
    All,
}

impl Subject {
    /// The namespace of the subject, if the subject is namespaced.
    #[must_use]
    pub fn namespace(&self) -> Option<&str> {
        match self {
            Self::Service { namespace, .. }
            | Self::Pod { namespace, .. }
            | Self::Slice { namespace, .. }
            | Self::Selected { namespace, .. } => Some(namespace),
            Self::Address(_) | Self::NodePort(_) | Self::Cidr(_) | Self::Range { .. } | Self::All => None,
        }
    }

    /// Whether objects of this namespace are kept in full.
    fn is_in(&self, namespace: &str) -> bool {
        self.namespace().is_none_or(|subject| subject == namespace)
    }

    fn is_address(&self, text: &str) -> bool {
        matches!(self, Self::Address(ip) if text.parse() == Ok(*ip))
    }

    /// Whether the subject includes Services.
    pub(crate) fn is_of_services(&self) -> bool {
        matches!(self, Self::Service { .. } | Self::Selected { kind: ObjectKind::Services, .. })
    }

    /// Whether the subject includes, or may include, the Service of this name.
    fn may_include_service(&self, namespace: &str, service: &str) -> bool {
        match self {
            Self::Service { namespace: subject, name } => subject == namespace && name == service,
            _ => self.is_in(namespace),
        }
    }
}

/// The namespace and name of the object that a history or an Event describes. A cluster-scoped object has an empty namespace.
pub(super) type HistoryKey = (String, String);

/// The state of a cluster, limited to the objects and details that the subject needs.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts about the input")]
pub struct Snapshot {
    pub(super) subject: Subject,
    /// Whether the objects come from an API server, and so include their managed fields.
    pub(crate) is_from_server: bool,
    /// The same index that the controllers use.
    pub index: Index,
    pub(crate) services: BTreeMap<(String, String), Service>,
    pub(super) pods: BTreeMap<(String, String), PodDetail>,
    /// The slices that a user or another controller manages.
    pub(super) foreign: BTreeMap<(String, String), ForeignSlice>,
    pub(super) subsets: BTreeMap<(String, String), Vec<Subset>>,
    /// The Endpoints objects with an address that no controller would write.
    pub(super) hand_written_endpoints: BTreeSet<Key>,
    /// The change histories. The key is `(explained object, "Kind name" of the changed object)`. The two objects can differ: for example, a
    /// Service's explanation shows the changes of its slices.
    pub(super) histories: BTreeMap<(HistoryKey, String), HistoryWire>,
    events: BTreeMap<HistoryKey, Vec<ObjectEvent>>,
    /// The warning Events of each pod, and of each Service or its Endpoints. A workload has only its `FailedCreate` Events.
    warnings: BTreeMap<ObjectId, Vec<ObjectEvent>>,
    /// The latest Event about the silence of each Node.
    silence_events: BTreeMap<String, silent::SilenceEvent>,
    /// The failed liveness and startup probes, by the pod's namespace and name.
    probe_failures: BTreeMap<(String, String), Vec<ProbeFailure>>,
    /// The names of the slices in `foreign`, by Service.
    pub(super) foreign_by_service: BTreeMap<Key, BTreeSet<String>>,
    /// If the subject is an address: for each Service, an EndpointSlice or Endpoints object that lists the address.
    pub(super) listed_in: BTreeMap<Key, String>,
    pub(crate) related: Related,
    pub(crate) health: health::Health,
    /// The time at which all input had been read, in seconds since 1970.
    pub(crate) now: i64,
    /// The namespaces in which the input has an Endpoints object, or a slice that the control plane wrote.
    pub(crate) published_in: BTreeSet<String>,
    /// The managed slices whose endpoints another client wrote last, according to their managed fields.
    pub(super) edited_slices: BTreeSet<Key>,
    /// Whether the history and Events of Services are kept.
    keeps_service_details: bool,
    has_redacted_pods: bool,
    has_other_services: bool,
    replicas: pods::Replicas,
    /// Pods that are not in the index yet, with their namespace and labels. [`Self::settle`] adds them.
    deferred: Option<Vec<(Text, Pod, Labels)>>,
    pub(crate) cidrs: Vec<ServiceCIDR>,
    pub(crate) addresses: BTreeMap<IpAddr, IPAddress>,
    /// The addresses that a Service allocator created, each with its Service.
    pub(crate) service_addresses: BTreeMap<IpAddr, Parent>,
    pub(crate) node_ports: BTreeMap<String, NodePort>,
    pub(crate) port_ranges: Vec<NodePortRange>,
    pub(crate) pools: Vec<ServicePool>,
    pool_names: BTreeSet<Option<String>>,
    /// The kinds that were read.
    known: BTreeSet<ObjectKind>,
    /// The kinds that could not be read, with the reason.
    unknown: BTreeMap<ObjectKind, String>,
}

impl Snapshot {
    /// Creates an empty snapshot.
    #[must_use]
    pub fn new(subject: Subject) -> Self {
        Self { keeps_service_details: subject.is_of_services(), subject, ..Self::default() }
    }

    /// Creates an empty snapshot for objects from an API server. Such objects have all their fields.
    #[must_use]
    pub fn of_server(subject: Subject) -> Self {
        Self { is_from_server: true, ..Self::new(subject) }
    }

    /// Keeps the history and Events of every Service if the subject is [`Subject::All`]. [`super::services`] needs them.
    pub fn keep_service_details(&mut self) {
        self.keeps_service_details |= self.subject == Subject::All;
    }

    /// Whether any EndpointSlice has a health check. If so, the Events of slices are needed.
    #[must_use]
    pub fn has_health_checks(&self) -> bool {
        !self.health.slices.is_empty()
    }

    /// The subject of the explanation.
    #[must_use]
    pub fn subject(&self) -> &Subject {
        &self.subject
    }

    /// Records that all relevant objects of a kind have been added.
    pub fn mark_known(&mut self, kind: ObjectKind) {
        self.known.insert(kind);
    }

    /// Records that the objects of a kind could not be read.
    pub fn mark_missing(&mut self, kind: ObjectKind, why: impl Into<String>) {
        self.unknown.insert(kind, why.into());
    }

    /// Whether the objects of a kind were read.
    #[must_use]
    pub fn knows(&self, kind: ObjectKind) -> bool {
        self.known.contains(&kind)
    }

    /// The kinds that could not be read, with the reason.
    pub fn missing(&self) -> impl Iterator<Item = (ObjectKind, &str)> {
        KINDS
            .into_iter()
            .filter(|kind| !self.knows(*kind))
            .filter_map(|kind| Some((kind, self.unknown.get(&kind)?.as_str())))
    }

    /// The sorted names of the Services or pods that the subject's selector matches. Empty if the subject has no selector.
    #[must_use]
    pub fn selected(&self) -> Vec<String> {
        let Subject::Selected { kind, namespace, selector } = &self.subject else { return Vec::new() };
        if *kind == ObjectKind::Services {
            let in_namespace = self.services.iter().filter(|((candidate, _), _)| candidate == namespace);
            let labels = |service: &Service| service.metadata.labels.clone().unwrap_or_default();
            let selected = in_namespace.filter(|(_, service)| selector.matches(&labels(service)));
            return selected.map(|((_, name), _)| name.clone()).collect();
        }
        let Some(in_namespace) = self.index.namespace(namespace) else { return Vec::new() };
        let matching = in_namespace.pods.by_labels().filter(|(labels, _)| selects(selector, labels));
        let mut found: Vec<_> = matching.flat_map(|(_, pods)| pods).map(|pod| pod.name.to_string()).collect();
        found.sort();
        found
    }

    /// The cluster IPs and node ports of a Service.
    #[must_use]
    pub fn values_of(&self, namespace: &str, name: &str) -> (Vec<IpAddr>, Vec<u16>) {
        let key = (namespace.to_owned(), name.to_owned());
        let Some(service) = self.services.get(&key) else { return (Vec::new(), Vec::new()) };
        let spec = spec_of(service);
        let addresses = cluster_ips(spec).iter().filter_map(|ip| ip.parse().ok()).collect();
        let node_ports =
            ports(spec).iter().filter_map(|port| port.node_port).chain(spec.health_check_node_port);
        let node_ports: BTreeSet<u16> =
            node_ports.filter_map(|port| u16::try_from(port).ok().filter(|port| *port != 0)).collect();
        (addresses, node_ports.into_iter().collect())
    }

    /// Whether a Service is waiting for a cluster IP or a node port.
    #[must_use]
    pub fn is_pending(&self, namespace: &str, name: &str) -> bool {
        let service = self.services.get(&(namespace.to_owned(), name.to_owned()));
        service.is_some_and(|service| !missing_values(spec_of(service)).is_empty())
    }

    /// The selector of a Service in the format of a `labelSelector` parameter, if it selects pods.
    #[must_use]
    pub fn selector_of(&self, namespace: &str, name: &str) -> Option<String> {
        let service = self.index.service(namespace, name).filter(|service| service.selects_pods())?;
        let pairs = service.selector.as_ref()?.iter().map(|(key, value)| format!("{key}={value}"));
        Some(pairs.collect::<Vec<_>>().join(","))
    }

    /// Adds an object of one of [`KINDS`].
    ///
    /// # Errors
    /// If the JSON cannot be decoded as that kind.
    pub fn add(&mut self, kind: ObjectKind, json: &[u8]) -> Result<(), serde_json::Error> {
        self.mark_known(kind);
        match kind {
            ObjectKind::Services => self.add_service(json),
            ObjectKind::Pods => self.add_pod(json),
            ObjectKind::Nodes => self.add_node(json),
            ObjectKind::Slices => self.add_slice(json),
            ObjectKind::Endpoints => self.add_endpoints(json),
            ObjectKind::Events => self.add_event(json),
            ObjectKind::Addresses => {
                self.service_addresses.extend(service_address(&read::<IpAddressWire>(json)?));
                let object: IPAddress = read(json)?;
                if let Some(ip) = object.metadata.name.as_deref().and_then(|name| name.parse().ok()) {
                    if self.subject == Subject::Address(ip) {
                        self.record_history(("", &ip.to_string()), "IPAddress", &ip.to_string(), json)?;
                    }
                    self.addresses.insert(ip, object);
                }
                Ok(())
            }
            ObjectKind::Cidrs => {
                let object: ServiceCIDR = read(json)?;
                let name = object.metadata.name.clone().unwrap_or_default();
                if matches!(&self.subject, Subject::Cidr(subject) if *subject == name) {
                    self.record_history(("", &name), "ServiceCIDR", &name, json)?;
                }
                self.cidrs.retain(|existing| existing.metadata.name != object.metadata.name);
                self.cidrs.push(object);
                Ok(())
            }
            ObjectKind::NodePorts => {
                let object: NodePort = read(json)?;
                let name = object.metadata.name.clone().unwrap_or_default();
                if matches!(self.subject, Subject::NodePort(port) if port_of(&name) == Some(port)) {
                    let port = port_of(&name).unwrap_or_default().to_string();
                    self.record_history(("", &port), "NodePort", &name, json)?;
                }
                self.node_ports.insert(name, object);
                Ok(())
            }
            ObjectKind::NodePortRanges => {
                let object: NodePortRange = read(json)?;
                self.port_ranges.retain(|existing| existing.metadata.name != object.metadata.name);
                self.port_ranges.push(object);
                Ok(())
            }
            ObjectKind::Pools => {
                let object: ServicePool = read(json)?;
                if !self.pool_names.insert(object.metadata.name.clone()) {
                    self.pools.retain(|existing| existing.metadata.name != object.metadata.name);
                }
                self.pools.push(object);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Removes the IPAddress or NodePort object for `value`. Call this when a Service stops using that address or port.
    pub(crate) fn release(&mut self, value: Value) {
        match value {
            Value::Address(address) => drop(self.addresses.remove(&address)),
            Value::Port(port) => self.node_ports.retain(|name, _| port_of(name) != Some(port)),
        }
    }

    fn add_service(&mut self, json: &[u8]) -> Result<(), serde_json::Error> {
        let wire: ServiceWire = read(json)?;
        let key = (wire.metadata.namespace.clone(), wire.metadata.name.clone());
        // Every Service is kept, because any Service may use an address or port that the subject requests. Services outside the subject
        // may arrive as PartialObjectMetadata, when only their names are needed.
        let is_in_subject = self.subject.may_include_service(&key.0, &key.1);
        let mut object: Service = if is_in_subject { read(json)? } else { read(json).unwrap_or_default() };
        object.metadata.managed_fields = None;
        object.spec.iter_mut().for_each(fill_cluster_ips);
        if is_in_subject {
            self.index.apply_service(&wire);
            // The Service's history is also the history of its addresses and node ports.
            let described = match self.subject {
                Subject::Address(ip) => claims::has(&object, Value::Address(ip)).then(|| ip.to_string()),
                Subject::NodePort(port) => claims::has(&object, Value::Port(port)).then(|| port.to_string()),
                _ => None,
            };
            if let Some(described) = described {
                self.record_history(("", &described), "Service", &format!("{}/{}", key.0, key.1), json)?;
            }
            if self.keeps_service_details {
                self.record_history((&key.0, &key.1), "Service", &key.1, json)?;
            }
        }
        self.services.insert(key, object);
        Ok(())
    }

    fn add_slice(&mut self, json: &[u8]) -> Result<(), serde_json::Error> {
        if self.subject.namespace().is_some() {
            let meta: MetaWire = partial::metadata(json)?;
            if !self
                .subject
                .may_include_service(&meta.namespace, label(&meta, keys::SERVICE_NAME).unwrap_or_default())
            {
                self.published_in.extend(service_endpoints::objects::manager(&meta).map(|_| meta.namespace));
                return Ok(());
            }
        }
        let wire: SliceWire = read(json)?;
        let meta = &wire.metadata;
        let service = label(meta, keys::SERVICE_NAME).unwrap_or_default();
        let key = (meta.namespace.clone(), meta.name.clone());
        match &self.subject {
            Subject::Slice { name, .. } if *name == key.1 => {
                self.record_history((&key.0, &key.1), "EndpointSlice", &key.1, json)?;
            }
            _ if self.keeps_service_details => {
                self.record_history((&key.0, service), "EndpointSlice", &key.1, json)?;
            }
            _ => {}
        }
        if wire
            .endpoints
            .iter()
            .flat_map(|endpoint| &endpoint.addresses)
            .any(|ip| self.subject.is_address(ip))
        {
            self.listed_in.insert((key.0.clone(), service.to_owned()), format!("EndpointSlice {}", key.1));
        }
        self.health.add_slice(&wire, service, json);
        if service_endpoints::objects::manager(meta).is_none() {
            self.foreign_by_service
                .entry((key.0.clone(), service.to_owned()))
                .or_default()
                .insert(key.1.clone());
            self.foreign.insert(key, ForeignSlice::new(&wire));
        } else {
            let authors = SliceAuthors { metadata: partial::metadata(json).unwrap_or_default() };
            if authors.are_controllers() == Some(false) {
                self.edited_slices.insert(key.clone());
            }
            self.published_in.insert(key.0);
        }
        self.index.apply_slice(wire);
        Ok(())
    }

    fn add_endpoints(&mut self, json: &[u8]) -> Result<(), serde_json::Error> {
        if self.subject.namespace().is_some() {
            let meta: MetaWire = partial::metadata(json)?;
            if !self.subject.may_include_service(&meta.namespace, &meta.name) {
                self.published_in.insert(meta.namespace);
                return Ok(());
            }
        }
        let wire: EndpointsWire = read(json)?;
        let meta = &wire.metadata;
        let key = (meta.namespace.clone(), meta.name.clone());
        let subsets = wire.subsets.iter().map(|subset| routing_fields(subset, &mut self.index.shared));
        self.subsets.insert(key.clone(), subsets.collect());
        let mut addresses =
            wire.subsets.iter().flat_map(|subset| subset.addresses.iter().chain(&subset.not_ready_addresses));
        let mut kinds = addresses.clone().map(|address| address.target_ref.as_ref()?.kind.as_deref());
        if kinds.any(is_hand_written) {
            self.hand_written_endpoints.insert(key.clone());
        }
        if addresses.any(|address| self.subject.is_address(&address.ip)) {
            self.listed_in.insert(key.clone(), format!("Endpoints {}", key.1));
        }
        self.health.add_endpoints(&wire);
        if self.keeps_service_details {
            self.record_history((&key.0, &key.1), "Endpoints", &key.1, json)?;
        }
        self.published_in.insert(key.0);
        // Unlike the controllers' cache, a snapshot keeps all addresses of the Endpoints object, because the addresses are needed if the
        // Service's selector is removed, and a snapshot cannot read the object again.
        let (namespace, name) = self.index.names(&meta.namespace, &meta.name);
        let object = EndpointsObject::read(wire, &mut self.index.shared);
        self.index.put_endpoints(&namespace, &name, object);
        Ok(())
    }

    fn add_event(&mut self, json: &[u8]) -> Result<(), serde_json::Error> {
        let (kind, namespace, name) = match &self.subject {
            Subject::Service { namespace, name } => ("Service", Some(namespace), Some(name)),
            Subject::Pod { namespace, name } => ("Pod", Some(namespace), Some(name)),
            Subject::Slice { namespace, name } => ("EndpointSlice", Some(namespace), Some(name)),
            Subject::Cidr(name) => ("ServiceCIDR", None, Some(name)),
            Subject::Selected { kind, namespace, .. } => (kind.name(), Some(namespace), None),
            Subject::Range { .. } | Subject::All => ("Service", None, None),
            Subject::Address(_) | Subject::NodePort(_) => return Ok(()),
        };
        let mut wire: EventWire = read(json)?;
        // The Events of a tenant's namespace cannot refer to an object without a namespace.
        if wire.involved_object.kind == "Node" && wire.involved_object.namespace.is_empty() {
            self.add_node_event(wire);
            return Ok(());
        }
        let object = std::mem::take(&mut wire.involved_object);
        if namespace.is_some_and(|expected| object.namespace != *expected) {
            return Ok(());
        }
        let event_name = std::mem::take(&mut wire.metadata.name);
        let event = EventSummary::from(wire);
        if let Some(failure) = ProbeFailure::read(&object, &event) {
            self.probe_failures
                .entry((object.namespace.clone(), object.name.clone()))
                .or_default()
                .push(failure);
        }
        let key = (if kind == "ServiceCIDR" { String::new() } else { object.namespace }, object.name);
        let event = ObjectEvent {
            kind: object.kind.clone(),
            uid: object.uid.as_str().into(),
            field_path: object.field_path,
            summary: event,
        };
        if object.kind == "EndpointSlice" {
            let event = health::SliceEvent {
                name: event_name,
                slice_uid: object.uid,
                details: event.summary.clone(),
            };
            self.health.events.entry(key.clone()).or_default().push(event);
        }
        let is_kind = object.kind == kind || (kind == "Service" && object.kind == "Endpoints");
        if is_kind && name.is_none_or(|name| key.1 == *name) {
            self.events.entry(key.clone()).or_default().push(event.clone());
        }
        let is_of_service = matches!(object.kind.as_str(), "Service" | "Endpoints");
        if event.summary.r#type == "Warning"
            && (is_of_service || object.kind == "Pod" || event.summary.reason == "FailedCreate")
        {
            let id =
                if is_of_service { ObjectId::service(&key) } else { ObjectId { kind: object.kind, key } };
            self.warnings.entry(id).or_default().push(event);
        }
        Ok(())
    }

    /// The pods that have the address `ip`, as `namespace/name`.
    pub(super) fn pods_with(&self, ip: IpAddr) -> Vec<String> {
        let mut found = Vec::new();
        for (namespace, in_namespace) in &self.index.namespaces {
            for (_, pods) in in_namespace.pods.by_labels() {
                let with_address =
                    pods.filter(|pod| !pod.finished && pod.ips.iter().any(|address| *address == ip.into()));
                found.extend(with_address.map(|pod| format!("{namespace}/{}", pod.name)));
            }
        }
        found.sort();
        found
    }

    /// The names of the slices of a namespace.
    pub(super) fn slice_names<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a str> {
        let in_namespace = self.index.namespace(namespace).into_iter();
        let sets = in_namespace
            .flat_map(|in_namespace| in_namespace.slices.values().chain(in_namespace.mirrors.values()));
        let managed = sets.flat_map(SliceSet::slices).map(|slice| &*slice.name);
        let foreign = self.foreign.keys().filter(move |(candidate, _)| candidate == namespace);
        managed.chain(foreign.map(|(_, name)| name.as_str()))
    }

    /// Records who changed the object with this `kind` and `name`. The history is shown in the explanation of the object `described`.
    fn record_history(
        &mut self,
        (namespace, described): (&str, &str),
        kind: &str,
        name: &str,
        json: &[u8],
    ) -> Result<(), serde_json::Error> {
        let wire: HistoryWire = partial::metadata(json)?;
        let described = (namespace.to_owned(), described.to_owned());
        self.histories.insert((described, format!("{kind} {name}")), wire);
        Ok(())
    }
}

fn read<T: DeserializeOwned>(json: &[u8]) -> Result<T, serde_json::Error> {
    // Validating the whole text as UTF-8 once is cheaper than validating each of its strings.
    let decoded =
        std::str::from_utf8(json).map_or_else(|_| serde_json::from_slice(json), serde_json::from_str);
    decoded.or_else(|error| service_client::objects::stored::from_repaired(json).map_err(|_| error))
}

/// The part of a subset that decides where traffic goes.
fn routing_fields(wire: &SubsetWire, shared: &mut Interners) -> Subset {
    let address = |wire: &AddressWire| SubsetAddress {
        ip: wire.ip.as_str().into(),
        hostname: (!wire.hostname.is_empty()).then(|| wire.hostname.as_str().into()),
        node: None,
        target: None,
    };
    Subset {
        ready: wire.addresses.iter().map(address).collect(),
        not_ready: wire.not_ready_addresses.iter().map(address).collect(),
        ..Subset::read(SubsetWire { ports: wire.ports.clone(), ..SubsetWire::default() }, "", shared)
    }
}
