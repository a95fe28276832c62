//! Which values a Service may have. Admission, the audits and the diagnostics all apply these rules.

use std::collections::BTreeMap;
use std::fmt;

use k8s_openapi::api::core::v1::Service;
use service_api::service::spec_of;
use smallvec::SmallVec;

use super::{Kind, PoolId, PoolRefusal, Pools, Reserved, Seconds, Value};
use crate::plan::Allocations;
use crate::prefix::Family;
use crate::service_key::ServiceKey;
use crate::spec;

type Labels = BTreeMap<String, String>;

/// Whether the Service is `default/kubernetes` or is in `kube-system`. No pool rejects such a Service, because the cluster may depend on
/// it during startup.
pub fn is_system_service(service: &ServiceKey) -> bool {
    service.namespace() == "kube-system" || is_api_server(service)
}

fn is_api_server(service: &ServiceKey) -> bool {
    (service.namespace(), service.name()) == ("default", "kubernetes")
}

/// The cluster IPs and node ports that a Service names. If only `clusterIP` is set, it counts as `clusterIPs` with one address.
pub fn values_of(service: &Service) -> Vec<Value> {
    let spec = spec_of(service);
    spec::held_addresses(spec)
        .into_iter()
        .map(Value::Address)
        .chain(spec::held_ports(spec).into_keys().map(Value::Port))
        .collect()
}

/// A Service's pool for each kind of value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Membership([Option<PoolId>; 3]);

impl Membership {
    /// The Service's pool for this kind of value. It is the first pool that selects the Service and has such values.
    pub fn pool(self, kind: Kind) -> Option<PoolId> {
        self.0[kind as usize]
    }
}

/// All pools that select a Service.
#[derive(Debug, Clone)]
pub(super) struct Selection {
    pub(super) membership: Membership,
    pools: SmallVec<PoolId, 4>,
    /// Whether the Service counts as a system Service although its name does not say so.
    pub(super) is_exempt: bool,
}

impl Selection {
    pub(super) fn is_system(&self, service: &ServiceKey) -> bool {
        self.is_exempt || is_system_service(service)
    }
}

impl Pools {
    /// The pools of a Service with the labels `service`, in a namespace with the labels `namespace`.
    pub fn membership(&self, service: &Labels, namespace: &Labels) -> Membership {
        self.selection(Some(service), namespace).membership
    }

    pub(super) fn membership_of(&self, service: &Service, namespace: &Labels) -> Membership {
        self.selection(service.metadata.labels.as_ref(), namespace).membership
    }

    pub(super) fn selection(&self, service: Option<&Labels>, namespace: &Labels) -> Selection {
        let no_labels = Labels::new();
        let service = service.unwrap_or(&no_labels);
        let candidates = self.selectors.candidates(service, namespace);
        let mut pools: SmallVec<PoolId, 4> =
            candidates.filter(|id| self.definition(*id).selects(service, namespace)).collect();
        pools.sort_unstable_by_key(|id| (self.definition(*id).rank(), *id));
        pools.dedup();
        let first_with = |kind| pools.iter().copied().find(|id| self.definition(*id).has(kind));
        Selection { membership: Membership(Kind::ALL.map(first_with)), pools, is_exempt: false }
    }

    /// Checks that a Service may request this value. A system Service may request any value.
    pub(super) fn admit(
        &self,
        service: &ServiceKey,
        selection: &Selection,
        value: Value,
        now: Seconds,
    ) -> Result<(), PoolRefusal> {
        if selection.is_system(service) { Ok(()) } else { self.check(service, Some(selection), value, now) }
    }

    /// Checks a value against the rules of all pools. If `selection` is unknown, only reservations are checked.
    pub(super) fn check(
        &self,
        service: &ServiceKey,
        selection: Option<&Selection>,
        value: Value,
        now: Seconds,
    ) -> Result<(), PoolRefusal> {
        let name = |id: PoolId| self.name(id).to_owned();
        // A reservation overrides every other rule.
        if let Some(Reserved { pool, owner, .. }) = self.active_reservation(value, now) {
            if owner == service {
                return Ok(());
            }
            return Err(PoolRefusal::Reserved {
                value,
                owner: owner.seen_from(service.namespace()),
                pool: name(*pool),
            });
        }
        let Some(selection) = selection else { return Ok(()) };
        let (kind, key) = value.kind_and_key();
        // Another pool that lists the value and selects the Service has promised it the value if that pool is exclusive too, or if the
        // value is cooling down for this Service.
        let is_promised = |id: &PoolId| {
            self.lists(*id, value)
                && (self.definition(*id).exclusive || self.is_cooling_for(value, service, now))
        };
        if let Some(id) = self.pool_at(kind, key)
            && self.definition(id).exclusive
            && !selection.pools.iter().any(is_promised)
        {
            return Err(PoolRefusal::Exclusive { value, pool: name(id) });
        }
        // A recently released value is kept for its last owner, for another `left` seconds.
        if let Some((pool, keeper)) = self.pool_and_keeper(kind, key)
            && let Some(cooling) = self.cooling.get(&(pool, keeper))
            && let Some((left, owner)) = cooling.remaining_for(kind, key, service, now)
        {
            let owner = owner.map(|owner| owner.seen_from(service.namespace()));
            return Err(PoolRefusal::Cooling { value, owner, pool: name(keeper), left });
        }
        match selection.membership.pool(kind) {
            Some(id)
                if !self.allows_fallback(id) && !self.lists(id, value) && !selection.is_system(service) =>
            {
                Err(PoolRefusal::Outside { value, pool: name(id) })
            }
            _ => Ok(()),
        }
    }
}

/// A value that breaks a rule of a ServicePool or NodePortRange. A permitted fallback to a value outside the Service's pool is also
/// reported as a violation; see [`Self::is_fallback`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The cluster IP or node port.
    pub value: Value,
    /// The name of the ServicePool or NodePortRange.
    pub object: String,
    /// When the violated reservation expires.
    pub until: Option<Seconds>,
    rule: Rule,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Rule {
    Pool(PoolRefusal),
    Fallback,
    Excluded,
}

impl Violation {
    /// Whether the value is cooling down. That ends when a Service gets the value.
    pub(crate) fn is_cool_down(&self) -> bool {
        matches!(self.rule, Rule::Pool(PoolRefusal::Cooling { .. }))
    }

    /// The reason in Events and metrics.
    pub fn reason(&self) -> &'static str {
        match self.rule {
            Rule::Pool(PoolRefusal::Reserved { .. }) => "ReservationViolated",
            Rule::Pool(PoolRefusal::Cooling { .. }) => "CoolDownViolated",
            Rule::Pool(PoolRefusal::Exclusive { .. }) => "ExclusivePoolViolated",
            Rule::Pool(PoolRefusal::Outside { .. } | PoolRefusal::Full { .. }) => "OutsidePool",
            Rule::Fallback => "PoolFallback",
            Rule::Excluded => "PortExcluded",
        }
    }

    /// What the owner of a stored Service can do about the violation.
    pub fn remedy(&self) -> &'static str {
        match (&self.rule, self.value) {
            (Rule::Excluded, _) => "change the node port or the NodePortRange",
            (_, Value::Port(_)) => "change the node port or the ServicePool",
            (_, Value::Address(_)) => "recreate the Service or change the ServicePool",
        }
    }

    /// The message that rejects a request for the value. It includes the way out.
    pub fn rejection(&self) -> String {
        match &self.rule {
            Rule::Pool(refusal) => refusal.rejection(),
            Rule::Fallback | Rule::Excluded => format!("{self}; {}", self.remedy()),
        }
    }

    /// The message for a reader who sees all namespaces. Unlike the displayed one, it always names the Service that has a claim to the value.
    pub fn full_message(&self) -> String {
        let mut full = self.clone();
        if let Rule::Pool(
            PoolRefusal::Reserved { owner, .. } | PoolRefusal::Cooling { owner: Some(owner), .. },
        ) = &mut full.rule
        {
            owner.reveal();
        }
        full.to_string()
    }

    /// Whether `fallback: Allowed` permits the value.
    pub fn is_fallback(&self) -> bool {
        self.rule == Rule::Fallback
    }

    /// The name of the ServicePool; `None` for an excluded port.
    pub fn pool(&self) -> Option<&str> {
        (self.rule != Rule::Excluded).then_some(&self.object)
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { value, object, .. } = self;
        match &self.rule {
            Rule::Pool(refusal) => refusal.fmt(f),
            Rule::Fallback => write!(
                f,
                "{value} is outside of ServicePool {object}, which selects this Service and allows fallback"
            ),
            Rule::Excluded => write!(f, "node port {value} is excluded by NodePortRange {object}"),
        }
    }
}

/// The rules of a cluster's pools and ranges at one point in time.
#[derive(Debug, Clone, Copy)]
pub struct Policy<'a> {
    /// The ServicePools.
    pub pools: &'a Pools,
    /// The cluster's ranges. Pools do not apply to an IP family that has no ServiceCIDR.
    pub ledger: &'a Allocations,
    /// The current time.
    pub now: Seconds,
}

impl Policy<'_> {
    /// The violations of a Service. `namespace` has the labels of its namespace, if they are known.
    pub fn violations(&self, service: &Service, namespace: Option<&Labels>) -> Vec<Violation> {
        let no_labels = Labels::new();
        self.check(
            &ServiceKey::of(service),
            service.metadata.labels.as_ref().unwrap_or(&no_labels),
            namespace,
            values_of(service),
        )
    }

    /// Like [`Self::violations`], but checks only the given values of a Service.
    pub fn check(
        &self,
        service: &ServiceKey,
        labels: &Labels,
        namespace: Option<&Labels>,
        values: impl IntoIterator<Item = Value>,
    ) -> Vec<Violation> {
        if is_api_server(service) {
            return Vec::new();
        }
        let no_labels = Labels::new();
        let namespace = namespace.or_else(|| (!self.pools.selects_namespaces()).then_some(&no_labels));
        let selection = namespace.map(|namespace| self.pools.selection(Some(labels), namespace));
        values.into_iter().filter_map(|value| self.violation(service, selection.as_ref(), value)).collect()
    }

    fn violation(
        &self,
        service: &ServiceKey,
        selection: Option<&Selection>,
        value: Value,
    ) -> Option<Violation> {
        let violation_of =
            |object: &str, rule, until| Some(Violation { value, object: object.to_owned(), until, rule });
        match value {
            Value::Address(address) if !self.ledger.addresses.has_ranges(Family::of(address)) => return None,
            Value::Address(_) => {}
            Value::Port(port) => {
                if let Some((range, _)) = self.ledger.ports.excluded_by(port) {
                    return violation_of(range, Rule::Excluded, None);
                }
            }
        }
        let reservation = self.pools.active_reservation(value, self.now);
        if let Err(refusal) = self.pools.check(service, selection, value, self.now) {
            let until = reservation.and_then(|reservation| reservation.until);
            return violation_of(refusal.pool(), Rule::Pool(refusal.clone()), until);
        }
        // The value is permitted. It is still reported if the Service has it only as a fallback.
        let own_pool = selection?.membership.pool(value.kind())?;
        if self.pools.lists(own_pool, value) || reservation.is_some() || is_system_service(service) {
            return None;
        }
        violation_of(self.pools.name(own_pool), Rule::Fallback, None)
    }
}
