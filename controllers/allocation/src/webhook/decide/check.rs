//! Checks the values of a Service against the rules of pools, ranges and NodePorts.
//!
//! A full pool may let a Service take a value from elsewhere. Such a value is a *fallback*.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Service;
use service_allocators::Family;
use service_allocators::pools::{Value, Violation, values_of};
use service_api::service;
use service_controller::report::words::few;

use super::{Decision, Input, Reason, WaitReason};
use crate::webhook::review::Change;

impl Input<'_> {
    /// Rejects the request if one of `values` breaks a rule. A system Service (see `Change::is_system`) gets warnings instead.
    /// Any Service gets a warning for a value that its pool allows only as a fallback.
    pub(super) fn check(&self, values: &[Value]) -> Decision {
        let found = self.violations(&self.change.new, values);
        let (fallbacks, violations): (Vec<_>, Vec<_>) = found.into_iter().partition(Violation::is_fallback);
        let mut broken = violations
            .iter()
            .map(|violation| (violation.rejection(), Reason::from(violation)))
            .chain(values.iter().filter_map(|value| self.conflict_with_node_port(*value)));
        if !self.change.is_system
            && let Some((message, reason)) = broken.next()
        {
            return Decision::reject(message, reason);
        }
        let warnings = broken.map(|(message, _)| message).chain(fallbacks.iter().map(ToString::to_string));
        Decision { warnings: warnings.collect(), ..Decision::default() }
    }

    /// Rejects a request that allocates, unless the annotations `require-pool` hold. A system Service gets a warning instead.
    pub(super) fn check_required_pool(&self) -> Decision {
        let checked = self.cache.pool_state().check_required(
            &self.change.new,
            Some(self.namespace),
            self.required_pool,
        );
        let Some(unmet) = checked.err().filter(|_| self.change.allocates) else { return Decision::default() };
        if self.change.is_system {
            return Decision { warnings: vec![unmet.to_string()], ..Decision::default() };
        }
        let reason = Reason { value: None, pool: None, rule: "PoolRequired" };
        // The pool may have been created just before the Service.
        Decision { wait_reason: Some(WaitReason::CacheMayLag), ..Decision::reject(unmet.to_string(), reason) }
    }

    /// The message and reason for a rejection, if a user has taken the port by creating a NodePort. The API server does not check that.
    fn conflict_with_node_port(&self, value: Value) -> Option<(String, Reason)> {
        let Value::Port(port) = value else { return None };
        let name = &self.cache.manual_port(port, &self.change.key)?.name;
        let message = format!("node port {name} is already allocated (see `kubectl get nodeport {name}`)");
        Some((message, Reason { value: Some(value), pool: None, rule: "PortAlreadyAllocated" }))
    }

    /// The violations that an update causes by changing the Service's labels. Only the values that the Service keeps are checked.
    pub(super) fn violations_by_labels(&self) -> Vec<Violation> {
        let Change { new, old: Some(old), .. } = self.change else { return Vec::new() };
        let mut updated = new.clone();
        service::prepare_update_keeping_node_ports(&mut updated, old);
        let added = self.change.added(&updated);
        let mut kept = values_of(&updated);
        kept.retain(|value| !added.contains(value));
        let before = self.violations(old, &kept);
        let mut after = self.violations(new, &kept);
        after.retain(|violation| !before.contains(violation));
        after
    }

    /// Checks `values` against the rules that apply to a Service with the labels of `service`.
    fn violations(&self, service: &Service, values: &[Value]) -> Vec<Violation> {
        let no_labels = BTreeMap::new();
        let labels = service.metadata.labels.as_ref().unwrap_or(&no_labels);
        self.cache.policy(self.now).check(
            &self.change.key,
            labels,
            Some(self.namespace),
            values.iter().copied(),
        )
    }

    /// A warning that lists the ranges, if the Service requests an address outside them. The API server's rejection names no range.
    pub(super) fn out_of_range(&self) -> Option<String> {
        let address = self.requested().into_iter().find_map(|value| match value {
            Value::Address(address) if !self.cache.allocations().addresses.is_usable(address) => {
                Some(address)
            }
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
}
