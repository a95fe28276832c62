//! Checks or chooses single node ports, and remembers the node ports that one plan has claimed so far.
//!
//! To *claim* a node port is to note that the plan uses it. The ledger, which is the set of allocated ports, does not contain a plan's
//! ports until the plan is committed. So the ledger alone cannot prevent two ports of one Service from getting the same node port.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{ServicePort, ServiceSpec};
use service_api::errors::invalid;
use service_api::service::ports;

use super::{PlanMode, Source};
use crate::error::{ChoiceError, FailureCause, PlanError};
use crate::port::{PortError, PortLedger, PortSharing, Protocols};
use crate::service_key::ServiceKey;
use crate::value::Value;

/// The placeholders of a dry run start after this port.
const PORT_BEFORE_PLACEHOLDERS: i32 = 32768;

/// The node ports that the plan of one Service has requested or chosen so far.
pub(super) struct PortClaims<'a, S> {
    ledger: &'a PortLedger,
    source: &'a mut S,
    mode: PlanMode,
    service: &'a ServiceKey,
    is_stored: bool,
    /// Each claimed node port, with the protocols that use it.
    claimed: BTreeMap<i32, Protocols>,
    /// The node ports that are in the spec or have been chosen so far, in ascending order. Automatic allocation skips them, so that it
    /// cannot take a node port that is requested by a later entry of `spec.ports`.
    in_use: Vec<u16>,
    /// The claimed node ports that the Service already has.
    kept: BTreeSet<i32>,
    /// The node ports that the Service had before the update, except for a health check node port that it keeps.
    previous: BTreeSet<u16>,
}

impl<'a, S: Source> PortClaims<'a, S> {
    /// Starts the plan of `spec`, with nothing claimed.
    pub(super) fn new(
        ledger: &'a PortLedger,
        service: &'a ServiceKey,
        is_stored: bool,
        spec: &ServiceSpec,
        source: &'a mut S,
        mode: PlanMode,
    ) -> Self {
        let numbers = ports(spec).iter().filter_map(|port| port.node_port).chain(spec.health_check_node_port);
        let mut in_use: Vec<u16> = numbers.filter_map(|number| u16::try_from(number).ok()).collect();
        in_use.sort_unstable();
        in_use.dedup();
        Self {
            ledger,
            source,
            mode,
            service,
            is_stored,
            claimed: BTreeMap::new(),
            in_use,
            kept: BTreeSet::new(),
            previous: BTreeSet::new(),
        }
    }

    /// Whether each protocol of a node port is allocated separately, so that Services can share a number.
    pub(super) fn is_per_protocol(&self) -> bool {
        self.ledger.sharing() == PortSharing::PerProtocol
    }

    /// Records the node ports that the Service had before an update. If the range is full, the plan can reuse such a node port
    /// instead of releasing it.
    pub(super) fn set_previous(&mut self, numbers: impl Iterator<Item = i32>) {
        self.previous =
            numbers.filter_map(|number| u16::try_from(number).ok()).filter(|port| *port != 0).collect();
    }

    /// Claims a node port without a check.
    pub(super) fn claim(&mut self, number: i32, protocols: Protocols) {
        let claimed = self.claimed.entry(number).or_default();
        *claimed = claimed.and(protocols);
    }

    /// Claims a node port that the Service already has. This stops the health check from taking a node port of `spec.ports`, and the
    /// reverse.
    pub(super) fn keep(&mut self, number: i32, protocols: Protocols) {
        self.kept.insert(number);
        self.claim(number, protocols);
    }

    /// Checks and claims a node port that the Service requests in `field`.
    pub(super) fn request(
        &mut self,
        field: &str,
        number: i32,
        protocols: Protocols,
    ) -> Result<(), PlanError> {
        self.check_request(number, protocols)
            .map_err(|error| self.invalid_request_error(field, number, &error))?;
        self.claim(number, protocols);
        Ok(())
    }

    /// Whether the Service can use one of its node ports for `protocols` too, in addition to the protocols that already use it.
    pub(super) fn can_share(&self, number: i32, protocols: Protocols) -> bool {
        if self.is_per_protocol() {
            return self.check_request(number, protocols).is_ok();
        }
        self.claimed.get(&number).is_none_or(|claimed| !claimed.overlap(protocols))
    }

    /// Whether a node port is tied to `port`, is in range, and is not used by the Service yet. The port then gets that node port instead of
    /// sharing another protocol's.
    pub(super) fn has_unused_tie(&self, port: &ServicePort) -> bool {
        self.source.tied_node_port(port).is_some_and(|tied| {
            self.in_use.binary_search(&tied).is_err() && self.ledger.check_range(tied.into()).is_ok()
        })
    }

    /// Checks that a node port is in a range, is free, is allowed by the pools, and is not yet claimed by this plan.
    fn check_request(&self, number: i32, protocols: Protocols) -> Result<(), PortError> {
        if u16::try_from(number).ok().is_none_or(|port| self.source.checks_request(Value::Port(port))) {
            // As in upstream, a dry run does not check the range. Upstream knows no exclusions, so being taken comes before being excluded.
            let is_excluded_and_taken = u16::try_from(number).is_ok_and(|port| {
                self.ledger.excluded_by(port).is_some()
                    && self.ledger.check_holders(port, protocols, self.service, self.is_stored).is_err()
            });
            if self.mode != PlanMode::DryRun && !is_excluded_and_taken {
                self.ledger.check_range(number)?;
            }
            if let Ok(port) = u16::try_from(number) {
                self.ledger.check_holders(port, protocols, self.service, self.is_stored)?;
                self.source.admit_port(port)?;
            }
        }
        match self.claimed.get(&number) {
            Some(claimed) if !self.is_per_protocol() || claimed.overlap(protocols) => {
                Err(PortError::Allocated)
            }
            _ => Ok(()),
        }
    }

    /// Chooses and claims a node port for `target`, or for the health check if `target` is `None`. Returns `None` if a controller chooses
    /// it later.
    pub(super) fn choose(
        &mut self,
        target: Option<&ServicePort>,
        protocols: Protocols,
    ) -> Result<Option<i32>, PlanError> {
        let number = match self.mode {
            PlanMode::Allocate => {
                self.choose_free_port(target).map_err(|error| self.exhaustion_error(target, error))?.into()
            }
            PlanMode::DryRun => self.next_placeholder(),
            PlanMode::RequestsOnly => return Ok(None),
        };
        self.claim(number, protocols);
        Ok(Some(number))
    }

    fn choose_free_port(&mut self, target: Option<&ServicePort>) -> Result<u16, ChoiceError<PortError>> {
        let port = match self.source.choose_port(target, self.ledger, &self.in_use) {
            Err(error) if error.cause == PortError::Full => self.released_port(target).ok_or(error)?,
            chosen => chosen?,
        };
        if let Err(position) = self.in_use.binary_search(&port) {
            self.in_use.insert(position, port);
        }
        Ok(port)
    }

    /// The fallback for a full range: a node port that this update would otherwise release. It must belong to this Service alone, and the
    /// ranges and the source must still allow it.
    ///
    /// The result may move a node port between `spec.ports` and the health check, which kube-apiserver rejects. That does no harm, because
    /// with a full range the update would fail anyway.
    fn released_port(&self, target: Option<&ServicePort>) -> Option<u16> {
        let is_unshared = |port: u16| {
            self.ledger.holders(port).iter().all(|holder| self.is_stored && holder.owner == *self.service)
        };
        let is_allowed = |port: u16| {
            self.ledger.check_range(port.into()).is_ok()
                && self.source.admit_port(port).is_ok()
                && self.source.suits_port(target, port)
        };
        self.previous
            .iter()
            .copied()
            .find(|port| self.in_use.binary_search(port).is_err() && is_unshared(*port) && is_allowed(*port))
    }

    /// Upstream's placeholder: the port after the highest node port that this plan has added so far.
    fn next_placeholder(&self) -> i32 {
        let highest = self.claimed.keys().rev().find(|number| !self.kept.contains(number));
        highest.copied().unwrap_or(PORT_BEFORE_PLACEHOLDERS) + 1
    }

    /// The validation error for a requested node port.
    fn invalid_request_error(&self, field: &str, number: i32, error: &PortError) -> PlanError {
        let detail = match u16::try_from(number).ok().and_then(|port| self.ledger.excluded_by(port)) {
            Some((name, range)) if matches!(error, PortError::NotInRange(_)) => {
                format!(
                    "provided port is not in the valid range: {range} is excluded by NodePortRange {name}"
                )
            }
            _ => error.to_string(),
        };
        PlanError::Invalid(vec![invalid(field, number, detail)].into())
    }

    /// The error to return when no node port could be chosen. It starts with upstream's text, and then says how full the ranges are.
    fn exhaustion_error(&self, target: Option<&ServicePort>, error: ChoiceError<PortError>) -> PlanError {
        let ChoiceError { cause, details } = error;
        let wanted = if target.is_some() { "nodePort" } else { "HealthCheck NodePort 0" };
        let details = details.unwrap_or_else(|| match cause {
            PortError::Full => {
                format!("{cause}{}{}", self.ledger.describe_exhaustion(), self.describe_free_ports())
            }
            _ => cause.to_string(),
        });
        PlanError::Internal {
            message: format!("failed to allocate a {wanted}: {details}"),
            cause: FailureCause::Port(cause),
        }
    }

    /// Explains why the unallocated ports could not be chosen: this plan uses them, or they are allocated only on request (`StaticOnly`).
    fn describe_free_ports(&self) -> String {
        let is_free = |port: u16| self.ledger.check_range(port.into()).is_ok() && !self.ledger.contains(port);
        let planned = self.in_use.iter().filter(|port| is_free(**port)).count() as u64;
        let static_only = self.ledger.available().saturating_sub(planned);
        let on_request = "in a StaticOnly range, whose ports are allocated only on request";
        match (planned, static_only) {
            (0, 0) => String::new(),
            (_, 0) => ", and the Service requests the rest".to_owned(),
            (0, _) => format!(", and the rest are {on_request}"),
            _ => format!(", the Service needs {planned}, and the rest are {on_request}"),
        }
    }
}
