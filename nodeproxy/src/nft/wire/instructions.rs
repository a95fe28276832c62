//! Encodes the instructions of a rule as netlink attributes.

use netlink_bindings::{
    nftables::{PushDataAttrs, PushExprAttrs, PushExprListAttrs},
    traits::Pusher,
    utils::{finalize_nested_header, push_header, push_nested_header},
};

use super::{
    batch::AnonymousSetRef,
    elements::RawVerdict,
    expr::{Expr, SetRef, VERDICT},
};

/// Attributes of `lookup` (`enum nft_lookup_attributes`), `masq` and `dynset`.
pub(super) const LOOKUP_SET: u16 = 1;
pub(super) const LOOKUP_FROM: u16 = 2;
pub(super) const LOOKUP_TO: u16 = 3;
const LOOKUP_SET_ID: u16 = 4;
pub(super) const LOOKUP_FLAGS: u16 = 5;
const MASQ_FLAGS: u16 = 1;
const FULLY_RANDOM: u32 = 0x10;
const DYNSET_SET: u16 = 1;
const DYNSET_OPERATION: u16 = 3;
const DYNSET_KEY: u16 = 4;
pub(super) const DYNSET_TIMEOUT: u16 = 6;
const UPDATE: u32 = 1;
const DESTINATION_NAT: u32 = 1;
/// The types of `numgen` (`enum nft_ng_types`).
pub(super) const INCREMENTAL: u32 = 0;
const RANDOM: u32 = 1;
/// The source register, destination register, length, modulus and seed of `hash` (`enum nft_hash_attributes`).
pub(super) const HASH_ATTRIBUTES: [u16; 5] = [1, 2, 3, 4, 5];
pub(super) const HASH_OFFSET: u16 = 6;
/// The source register, destination register, operation, length and word size of `byteorder` (`enum nft_byteorder_attributes`).
pub(super) const BYTEORDER_ATTRIBUTES: [u16; 5] = [1, 2, 3, 4, 5];
pub(super) const HOST_TO_NETWORK: u32 = 1;
const CMP_NOT_EQUAL: u32 = 1;
pub(super) const DROP: i32 = 0;
pub(super) const JUMP: i32 = -3;
pub(super) const GOTO: i32 = -4;
const LOOKUP_INVERTED: u32 = 1;

pub(super) fn push_verdict<P: Pusher>(data: PushDataAttrs<P>, raw_verdict: &RawVerdict) -> PushDataAttrs<P> {
    let (code, chain) = match raw_verdict {
        RawVerdict::Drop => (DROP, None),
        RawVerdict::Jump(chain) => (JUMP, Some(chain)),
        RawVerdict::Goto(chain) => (GOTO, Some(chain)),
        RawVerdict::Other(code) => (*code, None),
    };
    let mut verdict = data.nested_verdict().push_code(code.cast_unsigned());
    if let Some(chain) = chain {
        verdict = verdict.push_chain_bytes(chain.as_bytes());
    }
    verdict.end_nested()
}

pub(super) fn push_expr<P: Pusher>(
    list: PushExprListAttrs<P>,
    expr: &Expr,
    anonymous_sets: &[AnonymousSetRef],
) -> PushExprListAttrs<P> {
    let elem = list.nested_elem();
    match expr {
        Expr::Payload { header, offset, len, to } => {
            let attrs = elem.nested_data_payload().push_dreg(*to).push_base(*header as u32);
            attrs.push_offset(*offset).push_len(*len).end_nested()
        }
        Expr::Meta { key, to } => elem.nested_data_meta().push_key(*key).push_dreg(*to).end_nested(),
        Expr::MetaSet { key, from } => elem.nested_data_meta().push_key(*key).push_sreg(*from).end_nested(),
        Expr::Cmp { from, differs, with } => {
            let attrs = elem.nested_data_cmp().push_sreg(*from);
            let attrs = attrs.push_op(if *differs { CMP_NOT_EQUAL } else { 0 });
            attrs.nested_data().push_value(with).end_nested().end_nested()
        }
        Expr::Bitwise { reg, mask, xor } => {
            let len = u32::try_from(mask.len()).unwrap_or(0);
            let attrs = elem.nested_data_bitwise().push_sreg(*reg).push_dreg(*reg).push_len(len);
            let attrs = attrs.nested_mask().push_value(mask).end_nested();
            attrs.nested_xor().push_value(xor).end_nested().end_nested()
        }
        Expr::Ct { key, to } => elem.nested_data_ct().push_key(*key).push_dreg(*to).end_nested(),
        Expr::Fib { flags, to } => {
            let kind_of_address = 3;
            let attrs = elem.nested_data_fib().push_flags(*flags).push_result(kind_of_address);
            attrs.push_dreg(*to).end_nested()
        }
        Expr::Numgen { modulus, offset, to } => {
            let attrs = elem.nested_data_numgen().push_dreg(to.to_be()).push_modulus(*modulus);
            attrs.push_type(RANDOM).push_offset(*offset).end_nested()
        }
        Expr::Counter { modulus, to } => {
            let attrs = elem.nested_data_numgen().push_dreg(to.to_be()).push_modulus(*modulus);
            attrs.push_type(INCREMENTAL).end_nested()
        }
        Expr::Immediate { to, value } => {
            let attrs = elem.nested_data_immediate().push_dreg(*to);
            attrs.nested_data().push_value(value).end_nested().end_nested()
        }
        Expr::Verdict(raw_verdict) => {
            let attrs = elem.nested_data_immediate().push_dreg(VERDICT);
            push_verdict(attrs.nested_data(), raw_verdict).end_nested().end_nested()
        }
        Expr::Nat { family, address, port } => {
            let attrs = elem.nested_data_nat().push_type(DESTINATION_NAT).push_family(*family);
            attrs.push_reg_addr_min(*address).push_reg_proto_min(*port).end_nested()
        }
        Expr::Reject { code } => elem.nested_data_reject().push_type(0).push_icmp_code(*code).end_nested(),
        Expr::Lookup { .. }
        | Expr::Hash { .. }
        | Expr::ToNetworkOrder { .. }
        | Expr::Redirect
        | Expr::Masquerade
        | Expr::Update { .. }
        | Expr::Unknown(_) => {
            return encode_manually(elem, expr, anonymous_sets).end_nested();
        }
    }
    .end_nested()
}

/// Encodes the instructions that the netlink specifications do not describe yet, and `lookup`, whose attributes have wrong numbers in the
/// specifications.
fn encode_manually<P: Pusher>(
    elem: PushExprAttrs<P>,
    expr: &Expr,
    anonymous_sets: &[AnonymousSetRef],
) -> PushExprAttrs<P> {
    match expr {
        Expr::Lookup { from, set, to, absent } => push_raw_expr(elem, b"lookup", |buffer| {
            match set {
                SetRef::Named(name) => push_string(buffer, LOOKUP_SET, name.as_bytes()),
                SetRef::Anonymous(at) => {
                    if let Some(created) = anonymous_sets.get(*at) {
                        push_string(buffer, LOOKUP_SET, created.name.as_bytes());
                        push_number(buffer, LOOKUP_SET_ID, created.id);
                    }
                }
            }
            push_number(buffer, LOOKUP_FROM, *from);
            if let Some(to) = to {
                push_number(buffer, LOOKUP_TO, *to);
            }
            push_number(buffer, LOOKUP_FLAGS, if *absent { LOOKUP_INVERTED } else { 0 });
        }),
        Expr::Hash { from, len, seed, modulus, to } => push_raw_expr(elem, b"hash", |buffer| {
            for (kind, value) in HASH_ATTRIBUTES.into_iter().zip([from, to, len, modulus, seed]) {
                push_number(buffer, kind, *value);
            }
        }),
        Expr::ToNetworkOrder { reg } => push_raw_expr(elem, b"byteorder", |buffer| {
            for (kind, value) in BYTEORDER_ATTRIBUTES.into_iter().zip([*reg, *reg, HOST_TO_NETWORK, 4, 4]) {
                push_number(buffer, kind, value);
            }
        }),
        Expr::Redirect => push_raw_expr(elem, b"redir", |_| {}),
        Expr::Masquerade => {
            push_raw_expr(elem, b"masq", |buffer| push_number(buffer, MASQ_FLAGS, FULLY_RANDOM))
        }
        Expr::Update { set, from, timeout_ms } => push_raw_expr(elem, b"dynset", |buffer| {
            push_string(buffer, DYNSET_SET, set.as_bytes());
            push_number(buffer, DYNSET_OPERATION, UPDATE);
            push_number(buffer, DYNSET_KEY, *from);
            if *timeout_ms != 0 {
                push_header(buffer, DYNSET_TIMEOUT, 8);
                buffer.extend_from_slice(&timeout_ms.to_be_bytes());
            }
        }),
        _ => elem,
    }
}

fn push_raw_expr<P: Pusher>(
    elem: PushExprAttrs<P>,
    name: &[u8],
    body: impl FnOnce(&mut Vec<u8>),
) -> PushExprAttrs<P> {
    let data = 2;
    let mut elem = elem.push_name_bytes(name);
    let start = push_nested_header(elem.as_vec_mut(), data);
    body(elem.as_vec_mut());
    finalize_nested_header(elem.as_vec_mut(), start);
    elem
}

fn push_string(buffer: &mut Vec<u8>, kind: u16, text: &[u8]) {
    push_header(buffer, kind, u16::try_from(text.len() + 1).unwrap_or(0));
    buffer.extend_from_slice(text);
    buffer.push(0);
}

fn push_number(buffer: &mut Vec<u8>, kind: u16, value: u32) {
    push_header(buffer, kind, 4);
    buffer.extend_from_slice(&value.to_be_bytes());
}
