//! Builds kube-proxy's chains in the table `filter`, as a script for legacy iptables and as a transaction for iptables-nft. No I/O.
//!
//! The transaction uses iptables' own matches, so every version of iptables can list the rules, and kube-proxy recognizes them.

use std::collections::BTreeSet;

use service_api::address::Family;
use service_netlink::{
    attributes::Attributes as _,
    expressions::{Expr, Operator, REG1, RawVerdict, meta},
    message::{APPEND, CREATE},
    nftables::{Batch, Kind, hook, push_rule},
};

use super::{
    matches::Match,
    plan::{Inventory, Jump, KUBE_FORWARD, KUBE_NODEPORTS},
};
use crate::endpoint::Protocol;

// From `linux/netfilter/nf_tables.h`.
const NFTA_RULE_COMPAT: u16 = 5;
const NFTA_RULE_POSITION: u16 = 6;
const NFTA_RULE_COMPAT_PROTO: u16 = 1;
const NFTA_RULE_COMPAT_FLAGS: u16 = 2;
// From `linux/netfilter/xt_comment.h`, and `struct xt_conntrack_mtinfo3` of `xt_conntrack.h`.
const XT_MAX_COMMENT_LEN: usize = 256;
const CONNTRACK_INFO_SIZE: usize = 168;
const MATCH_FLAGS: std::ops::Range<usize> = 146..148;
const STATE_MASK: std::ops::Range<usize> = 150..152;
const XT_CONNTRACK_STATE: u16 = 1;
const INVALID: u16 = 0b1;
const RELATED_OR_ESTABLISHED: u16 = 0b110;

const COMMENT: &str = "kubernetes forwarding rules";
const CONNTRACK_COMMENT: &str = "kubernetes forwarding conntrack rule";
const HEALTH_COMMENT: &str = "kubernetes health check service ports";
/// The chain in which kube-proxy's mode `ipvs` accepts health check node ports.
const IPVS_NODE_PORTS: &str = "KUBE-NODE-PORT";

/// A chain that accepts packets which the node's firewall might drop.
#[derive(Debug)]
pub(crate) enum FilterChain {
    /// `KUBE-FORWARD` accepts established connections, and packets that have the masquerade mark. With `drops_invalid`, it first drops
    /// the packets that conntrack considers invalid. They would be forwarded without translation, and their receiver would reset the
    /// connection.
    Forward { mark: u32, drops_invalid: bool },
    /// `KUBE-NODEPORTS` accepts TCP packets to these health check node ports.
    NodePorts(BTreeSet<u16>),
}

/// Where a missing jump is added. An existing jump is never moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Placement {
    /// Above all rules, as kube-proxy does.
    Top,
    /// Below the existing rules, except those that drop the remaining packets.
    BelowBans,
}

enum Position<'a, Id> {
    First,
    Before(&'a Jump<Id>),
    Last,
}

impl FilterChain {
    pub(crate) const fn name(&self) -> &'static str {
        match self {
            Self::Forward { .. } => KUBE_FORWARD,
            Self::NodePorts(_) => KUBE_NODEPORTS,
        }
    }

    /// The built-in chain that jumps to this chain.
    pub(super) const fn built_in(&self) -> &'static str {
        match self {
            Self::Forward { .. } => "FORWARD",
            Self::NodePorts(_) => "INPUT",
        }
    }

    /// The number of the built-in chain's hook, and the comment by which kube-proxy recognizes the jump.
    const fn hook_and_comment(&self) -> (u32, &'static str) {
        match self {
            Self::Forward { .. } => (hook::FORWARD, COMMENT),
            Self::NodePorts(_) => (hook::INPUT, HEALTH_COMMENT),
        }
    }

    const fn drops_invalid(&self) -> bool {
        matches!(self, Self::Forward { drops_invalid: true, .. })
    }

    /// Whether the table has the jump to this chain, and the chain's rules.
    pub(super) fn is_in<Id>(&self, filter: &Inventory<Id>) -> bool {
        let accepting = filter.rules_of(self.name()).filter(|jump| jump.target == "ACCEPT");
        filter.has_jump(self.built_in(), self.name())
            && match self {
                Self::Forward { drops_invalid, .. } => {
                    accepting.count() == 2 && filter.has_jump(KUBE_FORWARD, "DROP") == *drops_invalid
                }
                Self::NodePorts(ports) => accepting
                    .map(|jump| jump.matches.iter().find_map(Match::only_port))
                    .eq(ports.iter().copied().map(Some)),
            }
    }

    /// Returns where the jump must be added, or `None` if it exists.
    fn jump_position<'a, Id>(
        &self,
        filter: &'a Inventory<Id>,
        placement: Placement,
    ) -> Option<Position<'a, Id>> {
        let built_in = self.built_in();
        if filter.has_jump(built_in, self.name()) {
            return None;
        }
        if let Some(predecessor) = filter.rules_of(built_in).find(|jump| jump.target == IPVS_NODE_PORTS) {
            return Some(Position::Before(predecessor));
        }
        if placement == Placement::Top {
            return Some(Position::First);
        }
        Some(filter.first_default_drop(built_in).map_or(Position::Last, Position::Before))
    }

    /// Returns a script that replaces the chain's rules, and adds the jump if it is missing.
    pub(super) fn script(&self, filter: &Inventory<String>, placement: Placement) -> String {
        let (name, built_in, (_, comment)) = (self.name(), self.built_in(), self.hook_and_comment());
        let rules = match self {
            Self::Forward { mark, .. } => vec![
                format!("-m comment --comment \"{COMMENT}\" -m mark --mark {mark:#x}/{mark:#x}"),
                format!(
                    "-m comment --comment \"{CONNTRACK_COMMENT}\" -m conntrack --ctstate RELATED,ESTABLISHED"
                ),
            ],
            Self::NodePorts(ports) => {
                ports.iter().map(|port| format!("-p tcp -m tcp --dport {port}")).collect()
            }
        };
        let command = self.jump_position(filter, placement).map(|position| match position {
            Position::First => format!("-I {built_in}"),
            Position::Before(rule) => format!("-I {built_in} {}", rule.number),
            Position::Last => format!("-A {built_in}"),
        });
        let drop =
            self.drops_invalid().then(|| format!("-A {name} -m conntrack --ctstate INVALID -j DROP\n"));
        let lines: Vec<String> = drop
            .into_iter()
            .chain(rules.iter().map(|matches| format!("-A {name} {matches} -j ACCEPT\n")))
            .chain(command.map(|command| format!("{command} -m comment --comment \"{comment}\" -j {name}\n")))
            .collect();
        format!("*filter\n:{name} - [0:0]\n{}COMMIT\n", lines.concat())
    }

    /// Returns the nftables transaction that has the same effect as [`Self::script`].
    pub(super) fn transaction(
        &self,
        family: Family,
        filter: &Inventory<u64>,
        placement: Placement,
    ) -> Vec<u8> {
        let (name, built_in, (hook, comment)) = (self.name(), self.built_in(), self.hook_and_comment());
        let mut batch = Batch::begin(family, "filter");
        if filter.chains.is_empty() {
            batch.add(Kind::NewTable, CREATE, |_| {});
            batch.add_filter_chain(built_in, hook, 0);
        }
        batch.add_chain(name);
        batch.delete_rules(name, None);
        if self.drops_invalid() {
            batch.add_rule(name, &rule([match_state(INVALID)], RawVerdict::Drop));
        }
        match self {
            Self::Forward { mark, .. } => {
                batch.add_rule(name, &rule([match_comment(COMMENT), match_mark(*mark)], RawVerdict::Accept));
                let established = [match_comment(CONNTRACK_COMMENT), match_state(RELATED_OR_ESTABLISHED)];
                batch.add_rule(name, &rule(established, RawVerdict::Accept));
            }
            Self::NodePorts(ports) => ports.iter().for_each(|port| accept_tcp_port(&mut batch, name, *port)),
        }
        if let Some(position) = self.jump_position(filter, placement) {
            let flags = if matches!(position, Position::Last) { CREATE | APPEND } else { CREATE };
            batch.add(Kind::NewRule, flags, |body| {
                push_rule(
                    body,
                    built_in,
                    &rule([match_comment(comment)], RawVerdict::Jump(name.into())),
                    &[],
                );
                if let Position::Before(rule) = position {
                    body.bytes(NFTA_RULE_POSITION, &rule.id.to_be_bytes());
                }
            });
        }
        batch.end()
    }
}

/// The instructions of a rule. Every rule of iptables has a counter.
fn rule(matches: impl IntoIterator<Item = Expr>, verdict: RawVerdict) -> Vec<Expr> {
    matches.into_iter().chain([Expr::Count, Expr::Verdict(verdict)]).collect()
}

fn match_comment(text: &str) -> Expr {
    let mut info = text.as_bytes().to_vec();
    info.resize(XT_MAX_COMMENT_LEN, 0);
    Expr::Match { name: "comment", revision: 0, info }
}

fn match_mark(bits: u32) -> Expr {
    let (value, mask, invert, padding) = (bits, bits, 0, 0);
    let info = [value, mask, invert, padding].map(u32::to_ne_bytes).concat();
    Expr::Match { name: "mark", revision: 1, info }
}

fn match_state(mask: u16) -> Expr {
    let mut info = vec![0; CONNTRACK_INFO_SIZE];
    info[MATCH_FLAGS].copy_from_slice(&XT_CONNTRACK_STATE.to_ne_bytes());
    info[STATE_MASK].copy_from_slice(&mask.to_ne_bytes());
    Expr::Match { name: "conntrack", revision: 3, info }
}

fn accept_tcp_port(batch: &mut Batch<'_>, chain: &str, port: u16) {
    let tcp = Protocol::Tcp.number();
    // `struct xt_tcp` starts with the range of source ports and the range of destination ports.
    let info = [0, u16::MAX, port, port, 0, 0, 0, 0].map(u16::to_ne_bytes).concat();
    let matches = [
        Expr::Meta { key: meta::L4PROTO, to: REG1 },
        Expr::Cmp { from: REG1, operator: Operator::Equal, with: [tcp][..].into() },
        Expr::Match { name: "tcp", revision: 0, info },
    ];
    batch.add(Kind::NewRule, CREATE | APPEND, |body| {
        push_rule(body, chain, &rule(matches, RawVerdict::Accept), &[]);
        // The kernel accepts the match `tcp` only in a rule that declares the protocol, as `-p tcp` does.
        body.nested(NFTA_RULE_COMPAT, |compat| {
            compat.number(NFTA_RULE_COMPAT_PROTO, tcp.into()).number(NFTA_RULE_COMPAT_FLAGS, 0)
        });
    });
}
