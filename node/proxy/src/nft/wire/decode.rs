//! Decodes the kernel's messages into a [`Snapshot`]. Malformed messages are ignored.

use std::ffi::CStr;

use netlink_bindings::{
    nftables::{
        ExprOps, IterableDataAttrs, IterableExprAttrs, IterableVerdictAttrs, Nfgenmsg, OpNewchainDo,
        OpNewruleDo, OpNewsetDo, OpNewsetelemDo, OpNewtableDo,
    },
    utils::{ErrorContext, find_attr},
};
use service_api::address::Family;
use service_netlink::{
    attributes::{self, Bytes, fixed, number},
    expressions::{
        ACCEPT, DESTINATION_NAT, DROP, EXPR_DATA, Expr, FIB_ADDRESS_TYPE, FULLY_RANDOM, GOTO,
        HOST_TO_NETWORK, Header, INCREMENTAL, JUMP, Operator, RANDOM, REJECT_WITH_ICMP, RawVerdict, SetRef,
        UPDATE, VERDICT,
    },
    message::netfilter_attributes,
    nftables::TABLE_NAME,
};

use super::{
    elements::{RawElement, key_of},
    encode::{datatype, user_data_kind},
    expr::{AnonymousKey, AnonymousSet, LoweredRule},
    shared::entry_of,
    snapshot::{KernelRule, KernelSet, Snapshot},
};
use crate::{
    names::Name,
    nft::{model::Container, shared::SharedSet},
};

/// The flag of a table whose chains are not attached to their hooks.
const DORMANT: u32 = 1;
const NFTA_SET_COUNT: u16 = 20;

type Decoded<T> = Result<T, ErrorContext>;

fn text(raw: &CStr) -> String {
    raw.to_string_lossy().into_owned()
}

fn name(raw: &CStr) -> Name {
    raw.to_string_lossy().into()
}

/// Returns the text of the user data entry of this kind, if there is one.
fn user_data_text(user_data: &[u8], kind: u8) -> Option<String> {
    let value = user_data_bytes(user_data, kind)?;
    Some(String::from_utf8_lossy(value.strip_suffix(&[0]).unwrap_or(value)).into_owned())
}

fn user_data_bytes(user_data: &[u8], kind: u8) -> Option<&[u8]> {
    let mut rest = user_data;
    while let [entry_kind, length, tail @ ..] = rest {
        let (value, next) = tail.split_at_checked(usize::from(*length))?;
        if *entry_kind == kind {
            return Some(value);
        }
        rest = next;
    }
    None
}

/// Calls `read` if the message has a complete `nfgenmsg` header, which precedes its attributes.
fn decode_if_complete<T>(body: &[u8], read: impl FnOnce(&[u8]) -> Option<T>) -> Option<T> {
    (body.len() >= Nfgenmsg::len()).then(|| read(body)).flatten()
}

/// Whether a message is about this table or an object in it.
pub(crate) fn is_our_table(body: &[u8], table: &str) -> bool {
    attributes::text(netfilter_attributes(body), TABLE_NAME) == Some(table)
}

impl Snapshot {
    /// Decodes a table message.
    pub(crate) fn on_table(&mut self, body: &[u8]) {
        let found = decode_if_complete(body, |body| {
            let (_, attrs) = OpNewtableDo::decode_request(body);
            let comment = attrs.get_userdata().ok().and_then(|user_data| user_data_text(user_data, 0));
            let owned = attrs.get_owner().is_ok();
            self.dormant = attrs.get_flags().is_ok_and(|flags| flags & DORMANT != 0);
            Some((comment, owned))
        });
        self.table = found;
    }

    /// Decodes a chain message.
    pub(crate) fn on_chain(&mut self, body: &[u8]) {
        decode_if_complete(body, |body| {
            let (_, attrs) = OpNewchainDo::decode_request(body);
            let base = attrs.get_hook().ok().and_then(|hook| {
                let kind = attrs.get_type().map(text).ok()?;
                Some((kind, hook.get_num().ok()?, hook.get_priority().ok()?))
            });
            let chain = self.chains.entry(name(attrs.get_name().ok()?)).or_default();
            chain.base = base;
            chain.drops = attrs.get_policy().is_ok_and(|policy| policy == 0);
            Some(())
        });
    }

    /// Decodes a message about a set or a map.
    pub(crate) fn on_set(&mut self, body: &[u8]) {
        decode_if_complete(body, |body| {
            let (_, attrs) = OpNewsetDo::decode_request(body);
            let milliseconds = u64::from_be(attrs.get_timeout().unwrap_or(0));
            let set = KernelSet {
                flags: attrs.get_flags().unwrap_or(0),
                key_type: datatype::canonical(attrs.get_key_type().unwrap_or(0)),
                data_type: attrs.get_data_type().unwrap_or(0),
                timeout: u32::try_from(milliseconds / 1000).unwrap_or(u32::MAX),
                count: number(netfilter_attributes(body), NFTA_SET_COUNT),
                elements: Vec::new(),
            };
            self.sets.insert(name(attrs.get_name().ok()?), set);
            Some(())
        });
    }

    /// Decodes a message with the elements of a set.
    pub(crate) fn on_elements(&mut self, body: &[u8], family: Family) {
        decode_if_complete(body, |body| {
            let (_, attrs) = OpNewsetelemDo::decode_request(body);
            let set = name(attrs.get_set().ok()?);
            let (container, shared) = (Container::by_name(&set), SharedSet::by_name(&set));
            for elem in attrs.get_elements().ok()?.get_elem() {
                // A catch-all element has no key.
                let Ok(key) = elem.get_key().and_then(|key| value(&key)) else { continue };
                let flags = elem.get_flags().ok().and_then(|bytes| bytes.try_into().ok());
                let data = elem.get_data().ok();
                let raw = RawElement {
                    key,
                    is_range_end: flags.is_some_and(|flags: [u8; 4]| u32::from_be_bytes(flags) & 1 != 0),
                    map_verdict: data
                        .as_ref()
                        .and_then(|data| decode_verdict(&data.get_verdict().ok()?).ok()),
                    data: data.and_then(|data| value(&data).ok()),
                    comment: elem
                        .get_userdata()
                        .ok()
                        .and_then(|user_data| user_data_text(user_data, 0))
                        .map(Into::into),
                };
                if let Some(container) = container {
                    self.elements
                        .extend(key_of(container, &raw.key, family).map(|key| ((container, key), raw)));
                } else if let Some((frontend, entry)) = shared.and_then(|set| entry_of(set, &raw, family)) {
                    self.entries.entry(frontend).or_default().push(entry);
                } else {
                    self.sets.get_mut(&set)?.elements.push(raw);
                }
            }
            Some(())
        });
    }

    /// The sets whose elements must be read: the sets with fixed names, and the anonymous sets of rules without a digest. The sets of
    /// affinity clients are left out, because their elements are not compared with the plan.
    ///
    /// Each endpoint map comes after the sets that hold its frontends and their size classes.
    pub(crate) fn sets_to_read(&self) -> Vec<Name> {
        let shared = SharedSet::all().map(SharedSet::name);
        let fixed =
            shared.chain(Container::ALL.map(Container::name)).filter(|name| self.sets.contains_key(*name));
        let rules = self.chains.values().flat_map(|chain| &chain.rules).filter(|rule| rule.digest.is_none());
        fixed.map(Name::from).chain(rules.flat_map(|rule| rule.anonymous_sets.clone())).collect()
    }

    /// Sorts the entries and removes duplicates. A dump can repeat elements while the kernel resizes a set.
    pub(crate) fn finish(&mut self) {
        for entries in self.entries.values_mut() {
            entries.sort_unstable();
            entries.dedup();
        }
    }

    /// Decodes a rule message. All sets must have been decoded first.
    pub(crate) fn on_rule(&mut self, body: &[u8]) {
        decode_if_complete(body, |body| {
            let (_, attrs) = OpNewruleDo::decode_request(body);
            let user_data = attrs.get_userdata().unwrap_or_default();
            let digest = user_data_bytes(user_data, user_data_kind::DIGEST).map(<[u8]>::to_vec);
            let rule =
                LoweredRule { exprs: Vec::new(), sets: Vec::new(), comment: user_data_text(user_data, 0) };
            let mut rule = KernelRule { rule, anonymous_sets: Vec::new(), digest };
            for elem in attrs.get_expressions().ok()?.get_elem() {
                let decoded = self.expr(&elem, &mut rule);
                let unknown = || Expr::Unknown(elem.get_name().map_or_default(text));
                rule.rule.exprs.push(decoded.unwrap_or_else(|_| unknown()));
            }
            self.chains.entry(name(attrs.get_chain().ok()?)).or_default().rules.push(rule);
            Some(())
        });
    }

    fn expr(&self, elem: &IterableExprAttrs<'_>, rule: &mut KernelRule) -> Decoded<Expr> {
        let kind = elem.get_name()?.to_bytes();
        let unknown = || Expr::Unknown(String::from_utf8_lossy(kind).into_owned());
        if let Some(expr) = self.decode_manually(kind, elem.get_buf(), rule) {
            return Ok(expr);
        }
        Ok(match elem.get_data()? {
            ExprOps::Payload(attrs) => Expr::Payload {
                header: match attrs.get_base()? {
                    1 => Header::Network,
                    2 => Header::Transport,
                    _ => return Ok(unknown()),
                },
                offset: attrs.get_offset()?,
                len: attrs.get_len()?,
                to: attrs.get_dreg()?,
            },
            ExprOps::Meta(attrs) => match attrs.get_dreg() {
                Ok(to) => Expr::Meta { key: attrs.get_key()?, to },
                Err(_) => Expr::MetaSet { key: attrs.get_key()?, from: attrs.get_sreg()? },
            },
            ExprOps::Cmp(attrs) => Expr::Cmp {
                from: attrs.get_sreg()?,
                operator: match attrs.get_op()? {
                    0 => Operator::Equal,
                    1 => Operator::Different,
                    _ => return Ok(unknown()),
                },
                with: value(&attrs.get_data()?)?,
            },
            ExprOps::Bitwise(attrs) if attrs.get_sreg()? == attrs.get_dreg()? => Expr::Bitwise {
                reg: attrs.get_sreg()?,
                mask: value(&attrs.get_mask()?)?,
                xor: value(&attrs.get_xor()?)?,
            },
            ExprOps::Ct(attrs) => Expr::Ct { key: attrs.get_key()?, to: attrs.get_dreg()? },
            ExprOps::Fib(attrs) if attrs.get_result()? == FIB_ADDRESS_TYPE => {
                Expr::Fib { flags: attrs.get_flags()?, to: attrs.get_dreg()? }
            }
            ExprOps::Numgen(attrs) if attrs.get_type()? == RANDOM => Expr::Numgen {
                modulus: attrs.get_modulus()?,
                offset: attrs.get_offset().unwrap_or(0),
                to: u32::from_be(attrs.get_dreg()?),
            },
            ExprOps::Numgen(attrs)
                if attrs.get_type()? == INCREMENTAL && attrs.get_offset().unwrap_or(0) == 0 =>
            {
                Expr::Counter { modulus: attrs.get_modulus()?, to: u32::from_be(attrs.get_dreg()?) }
            }
            ExprOps::Immediate(attrs) if attrs.get_dreg()? == VERDICT => {
                Expr::Verdict(decode_verdict(&attrs.get_data()?.get_verdict()?)?)
            }
            ExprOps::Immediate(attrs) => {
                Expr::Immediate { to: attrs.get_dreg()?, value: value(&attrs.get_data()?)? }
            }
            // The kernel itself sets the two lowest flags, which record that an address and a port were specified.
            ExprOps::Nat(attrs)
                if attrs.get_type()? == DESTINATION_NAT && attrs.get_flags().unwrap_or(0) & !3 == 0 =>
            {
                Expr::Nat {
                    family: attrs.get_family()?,
                    address: attrs.get_reg_addr_min()?,
                    port: attrs.get_reg_proto_min()?,
                }
            }
            ExprOps::Reject(attrs) if attrs.get_type()? == REJECT_WITH_ICMP => {
                Expr::Reject { code: attrs.get_icmp_code()? }
            }
            _ => unknown(),
        })
    }

    /// Decodes the instructions that the netlink specifications do not describe yet, and `lookup`, whose attributes have wrong numbers in
    /// the specifications. The numbers of the attributes are those of the kernel's `enum nft_NAME_attributes`.
    fn decode_manually(&self, kind: &[u8], elem: &[u8], rule: &mut KernelRule) -> Option<Expr> {
        let attrs = find_attr(elem, EXPR_DATA)?;
        let number = |attribute: u16| number(attrs, attribute);
        let string = |attribute: u16| CStr::from_bytes_until_nul(find_attr(attrs, attribute)?).ok();
        match kind {
            b"masq" if number(1) == Some(FULLY_RANDOM) => Some(Expr::Masquerade),
            b"redir" if attrs.is_empty() => Some(Expr::Redirect),
            b"hash" if number(6).unwrap_or(0) == 0 => {
                let [from, to, len, modulus, seed] = [1, 2, 3, 4, 5].map(number);
                Some(Expr::Hash { from: from?, len: len?, seed: seed?, modulus: modulus?, to: to? })
            }
            b"byteorder" => match [1, 2, 3, 4, 5].map(number) {
                [Some(reg), Some(to), Some(HOST_TO_NETWORK), Some(4), Some(4)] if reg == to => {
                    Some(Expr::ToNetworkOrder { reg })
                }
                _ => None,
            },
            b"dynset"
                if number(3) == Some(UPDATE) && fixed(attrs, 6).is_none_or(|timeout| timeout == [0; 8]) =>
            {
                Some(Expr::Update { set: name(string(1)?), from: number(4)? })
            }
            b"lookup" => Some(Expr::Lookup {
                from: number(2)?,
                set: self.set_ref(string(1)?, rule),
                to: number(3),
                absent: number(5).unwrap_or(0) & 1 != 0,
            }),
            _ => None,
        }
    }

    /// Resolves a set name to either a named set of the table or an anonymous set of the rule.
    fn set_ref(&self, raw: &CStr, rule: &mut KernelRule) -> SetRef {
        let named = name(raw);
        let Some(set) = self.sets.get(&named).filter(|set| set.is_anonymous()) else {
            return SetRef::Named(named);
        };
        let key = match (set.is_map(), set.data_type) {
            (false, _) => AnonymousKey::Addresses,
            (_, datatype::VERDICT) => AnonymousKey::Chains,
            _ => AnonymousKey::Destinations,
        };
        rule.rule.sets.push(AnonymousSet { key, elements: Vec::new() });
        rule.anonymous_sets.push(named);
        SetRef::Anonymous(rule.anonymous_sets.len() - 1)
    }
}

fn value(data: &IterableDataAttrs<'_>) -> Decoded<Bytes> {
    data.get_value().map(Into::into)
}

fn decode_verdict(verdict: &IterableVerdictAttrs<'_>) -> Decoded<RawVerdict> {
    let chain = || verdict.get_chain().map(name);
    Ok(match verdict.get_code()?.cast_signed() {
        ACCEPT => RawVerdict::Accept,
        DROP => RawVerdict::Drop,
        JUMP => RawVerdict::Jump(chain()?),
        GOTO => RawVerdict::Goto(chain()?),
        code => RawVerdict::Other(code),
    })
}
