//! Copies a node's topology labels to its pods, like upstream's `PodTopologyLabels` admission plugin.

use serde_json::Value;
use service_api::keys;

use crate::registry::fields::object_at;
use crate::registry::{Registry, Tx};

/// The node labels that are copied.
const LABELS: [&str; 2] = ["topology.kubernetes.io/region", keys::ZONE];

/// Copies the topology labels of `node` to the pod, overwriting the pod's own values. Does nothing if the node does not exist.
pub(in crate::registry) fn copy_labels(pod: &mut Value, node: &str, tx: &Tx<'_>, registry: &Registry) {
    let Some(id) = registry.id("", "nodes") else { return };
    let Some(node) = tx.get(id, "", node).and_then(|stored| stored.parse().ok()) else { return };
    copy(pod, &node);
}

fn copy(pod: &mut Value, node: &Value) {
    let node_labels = node.pointer("/metadata/labels").and_then(Value::as_object);
    let labels = node_labels.into_iter().flatten().filter(|(key, _)| LABELS.contains(&key.as_str()));
    for (key, value) in labels {
        if let Some(pod_labels) = object_at(pod, &["metadata", "labels"]) {
            pod_labels.insert(key.clone(), value.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_topology_labels_are_copied() {
        let node = json!({"metadata": {"labels": {LABELS[1]: "a", "kubernetes.io/hostname": "n"}}});
        let mut pod = json!({"metadata": {"name": "p"}});
        copy(&mut pod, &node);
        assert_eq!(pod["metadata"]["labels"], json!({LABELS[1]: "a"}));
        pod["metadata"]["labels"] = json!({LABELS[1]: "other", "app": "x"});
        copy(&mut pod, &node);
        assert_eq!(pod["metadata"]["labels"], json!({LABELS[1]: "a", "app": "x"}));
        let mut pod = json!({"metadata": {"name": "p"}});
        copy(&mut pod, &json!({"metadata": {"name": "n"}}));
        assert_eq!(pod, json!({"metadata": {"name": "p"}}));
    }
}
