//! Describes for the log why a pod gets no traffic. No plan depends on this.

use service_client::objects::{NodeWire, PodDetails};

use super::Index;
use crate::cache::{Endpoint, Pod, Target};
use crate::controller::{Controller, Key};
use crate::text::Text;

impl Index {
    /// Records whether a Node has failed. A Node without a `Ready` condition, as in the lab, does not count as failed.
    pub(super) fn record_node_readiness(&mut self, name: &Text, node: &NodeWire) {
        if node
            .status
            .conditions
            .iter()
            .any(|condition| condition.r#type == "Ready" && condition.status != "True")
        {
            self.unready_nodes.insert(name.clone());
        } else {
            self.unready_nodes.remove(name);
        }
    }

    /// Why a pod is not a ready endpoint of a Service, according to the cache.
    #[must_use]
    pub fn why_left(&self, key: &Key, endpoint: &Endpoint) -> Option<String> {
        let service =
            self.service(&key.namespace, &key.name).filter(|_| key.controller == Controller::Slices)?;
        let (pods, name) = (&self.namespace(&key.namespace)?.pods, endpoint.pod()?);
        let Some((pod, _)) = pods.get(name) else { return Some("deleted".to_owned()) };
        let reasons = [
            (service.external_name, "the Service is an ExternalName"),
            (service.selector.is_none(), "the Service has no selector"),
            (matches!(&endpoint.target, Some(Target::Pod { uid, .. }) if *uid != pod.uid), "recreated"),
            (pods.pod_of(&key.name, name).is_none(), "not selected"),
            (pod.can_be_endpoint() && !pod.ips.contains(endpoint.addresses.first()?), "its address changed"),
        ];
        let reason = reasons.into_iter().find_map(|(applies, reason)| applies.then(|| reason.to_owned()));
        reason.or_else(|| self.why_unavailable(&key.namespace, pod))
    }

    /// Why a pod should get no traffic from any Service, as in `failed: Evicted`, or `None` if it is healthy.
    fn why_unavailable(&self, namespace: &str, pod: &Pod) -> Option<String> {
        let PodDetails { has_failed, reason, .. } =
            self.namespace(namespace)?.pod_details.get(&pod.name).cloned().unwrap_or_default();
        let node = pod.node.as_ref();
        let states = [
            // A deleted pod also gets a final phase, which only shows how its containers handled the signal.
            (pod.finished && pod.terminating, "terminated"),
            (has_failed, "failed"),
            (pod.finished, "completed"),
            (node.is_some_and(|node| !self.nodes.contains_key(node)), "its Node is gone"),
            (pod.terminating, "terminating"),
            (
                !pod.ready && node.is_some_and(|node| self.unready_nodes.contains(node)),
                "its Node is not ready",
            ),
            (!pod.ready, "not ready"),
        ];
        let state = states.into_iter().find_map(|(applies, state)| applies.then_some(state))?;
        Some(reason.map_or_else(|| state.to_owned(), |reason| format!("{state}: {reason}")))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};
    use service_client::objects::WatchedPod;

    use super::*;

    fn apply(index: &mut Index, is_deleted: bool, status: &Value) -> Option<String> {
        let metadata = json!({"namespace": "shop", "name": "web", "deletionTimestamp": is_deleted.then_some("2026-01-01T00:00:00Z")});
        let wire: WatchedPod =
            from_value(json!({"metadata": metadata, "spec": {"nodeName": "n"}, "status": status})).unwrap();
        index.apply_pod(&wire.pod);
        index.apply_pod_details(&wire);
        index.why_unavailable("shop", index.namespace("shop").unwrap().pods.get("web").unwrap().0)
    }

    fn condition(kind: &str, status: &str) -> Value {
        json!({"conditions": [{"type": kind, "status": status, "reason": "PreemptionByScheduler"}]})
    }

    fn set_node(index: &mut Index, status: &Value) {
        index.apply_node(&from_value(json!({"metadata": {"name": "n"}, "status": status})).unwrap());
    }

    #[test]
    fn the_reason_follows_the_status_and_is_dropped_with_the_pod() {
        let mut index = Index::default();
        set_node(&mut index, &json!({}));
        for (is_deleted, status, expected) in [
            (false, json!({"phase": "Failed", "reason": "Evicted"}), "failed: Evicted"),
            (false, json!({"phase": "Succeeded"}), "completed"),
            (false, json!({"phase": "Failed", "reason": "x), other-pod (deleted"}), "failed"),
            (false, json!({"phase": "Failed", "reason": "x".repeat(65)}), "failed"),
            (false, condition("Ready", "False"), "not ready"),
            (true, condition("DisruptionTarget", "True"), "terminating: PreemptionByScheduler"),
            (true, condition("DisruptionTarget", "False"), "terminating"),
            (true, json!({"phase": "Failed"}), "terminated"),
        ] {
            assert_eq!(apply(&mut index, is_deleted, &status).as_deref(), Some(expected), "{status}");
        }
        index.delete_pod("shop", "web");
        assert!(index.namespace("shop").unwrap().pod_details.is_empty());
    }

    #[test]
    fn a_node_is_blamed_only_while_it_and_the_pod_are_not_ready() {
        let mut index = Index::default();
        for (node, pod, expected) in [
            ("Unknown", "False", Some("its Node is not ready")),
            ("True", "False", Some("not ready")),
            ("False", "True", None),
        ] {
            set_node(&mut index, &condition("Ready", node));
            assert_eq!(apply(&mut index, false, &condition("Ready", pod)).as_deref(), expected);
        }
        index.delete_node("n");
        assert_eq!(apply(&mut index, false, &json!({})).as_deref(), Some("its Node is gone"));
        assert!(index.unready_nodes.is_empty());
    }
}
