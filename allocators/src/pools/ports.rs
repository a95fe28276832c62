//! Matches the ports of a Service with the node ports that it had earlier.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Service, ServicePort};
use service_api::service::{ports, protocol, spec_of};

use super::cooling::PortUse;

/// Rates how well one of the Service's earlier node ports suits the port being planned. The variants are ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fit {
    /// A port of the same name had the node port.
    SameName,
    /// A port with the same number and protocol had the node port.
    SameNumberAndProtocol,
    /// A port with the same number had the node port.
    SameNumber,
    /// A port at the same position had the node port, or the node port's earlier use is unknown.
    SamePosition,
    /// The node port's earlier use has nothing in common with this port.
    Unrelated,
    /// The node port belongs to another port of the Service.
    BelongsToOtherPort,
}

/// The ports of the Service being planned. In the methods, `target` is the port that needs a node port, or `None` for the health check.
#[derive(Debug)]
pub(super) struct ServicePorts {
    pub(super) planned: Vec<ServicePort>,
    /// For an update, the node ports of the stored Service.
    stored: Option<StoredPorts>,
}

#[derive(Debug)]
struct StoredPorts {
    /// In the order of `spec.ports`.
    node_ports: Vec<Option<u16>>,
    health_check: Option<u16>,
}

/// The node port in a field of a Service. Zero means that the field is unset.
pub(super) fn assigned_node_port(field: Option<i32>) -> Option<u16> {
    u16::try_from(field?).ok().filter(|number| *number != 0)
}

impl ServicePorts {
    pub(super) fn of(service: &Service) -> Self {
        Self { planned: ports(spec_of(service)).to_vec(), stored: None }
    }

    pub(super) fn replacing(self, old: Option<&Service>) -> Self {
        let stored = old.map(spec_of).map(|spec| StoredPorts {
            node_ports: ports(spec).iter().map(|port| assigned_node_port(port.node_port)).collect(),
            health_check: assigned_node_port(spec.health_check_node_port),
        });
        Self { stored, ..self }
    }

    /// The node ports in `spec.ports` of the stored Service.
    pub(super) fn stored(&self) -> impl Iterator<Item = u16> {
        self.stored.iter().flat_map(|stored| stored.node_ports.iter().flatten().copied())
    }

    /// Whether the node port would move between `spec.ports` and the health check. kube-apiserver rejects such an update, because it
    /// allocates the node port for the new purpose before it releases the node port from the old purpose.
    pub(super) fn changes_purpose(&self, target: Option<&ServicePort>, node_port: u16) -> bool {
        match target {
            Some(_) => self.stored.as_ref().is_some_and(|stored| stored.health_check == Some(node_port)),
            None => self.stored().any(|stored| stored == node_port),
        }
    }

    /// Records the node port that was chosen for `target`.
    pub(super) fn assign(&mut self, target: Option<&ServicePort>, node_port: u16) {
        for index in 0..self.planned.len() {
            if self.is_target(&self.planned[index], target) {
                self.planned[index].node_port = Some(node_port.into());
            }
        }
    }

    /// How many ports other than `target` still lack a node port.
    pub(super) fn count_unassigned(&self, target: Option<&ServicePort>) -> usize {
        self.other_ports(target).filter(|port| assigned_node_port(port.node_port).is_none()).count()
    }

    /// Like [`Self::count_unassigned`], but assumes that ports with the same port number share one node port.
    pub(super) fn count_unassigned_numbers(&self, target: Option<&ServicePort>) -> usize {
        let mut numbers: BTreeSet<i32> = self.planned.iter().map(|port| port.port).collect();
        for covered_port in
            self.planned.iter().filter(|port| assigned_node_port(port.node_port).is_some()).chain(target)
        {
            numbers.remove(&covered_port.port);
        }
        numbers.len()
    }

    /// The node ports that `target` could share with other ports of the same number. Each is still free for `target`'s protocol.
    pub(super) fn shareable_node_ports(&self, target: &ServicePort) -> impl Iterator<Item = u16> {
        let conflicts = move |node_port: Option<i32>| {
            self.other_ports(Some(target))
                .any(|port| port.node_port == node_port && protocol(port) == protocol(target))
        };
        self.other_ports(Some(target))
            .filter(move |port| port.port == target.port && !conflicts(port.node_port))
            .filter_map(|port| assigned_node_port(port.node_port))
    }

    /// Rates a node port whose entry this update removes from `spec.ports`. Such a node port is meant for the new entry at the same
    /// position. Returns `None` if the stored Service does not have the node port.
    pub(super) fn fit_of_stored(&self, target: Option<&ServicePort>, node_port: u16) -> Option<Fit> {
        let position =
            self.stored.as_ref()?.node_ports.iter().position(|stored| *stored == Some(node_port))?;
        Some(match self.planned.get(position) {
            Some(port) if self.is_target(port, target) => Fit::SamePosition,
            Some(port) if assigned_node_port(port.node_port).is_none() => Fit::BelongsToOtherPort,
            _ => Fit::Unrelated,
        })
    }

    /// Rates a node port that was released by an earlier request.
    pub(super) fn fit_of_released(&self, target: Option<&ServicePort>, port_use: &PortUse) -> Fit {
        match port_use {
            PortUse::Unknown => Fit::SamePosition,
            PortUse::HealthCheck if target.is_none() => Fit::SameName,
            PortUse::HealthCheck => Fit::Unrelated,
            PortUse::Port { name, port, protocol: earlier_protocol } => {
                match (self.planned.iter().find(|port| port.name == *name), target) {
                    (Some(same_name), _) if self.is_target(same_name, target) => Fit::SameName,
                    (Some(_), _) => Fit::BelongsToOtherPort,
                    (None, Some(target)) if *port == target.port => {
                        if earlier_protocol == protocol(target) {
                            Fit::SameNumberAndProtocol
                        } else {
                            Fit::SameNumber
                        }
                    }
                    (None, _) => Fit::Unrelated,
                }
            }
        }
    }

    fn other_ports(&self, target: Option<&ServicePort>) -> impl Iterator<Item = &ServicePort> {
        self.planned.iter().filter(move |port| !self.is_target(port, target))
    }

    /// Whether `port` gets the node port that is chosen for `target`. A create chooses one node port for all ports that differ only in
    /// their protocol.
    fn is_target(&self, port: &ServicePort, target: Option<&ServicePort>) -> bool {
        target.is_some_and(|target| {
            port.port == target.port && (self.stored.is_none() || protocol(port) == protocol(target))
        })
    }
}
