//! Plans the rules of a node's table from Services, slices and the Node. It uses no I/O, no clock and no randomness.
//!
//! Each Service produces one [`Fragment`], and the rules that all Services share form one more fragment. No fragment depends on another, so
//! the cost of a change depends only on the Services that it affects.

mod base;
mod endpoints;
mod layout;
mod load_balancers;
mod owners;
mod service;

use service_api::address::Family;

pub(crate) use base::{NAT_ENTRY_CHAINS, loopback_guard_chain, plan_base, precede_iptables};
pub(crate) use endpoints::outcome_from_outside;
pub(crate) use endpoints::{Choice, choose, from_outside, of_port};
pub use layout::{RuleLayout, UnknownLayout};
pub(crate) use load_balancers::load_balancer_chains;
pub(crate) use owners::Owners;
pub(crate) use service::plan_service;

use crate::config::{LocalTraffic, NodeView, RuleSettings};
use crate::names::Name;
use crate::nft::model::{Rule, Side, Statement};

/// The inputs of the planner that are the same for all Services of a node and a family.
#[derive(Debug, Clone, Copy)]
pub(crate) struct View<'a> {
    /// The family of the table.
    pub(crate) family: Family,
    /// The node.
    pub(crate) node: &'a NodeView,
    /// The settings for the rules.
    pub(crate) settings: &'a RuleSettings,
}

impl View<'_> {
    /// The rules for traffic to an external address or node port, given the chains for all endpoints and for local endpoints.
    ///
    /// Pods and the node itself bypass `externalTrafficPolicy: Local`: a load balancer could have sent their traffic to any node. Without
    /// the chain `cluster`, they follow the policy too.
    fn external_rules(&self, policy_local: bool, cluster: Option<&Name>, local: Option<&Name>) -> Vec<Rule> {
        let mark = Statement::Mark(self.settings.mark);
        let mut rules = Vec::new();
        if policy_local {
            let to_all = |from| cluster.map(|chain| Rule::new([from, Statement::Goto(chain.clone())]));
            let from_node = Statement::AddressIsLocal(Side::Source);
            rules.extend(
                self.pod_traffic(false)
                    .and_then(to_all)
                    .map(|rule| rule.with_comment("short-circuit pod traffic")),
            );
            rules.push(Rule::new([from_node.clone(), mark]).with_comment("masquerade local traffic"));
            rules.extend(to_all(from_node).map(|rule| rule.with_comment("short-circuit local traffic")));
        } else {
            rules.push(Rule::new([mark]).with_comment("masquerade"));
        }
        let target = if policy_local { local } else { cluster };
        rules.extend(target.map(|chain| Rule::new([Statement::Goto(chain.clone())])));
        rules
    }

    /// Returns the match for traffic from this node's pods or, with `negated`, for all other traffic. `None` if pod traffic cannot be
    /// recognized.
    fn pod_traffic(&self, negated: bool) -> Option<Statement> {
        match &self.settings.local_traffic {
            LocalTraffic::Unknown => None,
            LocalTraffic::Bridge(name) => {
                Some(Statement::Interface { negated, name: name.clone(), prefix: false })
            }
            LocalTraffic::InterfacePrefix(name) => {
                Some(Statement::Interface { negated, name: name.clone(), prefix: true })
            }
            LocalTraffic::ClusterCidrs(_) | LocalTraffic::NodeCidr => {
                let nets = self.node.pod_nets(self.settings, self.family);
                (!nets.is_empty()).then_some(Statement::AddressIn { side: Side::Source, negated, nets })
            }
        }
    }
}

#[cfg(test)]
mod tests;
