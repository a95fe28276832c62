//! Turns an admitted request into a response: its JSON patch, its claim and its lines for the log.

use service_allocators::admission::Admitted;
use service_allocators::pools::{self, Allocated, Kind, Value, values_of};
use service_api::service::{cluster_ips, ports, spec_of};

use super::{ChosenValue, Decision, Input, WaitReason};
use crate::webhook::patch::{self, Operation};
use crate::webhook::review::Verdict;

impl Input<'_> {
    pub(super) fn respond_with(&self, admitted: &Admitted) -> Decision {
        let Admitted { added, to_set, restricted, shortage, warnings, .. } = admitted;
        let patch = self.patch_for(admitted);
        let is_claimed = |value: &Value| {
            !self.change.dry_run && (to_set.contains(value) || restricted.contains(&value.kind()))
        };
        let awaits_release = admitted.requests_taken_address.then_some(WaitReason::CacheMayLag);
        Decision {
            verdict: if patch.is_empty() { Verdict::Admit } else { Verdict::Patch(patch) },
            warnings: warnings.iter().map(ToString::to_string).collect(),
            chosen: added.iter().copied().filter(|value| to_set.contains(value)).collect(),
            claim: added.iter().copied().filter(is_claimed).collect(),
            wait_reason: shortage.as_ref().map(WaitReason::of).or(awaits_release),
            exhausted: shortage.as_ref().map_or_default(|shortage| shortage.pools.clone()),
            descriptions: self.describe(admitted),
            ..Decision::default()
        }
    }

    fn patch_for(&self, Admitted { service, to_set, restricted, .. }: &Admitted) -> Vec<Operation> {
        let (requested, planned) = (spec_of(&self.change.new), spec_of(service));
        let mut operations = Vec::new();
        if to_set.iter().any(|value| value.kind() != Kind::Port) {
            operations.push(Operation::set("/spec/clusterIP", planned.cluster_ip.clone()));
            operations.push(Operation::set("/spec/clusterIPs", cluster_ips(planned)));
        }
        if restricted.contains(&Kind::Port) {
            let pairs = ports(requested).iter().zip(ports(planned)).enumerate();
            let node_ports = pairs.map(|(i, (before, after))| {
                (format!("/spec/ports/{i}/nodePort"), before.node_port, after.node_port)
            });
            let health_check = (
                "/spec/healthCheckNodePort".to_owned(),
                requested.health_check_node_port,
                planned.health_check_node_port,
            );
            let filled_in = node_ports
                .chain([health_check])
                .filter(|(_, before, after)| before.unwrap_or(0) == 0 && after.unwrap_or(0) != 0);
            operations.extend(filled_in.map(|(path, _, after)| Operation::set(path, after)));
        }
        if !to_set.is_empty() {
            operations.push(patch::mark(&self.change.new, to_set));
        }
        operations
    }

    /// Describes the values that the response sets and those that the request adds, for the log.
    fn describe(&self, Admitted { service, added, to_set, .. }: &Admitted) -> Vec<ChosenValue> {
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
        // The API server will reject an address outside its ranges.
        let is_out_of_range = |value: &Value| matches!(value, Value::Address(address) if !policy.ledger.addresses.is_usable(*address));
        let mut requested = self.change.requested();
        requested.retain(|value| added.contains(value) && !is_out_of_range(value));
        let values = [&to_set[..], &requested].concat();
        policy.describe(service, self.namespace, &values, &requested).into_iter().map(with_pool).collect()
    }
}
