//! Tracks which nodes may still have connections to an address, and computes the rules that forward the packets of those connections to
//! these nodes.
//!
//! If a packet belongs to no connection that the holder knows, the holder offers the packet to each previous holder in turn. If a previous
//! holder does not know the connection, it sends the packet back. If all of them send it back, the holder handles the packet as it
//! would without forwarding. The holder's heartbeats list the previous holders.
//!
//! A node is removed from that list after an hour, or about two seconds after its kernel stops answering ARP or NDP. Under the `Local`
//! policy, it is also removed when its last endpoint is gone.
//!
//! Decision 0032 describes the main limitations. The following limitations apply only in rare cases:
//!
//! * A previous holder checks that it has a route to the client, with the load balancer address as the source. With policy routing, replies
//!   may take another route, and the check does not notice if that route is lost. Nor does it notice if an IPv4 route leads through a
//!   second interface that has lost its carrier. In both cases, the connections hang.
//! * If that route check fails even for a moment, active connections are reset. Without forwarding, the move would already have reset them.
//! * If a NAT reuses the port of a closed connection, the reuse is not recognized on the holder itself, or on a node with
//!   `nf_conntrack_tcp_be_liberal=1`. If the address moves twice within two minutes, the new connection may be reset, or may hang if the
//!   closed connection's pod is gone. On the holder, the same happens without forwarding.
//! * A move may reset the connections of a client whose packets arrive with a TTL from 160 to 193.
//! * If several previous holders cannot send packets back, only the most recent of them keeps its connections.
//! * An announcer forwards only to nodes whose heartbeats it has heard since it started.
//! * Until the holder notices that a previous holder's announcer has crashed, which takes up to 4 s, that node may reset
//!   connections that belong to the nodes after it on the list.
//! * While a node that cannot return packets is on the list, a conntrack flush on the holder resets connections that the holder
//!   might have picked up again.

use std::net::IpAddr;

use super::{Address, Phase};
use crate::plan::candidates::Endpoint;
use crate::plan::election::hops::HopState;
use crate::plan::election::round::Round;
use crate::plan::model::{Forward, LinkId, NodeId, Stage};
use crate::plan::timers::Millis;

/// For how long a node counts as a previous holder.
const PREVIOUS_HOLDER_LIFETIME: Millis = 3_600_000;
/// How long a move waits for its rules while the last holder's node still serves the clients.
const INSTALL_TIMEOUT: Millis = 2000;
/// How long after a move the last holder may still offer packets, because it has not replaced its rules yet.
const RULE_OVERLAP: Millis = 2000;

#[derive(Debug, Clone, Copy)]
struct PreviousHolder {
    node: NodeId,
    expiry: Millis,
    /// Packets are forwarded to the node only once it has been heard at this time or later.
    confirm_from: Millis,
}

#[derive(Debug, Default)]
pub(super) struct Forwarding {
    /// The previous holders. The oldest comes first, because the newest previous holder is the last to install its rule for sending packets
    /// back.
    previous: Vec<PreviousHolder>,
    /// The most recent non-empty list of the address's links. Rules are kept during a loss of carrier, because packets arrive again before
    /// the kernel reports that the carrier is back.
    pub(super) links: Vec<LinkId>,
    pub(super) rules: Vec<Forward>,
    pub(super) installed: Vec<Forward>,
}

impl Forwarding {
    pub(super) fn previous_holders(&self) -> impl Iterator<Item = NodeId> {
        self.previous.iter().map(|previous| previous.node)
    }

    /// Replaces the known previous holders with the nodes that the holder lists in its heartbeats.
    pub(super) fn adopt(&mut self, listed: impl Iterator<Item = NodeId>, now: Millis) {
        let adopted = listed.take(Forward::MAX_PREVIOUS).map(|node| {
            let known = self.previous.iter().find(|known| known.node == node);
            PreviousHolder {
                node,
                expiry: known.map_or(now + PREVIOUS_HOLDER_LIFETIME, |known| known.expiry),
                confirm_from: 0,
            }
        });
        self.previous = adopted.collect();
    }
}

impl Address {
    /// Returns the previous holders as they will be after the node `to` has taken the address.
    fn previous_after_move(&self, to: NodeId, now: Millis) -> Vec<PreviousHolder> {
        let mut all = self.forwarding.previous.clone();
        all.retain(|previous| previous.node != to && Some(previous.node) != self.last_holder);
        if let Some(node) = self.last_holder.filter(|node| *node != to) {
            all.push(PreviousHolder {
                node,
                expiry: now + PREVIOUS_HOLDER_LIFETIME,
                confirm_from: self.competing_since.unwrap_or(0),
            });
        }
        all.split_off(all.len().saturating_sub(Forward::MAX_PREVIOUS))
    }

    pub(super) fn record_move(&mut self, to: NodeId, now: Millis) {
        self.forwarding.previous = self.previous_after_move(to, now);
        self.last_holder = Some(to);
    }

    /// Whether the kernel has the rules that this node needs as the holder, or the move has waited long enough for them.
    pub(super) fn is_ready_to_forward(&self, address: IpAddr, since: Millis, round: &mut Round<'_>) -> bool {
        let rules =
            self.holder_rules(address, &mut self.previous_after_move(round.own.node, round.now), round);
        let is_installed = |rule: &Forward| {
            self.forwarding
                .installed
                .iter()
                .any(|known| known.link == rule.link && known.previous == rule.previous)
        };
        let mut targets = rules.iter().flat_map(|rule| &rule.previous);
        let is_served =
            self.vacant_since.is_none() || targets.any(|(node, _)| Some(*node) == self.last_holder);
        let timeout = if is_served { INSTALL_TIMEOUT } else { round.timers.probe_timeout() };
        rules.iter().all(is_installed) || round.is_due(since + timeout)
    }

    pub(super) fn update_forwarding(&mut self, address: IpAddr, round: &mut Round<'_>) {
        let own = round.own.node;
        self.forwarding.previous.retain(|previous| !round.is_due(previous.expiry));
        let mut rules = Vec::new();
        // A new process has not heard all nodes yet, so its rules would differ from the rules of the process that it replaces.
        let is_new_process = round.stage == Stage::Starting && self.forwarding.rules.is_empty();
        if (self.last_holder == Some(own) && !is_new_process) || self.installing_since.is_some() {
            let mut previous = self.previous_after_move(own, round.now);
            rules = self.holder_rules(address, &mut previous, round);
            if self.last_holder == Some(own) {
                self.forwarding.previous = previous;
            }
        }
        if matches!(self.phase, Phase::Holding(hold) if !round.is_due(hold.taken_at + RULE_OVERLAP)) {
            for rule in &mut rules {
                rule.holder =
                    self.forwarding.rules.iter().find(|old| old.link == rule.link).and_then(|old| old.holder);
            }
        }
        if let Some(holder) = self.last_holder
            && round.can_forward.includes(address)
            && self.forwarding.previous_holders().any(|node| node == own)
        {
            // A holder of release 0.3 would forward a returned packet again, so packets are returned only to a holder that reports that it
            // forwards. While the address has no holder, the rule stays, because the next holder offers packets before this node has heard
            // of that holder.
            let is_vacant = self.vacant_since.is_some();
            for (link, contact) in round
                .peers
                .contacts(holder)
                .filter(|(_, contact)| is_vacant || contact.forwards_at(address, contact.heard))
            {
                // A holder that has no address of its own still answers for the load balancer address, so that address serves as the next
                // hop.
                let holder =
                    Some((contact.neighbour.mac, contact.neighbour.next_hop(address).unwrap_or(address)));
                match rules.iter_mut().find(|rule| rule.link == link) {
                    Some(rule) => rule.holder = holder,
                    None => rules.push(Forward { address, link, previous: Vec::new(), holder }),
                }
            }
        }
        self.forwarding.rules = rules;
    }

    /// Returns the rules that this node needs as the holder. Removes from `previous` the nodes that cannot have connections any more.
    fn holder_rules(
        &self,
        address: IpAddr,
        previous: &mut Vec<PreviousHolder>,
        round: &mut Round<'_>,
    ) -> Vec<Forward> {
        previous.retain(|one| self.best_endpoint_on(one.node).is_some());
        let mut rules = Vec::new();
        let mut states = Vec::new();
        for &link in &self.forwarding.links {
            let mut targets = Vec::new();
            let mut non_returning_target = None;
            for &PreviousHolder { node, confirm_from, .. } in &*previous {
                let Some((hop, state)) = round.check_hop(address, link, node, confirm_from) else { continue };
                states.push((node, state));
                match state {
                    _ if self.has_lost_api_server(node, round) => {}
                    HopState::ReturnsPacket => targets.push((node, hop)),
                    // Without a serving endpoint, the node's proxy would drop an unknown packet, and the client would get no reset.
                    HopState::KeepsPacket if self.best_endpoint_on(node) > Some(Endpoint::NotServing) => {
                        non_returning_target = Some((node, hop));
                    }
                    HopState::KeepsPacket | HopState::Unconfirmed | HopState::Gone => {}
                }
            }
            targets.extend(non_returning_target);
            if !targets.is_empty() {
                rules.push(Forward { address, link, previous: targets, holder: None });
            }
        }
        previous.retain(|one| {
            !states.contains(&(one.node, HopState::Gone))
                || states.iter().any(|(node, state)| *node == one.node && *state != HopState::Gone)
        });
        rules
    }

    /// Whether neither the kubelet nor the announcer of a node reaches the API server. Such a node is unlikely to reach the pods either.
    fn has_lost_api_server(&self, node: NodeId, round: &Round<'_>) -> bool {
        self.setup.eligible.unready_nodes.contains(&node)
            && round.best_peer_health_on(node, None).is_none_or(|health| !health.is_fresh)
    }

    /// The state of the best endpoint to which a node's proxy can deliver. Under the `Cluster` policy, every node counts as having a ready
    /// endpoint.
    fn best_endpoint_on(&self, node: NodeId) -> Option<Endpoint> {
        let endpoints = self.setup.eligible.local_endpoints.as_ref();
        endpoints.map_or(Some(Endpoint::Ready), |all| all.get(&node).copied())
    }
}
