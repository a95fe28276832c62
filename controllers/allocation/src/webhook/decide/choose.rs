//! Uses the planner of `service-allocators` to choose the cluster IPs and node ports that a Service leaves unset.
//!
//! A *claim* sets a value aside for one request until the Service is stored.

use k8s_openapi::api::core::v1::{Service, ServiceSpec};
use rand::Rng;
use service_allocators::plan::Source;
use service_allocators::pools::{
    self, Allocated, Chooser, Kind, Membership, Share, Shortage, Value, values_of,
};
use service_allocators::port::DEFAULT_RANGE;
use service_allocators::{Plan, PlanError, PlanOptions};
use service_api::service::{cluster_ips, ports, spec_of};

use super::least_recently_used::LeastRecentlyUsed;
use super::{ChosenValue, Decision, Input, Reason, WaitReason};
use crate::webhook::patch::{self, Operation};
use crate::webhook::review::Verdict;

const NO_ADDRESSES: &str =
    "ServicePool addresses are ignored: they need the ServiceCIDR API of Kubernetes 1.33 or later";

/// The Service as the API server would store it with our values.
struct Choice {
    service: Service,
    /// The pools that select the Service.
    membership: Membership,
    addresses: Addresses,
    sets_ports: bool,
}

/// What the response does about the cluster IPs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Addresses {
    /// The Service has requested them, or the API server may choose them.
    Untouched,
    /// The response sets them.
    Set,
    /// The Service requests one address that seems unavailable. When kube-apiserver rejects one address of a dual-stack Service, it can
    /// leak the other address. So the response does not set the other address from a pool.
    Withheld,
}

impl Input<'_> {
    /// Makes one random choice of the values that the Service needs.
    pub(super) fn choose(&self, share: Share, rng: &mut impl Rng) -> Decision {
        let service = self.change.prepared();
        let mut chooser = Chooser::new(self.cache.pool_state(), &service, self.namespace, self.now, rng)
            .replacing(self.change.old.as_ref())
            .within(share)
            .exempt_if(self.change.is_system)
            .with_hints(self.hints);
        let membership = chooser.membership();
        match self.fill_in(
            service,
            membership,
            &mut LeastRecentlyUsed { source: &mut chooser, cache: self.cache },
        ) {
            Ok(choice) => self.admit(&choice, chooser.shortage()),
            Err(PlanError::Internal { message, .. }) if !self.change.is_system => {
                no_free_value(message, chooser.shortage())
            }
            // The API server reports an invalid Service with its own message.
            Err(_) => Decision::default(),
        }
    }

    /// Fills in the cluster IPs, the node ports, or both. A kind of value is filled in only if the API server's own choice could break a
    /// rule.
    fn fill_in(
        &self,
        mut service: Service,
        membership: Membership,
        source: &mut impl Source,
    ) -> Result<Choice, PlanError> {
        let spec = service.spec.get_or_insert_default();
        let mut plan = Plan::empty(self.change.key.clone());
        let addresses = if self.restricts(membership, Kind::V4) || self.restricts(membership, Kind::V6) {
            self.fill_in_addresses(&mut plan, spec, membership, source)?
        } else {
            Addresses::Untouched
        };
        let sets_ports = self.restricts(membership, Kind::Port);
        if sets_ports {
            self.cache.allocations().plan_ports(
                &mut plan,
                self.old_spec(),
                spec,
                source,
                PlanOptions::default(),
            )?;
        }
        Ok(Choice { service, membership, addresses, sets_ports })
    }

    fn fill_in_addresses(
        &self,
        plan: &mut Plan,
        spec: &mut ServiceSpec,
        membership: Membership,
        source: &mut impl Source,
    ) -> Result<Addresses, PlanError> {
        let requested = cluster_ips(spec).to_vec();
        match self.cache.allocations().plan_addresses(
            plan,
            self.old_spec(),
            spec,
            source,
            PlanOptions::default(),
        ) {
            // Older API servers accept spellings that the planner rejects, such as leading zeros. The ports still have to be chosen.
            Err(PlanError::Invalid(_)) if !requested.is_empty() => {}
            result => result?,
        }
        // Unrestricted addresses are left to the API server, because only the server knows whether the cluster still has two IP families.
        // Only trailing addresses are removed, because the first address cannot be unset while the second is set.
        let addresses = spec.cluster_ips.get_or_insert_default();
        let is_unrestricted = |text: &mut String| {
            !requested.contains(text)
                && Value::parse(text).is_some_and(|value| !self.restricts(membership, value.kind()))
        };
        while addresses.pop_if(is_unrestricted).is_some() {}
        let has_chosen = !plan.take_addresses.is_empty() && requested != cluster_ips(spec);
        let is_from_a_pool = cluster_ips(spec)
            .iter()
            .filter(|text| !requested.contains(text))
            .filter_map(|text| Value::parse(text))
            .any(|value| self.cache.is_in_a_pool(value));
        Ok(if has_chosen && is_from_a_pool && self.requests_unavailable_address() {
            Addresses::Withheld
        } else if has_chosen && !self.leaves_addresses_to_server() {
            Addresses::Set
        } else {
            Addresses::Untouched
        })
    }

    fn old_spec(&self) -> Option<&ServiceSpec> {
        self.change.old.as_ref().map(spec_of)
    }

    fn admit(&self, choice: &Choice, shortage: Option<&Shortage>) -> Decision {
        let chosen = self.chosen_values(choice);
        let patch = self.patch_for(choice, &chosen);
        let added = self.allocatable(&choice.service);
        let is_claimed = |value: &Value| {
            !self.change.dry_run
                && (chosen.contains(value) || self.restricts(choice.membership, value.kind()))
        };
        let is_withheld = choice.addresses == Addresses::Withheld;
        Decision {
            verdict: if patch.is_empty() { Verdict::Admit } else { Verdict::Patch(patch) },
            warnings: self.warnings_for(choice, shortage),
            chosen: added.iter().copied().filter(|value| chosen.contains(value)).collect(),
            claim: added.iter().copied().filter(is_claimed).collect(),
            wait_reason: shortage
                .map(wait_reason_for_shortage)
                .or(is_withheld.then_some(WaitReason::CacheMayLag)),
            exhausted: exhausted_pools(shortage),
            descriptions: self.describe(&choice.service, &chosen),
            ..Decision::default()
        }
    }

    /// The values that the API server will allocate for `service`. A mistyped node port needs neither a claim nor a warning.
    fn allocatable(&self, service: &Service) -> Vec<Value> {
        let mut added = self.change.added(service);
        added.retain(|value| !self.is_outside_port_range(*value));
        added
    }

    /// The values that the response sets.
    fn chosen_values(&self, choice: &Choice) -> Vec<Value> {
        let in_request = values_of(&self.change.new);
        let is_set = |value: &Value| match value.kind() {
            Kind::Port => choice.sets_ports,
            Kind::V4 | Kind::V6 => choice.addresses == Addresses::Set,
        };
        values_of(&choice.service)
            .into_iter()
            .filter(|value| !in_request.contains(value) && is_set(value))
            .collect()
    }

    fn patch_for(&self, choice: &Choice, chosen: &[Value]) -> Vec<Operation> {
        let spec = spec_of(&choice.service);
        let mut operations = Vec::new();
        if choice.addresses == Addresses::Set {
            operations.push(Operation::set("/spec/clusterIP", spec.cluster_ip.clone()));
            operations.push(Operation::set("/spec/clusterIPs", cluster_ips(spec)));
        }
        if choice.sets_ports {
            operations.extend(port_patch(spec_of(&self.change.new), spec));
        }
        if !chosen.is_empty() {
            operations.push(patch::mark(&self.change.new, chosen));
        }
        operations
    }

    fn warnings_for(&self, choice: &Choice, shortage: Option<&Shortage>) -> Vec<String> {
        let mut warnings = Vec::from_iter(shortage.map(|shortage| shortage.message.clone()));
        let added = self.allocatable(&choice.service);
        warnings.extend(self.check(&added).warnings);
        warnings.extend(added.iter().filter_map(|value| self.hints.leak_notice(*value)));
        let (policy, old) = (self.cache.policy(self.now), self.change.old.as_ref());
        let unused = policy.unused_reservations(&choice.service, old);
        warnings.extend(unused.into_iter().map(|reservation| reservation.message));
        warnings.extend(policy.ambiguous_reservations(&choice.service, old, &values_of(&self.change.new)));
        let has_address_pool =
            [Kind::V4, Kind::V6].into_iter().any(|kind| choice.membership.pool(kind).is_some());
        if self.change.old.is_none() && has_address_pool && !self.cache.knows_addresses() {
            warnings.push(NO_ADDRESSES.to_owned());
        }
        warnings
    }

    /// Describes the values that the response sets and those that the request adds, for the log.
    fn describe(&self, service: &Service, chosen: &[Value]) -> Vec<ChosenValue> {
        let policy = self.cache.policy(self.now);
        let stored = self.change.old.as_ref().map_or_default(values_of);
        let with_pool = |mut description: Allocated| {
            let value = description.subject.value;
            if stored.contains(&value) {
                description.reason = pools::Reason::Kept;
            }
            let pool = match &description.reason {
                pools::Reason::SharedRange => None,
                pools::Reason::Fallback { pool, .. } => Some(pool.clone()),
                _ => policy.pools.pool_of(value).map(str::to_owned),
            };
            ChosenValue { description, pool }
        };
        // The API server will reject a value outside its ranges.
        let mut requested = self.requested();
        requested.retain(|value| match value {
            Value::Address(address) => self.cache.allocations().addresses.is_usable(*address),
            Value::Port(_) => !self.is_outside_port_range(*value),
        });
        let values = [chosen, &requested].concat();
        policy.describe(service, self.namespace, &values, &requested).into_iter().map(with_pool).collect()
    }

    /// Whether the API server's own choice of a value of this kind could break a rule.
    fn restricts(&self, membership: Membership, kind: Kind) -> bool {
        let by_pools = self.cache.pool_state().restricts(membership.pool(kind), kind);
        match kind {
            Kind::Port => by_pools || self.cache.has_manual_ports() || self.ranges_restrict_ports(),
            Kind::V4 | Kind::V6 => by_pools && self.cache.knows_addresses(),
        }
    }

    /// Whether the API server might choose a port of a NodePortRange. If it cannot, the webhook leaves the choice to the server, so that a
    /// wrong `--service-node-port-range` harms no Service.
    fn ranges_restrict_ports(&self) -> bool {
        let (ledger, server) = (&self.cache.allocations().ports, self.cache.configured_ports());
        let mut ranges = self.cache.port_ranges().iter();
        ranges.any(|(name, range)| name == DEFAULT_RANGE || ledger.server_might_choose_from(server, range))
    }

    fn requests_unavailable_address(&self) -> bool {
        let addresses = &self.cache.allocations().addresses;
        self.requested()
            .iter()
            .any(|value| matches!(value, Value::Address(address) if addresses.check(*address).is_err()))
    }
}

fn no_free_value(message: String, shortage: Option<&Shortage>) -> Decision {
    let exhausted = exhausted_pools(shortage);
    let reason = Reason { value: None, pool: exhausted.first().cloned(), rule: "NoFreeValue" };
    let wait_reason = Some(shortage.map_or(WaitReason::CacheMayLag, wait_reason_for_shortage));
    Decision { wait_reason, exhausted, ..Decision::reject(message, reason) }
}

const fn wait_reason_for_shortage(shortage: &Shortage) -> WaitReason {
    if shortage.pending { WaitReason::PendingClaims } else { WaitReason::CacheMayLag }
}

fn exhausted_pools(shortage: Option<&Shortage>) -> Vec<String> {
    shortage.map_or_default(|shortage| shortage.pools.clone())
}

/// Sets the node ports that `requested` leaves unset.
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
