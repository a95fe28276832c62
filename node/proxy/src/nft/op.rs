//! The steps of an nftables transaction, for both rule layouts.

use std::fmt;

use super::{
    model::{AffinitySet, Chain, Container, Element, Key, Rule, Statement},
    shared::{Entry, SharedSet, Term},
};
use crate::{names::Name, scheduler::Scheduler};

/// One step of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Op {
    /// Creates the table unless it exists.
    AddTable,
    /// Deletes the table with all its contents.
    DeleteTable,
    /// Creates a container unless it exists.
    AddContainer(Container),
    /// Creates a session affinity set.
    AddAffinitySet(AffinitySet),
    /// Deletes a set.
    DeleteSet(Name),
    /// Creates a chain with its comment and hook, but without rules, unless it exists.
    AddChain(Chain),
    /// Removes all rules of a chain.
    FlushChain(Name),
    /// Deletes a chain. It must be empty, and nothing may refer to it.
    DeleteChain(Name),
    /// Adds a rule at the end of a chain.
    AddRule {
        /// The chain.
        chain: Name,
        /// The rule.
        rule: Rule,
        /// How the rule chooses among endpoints. A rule without such a choice has [`Scheduler::Random`].
        scheduler: Scheduler,
    },
    /// Adds an element.
    AddElement(Element),
    /// Deletes an element. Only its container and key are used.
    DeleteElement(Element),
    /// Creates a set of the shared layout, in which all Services use the same sets and chains.
    AddSharedSet(SharedSet),
    /// Adds a rule that uses the shared sets at the end of a chain.
    AddSharedRule {
        /// The chain.
        chain: Name,
        /// The parts of the rule.
        terms: Vec<Term>,
    },
    /// Adds an element to a shared set. The key is the element's frontend: an address and port, or a node port.
    AddEntry(Key, Entry),
    /// Deletes an element of a shared set.
    DeleteEntry(Key, Entry),
}

impl Op {
    /// The step that adds `rule` to `chain`, with `scheduler` in place of a random choice.
    pub(crate) fn rule(chain: Name, rule: Rule, scheduler: Scheduler) -> Self {
        let chooses_endpoint =
            matches!(rule.statements.last(), Some(Statement::SendToOneOf(_) | Statement::GotoOneOf(_)));
        Self::AddRule { chain, rule, scheduler: if chooses_endpoint { scheduler } else { Scheduler::Random } }
    }

    /// The steps that add the rules of `chain`.
    pub(crate) fn rules(chain: &Chain, scheduler: Scheduler) -> impl Iterator<Item = Self> {
        chain.rules.iter().map(move |rule| Self::rule(chain.name.clone(), rule.clone(), scheduler))
    }

    /// The steps that add `rules` to `chain`.
    pub(crate) fn shared_rules(chain: &Name, rules: Vec<Vec<Term>>) -> impl Iterator<Item = Self> {
        rules.into_iter().map(|terms| Self::AddSharedRule { chain: chain.clone(), terms })
    }

    /// The steps that change a frontend's entries from `old` to `new`. Both lists must be sorted.
    pub(crate) fn entries(frontend: Key, old: &[Entry], new: &[Entry]) -> impl Iterator<Item = Self> {
        // A full sync finds most frontends unchanged.
        let (old, new) = if old == new { Default::default() } else { (old, new) };
        let removed = old.iter().filter(move |entry| new.binary_search(entry).is_err());
        let added = new.iter().filter(move |entry| old.binary_search(entry).is_err());
        (removed.map(move |entry| Self::DeleteEntry(frontend, entry.clone())))
            .chain(added.map(move |entry| Self::AddEntry(frontend, entry.clone())))
    }
}

/// Names the operation and its object. The contents are left out: a rule can list thousands of endpoints.
impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (action, object): (&str, &str) = match self {
            Self::AddTable => ("add table", crate::names::TABLE),
            Self::DeleteTable => ("delete table", crate::names::TABLE),
            Self::AddContainer(container) => ("add set", container.name()),
            Self::AddAffinitySet(set) => ("add set", &set.name),
            Self::AddSharedSet(set) => ("add set", set.name()),
            Self::DeleteSet(name) => ("delete set", name),
            Self::AddChain(chain) => ("add chain", &chain.name),
            Self::FlushChain(name) => ("flush chain", name),
            Self::DeleteChain(name) => ("delete chain", name),
            Self::AddRule { chain, .. } | Self::AddSharedRule { chain, .. } => ("add a rule to chain", chain),
            Self::AddElement(element) => ("add an element to", element.container.name()),
            Self::AddEntry(frontend, entry) => ("add an element to", entry.set(*frontend).name()),
            Self::DeleteElement(element) => ("delete an element of", element.container.name()),
            Self::DeleteEntry(frontend, entry) => ("delete an element of", entry.set(*frontend).name()),
        };
        write!(f, "{action} {object}")
    }
}
