//! The chains of the shared layout that depend on neither Services nor settings.
//!
//! In this layout, the endpoints of a frontend (an address and port, or a node port) fill numbered slots of a shared map. The frontend's
//! size class is its number of endpoints, rounded up to a power of two. Each size class has a chain that chooses a slot at random.

use super::sets::{EndpointList, FrontendKind, SharedSet};
use crate::{names::Name, nft::model::Statement};

/// The chain through which packets enter the shared layout.
pub(crate) const ENTRY_CHAIN: &str = "shared/services";
/// The chain for packets whose destination address and port belong to no Service. If such a packet is addressed to the node, it goes on to
/// the node port lookup.
pub(crate) const NODE_IPS_CHAIN: &str = "shared/node-ips";
/// Looks up the node ports of Services that have chains of their own.
pub(crate) const OWN_NODE_PORTS_CHAIN: &str = "shared/own-nodeports";
/// How many times a connection tries a random slot before it falls back to the lower half of the slots. More than half of the slots are
/// filled, so fewer than one connection in 65,536 gets an empty slot every time.
const MAX_SLOT_ATTEMPTS: usize = 16;

/// A part of a rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Term {
    Plain(Statement),
    /// The packet's frontend is in this set.
    FrontendIn(SharedSet),
    /// The frontend's endpoint list has this size class.
    SizeIs(EndpointList, u32),
    /// Chooses a random slot below this number, and rewrites the destination if the slot is filled.
    SlotChoice(EndpointList, u32),
    /// This set has the source as a client of the endpoint with this ID.
    IsClient(Name, u32),
    /// Records the source in this set as a client of the endpoint with this ID.
    RecordClient(Name, u32),
    /// Matches at random with a probability of one in this number.
    OneIn(u32),
}

/// A chain whose rules use the shared sets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SharedChain {
    pub(crate) name: Name,
    pub(crate) rules: Vec<Vec<Term>>,
}

/// The largest size class that has a chain, for each endpoint list. The capacity never shrinks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Capacity([u32; 4]);

impl Default for Capacity {
    fn default() -> Self {
        Self([32; 4])
    }
}

impl Capacity {
    pub(crate) fn grow(&mut self, list: EndpointList, slots: u32) {
        self.0[list.index()] = self.0[list.index()].max(slots);
    }

    /// Grows to include the chains that already exist.
    pub(crate) fn include_existing(&mut self, exists: impl Fn(&str) -> bool) {
        for list in EndpointList::all() {
            for slots in size_classes(u32::MAX).take_while(|slots| exists(&slot_chain_name(list, *slots))) {
                self.grow(list, slots);
            }
        }
    }

    /// Returns all chains. If one returned chain refers to another, the target comes first.
    pub(crate) fn chains(self) -> Vec<SharedChain> {
        let mut chains = Vec::new();
        for list in EndpointList::all() {
            let mut rules = Vec::new();
            for slots in size_classes(self.0[list.index()]) {
                let name = slot_chain_name(list, slots);
                rules.push(vec![Term::SizeIs(list, slots), Term::Plain(Statement::Jump(name.clone()))]);
                let mut attempts = vec![vec![Term::SlotChoice(list, slots)]];
                // In the size classes 1 and 2, every slot is filled. In any larger class, at least the lower half of the slots is filled.
                if slots > 2 {
                    attempts.resize(MAX_SLOT_ATTEMPTS, vec![Term::SlotChoice(list, slots)]);
                    attempts.push(vec![Term::SlotChoice(list, slots / 2)]);
                }
                chains.push(SharedChain { name, rules: attempts });
            }
            // This fallback serves a packet that is traversing these chains while a transaction changes the size class.
            rules.push(vec![Term::SlotChoice(list, 1)]);
            chains.push(SharedChain { name: list.chain(), rules });
        }
        for kind in FrontendKind::ALL {
            let sets = kind.policies().iter().map(|policy| SharedSet::Frontends(kind, *policy));
            let mut rules: Vec<_> = sets
                .map(|set| vec![Term::FrontendIn(set), Term::Plain(Statement::Goto(set.chain()))])
                .collect();
            match kind {
                FrontendKind::Address => {
                    rules.push(vec![Term::Plain(Statement::Goto(NODE_IPS_CHAIN.into()))]);
                }
                FrontendKind::NodePort => {
                    rules.insert(0, vec![Term::Plain(Statement::Jump(OWN_NODE_PORTS_CHAIN.into()))]);
                }
            }
            chains.push(SharedChain { name: kind.chain(), rules });
        }
        chains
    }
}

fn size_classes(largest: u32) -> impl Iterator<Item = u32> {
    (0..=largest.ilog2()).map(|power| 1 << power)
}

fn slot_chain_name(list: EndpointList, slots: u32) -> Name {
    format!("{}/pick-{slots}", list.chain()).into()
}
