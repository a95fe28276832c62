//! Logs changes of a Service's traffic policies. They move traffic without changing any slice, so no reconcile would log them.

use service_client::objects::{TrafficPolicies, WatchedService};
use service_controllers_runtime::line_of;
use service_controllers_runtime::report::format::{POLICY, TRAFFIC_POLICY_CHANGED};

use crate::state::State;

impl State {
    pub(crate) fn apply_watched_service(&mut self, watched: &WatchedService) {
        let metadata = &watched.service.metadata;
        let (namespace, service) = (metadata.namespace.as_str(), metadata.name.as_str());
        let uid = |state: &Self| state.index.service(namespace, service).map(|cached| cached.uid.clone());
        let old_uid = uid(self);
        self.apply_service(&watched.service);
        let key = self.index.names(namespace, service);
        let old = if watched.policies == TrafficPolicies::default() {
            self.traffic_policies.remove(&key)
        } else {
            self.traffic_policies.insert(key, watched.policies)
        };
        // Only the leader logs, and a new or recreated Service has not changed.
        if let Some(&controller) = self.running.first()
            && old_uid == uid(self)
            && let Some(change) = describe_change(old.unwrap_or_default(), watched.policies)
        {
            line_of!(
                controller,
                info,
                controller = controller.name(),
                namespace,
                service,
                { POLICY } = change.as_str(),
                "{TRAFFIC_POLICY_CHANGED}"
            );
        }
    }
}

/// Describes the changed policies, as in `internalTrafficPolicy Cluster -> Local`.
fn describe_change(old: TrafficPolicies, new: TrafficPolicies) -> Option<String> {
    let name = |is_local: bool| if is_local { "Local" } else { "Cluster" };
    let fields = [
        ("internalTrafficPolicy", old.is_internal_local, new.is_internal_local),
        ("externalTrafficPolicy", old.is_external_local, new.is_external_local),
    ];
    let changed: Vec<String> = fields
        .into_iter()
        .filter(|(_, old, new)| old != new)
        .map(|(field, old, new)| format!("{field} {} -> {}", name(old), name(new)))
        .collect();
    (!changed.is_empty()).then(|| changed.join(", "))
}
