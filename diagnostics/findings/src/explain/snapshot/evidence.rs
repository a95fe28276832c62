//! Queries about how complete a snapshot is, so that the findings draw only conclusions that the input supports.
//!
//! If a kind was not read, its objects are unknown rather than absent. A method named `knows_*` returns whether the snapshot has enough
//! objects of a kind to draw conclusions from them.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1 as core;
use service_allocators::ClusterFamilies;
use service_allocators::load_balancer::{ANNOUNCED_CONDITION, condition, is_load_balancer};
use service_client::objects::ObjectKind;
use service_client::text::Text;
use service_endpoints::objects::{NamedPort, Pod, Service, SliceManager};

use super::{Snapshot, Subject};
use crate::explain::code::IGNORE_ANNOTATION;
use crate::explain::nodes::Node;
use crate::explain::profile::Profile;
use crate::explain::related::{Key, ObjectId};
use crate::explain::report::Unknown;

/// Whether a pod's addresses were replaced by a placeholder, as in support bundles.
pub(crate) fn is_redacted(pod: &Pod) -> bool {
    pod.ips.iter().any(|ip| ip.is_ipv6().is_none())
}

impl Snapshot {
    /// Pass this reason to [`Self::mark_missing`] if the API server does not serve a kind.
    pub const NOT_SERVED: &'static str = "the server does not have this kind";

    pub(crate) fn selected_pods<'a>(&'a self, service: &Service) -> impl Iterator<Item = &'a Arc<Pod>> {
        let in_namespace = self.index.namespace(&service.namespace);
        in_namespace.into_iter().flat_map(|in_namespace| in_namespace.pods.pods_of(&service.name))
    }

    /// Whether the snapshot is known to contain the Service's pods. If so, an empty list of pods proves that the selector matches nothing.
    pub(crate) fn knows_pods_of(&self, service: &Service) -> bool {
        if self.selected_pods(service).next().is_some() {
            return true;
        }
        if self.related.changed.contains(&(service.namespace.to_string(), service.name.to_string())) {
            return self.knows(ObjectKind::Pods) || self.related.has_templates;
        }
        // A dump may have the pods of some namespaces only.
        let is_omitted = || {
            let in_namespace = self.index.namespace(&service.namespace);
            self.has_endpoints(service)
                && in_namespace.is_some_and(|in_namespace| in_namespace.pods.names().next().is_none())
        };
        self.knows(ObjectKind::Pods) && (self.is_from_server || !is_omitted())
    }

    /// Whether endpoints are published for a Service.
    pub(crate) fn has_endpoints(&self, service: &Service) -> bool {
        self.index.namespace(&service.namespace).is_some_and(|in_namespace| {
            let slices = in_namespace.slices_of(SliceManager::Slices, &service.name);
            slices.iter().any(|slice| !slice.endpoints.is_empty())
                || in_namespace.endpoints.get(&service.name).is_some_and(|object| object.ready > 0)
        })
    }

    /// Whether the state of a Service's pods is known, because they are stored pods or are predicted from manifests.
    ///
    /// The templates of stored workloads are not enough. They show labels and ports, but not which endpoints should be published.
    pub(crate) fn knows_state_of_pods(&self, service: &Service) -> bool {
        let is_changed =
            || self.related.changed.contains(&(service.namespace.to_string(), service.name.to_string()));
        self.knows_pods_of(service) && (self.knows(ObjectKind::Pods) || is_changed())
    }

    /// Whether the snapshot has enough information to compute a Service's desired endpoints.
    pub(crate) fn can_plan(&self, service: &Service) -> bool {
        self.knows_state_of_pods(service) && !self.selected_pods(service).any(|pod| is_redacted(pod))
    }

    pub(crate) fn knows_nodes(&self) -> bool {
        self.knows(ObjectKind::Nodes) && !self.related.predicted_nodes
    }

    /// Describes the failure of a Node. Returns `None` if the Node is ready and not silent, or was not read.
    pub(crate) fn node_failure(&self, node: &str) -> Option<String> {
        if self.index.is_silent(node) {
            return Some(format!(
                "node {node} is silent (Event NodeSilent: it neither renews its Lease nor answers)"
            ));
        }
        self.related.pools.nodes.get(node)?.failure()
    }

    /// Describes the failure of a pod's Node.
    ///
    /// Returns `None` for a finished pod, which no longer depends on its Node. Also returns `None` for a pod that is predicted from a
    /// manifest, because its Node is only an example.
    pub(crate) fn node_failure_of(&self, namespace: &Text, pod: &Pod) -> Option<String> {
        let failure = self.node_failure(pod.node.as_deref()?)?;
        let key = (Arc::clone(namespace), Arc::clone(&pod.name));
        (!pod.finished && !self.related.predicted_pods.contains_key(&key)).then_some(failure)
    }

    /// The known Nodes, in the form that the `ranges` report needs.
    pub(crate) fn node_objects(&self) -> Vec<core::Node> {
        self.related.pools.nodes.values().map(Node::to_object).collect()
    }

    /// Whether the objects come from a cluster that is known to have no Nodes.
    pub(crate) fn lacks_nodes(&self) -> bool {
        self.is_from_server && self.knows(ObjectKind::Nodes) && self.related.pools.nodes.is_empty()
    }

    /// Whether the `probe` command may be able to start pods. Pods cannot start in a cluster without nodes, or on the simulated nodes of
    /// the `lab` command.
    #[must_use]
    pub fn may_run_pods(&self) -> bool {
        !self.lacks_nodes() && !self.related.pools.nodes.values().any(Node::is_simulated)
    }

    pub(crate) fn knows_all_cidrs(&self) -> bool {
        self.families().is_some()
    }

    /// The cluster's IP families, from its default ServiceCIDR.
    pub(crate) fn families(&self) -> Option<ClusterFamilies> {
        self.cidrs.iter().find_map(ClusterFamilies::defined_by)
    }

    /// The labels of a namespace, for matching ServicePools. Returns `None` if the labels are unknown and a pool has a namespace selector.
    pub(crate) fn labels_for_pools(&self, namespace: &str) -> Option<BTreeMap<String, String>> {
        let are_labels_needed = || self.pools.iter().any(|pool| pool.spec.namespace_selector.is_some());
        self.related
            .namespace_labels
            .get(namespace)
            .cloned()
            .or_else(|| (!are_labels_needed()).then(BTreeMap::new))
    }

    /// Whether any Service comes from a cluster or a dump.
    pub(crate) fn has_stored_services(&self) -> bool {
        self.services.values().any(|service| service.metadata.uid.is_some())
    }

    /// All Services except those from manifests that the API server would reject.
    pub(crate) fn accepted_services(&self) -> impl Iterator<Item = (&Key, &core::Service)> {
        self.services.iter().filter(|(key, _)| !self.related.rejected.contains(*key))
    }

    /// Every port that a pod declares. An unnamed port has an empty name.
    pub(crate) fn ports_of<'a>(&'a self, namespace: &Text, pod: &'a Pod) -> &'a [NamedPort] {
        self.related.ports.get(&(Arc::clone(namespace), Arc::clone(&pod.name))).unwrap_or(&pod.named_ports)
    }

    pub(crate) fn profile_of(&self, namespace: &Text, pod: &Pod) -> Option<&Arc<Profile>> {
        self.related.profiles.get(&(Arc::clone(namespace), Arc::clone(&pod.name)))
    }

    /// Whether all Services of the namespace were read. If so, a Service that is not in the snapshot does not exist.
    pub(crate) fn has_all_services(&self) -> bool {
        !self.is_from_server || !matches!(self.subject, Subject::Service { .. }) || self.has_other_services
    }

    /// Whether any Service has the condition Announced set to true.
    #[must_use]
    pub fn expects_announcers(&self) -> bool {
        let mut conditions =
            self.services.values().filter_map(|service| condition(service, ANNOUNCED_CONDITION));
        conditions.any(|announced| announced.status == "True")
    }

    /// Whether there is a load balancer pool.
    #[must_use]
    pub fn has_load_balancer_pools(&self) -> bool {
        !self.related.pools.is_empty()
    }

    /// Whether a Service has the type LoadBalancer.
    #[must_use]
    pub fn has_load_balancers(&self) -> bool {
        let mut all = self.services.iter();
        all.any(|(key, service)| {
            is_load_balancer(service) && !self.related.is_context(&ObjectId::service(key))
        })
    }

    /// Whether a manifest defines a ServicePool or a NodePortRange, whose rules apply to every namespace.
    #[must_use]
    pub fn has_policy_manifests(&self) -> bool {
        self.related.has_allocation_policy_manifests
    }

    /// Records that the other Services in the subject's namespace were added too.
    pub fn mark_other_services_known(&mut self) {
        self.has_other_services = true;
    }

    /// The name to use in messages, such as `pod web-1`. A predicted pod is described by the kind and name of its manifest.
    pub(crate) fn describe_pod(&self, namespace: &Text, pod: &Pod) -> String {
        let manifest = self.related.predicted_pods.get(&(Arc::clone(namespace), Arc::clone(&pod.name)));
        manifest.map_or_else(|| format!("pod {}", pod.name), ToString::to_string)
    }

    /// The value of an object's [`IGNORE_ANNOTATION`].
    pub(crate) fn ignored_codes(&self, id: &ObjectId) -> &str {
        let stored = || self.services.get(&id.key)?.metadata.annotations.as_ref()?.get(IGNORE_ANNOTATION);
        self.related.sources.get(id).map(|source| &source.ignored).or_else(stored).map_or("", String::as_str)
    }

    /// Returns three sorts of gaps in the input: related kinds, such as NetworkPolicies, that could not be listed; redacted pod addresses;
    /// and unknown namespace labels that ServicePools need.
    pub(crate) fn other_unknowns(&self) -> Vec<Unknown> {
        let unreadable = self.related.unreadable.iter();
        let mut unknown: Vec<Unknown> = unreadable
            .map(|(kind, why)| Unknown {
                kind,
                why: why.clone(),
                means: "findings that need this kind are skipped",
            })
            .collect();
        if self.has_redacted_pods {
            let why = "pod addresses are redacted".to_owned();
            unknown.push(Unknown {
                kind: "podIP",
                why,
                means: "their IP families and published endpoints are not checked",
            });
        }
        if !self.pools.is_empty()
            && self
                .services
                .keys()
                .any(|key| self.subject.is_in(&key.0) && self.labels_for_pools(&key.0).is_none())
        {
            let why = "some namespaces' labels are unknown".to_owned();
            unknown.push(Unknown {
                kind: "Namespace",
                why,
                means: "pool membership is not checked in those namespaces",
            });
        }
        unknown
    }
}
