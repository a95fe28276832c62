//! The encoding of heartbeats, and of the signature in an announcer's ARP and NDP messages. Integers are big-endian.
//!
//! In the layout below, each field is followed by its size in bytes, and brackets mark optional parts. The types `Heartbeat`, `Claim`,
//! `Predecessor` and `Rank` explain the fields.
//!
//! ```text
//! heartbeat: "SCA1" cluster:8 node:8 instance:4 stage:1 flags:1 lifetime:4 generation:4 pages:2 [index:2 claims:1 claim...]
//!            rank... ipv6:16 [predecessors:1 predecessor...] arrivals:1
//! claim:     family:1 address:4|16 kind:1 (term:4 | mac:6)
//! predecessor: family:1 address:4|16 kind:1 (node:8 | mac:6)
//! rank:      attachment:1 flags:1 ready_services:1 weight:4
//! signature: cluster:8 node:8 instance:4 term:4
//! ```
//!
//! There is a rank for each address that the sender announces. Unknown flags and trailing bytes are ignored, so that a later release can
//! extend the heartbeat.

use std::net::{IpAddr, Ipv6Addr};

use bytes::{Buf as _, BufMut as _};

use super::{Malformed, require, take};
use crate::plan::model::{
    Claim, ClaimPage, ClusterId, Families, Heartbeat, Holder, Intent, Mac, NodeId, Predecessor, ProcessId,
    Stage,
};
use crate::plan::rank::{Attachment, Health, Placement, Rank};

const MAGIC: [u8; 4] = *b"SCA1";
const WANTS_REPLY: u8 = 1;
const HAS_YIELDED: u8 = 2;
/// These two flags appear both in the `flags` byte and in the `arrivals` byte of a heartbeat.
const FORWARDS_IPV4: u8 = 32;
const FORWARDS_IPV6: u8 = 64;
/// These two flags appear both in a heartbeat and in a rank.
const HAS_HEALTHY_PROXY: u8 = 8;
const HAS_FRESH_CACHE: u8 = 16;
/// The other flags of a rank.
const RECEIVES_FRAMES: u8 = 1;
const IS_NODE_READY: u8 = 2;
const IS_SCHEDULABLE: u8 = 4;
const LACKS_PORTS: u8 = 32;
const CANNOT_SERVE_CLIENTS: u8 = 64;
/// The longest lifetime of a heartbeat, in milliseconds. Valid timers never produce a longer lifetime.
const MAX_LIFETIME: u32 = 60_000;

fn put_sender(out: &mut Vec<u8>, cluster: ClusterId, process: ProcessId) {
    out.put_u64(cluster.0);
    out.put_u64(process.node.0);
    out.put_u32(process.instance);
}

fn get_sender(input: &mut &[u8]) -> Result<(ClusterId, ProcessId), Malformed> {
    let (cluster, node) = (ClusterId(input.try_get_u64()?), NodeId(input.try_get_u64()?));
    Ok((cluster, ProcessId { node, instance: input.try_get_u32()? }))
}

pub(super) fn signature(cluster: ClusterId, holder: Holder) -> Vec<u8> {
    let mut out = Vec::new();
    put_sender(&mut out, cluster, holder.process);
    out.put_u32(holder.term);
    out
}

/// Returns the announcer that signed a message, if `input` begins with the signature of an announcer of this cluster.
pub(super) fn signer(cluster: ClusterId, mut input: &[u8]) -> Option<Holder> {
    let (_, process) = get_sender(&mut input).ok().filter(|(signed, _)| *signed == cluster)?;
    Some(Holder { term: input.try_get_u32().ok()?, process })
}

const fn flag(is_set: bool, bit: u8) -> u8 {
    if is_set { bit } else { 0 }
}

const fn health_flags(health: Health) -> u8 {
    flag(health.has_healthy_proxy, HAS_HEALTHY_PROXY) | flag(health.has_fresh_cache, HAS_FRESH_CACHE)
}

const fn health_of(flags: u8) -> Health {
    Health {
        has_healthy_proxy: flags & HAS_HEALTHY_PROXY != 0,
        has_fresh_cache: flags & HAS_FRESH_CACHE != 0,
    }
}

const fn family_flags(families: Families) -> u8 {
    flag(families.ipv4, FORWARDS_IPV4) | flag(families.ipv6, FORWARDS_IPV6)
}

const fn families_of(flags: u8) -> Families {
    Families { ipv4: flags & FORWARDS_IPV4 != 0, ipv6: flags & FORWARDS_IPV6 != 0 }
}

pub(super) fn encode(cluster: ClusterId, heartbeat: &Heartbeat, ipv6: Ipv6Addr) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    put_sender(&mut out, cluster, heartbeat.sender);
    out.put_u8(match heartbeat.stage {
        Stage::Starting => 0,
        Stage::Running => 1,
        Stage::Leaving => 2,
    });
    out.put_u8(
        flag(heartbeat.wants_reply, WANTS_REPLY)
            | flag(heartbeat.has_yielded, HAS_YIELDED)
            | health_flags(heartbeat.health)
            | family_flags(heartbeat.can_forward),
    );
    out.put_u32(heartbeat.lifetime.try_into().unwrap_or(MAX_LIFETIME));
    out.put_u32(heartbeat.generation);
    out.put_u16(heartbeat.page.as_ref().map_or(0, |page| page.count));
    if let Some(page) = &heartbeat.page {
        put_page(&mut out, page);
    }
    for (_, claim) in heartbeat.page.iter().flat_map(|page| &page.claims) {
        if let Claim::Holds { rank, .. } = claim {
            put_rank(&mut out, *rank);
        }
    }
    out.extend(ipv6.octets());
    if let Some(page) = &heartbeat.page {
        put_predecessors(&mut out, &page.predecessors);
    }
    out.put_u8(family_flags(heartbeat.arrivals));
    out
}

fn put_address(out: &mut Vec<u8>, address: IpAddr) {
    match address {
        IpAddr::V4(address) => out.extend([4].into_iter().chain(address.octets())),
        IpAddr::V6(address) => out.extend([6].into_iter().chain(address.octets())),
    }
}

fn get_address(input: &mut &[u8]) -> Result<IpAddr, Malformed> {
    match input.try_get_u8()? {
        4 => Ok(take::<4>(input)?.into()),
        6 => Ok(take::<16>(input)?.into()),
        _ => Err(Malformed),
    }
}

fn put_predecessors(out: &mut Vec<u8>, predecessors: &[(IpAddr, Predecessor)]) {
    out.put_u8(predecessors.len().try_into().unwrap_or(u8::MAX));
    for (address, predecessor) in predecessors {
        put_address(out, *address);
        match predecessor {
            Predecessor::Node(node) => out.extend([0].into_iter().chain(node.0.to_be_bytes())),
            Predecessor::Host(mac) => out.extend([1].into_iter().chain(mac.0)),
        }
    }
}

fn get_predecessor(input: &mut &[u8]) -> Result<(IpAddr, Predecessor), Malformed> {
    let address = get_address(input)?;
    match input.try_get_u8()? {
        0 => Ok((address, Predecessor::Node(NodeId(input.try_get_u64()?)))),
        1 => Ok((address, Predecessor::Host(Mac(take(input)?)))),
        _ => Err(Malformed),
    }
}

fn put_rank(out: &mut Vec<u8>, rank: Rank) {
    let placement = rank.placement;
    out.put_u8(match rank.attachment {
        Attachment::OtherFamily => 0,
        Attachment::DefaultRoute => 1,
        Attachment::Attached => 2,
    });
    let node = flag(placement.is_node_ready, IS_NODE_READY)
        | flag(placement.is_schedulable, IS_SCHEDULABLE)
        | flag(!placement.serves_most_ports, LACKS_PORTS);
    let link =
        flag(rank.receives_frames, RECEIVES_FRAMES) | flag(!rank.can_serve_clients, CANNOT_SERVE_CLIENTS);
    out.put_u8(link | health_flags(rank.health) | node);
    out.put_u8(placement.ready_services);
    out.put_i32(placement.weight);
}

fn get_rank(input: &mut &[u8]) -> Result<Rank, Malformed> {
    let [attachment, flags, ready_services] = take(input)?;
    Ok(Rank {
        attachment: match attachment {
            0 => Attachment::OtherFamily,
            1 => Attachment::DefaultRoute,
            _ => Attachment::Attached,
        },
        can_serve_clients: flags & CANNOT_SERVE_CLIENTS == 0,
        receives_frames: flags & RECEIVES_FRAMES != 0,
        health: health_of(flags),
        placement: Placement {
            is_node_ready: flags & IS_NODE_READY != 0,
            serves_most_ports: flags & LACKS_PORTS == 0,
            ready_services,
            is_schedulable: flags & IS_SCHEDULABLE != 0,
            weight: input.try_get_i32()?,
        },
    })
}

fn put_page(out: &mut Vec<u8>, page: &ClaimPage) {
    out.put_u16(page.index);
    out.put_u8(page.claims.len().try_into().unwrap_or(u8::MAX));
    for (address, claim) in &page.claims {
        put_address(out, *address);
        match claim {
            Claim::Holds { term, intent, .. } => {
                out.put_u8(match intent {
                    Intent::Keep => 0,
                    Intent::Release => 2,
                });
                out.put_u32(*term);
            }
            Claim::Conflict(mac) => out.extend([3].into_iter().chain(mac.0)),
        }
    }
}

/// Decodes a heartbeat and its sender's IPv6 address. Returns `None` if the heartbeat belongs to another cluster.
pub(super) fn decode(
    cluster: ClusterId,
    mut input: &[u8],
) -> Result<Option<(Heartbeat, Ipv6Addr)>, Malformed> {
    let input = &mut input;
    require(take(input)? == MAGIC)?;
    let (sender_cluster, sender) = get_sender(input)?;
    if sender_cluster != cluster {
        return Ok(None);
    }
    let stage = match input.try_get_u8()? {
        0 => Stage::Starting,
        1 => Stage::Running,
        2 => Stage::Leaving,
        _ => return Err(Malformed),
    };
    let flags = input.try_get_u8()?;
    let lifetime = input.try_get_u32()?;
    let generation = input.try_get_u32()?;
    require(lifetime <= MAX_LIFETIME)?;
    let count = input.try_get_u16()?;
    let mut page = (count > 0).then(|| get_page(input, count)).transpose()?;
    let ipv6 = take::<16>(input)?.into();
    if let Some(page) = &mut page {
        page.predecessors =
            (0..input.try_get_u8()?).map(|_| get_predecessor(input)).collect::<Result<_, _>>()?;
    }
    let heartbeat = Heartbeat {
        sender,
        stage,
        health: health_of(flags),
        can_forward: families_of(flags),
        arrivals: families_of(input.try_get_u8()?),
        lifetime: lifetime.into(),
        wants_reply: flags & WANTS_REPLY != 0,
        has_yielded: flags & HAS_YIELDED != 0,
        generation,
        page,
    };
    Ok(Some((heartbeat, ipv6)))
}

/// Reads a page's claims and their ranks.
fn get_page(input: &mut &[u8], count: u16) -> Result<ClaimPage, Malformed> {
    let (index, length) = (input.try_get_u16()?, input.try_get_u8()?);
    require(index < count)?;
    let mut claims: Vec<_> = (0..length).map(|_| get_claim(input)).collect::<Result<_, _>>()?;
    for (_, claim) in &mut claims {
        if let Claim::Holds { rank, .. } = claim {
            *rank = get_rank(input)?;
        }
    }
    Ok(ClaimPage { index, count, claims, predecessors: Vec::new() })
}

/// Reads a claim without its rank, which comes later in the heartbeat.
fn get_claim(input: &mut &[u8]) -> Result<(IpAddr, Claim), Malformed> {
    let address = get_address(input)?;
    let intent = match input.try_get_u8()? {
        0 => Intent::Keep,
        2 => Intent::Release,
        3 => return Ok((address, Claim::Conflict(Mac(take(input)?)))),
        _ => return Err(Malformed),
    };
    Ok((address, Claim::Holds { term: input.try_get_u32()?, intent, rank: Rank::default() }))
}
