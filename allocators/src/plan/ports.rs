//! The node ports and the health check node port of one Service.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{ServicePort, ServiceSpec};
use service_api::errors::{duplicate, invalid};
use service_api::service::{needs_health_check, needs_node_port, protocol};

use super::{Allocations, PlanOptions, Source};
use crate::error::PlanError;
use crate::port::{PortError, PortLedger, PortSharing, Protocols};
use crate::service_key::ServiceKey;
use crate::spec;

const HEALTH_CHECK: &str = "spec.healthCheckNodePort";

/// The port that a dry run's placeholders come after.
const PLACEHOLDER: i32 = 32768;

/// The node ports that a plan has requested or chosen so far.
struct Draft<'a, S> {
    ledger: &'a PortLedger,
    source: &'a mut S,
    /// The Service that is updated.
    owner: Option<&'a ServiceKey>,
    dry_run: bool,
    claimed: BTreeMap<i32, Protocols>,
    /// The requested and chosen node ports, in ascending order. A choice skips them, so that it cannot take a node port that
    /// a later port requests.
    in_use: Vec<u16>,
    /// The health check node port that an update keeps.
    kept_health_check: Option<i32>,
    /// The other node ports that the Service had before the update.
    stored: BTreeSet<u16>,
}

impl<'a, S: Source> Draft<'a, S> {
    fn new(
        ledger: &'a PortLedger,
        owner: Option<&'a ServiceKey>,
        spec: &ServiceSpec,
        source: &'a mut S,
        options: PlanOptions,
    ) -> Self {
        let ports = spec.ports.iter().flatten().filter_map(|p| p.node_port);
        let numbers = ports.chain(spec.health_check_node_port).filter_map(|p| u16::try_from(p).ok());
        let mut in_use: Vec<u16> = numbers.collect();
        in_use.sort_unstable();
        in_use.dedup();
        Self {
            ledger,
            source,
            owner,
            dry_run: options.dry_run,
            claimed: BTreeMap::new(),
            in_use,
            kept_health_check: None,
            stored: BTreeSet::new(),
        }
    }

    /// Claims a node port that the Service requests.
    fn request(&mut self, number: i32, protocols: Protocols) -> Result<(), PortError> {
        let own = self.claimed.get(&number).copied();
        let shares =
            |own: Protocols| self.ledger.sharing() == PortSharing::PerProtocol && !own.overlap(protocols);
        let checks = self.source.checks_requests();
        if checks && !self.dry_run {
            self.ledger.check_range(number)?;
        }
        if checks && let Ok(port) = u16::try_from(number) {
            self.ledger.check_holders(port, protocols, self.owner)?;
            self.source.admit_port(port)?;
        }
        if own.is_some_and(|own| !shares(own)) {
            return Err(PortError::Allocated);
        }
        self.claimed.insert(number, own.unwrap_or_default().and(protocols));
        Ok(())
    }

    /// Chooses and claims a node port for `target`, or for the health check if that is `None`.
    fn choose(&mut self, target: Option<&ServicePort>, protocols: Protocols) -> Result<i32, PortError> {
        let number = if self.dry_run {
            let is_new = |number: &&i32| Some(**number) != self.kept_health_check;
            self.claimed.keys().rev().find(is_new).copied().unwrap_or(PLACEHOLDER) + 1
        } else {
            let port = match self.source.choose_port_for(target, self.ledger, &self.in_use) {
                Err(PortError::Full) => self.reusable().ok_or(PortError::Full)?,
                chosen => chosen?,
            };
            if let Err(at) = self.in_use.binary_search(&port) {
                self.in_use.insert(at, port);
            }
            i32::from(port)
        };
        let claimed = self.claimed.entry(number).or_default();
        *claimed = claimed.and(protocols);
        Ok(number)
    }

    /// A node port that this update would release, and that no other Service shares.
    fn reusable(&self) -> Option<u16> {
        let is_own = |port: u16| self.ledger.holders(port).iter().all(|h| Some(&h.owner) == self.owner);
        self.stored.iter().copied().find(|port| self.in_use.binary_search(port).is_err() && is_own(*port))
    }

    /// The error for a failed choice, with the usage of the range.
    fn exhausted(&self, action: &str, error: &PortError) -> PlanError {
        if let Some(why) = self.source.failure() {
            return PlanError::Internal(format!("{action}: {why}"));
        }
        let mut text = format!("{action}: {error}");
        if *error == PortError::Full {
            text.push_str(&self.ledger.fullness());
            if self.ledger.available() > 0 {
                text.push_str(", and the Service requests the rest");
            }
        }
        PlanError::Internal(text)
    }

    fn choose_node_port(&mut self, target: &ServicePort, protocols: Protocols) -> Result<i32, PlanError> {
        self.choose(Some(target), protocols)
            .map_err(|error| self.exhausted("failed to allocate a nodePort", &error))
    }

    /// Claims the requested health check node port, or chooses one. A request for one that is allocated or out of range is a
    /// validation error.
    fn health_check(&mut self, spec: &mut ServiceSpec) -> Result<(), PlanError> {
        if let Some(requested) = spec.health_check_node_port.filter(|p| *p != 0) {
            let ledger = self.ledger;
            let reject = |error: PortError| rejection(ledger, HEALTH_CHECK.to_owned(), requested, &error);
            return self.request(requested, Protocols::TCP).map_err(reject);
        }
        let chosen = self.choose(None, Protocols::TCP);
        let chosen =
            chosen.map_err(|error| self.exhausted("failed to allocate a HealthCheck NodePort 0", &error))?;
        spec.health_check_node_port = Some(chosen);
        Ok(())
    }
}

impl Allocations {
    /// Fills in the node ports of a new Service.
    pub(super) fn assign_ports(
        &self,
        spec: &mut ServiceSpec,
        source: &mut impl Source,
        options: PlanOptions,
    ) -> Result<(), PlanError> {
        let mut draft = Draft::new(&self.ports, None, spec, source, options);
        if needs_node_port(spec) {
            assign_node_ports(spec, &mut draft)?;
        }
        if needs_health_check(spec) {
            draft.health_check(spec)?;
        }
        Ok(())
    }

    /// Fills in the node ports of an updated Service. The caller finds the released ones by comparing `old` and `new`.
    pub(super) fn move_ports(
        &self,
        owner: &ServiceKey,
        old: &ServiceSpec,
        new: &mut ServiceSpec,
        source: &mut impl Source,
        options: PlanOptions,
    ) -> Result<(), PlanError> {
        let mut draft = Draft::new(&self.ports, Some(owner), new, source, options);
        let keeps_health_check = needs_health_check(old) && needs_health_check(new);
        let held = old.ports.iter().flatten().filter_map(|p| p.node_port);
        let held = held.chain(old.health_check_node_port.filter(|_| !keeps_health_check));
        draft.stored = held.filter_map(|p| u16::try_from(p).ok()).filter(|p| *p != 0).collect();
        if keeps_health_check && let Some(number) = old.health_check_node_port {
            draft.kept_health_check = Some(number);
            draft.claimed.insert(number, Protocols::TCP);
        }
        if needs_node_port(new) {
            update_node_ports(old, new, &mut draft)?;
        }
        if needs_health_check(new) && !keeps_health_check {
            draft.health_check(new)?;
        }
        Ok(())
    }
}

fn rejection(ledger: &PortLedger, field: String, number: i32, error: &PortError) -> PlanError {
    let detail = match u16::try_from(number).ok().and_then(|port| ledger.excluded_by(port)) {
        Some((name, range)) => {
            format!("provided port is not in the valid range: {range} is excluded by NodePortRange {name}")
        }
        None => error.to_string(),
    };
    PlanError::Invalid(vec![invalid(field, number, detail)].into())
}

fn node_port_field(index: usize) -> String {
    format!("spec.ports[{index}].nodePort")
}

fn node_port_of(port: &ServicePort) -> i32 {
    port.node_port.unwrap_or_default()
}

fn protocol_of(port: &ServicePort) -> Protocols {
    Protocols::named(protocol(port))
}

/// The ports that have the same number, and differ in their protocol.
#[derive(Clone, Copy, Default)]
struct Group {
    /// The first node port that one of them requests.
    requested: Option<i32>,
    /// The protocols of the ports that request this node port, or none.
    protocols: Protocols,
}

fn group_by_number(ports: &[ServicePort]) -> BTreeMap<i32, Group> {
    let mut groups: BTreeMap<i32, Group> = BTreeMap::new();
    for port in ports {
        let group = groups.entry(port.port).or_default();
        group.requested = group.requested.or(Some(node_port_of(port)).filter(|n| *n != 0));
    }
    for port in ports {
        let group = groups.entry(port.port).or_default();
        if [0, group.requested.unwrap_or(0)].contains(&node_port_of(port)) {
            group.protocols = group.protocols.and(protocol_of(port));
        }
    }
    groups
}

/// Ports of the same number get the same node port: one number serves TCP and UDP.
fn assign_node_ports<S: Source>(spec: &mut ServiceSpec, draft: &mut Draft<S>) -> Result<(), PlanError> {
    let automatic = spec::allocates_node_ports(spec);
    let mut ports = spec.ports.take().unwrap_or_default();
    let groups = group_by_number(&ports);
    let mut of_port: BTreeMap<i32, i32> = BTreeMap::new();
    for (i, entry) in ports.iter_mut().enumerate() {
        let (port, number) = (entry.port, node_port_of(entry));
        if number == 0 && !automatic {
            continue;
        }
        let known = of_port.get(&port).copied();
        entry.node_port = Some(match known {
            Some(known) if number == 0 || number == known => known,
            Some(_) => {
                request_node_port(draft, i, number, protocol_of(entry))?;
                number
            }
            None => {
                let Group { requested, protocols } = groups.get(&port).copied().unwrap_or_default();
                let number = match requested {
                    Some(number) => request_node_port(draft, i, number, protocols).map(|()| number)?,
                    None => draft.choose_node_port(entry, protocols)?,
                };
                of_port.insert(port, number);
                number
            }
        });
    }
    spec.ports = (!ports.is_empty()).then_some(ports);
    Ok(())
}

fn request_node_port<S: Source>(
    draft: &mut Draft<S>,
    index: usize,
    number: i32,
    protocols: Protocols,
) -> Result<(), PlanError> {
    draft
        .request(number, protocols)
        .map_err(|error| rejection(draft.ledger, node_port_field(index), number, &error))
}

/// Any port may request a node port that the Service already has, whichever port had it before.
fn update_node_ports<S: Source>(
    old: &ServiceSpec,
    new: &mut ServiceSpec,
    draft: &mut Draft<S>,
) -> Result<(), PlanError> {
    let mut had: BTreeMap<i32, Protocols> = BTreeMap::new();
    for port in old.ports.iter().flatten().filter(|_| needs_node_port(old)) {
        let protocols = had.entry(node_port_of(port)).or_default();
        *protocols = protocols.and(protocol_of(port));
    }
    let automatic = spec::allocates_node_ports(new);
    let per_protocol = draft.ledger.sharing() == PortSharing::PerProtocol;
    let mut seen = BTreeSet::new();
    let mut numbers = BTreeSet::new();
    for (i, port) in new.ports.iter_mut().flatten().enumerate() {
        let (number, protocols) = (node_port_of(port), protocol_of(port));
        if number != 0 {
            let kept = had.get(&number).is_some_and(|had| !per_protocol || had.overlap(protocols));
            let is_claimed = numbers.contains(&number) && !per_protocol;
            if !kept && !is_claimed {
                request_node_port(draft, i, number, protocols)?;
            }
        } else if automatic {
            port.node_port = Some(draft.choose_node_port(port, protocols)?);
        } else {
            continue;
        }
        let pair = (port.protocol.clone().unwrap_or_else(|| "TCP".to_owned()), node_port_of(port));
        numbers.insert(pair.1);
        if seen.contains(&pair) {
            return Err(PlanError::Invalid(vec![duplicate(node_port_field(i), pair.1)].into()));
        }
        seen.insert(pair);
    }
    Ok(())
}
