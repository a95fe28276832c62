//! The contents of the kernel's table, for comparison with the plan.

use std::collections::{BTreeMap, HashMap};

use service_netlink::expressions::{Expr, RawVerdict};

use super::{
    digest::digest,
    elements::{RawElement, endpoint_of},
    expr::LoweredRule,
};
use crate::{
    endpoint::EndpointAddress,
    names::Name,
    nft::{
        model::{Container, Key},
        shared::{AffinityChain, ENTRY_CHAIN, Entry, Route, SharedPart},
    },
};

/// The flag of a set that belongs to a rule.
const ANONYMOUS: u32 = 1;
const MAP: u32 = 8;

/// A chain as read from the kernel.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct KernelChain {
    /// Type, hook and priority of a base chain.
    pub(crate) base: Option<(String, u32, i32)>,
    /// Whether the chain's policy is `drop`.
    pub(crate) drops: bool,
    /// The chain's rules.
    pub(crate) rules: Vec<KernelRule>,
}

/// A rule as read from the kernel.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct KernelRule {
    /// The instructions, without the elements of the rule's anonymous sets.
    pub(super) rule: LoweredRule,
    /// The names of the rule's anonymous sets.
    pub(crate) anonymous_sets: Vec<Name>,
    /// The digest of those sets, which the proxy stored with the rule.
    pub(super) digest: Option<Vec<u8>>,
}

impl KernelRule {
    fn anonymous_set_elements<'a>(&'a self, snapshot: &'a Snapshot) -> impl Iterator<Item = &'a RawElement> {
        self.anonymous_sets.iter().filter_map(|name| snapshot.sets.get(name)).flat_map(|set| &set.elements)
    }

    /// The endpoint of a `dnat to ADDRESS:PORT` rule.
    fn endpoint(&self) -> Option<EndpointAddress> {
        match &self.rule.exprs[..] {
            [
                ..,
                Expr::Immediate { value: ip, .. },
                Expr::Immediate { value: port, .. },
                Expr::Nat { .. },
            ] => endpoint_of(&[&ip[..], &port[..], &[0, 0]].concat()),
            _ => None,
        }
    }

    /// The endpoints that the rule itself sends to. Its anonymous sets must have been read.
    pub(crate) fn endpoints<'a>(&'a self, snapshot: &'a Snapshot) -> impl Iterator<Item = EndpointAddress> {
        self.anonymous_set_elements(snapshot)
            .filter_map(|raw| endpoint_of(raw.data.as_ref()?))
            .chain(self.endpoint())
    }

    /// The chains that the rule goes to. Its anonymous sets must have been read.
    pub(crate) fn targets<'a>(&'a self, snapshot: &'a Snapshot) -> impl Iterator<Item = &'a Name> {
        let direct = match self.rule.exprs.last() {
            Some(Expr::Verdict(verdict)) => Some(verdict),
            _ => None,
        };
        let verdicts =
            self.anonymous_set_elements(snapshot).filter_map(|raw| raw.map_verdict.as_ref()).chain(direct);
        verdicts.filter_map(|verdict| match verdict {
            RawVerdict::Goto(chain) => Some(chain),
            _ => None,
        })
    }

    /// Returns the rule's endpoint and its session affinity ID, if this rule records clients.
    fn affinity_id(&self) -> Option<(EndpointAddress, u32)> {
        self.endpoint().zip(self.rule.exprs.windows(2).find_map(|pair| match pair {
            [Expr::Numgen { offset, .. }, Expr::Update { .. }] => Some(*offset),
            _ => None,
        }))
    }

    /// Whether this rule equals the planned rule.
    pub(crate) fn equals_planned(&self, desired: &LoweredRule, snapshot: &Snapshot) -> bool {
        let keys = |rule: &LoweredRule| rule.sets.iter().map(|set| set.key).collect::<Vec<_>>();
        if self.rule.exprs != desired.exprs
            || self.rule.comment != desired.comment
            || keys(&self.rule) != keys(desired)
        {
            return false;
        }
        if self.digest.is_some() {
            return self.digest.as_deref() == digest(desired).as_ref().map(|digest| &digest[..]);
        }
        self.anonymous_sets.iter().zip(&desired.sets).all(|(set_name, desired)| {
            // The kernel returns elements in its own order.
            let mut desired: Vec<&RawElement> = desired.elements.iter().collect();
            let mut in_kernel: Vec<&RawElement> =
                snapshot.sets.get(set_name).map_or_default(|set| set.elements.iter().collect());
            desired.sort();
            in_kernel.sort();
            desired == in_kernel
        })
    }
}

/// A set as read from the kernel.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct KernelSet {
    /// Flags (`enum nft_set_flags`).
    pub(crate) flags: u32,
    /// The type of its keys, as the `nft` tool numbers them.
    pub(crate) key_type: u32,
    /// The type of its values.
    pub(crate) data_type: u32,
    /// The timeout of its elements, in seconds.
    pub(crate) timeout: u32,
    /// How many elements the set has. Older kernels do not report this.
    pub(crate) count: Option<u32>,
    /// The set's elements, if it is the anonymous set of a rule.
    pub(crate) elements: Vec<RawElement>,
}

impl KernelSet {
    pub(crate) const fn is_map(&self) -> bool {
        self.flags & MAP != 0
    }

    /// Whether the set is the anonymous set of a rule.
    pub(crate) const fn is_anonymous(&self) -> bool {
        self.flags & ANONYMOUS != 0
    }
}

/// A table as read from the kernel.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Snapshot {
    /// The table's comment, and whether a process owns the table. `None` if the table does not exist.
    pub(crate) table: Option<(Option<String>, bool)>,
    /// Its chains.
    pub(crate) chains: HashMap<Name, KernelChain>,
    /// Its sets and maps.
    pub(crate) sets: BTreeMap<Name, KernelSet>,
    /// Whether the table is disabled.
    pub(crate) dormant: bool,
    /// The elements of the containers.
    pub(crate) elements: HashMap<(Container, Key), RawElement>,
    /// The sorted elements of the shared sets, by frontend.
    pub(crate) entries: HashMap<Key, Vec<Entry>>,
}

impl Snapshot {
    /// Whether packets reach the shared maps. The maps can exist unused, because kube-proxy leaves them behind when it takes the table
    /// over.
    pub(crate) fn uses_shared_maps(&self) -> bool {
        let jump = Expr::Verdict(RawVerdict::Jump(ENTRY_CHAIN.into()));
        let hooked = self.chains.values().filter(|chain| chain.base.is_some());
        hooked.flat_map(|chain| &chain.rules).any(|rule| rule.rule.exprs.last() == Some(&jump))
    }

    pub(crate) fn entries_of(&self, frontend: Key) -> &[Entry] {
        self.entries.get(&frontend).map_or(&[], Vec::as_slice)
    }

    /// Returns the kernel's version of a Service's `planned` routes and affinity chains, with the current map slots and affinity IDs.
    pub(crate) fn shared_part(&self, planned: &SharedPart) -> SharedPart {
        let routes = planned
            .routes
            .iter()
            .filter_map(|route| Route::from_entries(route.frontend, self.entries_of(route.frontend)));
        let affinity = planned.affinity.iter().filter_map(|chain| {
            let rules = &self.chains.get(&chain.name)?.rules;
            let endpoints = rules.iter().filter_map(KernelRule::affinity_id).collect();
            Some(AffinityChain { endpoints, ..chain.clone() })
        });
        SharedPart { routes: routes.collect(), affinity: affinity.collect() }
    }
}
