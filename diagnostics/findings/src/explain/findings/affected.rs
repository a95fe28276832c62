//! Finds the Services whose traffic may be affected by the manifests, even if the manifests do not change those Services or their pods.

use foldhash::HashSet;

use super::{Application, Lookup};
use crate::explain::related::{Key, ObjectId, selects};

impl<'a> Lookup<'a> {
    /// Returns the affected Services. A manifest affects a Service if it does one of the following:
    ///
    /// - It refers to the Service, as an Ingress does.
    /// - It defines the workload of the Service's pods or clients.
    /// - It is a ConfigMap or NetworkPolicy for the Service's pods or clients.
    ///
    /// A load balancer pool affects every Service that uses pools, and a ServicePool or NodePortRange affects all Services.
    pub(crate) fn affected(&self) -> HashSet<&'a Key> {
        let related = &self.snapshot.related;
        let workloads: HashSet<(&str, &str)> = related
            .templates
            .iter()
            .filter(|(_, template)| !template.stored)
            .map(|(id, _)| (id.key.0.as_str(), id.key.1.as_str()))
            .collect();
        let policies: Vec<_> = related
            .policies
            .iter()
            .filter(|((namespace, name), _)| {
                related.is_from_file(&ObjectId::new("NetworkPolicy", namespace, name))
            })
            .map(|((namespace, _), policy)| (namespace, &policy.selector))
            .chain(related.replaced_policies.iter().map(|(namespace, selector)| (namespace, selector)))
            .collect();
        let is_affected = |app: &Application<'_>| {
            let namespace: &str = app.namespace;
            workloads.contains(&(namespace, app.workload()))
                || policies.iter().any(|(policy_namespace, selector)| {
                    *policy_namespace == namespace && selects(selector, app.labels)
                })
                || app
                    .profile
                    .containers
                    .iter()
                    .any(|container| container.reads_any(namespace, &related.config_maps))
        };

        let mut keys = HashSet::default();
        for app in self.applications.iter().filter(|app| is_affected(app)) {
            keys.extend(self.services_of(app));
        }
        let with_affected_clients =
            self.clients.iter().filter(|(_, clients)| clients.iter().any(|client| is_affected(&client.app)));
        keys.extend(with_affected_clients.map(|(key, _)| *key));
        let referenced_by_manifests =
            self.references.iter().filter(|(_, all)| all.iter().any(|(id, _)| related.is_from_file(id)));
        keys.extend(referenced_by_manifests.map(|(key, _)| *key));
        for (_, monitor) in related.monitors.iter().filter(|(id, _)| related.is_from_file(id)) {
            let monitored = self.snapshot.services.iter().filter(|(key, service)| {
                monitor.namespaces.contains(&key.0)
                    && monitor.selector.matches(&service.metadata.labels.clone().unwrap_or_default())
            });
            keys.extend(monitored.map(|(key, _)| key));
        }
        keys.extend(self.balancers.planned.keys().filter(|_| related.has_pool_manifests));
        keys.extend(self.snapshot.services.keys().filter(|_| related.has_allocation_policy_manifests));
        keys
    }
}
