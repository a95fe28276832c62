//! Tracks the other announcers (the *peers*) by their heartbeats.
//!
//! A peer is *heard* on a link if its heartbeats arrive there. A heartbeat carries the peer's *claims*. Each claim states either that the
//! peer holds (announces) an address, or that the peer has found another host that uses the address. A long list of claims is split into
//! *pages*, and the list's *generation* changes whenever the list changes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::plan::model::{
    Claim, ClaimPage, Heartbeat, Holder, Host, Intent, LinkId, Mac, Neighbour, NodeId, Predecessor,
    ProcessId, Stage,
};
use crate::plan::rank::{Attachment, Health, Rank};
use crate::plan::timers::Millis;

/// These two limits bound the memory that this process uses for the heartbeats of its peers.
const MAX_PEERS: usize = 10_000;
const MAX_PAGES: u16 = 2000;
/// If a node answers probes for this long while none of its heartbeats arrive, its heartbeats count as blocked.
const BLOCKED_AFTER: Millis = 5000;

/// The heartbeats of a peer on one link.
#[derive(Debug)]
struct Presence {
    /// The time since which the heartbeats have arrived without interruption.
    since: Millis,
    /// When the last heartbeat expires.
    expiry: Millis,
}

#[derive(Debug)]
struct Peer {
    stage: Stage,
    health: Health,
    since: Millis,
    links: BTreeMap<LinkId, Presence>,
    has_yielded: bool,
    /// The generation of the peer's last heartbeat, and the pages of that generation that have arrived.
    generation: u32,
    pages: BTreeMap<u16, ClaimPage>,
    /// The peer's last complete list of claims. `is_current` is true if that list belongs to `generation`.
    claims: BTreeMap<IpAddr, Claim>,
    predecessors: BTreeMap<IpAddr, Vec<Predecessor>>,
    is_current: bool,
}

/// What this process has learned from the heartbeats of a node on one link.
#[derive(Debug, Clone, Copy)]
pub(super) struct Contact {
    pub(super) neighbour: Neighbour,
    pub(super) heard: Millis,
    /// For IPv4 and for IPv6: until when the node is known to forward packets. Each heartbeat that reports forwarding extends this time.
    forwards_until: [Millis; 2],
}

impl Contact {
    /// Whether, at `time`, a process on the node was known to forward and return packets in the IP family of `address`.
    pub(super) fn forwards_at(self, address: IpAddr, time: Millis) -> bool {
        time < self.forwards_until[usize::from(address.is_ipv6())]
    }
}

/// A peer's claim to hold an address.
#[derive(Debug, Clone, Copy)]
pub(super) struct PeerClaim {
    pub(super) holder: Holder,
    pub(super) intent: Intent,
    pub(super) rank: Rank,
    pub(super) is_leaving: bool,
    /// Whether the peer is heard on a link on which this process would answer.
    pub(super) is_on_link: bool,
    /// Whether the claim belongs to the peer's latest generation of claims.
    pub(super) is_current: bool,
}

impl PeerClaim {
    /// Whether the peer receives frames and intends to keep the address.
    pub(super) fn seems_to_serve(self) -> bool {
        self.intent != Intent::Release && self.rank.receives_frames
    }

    /// Whether the peer's connection to the address's subnet is less direct than `attachment`.
    pub(super) fn is_less_attached_than(self, attachment: Attachment) -> bool {
        self.rank.attachment < attachment
    }
}

/// What a heartbeat changed.
#[derive(Debug, Default)]
pub(super) struct PeerChange {
    /// Whether the peer's links, addresses, stage or claims have changed.
    pub(super) has_changed: bool,
    /// Whether the peer has just begun to report that it lost an address to a second holder.
    pub(super) has_yielded: bool,
}

/// The processes whose last heartbeat has not expired.
#[derive(Debug, Default)]
pub(super) struct Peers {
    alive: BTreeMap<ProcessId, Peer>,
    /// The interfaces of other nodes. They stay known after their heartbeats have expired.
    neighbours: BTreeMap<(NodeId, LinkId), Contact>,
    /// The times of each node's first and latest ARP or NDP reply since its last heartbeat.
    answering: BTreeMap<NodeId, (Millis, Millis)>,
}

impl Peers {
    pub(super) fn record_heartbeat(
        &mut self,
        link: LinkId,
        from: Neighbour,
        heartbeat: Heartbeat,
        now: Millis,
    ) -> PeerChange {
        let Heartbeat { sender, stage, health, can_forward, lifetime, has_yielded, generation, page, .. } =
            heartbeat;
        if self.alive.len() >= MAX_PEERS && !self.alive.contains_key(&sender) {
            return PeerChange::default();
        }
        if self.neighbours.len() >= MAX_PEERS {
            self.neighbours.pop_first();
        }
        // During an upgrade, a node runs two processes, and either of them may own the forwarding rules.
        let has_other_process = [Stage::Running, Stage::Leaving]
            .into_iter()
            .any(|stage| self.processes_on(sender.node, stage).any(|process| process != sender));
        let old_contact = self.contact(sender.node, link).filter(|_| has_other_process);
        let mut forwards_until = old_contact.map_or([0; 2], |old| old.forwards_until);
        for (until, forwards) in forwards_until.iter_mut().zip([can_forward.ipv4, can_forward.ipv6]) {
            if forwards {
                *until = (now + lifetime).max(*until);
            }
        }
        let contact = Contact { neighbour: from, heard: now, forwards_until };
        let has_new_address =
            self.neighbours.insert((sender.node, link), contact).is_some_and(|old| old.neighbour != from);
        self.answering.remove(&sender.node);
        let peer = self.alive.entry(sender).or_insert_with(|| Peer {
            stage,
            health,
            since: now,
            links: BTreeMap::new(),
            has_yielded: false,
            generation,
            pages: BTreeMap::new(),
            claims: BTreeMap::new(),
            predecessors: BTreeMap::new(),
            is_current: false,
        });
        let since = peer.links.get(&link).map_or(now, |presence| presence.since);
        let is_new_link = peer.links.insert(link, Presence { since, expiry: now + lifetime }).is_none();
        let mut change = PeerChange {
            has_changed: is_new_link || has_new_address || peer.stage != stage,
            has_yielded: has_yielded && !peer.has_yielded,
        };
        peer.stage = stage;
        peer.health = health;
        peer.has_yielded = has_yielded;
        if peer.generation != generation {
            peer.generation = generation;
            peer.is_current = false;
            peer.pages.clear();
        }
        if let Some(page) = page.filter(|page| !peer.is_current && page.count <= MAX_PAGES) {
            let count = usize::from(page.count);
            peer.pages.insert(page.index, page);
            if peer.pages.len() >= count {
                peer.predecessors.clear();
                for (address, predecessor) in peer.pages.values().flat_map(|page| &page.predecessors) {
                    peer.predecessors.entry(*address).or_default().push(*predecessor);
                }
                peer.claims =
                    std::mem::take(&mut peer.pages).into_values().flat_map(|page| page.claims).collect();
                peer.is_current = true;
                change.has_changed = true;
            }
        }
        change
    }

    /// Records that a node has answered for an address.
    pub(super) fn record_answer(&mut self, node: NodeId, now: Millis) {
        self.answering.retain(|_, (_, latest)| now < *latest + BLOCKED_AFTER);
        if self.answering.len() < MAX_PEERS {
            self.answering.entry(node).or_insert((now, now)).1 = now;
        }
    }

    /// The number of nodes that keep answering although no heartbeat of theirs arrives.
    pub(super) fn blocked(&self, now: Millis) -> usize {
        let is_blocked = |(first, latest): &&(Millis, Millis)| {
            first + BLOCKED_AFTER <= *latest && now < latest + BLOCKED_AFTER
        };
        self.answering.values().filter(is_blocked).count()
    }

    /// Forgets the processes of all nodes that are not in `nodes`.
    pub(super) fn retain(&mut self, nodes: &BTreeSet<NodeId>) {
        self.alive.retain(|process, _| nodes.contains(&process.node));
        self.neighbours.retain(|(node, _), _| nodes.contains(node));
    }

    /// The nodes and the host that had an address before `holder`, according to that holder.
    pub(super) fn predecessors(&self, holder: ProcessId, address: IpAddr) -> &[Predecessor] {
        self.alive.get(&holder).and_then(|peer| peer.predecessors.get(&address)).map_or(&[], Vec::as_slice)
    }

    /// The links on which a node has been heard.
    pub(super) fn contacts(&self, node: NodeId) -> impl Iterator<Item = (LinkId, Contact)> {
        self.neighbours.range((node, 0)..=(node, LinkId::MAX)).map(|((_, link), contact)| (*link, *contact))
    }

    pub(super) fn contact(&self, node: NodeId, link: LinkId) -> Option<Contact> {
        self.neighbours.get(&(node, link)).copied()
    }

    /// The node that has sent heartbeats from a MAC address.
    pub(super) fn node_of(&self, mac: Mac) -> Option<NodeId> {
        self.neighbours.iter().find(|(_, contact)| contact.neighbour.mac == mac).map(|((node, _), _)| *node)
    }

    pub(super) fn host(&self, mac: Mac) -> Host {
        Host { mac, node: self.node_of(mac) }
    }

    /// Forgets expired heartbeats, and returns whether any heartbeat had expired.
    pub(super) fn expire(&mut self, now: Millis) -> bool {
        let has_expired = self.next_expiry().is_some_and(|expiry| expiry <= now);
        if has_expired {
            self.alive.retain(|_, peer| {
                peer.links.retain(|_, presence| presence.expiry > now);
                !peer.links.is_empty()
            });
        }
        has_expired
    }

    pub(super) fn next_expiry(&self) -> Option<Millis> {
        self.alive.values().flat_map(|peer| peer.links.values()).map(|presence| presence.expiry).min()
    }

    /// Keeps every peer alive until `time` at least.
    pub(super) fn extend_to(&mut self, time: Millis) {
        for presence in self.alive.values_mut().flat_map(|peer| peer.links.values_mut()) {
            presence.expiry = time.max(presence.expiry);
        }
    }

    /// Returns the peers' claims to hold an address. `links` are the links on which this process would answer for the address.
    pub(super) fn claims(&self, address: IpAddr, links: &[LinkId]) -> Vec<PeerClaim> {
        let claims = self.alive.iter().filter_map(|(&process, peer)| {
            let Claim::Holds { term, intent, rank } = *peer.claims.get(&address)? else { return None };
            Some(PeerClaim {
                holder: Holder { term, process },
                intent,
                rank,
                is_leaving: peer.stage == Stage::Leaving,
                is_on_link: links.iter().any(|link| peer.links.contains_key(link)),
                is_current: peer.is_current,
            })
        });
        claims.collect()
    }

    /// The conflicts that peers report for an address. Each pair is the reporting node and the host that uses the address.
    pub(super) fn conflicts(&self, address: IpAddr) -> impl Iterator<Item = (NodeId, Mac)> {
        self.alive.iter().filter_map(move |(process, peer)| match peer.claims.get(&address)? {
            Claim::Conflict(mac) => Some((process.node, *mac)),
            Claim::Holds { .. } => None,
        })
    }

    /// The health that a process has reported.
    pub(super) fn health(&self, process: ProcessId) -> Option<Health> {
        self.alive.get(&process).map(|peer| peer.health)
    }

    /// The processes of a node that are in this stage.
    pub(super) fn processes_on(&self, node: NodeId, stage: Stage) -> impl Iterator<Item = ProcessId> {
        let all = self.alive.range(ProcessId { node, instance: 0 }..=ProcessId { node, instance: u32::MAX });
        all.filter(move |(_, peer)| peer.stage == stage).map(|(process, _)| *process)
    }

    /// The running processes, in ascending order.
    pub(super) fn running(&self) -> impl Iterator<Item = ProcessId> {
        self.alive.iter().filter(|(_, peer)| peer.stage == Stage::Running).map(|(process, _)| *process)
    }

    /// The time since which a node other than `own_node` has been heard without interruption.
    pub(super) fn connected_since(&self, own_node: NodeId) -> Option<Millis> {
        self.alive.iter().filter(|(process, _)| process.node != own_node).map(|(_, peer)| peer.since).min()
    }

    /// Like [`Self::connected_since`], but only heartbeats on these links count.
    pub(super) fn connected_on_since(&self, own_node: NodeId, links: &[LinkId]) -> Option<Millis> {
        let others = self.alive.iter().filter(|(process, _)| process.node != own_node);
        let presences = others.flat_map(|(_, peer)| links.iter().filter_map(|link| peer.links.get(link)));
        presences.map(|presence| presence.since).min()
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use super::*;
    use crate::plan::election::Election;
    use crate::plan::timers::Timers;

    #[test]
    fn record_heartbeat_reports_a_change_when_a_peer_has_a_new_address() {
        let peer = Election::new(ProcessId { node: NodeId(1), instance: 1 }, Timers::default(), 0);
        let mut peers = Peers::default();
        let changes = [1, 1, 2, 2].map(|host| {
            let from =
                Neighbour { mac: Mac([2; 6]), ipv4: [10, 0, 0, host].into(), ipv6: Ipv6Addr::UNSPECIFIED };
            peers.record_heartbeat(1, from, peer.heartbeat(0), 0).has_changed
        });
        assert_eq!(changes, [true, false, true, false]);
    }
}
