//! The announcer's own metrics.
//!
//! The *holder* of an address is the node that announces it. After an address has moved to another node, the new holder forwards the
//! packets of established connections to the previous holders.

use std::net::IpAddr;

use prometheus_client::metrics::{counter::Counter, family::Family, gauge::Gauge};
use prometheus_client::registry::Registry;

use crate::plan::model::ElectionResult;

type Gauges = Family<Vec<(&'static str, String)>, Gauge>;

/// The metrics of an announcer.
#[derive(Clone, Debug, Default)]
pub struct AnnouncerMetrics {
    addresses: Gauges,
    announced: Gauges,
    takeovers: Counter,
    forwarding: Gauges,
    forwarded_packets: Family<[(&'static str, &'static str); 1], Counter>,
    pub(crate) malformed_packets: Counter,
    pub(crate) peers: Gauge,
    pub(crate) blocked_peers: Gauge,
    pub(crate) without_endpoints: Gauge,
}

impl AnnouncerMetrics {
    /// Creates the metrics and adds them to `registry`.
    pub fn register(registry: &mut Registry) -> Self {
        let new = Self::default();
        let registry = registry.sub_registry_with_prefix("service_announcer");
        registry.register(
            "addresses",
            "Load balancer addresses by their state on this node",
            new.addresses.clone(),
        );
        registry.register("announced", "1 for each address that this node announces", new.announced.clone());
        registry.register(
            "takeovers",
            "Times that this process began to announce an address",
            new.takeovers.clone(),
        );
        registry.register(
            "malformed_packets",
            "Malformed ARP, NDP and heartbeat packets that were dropped",
            new.malformed_packets.clone(),
        );
        registry.register("peers", "Other nodes whose heartbeats arrive", new.peers.clone());
        registry.register(
            "blocked_peers",
            "Other nodes that answer probes although their heartbeats do not arrive",
            new.blocked_peers.clone(),
        );
        registry.register(
            "addresses_without_endpoints",
            "Unannounced addresses whose Services have the Local policy and no endpoints",
            new.without_endpoints.clone(),
        );
        registry.register("forwarding", "1 for each previous holder to which this node forwards the established connections of an address", new.forwarding.clone());
        registry.register(
            "forwarded_packets",
            "Packets of moved connections that this node sent to another node, or received and served",
            new.forwarded_packets.clone(),
        );
        new.count_forwarded(0, 0);
        for state in ["announced", "standby", "conflict", "unannounced"] {
            new.add_to_state_gauge(state, 0);
        }
        new
    }

    /// Updates the metrics for an address whose election result has changed from `old` to `new`.
    pub(crate) fn update(&self, address: IpAddr, old: Option<&ElectionResult>, new: Option<&ElectionResult>) {
        let is_held = |election_result| matches!(election_result, Some(&ElectionResult::Held { .. }));
        if is_held(new) && !is_held(old) {
            self.takeovers.inc();
        }
        for (election_result, change) in [(old, -1), (new, 1)] {
            let (state, interfaces) = match election_result {
                None => continue,
                Some(ElectionResult::Held { interfaces, .. }) => ("announced", &interfaces[..]),
                Some(ElectionResult::HeldBy(..)) => ("standby", &[][..]),
                Some(ElectionResult::Conflict(_)) => ("conflict", &[][..]),
                Some(_) => ("unannounced", &[][..]),
            };
            self.add_to_state_gauge(state, change);
            for interface in interfaces {
                // An interface name may contain quotes, and label values are not escaped.
                let interface = interface.replace(['"', '\\'], "_");
                let labels = vec![("address", address.to_string()), ("interface", interface)];
                if change > 0 {
                    self.announced.get_or_create(&labels).set(1);
                } else {
                    self.announced.remove(&labels);
                }
            }
        }
    }

    pub(crate) fn set_forwarding(&self, address: IpAddr, target: &str, is_active: bool) {
        let labels = vec![("address", address.to_string()), ("target", target.to_owned())];
        if is_active {
            self.forwarding.get_or_create(&labels).set(1);
        } else {
            self.forwarding.remove(&labels);
        }
    }

    pub(crate) fn count_forwarded(&self, sent: u64, received: u64) {
        for (direction, packets) in [("sent", sent), ("received", received)] {
            self.forwarded_packets.get_or_create(&[("direction", direction)]).inc_by(packets);
        }
    }

    fn add_to_state_gauge(&self, state: &str, change: i64) {
        self.addresses.get_or_create(&vec![("state", state.to_owned())]).inc_by(change);
    }
}
