//! The decision on one create or update: pure.
//!
//! Only kinds of value that a pool or range restricts are chosen here. Whether a requested value is free, and every other
//! error in a Service, is left to the API server.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Service, ServiceSpec};
use rand::Rng;
use service_allocators::pools::{
    Chooser, Hints, Kind, Membership, Seconds, Share, Value, Violation, is_system_service, values_of,
};
use service_allocators::{Family, Plan, PlanError, PlanOptions, RangeUsage};
use service_api::service::{self, cluster_ips, ports, spec_of};

use super::metrics::Stage;
use super::patch::{self, Operation};
use super::review::{Change, Verdict};
use crate::ledger::{Entry, Known};
use crate::report::words::few;

const NO_ADDRESSES: &str =
    "ServicePool addresses are ignored: they need the ServiceCIDR API of Kubernetes 1.33 or later";

/// How often a choice is repeated to avoid a recently used value.
const REDRAWS: usize = 8;

/// Why deciding again shortly may give a better result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Doubt {
    /// The cache may not have seen a deletion yet.
    Cache,
    /// The IPAddress of a deleted Service of this name still exists.
    Leftover,
    /// The remaining values are claimed or allocated for requests that may yet fail.
    Claims,
}

/// Why a value was chosen, or a request rejected or warned.
#[derive(Debug, Clone)]
pub(super) struct Reason {
    pub(super) value: Option<Value>,
    pub(super) pool: Option<String>,
    pub(super) rule: &'static str,
}

impl From<&Violation> for Reason {
    fn from(violation: &Violation) -> Self {
        Self {
            value: Some(violation.value),
            pool: violation.pool().map(str::to_owned),
            rule: violation.reason(),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Decision {
    pub(super) verdict: Verdict,
    pub(super) warnings: Vec<String>,
    /// The values to keep from other requests until the API server has stored the Service.
    pub(super) claim: Vec<Value>,
    pub(super) doubt: Option<Doubt>,
    /// The pools that had no value to give, according to the cache.
    pub(super) exhausted: Vec<String>,
    pub(super) reasons: Vec<Reason>,
}

impl Decision {
    fn reject(message: String, reason: Reason) -> Self {
        Self { verdict: Verdict::Refuse(message), reasons: vec![reason], ..Self::default() }
    }

    pub(super) fn rejects(&self) -> bool {
        matches!(self.verdict, Verdict::Refuse(_))
    }
}

/// Everything that a decision depends on.
#[derive(Debug)]
pub(super) struct Input<'a> {
    pub(super) known: &'a Known,
    pub(super) change: &'a Change,
    /// The labels of the Service's namespace.
    pub(super) namespace: &'a BTreeMap<String, String>,
    pub(super) hints: &'a Hints,
    pub(super) now: Seconds,
}

impl Input<'_> {
    /// Whether the cache alone shows that the request can be admitted as it is.
    pub(super) fn is_trivial(&self, stage: Stage) -> bool {
        let (known, Change { new, old, .. }) = (self.known, self.change);
        let keeps_spec = old.as_ref().is_some_and(|old| old.spec == new.spec);
        match stage {
            Stage::Mutate => {
                keeps_spec
                    || (known.pools().is_empty()
                        && known.port_ranges().is_empty()
                        && !known.has_manual_ports()
                        && !self.has_leftover()
                        && self.out_of_range().is_none())
            }
            Stage::Validate => {
                let decision = self.validate(new);
                !decision.rejects() && decision.warnings.is_empty() && self.violations_by_labels().is_empty()
            }
        }
    }

    /// Values in `share` are preferred.
    pub(super) fn decide(&self, stage: Stage, share: Share, rng: &mut impl Rng) -> Decision {
        let mut values = self.change.added(&self.change.new);
        if stage == Stage::Validate && self.leaves_addresses_open() {
            // They may be placeholders, and the mutating stage has checked those that are not.
            values.retain(|value| value.kind() == Kind::Port);
        }
        let mut requested = self.check(&values);
        if requested.rejects() {
            return requested;
        }
        if stage == Stage::Validate {
            for violation in &self.violations_by_labels() {
                requested.warnings.push(format!("{violation}; {}", violation.remedy()));
                requested.reasons.push(violation.into());
            }
            return requested;
        }
        let mut decision = self.mutate(share, rng);
        // A slow request outlives its claim, and no watch shows when a node port is freed: prefer the longest unused.
        let risk = |decision: &Decision| {
            let chosen = decision
                .claim
                .iter()
                .filter(|value| !values.contains(value) && !self.hints.preferred.contains(value));
            chosen.map(|value| self.known.releases.unsettled_for(*value)).max().unwrap_or_default()
        };
        for _ in 0..REDRAWS {
            if !risk(&decision).is_zero() {
                decision = std::cmp::min_by_key(decision, self.mutate(share, rng), risk);
            }
        }
        if decision.doubt.is_some() && share != Share::WHOLE {
            decision = self.mutate(Share::WHOLE, rng);
        }
        if self.hints.disposable {
            return Decision { doubt: None, warnings: Vec::new(), ..decision };
        }
        decision.doubt = decision
            .doubt
            .max(self.requests_used_value().then_some(Doubt::Cache))
            .max(self.has_leftover().then_some(Doubt::Leftover));
        decision.warnings.extend(self.out_of_range());
        decision
    }

    /// In a dry run, kube-apiserver checks a cluster IP against a random one of its ranges. With several, it would reject ours.
    fn leaves_addresses_open(&self) -> bool {
        self.change.dry_run
            && [Family::V4, Family::V6].into_iter().any(|family| self.ranges(family).count() > 1)
    }

    fn ranges(&self, family: Family) -> impl Iterator<Item = RangeUsage> {
        self.known.live.ledger.addresses.usage().filter(move |range| range.prefix.family() == family)
    }

    /// A warning that lists the ranges, if the Service requests an address outside them. The API server's rejection names none.
    fn out_of_range(&self) -> Option<String> {
        let address = self.change.added(&self.change.new).into_iter().find_map(|value| match value {
            Value::Address(address) if !self.known.live.ledger.addresses.is_usable(address) => Some(address),
            _ => None,
        })?;
        let ready = self.ranges(Family::of(address)).filter(|range| range.ready);
        let ranges: Vec<String> = ready.map(|range| range.prefix.to_string()).collect();
        (!ranges.is_empty()).then(|| {
            format!(
                "{address} is not a usable address of any ServiceCIDR; usable ranges: {}",
                few(ranges.into_iter())
            )
        })
    }

    /// Checks the values that `service` adds. Values that it already has are the audit's concern.
    fn validate(&self, service: &Service) -> Decision {
        self.check(&self.change.added(service))
    }

    fn violations(&self, labelled: &Service, values: &[Value]) -> Vec<Violation> {
        let none = BTreeMap::new();
        let labels = labelled.metadata.labels.as_ref().unwrap_or(&none);
        self.known.policy(self.now).check(
            &self.change.key,
            labels,
            Some(self.namespace),
            values.iter().copied(),
        )
    }

    /// The rules that the values which an update keeps break only under its new labels.
    fn violations_by_labels(&self) -> Vec<Violation> {
        let Change { new, old: Some(old), .. } = self.change else { return Vec::new() };
        let mut updated = new.clone();
        service::prepare_update(&mut updated, old);
        let (mut kept, added) = (values_of(&updated), self.change.added(&updated));
        kept.retain(|value| !added.contains(value));
        let (before, mut after) = (self.violations(old, &kept), self.violations(new, &kept));
        after.retain(|violation| !before.contains(violation));
        after
    }

    fn check(&self, added: &[Value]) -> Decision {
        let key = &self.change.key;
        let found = self.violations(&self.change.new, added);
        let (fallbacks, violations): (Vec<_>, Vec<_>) = found.into_iter().partition(Violation::is_fallback);
        let kept = added.iter().filter_map(|value| {
            let Value::Port(port) = value else { return None };
            let Entry { name, .. } = self.known.manual_port(*port, key)?;
            let message =
                format!("node port {name} is already allocated (see `kubectl get nodeport {name}`)");
            Some((message, Reason { value: Some(*value), pool: None, rule: "PortAlreadyAllocated" }))
        });
        let mut broken =
            violations.iter().map(|violation| (violation.to_string(), violation.into())).chain(kept);
        if !is_system_service(key)
            && let Some((message, reason)) = broken.next()
        {
            return Decision::reject(message, reason);
        }
        let warnings = broken.map(|(message, _)| message).chain(fallbacks.iter().map(ToString::to_string));
        Decision { warnings: warnings.collect(), ..Decision::default() }
    }

    fn mutate(&self, share: Share, rng: &mut impl Rng) -> Decision {
        let (Change { key, new, old, .. }, live) = (self.change, &self.known.live);
        let mut planned = new.clone();
        match old {
            Some(old) => service::prepare_update(&mut planned, old),
            None => service::prepare_create(&mut planned),
        }
        let chooser = Chooser::new(&live.pools, &planned, self.namespace, self.now, rng);
        let mut chooser =
            chooser.replacing(old.as_ref()).within(share).with_hints(self.hints).trusting_requests();
        let membership = chooser.membership();
        let (before, spec) = (old.as_ref().map(spec_of), planned.spec.get_or_insert_default());
        let (mut plan, options, mut patch) = (Plan::empty(key.clone()), PlanOptions::default(), Vec::new());
        let (mut result, mut doomed, mut sets_addresses) = (Ok(()), false, false);
        if self.restricts(membership, Kind::V4) || self.restricts(membership, Kind::V6) {
            let requested = cluster_ips(spec).to_vec();
            result = live.ledger.plan_addresses(&mut plan, before, spec, &mut chooser, options);
            // Older API servers accept spellings that the planner rejects, such as leading zeros. The ports still have to be chosen.
            if matches!(result, Err(PlanError::Invalid(_))) && !requested.is_empty() {
                result = Ok(());
            }
            let chose = !plan.take_addresses.is_empty() && requested != cluster_ips(spec);
            // When kube-apiserver rejects one address of a dual-stack Service, it can leak the other. That must not be a pool's.
            doomed = chose && self.requests_unavailable_address();
            sets_addresses = chose && !doomed && !self.leaves_addresses_open();
            if sets_addresses {
                patch.push(Operation::set("/spec/clusterIP", spec.cluster_ip.clone()));
                patch.push(Operation::set("/spec/clusterIPs", cluster_ips(spec)));
            }
        }
        let sets_ports = result.is_ok() && self.restricts(membership, Kind::Port);
        if sets_ports {
            result = live.ledger.plan_ports(&mut plan, before, spec, &mut chooser, options);
            patch.extend(port_patch(spec_of(new), spec));
        }
        let doubt =
            chooser.shortage().map(|shortage| if shortage.pending { Doubt::Claims } else { Doubt::Cache });
        let exhausted = chooser.shortage().map(|shortage| shortage.pools.clone()).unwrap_or_default();
        match result {
            Err(PlanError::Internal(message)) if !is_system_service(key) && !self.hints.disposable => {
                let reason = Reason { value: None, pool: exhausted.first().cloned(), rule: "NoFreeValue" };
                return Decision {
                    doubt: doubt.or(Some(Doubt::Cache)),
                    exhausted,
                    ..Decision::reject(message, reason)
                };
            }
            Err(_) => return Decision::default(),
            Ok(()) => {}
        }
        let mut warnings: Vec<String> =
            chooser.shortage().map(|shortage| shortage.message.clone()).into_iter().collect();
        warnings.extend(self.validate(&planned).warnings);
        warnings.extend(live.pools.unusable_reservations(key, &live.ledger));
        if old.is_none()
            && !self.known.knows_addresses()
            && membership.pool(Kind::V4).or(membership.pool(Kind::V6)).is_some()
        {
            warnings.push(NO_ADDRESSES.to_owned());
        }
        let mut claim = self.change.added(&planned);
        claim.retain(|value| !self.change.dry_run && self.restricts(membership, value.kind()));
        let (mut chosen, requested) = (values_of(&planned), values_of(new));
        chosen.retain(|value| {
            !requested.contains(value) && if value.kind() == Kind::Port { sets_ports } else { sets_addresses }
        });
        patch.extend((!chosen.is_empty()).then(|| patch::mark(new, &chosen)));
        Decision {
            verdict: if patch.is_empty() { Verdict::LeaveAlone } else { Verdict::Set(patch) },
            warnings,
            claim,
            doubt: doubt.or(doomed.then_some(Doubt::Cache)),
            exhausted,
            reasons: chosen.into_iter().map(|value| self.reason_for(value, membership)).collect(),
        }
    }

    /// The rule by which a value was chosen.
    fn reason_for(&self, value: Value, membership: Membership) -> Reason {
        let (pools, key) = (&self.known.live.pools, Some(&self.change.key));
        let own =
            pools.names().find(|(id, _)| membership.pool(value.kind()) == Some(*id)).map(|(_, name)| name);
        let (rule, pool) = match pools.pool_of(value) {
            _ if self.hints.disposable => ("Duplicate", None),
            pool if self.change.old.as_ref().is_some_and(|old| values_of(old).contains(&value)) => {
                ("Kept", pool)
            }
            pool if pools.reserved_for(value) == key => ("Reservation", pool),
            pool if pools.last_owner(value) == key => ("CoolDown", pool),
            _ if own.is_none() => ("SharedRange", None),
            pool if pool == own => ("Pool", own),
            _ => ("PoolFallback", own),
        };
        Reason { value: Some(value), pool: pool.map(str::to_owned), rule }
    }

    /// Whether the API server's own choice of a value of this kind could break a rule.
    fn restricts(&self, membership: Membership, kind: Kind) -> bool {
        let by_pools = self.known.live.pools.steers(membership.pool(kind), &self.change.key, kind);
        match kind {
            Kind::Port => by_pools || !self.known.port_ranges().is_empty() || self.known.has_manual_ports(),
            Kind::V4 | Kind::V6 => by_pools && self.known.knows_addresses(),
        }
    }

    fn requests_unavailable_address(&self) -> bool {
        let addresses = &self.known.live.ledger.addresses;
        let requested = self.change.added(&self.change.new);
        requested
            .iter()
            .any(|value| matches!(value, Value::Address(address) if addresses.check(*address).is_err()))
    }

    /// Whether the Service requests a value of a pool that seems to be in use. If it was just released, it may be cooling down.
    fn requests_used_value(&self) -> bool {
        let live = &self.known.live;
        let mut pooled = self
            .change
            .added(&self.change.new)
            .into_iter()
            .filter(|value| live.pools.pool_of(*value).is_some());
        pooled.any(|value| live.ledger.contains(value))
    }

    /// Whether the Service's predecessor left an IPAddress that blocks an address which the Service requests or is entitled to.
    fn has_leftover(&self) -> bool {
        let (Change { key, new, old, .. }, pools) = (self.change, &self.known.live.pools);
        old.is_none()
            && self.known.entries_of(key).filter_map(Entry::address).map(Value::Address).any(|value| {
                pools.reserved_for(value) == Some(key)
                    || pools.last_owner(value) == Some(key)
                    || self.change.added(new).contains(&value)
            })
    }
}

/// Sets the node ports that `requested` leaves open.
fn port_patch(requested: &ServiceSpec, planned: &ServiceSpec) -> Vec<Operation> {
    let pairs = ports(requested).iter().zip(ports(planned)).enumerate();
    pairs
        .map(|(i, (before, after))| (format!("/spec/ports/{i}/nodePort"), before.node_port, after.node_port))
        .chain([(
            "/spec/healthCheckNodePort".to_owned(),
            requested.health_check_node_port,
            planned.health_check_node_port,
        )])
        .filter(|(_, before, after)| before.unwrap_or(0) == 0 && after.unwrap_or(0) != 0)
        .map(|(path, _, after)| Operation::set(path, after))
        .collect()
}
