//! Which NodePort objects and Services refer to each node port.
//!
//! The two kinds arrive through separate watches, in any order. A Service therefore holds a port in the [`PortLedger`] until
//! neither its spec nor one of its NodePort objects refers to that port.

use std::collections::{BTreeMap, BTreeSet};

use service_api::crds::NodePort;
use service_api::crds::nodeport::{NodePortSpec, PortParent, Purpose, port_of};

use super::{PortLedger, Protocols, ServiceKey};

/// The name of a NodePort is its port number followed by one of these suffixes. The suffix names a protocol if Services may share the
/// number.
const NAME_SUFFIXES: [&str; 4] = ["", "-sctp", "-tcp", "-udp"];

/// What a released node port was used for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PortUse {
    Unknown,
    HealthCheck,
    Port { name: Option<String>, port: i32, protocol: String },
}

impl PortUse {
    /// The use that a NodePort records. It lacks the number of the Service's port, for which zero stands in.
    pub(crate) fn of(spec: &NodePortSpec) -> Self {
        if spec.purpose == Purpose::HealthCheck {
            return Self::HealthCheck;
        }
        let protocol = spec.protocols.first().cloned().unwrap_or_default();
        Self::Port { name: spec.port_names.first().cloned(), port: 0, protocol }
    }
}

/// The references of NodePort objects and Services to node ports.
#[derive(Debug, Clone, Default)]
pub(crate) struct PortReferences {
    /// The NodePort objects, by name.
    objects: BTreeMap<String, PortRecord>,
    /// The node ports in the specs of Services. Each entry has the protocols for which one Service uses one port.
    services: BTreeMap<(u16, ServiceKey), Protocols>,
    /// The ports that are *set aside*: the parent of their NodePort, which is the second part, does not have them in its spec.
    set_aside: BTreeSet<(u16, ServiceKey)>,
}

/// The content of a NodePort object.
#[derive(Debug, Clone)]
struct PortRecord {
    port: u16,
    owner: ServiceKey,
    protocols: Protocols,
    port_use: PortUse,
}

impl PortReferences {
    /// Records a new or updated NodePort. It is ignored if its name does not denote a port.
    pub(crate) fn set_object(&mut self, ledger: &mut PortLedger, object: &NodePort) {
        let name = object.metadata.name.as_deref().unwrap_or_default();
        self.remove_object(ledger, name);
        let Some(port) = port_of(name) else { return };
        let owner = owner_key(&object.spec.parent_ref);
        let protocols = object.spec.protocols.iter().map(|protocol| Protocols::named(protocol));
        let protocols = protocols.fold(Protocols::default(), Protocols::and);
        let port_use = PortUse::of(&object.spec);
        self.objects.insert(name.to_owned(), PortRecord { port, owner: owner.clone(), protocols, port_use });
        self.sync_ledger(ledger, port, &owner);
    }

    /// What the NodePort of this name is used for.
    pub(crate) fn port_use(&self, name: &str) -> PortUse {
        self.objects.get(name).map_or(PortUse::Unknown, |record| record.port_use.clone())
    }

    /// Records that the NodePort of this name was deleted.
    pub(crate) fn remove_object(&mut self, ledger: &mut PortLedger, name: &str) {
        if let Some(record) = self.objects.remove(name) {
            self.sync_ledger(ledger, record.port, &record.owner);
        }
    }

    /// Records that the spec of `service` uses `port` for `protocols`. `None` means that the spec no longer has the port.
    pub(crate) fn set_service(
        &mut self,
        ledger: &mut PortLedger,
        port: u16,
        service: &ServiceKey,
        protocols: Option<Protocols>,
    ) {
        match protocols {
            Some(protocols) => self.services.insert((port, service.clone()), protocols),
            None => self.services.remove(&(port, service.clone())),
        };
        self.sync_ledger(ledger, port, service);
    }

    /// Makes `owner` hold `port` for every protocol that is listed in the owner's spec or in its NodePort objects. Releases the port if
    /// neither the spec nor an object refers to it.
    fn sync_ledger(&mut self, ledger: &mut PortLedger, port: u16, owner: &ServiceKey) {
        let in_spec = self.services.get(&(port, owner.clone())).copied();
        let in_objects = self
            .objects_of(port)
            .filter(|(_, record)| record.owner == *owner)
            .map(|(_, record)| record.protocols);
        let held = in_objects.chain(in_spec).reduce(Protocols::and);
        if held.is_some() && in_spec.is_none() {
            self.set_aside.insert((port, owner.clone()));
        } else {
            self.set_aside.remove(&(port, owner.clone()));
        }
        match held {
            Some(protocols) => ledger.hold(port, owner, protocols),
            None => ledger.release(port, owner),
        }
    }

    fn objects_of(&self, port: u16) -> impl Iterator<Item = (&String, &PortRecord)> {
        NAME_SUFFIXES.iter().filter_map(move |suffix| self.objects.get_key_value(&format!("{port}{suffix}")))
    }

    pub(crate) fn has_ports_set_aside(&self) -> bool {
        !self.set_aside.is_empty()
    }

    /// Whether `holder` has the port only by a NodePort, and not in its spec.
    pub(crate) fn is_set_aside(&self, port: u16, holder: &ServiceKey) -> bool {
        self.set_aside.contains(&(port, holder.clone()))
    }

    /// The name of a NodePort of this port and parent.
    pub(crate) fn object_name(&self, port: u16, parent: &ServiceKey) -> Option<&str> {
        self.objects_of(port).find(|(_, record)| record.owner == *parent).map(|(name, _)| name.as_str())
    }
}

impl PortLedger {
    /// Allocates the ports of these NodePorts to their parents, as an [`crate::AllocationTracker`] would.
    pub fn insert_objects<'a>(&mut self, objects: impl IntoIterator<Item = &'a NodePort>) {
        let mut references = PortReferences::default();
        for object in objects {
            references.set_object(self, object);
        }
    }
}

/// If a holder of a port is not a Service, returns its `group/resource` and its `namespace/name`, without the parts that are empty.
pub(crate) fn other_parent(owner: &ServiceKey) -> Option<(&str, &str)> {
    let (kind, name) = (owner.namespace(), owner.name());
    kind.contains('/').then(|| (kind.trim_start_matches('/'), name.trim_start_matches('/')))
}

/// The key that identifies the parent of a NodePort in the ledger. If the parent is not a Service, both parts of the key contain a slash,
/// so it cannot collide with a Service's key.
fn owner_key(parent: &PortParent) -> ServiceKey {
    let PortParent { group, resource, namespace, name, .. } = parent;
    if parent.is_service() {
        ServiceKey::new(namespace, name)
    } else {
        ServiceKey::new(format!("{group}/{resource}"), format!("{namespace}/{name}"))
    }
}

#[cfg(test)]
mod tests {
    use service_api::crds::NodePortSpec;

    use crate::PortSharing;

    use super::*;

    fn object(name: &str, parent: PortParent, protocols: &[&str]) -> NodePort {
        let protocols = protocols.iter().map(|p| (*p).to_owned()).collect();
        NodePort::new(name, NodePortSpec { parent_ref: parent, protocols, ..NodePortSpec::default() })
    }

    #[test]
    fn a_port_is_released_with_its_last_reference() {
        let mut ledger = PortLedger::new("30000-30009".parse().unwrap(), PortSharing::WithinService);
        let mut references = PortReferences::default();
        let web = ServiceKey::new("shop", "web");
        references.set_service(&mut ledger, 30001, &web, Some(Protocols::TCP));
        references
            .set_object(&mut ledger, &object("30001", PortParent::service("shop", "web"), &["TCP", "UDP"]));
        assert_eq!(ledger.holders(30001)[0].protocols, Protocols::TCP.and(Protocols::named("UDP")));
        references.remove_object(&mut ledger, "30001");
        assert_eq!(ledger.holders(30001)[0].protocols, Protocols::TCP);
        references.set_object(&mut ledger, &object("30001", PortParent::service("shop", "web"), &["TCP"]));
        references.set_service(&mut ledger, 30001, &web, None);
        assert!(ledger.contains(30001));
        references.remove_object(&mut ledger, "30001");
        assert!(!ledger.contains(30001));
    }

    #[test]
    fn set_object_allocates_a_port_for_a_parent_of_another_kind() {
        let mut ledger = PortLedger::new("30000-30009".parse().unwrap(), PortSharing::WithinService);
        let mut references = PortReferences::default();
        let parent = PortParent {
            group: "example.com".into(),
            resource: "gateways".into(),
            ..PortParent::service("a", "b")
        };
        references.set_object(&mut ledger, &object("30001", parent, &["TCP"]));
        assert!(ledger.contains(30001));
        references.remove_object(&mut ledger, "30001");
        assert_eq!(ledger.allocated(), 0);
    }
}
