//! Finds the cause of a failed connection by comparing it with the other connections of the probe.
//!
//! From the lowest to the highest, the layers are endpoints, cluster IP, node ports and external addresses. If a failure in a lower layer
//! explains a failed connection, that connection gets no cause of its own. So each fault is reported only once.

use super::connection::{ClientKind, Connection, Outcome, Target, TargetKind};
use super::plan::Plan;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    NoEndpoints,
    /// An endpoint is reachable, but refuses every connection.
    Refused,
    /// An endpoint accepted connections at first, and then stopped responding to every client.
    Stalled,
    /// Packets to an endpoint are lost, and the loss is not known to be limited to traffic between nodes.
    PacketsDropped,
    /// An endpoint responds to some pods, but traffic from another node does not reach it.
    CrossNode,
    /// An endpoint on the host network responds, but not to clients on other nodes.
    NodeFirewall,
    /// The pods of a headless Service do not accept connections on its port.
    HeadlessPort,
    /// `internalTrafficPolicy` is `Local`, and the client's node has no endpoint.
    InternalLocal,
    /// `externalTrafficPolicy` is `Local`, and the node of the node port has no endpoint.
    ExternalLocal,
    /// The endpoints respond, but a node's proxy does not forward traffic to them.
    Proxy,
    /// A backend cannot reach its own Service, although other pods can.
    Hairpin,
    /// A node port works for some clients, but not for others.
    NodePortFiltered,
    /// A node port times out for every client that was tried.
    NodePortTimesOut,
    ExternalAddress,
    Dns,
    /// An error that gives no information about the network.
    Other,
}

/// The connections of one route, which is one Service port in one IP family, together with the DNS lookups.
pub(super) struct Evidence<'a> {
    pub(crate) plan: &'a Plan,
    pub(crate) connections: Vec<&'a Connection>,
}

impl Evidence<'_> {
    pub(super) fn any(&self, kind: TargetKind, matches: impl Fn(&Connection) -> bool) -> bool {
        self.connections.iter().any(|other| other.to.kind == kind && matches(other))
    }

    /// The cause of a failure. Returns `None` if the failure is only an effect of another failure.
    pub(super) fn cause(&self, failure: &Connection) -> Option<Cause> {
        let Some(route) = failure.to.route.map(|route| &self.plan.routes[route]) else {
            // A headless Service without ready endpoints has no records.
            let has_no_records = self.plan.addresses.is_empty() && !self.plan.is_external_name();
            let is_expected = has_no_records && failure.outcome == Outcome::Unresolved;
            return Some(if is_expected { Cause::NoEndpoints } else { Cause::Dns });
        };
        if route.endpoints.is_empty() {
            return Some(Cause::NoEndpoints);
        }
        let is_dropped_by_local_policy = |policy: &Option<String>, node: &Option<String>| {
            policy.as_deref() == Some("Local")
                && node.is_some()
                && !route.endpoints.iter().any(|endpoint| endpoint.node == *node)
        };
        let spec = self.plan.spec();
        let is_effect_of_stall = failure.outcome == Outcome::TimedOut
            && self.any(TargetKind::Endpoint, |other| self.has_stalled(&other.to));
        match failure.to.kind {
            TargetKind::ServicePort => {
                let works = |other: &Connection| {
                    other.from == failure.from && other.to.host == failure.to.host && other.is_reached()
                };
                self.any(TargetKind::Endpoint, works).then_some(Cause::HeadlessPort)
            }
            TargetKind::ClusterIP
                if is_dropped_by_local_policy(&spec.internal_traffic_policy, &failure.from.node) =>
            {
                Some(Cause::InternalLocal)
            }
            TargetKind::NodePort
                if is_dropped_by_local_policy(&spec.external_traffic_policy, &failure.to.node) =>
            {
                Some(Cause::ExternalLocal)
            }
            kind if kind != TargetKind::Endpoint && is_effect_of_stall => None,
            TargetKind::LoadBalancer | TargetKind::ExternalIP => self.external_address_failure_cause(failure),
            _ if failure.outcome == Outcome::Failed => Some(Cause::Other),
            TargetKind::Endpoint => Some(self.endpoint_failure_cause(failure)),
            TargetKind::ClusterIP => self.cluster_ip_failure_cause(failure),
            TargetKind::NodePort => self.node_port_failure_cause(failure),
            TargetKind::Name => Some(Cause::Dns),
        }
    }

    /// Whether an endpoint accepted connections, but later responded to no client.
    fn has_stalled(&self, endpoint: &Target) -> bool {
        self.any(TargetKind::Endpoint, |other| other.to == *endpoint && other.has_stalled())
            && !self.any(TargetKind::Endpoint, |other| other.to == *endpoint && other.is_reached())
    }

    fn endpoint_failure_cause(&self, failure: &Connection) -> Cause {
        // A node may reach its own pods despite a NetworkPolicy, so only a connection from a pod shows that a path is open.
        let any_pod_got = |outcome| {
            self.any(TargetKind::Endpoint, |other| {
                other.to == failure.to && other.from.kind == ClientKind::Pod && other.outcome == outcome
            })
        };
        let fails_locally = self.any(TargetKind::Endpoint, |other| {
            other.to == failure.to
                && is_same_node(other)
                && !other.is_reached()
                && other.outcome != Outcome::Refused
        });
        let is_remote = failure.to.node.is_some() && failure.from.node.is_some() && !is_same_node(failure);
        let accepts = self.any(TargetKind::Endpoint, |other| other.to == failure.to && other.succeeded > 0);
        if failure.outcome == Outcome::Refused && !accepts {
            Cause::Refused
        } else if self.has_stalled(&failure.to) {
            Cause::Stalled
        } else if is_remote
            && !fails_locally
            && (any_pod_got(Outcome::Reached) || any_pod_got(Outcome::Refused))
        {
            let is_node = failure.to.ip().is_some_and(|ip| self.plan.node_addresses.contains(&ip));
            if is_node { Cause::NodeFirewall } else { Cause::CrossNode }
        } else {
            Cause::PacketsDropped
        }
    }

    fn cluster_ip_failure_cause(&self, failure: &Connection) -> Option<Cause> {
        if failure.from.kind == ClientKind::Backend {
            let has_client_on_same_node = self.any(TargetKind::ClusterIP, |other| {
                other.from.kind == ClientKind::Pod && other.from.node == failure.from.node
            });
            let others_fail = self.any(TargetKind::ClusterIP, |other| {
                other.from.kind == ClientKind::Pod
                    && !other.is_reached()
                    && (!has_client_on_same_node || other.from.node == failure.from.node)
            });
            let is_any_endpoint_reached = self.any(TargetKind::Endpoint, Connection::is_reached);
            return (is_any_endpoint_reached && !others_fail).then_some(Cause::Hairpin);
        }
        let endpoint_fails =
            self.any(TargetKind::Endpoint, |other| other.from == failure.from && !other.is_reached());
        (!endpoint_fails).then_some(Cause::Proxy)
    }

    fn node_port_failure_cause(&self, failure: &Connection) -> Option<Cause> {
        let node = &failure.to.node;
        let lower_layer_fails = self.any(TargetKind::Endpoint, |other| !other.is_reached())
            || self
                .any(TargetKind::ClusterIP, |other| other.from.node == *node && self.is_proxy_failure(other));
        if lower_layer_fails {
            None
        } else if self.any(TargetKind::NodePort, |other| other.to.node == *node && other.is_reached()) {
            Some(Cause::NodePortFiltered)
        } else if self.any(TargetKind::NodePort, |other| {
            // If the client is on the same node, a firewall is ruled out in two cases:
            // - The client is on the host network, so its connection passes through no firewall for incoming traffic.
            // - The connection was refused. The port is then closed, as it is when the proxy has no rule for it.
            other.to.node == *node
                && is_same_node(other)
                && (other.from.kind == ClientKind::Node || other.outcome == Outcome::Refused)
        }) {
            Some(Cause::Proxy)
        } else {
            Some(Cause::NodePortTimesOut)
        }
    }

    fn external_address_failure_cause(&self, failure: &Connection) -> Option<Cause> {
        let lacks_dns = failure.to.ip().is_none()
            && self.any(TargetKind::Name, |other| {
                other.from == failure.from && other.outcome == Outcome::TimedOut
            });
        let lower_layer_fails = self.any(TargetKind::Endpoint, |other| !other.is_reached())
            || self.any(TargetKind::ClusterIP, |other| self.is_proxy_failure(other));
        (!lacks_dns && !lower_layer_fails).then_some(Cause::ExternalAddress)
    }

    fn is_proxy_failure(&self, connection: &Connection) -> bool {
        !connection.is_reached() && self.cause(connection) == Some(Cause::Proxy)
    }
}

/// Whether the client and the target are on the same node.
pub(super) fn is_same_node(connection: &Connection) -> bool {
    connection.from.node.is_some() && connection.from.node == connection.to.node
}
