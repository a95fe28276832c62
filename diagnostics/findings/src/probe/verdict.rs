//! Turns failed connections into findings, one for each cause and route. A route is one Service port in one IP family.
//!
//! If the results fit two causes, the message names both causes and the test that tells them apart.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use service_api::service::type_of;

use super::cause::{Cause, Evidence, is_same_node};
use super::connection::{ClientKind, Connection, Outcome, TargetKind};
use super::plan::{MAX_ENDPOINTS, Plan};
use super::results::Results;
use crate::explain::code::Code;
use crate::explain::finding::Finding;
use crate::explain::report::Severity;
use crate::words::listed;

const BACKEND_MAY_HANG: &str = " A backend that hangs or is overloaded causes the same timeouts once its accept queue is full; \
    `ss -ltn` in the backend then shows a Recv-Q above its Send-Q.";
const FORWARDING_IS_LOSSY: &str = "The endpoints respond and some connections get through, so probably a node drops packets that it should \
    forward to other nodes, for example in its firewall's FORWARD chain.";

/// Information from the cluster's objects. It helps to interpret the results of the connections.
#[derive(Debug, Default)]
pub(super) struct Context {
    /// The findings of `explain`.
    pub(crate) findings: Vec<Finding>,
    /// The NetworkPolicies that apply to traffic from an unlabeled pod to the backends. `None` if NetworkPolicies cannot be listed.
    pub(crate) policies: Option<Vec<String>>,
    /// The NetworkPolicies that limit the backends' own connections.
    pub(crate) backend_egress: Vec<String>,
}

pub(super) fn findings(plan: &Plan, results: &Results, context: &Context) -> Vec<Finding> {
    let mut found = Vec::new();
    for route in (0..plan.routes.len()).map(Some).chain([None]) {
        let related = results
            .connections
            .iter()
            .filter(|other| other.to.route.is_none_or(|index| Some(index) == route));
        let evidence = Evidence { plan, connections: related.collect() };
        let mut by_cause: BTreeMap<Cause, Vec<&Connection>> = BTreeMap::new();
        for failure in evidence
            .connections
            .iter()
            .filter(|connection| connection.to.route == route && !connection.is_reached())
        {
            if let Some(cause) = evidence.cause(failure) {
                by_cause.entry(cause).or_default().push(failure);
            }
        }
        for (cause, failures) in by_cause {
            found.extend(Fault { evidence: &evidence, results, context, failures }.finding(cause));
        }
    }
    let explains_losses =
        |finding: &Finding| finding.severity == Severity::Problem && finding.reason != Code::DNSFails.name();
    if !found.iter().any(explains_losses) {
        found.extend(check_delays(results).or_else(|| check_single_failures(results)));
    }
    found
}

fn check_delays(results: &Results) -> Option<Finding> {
    let delayed: Vec<_> = results.connections.iter().filter(|connection| connection.is_delayed()).collect();
    if delayed.is_empty() {
        return None;
    }
    let symptom = format!(
        "Some handshakes with {} from {} took a second or more, so their first packet was probably lost.",
        listed(delayed.iter().map(|connection| &connection.to)),
        listed(delayed.iter().map(|connection| &connection.from))
    );
    Some(if delayed.iter().all(|connection| connection.from.kind == ClientKind::Backend) {
        Code::HairpinFails.warning(format!(
            "{symptom} Other pods have no delay, so packets are lost when they lead back to the pod that sent them."
        ))
    } else {
        Code::ConnectionFails.warning(format!(
            "{symptom} Either a backend is overloaded, or a node drops packets that it should forward to some endpoints, for example \
             in its firewall's FORWARD chain."
        ))
    })
}

fn check_single_failures(results: &Results) -> Option<Finding> {
    let lossy: Vec<_> = results
        .connections
        .iter()
        .filter(|connection| connection.is_reached() && connection.failed > 0)
        .collect();
    (!lossy.is_empty()).then(|| {
        Code::ConnectionFails.warning(format!(
            "One connection to {} from {} failed, and the others succeeded.",
            listed(lossy.iter().map(|connection| &connection.to)),
            listed(lossy.iter().map(|connection| &connection.from))
        ))
    })
}

/// The failures of one route that have the same cause.
struct Fault<'a> {
    evidence: &'a Evidence<'a>,
    results: &'a Results,
    context: &'a Context,
    failures: Vec<&'a Connection>,
}

impl Fault<'_> {
    fn finding(&self, cause: Cause) -> Option<Finding> {
        let (code, severity, reason) = match cause {
            Cause::NoEndpoints
                if self.context.findings.iter().any(|finding| finding.severity == Severity::Problem) =>
            {
                return None;
            }
            Cause::NoEndpoints => {
                problem(Code::NoReadyEndpoint, "The EndpointSlices have no ready endpoint for this target.")
            }
            Cause::ExternalAddress if self.has_problem(Code::AddressNotAnnounced) => return None,
            Cause::Refused => self.refused(),
            Cause::Stalled => problem(
                Code::NotAccepting,
                "The endpoint accepted the first connections and then none from any client. Its accept queue is full, because the \
                 application hangs or is too slow.",
            ),
            Cause::NodeFirewall => self.node_firewall(),
            Cause::HeadlessPort => (
                Code::HeadlessPortMapping,
                Severity::Warning,
                "A headless Service does not translate ports, so clients must use the target port."
                    .to_owned(),
            ),
            Cause::PacketsDropped => self.packets_dropped(),
            Cause::CrossNode => self.cross_node(),
            Cause::InternalLocal => problem(
                Code::LocalPolicyDrops,
                "internalTrafficPolicy is Local, and the client's node has no ready endpoint.",
            ),
            Cause::ExternalLocal => self.external_local(),
            Cause::Proxy => self.proxy(),
            Cause::Hairpin => self.hairpin(),
            Cause::NodePortFiltered | Cause::NodePortTimesOut => self.node_port(cause),
            Cause::ExternalAddress => self.external_address(),
            Cause::Dns => self.dns(),
            Cause::Other => problem(
                Code::ConnectionFails,
                "The client reported an error that is not a refusal, a timeout or a missing route.",
            ),
        };
        let alternative = if self.may_be_hanging_backend(cause) { BACKEND_MAY_HANG } else { "" };
        let message = format!("{} {reason}{alternative}", self.symptom());
        Some(code.finding(severity, message))
    }

    fn has_problem(&self, code: Code) -> bool {
        self.context
            .findings
            .iter()
            .any(|finding| finding.reason == code.name() && finding.severity == Severity::Problem)
    }

    /// Whether a backend with a full accept queue would give the same results as `cause`.
    fn may_be_hanging_backend(&self, cause: Cause) -> bool {
        let timeouts = || self.failures.iter().filter(|failure| failure.outcome == Outcome::TimedOut);
        match cause {
            // The queue may have been full before the probe started.
            Cause::PacketsDropped => {
                timeouts().any(|failure| failure.succeeded > 0 || !self.host_network_reaches(failure))
            }
            // A slow backend loses some connections, and has recovered by the time that it is tested again.
            Cause::CrossNode | Cause::NodeFirewall | Cause::Proxy | Cause::Hairpin => {
                timeouts().any(|failure| failure.succeeded > 0 || !self.results.is_rechecked)
            }
            _ => false,
        }
    }

    fn symptom(&self) -> String {
        let opening = if self.all(|failure| failure.succeeded == 0) { "Cannot" } else { "Cannot always" };
        format!(
            "{opening} {} {} from {} ({}).",
            if self.all(|failure| failure.to.kind == TargetKind::Name) { "resolve" } else { "connect to" },
            listed(self.failures.iter().map(|failure| &failure.to)),
            listed(self.failures.iter().map(|failure| &failure.from)),
            listed(self.failures.iter().map(|failure| failure.outcome))
        )
    }

    fn all(&self, matches: impl Fn(&Connection) -> bool) -> bool {
        self.failures.iter().all(|failure| matches(failure))
    }

    fn any(&self, matches: impl Fn(&Connection) -> bool) -> bool {
        self.failures.iter().any(|failure| matches(failure))
    }

    fn fails_outside(&self) -> bool {
        self.any(|failure| failure.from.kind == ClientKind::Outside)
    }

    /// Whether every failure is a timeout, and each failing client did reach a node port or an external address in some attempts.
    fn is_intermittent(&self) -> bool {
        let kinds = [TargetKind::NodePort, TargetKind::LoadBalancer, TargetKind::ExternalIP];
        self.all(|failure| {
            let is_lossy = |other: &Connection| {
                other.from == failure.from && (other.has_stalled() || other.is_delayed())
            };
            failure.outcome == Outcome::TimedOut
                && kinds.iter().any(|kind| self.evidence.any(*kind, is_lossy))
        })
    }

    fn is_load_balancer(&self) -> bool {
        type_of(self.evidence.plan.spec()) == "LoadBalancer"
    }

    /// The names of the NetworkPolicies that apply to the probe's connections, if there are any.
    fn policies(&self) -> Option<String> {
        self.context.policies.as_ref().filter(|names| !names.is_empty()).map(listed)
    }

    fn refused(&self) -> Diagnosis {
        let inspected = self.results.listeners.as_ref().and_then(|(pod, sockets)| {
            Some((
                pod,
                sockets,
                &self.failures.iter().find(|failure| failure.to.pod.as_ref() == Some(pod))?.to,
            ))
        });
        let Some((pod, sockets, endpoint)) = inspected else {
            let is_suspected =
                self.context.findings.iter().any(|finding| finding.reason == Code::ListensOnLoopback.name());
            let test = if self.all(|failure| failure.to.pod.is_some()) {
                "--inspect-backend"
            } else {
                "`ss -ltn` on the backend"
            };
            let policy = self.policies().map(|names| {
                format!(" Some network plugins also refuse connections that NetworkPolicy {names} denies.")
            });
            return problem(
                if is_suspected { Code::ListensOnLoopback } else { Code::NotListening },
                format!(
                    "Either nothing listens on that port, or the process listens only on loopback; {test} shows which.{}",
                    policy.unwrap_or_default()
                ),
            );
        };
        let on_port: Vec<&SocketAddr> =
            sockets.iter().filter(|socket| Some(socket.port()) == endpoint.port).collect();
        // A socket on `::` usually accepts IPv4 too.
        let accepts = |socket: &&SocketAddr| {
            endpoint.ip().is_some_and(|ip| {
                socket.ip() == ip || (socket.ip().is_unspecified() && (socket.is_ipv6() || ip.is_ipv4()))
            })
        };
        let udp =
            listed(self.results.udp_sockets.iter().filter(|socket| Some(socket.port()) == endpoint.port));
        if on_port.is_empty() && !udp.is_empty() {
            problem(
                Code::ProtocolMismatch,
                format!(
                    "Pod {pod} listens on {udp} with UDP, but the Service port is TCP. Set `protocol: UDP`."
                ),
            )
        } else if on_port.iter().any(accepts) {
            let policy = self.policies().map_or_default(|names| format!("NetworkPolicy {names} or "));
            problem(
                Code::TrafficDropped,
                format!(
                    "Pod {pod} listens on {}, so {policy}a firewall rejects the traffic.",
                    listed(on_port)
                ),
            )
        } else if !on_port.is_empty() && on_port.iter().all(|socket| socket.ip().is_loopback()) {
            problem(Code::ListensOnLoopback, format!("Pod {pod} listens only on {}.", listed(on_port)))
        } else if sockets.is_empty() {
            let udp = listed(&self.results.udp_sockets);
            let udp_hint = if udp.is_empty() { udp } else { format!(", but has UDP sockets on {udp}") };
            problem(Code::NotListening, format!("Pod {pod} listens on no TCP port{udp_hint}."))
        } else {
            problem(Code::NotListening, format!("Pod {pod} listens on {} instead.", listed(sockets)))
        }
    }

    fn packets_dropped(&self) -> Diagnosis {
        let tried_locally = |failure: &Connection| {
            self.evidence.any(TargetKind::Endpoint, |other| other.to == failure.to && is_same_node(other))
        };
        let mut reason = match (self.policies(), &self.context.policies) {
            (Some(names), _) => format!(
                "Either NetworkPolicy {names} or a firewall drops the traffic. The probe's pods have no labels, so the policy may be \
                 meant to exclude them. To find the cause, connect from a pod that the policy admits."
            ),
            (None, Some(_)) => "No NetworkPolicy applies, so probably a firewall or a policy of the network plugin drops the traffic.".to_owned(),
            (None, None) => "Either a NetworkPolicy or a firewall drops the traffic; `kubectl get networkpolicies` shows whether one applies.".to_owned(),
        };
        let untried = self
            .failures
            .iter()
            .filter(|failure| !tried_locally(failure))
            .find_map(|failure| failure.to.node.as_ref());
        if let Some(node) = untried {
            reason = format!(
                "{reason} Alternatively, traffic between nodes may be failing. To test that, run again with --node {node}."
            );
        } else if self.all(|failure| failure.to.node.is_none()) {
            reason += " The backend may also be down; try it from its own network.";
        } else if self.all(|failure| self.host_network_reaches(failure)) {
            reason += " The endpoint's own node reaches the endpoint, so the application works.";
        }
        problem(Code::TrafficDropped, reason)
    }

    /// Whether a client on the host network reaches the target of a failed connection. That client must be on the target's node, or on the
    /// failed client's node if the target has no node.
    fn host_network_reaches(&self, failure: &Connection) -> bool {
        let node = failure.to.node.as_ref().or(failure.from.node.as_ref());
        self.evidence.any(failure.to.kind, |other| {
            other.to == failure.to
                && other.from.kind == ClientKind::Node
                && other.from.node.as_ref() == node
                && other.is_reached()
        })
    }

    fn cross_node(&self) -> Diagnosis {
        let name = |node: &Option<String>| node.clone().unwrap_or_default();
        let paths = self
            .failures
            .iter()
            .map(|failure| format!("from {} to {}", name(&failure.from.node), name(&failure.to.node)));
        problem(
            Code::CrossNodeTrafficFails,
            format!("Other pods get a response, so pod traffic between nodes fails: {}.", listed(paths)),
        )
    }

    fn node_firewall(&self) -> Diagnosis {
        let nodes = listed(self.failures.iter().filter_map(|failure| failure.to.node.as_ref()));
        let ports = listed(self.failures.iter().filter_map(|failure| failure.to.port));
        problem(
            Code::TrafficDropped,
            format!(
                "The backend is on the host network and responds on its own node, so a firewall on or in front of {nodes} drops port {ports}."
            ),
        )
    }

    fn external_local(&self) -> Diagnosis {
        let reason = "externalTrafficPolicy is Local, and that node has no ready endpoint.";
        if self.is_load_balancer() {
            (
                Code::LocalPolicyDrops,
                Severity::Note,
                format!("{reason} The load balancer's health check should keep traffic away from that node."),
            )
        } else {
            problem(Code::LocalPolicyDrops, reason)
        }
    }

    fn proxy(&self) -> Diagnosis {
        let nodes = listed(self.failures.iter().map(|failure| {
            failure.to.node.as_ref().or(failure.from.node.as_ref()).map_or("that node", String::as_str)
        }));
        let mut routes = self.failures.iter().filter_map(|failure| failure.to.route);
        let is_sampled = routes.any(|route| self.evidence.plan.routes[route].endpoints.len() > MAX_ENDPOINTS);
        let sometimes_succeeds = self.any(|failure| failure.succeeded > 0);
        let reason = if self.all(|failure| failure.to.kind == TargetKind::NodePort) {
            format!(
                "The endpoints respond, so the proxy on {nodes} is stale or serves node ports on other addresses; see its nodePortAddresses."
            )
        } else if sometimes_succeeds && is_sampled {
            format!(
                "Either the proxy on {nodes} has a stale endpoint, or an endpoint outside the sample fails. A failing endpoint would affect every node."
            )
        } else if sometimes_succeeds {
            format!("Every endpoint responds, so probably the proxy on {nodes} has a stale endpoint.")
        } else if self.all(|failure| self.host_network_reaches(failure)) {
            format!(
                "The host network of {nodes} reaches the address, so the proxy's rules exist. Pod traffic either bypasses those rules or is filtered. If the pods are on a bridge, check br_netfilter."
            )
        } else if self.evidence.any(TargetKind::ClusterIP, |other| other.from.kind == ClientKind::Node) {
            format!("The endpoints respond, so the proxy on {nodes} is not running or its rules are stale.")
        } else {
            format!(
                "The endpoints respond, so either the proxy on {nodes} is missing or stale, or pod traffic bypasses its rules; --host-network shows which."
            )
        };
        problem(Code::ProxyMissingOrStale, reason)
    }

    fn hairpin(&self) -> Diagnosis {
        let reason = "Other pods reach the Service, so connections fail when they lead back to the pod that made them.";
        match self.context.backend_egress.as_slice() {
            [] => problem(Code::HairpinFails, reason),
            names => problem(
                Code::HairpinFails,
                format!(
                    "{reason} Alternatively, NetworkPolicy {} may deny the pod's egress. In that case, the pod cannot reach other endpoints either.",
                    listed(names)
                ),
            ),
        }
    }

    fn node_port(&self, cause: Cause) -> Diagnosis {
        let reason = if cause == Cause::NodePortTimesOut {
            "The endpoints respond, so either a firewall, such as the node's FORWARD chain, drops the traffic or the proxy does not serve \
             that address; --host-network shows which."
        } else if self.is_intermittent() {
            FORWARDING_IS_LOSSY
        } else if self.fails_outside() {
            "The node port works inside the cluster. Either a firewall blocks it, or this machine has no route to the node, as with \
             private nodes or Docker Desktop. If another port of the node responds, the cause is a firewall."
        } else {
            "Other clients reach the node port, so a firewall between the nodes or an egress policy blocks the failing clients."
        };
        // Only the load balancer needs to reach the node ports of a LoadBalancer Service, so a blocked node port is harmless if the load
        // balancer works.
        let balancer_works = self.evidence.any(TargetKind::LoadBalancer, |other| {
            other.from.kind == ClientKind::Outside && other.is_reached()
        });
        // A tainted node, such as a control plane node, may close its node ports on purpose.
        let is_tainted_node = self
            .all(|failure| self.evidence.plan.pods.iter().all(|task| task.client.node != failure.to.node));
        let severity = if balancer_works && cause != Cause::NodePortTimesOut && !self.is_intermittent() {
            Severity::Note
        } else if !self.is_load_balancer()
            && !is_tainted_node
            && (self.fails_outside() || cause == Cause::NodePortTimesOut)
        {
            Severity::Problem
        } else {
            Severity::Warning
        };
        (Code::NodePortBlocked, severity, reason.to_owned())
    }

    fn external_address(&self) -> Diagnosis {
        let ranges = self.evidence.plan.spec().load_balancer_source_ranges.as_deref().unwrap_or_default();
        let is_restricted = !ranges.is_empty() && !ranges.iter().any(|range| range.trim().ends_with("/0"));
        let code = Code::ExternalAddressUnreachable;
        if is_restricted && self.all(|failure| failure.to.kind == TargetKind::LoadBalancer) {
            let reason = format!(
                "Either the client is not in {} or the load balancer fails; try a client in that range.",
                listed(ranges)
            );
            (code, if self.fails_outside() { Severity::Warning } else { Severity::Note }, reason)
        } else if !self.fails_outside() {
            (code, Severity::Warning, "Some load balancers do not accept their own backends' nodes as clients; pods can use the cluster IP.".to_owned())
        } else if self.all(|failure| failure.outcome == Outcome::Unresolved) {
            problem(code, "The name of a new load balancer can take minutes to appear in DNS.")
        } else if self.is_intermittent() {
            problem(
                code,
                format!("{FORWARDING_IS_LOSSY} The load balancer may also use a node that is down."),
            )
        } else {
            problem(
                code,
                "The endpoints respond, so either the address does not lead to the nodes or this machine has no route to it. \
                 To find the cause, connect from a client in the nodes' network.",
            )
        }
    }

    fn dns(&self) -> Diagnosis {
        let reason = if self.any(|failure| failure.outcome == Outcome::WrongAddress) {
            format!(
                "Cluster DNS returns {}, which is not an address of the Service.",
                listed(self.failures.iter().flat_map(|failure| &failure.addresses))
            )
        } else if self.all(|failure| failure.outcome == Outcome::Unresolved) {
            match self.evidence.plan.spec().external_name.as_ref().filter(|_| self.evidence.plan.is_external_name()) {
                Some(name) => format!("Either {name} does not exist or cluster DNS cannot resolve it; look it up from this machine."),
                None => "Cluster DNS responds, but has no record. Its data is stale, or its zone is not the kubelet's clusterDomain.".to_owned(),
            }
        } else if self.evidence.any(TargetKind::Name, Connection::is_reached) {
            "Other nodes resolve the name, so the failing nodes either cannot reach cluster DNS or have a faulty DNS cache."
                .to_owned()
        } else {
            let policy =
                self.policies().map_or_default(|names| format!(", for example by NetworkPolicy {names}"));
            format!(
                "Either cluster DNS is down or the queries are dropped{policy}. To find the cause, probe the Service of cluster DNS, usually kube-system/kube-dns."
            )
        };
        problem(Code::DNSFails, reason)
    }
}

/// A code, its severity, and the sentences that follow the symptom.
type Diagnosis = (Code, Severity, String);

fn problem(code: Code, reason: impl Into<String>) -> Diagnosis {
    (code, Severity::Problem, reason.into())
}
