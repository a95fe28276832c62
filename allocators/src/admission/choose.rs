//! Plans the values that the caller is responsible for.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Service, ServiceSpec};
use rand::Rng;
use service_api::service::{cluster_ips, spec_of};

use super::rules::node_ports;
use super::{Admitted, Choose, NO_LABELS, Refusal, Request};
use crate::plan::{Plan, PlanOptions, Source};
use crate::pools::{Chooser, Kind, Pools, Value, values_of};
use crate::{Family, PlanError};

impl Request<'_> {
    /// Plans the prepared `service`, whose requested values have passed the rules.
    pub(super) fn choose(
        &self,
        service: Service,
        restricted: BTreeSet<Kind>,
        choose: Choose<'_>,
        rng: &mut impl Rng,
    ) -> Result<Admitted, Refusal> {
        let (ledger, no_pools) = (&self.tracker.ledger, Pools::default());
        let pools = if self.namespace_labels.is_some() { &self.tracker.pools } else { &no_pools };
        let chooser =
            Chooser::new(pools, &service, self.namespace_labels.unwrap_or(&NO_LABELS), self.now, rng);
        let chooser = chooser.exempt_if(self.is_exempt());
        let mut chooser = match choose {
            Choose::Missing { hints, .. } => chooser.with_hints(hints),
            Choose::Restricted { hints, possibly_held_for, .. } => (chooser.replacing(self.old))
                .with_hints(hints)
                .avoiding(possibly_held_for)
                .trusting(values_of(&service)),
            _ => chooser.replacing(self.old).trusting(self.ports_that_only_rules_restrict(&service)),
        };
        let mut admitted = Admitted {
            service,
            plan: Plan::empty(self.key()),
            added: Vec::new(),
            to_set: Vec::new(),
            restricted,
            requests_taken_address: false,
            shortage: None,
            warnings: Vec::new(),
        };
        let Admitted { service, plan, .. } = &mut admitted;
        let (source, options) = (&mut chooser, PlanOptions::default());
        let planned = match (choose, self.old) {
            (Choose::All, None) => ledger.plan_create_from(service, source, options).map(|all| *plan = all),
            (Choose::All, Some(old)) => {
                ledger.plan_update_from(old, service, source, options).map(|all| *plan = all)
            }
            (Choose::Later, old) => ledger.check_requests(old, service, source),
            (Choose::Missing { reusable, .. }, _) => ledger.plan_missing(service, reusable, source),
            (Choose::Restricted { is_dry_run, .. }, _) => {
                self.plan_restricted(&mut admitted, source, is_dry_run)
            }
            (Choose::Done { .. }, _) => Ok(()),
        };
        let (is_webhook, shortage) =
            (matches!(choose, Choose::Restricted { .. }), chooser.shortage().cloned());
        match planned {
            Ok(()) => {
                // kube-apiserver refuses a node port outside its range, so a mistyped one needs no warning.
                let is_possible = |value: &Value| !matches!(value, Value::Port(port) if ledger.ports.is_beyond_limit(*port));
                let added =
                    super::added(&admitted.service, self.old).into_iter().filter(is_possible).collect();
                Ok(Admitted { added, shortage, ..admitted })
            }
            Err(PlanError::Internal { message, cause }) if !(is_webhook && self.is_exempt()) => {
                Err(Refusal::NoFreeValue { message, cause, shortage: shortage.map(Box::new) })
            }
            Err(PlanError::Invalid(errors)) if !is_webhook => Err(Refusal::Invalid(errors)),
            // kube-apiserver chooses the values itself, or reports the error in its own words.
            Err(_) => Ok(Admitted { service: self.new.clone(), restricted: BTreeSet::new(), ..admitted }),
        }
    }

    /// The requested node ports that kube-apiserver itself would accept. The planner must not refuse one for being excluded or set aside,
    /// because the rules have let this Service have it.
    fn ports_that_only_rules_restrict(&self, service: &Service) -> Vec<Value> {
        let (ports, requested) = (&self.tracker.ledger.ports, super::added(service, self.old));
        let accepted = node_ports(service, &requested).filter(|(port, protocols)| {
            ports.ranges().0.iter().any(|range| range.contains(*port))
                && self.tracker.services_with_port(*port, *protocols).next().is_none()
        });
        accepted.map(|(port, _)| Value::Port(port)).collect()
    }

    /// Fills in the cluster IPs, the node ports, or both, if a rule restricts them.
    fn plan_restricted(
        &self,
        admitted: &mut Admitted,
        source: &mut impl Source,
        is_dry_run: bool,
    ) -> Result<(), PlanError> {
        let Admitted { service, plan, restricted, .. } = admitted;
        let (spec, ledger) = (service.spec.get_or_insert_default(), &self.tracker.ledger);
        let addresses = if restricted.contains(&Kind::V4) || restricted.contains(&Kind::V6) {
            self.plan_restricted_addresses(plan, spec, restricted, source)?
        } else {
            Vec::new()
        };
        let sets_ports = restricted.contains(&Kind::Port);
        if sets_ports {
            ledger.plan_ports(plan, self.old.map(spec_of), spec, source, PlanOptions::default())?;
        }

        // When kube-apiserver refuses one address of a dual-stack Service, it can leak the other, so that must not be a pool's.
        let is_unavailable = |value: &Value| matches!(value, Value::Address(address) if ledger.addresses.check(*address).is_err());
        let pools = &self.tracker.pools;
        let is_of_a_pool =
            |value: &Value| pools.pool_of(*value).is_some() || pools.reserved_for(*value).is_some();
        admitted.requests_taken_address =
            addresses.iter().any(is_of_a_pool) && super::added(self.new, self.old).iter().any(is_unavailable);
        // In a dry run, kube-apiserver checks a cluster IP against one of its ranges at random.
        let has_several_ranges = |family: Family| {
            ledger.addresses.usage().filter(|range| range.prefix.family() == family).count() > 1
        };
        let may_be_refused = admitted.requests_taken_address
            || (is_dry_run && [Family::V4, Family::V6].into_iter().any(has_several_ranges));
        let sets_addresses = !addresses.is_empty() && !may_be_refused;

        let in_request: BTreeSet<Value> = values_of(self.new).into_iter().collect();
        admitted.to_set = values_of(&admitted.service);
        admitted.to_set.retain(|value| {
            !in_request.contains(value)
                && if value.kind() == Kind::Port { sets_ports } else { sets_addresses }
        });
        Ok(())
    }

    /// Returns the chosen addresses.
    fn plan_restricted_addresses(
        &self,
        plan: &mut Plan,
        spec: &mut ServiceSpec,
        restricted: &BTreeSet<Kind>,
        source: &mut impl Source,
    ) -> Result<Vec<Value>, PlanError> {
        let requested = cluster_ips(spec).to_vec();
        match self.tracker.ledger.plan_addresses(
            plan,
            self.old.map(spec_of),
            spec,
            source,
            PlanOptions::default(),
        ) {
            // Older API servers accept spellings that the planner refuses, such as leading zeros. The ports still have to be chosen.
            Err(PlanError::Invalid(_)) if !requested.is_empty() => return Ok(Vec::new()),
            result => result?,
        }
        // Unrestricted addresses are left to the API server, because only the server knows whether the cluster still has two IP families.
        // Only trailing addresses are removed, because the first address cannot be unset while the second is set.
        let chosen = |text: &String| Value::parse(text).filter(|_| !requested.contains(text));
        let addresses = spec.cluster_ips.get_or_insert_default();
        while addresses
            .pop_if(|last| chosen(last).is_some_and(|value| !restricted.contains(&value.kind())))
            .is_some()
        {}
        Ok(addresses.iter().filter_map(chosen).collect())
    }
}
