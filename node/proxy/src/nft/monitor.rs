//! Watches the kernel's nftables notifications to detect when another process changes the proxy's tables.

use std::io;

use service_api::address::Family;
use service_netlink::{
    message::family_number,
    nftables::{Kind, generation_of},
    socket::{Notifications, Socket, SocketError, Subsystem},
};

use super::{run::Interference, wire::is_our_table};

/// The mask of the multicast group `NFNLGRP_NFTABLES`.
const NFTABLES_GROUP: u32 = 1 << 6;

#[derive(Debug)]
pub(super) struct Monitor {
    socket: Socket,
    /// The netlink port that sends the proxy's own transactions.
    own_port: u32,
    /// The last generation whose notifications were read or are known to be lost. Every nftables transaction increments the generation.
    generation: Option<u32>,
    pending: [(Family, Interference); 2],
    /// Whether another process may have changed the tables at any time since the monitor was opened.
    pub(super) has_seen_interference: bool,
}

impl Monitor {
    pub(super) fn open(own_port: u32) -> Result<Self, SocketError> {
        let pending = [Family::V4, Family::V6].map(|family| (family, Interference::None));
        let socket = Socket::subscribe(Subsystem::Netfilter, NFTABLES_GROUP)?;
        Ok(Self { socket, own_port, generation: None, pending, has_seen_interference: false })
    }

    pub(super) fn notifications(&self) -> io::Result<Notifications> {
        self.socket.notifications()
    }

    /// Reads the queued notifications. Returns false if some notifications were lost, in which case the caller must call [`Self::resume`].
    pub(super) fn drain(&mut self, table: &str) -> bool {
        let complete = self.socket.drain(|head, body| {
            if head.r#type == Kind::NewGeneration.number() {
                self.generation = generation_of(body);
            } else if head.pid != self.own_port && is_our_table(body, table) {
                self.has_seen_interference = true;
                for (family, pending) in &mut self.pending {
                    if body.first() == Some(&family_number(*family)) {
                        *pending = Interference::Certain;
                    }
                }
            }
        });
        complete.unwrap_or(false)
    }

    /// Continues at `generation` after notifications were lost, and records that another process may have changed the tables.
    ///
    /// Nothing is recorded if all the lost notifications belong to the proxy's own last transaction.
    pub(super) fn resume(&mut self, generation: Option<u32>, after_own_commit: bool) {
        let next = self.generation.map(|generation| generation.wrapping_add(1));
        if !(after_own_commit && next.is_some() && next == generation) {
            self.has_seen_interference = true;
            for (_, pending) in &mut self.pending {
                *pending = Interference::Possible.max(*pending);
            }
        }
        self.generation = generation;
    }

    /// Returns and resets the record of external changes to one family's table.
    pub(super) fn take(&mut self, family: Family) -> Interference {
        let pending = self.pending.iter_mut().find(|(candidate, _)| *candidate == family);
        pending.map_or(Interference::None, |(_, pending)| std::mem::replace(pending, Interference::None))
    }
}
