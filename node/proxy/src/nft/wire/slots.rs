//! Reads a large endpoint map of the shared layout by key.
//!
//! The kernel walks a set from its start for each 32 KiB page of a dump, so the cost of a dump is quadratic. Looking up each key has a
//! linear cost. A key consists of a frontend (an address and port, or a node port) and a slot number. The keys can be enumerated because
//! another set holds each frontend's size class, which is the number of slots that a rule can choose from.
//!
//! If another program adds an element outside these slots, only the set's element count reveals it. Older kernels do not report that
//! count, so the element goes unnoticed there. This is harmless, because no rule chooses such an element.

use netlink_bindings::{nftables::PushSetelemListAttrs, utils::find_attr};
use service_api::address::Family;
use service_netlink::{
    message::{family_number, netfilter_attributes},
    nftables::Kind,
    socket::{Socket, SocketError},
};

use super::{
    elements::{endpoint_of, raw_key},
    snapshot::Snapshot,
};
use crate::{
    endpoint::EndpointAddress,
    nft::{
        model::Key,
        shared::{EndpointList, Entry, FrontendKind, SharedSet},
    },
};

/// If a map has fewer slots than this, dumping it is cheaper than looking up each slot.
const LARGE_MAP: usize = 1 << 15;
/// A size class above this limit cannot have been written by the proxy.
const LARGEST_CLASS: u32 = 1 << 20;
/// Each reply needs its own buffer. This many replies fit into the smallest usual receive buffer.
const LOOKUPS_PER_CALL: usize = 64;
/// The path to an element's value: `NFTA_SET_ELEM_LIST_ELEMENTS`, `NFTA_LIST_ELEM`, `NFTA_SET_ELEM_DATA`, `NFTA_DATA_VALUE`.
const VALUE_PATH: [u16; 4] = [3, 1, 2, 1];

/// A frontend, its size class, and the slots that were found filled, in order.
#[derive(Debug)]
struct Slots {
    frontend: Key,
    class: u32,
    filled: Vec<(u32, EndpointAddress)>,
}

impl Slots {
    /// Whether the proxy could have written these slots: they have no gaps, and their size class is the smallest that fits.
    fn is_well_formed(&self) -> bool {
        self.filled.last().is_some_and(|(last, _)| {
            *last as usize + 1 == self.filled.len() && (last + 1).next_power_of_two() == self.class
        })
    }
}

impl Snapshot {
    /// Adds the elements of the endpoint map `list` to the snapshot. All other sets must have been read first.
    ///
    /// Returns false, and adds nothing, if the map must be dumped instead. That is the case if the map is small, or if it may hold elements
    /// that no size class covers.
    pub(crate) fn look_up_endpoints(
        &mut self,
        socket: &mut Socket,
        table: &str,
        family: Family,
        list: EndpointList,
    ) -> Result<bool, SocketError> {
        let (Some(mut frontends), map) = (self.size_classes(list), SharedSet::Endpoints(list).name()) else {
            return Ok(false);
        };
        if frontends.iter().map(|slots| slots.class as usize).sum::<usize>() < LARGE_MAP
            || !look_up_slots(&mut frontends, socket, table, map, family)?
        {
            return Ok(false);
        }
        let found: usize = frontends.iter().map(|slots| slots.filled.len()).sum();
        let counted = self.sets.get(map).and_then(|set| set.count);
        if !frontends.iter().all(Slots::is_well_formed)
            || counted.is_some_and(|count| count as usize != found)
        {
            return Ok(false);
        }
        for Slots { frontend, filled, .. } in frontends {
            let slots =
                filled.into_iter().map(|(slot, endpoint)| Entry::Slot { local: list.local, slot, endpoint });
            self.entries.entry(frontend).or_default().splice(..0, slots);
        }
        Ok(true)
    }

    /// The frontends that use the endpoint map `list`, with their size classes. Returns `None` if a size class is missing, duplicated or
    /// too large, which means that another process has changed the size classes.
    fn size_classes(&self, list: EndpointList) -> Option<Vec<Slots>> {
        let mut frontends = Vec::new();
        for (&frontend, entries) in
            self.entries.iter().filter(|(key, _)| FrontendKind::of(**key) == list.kind)
        {
            let mut classes = entries.iter().filter_map(|entry| match *entry {
                Entry::Size { local, slots } if local == list.local => Some(slots),
                _ => None,
            });
            match (classes.next(), classes.next()) {
                (Some(class), None) if class <= LARGEST_CLASS => {
                    frontends.push(Slots { frontend, class, filled: Vec::new() });
                }
                (None, _) if list.local => {}
                _ => return None,
            }
        }
        Some(frontends)
    }
}

/// Looks up every slot, each in its own message, because the kernel aborts a request at the first missing key.
///
/// Returns false if a reply was lost.
fn look_up_slots(
    frontends: &mut [Slots],
    socket: &mut Socket,
    table: &str,
    map: &str,
    family: Family,
) -> Result<bool, SocketError> {
    let (mut buffer, mut requested, mut replies) = (Vec::new(), 0, Vec::new());
    let mut send = |buffer: &mut Vec<u8>| {
        let sent = socket.look_up(buffer, |reply| replies.push(reply.and_then(endpoint_in)));
        buffer.clear();
        sent
    };
    for slots in &*frontends {
        let start = request_start(table, map, family, slots.frontend);
        for slot in 0..slots.class {
            if requested > 0 && requested % LOOKUPS_PER_CALL == 0 {
                send(&mut buffer)?;
            }
            buffer.extend_from_slice(&start);
            buffer.extend_from_slice(&slot.to_ne_bytes());
            requested += 1;
        }
    }
    send(&mut buffer)?;
    if replies.len() != requested {
        return Ok(false);
    }
    let mut replies = replies.into_iter();
    for slots in frontends {
        slots.filled =
            (0..slots.class).zip(&mut replies).filter_map(|(slot, reply)| Some((slot, reply?))).collect();
    }
    Ok(true)
}

/// Returns the request for a slot of `frontend`, without its last four bytes, which hold the slot's number.
fn request_start(table: &str, map: &str, family: Family, frontend: Key) -> Vec<u8> {
    let slot = 0_u32.to_ne_bytes();
    let key = [&raw_key(frontend), &slot[..]].concat();
    let mut request = Kind::GetElement.request(0, family_number(family), table, |buffer| {
        let attrs = PushSetelemListAttrs::new(buffer);
        attrs.push_set_bytes(map.as_bytes()).nested_elements().nested_elem().nested_key().push_value(&key);
    });
    request.truncate(request.len() - slot.len());
    request
}

fn endpoint_in(reply: &[u8]) -> Option<EndpointAddress> {
    endpoint_of(VALUE_PATH.into_iter().try_fold(netfilter_attributes(reply), find_attr)?)
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;
    use crate::endpoint::Protocol;

    const FRONTEND: Key = Key::Port(Protocol::Tcp, 30_000);

    #[rstest]
    #[case(1, &[0], true)]
    #[case(4, &[0, 1, 2], true)]
    #[case::flushed(4, &[], false)]
    #[case::gap(4, &[0, 1, 3], false)]
    #[case::half_empty(4, &[0, 1], false)]
    fn slots_are_well_formed_only_without_gaps_and_in_the_smallest_class(
        #[case] class: u32,
        #[case] slots: &[u32],
        #[case] well_formed: bool,
    ) {
        let filled = slots
            .iter()
            .map(|slot| (*slot, EndpointAddress { ip: [10, 0, 0, 1].into(), port: 80 }))
            .collect();
        assert_eq!(Slots { frontend: FRONTEND, class, filled }.is_well_formed(), well_formed);
    }

    #[rstest]
    #[case(&[4], true)]
    #[case::missing(&[], false)]
    #[case::two(&[4, 8], false)]
    #[case::absurd(&[u32::MAX], false)]
    fn lookups_need_one_size_class_for_each_frontend(#[case] classes: &[u32], #[case] usable: bool) {
        let entries = classes.iter().map(|&slots| Entry::Size { local: false, slots }).collect();
        let snapshot = Snapshot { entries: [(FRONTEND, entries)].into(), ..Snapshot::default() };
        let list = EndpointList { kind: FrontendKind::NodePort, local: false };
        assert_eq!(snapshot.size_classes(list).is_some(), usable);
    }
}
