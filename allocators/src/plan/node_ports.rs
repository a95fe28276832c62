//! Decides which node ports a create or an update of a Service needs. `port_claims` checks or chooses each node port, and then
//! *claims* it, which notes that this plan uses the node port.
//!
//! A Service of type `NodePort` or `LoadBalancer` gets a node port for each of its ports. A `LoadBalancer` with
//! `allocateLoadBalancerNodePorts: false` gets only the node ports that it requests.
//!
//! # The health check node port
//!
//! With `externalTrafficPolicy: Local`, a node forwards external traffic only to its own pods, so a load balancer must avoid the nodes that
//! have no pod of the Service. The load balancer finds those nodes with an HTTP request to `healthCheckNodePort`, on which each node's
//! proxy reports whether the node has a ready endpoint.
//!
//! * Every `LoadBalancer` with the policy `Local` has this port, even if it has no other node ports. No other Service has it.
//! * The port is a TCP port from the same ranges as the other node ports, and must differ from the Service's TCP node ports. Unless the
//!   Service requests a number, the port is chosen after the other node ports.
//! * Validation forbids changing the port while the Service needs it, because the load balancer is configured with its number.
//! * The port is released when the type or the policy changes, or when the Service is deleted.

use std::collections::{BTreeMap, HashSet};

use k8s_openapi::api::core::v1::{ServicePort, ServiceSpec};
use service_api::errors::duplicate;
use service_api::service::{needs_health_check, needs_node_port, ports, protocol};

use super::Source;
use super::port_claims::PortClaims;
use crate::error::PlanError;
use crate::port::Protocols;
use crate::spec;

/// Fills in the node ports of a new Service.
pub(super) fn create(spec: &mut ServiceSpec, claims: &mut PortClaims<impl Source>) -> Result<(), PlanError> {
    if needs_node_port(spec) {
        create_node_ports(spec, claims)?;
    }
    if needs_health_check(spec) {
        add_health_check(spec, claims)?;
    }
    Ok(())
}

/// Fills in the node ports of an updated Service. The caller finds the released node ports by comparing `old` and `new`.
pub(super) fn update(
    old: &ServiceSpec,
    new: &mut ServiceSpec,
    claims: &mut PortClaims<impl Source>,
) -> Result<(), PlanError> {
    let old_node_ports = ports(old).iter().filter_map(node_port);
    let kept_health_check =
        health_check_port(old).filter(|_| needs_health_check(old) && needs_health_check(new));
    if let Some(number) = kept_health_check {
        claims.keep(number, Protocols::TCP);
        claims.set_previous(old_node_ports);
    } else {
        claims.set_previous(old_node_ports.chain(health_check_port(old)));
    }
    if needs_node_port(new) {
        update_node_ports(old, new, claims)?;
    }
    if needs_health_check(new) && kept_health_check.is_none() {
        add_health_check(new, claims)?;
    }
    Ok(())
}

/// Claims the requested health check node port. If the Service requests none, this chooses a free port.
pub(super) fn add_health_check(
    spec: &mut ServiceSpec,
    claims: &mut PortClaims<impl Source>,
) -> Result<(), PlanError> {
    match health_check_port(spec) {
        Some(requested) => claims.request("spec.healthCheckNodePort", requested, Protocols::TCP)?,
        None => spec.health_check_node_port = claims.choose(None, Protocols::TCP)?,
    }
    Ok(())
}

/// Gives each port of a new Service its node port. Ports with the same number, such as 53/TCP and 53/UDP, share a node port unless they
/// request different node ports or have their own ties.
fn create_node_ports(spec: &mut ServiceSpec, claims: &mut PortClaims<impl Source>) -> Result<(), PlanError> {
    let is_automatic = spec::allocates_node_ports(spec);
    let mut groups = group_by_number(ports(spec));
    for (index, port) in spec.ports.iter_mut().flatten().enumerate() {
        let requested = node_port(port);
        if requested.is_none() && !is_automatic {
            continue;
        }
        let group = groups.entry(port.port).or_default();
        if let Some(number) = requested
            && requested != group.node_port
        {
            // The port requests a node port other than the node port of its group.
            claims.request(&node_port_field(index), number, protocol_of(port))?;
            continue;
        }
        // Several ports can request the same node port only as the group's, which must then be the first port's too.
        let must_share = !group.is_claimed && group.requests > 1;
        let has_own_tie = requested.is_none() && !must_share && claims.has_unused_tie(port);
        if has_own_tie && group.is_claimed {
            port.node_port = claims.choose(Some(port), protocol_of(port))?;
            continue;
        }
        if !group.is_claimed {
            // kube-apiserver lets a group share only the node port of its first port, so that port's tie replaces a later port's request.
            match group.node_port.filter(|_| !has_own_tie) {
                Some(number) => claims.request(&node_port_field(index), number, group.protocols)?,
                None => group.node_port = claims.choose(Some(port), group.protocols)?,
            }
            group.is_claimed = true;
        }
        port.node_port = group.node_port;
    }
    Ok(())
}

/// The ports of a new Service that have the same number, and differ in their protocol.
#[derive(Default)]
struct Group {
    /// The node port that the ports share: the first node port that any of them requests, or else the automatically chosen node port.
    node_port: Option<i32>,
    /// The protocols that will use the shared node port. A port that requests a different node port does not count.
    protocols: Protocols,
    /// How many ports request the shared node port.
    requests: usize,
    /// Whether the node port has been checked or chosen.
    is_claimed: bool,
}

fn group_by_number(ports: &[ServicePort]) -> BTreeMap<i32, Group> {
    let mut groups: BTreeMap<i32, Group> = BTreeMap::new();
    for port in ports {
        let group = groups.entry(port.port).or_default();
        group.node_port = group.node_port.or(node_port(port));
        group.requests += usize::from(node_port(port).is_some() && node_port(port) == group.node_port);
        if node_port(port).is_none_or(|requested| Some(requested) == group.node_port) {
            group.protocols = group.protocols.and(protocol_of(port));
        }
    }
    groups
}

/// Gives each port of an updated Service its node port.
///
/// As in upstream, the rules differ from the rules for a create. An entry of `spec.ports` may request any node port that the Service
/// already has. An entry that requests no node port gets its own, even if another entry has the same port number.
fn update_node_ports(
    old: &ServiceSpec,
    new: &mut ServiceSpec,
    claims: &mut PortClaims<impl Source>,
) -> Result<(), PlanError> {
    let is_automatic = spec::allocates_node_ports(new);
    // Depending on the cluster's setting, an allocation covers a node port for all protocols, or for only one protocol.
    let is_per_protocol = claims.is_per_protocol();
    let allocation_key =
        |port: &ServicePort, number: i32| (number, is_per_protocol.then(|| protocol_of(port)));
    let old_ports = if needs_node_port(old) { ports(old) } else { &[] };
    let already_held: HashSet<_> =
        old_ports.iter().filter_map(|port| Some(allocation_key(port, node_port(port)?))).collect();
    // Both sets have the node ports that the loop has seen so far. The second set pairs each node port with its protocol.
    let mut earlier_numbers = HashSet::new();
    let mut earlier_with_protocol = HashSet::new();
    for (index, port) in new.ports.iter_mut().flatten().enumerate() {
        if let Some(number) = node_port(port) {
            let shares_earlier_claim = !is_per_protocol && earlier_numbers.contains(&number);
            if already_held.contains(&allocation_key(port, number)) {
                claims.keep(number, protocol_of(port));
            } else if !shares_earlier_claim {
                claims.request(&node_port_field(index), number, protocol_of(port))?;
            }
        } else if is_automatic {
            port.node_port = claims.choose(Some(port), protocol_of(port))?;
        }
        let Some(number) = node_port(port) else { continue };
        earlier_numbers.insert(number);
        let protocol = port.protocol.clone().unwrap_or_else(|| "TCP".to_owned());
        if !earlier_with_protocol.insert((number, protocol)) {
            return Err(PlanError::Invalid(vec![duplicate(node_port_field(index), number)].into()));
        }
    }
    Ok(())
}

fn node_port_field(index: usize) -> String {
    format!("spec.ports[{index}].nodePort")
}

/// The node port of a port. As in the API, 0 means that the port has no node port.
pub(super) fn node_port(port: &ServicePort) -> Option<i32> {
    port.node_port.filter(|number| *number != 0)
}

/// The health check node port. As in the API, 0 means that the field is unset.
pub(super) fn health_check_port(spec: &ServiceSpec) -> Option<i32> {
    spec.health_check_node_port.filter(|number| *number != 0)
}

pub(super) fn protocol_of(port: &ServicePort) -> Protocols {
    Protocols::named(protocol(port))
}
