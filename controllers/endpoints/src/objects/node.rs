//! The cached form of a Node.

use std::sync::Arc;

use service_api::keys;
use service_client::objects::NodeWire;
use service_client::text::Text;
use smallvec::SmallVec;

use super::{Hints, Interners};

/// The fields of a Node that determine the zones and hints of endpoints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// The label `topology.kubernetes.io/zone`.
    pub zone: Option<Text>,
    /// `status.allocatable.cpu` in millicores, or 0 if it is absent.
    pub cpu: i64,
    /// Whether the Ready condition is True.
    pub ready: bool,
    /// Whether the Node has a control plane role label. The CPU of such a Node does not count for `topology-mode: Auto`.
    pub control_plane: bool,
    /// The hints that endpoints on this Node get under `PreferSameZone`, or `None` if the Node has no zone.
    pub zone_hints: Option<Arc<Hints>>,
    /// The hints that endpoints on this Node get under `PreferSameNode`. They name the Node, and its zone if it has one.
    pub node_hints: Arc<Hints>,
}

impl Node {
    /// Converts a decoded Node.
    pub(crate) fn read(wire: &NodeWire, interners: &mut Interners) -> Self {
        let label = |key: &str| wire.metadata.labels.get(key);
        let zone = label(keys::ZONE).and_then(|zone| interners.non_empty_text(zone));
        let zones: SmallVec<Text, 1> = zone.iter().cloned().collect();
        let name = interners.texts.text(&wire.metadata.name);
        let node_hints = Hints { zones: zones.clone(), nodes: [name].into_iter().collect() };
        Self {
            zone_hints: zone.as_ref().map(|_| interners.hints(Hints { zones, ..Hints::default() })),
            node_hints: interners.hints(node_hints),
            zone,
            cpu: wire.status.cpu().map_or(0, milli),
            ready: wire.status.conditions.iter().any(|c| c.r#type == "Ready" && c.status == "True"),
            control_plane: keys::CONTROL_PLANE_ROLES.iter().any(|role| label(role).is_some()),
        }
    }
}

/// Parses a resource quantity into thousandths, rounded up. Returns 0 if it is invalid.
#[must_use]
pub(crate) fn milli(quantity: &str) -> i64 {
    const SUFFIXES: [(&str, f64); 15] = [
        ("Ki", 1024.0),
        ("Mi", 1_048_576.0),
        ("Gi", 1_073_741_824.0),
        ("Ti", 1_099_511_627_776.0),
        ("Pi", 1_125_899_906_842_624.0),
        ("Ei", 1_152_921_504_606_846_976.0),
        ("n", 1e-9),
        ("u", 1e-6),
        ("m", 1e-3),
        ("k", 1e3),
        ("M", 1e6),
        ("G", 1e9),
        ("T", 1e12),
        ("P", 1e15),
        ("E", 1e18),
    ];
    let (number, factor) = SUFFIXES
        .iter()
        .find_map(|(suffix, factor)| quantity.strip_suffix(suffix).map(|number| (number, *factor)))
        .unwrap_or((quantity, 1.0));
    let value = number.parse::<f64>().unwrap_or(0.0) * factor * 1000.0;
    #[allow(clippy::cast_possible_truncation)] // a quantity that is too large saturates at `i64::MAX`
    {
        (value - 1e-6).ceil().max(0.0) as i64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[rstest::rstest]
    #[case("4", 4000)]
    #[case("3900m", 3900)]
    #[case("0.5", 500)]
    #[case("1500u", 2)]
    #[case("2k", 2_000_000)]
    #[case("0", 0)]
    #[case("junk", 0)]
    #[case("1e1", 10_000)]
    fn quantities_are_parsed_into_thousandths(#[case] quantity: &str, #[case] thousandths: i64) {
        assert_eq!(milli(quantity), thousandths);
    }
}
