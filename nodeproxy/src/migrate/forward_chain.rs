//! Builds kube-proxy's chain `KUBE-FORWARD`, as a script for legacy iptables and as a transaction for iptables-nft. No I/O.
//!
//! The transaction uses iptables' own matches, so every version of iptables can list the rules, and kube-proxy recognizes them.

use netlink_bindings::nftables::{PushChainAttrs, PushTableAttrs};
use service_api::address::Family;

use super::{
    netlink::{
        NF_ACCEPT, NF_INET_FORWARD, NFTA_DATA_VERDICT, NFTA_EXPR_DATA, NFTA_EXPR_NAME, NFTA_IMMEDIATE_DATA,
        NFTA_MATCH_NAME, NFTA_RULE_EXPRESSIONS, NFTA_VERDICT_CHAIN, NFTA_VERDICT_CODE, select_rules,
    },
    plan::{Inventory, KUBE_FORWARD},
};
use crate::nft::wire::{
    APPEND, AnonymousSetNames, Batch, CREATE, Kind,
    attributes::{nest, push, push_text},
    family_number,
};

// From `linux/netfilter/nf_tables.h` and `nf_tables_compat.h`.
const NFTA_LIST_ELEM: u16 = 1;
const NFTA_MATCH_REV: u16 = 2;
const NFTA_MATCH_INFO: u16 = 3;
const NFTA_IMMEDIATE_DREG: u16 = 1;
const NFT_REG_VERDICT: u32 = 0;
const NFT_JUMP: i32 = -3;
// From `linux/netfilter/xt_comment.h`, and `struct xt_conntrack_mtinfo3` of `xt_conntrack.h`.
const XT_MAX_COMMENT_LEN: usize = 256;
const CONNTRACK_INFO_SIZE: usize = 168;
const MATCH_FLAGS: std::ops::Range<usize> = 146..148;
const STATE_MASK: std::ops::Range<usize> = 150..152;
const XT_CONNTRACK_STATE: u16 = 1;
const RELATED_OR_ESTABLISHED: u16 = 0b110;

const COMMENT: &str = "kubernetes forwarding rules";
const CONNTRACK_COMMENT: &str = "kubernetes forwarding conntrack rule";

/// Returns a script that replaces the rules of `KUBE-FORWARD`. The script also adds the jump from `FORWARD`, unless that jump exists.
pub(super) fn script(mark: u32, filter: &Inventory<String>, append: bool) -> String {
    let command = if append && !filter.drops("FORWARD") { "-A" } else { "-I" };
    let jump = format!("{command} FORWARD -m comment --comment \"{COMMENT}\" -j {KUBE_FORWARD}\n");
    format!(
        "*filter\n:{KUBE_FORWARD} - [0:0]\n\
         -A {KUBE_FORWARD} -m comment --comment \"{COMMENT}\" -m mark --mark {mark:#x}/{mark:#x} -j ACCEPT\n\
         -A {KUBE_FORWARD} -m comment --comment \"{CONNTRACK_COMMENT}\" -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT\n\
         {}COMMIT\n",
        if filter.has_jump("FORWARD", KUBE_FORWARD) { "" } else { &jump }
    )
}

/// Returns the nftables transaction that has the same effect as [`script`].
pub(super) fn transaction(family: Family, mark: u32, filter: &Inventory<u64>, append: bool) -> Vec<u8> {
    let mut names = AnonymousSetNames::avoiding(&std::iter::empty());
    let mut batch = Batch::begin(family_number(family), "filter", &mut names);
    if filter.chains.is_empty() {
        batch.add(Kind::NewTable, CREATE, |body| drop(PushTableAttrs::new(body).push_name_bytes(b"filter")));
        // This sets no policy, in case a firewall has just created the chain.
        batch.add(Kind::NewChain, CREATE, |body| {
            let chain = PushChainAttrs::new(body).push_table_bytes(b"filter").push_name_bytes(b"FORWARD");
            chain.nested_hook().push_num(NF_INET_FORWARD).push_priority(0).end_nested();
        });
    }
    batch.add(Kind::NewChain, CREATE, |body| {
        PushChainAttrs::new(body).push_table_bytes(b"filter").push_name_bytes(KUBE_FORWARD.as_bytes());
    });
    batch.add(Kind::DeleteRule, 0, |body| select_rules(body, "filter", KUBE_FORWARD, None));
    for matches in [
        [Match::comment(COMMENT), Match::mark(mark)],
        [Match::comment(CONNTRACK_COMMENT), Match::established()],
    ] {
        batch.add(Kind::NewRule, CREATE | APPEND, |body| push_rule(body, KUBE_FORWARD, &matches, None));
    }
    if !filter.has_jump("FORWARD", KUBE_FORWARD) {
        let flags = if append && !filter.drops("FORWARD") { CREATE | APPEND } else { CREATE };
        batch.add(Kind::NewRule, flags, |body| {
            push_rule(body, "FORWARD", &[Match::comment(COMMENT)], Some(KUBE_FORWARD));
        });
    }
    batch.end().0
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

    fn established() -> Self {
        let mut info = vec![0; CONNTRACK_INFO_SIZE];
        info[MATCH_FLAGS].copy_from_slice(&XT_CONNTRACK_STATE.to_ne_bytes());
        info[STATE_MASK].copy_from_slice(&RELATED_OR_ESTABLISHED.to_ne_bytes());
        Self { name: "conntrack", revision: 3, info }
    }
}

/// Encodes a rule that jumps to `target`, or that accepts the packet if `target` is `None`.
fn push_rule(body: &mut Vec<u8>, chain: &str, matches: &[Match], target: Option<&str>) {
    select_rules(body, "filter", chain, None);
    nest(body, NFTA_RULE_EXPRESSIONS, |list| {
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

fn push_verdict(value: &mut Vec<u8>, target: Option<&str>) {
    nest(value, NFTA_DATA_VERDICT, |verdict| {
        if let Some(chain) = target {
            push(verdict, NFTA_VERDICT_CODE, &NFT_JUMP.to_be_bytes());
            push_text(verdict, NFTA_VERDICT_CHAIN, chain);
        } else {
            push(verdict, NFTA_VERDICT_CODE, NF_ACCEPT);
        }
    });
}

fn push_expression(list: &mut Vec<u8>, name: &str, data: impl FnOnce(&mut Vec<u8>)) {
    nest(list, NFTA_LIST_ELEM, |expression| {
        push_text(expression, NFTA_EXPR_NAME, name);
        nest(expression, NFTA_EXPR_DATA, data);
    });
}
