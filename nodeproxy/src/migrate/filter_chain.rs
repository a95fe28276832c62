//! Builds kube-proxy's chains in the table `filter`, as a script for legacy iptables and as a transaction for iptables-nft. No I/O.
//!
//! The transaction uses iptables' own matches, so every version of iptables can list the rules, and kube-proxy recognizes them.

use std::collections::BTreeSet;

use netlink_bindings::nftables::{PushChainAttrs, PushTableAttrs};
use service_api::address::Family;

use super::{
    netlink::{
        NF_ACCEPT, NF_DROP, NF_INET_FORWARD, NF_INET_LOCAL_IN, NFT_META_L4PROTO, NFTA_CMP_DATA,
        NFTA_DATA_VALUE, NFTA_DATA_VERDICT, NFTA_EXPR_DATA, NFTA_EXPR_NAME, NFTA_IMMEDIATE_DATA,
        NFTA_MATCH_INFO, NFTA_MATCH_NAME, NFTA_META_KEY, NFTA_RULE_EXPRESSIONS, NFTA_VERDICT_CHAIN,
        NFTA_VERDICT_CODE, select_rules,
    },
    plan::{Inventory, Jump, KUBE_FORWARD, KUBE_NODEPORTS},
};
use crate::endpoint::Protocol;
use crate::nft::wire::{
    APPEND, AnonymousSetNames, Batch, CREATE, Kind,
    attributes::{nest, push, push_text},
    family_number,
};

// From `linux/netfilter/nf_tables.h` and `nf_tables_compat.h`.
const NFTA_LIST_ELEM: u16 = 1;
const NFTA_MATCH_REV: u16 = 2;
const NFTA_RULE_COMPAT: u16 = 5;
const NFTA_RULE_POSITION: u16 = 6;
const NFTA_RULE_COMPAT_PROTO: u16 = 1;
const NFTA_RULE_COMPAT_FLAGS: u16 = 2;
const NFTA_META_DREG: u16 = 1;
const NFTA_CMP_SREG: u16 = 1;
const NFTA_CMP_OP: u16 = 2;
const NFT_CMP_EQ: u32 = 0;
const NFT_REG_1: u32 = 1;
const NFTA_IMMEDIATE_DREG: u16 = 1;
const NFT_REG_VERDICT: u32 = 0;
const NFT_JUMP: i32 = -3;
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
    /// Below the existing rules, unless they drop packets by default. The jump to `KUBE-FORWARD` then goes to the top. The jump to
    /// `KUBE-NODEPORTS` goes only above the rules that drop the remaining packets, so the earlier rules still apply.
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
            Self::Forward { .. } => (NF_INET_FORWARD, COMMENT),
            Self::NodePorts(_) => (NF_INET_LOCAL_IN, HEALTH_COMMENT),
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
                Self::NodePorts(ports) => {
                    accepting.map(|jump| jump.tcp_port).eq(ports.iter().copied().map(Some))
                }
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
        if placement == Placement::Top || (matches!(self, Self::Forward { .. }) && filter.drops(built_in)) {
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
        let mut names = AnonymousSetNames::avoiding(&std::iter::empty());
        let mut batch = Batch::begin(family_number(family), "filter", &mut names);
        if filter.chains.is_empty() {
            batch.add(Kind::NewTable, CREATE, |body| {
                PushTableAttrs::new(body).push_name_bytes(b"filter");
            });
            // This sets no policy, in case a firewall has just created the chain.
            batch.add(Kind::NewChain, CREATE, |body| {
                let chain = PushChainAttrs::new(body)
                    .push_table_bytes(b"filter")
                    .push_name_bytes(built_in.as_bytes());
                chain.nested_hook().push_num(hook).push_priority(0).end_nested();
            });
        }
        batch.add(Kind::NewChain, CREATE, |body| {
            PushChainAttrs::new(body).push_table_bytes(b"filter").push_name_bytes(name.as_bytes());
        });
        batch.add(Kind::DeleteRule, 0, |body| select_rules(body, "filter", name, None));
        let rules = match self {
            Self::Forward { mark, .. } => vec![
                vec![Match::comment(COMMENT), Match::mark(*mark)],
                vec![Match::comment(CONNTRACK_COMMENT), Match::state(RELATED_OR_ESTABLISHED)],
            ],
            Self::NodePorts(ports) => ports.iter().map(|port| vec![Match::tcp_port(*port)]).collect(),
        };
        if self.drops_invalid() {
            batch.add(Kind::NewRule, CREATE | APPEND, |body| {
                push_rule(body, name, &[Match::state(INVALID)], Target::Drop);
            });
        }
        for matches in rules {
            batch.add(Kind::NewRule, CREATE | APPEND, |body| push_rule(body, name, &matches, Target::Accept));
        }
        if let Some(position) = self.jump_position(filter, placement) {
            let flags = if matches!(position, Position::Last) { CREATE | APPEND } else { CREATE };
            batch.add(Kind::NewRule, flags, |body| {
                push_rule(body, built_in, &[Match::comment(comment)], Target::Chain(name));
                if let Position::Before(rule) = position {
                    push(body, NFTA_RULE_POSITION, &rule.id.to_be_bytes());
                }
            });
        }
        batch.end().0
    }
}

/// An iptables match. `info` is its C structure, padded to a multiple of eight bytes.
struct Match {
    name: &'static str,
    revision: u32,
    info: Vec<u8>,
}

impl Match {
    fn comment(text: &str) -> Self {
        let mut info = text.as_bytes().to_vec();
        info.resize(XT_MAX_COMMENT_LEN, 0);
        Self { name: "comment", revision: 0, info }
    }

    fn mark(bits: u32) -> Self {
        let (value, mask, invert, padding) = (bits, bits, 0, 0);
        let info = [value, mask, invert, padding].map(u32::to_ne_bytes).concat();
        Self { name: "mark", revision: 1, info }
    }

    fn tcp_port(port: u16) -> Self {
        // `struct xt_tcp` starts with the range of source ports and the range of destination ports.
        let info = [0, u16::MAX, port, port, 0, 0, 0, 0].map(u16::to_ne_bytes).concat();
        Self { name: "tcp", revision: 0, info }
    }

    fn state(mask: u16) -> Self {
        let mut info = vec![0; CONNTRACK_INFO_SIZE];
        info[MATCH_FLAGS].copy_from_slice(&XT_CONNTRACK_STATE.to_ne_bytes());
        info[STATE_MASK].copy_from_slice(&mask.to_ne_bytes());
        Self { name: "conntrack", revision: 3, info }
    }
}

#[derive(Clone, Copy)]
enum Target<'a> {
    Accept,
    Drop,
    Chain(&'a str),
}

fn push_rule(body: &mut Vec<u8>, chain: &str, matches: &[Match], target: Target<'_>) {
    select_rules(body, "filter", chain, None);
    // The kernel accepts the match `tcp` only in a rule that declares the protocol, as `-p tcp` does.
    let protocol = matches.iter().any(|each| each.name == "tcp").then_some(Protocol::Tcp.number());
    if let Some(protocol) = protocol {
        nest(body, NFTA_RULE_COMPAT, |compat| {
            push(compat, NFTA_RULE_COMPAT_PROTO, &u32::from(protocol).to_be_bytes());
            push(compat, NFTA_RULE_COMPAT_FLAGS, &0_u32.to_be_bytes());
        });
    }
    nest(body, NFTA_RULE_EXPRESSIONS, |list| {
        if let Some(protocol) = protocol {
            push_protocol_match(list, protocol);
        }
        for Match { name, revision, info } in matches {
            push_expression(list, "match", |data| {
                push_text(data, NFTA_MATCH_NAME, name);
                push(data, NFTA_MATCH_REV, &revision.to_be_bytes());
                push(data, NFTA_MATCH_INFO, info);
            });
        }
        push_expression(list, "counter", |_| {});
        push_expression(list, "immediate", |data| {
            push(data, NFTA_IMMEDIATE_DREG, &NFT_REG_VERDICT.to_be_bytes());
            nest(data, NFTA_IMMEDIATE_DATA, |value| push_verdict(value, target));
        });
    });
}

fn push_protocol_match(list: &mut Vec<u8>, protocol: u8) {
    push_expression(list, "meta", |data| {
        push(data, NFTA_META_KEY, &NFT_META_L4PROTO.to_be_bytes());
        push(data, NFTA_META_DREG, &NFT_REG_1.to_be_bytes());
    });
    push_expression(list, "cmp", |data| {
        push(data, NFTA_CMP_SREG, &NFT_REG_1.to_be_bytes());
        push(data, NFTA_CMP_OP, &NFT_CMP_EQ.to_be_bytes());
        nest(data, NFTA_CMP_DATA, |value| push(value, NFTA_DATA_VALUE, &[protocol]));
    });
}

fn push_verdict(value: &mut Vec<u8>, target: Target<'_>) {
    nest(value, NFTA_DATA_VERDICT, |verdict| match target {
        Target::Accept => push(verdict, NFTA_VERDICT_CODE, NF_ACCEPT),
        Target::Drop => push(verdict, NFTA_VERDICT_CODE, NF_DROP),
        Target::Chain(chain) => {
            push(verdict, NFTA_VERDICT_CODE, &NFT_JUMP.to_be_bytes());
            push_text(verdict, NFTA_VERDICT_CHAIN, chain);
        }
    });
}

fn push_expression(list: &mut Vec<u8>, name: &str, data: impl FnOnce(&mut Vec<u8>)) {
    nest(list, NFTA_LIST_ELEM, |expression| {
        push_text(expression, NFTA_EXPR_NAME, name);
        nest(expression, NFTA_EXPR_DATA, data);
    });
}
