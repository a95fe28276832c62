//! Reads the termination messages that `agent.sh` writes.

use std::net::SocketAddr;

use super::connection::{ClientKind, Connection, Outcome, TargetKind};
use super::plan::{Plan, Task};

/// The error for a termination message in which a result is missing.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("its results are incomplete")]
pub struct Incomplete;

/// Everything that a probe observed.
#[derive(Debug, Default)]
pub struct Results {
    /// One entry for each client and target.
    pub connections: Vec<Connection>,
    /// Whether the Service's endpoints changed during the probe.
    pub endpoints_changed: bool,
    /// Why the backend could not be inspected, if that was tried.
    pub inspection_error: Option<String>,
    /// The pod name and the listening TCP sockets of the backend that was inspected.
    pub(super) listeners: Option<(String, Vec<SocketAddr>)>,
    /// The UDP sockets of the backend that was inspected.
    pub(super) udp_sockets: Vec<SocketAddr>,
    /// Whether the endpoints were tested again after the other connections.
    pub(super) is_rechecked: bool,
}

impl Results {
    /// Adds the results in the termination message of a task's container.
    pub fn read(&mut self, plan: &Plan, task: &Task, message: &str) -> Result<(), Incomplete> {
        let lines: Vec<_> = message.lines().map(|line| line.split_once(' ').unwrap_or((line, ""))).collect();
        let values = |key: &str| -> Vec<&str> {
            lines.iter().filter(|(candidate, _)| *candidate == key).map(|(_, value)| *value).collect()
        };
        if values("end").is_empty() {
            return Err(Incomplete);
        }
        for (index, target) in task.targets.iter().enumerate() {
            let line = values(&index.to_string()).pop().ok_or(Incomplete)?;
            let mut connection = parse(Connection::new(&task.client, target), line).ok_or(Incomplete)?;
            let is_foreign = !connection.addresses.iter().any(|address| plan.addresses.contains(address));
            if target.kind == TargetKind::Name
                && connection.is_reached()
                && is_foreign
                && !plan.is_external_name()
            {
                (connection.outcome, connection.succeeded, connection.failed) = (Outcome::WrongAddress, 0, 1);
            }
            self.connections.push(connection);
        }
        if task.client.kind == ClientKind::Backend {
            let sockets =
                values("listen").into_iter().map(socket).collect::<Option<_>>().ok_or(Incomplete)?;
            self.listeners = Some((task.client.pod.clone().unwrap_or_default(), sockets));
            self.udp_sockets = values("udp").into_iter().filter_map(socket).collect();
        }
        Ok(())
    }

    /// Adds the results of [`Plan::recheck`] to the earlier attempts of the same clients.
    pub fn add_recheck(&mut self, recheck: Self) {
        self.is_rechecked = true;
        for later in recheck.connections {
            let is_same =
                |earlier: &&mut Connection| earlier.from == later.from && earlier.to.is_same(&later.to);
            if let Some(connection) = self.connections.iter_mut().find(is_same) {
                connection.outcome = later.outcome;
                connection.succeeded += later.succeeded;
                connection.failed += later.failed;
                connection.late += later.late;
            }
        }
    }
}

fn parse(mut connection: Connection, line: &str) -> Option<Connection> {
    let mut words = line.split(' ');
    connection.outcome = match words.next()? {
        "reached" => Outcome::Reached,
        "refused" => Outcome::Refused,
        "timeout" => Outcome::TimedOut,
        "unreachable" => Outcome::Unreachable,
        "unresolved" => Outcome::Unresolved,
        "failed" => Outcome::Failed,
        _ => return None,
    };
    connection.succeeded = words.next()?.parse().ok()?;
    connection.failed = words.next()?.parse().ok()?;
    if let Some(late) = words.clone().find_map(|word| word.strip_prefix("late=")) {
        connection.late = late.parse().ok()?;
    }
    connection.addresses = words.filter_map(|address| address.parse().ok()).collect();
    Some(connection)
}

/// Parses a socket address in the format of `netstat`. IPv6 addresses have no brackets in that format, and the IPv4 address of an IPv6
/// socket looks like `::ffff:127.0.0.1`.
fn socket(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.rsplit_once(':')?;
    Some(SocketAddr::new(address.parse::<std::net::IpAddr>().ok()?.to_canonical(), port.parse().ok()?))
}
