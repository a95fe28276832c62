//! Joins solicited-node multicast groups. The node must be in the group of each IPv6 address that it announces. Otherwise its network
//! card, or a switch with MLD snooping, drops the neighbour solicitations for that address.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv6Addr;

use socket2::{Domain, Socket, Type};

use crate::plan::model::LinkId;

/// The kernel limits the memory for a socket's options. The smallest default limit is enough for about 350 groups.
const GROUPS_PER_SOCKET: usize = 200;

/// The groups that one interface has joined.
#[derive(Debug, Default)]
pub(super) struct Groups {
    /// The sockets, each with the number of groups that it has joined.
    sockets: Vec<(Socket, usize)>,
    /// For each joined group, the index in `sockets` of the socket that joined it.
    joined: BTreeMap<Ipv6Addr, usize>,
}

impl Groups {
    /// Joins and leaves groups until exactly the `wanted` ones are joined.
    pub(super) fn set(&mut self, link: LinkId, wanted: &BTreeSet<Ipv6Addr>) -> io::Result<()> {
        for (group, index) in self.joined.extract_if(.., |group, _| !wanted.contains(group)) {
            let (socket, count) = &mut self.sockets[index];
            *count -= 1;
            socket.leave_multicast_v6(&group, link)?;
        }
        for group in wanted {
            if self.joined.contains_key(group) {
                continue;
            }
            let free = self.sockets.iter().position(|(_, count)| *count < GROUPS_PER_SOCKET);
            let index = free.unwrap_or(self.sockets.len());
            if free.is_none() {
                self.sockets.push((Socket::new(Domain::IPV6, Type::DGRAM, None)?, 0));
            }
            let (socket, count) = &mut self.sockets[index];
            socket.join_multicast_v6(group, link)?;
            *count += 1;
            self.joined.insert(*group, index);
        }
        Ok(())
    }
}
