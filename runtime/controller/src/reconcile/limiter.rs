//! Decides which key a controller reconciles next when several keys are due. This module does no I/O.
//!
//! A key needs a permit to be reconciled, so the number of permits limits the concurrency. Permits are granted by these rules:
//!
//! * Two groups of keys have priority, and are served alternately: keys that remove an endpoint, and keys that give a Service its first
//!   ready endpoint. After three keys of each group, one key without priority is served, so that no key starves.
//! * A periodic resync is served only while no other key waits.
//! * Namespaces are served round-robin, and the keys of one namespace keep their order.
//! * A namespace that already holds a permit cannot take the last free permit, so slow writes in one namespace do not delay other
//!   namespaces.

use std::collections::{BTreeMap, VecDeque};

use foldhash::HashMap;
use service_client::text::Text;

use service_client::watch::cache::ObjectName;

/// Selects the queue (a [`FairQueue`]) in which a key waits. The variants are ordered from the highest priority to the lowest. A key with
/// several events gets the highest of their priorities.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Priority {
    Removal,
    FirstEndpoint,
    #[default]
    Other,
    Resync,
}

/// The order in which the queues get permits. An empty queue is skipped.
const TURNS: [Priority; 7] = {
    use Priority::{FirstEndpoint, Other, Removal};
    [Removal, FirstEndpoint, Removal, FirstEndpoint, Removal, FirstEndpoint, Other]
};

/// The queue of a waiting key, and its place in the order of arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ticket {
    pub(super) priority: Priority,
    number: u64,
}

/// The permits of one controller, and the keys that wait for a permit.
#[derive(Debug)]
pub(super) struct Limiter {
    free_permits: usize,
    /// The permits in use, by namespace.
    permits_in_use: HashMap<Text, usize>,
    /// The waiting keys, by [`Priority`].
    queues: [FairQueue; 4],
    /// The position in [`TURNS`].
    turn: usize,
    arrivals: u64,
}

/// Waiting keys of one priority.
#[derive(Debug, Default)]
struct FairQueue {
    /// The namespaces of `keys`, in the order in which they are served.
    turns: VecDeque<Text>,
    keys: HashMap<Text, BTreeMap<u64, ObjectName>>,
}

impl Limiter {
    pub(super) fn new(permits: usize) -> Self {
        Self {
            free_permits: permits.max(1),
            permits_in_use: HashMap::default(),
            queues: Default::default(),
            turn: 0,
            arrivals: 0,
        }
    }

    /// Adds a key that waits for a permit.
    pub(super) fn push(&mut self, key: ObjectName, priority: Priority) -> Ticket {
        self.arrivals += 1;
        self.queues[priority as usize].push(key, self.arrivals);
        Ticket { priority, number: self.arrivals }
    }

    /// Removes a waiting key.
    pub(super) fn remove(&mut self, key: &ObjectName, ticket: Ticket) {
        if let Some(keys) = self.queues[ticket.priority as usize].keys.get_mut(&key.namespace) {
            keys.remove(&ticket.number);
        }
    }

    /// Gives a permit to the next key, if a permit is free.
    pub(super) fn grant(&mut self) -> Option<ObjectName> {
        let Self { free_permits, permits_in_use, queues, turn, .. } = self;
        if *free_permits == 0 {
            return None;
        }
        let may_run = |namespace: &Text| {
            *free_permits > 1 || namespace.is_empty() || !permits_in_use.contains_key(namespace)
        };
        let mut turns = (*turn..*turn + TURNS.len()).map(|turn| turn % TURNS.len());
        let [queues @ .., resyncs] = queues;
        let (served, key) =
            match turns.find_map(|turn| Some((turn, queues[TURNS[turn] as usize].pop(may_run)?))) {
                Some(found) => found,
                None if queues.iter().all(|queue| queue.turns.is_empty()) => (0, resyncs.pop(may_run)?),
                None => return None,
            };
        // The position in `TURNS` advances only if keys are waiting in another queue. Otherwise it returns to the start.
        let is_contended = queues
            .iter()
            .enumerate()
            .any(|(index, queue)| index != TURNS[served] as usize && !queue.turns.is_empty());
        self.turn = if is_contended { served + 1 } else { 0 };
        self.free_permits -= 1;
        *self.permits_in_use.entry(key.namespace.clone()).or_default() += 1;
        Some(key)
    }

    /// Releases the permit of a key.
    pub(super) fn release(&mut self, key: &ObjectName) {
        self.free_permits += 1;
        match self.permits_in_use.get_mut(&key.namespace) {
            Some(permits_in_use) if *permits_in_use > 1 => *permits_in_use -= 1,
            _ => drop(self.permits_in_use.remove(&key.namespace)),
        }
    }
}

impl FairQueue {
    fn push(&mut self, key: ObjectName, arrival: u64) {
        let keys = self.keys.entry(key.namespace.clone()).or_insert_with(|| {
            self.turns.push_back(key.namespace.clone());
            BTreeMap::new()
        });
        keys.insert(arrival, key);
    }

    /// Removes the oldest key of the first namespace that may run, and moves that namespace to the back.
    fn pop(&mut self, may_run: impl Fn(&Text) -> bool) -> Option<ObjectName> {
        loop {
            let namespace = self.turns.remove(self.turns.iter().position(&may_run)?)?;
            let keys = self.keys.get_mut(&namespace)?;
            let oldest = keys.pop_first();
            if keys.is_empty() {
                self.keys.remove(&namespace);
            } else {
                self.turns.push_back(namespace);
            }
            // A namespace stays in `turns` even after `Limiter::remove` has removed all of its keys, so `oldest` can be `None`.
            if let Some((_, key)) = oldest {
                return Some(key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &str) -> ObjectName {
        ObjectName::new(&name[..1], name)
    }

    /// Pushes keys whose first letter is their namespace. A key that ends in `!` is a removal, and a key that ends in `+` adds a Service's
    /// first ready endpoint.
    fn limiter(permits: usize, names: &str) -> Limiter {
        let mut limiter = Limiter::new(permits);
        for name in names.split(' ') {
            let priority = match name.chars().last() {
                Some('!') => Priority::Removal,
                Some('+') => Priority::FirstEndpoint,
                _ => Priority::Other,
            };
            limiter.push(key(name), priority);
        }
        limiter
    }

    fn grant_order(limiter: &mut Limiter) -> String {
        let mut names = Vec::new();
        while let Some(key) = limiter.grant() {
            limiter.release(&key);
            names.push(key.name.to_string());
        }
        assert!(
            limiter.permits_in_use.is_empty() && limiter.queues.iter().all(|queue| queue.keys.is_empty())
        );
        names.join(" ")
    }

    #[rstest::rstest]
    #[case::namespaces_take_turns("a1 a2 a3 b1 c1 b2", "a1 b1 c1 a2 b2 a3")]
    #[case::removals_go_first("a1 a2 a3! b1!", "a3! b1! a1 a2")]
    #[case::no_key_starves("a1 a2 b1! b2! b3! b4! b5!", "b1! b2! b3! a1 b4! b5! a2")]
    #[case::first_endpoints_alternate_with_removals("a1 a2+ a3+ a4! a5! a6!", "a4! a2+ a5! a3+ a6! a1")]
    fn keys_are_served_fairly(#[case] pushed: &str, #[case] served: &str) {
        assert_eq!(grant_order(&mut limiter(1, pushed)), served);
    }

    #[test]
    fn a_promoted_key_overtakes_the_backlog() {
        let mut limiter = limiter(1, "a1 a2");
        let ticket = limiter.push(key("b1"), Priority::Other);
        limiter.remove(&key("b1"), ticket);
        limiter.push(key("b1"), Priority::Removal);
        assert_eq!(grant_order(&mut limiter), "b1 a1 a2");
    }

    #[test]
    fn one_namespace_leaves_a_permit_for_the_others() {
        let mut limiter = limiter(3, "a1! a2! a3! a4");
        assert_eq!(std::iter::from_fn(|| limiter.grant()).count(), 2);
        limiter.push(key("b1"), Priority::Other);
        assert_eq!([limiter.grant(), limiter.grant()], [Some(key("b1")), None]);
    }
}
