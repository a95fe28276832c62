//! Adds Nodes to a snapshot.

use serde_json::Value;
use service_client::objects::NodeWire;

use super::{Snapshot, read};

impl Snapshot {
    pub(super) fn add_node(&mut self, json: &[u8]) -> Result<(), serde_json::Error> {
        let node = read(json).or_else(|error| read_without_kubelet(json).ok_or(error))?;
        self.index.apply_node(&node);
        self.related.pools.add_node(json);
        Ok(())
    }
}

/// Only the controllers connect to a kubelet, so a dump may have redacted its address and port in any way.
fn read_without_kubelet(json: &[u8]) -> Option<NodeWire> {
    let mut node: Value = serde_json::from_slice(json).ok()?;
    let status = node.get_mut("status")?.as_object_mut()?;
    status.remove("addresses");
    status.remove("daemonEndpoints");
    read(node.to_string().as_bytes()).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::{Snapshot, Subject};

    #[rstest::rstest]
    #[case("addresses", json!("REDACTED"))]
    #[case("addresses", json!([{"type": "InternalIP", "address": null}]))]
    #[case("daemonEndpoints", json!({"kubeletEndpoint": {"Port": "***"}}))]
    fn only_the_address_of_the_kubelet_may_be_invalid(#[case] field: &str, #[case] value: Value) {
        let mut snapshot = Snapshot::new(Subject::All);
        let ready = json!([{"type": "Ready", "status": "True"}]);
        let mut node = json!({"metadata": {"name": "a"}, "status": {"conditions": ready, field: value}});
        snapshot.add_node(node.to_string().as_bytes()).unwrap();
        assert!(snapshot.index.nodes["a"].ready);
        node["status"]["conditions"] = json!("REDACTED");
        assert!(snapshot.add_node(node.to_string().as_bytes()).is_err());
    }
}
