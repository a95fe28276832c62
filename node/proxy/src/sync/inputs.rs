//! The planner's inputs, and the functions that plan tables from them.

use service_api::address::Family;

use crate::{
    config::{NodeView, RuleSettings},
    endpoint::ServiceKey,
    nft::{
        diff::{Change, Part, Table},
        features::Feature,
        model::{Fragment, NatOrder, Statement},
        shared::Capacity,
    },
    plan::{RuleLayout, View, load_balancer_chains, plan_base, plan_service, precede_iptables},
    scheduler::Scheduler,
    track::Cluster,
};

/// The planner's inputs.
#[derive(Debug, Clone, Copy)]
pub struct PlanInputs<'a> {
    /// The cached objects.
    pub cluster: &'a Cluster,
    /// The node.
    pub node: &'a NodeView,
    /// The settings.
    pub settings: &'a RuleSettings,
}

impl<'a> PlanInputs<'a> {
    const fn view(self, family: Family) -> View<'a> {
        View { family, node: self.node, settings: self.settings }
    }

    /// Plans a whole table.
    pub fn table(self, layout: RuleLayout, order: NatOrder, family: Family) -> Table {
        let mut table = empty_table(layout);
        table.nat_order = order;
        self.plan_into(&mut table, &mut Change::default(), family);
        table
    }

    /// Plans the shared chains and all Services into `table`, in that table's layout.
    pub(crate) fn plan_into(self, table: &mut Table, change: &mut Change, family: Family) {
        table.set_base(self.plan_base(table, family), change);
        // The order of the Services determines their affinity IDs.
        let mut keys: Vec<_> = self.cluster.services().map(|(key, _)| key).collect();
        keys.sort_unstable();
        for key in keys {
            table.set(key, self.plan_service(key, table, family), change);
        }
    }

    pub(super) fn plan_base(self, table: &Table, family: Family) -> Fragment {
        let mut base = plan_base(
            layout_of(table),
            self.cluster.mode(),
            self.view(family),
            &self.cluster.cidrs(family),
            table.routes_loopback,
        );
        if table.nat_order == NatOrder::BeforeIptables {
            precede_iptables(&mut base, self.settings.mark);
        }
        let can_redirect = !table.missing.contains(&Feature::Redirect);
        base.chains.extend(load_balancer_chains(&self.cluster.assigned_addresses(family), can_redirect));
        base
    }

    pub(super) fn plan_service(self, key: &ServiceKey, table: &Table, family: Family) -> Option<Part> {
        let service = self.cluster.service(key).filter(|service| service.cluster_ip(family).is_some())?;
        let (slices, addresses_without_node) =
            (self.cluster.slices(key), self.cluster.addresses_without_node(key));
        // If the Node was not found, this proxy may have the wrong node name, so any endpoint may be local.
        let may_be_local = |ip| {
            addresses_without_node.contains(&ip)
                || self.cluster.node().is_none_or(|node| node.pod_cidrs.iter().any(|net| net.contains(&ip)))
        };
        let scheduler = match self.cluster.scheduler(key) {
            Scheduler::SourceHash if table.missing.contains(&Feature::Hash) => Scheduler::Random,
            scheduler => scheduler,
        };
        // Services cannot share a round-robin counter or a table of hash buckets, so a Service that needs either has its own chains in both
        // layouts.
        let layout = if scheduler == Scheduler::Random { layout_of(table) } else { RuleLayout::KubeProxy };
        let (mut fragment, shared) =
            plan_service(layout, self.cluster.mode(), key, service, slices, may_be_local, self.view(family));
        if scheduler == Scheduler::RoundRobin {
            rotate_round_robin_targets(&mut fragment, self.cluster.salt(key));
        }
        (!fragment.elements.is_empty()).then(|| Part::new(service.created, fragment, shared, scheduler))
    }
}

fn rotate_round_robin_targets(fragment: &mut Fragment, salt: u64) {
    let rules = fragment.chains.iter_mut().flat_map(|chain| &mut chain.rules);
    for statement in rules.flat_map(|rule| &mut rule.statements) {
        match statement {
            Statement::SendToOneOf(endpoints) => Scheduler::RoundRobin.rotate(endpoints, salt),
            Statement::GotoOneOf(chains) => Scheduler::RoundRobin.rotate(chains, salt),
            _ => {}
        }
    }
}

pub(super) fn empty_table(layout: RuleLayout) -> Table {
    let mut table = Table::default();
    table.capacity = (layout == RuleLayout::Shared).then(Capacity::default);
    table
}

const fn layout_of(table: &Table) -> RuleLayout {
    if table.capacity.is_some() { RuleLayout::Shared } else { RuleLayout::KubeProxy }
}
