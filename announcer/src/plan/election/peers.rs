//! The other announcers: on which links they are heard, and what they claim.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::plan::model::{Claim, Heartbeat, Holder, Intent, LinkId, Mac, NodeId, Page, ProcessId, Stage};
use crate::plan::timers::Millis;

/// Limits on what heartbeats can make this process store.
const MAX_PEERS: usize = 10_000;
const MAX_PAGES: u16 = 2000;

#[derive(Debug)]
struct Peer {
    stage: Stage,
    since: Millis,
    /// When its last heartbeat on each link expires.
    links: BTreeMap<LinkId, Millis>,
    has_yielded: bool,
    /// The generation of its last heartbeat, and the pages of that generation that have arrived.
    generation: u32,
    pages: BTreeMap<u16, Page>,
    /// Its last complete list, and whether that is of `generation`.
    claims: BTreeMap<IpAddr, Claim>,
    is_current: bool,
}

/// A peer's claim to hold an address.
#[derive(Debug, Clone, Copy)]
pub(super) struct PeerClaim {
    pub(super) holder: Holder,
    pub(super) intent: Intent,
    pub(super) is_leaving: bool,
    /// Whether the peer is heard on a link on which this process would answer.
    pub(super) is_on_link: bool,
    /// Whether the peer has not changed its claims since.
    pub(super) is_current: bool,
}

/// What a heartbeat changed.
#[derive(Debug, Default)]
pub(super) struct News {
    pub(super) is_change: bool,
    pub(super) has_yielded: bool,
}

/// The processes whose last heartbeat has not expired.
#[derive(Debug, Default)]
pub(super) struct Peers(BTreeMap<ProcessId, Peer>);

impl Peers {
    pub(super) fn hear(&mut self, link: LinkId, heartbeat: Heartbeat, now: Millis) -> News {
        let Heartbeat { sender, stage, lifetime, has_yielded, generation, page, .. } = heartbeat;
        if self.0.len() >= MAX_PEERS && !self.0.contains_key(&sender) {
            return News::default();
        }
        let peer = self.0.entry(sender).or_insert_with(|| Peer {
            stage,
            since: now,
            links: BTreeMap::new(),
            has_yielded: false,
            generation,
            pages: BTreeMap::new(),
            claims: BTreeMap::new(),
            is_current: false,
        });
        let is_new_link = peer.links.insert(link, now + lifetime).is_none();
        let mut news = News {
            is_change: is_new_link || peer.stage != stage,
            has_yielded: has_yielded && !peer.has_yielded,
        };
        (peer.stage, peer.has_yielded) = (stage, has_yielded);
        if peer.generation != generation {
            (peer.generation, peer.is_current) = (generation, false);
            peer.pages.clear();
        }
        if let Some(page) = page.filter(|page| !peer.is_current && page.count <= MAX_PAGES) {
            let count = usize::from(page.count);
            peer.pages.insert(page.index, page);
            if peer.pages.len() >= count {
                peer.claims =
                    std::mem::take(&mut peer.pages).into_values().flat_map(|page| page.claims).collect();
                (peer.is_current, news.is_change) = (true, true);
            }
        }
        news
    }

    /// Forgets expired heartbeats, and returns whether there were any.
    pub(super) fn expire(&mut self, now: Millis) -> bool {
        let has_expired = self.next_expiry().is_some_and(|expiry| expiry <= now);
        if has_expired {
            self.0.retain(|_, peer| {
                peer.links.retain(|_, expiry| *expiry > now);
                !peer.links.is_empty()
            });
        }
        has_expired
    }

    pub(super) fn next_expiry(&self) -> Option<Millis> {
        self.0.values().flat_map(|peer| peer.links.values().copied()).min()
    }

    /// Keeps every peer alive until `time` at least.
    pub(super) fn extend_to(&mut self, time: Millis) {
        for expiry in self.0.values_mut().flat_map(|peer| peer.links.values_mut()) {
            *expiry = time.max(*expiry);
        }
    }

    /// The strongest claim to hold an address, for which this process would answer on `links`.
    pub(super) fn holder(&self, address: IpAddr, links: &[LinkId]) -> Option<PeerClaim> {
        let claims = self.0.iter().filter_map(|(&process, peer)| {
            let Claim::Holds { term, intent } = *peer.claims.get(&address)? else { return None };
            Some(PeerClaim {
                holder: Holder { term, process },
                intent,
                is_leaving: peer.stage == Stage::Leaving,
                is_on_link: links.iter().any(|link| peer.links.contains_key(link)),
                is_current: peer.is_current,
            })
        });
        claims.max_by_key(|claim| claim.holder)
    }

    /// A host that a peer has found to answer for an address.
    pub(super) fn conflict(&self, address: IpAddr) -> Option<Mac> {
        self.0.values().find_map(|peer| match peer.claims.get(&address)? {
            Claim::Conflict(mac) => Some(*mac),
            Claim::Holds { .. } => None,
        })
    }

    /// The processes of a node that are in this stage.
    pub(super) fn on(&self, node: NodeId, stage: Stage) -> impl Iterator<Item = ProcessId> {
        let all = self.0.range(ProcessId { node, instance: 0 }..=ProcessId { node, instance: u32::MAX });
        all.filter(move |(_, peer)| peer.stage == stage).map(|(process, _)| *process)
    }

    /// The running processes, in ascending order.
    pub(super) fn running(&self) -> impl Iterator<Item = ProcessId> {
        self.0.iter().filter(|(_, peer)| peer.stage == Stage::Running).map(|(process, _)| *process)
    }

    /// Since when another node than `own` has been heard without interruption.
    pub(super) fn connected_since(&self, own: NodeId) -> Option<Millis> {
        self.0.iter().filter(|(process, _)| process.node != own).map(|(_, peer)| peer.since).min()
    }
}
