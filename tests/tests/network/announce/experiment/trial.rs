//! Runs one trial: applies a script (a sequence of events) to a cluster, and records what happens to each connection.
//!
//! The holder of a load balancer address is the node that announces it. With forwarding, a new holder passes the packets of established
//! connections on to the previous holder.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use futures::future::join_all;
use service_tests::eventually::eventually;
use tokio::time::sleep;

use super::cluster::{Cluster, PORT, SERVICES, set_switch_ports};
use super::oracle::{Cause, Path};
use super::script::{Event, NODES, Node, Phase, Policy, Script};
use super::traffic::{Connection, Outcome};
use crate::announce::lan::{count_packets, counted_packets, socket};
use crate::node::sh;

/// After an event, the test first waits until new connections work. An older connection then has this long to get a response or a reset,
/// or it counts as hanging.
const HANG_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Identifies a connection in both trials of a script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Label {
    /// The index of the first event that happened after the connection was opened.
    opened_before: usize,
    policy: Policy,
    address: &'static str,
    host: &'static str,
    is_busy: bool,
}

/// The state of one connection after one event.
#[derive(Debug)]
pub(super) struct Observation {
    /// The index of the event.
    pub(super) step: usize,
    pub(super) label: Label,
    pub(super) outcome: Outcome,
    pub(super) cause: Option<Cause>,
    /// The nodes that have held the address since the connection was opened.
    pub(super) holders: Vec<Node>,
    /// Whether different nodes held the address before and after the event.
    pub(super) has_moved: bool,
}

pub(super) struct Trial {
    pub(super) observations: Vec<Observation>,
    /// For each event, how many packets the clients sent and the nodes passed on.
    pub(super) packets: Vec<[u64; 2]>,
}

struct TrackedConnection {
    label: Label,
    connection: Connection,
    /// The node on which the connection began.
    origin: Node,
    /// The holder when the connection was opened, as an index into the address's list of holders.
    first_holder_index: usize,
    /// The holder when the connection was last checked, as an index into the same list.
    checked_holder_index: usize,
}

/// Runs the script. This moves the calling thread into new namespaces.
#[tokio::main(flavor = "current_thread")]
pub(super) async fn run(script: &Script, has_forwarding: bool, evidence: PathBuf) -> Trial {
    let mut cluster = Cluster::start(script, has_forwarding, evidence).await;
    let mut connections = connect_all(&cluster, 0, has_forwarding).await;
    for node in &NODES[1..] {
        cluster.apply(&Event::Uncordon(*node)).await;
    }
    let mut observations = Vec::new();
    let mut packets = Vec::new();
    let mut forgotten = Vec::new();
    count_packets();
    for (step, event) in script.events.iter().enumerate() {
        let start = Instant::now();
        cluster.apply(event).await;
        let mut next = connect_all(&cluster, step + 1, has_forwarding).await;
        // A client closes a forgotten connection only after its pod is gone, when no node may know the connection any more. It repeats
        // the unanswered FIN during the next events.
        forgotten.retain(|connection: &Connection| {
            cluster.pod(connection.greeting).is_some_and(|pod| pod.phase != Phase::Gone)
        });
        for address in SERVICES[0].1 {
            forgotten.extend(
                Connection::open("client", cluster.unused_client_port(), socket(address, PORT), false).await,
            );
        }
        // Test that ICMP errors about the path MTU reach the pods. Pods cache the path MTU, so each step needs a lower MTU than the last.
        sh(&format!("ip -n router link set eth1 mtu {}", 1420 - 5 * step));
        // TCP backs off exponentially, so after an interruption the next retransmission can be delayed for as long as the interruption
        // lasted.
        let time_limit = HANG_TIMEOUT + start.elapsed();
        let outcomes = join_all(connections.iter().map(|tracked| tracked.connection.check(time_limit))).await;
        for (tracked, mut outcome) in connections.into_iter().zip(outcomes) {
            let holders = cluster.holders(tracked.label.address);
            let recent_holders = &holders[tracked.checked_holder_index..];
            let pod = cluster.pod(tracked.connection.greeting).map_or(Phase::Ready, |pod| pod.phase);
            let path = Path { origin: tracked.origin, pod, holders: &holders, recent_holders };
            let cause = path.cause_of_reset(event, has_forwarding);
            if outcome == Outcome::Hangs && cause.is_some() && cluster.has_port_collision(&tracked.connection)
            {
                outcome = Outcome::PortCollides;
            }
            observations.push(Observation {
                step,
                label: tracked.label,
                outcome,
                cause,
                holders: holders[tracked.first_holder_index..].to_vec(),
                has_moved: recent_holders.first() != recent_holders.last(),
            });
            if outcome == Outcome::Works {
                next.push(TrackedConnection { checked_holder_index: holders.len() - 1, ..tracked });
            }
        }
        packets.push(counted_packets());
        cluster.save_rules(&format!("after-event-{step}"));
        connections = next;
    }
    // Take the ports down to free their neighbour entries. The namespaces last as long as the test process, and their neighbour entries
    // count against a machine-wide limit.
    set_switch_ports("down");
    Trial { observations, packets }
}

/// Opens a connection of each kind.
async fn connect_all(
    cluster: &Cluster,
    opened_before: usize,
    has_forwarding: bool,
) -> Vec<TrackedConnection> {
    let mut connections = Vec::new();
    for (policy, addresses) in SERVICES {
        let mut allowed = cluster.state.best_holders(policy);
        if policy == Policy::Local && !has_forwarding {
            // Without forwarding, the address stays on the node of a draining pod for as long as that pod serves.
            let draining =
                cluster.state.pods.iter().filter(|pod| pod.phase == Phase::Draining { is_serving: true });
            allowed.extend(draining.map(|pod| pod.node));
        }
        for address in addresses {
            for (host, is_busy) in [("client", false), ("client", true), ("far", false), ("far", true)] {
                connections.push(
                    connect(cluster, Label { opened_before, policy, address, host, is_busy }, &allowed).await,
                );
            }
        }
    }
    connections
}

/// Waits until a new connection passes through one of the `allowed` holders.
async fn connect(cluster: &Cluster, label: Label, allowed: &[Node]) -> TrackedConnection {
    let attempt = async || {
        let connection = Connection::open(
            label.host,
            cluster.unused_client_port(),
            socket(label.address, PORT),
            label.is_busy,
        )
        .await?;
        let origin = cluster.origin(connection.greeting);
        let holders = cluster.holders(label.address);
        let first_holder_index = holders.len().checked_sub(1)?;
        let tracked = TrackedConnection {
            label,
            connection,
            origin,
            first_holder_index,
            checked_holder_index: first_holder_index,
        };
        (allowed.contains(&origin) && holders[first_holder_index] == origin).then_some(tracked)
    };
    eventually(&format!("{label:?} through one of the nodes {allowed:?}"), async || {
        let tracked = attempt().await;
        if tracked.is_none() {
            sleep(RETRY_INTERVAL).await;
        }
        tracked
    })
    .await
}
