//! Decides which due key of a controller is reconciled next. Pure.
//!
//! * Keys that remove an endpoint go first, but every fourth permit goes to another key, so that none starves.
//! * Namespaces take turns, and the keys of one namespace keep their order.
//! * A namespace that already holds a permit cannot take the last one, so slow writes in one namespace delay no other.

use std::collections::{BTreeMap, VecDeque};

use foldhash::HashMap;
use service_client::text::Text;

use crate::controller::ObjectName;

/// How many removals in a row may overtake another key.
const REMOVALS_IN_A_ROW: usize = 3;

/// The place of a waiting key in the order of arrival.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(u64);

/// The permits of one controller, and the keys that wait for one.
#[derive(Debug)]
pub(super) struct Limiter {
    free: usize,
    /// The permits in use, by namespace.
    held: HashMap<Text, usize>,
    removals: Line,
    others: Line,
    removals_in_a_row: usize,
    last_ticket: Ticket,
}

/// Waiting keys of one priority.
#[derive(Debug, Default)]
struct Line {
    /// The namespaces of `keys`, in the order of their turns.
    turns: VecDeque<Text>,
    keys: HashMap<Text, BTreeMap<Ticket, ObjectName>>,
}

impl Limiter {
    pub(super) fn new(permits: usize) -> Self {
        Self {
            free: permits.max(1),
            held: HashMap::default(),
            removals: Line::default(),
            others: Line::default(),
            removals_in_a_row: 0,
            last_ticket: Ticket::default(),
        }
    }

    /// Adds a key that waits for a permit.
    pub(super) fn push(&mut self, key: ObjectName, is_removal: bool) -> Ticket {
        self.last_ticket.0 += 1;
        let line = if is_removal { &mut self.removals } else { &mut self.others };
        line.push(key, self.last_ticket);
        self.last_ticket
    }

    /// Turns a waiting key into a removal.
    pub(super) fn promote(&mut self, key: &ObjectName, ticket: Ticket) {
        if let Some(key) = self.others.keys.get_mut(&key.namespace).and_then(|keys| keys.remove(&ticket)) {
            self.removals.push(key, ticket);
        }
    }

    /// Gives a permit to the next key, if one is free.
    pub(super) fn grant(&mut self) -> Option<ObjectName> {
        let (free, held) = (self.free, &self.held);
        if free == 0 {
            return None;
        }
        let may_run = |namespace: &Text| free > 1 || namespace.is_empty() || !held.contains_key(namespace);
        let overtaken =
            (self.removals_in_a_row >= REMOVALS_IN_A_ROW).then(|| self.others.pop(may_run)).flatten();
        let removal = overtaken.is_none().then(|| self.removals.pop(may_run)).flatten();
        let is_removal = removal.is_some();
        let key = overtaken.or(removal).or_else(|| self.others.pop(may_run))?;
        let overtakes = is_removal && !self.others.turns.is_empty();
        self.removals_in_a_row = if overtakes { self.removals_in_a_row + 1 } else { 0 };
        self.free -= 1;
        *self.held.entry(key.namespace.clone()).or_default() += 1;
        Some(key)
    }

    /// Takes back the permit of a key.
    pub(super) fn release(&mut self, key: &ObjectName) {
        self.free += 1;
        match self.held.get_mut(&key.namespace) {
            Some(held) if *held > 1 => *held -= 1,
            _ => drop(self.held.remove(&key.namespace)),
        }
    }
}

impl Line {
    fn push(&mut self, key: ObjectName, ticket: Ticket) {
        let keys = self.keys.entry(key.namespace.clone()).or_insert_with(|| {
            self.turns.push_back(key.namespace.clone());
            BTreeMap::new()
        });
        keys.insert(ticket, key);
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
            // A namespace has no key left if all of them were promoted.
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

    /// Pushes keys whose first letter is their namespace. Those that end in `!` are removals.
    fn limiter(permits: usize, names: &str) -> Limiter {
        let mut limiter = Limiter::new(permits);
        for name in names.split(' ') {
            limiter.push(key(name), name.ends_with('!'));
        }
        limiter
    }

    fn order(limiter: &mut Limiter) -> String {
        let mut names = Vec::new();
        while let Some(key) = limiter.grant() {
            limiter.release(&key);
            names.push(key.name.to_string());
        }
        assert!(
            limiter.held.is_empty() && limiter.others.keys.is_empty() && limiter.removals.keys.is_empty()
        );
        names.join(" ")
    }

    #[rstest::rstest]
    #[case::namespaces_take_turns("a1 a2 a3 b1 c1 b2", "a1 b1 c1 a2 b2 a3")]
    #[case::removals_go_first("a1 a2 a3! b1!", "a3! b1! a1 a2")]
    #[case::no_key_starves("a1 a2 b1! b2! b3! b4! b5!", "b1! b2! b3! a1 b4! b5! a2")]
    fn keys_are_served_fairly(#[case] pushed: &str, #[case] served: &str) {
        assert_eq!(order(&mut limiter(1, pushed)), served);
    }

    #[test]
    fn a_promoted_key_overtakes_the_backlog() {
        let mut limiter = limiter(1, "a1 a2");
        let ticket = limiter.push(key("b1"), false);
        limiter.promote(&key("b1"), ticket);
        assert_eq!(order(&mut limiter), "b1 a1 a2");
    }

    #[test]
    fn one_namespace_leaves_a_permit_for_the_others() {
        let mut limiter = limiter(3, "a1! a2! a3! a4");
        assert_eq!(std::iter::from_fn(|| limiter.grant()).count(), 2);
        limiter.push(key("b1"), false);
        assert_eq!([limiter.grant(), limiter.grant()], [Some(key("b1")), None]);
    }
}
