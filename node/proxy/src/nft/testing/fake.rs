//! An in-memory fake of nftables. It rejects the same transactions as the kernel, so the order of steps can be tested without root.

use std::collections::{BTreeMap, BTreeSet};

use crate::names::Name;
use crate::nft::{
    diff::Slot,
    model::{AffinitySet, Chain, Container, Element, Rule, Statement, Verdict},
    op::Op,
};

/// The reason why a transaction is rejected. Each variant corresponds to an error of the kernel.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FakeError {
    /// An object that a step refers to does not exist.
    #[error("ENOENT: {0}")]
    Missing(String),
    /// An object is still in use.
    #[error("EBUSY: {0}")]
    Busy(String),
    /// An object already exists with different contents.
    #[error("EEXIST: {0}")]
    Exists(String),
}

/// A kernel with one table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FakeKernel {
    /// Whether the table exists.
    pub(crate) table: bool,
    /// The table's chains.
    pub(crate) chains: BTreeMap<Name, Chain>,
    /// The table's session affinity sets.
    pub(crate) sets: BTreeMap<Name, AffinitySet>,
    /// The table's sets and maps with fixed names.
    pub(crate) containers: BTreeSet<Container>,
    /// The elements of those sets and maps.
    pub(crate) elements: BTreeMap<Slot, Element>,
}

impl FakeKernel {
    /// Applies a transaction, or changes nothing if a step fails.
    pub(crate) fn apply(&mut self, ops: &[Op]) -> Result<(), FakeError> {
        let mut next = self.clone();
        for op in ops {
            next.step(op)?;
        }
        *self = next;
        Ok(())
    }

    fn step(&mut self, op: &Op) -> Result<(), FakeError> {
        if !self.table && !matches!(op, Op::AddTable) {
            return Err(FakeError::Missing("table".to_owned()));
        }
        match op {
            Op::AddTable => self.table = true,
            Op::DeleteTable => *self = Self::default(),
            Op::AddContainer(container) => {
                self.containers.insert(*container);
            }
            Op::AddAffinitySet(set) => {
                if self.sets.insert(set.name.clone(), set.clone()).is_some_and(|before| before != *set) {
                    return Err(FakeError::Exists(set.name.to_string()));
                }
            }
            Op::DeleteSet(name) => {
                if self.rules().any(|rule| rule.statements.iter().any(|statement| uses_set(statement, name)))
                {
                    return Err(FakeError::Busy(name.to_string()));
                }
                self.sets.remove(name).ok_or_else(|| FakeError::Missing(name.to_string()))?;
            }
            Op::AddChain(chain) => {
                self.chains.entry(chain.name.clone()).or_insert_with(|| chain.clone());
            }
            Op::FlushChain(name) => self.chain(name)?.rules.clear(),
            Op::DeleteChain(name) => {
                let is_referenced = self
                    .rules()
                    .any(|rule| rule.statements.iter().any(|statement| refers_to_chain(statement, name)))
                    || self
                        .elements
                        .values()
                        .any(|element| element.verdict == Some(Verdict::Goto(name.clone())));
                if is_referenced || !self.chain(name)?.rules.is_empty() {
                    return Err(FakeError::Busy(name.to_string()));
                }
                self.chains.remove(name);
            }
            Op::AddRule { chain, rule, .. } => {
                for statement in &rule.statements {
                    self.check_references(statement)?;
                }
                self.chain(chain)?.rules.push(rule.clone());
            }
            Op::AddElement(element) => {
                self.check_element_references(element)?;
                let slot = (element.container, element.key);
                if self
                    .elements
                    .insert(slot, element.clone())
                    .is_some_and(|old| old.verdict != element.verdict)
                {
                    return Err(FakeError::Exists(format!("{slot:?}")));
                }
            }
            Op::AddSharedSet(_) | Op::AddSharedRule { .. } | Op::AddEntry(..) | Op::DeleteEntry(..) => {
                return Err(FakeError::Missing("support for the shared layout".to_owned()));
            }
            Op::DeleteElement(element) => {
                let slot = (element.container, element.key);
                self.elements.remove(&slot).ok_or_else(|| FakeError::Missing(format!("{slot:?}")))?;
            }
        }
        Ok(())
    }

    fn rules(&self) -> impl Iterator<Item = &Rule> {
        self.chains.values().flat_map(|chain| &chain.rules)
    }

    fn chain(&mut self, name: &Name) -> Result<&mut Chain, FakeError> {
        self.chains.get_mut(name).ok_or_else(|| FakeError::Missing(name.to_string()))
    }

    fn check_element_references(&self, element: &Element) -> Result<(), FakeError> {
        if !self.containers.contains(&element.container) {
            return Err(FakeError::Missing(element.container.name().to_owned()));
        }
        match &element.verdict {
            Some(Verdict::Goto(chain)) if !self.chains.contains_key(chain) => {
                Err(FakeError::Missing(chain.to_string()))
            }
            _ => Ok(()),
        }
    }

    fn check_references(&self, statement: &Statement) -> Result<(), FakeError> {
        let chain = |name: &Name| self.chains.contains_key(name);
        let set = |name: &Name| {
            self.sets.contains_key(name)
                || Container::by_name(name).is_some_and(|container| self.containers.contains(&container))
        };
        let missing = match statement {
            Statement::Jump(name) | Statement::Goto(name) if !chain(name) => Some(name),
            Statement::GotoOneOf(names) => names.iter().find(|name| !chain(name)),
            Statement::AddressInSet { set: name, .. }
            | Statement::Remember(name)
            | Statement::ConnectionInSet(name)
            | Statement::ByAddress(name)
            | Statement::ByPort(name)
                if !set(name) =>
            {
                Some(name)
            }
            _ => None,
        };
        missing.map_or(Ok(()), |name| Err(FakeError::Missing(name.to_string())))
    }
}

fn uses_set(statement: &Statement, name: &Name) -> bool {
    matches!(statement, Statement::AddressInSet { set, .. } | Statement::Remember(set) if set == name)
}

fn refers_to_chain(statement: &Statement, name: &Name) -> bool {
    match statement {
        Statement::Jump(to) | Statement::Goto(to) => to == name,
        Statement::GotoOneOf(chains) => chains.contains(name),
        _ => false,
    }
}
