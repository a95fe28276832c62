//! Manages the Node objects of the simulated nodes. It creates them at startup, updates existing ones to match the current flags, and
//! completes a Node that a user creates manually.
//!
//! When the lab restarts with other flags, the new flags take precedence over the stored Nodes. If `--nodes` is now lower, the surplus
//! Nodes are deleted, as a cloud provider would do, and their pods are handled like the pods of any lost node. A user's manual changes to
//! a Node are preserved as long as the flags stay the same.

use std::sync::Arc;

use ipnet::IpNet;
use jiff::Timestamp;
use serde_json::{Value, json};
use service_api::address::Family;
use service_api::lab_nodes::{NO_NETWORK, SIMULATED};

use super::SimulatedNode;
use super::simulated_node::{GIVEN_ZONE, MAX_NODES, ZONE, numbered};
use crate::local::{Local, NODES, ignore_not_found};
use crate::registry::error::ApiError;
use crate::registry::object::meta;
use crate::registry::verbs::Api;

/// Returns the simulated nodes that an earlier run of the lab stored in the data directory.
/// If `families` is `None`, each node keeps the IP families of its stored pod CIDRs.
pub fn stored(api: Arc<Api>, families: Option<&[Family]>) -> Vec<SimulatedNode> {
    let local = Local::new(api, "kubelet");
    let stored_node = |number| {
        let node = local.get(NODES, "", &numbered(number, &[]).name).filter(is_simulated)?;
        let zone = node["metadata"]["annotations"][GIVEN_ZONE].as_str().map(str::to_owned);
        Some(SimulatedNode { zone, ..numbered(number, families.unwrap_or(&families_of(&node)?)) })
    };
    (1..=MAX_NODES).filter_map(stored_node).collect()
}

/// The IP families of a Node's pod CIDRs.
fn families_of(node: &Value) -> Option<Vec<Family>> {
    let family = |cidr: &Value| Some(Family::of(cidr.as_str()?.parse::<IpNet>().ok()?.addr()));
    node["spec"]["podCIDRs"].as_array()?.iter().map(family).collect()
}

/// Creates the Node objects of the simulated nodes, updates existing ones to match, and deletes surplus ones.
///
/// # Errors
/// Fails if the API server rejects a write.
pub(super) fn register(
    local: &Local,
    simulated_nodes: &[SimulatedNode],
    now: Timestamp,
) -> Result<(), ApiError> {
    for simulated in simulated_nodes {
        match local.get(NODES, "", &simulated.name) {
            None => create(local, simulated, now)?,
            Some(node) => reconcile_node(local, simulated, &node, now)?,
        }
    }
    let is_requested =
        |node: &Value| simulated_nodes.iter().any(|simulated| simulated.name == meta(node, "name"));
    for node in local.list(NODES, None).iter().filter(|node| is_simulated(node) && !is_requested(node)) {
        let name = meta(node, "name");
        tracing::warn!(
            node = name,
            nodes = simulated_nodes.len(),
            "removing a node that exceeds the count set by --nodes"
        );
        ignore_not_found(local.delete(NODES, ("", name), None, Some(meta(node, "uid"))))?;
    }
    Ok(())
}

/// Sets or removes the label that marks nodes without a network. An existing Node can have an outdated label, because the same data
/// directory may be used first with `--network` and then without it, or the reverse.
///
/// # Errors
/// Fails if the API server rejects an update.
pub(super) fn label_network(local: &Local, has_network: bool) -> Result<(), ApiError> {
    for node in local.list(NODES, None).iter().filter(|node| is_simulated(node)) {
        ignore_not_found(local.update(NODES, ("", meta(node, "name")), |node| {
            if has_network {
                remove_key(node, "/metadata/labels", NO_NETWORK);
            } else {
                node["metadata"]["labels"][NO_NETWORK] = json!("true");
            }
        }))?;
    }
    Ok(())
}

/// Fills in the labels, annotations, pod CIDRs and status of a Node that a client created without a status.
///
/// # Errors
/// Fails if the API server rejects an update.
pub(super) fn fill_in_node(local: &Local, simulated: &SimulatedNode, now: Timestamp) -> Result<(), ApiError> {
    let namespaced_name = ("", simulated.name.as_str());
    ignore_not_found(local.update(NODES, namespaced_name, |node| {
        if let Value::Object(labels) = simulated.labels() {
            for (label, value) in labels {
                let existing = &mut node["metadata"]["labels"][label];
                if existing.is_null() {
                    *existing = value;
                }
            }
        }
        node["metadata"]["annotations"][SIMULATED] = json!("true");
        node["metadata"]["annotations"][GIVEN_ZONE] = json!(simulated.zone);
        if simulated.zone.is_none() {
            remove_key(node, "/metadata/annotations", GIVEN_ZONE);
        }
        if node.pointer("/spec/podCIDRs").is_none_or(|ranges| ranges.as_array().is_none_or(Vec::is_empty)) {
            let ranges = simulated.pod_cidrs();
            node["spec"]["podCIDR"] = ranges[0].clone();
            node["spec"]["podCIDRs"] = ranges;
        }
    }))?;
    ignore_not_found(
        local.update_status(NODES, namespaced_name, |node| node["status"] = simulated.status(now)),
    )
}

fn create(local: &Local, simulated: &SimulatedNode, now: Timestamp) -> Result<(), ApiError> {
    match local.create(NODES, "", &simulated.object(now)) {
        Err(error) if error.code() != 409 => Err(error),
        _ => Ok(()),
    }
}

fn reconcile_node(
    local: &Local,
    simulated: &SimulatedNode,
    node: &Value,
    now: Timestamp,
) -> Result<(), ApiError> {
    let name = simulated.name.as_str();
    if node.pointer("/spec/podCIDRs") != Some(&simulated.pod_cidrs()) {
        // The pod CIDRs of a Node are immutable.
        tracing::warn!(
            node = name,
            "recreating a node whose pod CIDRs do not match the cluster's IP families"
        );
        ignore_not_found(local.delete(NODES, ("", name), None, Some(meta(node, "uid"))))?;
        return create(local, simulated, now);
    }
    if let Some(change) = zone_change(simulated, node) {
        tracing::warn!(
            node = name,
            from = change.from,
            to = change.to,
            "moving a node to the zone set by --zones"
        );
        ignore_not_found(local.update(NODES, ("", name), |node| move_to_zone(simulated, node)))?;
    }
    Ok(())
}

/// A move from one zone to another. An empty string means no zone.
#[derive(Debug, PartialEq, Eq)]
struct ZoneChange {
    from: String,
    to: String,
}

/// Returns the zone change if `--zones` now assigns a different zone than it did before. Otherwise, a manually set zone is kept.
fn zone_change(simulated: &SimulatedNode, node: &Value) -> Option<ZoneChange> {
    let value = |map: &str, key: &str| {
        node.pointer(map).and_then(|map| map.get(key)).and_then(Value::as_str).unwrap_or_default().to_owned()
    };
    let label = value("/metadata/labels", ZONE);
    let assigned_zone = Some(value("/metadata/annotations", GIVEN_ZONE)).filter(|zone| !zone.is_empty());
    if assigned_zone.is_none() && simulated.zone.is_none() {
        return None;
    }
    let to = simulated.zone.clone().unwrap_or_default();
    (assigned_zone.as_ref().unwrap_or(&label) != &to).then_some(ZoneChange { from: label, to })
}

fn move_to_zone(simulated: &SimulatedNode, node: &mut Value) {
    if let Some(zone) = &simulated.zone {
        node["metadata"]["labels"][ZONE] = json!(zone);
        node["metadata"]["annotations"][GIVEN_ZONE] = json!(zone);
    } else {
        remove_key(node, "/metadata/labels", ZONE);
        remove_key(node, "/metadata/annotations", GIVEN_ZONE);
    }
}

fn remove_key(node: &mut Value, map: &str, key: &str) {
    if let Some(map) = node.pointer_mut(map).and_then(Value::as_object_mut) {
        map.remove(key);
    }
}

fn is_simulated(node: &Value) -> bool {
    node.pointer("/metadata/annotations").is_some_and(|annotations| annotations[SIMULATED] == "true")
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use service_api::address::Family;

    use super::*;
    use crate::nodes::{Settings, simulated_nodes};
    use crate::testing;

    fn requested_nodes(count: usize, zones: &[&str], families: &[Family]) -> Vec<SimulatedNode> {
        let zones = zones.iter().map(|zone| (*zone).to_owned()).collect();
        simulated_nodes(&Settings { count, zones }, families).unwrap()
    }

    fn zones(local: &Local) -> Vec<String> {
        let zone = |node: &Value| node["metadata"]["labels"][ZONE].as_str().unwrap_or("-").to_owned();
        local.list(NODES, None).iter().map(zone).collect()
    }

    #[rstest]
    #[case::the_same(&["a", "b"], &["a", "b", "a"])]
    #[case::different_zones(&["x", "y"], &["x", "y", "x"])]
    #[case::none(&[], &["-", "-", "-"])]
    fn zones_follow_the_flags_of_the_latest_start(#[case] later: &[&str], #[case] expected: &[&str]) {
        let local = Local::new(testing::api(), "kubelet");
        let now = Timestamp::UNIX_EPOCH;
        register(&local, &requested_nodes(3, &["a", "b"], &[Family::V4]), now).unwrap();
        register(&local, &requested_nodes(3, later, &[Family::V4]), now).unwrap();
        assert_eq!(zones(&local), expected);
    }

    #[test]
    fn a_manually_set_zone_is_kept() {
        let local = Local::new(testing::api(), "kubelet");
        let simulated_nodes = requested_nodes(2, &["a"], &[Family::V4]);
        register(&local, &simulated_nodes, Timestamp::UNIX_EPOCH).unwrap();
        local
            .update(NODES, ("", "k8s-node-2"), |node| node["metadata"]["labels"][ZONE] = json!("mine"))
            .unwrap();
        register(&local, &simulated_nodes, Timestamp::UNIX_EPOCH).unwrap();
        assert_eq!(zones(&local), ["a", "mine"]);
    }

    #[rstest]
    fn registering_the_stored_nodes_again_changes_nothing(
        #[values(&[Family::V4][..], &[Family::V6][..], &[Family::V6, Family::V4][..])] families: &[Family],
        #[values(&[][..], &["a"][..])] zones: &[&str],
    ) {
        let api = testing::api();
        let local = Local::new(Arc::clone(&api), "kubelet");
        register(&local, &requested_nodes(2, zones, families), Timestamp::UNIX_EPOCH).unwrap();
        local
            .update(NODES, ("", "k8s-node-2"), |node| node["metadata"]["labels"][ZONE] = json!("mine"))
            .unwrap();
        let before = local.list(NODES, None);
        register(&local, &stored(api, None), Timestamp::UNIX_EPOCH).unwrap();
        assert_eq!(local.list(NODES, None), before);
    }

    #[test]
    fn surplus_nodes_are_deleted_and_nodes_with_other_ip_families_are_recreated() {
        let local = Local::new(testing::api(), "kubelet");
        register(&local, &requested_nodes(3, &[], &[Family::V4]), Timestamp::UNIX_EPOCH).unwrap();
        local.create(NODES, "", &json!({"metadata": {"name": "mine"}})).unwrap();
        let both = [Family::V4, Family::V6];
        register(&local, &requested_nodes(2, &[], &both), Timestamp::UNIX_EPOCH).unwrap();
        let nodes = local.list(NODES, None);
        let names: Vec<&str> = nodes.iter().map(|node| meta(node, "name")).collect();
        assert_eq!(names, ["k8s-node-1", "k8s-node-2", "mine"]);
        assert_eq!(nodes[0]["spec"]["podCIDRs"], json!(["10.244.1.0/24", "fd00:10:244:1::/64"]));
    }

    #[test]
    fn a_manually_created_node_is_filled_in() {
        let local = Local::new(testing::api(), "kubelet");
        local
            .create(NODES, "", &json!({"metadata": {"name": "k8s-node-1", "labels": {ZONE: "mine"}}}))
            .unwrap();
        fill_in_node(&local, &requested_nodes(1, &["a"], &[Family::V6])[0], Timestamp::UNIX_EPOCH).unwrap();
        let node = local.get(NODES, "", "k8s-node-1").unwrap();
        assert_eq!(node["spec"]["podCIDRs"], json!(["fd00:10:244:1::/64"]));
        assert_eq!(node["status"]["conditions"][3]["status"], json!("True"));
        assert_eq!(zones(&local), ["mine"]);
    }
}
