//! The model of the shared layout, in which all Services use the same maps and chains. No I/O.
//!
//! A *frontend* is an address and port, or a node port. Its `n` endpoints fill the slots `0..n` of a map. A separate set holds the
//! frontend's *size class*, which is `n` rounded up to a power of two. The size class selects the chain that chooses a slot at random.
//! None of these elements holds a verdict, so the kernel does not revalidate the table when they change.

mod rules;
mod sets;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use rules::{Capacity, ENTRY_CHAIN, NODE_IPS_CHAIN, OWN_NODE_PORTS_CHAIN, SharedChain, Term};
pub(crate) use sets::{CLIENT_KEY, EndpointList, Field, FrontendKind, MAX_CLIENTS, Policy, SharedSet};

use super::model::{AffinitySet, Key, Statement};
use crate::{
    endpoint::{EndpointAddress, Protocol, ServiceKey},
    names::Name,
};

/// Where the traffic of one frontend goes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Route {
    pub(crate) frontend: Key,
    pub(crate) service: ServiceKey,
    pub(crate) policy: Policy,
    /// The endpoints, in slot order.
    pub(crate) endpoints: Vec<EndpointAddress>,
    /// The endpoints for external clients under [`Policy::ExternalLocal`], in slot order.
    pub(crate) local: Vec<EndpointAddress>,
}

/// An element of a shared set, without the frontend that starts its key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Entry {
    /// The endpoint in one slot. `local` selects the list of local endpoints.
    Slot { local: bool, slot: u32, endpoint: EndpointAddress },
    /// The size class of one list of endpoints.
    Size { local: bool, slots: u32 },
    /// The policy of the frontend. The Service is stored as the element's comment.
    Frontend { policy: Policy, service: ServiceKey },
}

impl Entry {
    /// The set that holds this entry of `frontend`.
    pub(crate) const fn set(&self, frontend: Key) -> SharedSet {
        let kind = FrontendKind::of(frontend);
        match *self {
            Self::Slot { local, .. } => SharedSet::Endpoints(EndpointList { kind, local }),
            Self::Size { local, .. } => SharedSet::Sizes(EndpointList { kind, local }),
            Self::Frontend { policy, .. } => SharedSet::Frontends(kind, policy),
        }
    }
}

impl Route {
    /// Rebuilds a route from the sorted entries of its frontend. Returns `None` if they do not include an `Entry::Frontend`.
    pub(crate) fn from_entries(frontend: Key, entries: &[Entry]) -> Option<Self> {
        let Entry::Frontend { policy, service } = entries.last()?.clone() else { return None };
        let mut route = Self { frontend, service, policy, endpoints: Vec::new(), local: Vec::new() };
        for entry in entries {
            match entry {
                Entry::Slot { local: true, endpoint, .. } => route.local.push(*endpoint),
                Entry::Slot { local: false, endpoint, .. } => route.endpoints.push(*endpoint),
                _ => {}
            }
        }
        Some(route)
    }

    pub(crate) fn list(&self, local: bool) -> &[EndpointAddress] {
        if local { &self.local } else { &self.endpoints }
    }

    /// The size class of each list that has endpoints.
    pub(crate) fn sizes(&self) -> impl Iterator<Item = (EndpointList, u32)> {
        [false, true].into_iter().filter(|local| !self.list(*local).is_empty()).map(|local| {
            let slots = u32::try_from(self.list(local).len().next_power_of_two()).unwrap_or(1 << 31);
            (EndpointList { kind: FrontendKind::of(self.frontend), local }, slots)
        })
    }

    /// The elements that implement the route, sorted.
    pub(crate) fn entries(&self) -> Vec<Entry> {
        let mut entries = Vec::with_capacity(self.endpoints.len() + self.local.len() + 3);
        for local in [false, true] {
            entries.extend((0..).zip(self.list(local)).map(|(slot, &endpoint)| Entry::Slot {
                local,
                slot,
                endpoint,
            }));
        }
        entries.extend(self.sizes().map(|(list, slots)| Entry::Size { local: list.local, slots }));
        entries.push(Entry::Frontend { policy: self.policy, service: self.service.clone() });
        entries
    }
}

/// The rules of a Service port's chain under session affinity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AffinityChain {
    pub(crate) name: Name,
    pub(crate) protocol: Protocol,
    /// The port's set of clients, which its `service-` and `local-` chains share.
    pub(crate) clients: AffinitySet,
    /// Each endpoint, with the ID under which the set records its clients.
    pub(crate) endpoints: Vec<(EndpointAddress, u32)>,
}

impl AffinityChain {
    /// Returns the rules for known clients, followed by the rules that choose an endpoint for a new client with equal probability. If the
    /// affinity set is full, no rule matches a new client, and the shared maps serve that client.
    pub(crate) fn rules(&self) -> Vec<Vec<Term>> {
        let set = &self.clients.name;
        let rule = |condition, &(endpoint, id): &(EndpointAddress, u32)| {
            vec![
                Term::Plain(Statement::ProtocolIs(self.protocol)),
                condition,
                Term::RecordClient(set.clone(), id),
                Term::Plain(Statement::SendTo(endpoint)),
            ]
        };
        let count = u32::try_from(self.endpoints.len()).unwrap_or(u32::MAX);
        let known_client_rules =
            self.endpoints.iter().map(|endpoint| rule(Term::IsClient(set.clone(), endpoint.1), endpoint));
        let new_client_rules = (1..=count)
            .rev()
            .zip(&self.endpoints)
            .map(|(remaining, endpoint)| rule(Term::OneIn(remaining), endpoint));
        known_client_rules.chain(new_client_rules).collect()
    }
}

/// What one Service contributes to the shared layout. Empty in kube-proxy's layout.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SharedPart {
    /// Sorted by frontend.
    pub(crate) routes: Vec<Route>,
    pub(crate) affinity: Vec<AffinityChain>,
}

impl SharedPart {
    pub(crate) fn route(&self, frontend: Key) -> Option<&Route> {
        self.routes.get(self.routes.binary_search_by_key(&frontend, |route| route.frontend).ok()?)
    }

    pub(crate) fn affinity_chain(&self, name: &Name) -> Option<&AffinityChain> {
        self.affinity.iter().find(|chain| chain.name == *name)
    }

    /// Gives endpoints the slots and affinity IDs that they have in `previous`.
    ///
    /// An endpoint that is not in `previous` gets the next ID after `last_affinity_id`. This also applies to an endpoint that returns after
    /// a removal, because its former clients have moved to other endpoints and must stay there.
    pub(crate) fn inherit(&mut self, previous: &Self, last_affinity_id: &mut u32) {
        for route in &mut self.routes {
            if let Some(previous) = previous.route(route.frontend) {
                keep_slots(&mut route.endpoints, &previous.endpoints);
                keep_slots(&mut route.local, &previous.local);
            }
        }
        let mut ids = BTreeMap::new();
        for chain in &previous.affinity {
            ids.extend(
                chain.endpoints.iter().map(|&(endpoint, id)| ((chain.clients.name.clone(), endpoint), id)),
            );
        }
        for chain in &mut self.affinity {
            for (endpoint, id) in &mut chain.endpoints {
                *id = *ids.entry((chain.clients.name.clone(), *endpoint)).or_insert_with(|| {
                    *last_affinity_id = last_affinity_id.wrapping_add(1);
                    *last_affinity_id
                });
            }
        }
    }
}

/// Reorders distinct `endpoints` so that as many as possible keep their index in `previous`.
fn keep_slots(endpoints: &mut Vec<EndpointAddress>, previous: &[EndpointAddress]) {
    if endpoints == previous {
        return;
    }
    let mut unplaced: BTreeSet<EndpointAddress> = endpoints.iter().copied().collect();
    let kept: Vec<_> = (0..endpoints.len()).map(|slot| unplaced.take(previous.get(slot)?)).collect();
    endpoints.clear();
    endpoints.extend(kept.into_iter().filter_map(|kept| kept.or_else(|| unplaced.pop_first())));
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn addresses(ports: &[u16]) -> Vec<EndpointAddress> {
        ports.iter().map(|&port| EndpointAddress { ip: [10, 0, 0, 1].into(), port }).collect()
    }

    #[rstest]
    #[case::last_fills_the_gap(&[1, 2, 3, 4], &[2, 3, 4], &[4, 2, 3])]
    #[case::new_is_appended(&[4, 2, 3], &[1, 2, 3, 4], &[4, 2, 3, 1])]
    #[case::replaced_in_place(&[1, 2, 3], &[1, 3, 9], &[1, 9, 3])]
    #[case::duplicate_in_the_kernel(&[2, 2], &[1, 2], &[2, 1])]
    fn endpoints_keep_their_slots(#[case] previous: &[u16], #[case] now: &[u16], #[case] slots: &[u16]) {
        let mut endpoints = addresses(now);
        keep_slots(&mut endpoints, &addresses(previous));
        assert_eq!(endpoints, addresses(slots));
    }
}
