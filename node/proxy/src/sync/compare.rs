//! Compares the kernel's table with the planned one, and lists the steps that make them equal. No I/O.

use std::collections::HashSet;

use service_api::address::Family;

use crate::{
    conntrack::FrontendAddress,
    endpoint::ServiceKey,
    names::{self, Name, TABLE_COMMENT},
    nft::{
        diff::{Table, add_chain},
        model::{BaseKind, Chain, Container, Element, family_word},
        op::Op,
        run::RunError,
        shared::{Capacity, ENTRY_CHAIN, SharedSet},
        wire::{self, KernelChain, Snapshot, lower_step, raw_element},
    },
    plan::NAT_ENTRY_CHAINS,
    scheduler::Scheduler,
};

/// Chains that older versions of kube-proxy created. They are not needed once this proxy has taken over.
const OBSOLETE_CHAINS: [&str; 3] = ["filter-prerouting", "filter-output-post-dnat", "mark-for-masquerade"];

/// Fails if a process has locked the table, or if the table was created by a program other than this proxy or kube-proxy.
pub(super) fn check_table_owner(snapshot: &Snapshot, family: Family) -> Result<(), RunError> {
    let foreign = |evidence: String| Err(RunError::Foreign { family: family_word(family), evidence });
    match &snapshot.table {
        Some((_, true)) => foreign("a running process owns it".to_owned()),
        Some((comment, false))
            if comment.as_deref() != Some(TABLE_COMMENT)
                && !snapshot.chains.is_empty()
                && !snapshot.chains.contains_key("services") =>
        {
            foreign(match comment {
                Some(comment) => format!("its comment is {comment:?}"),
                None => "it has chains, but none named services".to_owned(),
            })
        }
        _ => Ok(()),
    }
}

/// Whether the fixed sets that exist have the expected types.
pub(super) fn set_types_match(snapshot: &Snapshot, family: Family) -> bool {
    let containers =
        Container::ALL.map(|set| (set.name(), wire::container_key_type(set, family), set.is_map()));
    let shared = SharedSet::all()
        .map(|set| (set.name(), wire::fields_type(set.key(), family).0, set.value().is_some()));
    shared.chain(containers).all(|(name, key_type, is_map)| {
        snapshot.sets.get(name).is_none_or(|set| set.key_type == key_type && set.is_map() == is_map)
    })
}

/// Steps in the order in which the kernel accepts them.
#[derive(Default)]
struct Phases {
    removals: Vec<Op>,
    declarations: Vec<Op>,
    contents: Vec<Op>,
}

impl Phases {
    fn into_steps(self) -> Vec<Op> {
        self.removals.into_iter().chain(self.declarations).chain(self.contents).collect()
    }
}

/// The objects that are in the kernel but not in the plan. The fields are in the order in which the objects are removed.
pub(super) struct Leftovers {
    /// The steps that delete the leftover elements and flush `stale_chains`.
    pub(crate) references: Vec<Op>,
    pub(crate) endpoint_chains: Vec<Name>,
    pub(crate) sets: Vec<Op>,
    pub(crate) stale_chains: Vec<Name>,
}

/// A comparison of the planned table with the kernel's table.
///
/// No Service is interrupted if the steps are applied in this order: `base_steps`, `service_steps` for each Service,
/// `leave_shared_layout`, and `leftovers`.
#[derive(Clone, Copy)]
pub(super) struct Comparison<'a> {
    pub(crate) planned: &'a Table,
    pub(crate) actual: &'a Snapshot,
    pub(crate) family: Family,
}

impl Comparison<'_> {
    /// Returns the steps that create or correct the table, its fixed sets, and the chains that belong to no Service.
    pub(super) fn base_steps(self) -> Vec<Op> {
        let mut phases = Phases::default();
        if self.actual.table.is_none() {
            phases.declarations.push(Op::AddTable);
        }
        let missing = |name: &str| !self.actual.sets.contains_key(name);
        let containers = Container::ALL.into_iter().filter(|container| missing(container.name()));
        phases.declarations.extend(containers.map(Op::AddContainer));
        if let Some(capacity) = self.planned.capacity {
            phases
                .declarations
                .extend(SharedSet::all().filter(|set| missing(set.name())).map(Op::AddSharedSet));
            for chain in capacity.chains() {
                let rules = Op::shared_rules(&chain.name, chain.rules).collect();
                self.add_chain_steps(&Chain::new(chain.name, []), rules, false, &mut phases);
            }
        }
        self.add_base_chain_steps(false, &mut phases);
        self.add_element_steps(&self.planned.base().elements, &mut phases);
        phases.into_steps()
    }

    /// Returns the steps that stop sending packets to the shared maps. During a change of layout, those maps serve each Service until it
    /// has its own chains.
    pub(super) fn leave_shared_layout(self) -> Vec<Op> {
        let mut phases = Phases::default();
        self.add_base_chain_steps(true, &mut phases);
        phases.into_steps()
    }

    /// Adds the steps for the chains that all Services share. When the table switches away from the shared layout, the NAT entry chains
    /// must be rewritten last, so they are deferred. `deferred` selects whether this call handles those chains or all the other chains.
    fn add_base_chain_steps(self, deferred: bool, phases: &mut Phases) {
        let leaves_shared_layout =
            self.planned.capacity.is_none() && self.actual.chains.contains_key(ENTRY_CHAIN);
        for chain in &self.planned.base().chains {
            if deferred == (leaves_shared_layout && NAT_ENTRY_CHAINS.contains(&&*chain.name)) {
                self.add_chain_steps(chain, Op::rules(chain, Scheduler::Random).collect(), false, phases);
            }
        }
    }

    /// Returns the steps that create or correct everything that one Service needs. No other Service depends on these steps.
    pub(super) fn service_steps(self, key: &ServiceKey) -> Vec<Op> {
        let Some(part) = self.planned.part(key) else { return Vec::new() };
        let mut phases = Phases::default();
        let mut recreated = false;
        for set in &part.fragment.affinity {
            let actual = self.actual.sets.get(&set.name);
            if actual.is_none_or(|actual| actual.timeout != set.timeout) {
                recreated |= actual.is_some();
                phases.declarations.extend(actual.map(|_| Op::DeleteSet(set.name.clone())));
                phases.declarations.push(Op::AddAffinitySet(set.clone()));
            }
        }
        if recreated {
            phases.removals.extend(self.unplanned_policy_chains(&part.fragment.chains).map(Op::FlushChain));
        }
        for chain in &part.fragment.chains {
            let rules = match part.shared.affinity_chain(&chain.name) {
                Some(affinity) => Op::shared_rules(&chain.name, affinity.rules()).collect(),
                None => Op::rules(chain, part.scheduler).collect(),
            };
            self.add_chain_steps(chain, rules, recreated, &mut phases);
        }
        self.add_element_steps(&part.fragment.elements, &mut phases);
        for route in &part.shared.routes {
            if self.planned.route(route.frontend).is_some_and(|owner| owner.service == *key) {
                phases.contents.extend(Op::entries(
                    route.frontend,
                    self.actual.entries_of(route.frontend),
                    &route.entries(),
                ));
            }
        }
        phases.into_steps()
    }

    /// Returns the chains that are left over from a Service's previous traffic policy. Their rules would keep the Service's affinity sets
    /// from being deleted.
    fn unplanned_policy_chains(self, planned: &[Chain]) -> impl Iterator<Item = Name> {
        let other_policy_chains = planned.iter().filter_map(|chain| match chain.name.split_once('-')? {
            ("service", port) => Some(Name::from(format!("local-{port}"))),
            ("local", port) => Some(Name::from(format!("service-{port}"))),
            _ => None,
        });
        other_policy_chains.filter(move |name| {
            self.actual.chains.contains_key(name) && planned.iter().all(|chain| chain.name != *name)
        })
    }

    /// Adds the steps that give `chain` these rules. With `rewrite`, the rules are replaced even if the kernel already has the same rules.
    fn add_chain_steps(self, chain: &Chain, rules: Vec<Op>, rewrite: bool, phases: &mut Phases) {
        match self.actual.chains.get(&chain.name) {
            None => phases.declarations.push(add_chain(chain)),
            // The chain is recreated, because the hook and priority of a chain cannot be changed.
            Some(actual) if !same_hook(chain, actual) || actual.drops => {
                phases
                    .removals
                    .extend([Op::FlushChain(chain.name.clone()), Op::DeleteChain(chain.name.clone())]);
                phases.declarations.push(add_chain(chain));
            }
            Some(actual) => {
                let encoded_rules = rules.iter().filter_map(|rule| lower_step(rule, self.family));
                if !rewrite
                    && actual.rules.len() == rules.len()
                    && actual
                        .rules
                        .iter()
                        .zip(encoded_rules)
                        .all(|(actual, rule)| actual.equals_planned(&rule, self.actual))
                {
                    return;
                }
                if !actual.rules.is_empty() {
                    phases.removals.push(Op::FlushChain(chain.name.clone()));
                }
            }
        }
        phases.contents.extend(rules);
    }

    fn add_element_steps(self, elements: &[Element], phases: &mut Phases) {
        for element in elements {
            let element_key = (element.container, element.key);
            let actual = self.actual.elements.get(&element_key);
            if self.planned.element(element_key) == Some(element)
                && actual.is_none_or(|actual| *actual != raw_element(element))
            {
                phases.contents.extend(actual.map(|_| Op::DeleteElement(element.clone())));
                phases.contents.push(Op::AddElement(element.clone()));
            }
        }
    }

    /// The UDP frontends that the kernel still translates, but that are not in the plan.
    pub(super) fn removed_frontends(self) -> Vec<FrontendAddress> {
        let service_maps = [Container::ServiceIps, Container::ServiceNodePorts];
        let elements = self.actual.elements.keys().filter(|(container, _)| service_maps.contains(container));
        let planned = |key| {
            self.planned.route(key).is_some()
                || service_maps.iter().any(|service_map| self.planned.element((*service_map, key)).is_some())
        };
        (elements.map(|(_, key)| key).chain(self.actual.entries.keys()))
            .filter_map(|&key| FrontendAddress::of(key, self.family).filter(|_| !planned(key)))
            .collect()
    }

    pub(super) fn leftovers(self) -> Leftovers {
        let elements =
            self.actual.elements.keys().filter(|element_key| self.planned.element(**element_key).is_none());
        let mut steps: Vec<Op> = elements
            .map(|&(container, key)| {
                Op::DeleteElement(Element { container, key, verdict: None, comment: None })
            })
            .collect();
        let shared = self.planned.capacity.is_some();
        for (frontend, entries) in &self.actual.entries {
            if shared && self.planned.route(*frontend).is_none() {
                steps.extend(Op::entries(*frontend, entries, &[]));
            }
        }
        let shared_map_chains =
            self.planned.capacity.into_iter().flat_map(Capacity::chains).map(|chain| chain.name);
        let chains: HashSet<Name> =
            self.planned.chains().map(|chain| chain.name.clone()).chain(shared_map_chains).collect();
        let (mut stale_chains, mut endpoint_chains) = (Vec::new(), Vec::new());
        for (name, chain) in &self.actual.chains {
            if chains.contains(name) || !(names::of_service(name) || OBSOLETE_CHAINS.contains(&&**name)) {
                continue;
            }
            if names::of_endpoint(name) {
                endpoint_chains.push(name.clone());
            } else {
                stale_chains.push(name.clone());
                steps.extend(chain.rules.first().map(|_| Op::FlushChain(name.clone())));
            }
        }
        let sets: HashSet<&Name> = self.planned.affinity().map(|set| &set.name).collect();
        let unused = self.actual.sets.keys().filter(|name| match SharedSet::by_name(name) {
            Some(_) => !shared,
            None => names::is_affinity(name) && !sets.contains(name),
        });
        let sets = unused.map(|name| Op::DeleteSet(name.clone())).collect();
        Leftovers { references: steps, endpoint_chains, sets, stale_chains }
    }
}

fn same_hook(chain: &Chain, actual: &KernelChain) -> bool {
    let desired = chain.base.map(|base| {
        let kind = match base.kind {
            BaseKind::Filter => "filter",
            BaseKind::Nat => "nat",
        };
        (kind.to_owned(), base.hook as u32, base.priority)
    });
    desired == actual.base
}
