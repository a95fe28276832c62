//! Checks whether the next hops of forwarded packets are alive.
//!
//! After a load balancer address has moved, packets of established connections are forwarded to the nodes that announced the address
//! before. Such a node keeps serving its connections even if its announcer has stopped, so the check sends ARP or NDP requests to the
//! node's kernel.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::plan::model::LinkId;
use crate::plan::timers::Millis;

/// The time until the next request, if the last request was answered.
const CHECK_INTERVAL: Millis = 1000;
/// The time until the next request, if the last request got no reply.
const RETRY_INTERVAL: Millis = 250;
/// After this many unanswered requests, a node counts as gone.
const MAX_MISSES: u8 = 4;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct NeighbourCheck {
    requested: Option<Millis>,
    pub(super) answered: Option<Millis>,
    misses: u8,
    is_used: bool,
}

/// The ARP or NDP checks of the other nodes' own addresses. All load balancer addresses share these checks.
#[derive(Debug, Default)]
pub(super) struct NextHopChecks(BTreeMap<(LinkId, IpAddr), NeighbourCheck>);

/// What a node would do with a forwarded packet if it did not know the packet's connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HopState {
    ReturnsPacket,
    /// The node would pass the packet to its proxy instead of returning it, because the node's announcer is not running or cannot forward.
    KeepsPacket,
    /// The node is suspected to have failed, and has not yet shown that it is alive.
    Unconfirmed,
    /// The node has left `MAX_MISSES` requests unanswered.
    Gone,
}

impl NextHopChecks {
    /// Starts or continues a check.
    pub(super) fn check(&mut self, link: LinkId, address: IpAddr) -> &mut NeighbourCheck {
        let check = self.0.entry((link, address)).or_default();
        check.is_used = true;
        check
    }

    /// Records an ARP or NDP message from an address, and returns whether that address is being checked.
    pub(super) fn record_reply(&mut self, link: LinkId, address: IpAddr, now: Millis) -> bool {
        let Some(check) = self.0.get_mut(&(link, address)) else { return false };
        check.answered = Some(now);
        check.misses = 0;
        true
    }

    /// Removes the checks that no load balancer address has used since the last call.
    pub(super) fn forget_unused(&mut self) {
        self.0.retain(|_, check| std::mem::take(&mut check.is_used));
    }
}

impl NeighbourCheck {
    /// Returns the time of the last request if that request is still unanswered.
    pub(super) fn unanswered(&self) -> Option<Millis> {
        self.requested.filter(|_| self.answered < self.requested)
    }

    /// When the next request is due. A request that was sent before `since` does not count.
    pub(super) fn next_request(&self, since: Millis) -> Millis {
        let pause = if self.unanswered().is_some() { RETRY_INTERVAL } else { CHECK_INTERVAL };
        self.requested.filter(|requested| *requested >= since).map_or(0, |requested| requested + pause)
    }

    /// Records that a request was sent. `has_missed` says whether the previous request counts as unanswered.
    pub(super) fn record_request(&mut self, has_missed: bool, now: Millis) {
        self.misses = self.misses.saturating_add(has_missed.into());
        self.requested = Some(now);
    }

    pub(super) const fn has_failed(&self) -> bool {
        self.misses >= MAX_MISSES
    }
}
