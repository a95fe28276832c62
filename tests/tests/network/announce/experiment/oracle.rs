//! Decides whether an event may reset a connection.
//!
//! It uses the moves that a client saw, not those that the script intended, so an extra failover on a loaded machine is no fault.

use rstest::rstest;

use super::script::{Event, Node};

/// Why a connection may be reset. `docs/load-balancer.md` states each limit of forwarding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    PodExited,
    /// The node on which the connection began has lost its conntrack entry.
    ConntrackEntryLost,
    MovedWithoutForwarding,
    /// The announcer of a node that forwarded the connection has exited, which removes its rules.
    ForwarderExited,
    /// The address has returned to a node that forwarded the connection, which now forwards to another node.
    ForwarderRedirected,
}

/// The nodes that a connection depends on.
#[derive(Debug)]
pub(super) struct Path {
    /// The node on which it began.
    origin: Node,
    /// The holders since the address last left that node.
    forwarders: Vec<Node>,
}

impl Path {
    pub(super) fn new(origin: Node) -> Self {
        Self { origin, forwarders: Vec::new() }
    }

    /// Follows the `holders` that the address had during an event. Returns `None` if the connection must survive.
    pub(super) fn follow(&mut self, event: &Event, holders: &[Node], has_forwarding: bool) -> Option<Cause> {
        let exits = |node: &Node| match event {
            Event::Crash(target) | Event::PowerLoss(target) => target == node,
            _ => *event == Event::Upgrade,
        };
        let others: Vec<_> =
            self.forwarders.iter().chain(holders).copied().filter(|node| *node != self.origin).collect();
        let mut is_redirected = false;
        for holder in holders {
            if *holder == self.origin {
                self.forwarders.clear();
            } else if self.forwarders.last() != Some(holder) {
                is_redirected |= self.forwarders.contains(holder);
                self.forwarders.push(*holder);
            }
        }
        if matches!(event, Event::PowerLoss(node) | Event::ConntrackFlush(node) if *node == self.origin) {
            Some(Cause::ConntrackEntryLost)
        } else if !has_forwarding && !others.is_empty() {
            Some(Cause::MovedWithoutForwarding)
        } else if others.iter().any(exits) {
            Some(Cause::ForwarderExited)
        } else {
            is_redirected.then_some(Cause::ForwarderRedirected)
        }
    }
}

#[rstest]
#[case(Event::Stall(1), &[1, 2], None)]
#[case(Event::Crash(1), &[1, 2], None)]
#[case(Event::Upgrade, &[1], None)]
#[case(Event::ConntrackFlush(2), &[2], None)]
#[case(Event::PowerLoss(3), &[2], None)]
#[case(Event::Stall(2), &[2, 1, 2, 3], None)]
#[case(Event::Stall(2), &[2, 3, 2], Some(Cause::ForwarderRedirected))]
#[case(Event::Crash(2), &[2, 3], Some(Cause::ForwarderExited))]
#[case(Event::PowerLoss(1), &[2], Some(Cause::ConntrackEntryLost))]
fn only_a_loss_on_its_path_may_reset_a_connection(
    #[case] event: Event,
    #[case] holders: &[Node],
    #[case] expected: Option<Cause>,
) {
    assert_eq!(Path::new(1).follow(&event, holders, true), expected);
}
