//! What announcers tell each other, and what the election takes and reports.

use std::fmt;
use std::net::IpAddr;

use xxhash_rust::xxh3::xxh3_64;

use super::timers::Millis;

/// The index of a network interface.
pub(crate) type LinkId = u32;

/// Identifies the announcers that elect together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClusterId(pub(crate) u64);

/// The hash of a node's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NodeId(pub(crate) u64);

impl NodeId {
    pub(crate) fn of(name: &str) -> Self {
        Self(xxh3_64(name.as_bytes()))
    }
}

/// One announcer. A node has two during an upgrade.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ProcessId {
    pub(crate) node: NodeId,
    pub(crate) instance: u32,
}

/// An Ethernet address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Mac(pub(crate) [u8; 6]);

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.map(|byte| format!("{byte:02x}")).join(":"))
    }
}

/// A process that answers for an address. Of two holders, the greater one keeps it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Holder {
    /// It rises with each move. It is 0 if the holder heard nobody when it took the address, and so may be cut off.
    pub(crate) term: u32,
    pub(crate) process: ProcessId,
}

/// Whether a holder wants to keep an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Intent {
    Keep,
    /// Its node is cordoned, so a candidate that is not cordoned should take over.
    Offer,
    /// It is stopping or no longer a candidate, so any candidate should take over.
    Release,
}

/// What a process says about an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Claim {
    Holds {
        term: u32,
        intent: Intent,
    },
    /// A host that is no announcer answers for it.
    Conflict(Mac),
}

/// The stage of a process's life.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Its caches are not filled yet, or it still listens to the others.
    Starting,
    Running,
    Leaving,
}

/// The sign of life of a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Heartbeat {
    pub(crate) sender: ProcessId,
    pub(crate) stage: Stage,
    /// How long the sender counts as alive.
    pub(crate) lifetime: Millis,
    /// The receivers should reply with their claims.
    pub(crate) wants_reply: bool,
    /// The sender has just lost an address to a second holder, so neighbours may have cached the wrong one.
    pub(crate) has_yielded: bool,
    /// It changes with the sender's claims.
    pub(crate) generation: u32,
    pub(crate) page: Option<Page>,
}

/// The part of a process's claims that fits into one frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Page {
    pub(crate) index: u16,
    pub(crate) count: u16,
    pub(crate) claims: Vec<(IpAddr, Claim)>,
}

impl Page {
    /// With IPv6 addresses, this many claims make a packet of less than 1,280 bytes.
    pub(crate) const CAPACITY: usize = 50;
}

/// A node that may announce an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub(crate) node: NodeId,
    pub(crate) is_cordoned: bool,
}

/// The outcome of the election of an address, as one process sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Standing<Link = String> {
    Electing,
    /// This process answers. `rival` is another host that answers too.
    Held {
        interfaces: Vec<Link>,
        rival: Option<Mac>,
    },
    HeldBy(NodeId),
    /// Another host answers, so no announcer does.
    Conflict(Mac),
    /// Nobody answers. `has_candidate` says whether an announcer runs on one of the candidates.
    Vacant {
        has_candidate: bool,
    },
}

impl<Link> Standing<Link> {
    /// Replaces each interface by what `name` returns.
    pub(crate) fn with_names(self, name: impl FnMut(Link) -> Option<String>) -> Standing {
        match self {
            Self::Electing => Standing::Electing,
            Self::Held { interfaces, rival } => {
                Standing::Held { interfaces: interfaces.into_iter().filter_map(name).collect(), rival }
            }
            Self::HeldBy(node) => Standing::HeldBy(node),
            Self::Conflict(mac) => Standing::Conflict(mac),
            Self::Vacant { has_candidate } => Standing::Vacant { has_candidate },
        }
    }
}

/// What one process knows about the others.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Membership {
    /// Whether it has listened for long enough to take addresses, and is not leaving.
    pub(crate) has_joined: bool,
    /// The number of other nodes that it hears.
    pub(crate) peers: usize,
    /// Whether it has a link on which it could hear them.
    pub(crate) has_link: bool,
    /// Whether it writes the conditions of the Services that have no holder.
    pub(crate) is_reporter: bool,
}
