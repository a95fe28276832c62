//! Logs changes of a Service's traffic policies and port numbers. They move traffic without changing any slice, so no reconcile would log them.

use service_client::objects::{TrafficPolicies, WatchedService};
use service_controllers_runtime::line_of;
use service_controllers_runtime::report::format::{POLICY, PORTS_CHANGED, TRAFFIC_POLICY_CHANGED};

use crate::logged::Routing;
use crate::state::State;

impl Routing {
    fn of(watched: &WatchedService) -> Self {
        let mut ports: Box<[i32]> = watched.service.spec.ports.iter().map(|port| port.port).collect();
        ports.sort_unstable();
        Self { policies: watched.policies, ports }
    }

    fn describe_ports(&self) -> String {
        let ports: Vec<String> = self.ports.iter().map(i32::to_string).collect();
        if ports.is_empty() { "none".to_owned() } else { ports.join(",") }
    }
}

impl State {
    pub(crate) fn apply_watched_service(&mut self, watched: &WatchedService) {
        let metadata = &watched.service.metadata;
        let (namespace, service) = (metadata.namespace.as_str(), metadata.name.as_str());
        let uid = |state: &Self| state.index.service(namespace, service).map(|cached| cached.uid.clone());
        let old_uid = uid(self);
        self.apply_service(&watched.service);
        let key = self.index.names(namespace, service);
        let new = Routing::of(watched);
        let old = self.routing.insert(key, new.clone());
        // Only the leader logs, and a new or recreated Service has not changed.
        let Some(&controller) = self.running.first() else { return };
        let Some(old) = old.filter(|_| old_uid == uid(self)) else { return };
        if old.ports != new.ports {
            let change = format!("{} -> {}", old.describe_ports(), new.describe_ports());
            line_of!(
                controller,
                info,
                controller = controller.name(),
                namespace,
                service,
                decision = change.as_str(),
                "{PORTS_CHANGED}"
            );
        }
        if let Some(change) = describe_change(old.policies, new.policies) {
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
