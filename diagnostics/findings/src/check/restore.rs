//! Checks the pools that only reserve, such as those of an export: whether their reservations can work, and how far a restore has come.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::Serialize;
use service_allocators::admission::Enforcer;
use service_api::crds::is_exported;
use service_client::objects::ObjectKind;

use super::{CheckReport, Scope};
use crate::explain::code::{Code, is_ignored};
use crate::explain::finding::Finding;
use crate::explain::related::{Key, ObjectId};
use crate::explain::report::Severity;
use crate::explain::reservations::{Reservations, State};
use crate::explain::{Lookup, Snapshot};
use crate::input::{OTHER_SERVICES, WEBHOOK_CONFIGURATIONS};
use crate::words::{counted, listed};

/// The Services of an export, each as `namespace/name` in one of four lists.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Restore {
    /// The Services that have all their exported values.
    pub restored: BTreeSet<String>,
    /// The Services that lack an exported value, or have it on another port.
    pub with_other_values: BTreeSet<String>,
    /// The Services that do not exist.
    pub missing: BTreeSet<String>,
    /// The Services that are not restored, and for which `ReservationUnused` is silenced.
    pub excused: BTreeSet<String>,
}

impl Restore {
    /// Whether every Service has its values or is excused.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.with_other_values.is_empty() && self.missing.is_empty()
    }

    /// The number of restored Services, and then a line that names the first Services of each other list.
    #[must_use]
    pub fn describe(&self) -> Vec<String> {
        let others = [
            ("With other values", &self.with_other_values),
            ("Not created yet", &self.missing),
            ("Excused", &self.excused),
        ];
        let total = self.restored.len() + others.iter().map(|(_, services)| services.len()).sum::<usize>();
        let count = format!(
            "The restore is {}: the values of {} of {} are back.",
            if self.is_complete() { "complete" } else { "incomplete" },
            self.restored.len(),
            counted(total, "exported Service")
        );
        let lists = others.into_iter().filter(|(_, services)| !services.is_empty());
        let lists =
            lists.map(|(title, services)| format!("{title} ({}): {}.", services.len(), listed(services)));
        [count].into_iter().chain(lists).collect()
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.with_other_values.extend(other.with_other_values);
        self.missing.extend(other.missing);
        self.excused.extend(other.excused);
        self.restored.extend(other.restored);
        self.restored.retain(|name| !self.with_other_values.contains(name) && !self.excused.contains(name));
    }
}

impl CheckReport {
    /// Adds the findings for the pools that only reserve, and counts the Services of the exported ones.
    pub(super) fn add_reserving_pools(&mut self, lookup: &Lookup<'_>, snapshot: &Snapshot, scope: &Scope) {
        let related = &snapshot.related;
        let namespace = scope.namespace.as_deref();
        let reservations = Reservations::new(&lookup.origins, &lookup.balancers.allocator, namespace);
        let service_pools = (snapshot.pools.iter().filter(|pool| pool.purpose().only_reserves()))
            .map(|pool| ("ServicePool", &pool.metadata, reservations.of_service_pool(pool)));
        let balancer_pools = (related.pools.load_balancer_pools.values())
            .filter(|pool| pool.purpose().only_reserves())
            .map(|pool| ("LoadBalancerPool", &pool.metadata, reservations.of_load_balancer_pool(pool)));
        let is_excused = |key: &Key| is_excused(snapshot, scope, key);

        let mut for_webhook = Vec::new();
        let mut are_restored = BTreeMap::<Key, bool>::new();
        for (kind, metadata, all) in service_pools.chain(balancer_pools) {
            let id = ObjectId::new(kind, "", metadata.name.as_deref().unwrap_or_default());
            let is_from_file = related.is_from_file(&id);
            let is_in_scope = scope.is_cluster_wide() || is_from_file;
            if is_in_scope && kind == "ServicePool" && !all.is_empty() {
                for_webhook.push(id.clone());
            }
            let is_unchecked = is_in_scope && kind == "LoadBalancerPool" && related.pools.is_incomplete;
            let mut findings = Vec::from_iter(is_unchecked.then(|| {
                Code::ReservationBlocked.note(
                    "Its addresses were not checked, because not all load balancer pools could be read.",
                )
            }));
            for reserved in all {
                if let State::Blocked(blocked) = &reserved.state
                    && (is_from_file || namespace.is_none_or(|own| own == reserved.service.0))
                    && !(is_exported(metadata) && is_excused(&reserved.service))
                {
                    findings.push(Code::ReservationBlocked.warning(format!("{blocked}.")));
                }
                if is_in_scope && is_exported(metadata) {
                    *are_restored.entry(reserved.service).or_insert(true) &=
                        matches!(reserved.state, State::Held);
                }
            }
            self.add(snapshot, scope, &id, findings);
        }
        if let Some(first) = for_webhook.first() {
            self.add(snapshot, scope, first, Vec::from_iter(check_webhook(snapshot, &for_webhook)));
        }
        // A manifest of an existing Service hides the values that the cluster has.
        let is_simulated = |key: &Key| related.changed.contains(key) && !related.created.contains(key);
        if !can_count(snapshot, scope) || are_restored.keys().any(is_simulated) {
            return;
        }
        for (key, is_restored) in are_restored {
            let restore = self.restore.get_or_insert_default();
            let list = match reservations.stored_service(&key) {
                _ if is_restored => &mut restore.restored,
                _ if is_excused(&key) => &mut restore.excused,
                Some(_) => &mut restore.with_other_values,
                None => &mut restore.missing,
            };
            list.insert(format!("{}/{}", key.0, key.1));
        }
    }
}

/// Whether `ReservationUnused` is silenced for this Service. A rule that silences it everywhere excuses no Service.
fn is_excused(snapshot: &Snapshot, scope: &Scope, key: &Key) -> bool {
    let code = Code::ReservationUnused.name();
    is_ignored(snapshot.ignored_codes(&ObjectId::service(key)), code)
        || scope.ignore.iter().any(|rule| rule.names_objects() && rule.matches(code, key))
}

/// Reports that the cluster has no working webhook for the reservations of these ServicePools, or that this is unknown.
fn check_webhook(snapshot: &Snapshot, pools: &[ObjectId]) -> Option<Finding> {
    let pools =
        format!("{} ({})", counted(pools.len(), "ServicePool"), listed(pools.iter().map(|id| &id.key.1)));
    if let Some(why) = snapshot.related.why_unreadable(WEBHOOK_CONFIGURATIONS) {
        return Some(Code::ReservationsNotEnforced.note(format!(
            "The reservations of {pools} need the webhook. Whether the cluster has it was not checked: {why}"
        )));
    }
    let message = if snapshot.related.enforcer == Enforcer::Nothing {
        format!(
            "The cluster has no webhook, so nothing honors the reservations of {pools}. New Services get other values."
        )
    } else if snapshot.related.is_webhook_down {
        format!(
            "The webhook has no ready pod, so nothing honors the reservations of {pools}. New Services fail or get other values."
        )
    } else {
        return None;
    };
    Some(Code::ReservationsNotEnforced.problem(message))
}

/// Whether the input shows all Services, and all pools that are in scope. Otherwise a count could call a restore complete that is not.
fn can_count(snapshot: &Snapshot, scope: &Scope) -> bool {
    let related = &snapshot.related;
    let is_rejected = |(id, findings): (&ObjectId, &Vec<(Finding, _)>)| {
        id.kind.ends_with("Pool") && findings.iter().any(|(finding, _)| finding.severity == Severity::Problem)
    };
    if related.findings.iter().any(is_rejected) || !related.pool_errors.is_empty() || related.unread.is_some()
    {
        false
    } else if scope.only_changed {
        related.why_unreadable(OTHER_SERVICES).is_none()
    } else {
        let knows_services = snapshot.is_from_server || snapshot.has_stored_services();
        scope.is_cluster_wide()
            && knows_services
            && snapshot.knows(ObjectKind::Pools)
            && !related.pools.is_incomplete
    }
}
