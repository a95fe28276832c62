//! The kernel options that the rules need. Each option has a trial: a small transaction that tests whether the kernel has it. No I/O.

use std::net::IpAddr;

use service_api::address::Family;

use super::{
    model::{
        AffinitySet, Base, BaseKind, Chain, Container, Fragment, Hook, PRIORITY_DSTNAT, PRIORITY_FILTER,
        Rule, Side, Statement,
    },
    op::Op,
    shared::Term,
};
use crate::{endpoint::EndpointAddress, scheduler::Scheduler};

/// The table of the trials. It is never committed, and its name cannot collide with the table of any proxy.
pub(super) const TRIAL_TABLE: &str = "kube-proxy/preflight";
const CHAIN: &str = "trial";

/// A part of nftables that a kernel can be built without.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// Tables of the family, with filter chains and the built-in expressions.
    Tables,
    /// Matches on the state of a connection.
    Conntrack,
    /// NAT chains, and destination NAT.
    Nat,
    /// Masquerading.
    Masquerade,
    /// Rejections.
    Reject,
    /// Random numbers and counters.
    Numgen,
    /// The test for a local address.
    Fib,
    /// The hash of the scheduler `source-hash`.
    Hash,
    /// The redirect that answers ping for load balancer addresses.
    Redirect,
}

impl Feature {
    /// All features. `Tables` comes first, because the trials of all other features need it.
    pub(super) const ALL: [Self; 9] = [
        Self::Tables,
        Self::Conntrack,
        Self::Nat,
        Self::Masquerade,
        Self::Reject,
        Self::Numgen,
        Self::Fib,
        Self::Hash,
        Self::Redirect,
    ];

    const fn option(self, family: Family) -> &'static str {
        match (self, family) {
            (Self::Tables, Family::V4) => "CONFIG_NF_TABLES_IPV4",
            (Self::Tables, Family::V6) => "CONFIG_NF_TABLES_IPV6",
            (Self::Conntrack, _) => "CONFIG_NFT_CT",
            (Self::Nat, _) => "CONFIG_NFT_NAT",
            (Self::Masquerade, _) => "CONFIG_NFT_MASQ",
            (Self::Reject, _) => "CONFIG_NFT_REJECT",
            (Self::Numgen, _) => "CONFIG_NFT_NUMGEN",
            (Self::Fib, Family::V4) => "CONFIG_NFT_FIB_IPV4",
            (Self::Fib, Family::V6) => "CONFIG_NFT_FIB_IPV6",
            (Self::Hash, _) => "CONFIG_NFT_HASH",
            (Self::Redirect, _) => "CONFIG_NFT_REDIR",
        }
    }

    /// Whether every Service needs this feature. `base` holds the chains that all Services share.
    pub(crate) fn is_required(self, base: &Fragment) -> bool {
        let mut statements =
            base.chains.iter().flat_map(|chain| &chain.rules).flat_map(|rule| &rule.statements);
        match self {
            Self::Hash | Self::Redirect => false,
            Self::Fib => statements.any(|statement| matches!(statement, Statement::AddressIsLocal(_))),
            _ => true,
        }
    }

    /// The warning to log if this feature is optional and the kernel lacks it.
    pub(crate) fn warning(self, family: Family) -> String {
        let effect = match self {
            Self::Hash => "Services with the scheduler source-hash get random endpoints",
            Self::Redirect => "load balancer addresses do not answer ping",
            _ => "Services with externalTrafficPolicy: Local cannot be programmed",
        };
        format!("the kernel lacks {}, so {effect}", self.option(family))
    }

    /// The trial of this feature: steps that the kernel accepts only if it has this feature. They follow [`trial_start`].
    pub(super) fn trial(self, family: Family) -> Vec<Op> {
        let rule = |statement| Op::rule(CHAIN.into(), Rule::new([statement]), Scheduler::Random);
        match self {
            Self::Tables => {
                let clients = AffinitySet { name: "clients".into(), timeout: 1, has_ids: false };
                let hooks = [Hook::Prerouting, Hook::Input, Hook::Forward, Hook::Output];
                let mut steps =
                    Vec::from(hooks.map(|hook| base_chain(BaseKind::Filter, hook, PRIORITY_FILTER)));
                steps.extend([
                    Op::AddContainer(Container::ServiceIps),
                    Op::AddAffinitySet(clients.clone()),
                    rule(Statement::Marked(1)),
                    rule(Statement::Remember(clients.name)),
                    rule(Statement::ByAddress(Container::ServiceIps.name().into())),
                    rule(Statement::Drop),
                ]);
                steps
            }
            Self::Conntrack => vec![rule(Statement::ConnectionIsNew)],
            Self::Nat => {
                let ip = if family == Family::V4 { IpAddr::from([0; 4]) } else { IpAddr::from([0; 16]) };
                let hooks = [Hook::Prerouting, Hook::Output, Hook::Postrouting];
                let mut steps = Vec::from(hooks.map(|hook| base_chain(BaseKind::Nat, hook, PRIORITY_DSTNAT)));
                steps.push(rule(Statement::SendTo(EndpointAddress { ip, port: 1 })));
                steps
            }
            Self::Masquerade => vec![rule(Statement::Masquerade)],
            Self::Reject => vec![rule(Statement::Reject)],
            Self::Numgen => vec![Op::AddSharedRule { chain: CHAIN.into(), terms: vec![Term::OneIn(2)] }],
            Self::Fib => vec![rule(Statement::AddressIsLocal(Side::Destination))],
            Self::Hash => {
                // With two targets, the rule has a map of ranges.
                let chains = ["first", "second"];
                let mut steps = Vec::from(chains.map(|name| Op::AddChain(Chain::new(name, []))));
                steps.push(Op::AddRule {
                    chain: CHAIN.into(),
                    rule: Rule::new([Statement::GotoOneOf(chains.map(Into::into).into())]),
                    scheduler: Scheduler::SourceHash,
                });
                steps
            }
            Self::Redirect => vec![rule(Statement::RedirectPing)],
        }
    }
}

/// The steps that precede the trials.
pub(super) fn trial_start() -> Vec<Op> {
    vec![Op::AddTable, Op::AddChain(Chain::new(CHAIN, []))]
}

fn base_chain(kind: BaseKind, hook: Hook, priority: i32) -> Op {
    let base = Some(Base { kind, hook, priority });
    Op::AddChain(Chain { base, ..Chain::new(format!("{kind:?}-{hook:?}"), []) })
}

/// The kernel options of these features, as a list for messages.
pub(crate) fn options(features: &[Feature], family: Family) -> String {
    features.iter().map(|feature| feature.option(family)).collect::<Vec<_>>().join(" and ")
}
