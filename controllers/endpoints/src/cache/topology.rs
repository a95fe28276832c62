//! The zones' shares of the cluster's CPU, and the number of endpoints that each zone needs.
//!
//! A pure function computes the shares from the Nodes, or returns the reason why they are unknown.

use std::collections::BTreeMap;
use std::sync::Arc;

use foldhash::HashMap;
use service_client::text::Text;

use crate::objects::Node;

/// The zones' shares of the allocatable CPU of the ready Nodes. Control plane Nodes do not count.
#[derive(Clone, Debug, PartialEq)]
pub enum Topology {
    /// The share of each zone. They add up to 1.
    Shares(BTreeMap<Text, f64>),
    /// The shares cannot be computed.
    Unknown {
        /// The reason. If a specific Node is the cause, the reason names that Node.
        why: String,
        /// Whether the cause is a ready Node without a zone or without CPU.
        lacks_node_info: bool,
    },
}

impl Default for Topology {
    fn default() -> Self {
        Self::Unknown { why: "there are no ready nodes".to_owned(), lacks_node_info: false }
    }
}

impl Topology {
    /// Computes the shares for these Nodes. They are unknown if any ready Node has no zone or no CPU, or if the cluster has only one zone
    /// (KEP-2433).
    #[must_use]
    pub(crate) fn of(nodes: &HashMap<Text, Node>) -> Self {
        Self::of_nodes(nodes.iter())
    }

    pub(super) fn of_nodes<'a>(nodes: impl Iterator<Item = (&'a Text, &'a Node)>) -> Self {
        let mut cpu: BTreeMap<Text, i64> = BTreeMap::new();
        for (name, node) in nodes.filter(|(_, n)| n.ready && !n.control_plane) {
            match &node.zone {
                None => {
                    return Self::Unknown {
                        why: format!("node {name} has no label topology.kubernetes.io/zone"),
                        lacks_node_info: true,
                    };
                }
                Some(_) if node.cpu == 0 => {
                    return Self::Unknown {
                        why: format!("node {name} has no allocatable CPU"),
                        lacks_node_info: true,
                    };
                }
                Some(zone) => *cpu.entry(Arc::clone(zone)).or_default() += node.cpu,
            }
        }
        match cpu.len() {
            0 => Self::default(),
            1 => Self::Unknown {
                why: format!(
                    "all ready nodes are in zone {}; control plane nodes do not count",
                    cpu.keys().next().map_or("", |zone| zone)
                ),
                lacks_node_info: false,
            },
            _ => {
                #[allow(clippy::cast_precision_loss)] // far below 2^52 thousandths of a CPU
                let total = cpu.values().sum::<i64>() as f64;
                #[allow(clippy::cast_precision_loss)]
                Self::Shares(cpu.into_iter().map(|(zone, cpu)| (zone, cpu as f64 / total)).collect())
            }
        }
    }
}

/// The fraction by which an endpoint's traffic may exceed an even share.
const OVERLOAD_THRESHOLD: f64 = 0.2;
/// To stay within the overload threshold, a zone needs at least this fraction of its proportional number of endpoints.
const MINIMUM_FRACTION: f64 = 1.0 / (1.0 + OVERLOAD_THRESHOLD);

/// The number of ready endpoints that are hinted for each zone.
pub type CountByZone = BTreeMap<Text, usize>;

/// Returns the smallest number of endpoints that keeps a zone within the overload threshold. `share` is the zone's share of the CPU, and
/// `endpoints` is the number of ready endpoints in all zones.
#[allow(clippy::cast_precision_loss, clippy::cast_possible_truncation, clippy::cast_sign_loss)] // counts of endpoints
pub fn minimum(share: f64, endpoints: usize) -> usize {
    (share * endpoints as f64 * MINIMUM_FRACTION).ceil() as usize
}

/// Whether there are hints, and they give some zone fewer endpoints than its minimum, or the zones' shares are unknown.
pub(crate) fn are_overloaded(hinted: &CountByZone, topology: &Topology) -> bool {
    let total = hinted.values().sum();
    let Topology::Shares(shares) = topology else { return total > 0 };
    shares.iter().any(|(zone, share)| hinted.get(zone).copied().unwrap_or(0) < minimum(*share, total))
}
