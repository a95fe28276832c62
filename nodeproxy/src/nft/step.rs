//! The steps of an nftables transaction. They cover both rule layouts: kube-proxy's layout and the shared layout.

use std::fmt;

use super::{
    model::{Chain, Key, Op, Rule, Statement},
    shared::{Entry, SharedSet, Term},
};
use crate::{names::Name, scheduler::Scheduler};

/// The chain that redirects echo requests to the node. No [`Statement`] expresses that redirect, so the chain is empty in the model, and
/// its rule is added when the chain is written.
pub(crate) const PING_CHAIN: &str = "load-balancer/ping";

/// An [`Op`], or an operation that the public model cannot express.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    Op(Op),
    /// Creates a set of the shared layout, in which all Services use the same sets and chains.
    AddSet(SharedSet),
    AddRule {
        chain: Name,
        terms: Vec<Term>,
    },
    /// Like [`Op::AddRule`], for a rule that does not choose its endpoint at random.
    AddScheduledRule {
        chain: Name,
        rule: Rule,
        scheduler: Scheduler,
    },
    /// Adds an element to a shared set. The key is the element's frontend: an address and port, or a node port.
    AddEntry(Key, Entry),
    DeleteEntry(Key, Entry),
}

impl From<Op> for Step {
    fn from(op: Op) -> Self {
        Self::Op(op)
    }
}

impl Step {
    pub(crate) const fn op(&self) -> Option<&Op> {
        match self {
            Self::Op(op) => Some(op),
            _ => None,
        }
    }

    /// The steps that add the rules of `chain`, with `scheduler` in place of each random choice.
    pub(crate) fn rules(chain: &Chain, scheduler: Scheduler) -> impl Iterator<Item = Self> {
        let ping = (&*chain.name == PING_CHAIN)
            .then(|| Self::AddRule { chain: chain.name.clone(), terms: vec![Term::RedirectPing] });
        ping.into_iter().chain(chain.rules.iter().cloned().map(move |rule| {
            let chooses_endpoint =
                matches!(rule.statements.last(), Some(Statement::SendToOneOf(_) | Statement::GotoOneOf(_)));
            let chain = chain.name.clone();
            if chooses_endpoint && scheduler != Scheduler::Random {
                Self::AddScheduledRule { chain, rule, scheduler }
            } else {
                Op::AddRule { chain, rule }.into()
            }
        }))
    }

    /// The steps that add `rules` to `chain`.
    pub(crate) fn shared_rules(chain: &Name, rules: Vec<Vec<Term>>) -> impl Iterator<Item = Self> {
        rules.into_iter().map(|terms| Self::AddRule { chain: chain.clone(), terms })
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
impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (action, object): (&str, &str) = match self {
            Self::Op(Op::AddTable) => ("add table", crate::names::TABLE),
            Self::Op(Op::DeleteTable) => ("delete table", crate::names::TABLE),
            Self::Op(Op::AddContainer(container)) => ("add set", container.name()),
            Self::Op(Op::AddAffinitySet(set)) => ("add set", &set.name),
            Self::AddSet(set) => ("add set", set.name()),
            Self::Op(Op::DeleteSet(name)) => ("delete set", name),
            Self::Op(Op::AddChain(chain)) => ("add chain", &chain.name),
            Self::Op(Op::FlushChain(name)) => ("flush chain", name),
            Self::Op(Op::DeleteChain(name)) => ("delete chain", name),
            Self::Op(Op::AddRule { chain, .. })
            | Self::AddRule { chain, .. }
            | Self::AddScheduledRule { chain, .. } => ("add a rule to chain", chain),
            Self::Op(Op::AddElement(element)) => ("add an element to", element.container.name()),
            Self::AddEntry(frontend, entry) => ("add an element to", entry.set(*frontend).name()),
            Self::Op(Op::DeleteElement(element)) => ("delete an element of", element.container.name()),
            Self::DeleteEntry(frontend, entry) => ("delete an element of", entry.set(*frontend).name()),
        };
        write!(f, "{action} {object}")
    }
}
