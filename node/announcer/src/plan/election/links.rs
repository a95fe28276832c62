//! Tracks whether frames from other hosts arrive on the links of this node.
//!
//! A host is *heard* when a frame from it arrives. A link is *silent* if no frame has arrived for `Timers::silence_timeout`.

use std::collections::BTreeMap;

use crate::plan::model::LinkId;
use crate::plan::timers::{Millis, Timers};

/// After the carrier appears, a switch port may drop all frames for this long. The spanning tree protocol takes up to 50 s.
const MAX_PORT_START_DELAY: Millis = 60_000;

#[derive(Debug, Default)]
struct Link {
    opened: Millis,
    has_gateway: bool,
    /// When the switch was first seen to forward frames. If the link has a gateway, only frames from the gateway and from other nodes
    /// count.
    first_heard: Option<Millis>,
    last_heard: Option<Millis>,
    /// When another node or the gateway was last heard. Other frames may come from a guest on this node's own bridge.
    node_or_gateway_heard: Option<Millis>,
    /// The latest of these times: when the link was opened, when a frame arrived, and when this process resumed after a stall.
    quiet_since: Millis,
    is_silent: bool,
    has_gateway_answered: bool,
    gateway_probed: Millis,
}

/// The links with carrier.
#[derive(Debug, Default)]
pub(super) struct Links(BTreeMap<LinkId, Link>);

impl Links {
    /// Replaces the links, and returns whether any of them is new. The value in `links` says whether the link has a gateway.
    pub(super) fn set(&mut self, links: &BTreeMap<LinkId, bool>, now: Millis) -> bool {
        self.0.retain(|id, _| links.contains_key(id));
        let has_new = self.0.len() < links.len();
        for (id, has_gateway) in links {
            let link = self.0.entry(*id).or_insert_with(|| Link {
                opened: now,
                quiet_since: now,
                ..Link::default()
            });
            link.has_gateway = *has_gateway;
        }
        has_new
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = LinkId> {
        self.0.keys().copied()
    }

    pub(super) fn record_frame(&mut self, id: LinkId, now: Millis) {
        if let Some(link) = self.0.get_mut(&id) {
            if !link.has_gateway {
                link.first_heard.get_or_insert(now);
            }
            link.last_heard = Some(now);
            link.quiet_since = now;
        }
    }

    /// Records that the last frame came from another node or from the gateway.
    pub(super) fn record_node_or_gateway_frame(&mut self, id: LinkId) {
        self.0.entry(id).and_modify(|link| {
            link.node_or_gateway_heard = link.last_heard;
            link.first_heard = link.first_heard.or(link.last_heard);
        });
    }

    pub(super) fn record_gateway_reply(&mut self, id: LinkId) {
        self.record_node_or_gateway_frame(id);
        self.0.entry(id).and_modify(|link| link.has_gateway_answered = true);
    }

    /// Restarts the silence timers after a stall of this process, so that the stall does not count as silence.
    pub(super) fn resume(&mut self, now: Millis) {
        for link in self.0.values_mut().filter(|link| !link.is_silent) {
            link.quiet_since = now;
        }
    }

    /// Decides which links are silent, and returns whether that has changed.
    pub(super) fn update(&mut self, timers: Timers, now: Millis) -> bool {
        let mut has_changed = false;
        for link in self.0.values_mut() {
            let is_silent = now >= link.quiet_since + timers.silence_timeout();
            has_changed |= std::mem::replace(&mut link.is_silent, is_silent) != is_silent;
        }
        has_changed
    }

    /// Returns the links whose gateway should be probed now. The probe shows whether a link is just idle or cannot receive frames.
    pub(super) fn take_due_gateway_probes(&mut self, timers: Timers, now: Millis) -> Vec<LinkId> {
        let mut quiet = Vec::new();
        for (id, link) in &mut self.0 {
            if now >= link.quiet_since + timers.silence_timeout() / 3
                && now >= link.gateway_probed + timers.idle_interval()
            {
                link.gateway_probed = now;
                quiet.push(*id);
            }
        }
        quiet
    }

    fn with_ids(&self, ids: &[LinkId]) -> impl Iterator<Item = &Link> {
        ids.iter().filter_map(|id| self.0.get(id))
    }

    /// Whether another host has been heard on one of these links since `time`.
    pub(super) fn is_heard_since(&self, ids: &[LinkId], time: Millis) -> bool {
        self.with_ids(ids).any(|link| link.last_heard >= Some(time))
    }

    /// Whether another node or the gateway has been heard on one of these links since `time`.
    pub(super) fn has_heard_node_or_gateway_since(&self, ids: &[LinkId], time: Millis) -> bool {
        self.with_ids(ids).any(|link| link.node_or_gateway_heard >= Some(time))
    }

    /// Whether a reply could have arrived on the link since `time`. If no gateway has ever replied, the link is assumed to work.
    pub(super) fn has_worked_since(&self, id: LinkId, time: Millis) -> bool {
        self.with_ids(&[id]).any(|link| link.last_heard >= Some(time) || !link.has_gateway_answered)
    }

    /// The earliest time since which one of these links has had carrier.
    pub(super) fn opened(&self, ids: &[LinkId]) -> Option<Millis> {
        self.with_ids(ids).map(|link| link.opened).min()
    }

    /// The time by which this node should have heard all other nodes, assuming that their links came up at the same time as these links.
    /// That is the case after a switch restart.
    pub(super) fn settled_at(&self, ids: &[LinkId], timers: Timers) -> Option<Millis> {
        let forwards_at =
            |link: &Link| link.first_heard.unwrap_or(Millis::MAX).min(link.opened + MAX_PORT_START_DELAY);
        self.with_ids(ids).map(|link| forwards_at(link) + timers.timeout + timers.silence_timeout()).min()
    }

    pub(super) fn receives_frames(&self, ids: &[LinkId]) -> bool {
        self.with_ids(ids).any(|link| !link.is_silent)
    }

    /// Whether these links are silent although a gateway used to answer there.
    pub(super) fn is_cut_off(&self, ids: &[LinkId]) -> bool {
        !self.receives_frames(ids) && self.with_ids(ids).any(|link| link.has_gateway_answered)
    }
}
