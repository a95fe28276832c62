//! The types that describe one test of a probe: the client, the target, and the result of connecting to the target.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;

/// The time limit for one connection attempt. It is long enough for one retransmission of the SYN.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A target has failed after this many failed attempts. `agent.sh` has the same rule.
const MAX_FAILED_ATTEMPTS: u32 = 2;
/// The time after which a client repeats a SYN that got no response. `agent.sh` has the same value.
const RETRANSMISSION: Duration = Duration::from_secs(1);

/// The network namespace of a client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub enum ClientKind {
    /// A new pod without labels.
    #[default]
    Pod,
    /// A new pod on the host network.
    Node,
    /// An ephemeral container in one of the Service's pods.
    Backend,
    /// The machine that runs the command.
    Outside,
}

/// Where a connection starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Client {
    /// The kind of client.
    pub kind: ClientKind,
    /// Its node, unless the scheduler chose it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The name of the backend pod.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod: Option<String>,
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = self.node.as_deref().unwrap_or("any node");
        match self.kind {
            ClientKind::Pod => write!(f, "a pod on {node}"),
            ClientKind::Node => write!(f, "node {node}"),
            ClientKind::Backend => write!(f, "backend {}", self.pod.as_deref().unwrap_or_default()),
            ClientKind::Outside => f.write_str("this machine"),
        }
    }
}

/// The role of an address in its Service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
pub enum TargetKind {
    /// A ready endpoint.
    Endpoint,
    /// A cluster IP.
    ClusterIP,
    /// A node port on one node.
    NodePort,
    /// An address of the load balancer.
    LoadBalancer,
    /// An address in `spec.externalIPs`.
    ExternalIP,
    /// The DNS name, which is resolved and compared with the Service's addresses.
    Name,
    /// The port of a headless Service on one of its endpoints, if that is not the target port.
    ServicePort,
}

/// Where a connection ends.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
pub struct Target {
    /// An index into the plan's routes. The DNS name has none.
    #[serde(skip)]
    pub(super) route: Option<usize>,
    /// The role of the address.
    pub kind: TargetKind,
    /// The node of an endpoint or a node port.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The pod of an endpoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod: Option<String>,
    /// An IP address or a DNS name.
    pub host: String,
    /// The TCP port. The DNS name has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// How many connections must succeed. A proxy picks an endpoint at random, so one is not always enough.
    #[serde(skip)]
    pub(super) samples: u32,
}

impl Target {
    /// Whether two targets are equal, ignoring how many connections must succeed.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        *self == Self { samples: self.samples, ..other.clone() }
    }

    pub(super) fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.kind {
            TargetKind::Endpoint => "endpoint",
            TargetKind::ClusterIP => "cluster IP",
            TargetKind::NodePort => "node port",
            TargetKind::LoadBalancer => "load balancer",
            TargetKind::ExternalIP => "external IP",
            TargetKind::Name => "DNS name",
            TargetKind::ServicePort => "Service port",
        })?;
        match self.port {
            Some(port) if self.host.contains(':') => write!(f, " [{}]:{port}", self.host)?,
            Some(port) => write!(f, " {}:{port}", self.host)?,
            None => write!(f, " {}", self.host)?,
        }
        self.node.iter().try_for_each(|node| write!(f, " on {node}"))
    }
}

/// How a connection or a lookup ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub enum Outcome {
    /// The handshake completed, or the name resolved to an address of the Service.
    Reached,
    /// The peer or a packet filter rejected the connection.
    Refused,
    /// No response arrived.
    TimedOut,
    /// There is no route, or a router reported an error.
    Unreachable,
    /// The name has no address.
    Unresolved,
    /// The name resolved to an address that is not the Service's.
    WrongAddress,
    /// Any other error.
    Failed,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Reached => "ok",
            Self::Refused => "refused",
            Self::TimedOut => "timed out",
            Self::Unreachable => "no route",
            Self::Unresolved => "not found",
            Self::WrongAddress => "wrong address",
            Self::Failed => "failed",
        })
    }
}

/// The attempts of one client to reach one target.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Connection {
    /// The client.
    pub from: Client,
    /// The target.
    pub to: Target,
    /// The result. A connection that fails once is repeated, and still counts as reached.
    pub outcome: Outcome,
    /// The number of attempts that succeeded.
    pub succeeded: u32,
    /// The number of attempts that failed.
    pub failed: u32,
    /// The number of successful attempts that took at least a second.
    #[serde(skip)]
    pub(super) late: u32,
    /// The first addresses that the DNS name resolved to.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<IpAddr>,
}

impl Connection {
    /// A connection that has not been attempted.
    #[must_use]
    pub fn new(from: &Client, to: &Target) -> Self {
        let (from, to) = (from.clone(), to.clone());
        Self { from, to, outcome: Outcome::Failed, succeeded: 0, failed: 0, late: 0, addresses: Vec::new() }
    }

    /// Whether another attempt is needed.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        self.succeeded < self.to.samples && self.failed < MAX_FAILED_ATTEMPTS
    }

    /// Counts an attempt.
    pub fn record(&mut self, outcome: Outcome) {
        self.outcome = outcome;
        if outcome == Outcome::Reached {
            self.succeeded += 1;
        } else {
            self.failed += 1;
        }
    }

    /// Counts an attempt whose handshake took this long.
    pub fn record_timed(&mut self, outcome: Outcome, elapsed: Duration) {
        self.record(outcome);
        if outcome == Outcome::Reached && elapsed >= RETRANSMISSION {
            self.late += 1;
        }
    }

    /// Whether the target works, but several connections lost their first packet.
    ///
    /// A proxy picks an endpoint again for a retransmitted SYN. So if only some endpoints are unreachable, most of the affected
    /// connections are delayed instead of failing.
    pub(super) fn is_delayed(&self) -> bool {
        self.is_reached() && self.late + self.failed >= MAX_FAILED_ATTEMPTS && self.late > 0
    }

    /// Whether the target accepted connections from this client, and then stopped responding.
    pub(super) fn has_stalled(&self) -> bool {
        self.succeeded > 0 && self.outcome == Outcome::TimedOut
    }

    /// Whether the target works for this client.
    #[must_use]
    pub fn is_reached(&self) -> bool {
        self.outcome == Outcome::Reached
    }
}
