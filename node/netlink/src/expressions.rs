//! The instructions of an nftables rule, which the kernel calls expressions. The numbers come from `linux/netfilter/nf_tables.h`.

use std::sync::Arc;

use crate::attributes::{Attributes as _, Bytes};

/// The verdict register (`enum nft_registers`).
pub const VERDICT: u32 = 0;
/// The first register for data.
pub const REG1: u32 = 1;

// The attributes of an expression, and of the data in an expression or an element.
const LIST_ELEM: u16 = 1;
pub const EXPR_NAME: u16 = 1;
pub const EXPR_DATA: u16 = 2;
pub const DATA_VALUE: u16 = 1;
pub const DATA_VERDICT: u16 = 2;
pub const VERDICT_CODE: u16 = 1;
pub const VERDICT_CHAIN: u16 = 2;

// The codes of verdicts.
pub const DROP: i32 = 0;
pub const ACCEPT: i32 = 1;
pub const JUMP: i32 = -3;
pub const GOTO: i32 = -4;

// The types of `numgen`.
pub const INCREMENTAL: u32 = 0;
pub const RANDOM: u32 = 1;
/// The operation of `byteorder`.
pub const HOST_TO_NETWORK: u32 = 1;
/// The operation of `dynset`.
pub const UPDATE: u32 = 1;
/// The type of `nat`.
pub const DESTINATION_NAT: u32 = 1;
/// The flag of `masq`.
pub const FULLY_RANDOM: u32 = 0x10;
/// The type of a named counter.
pub const COUNTER_OBJECT: u32 = 1;
// The results of `fib`.
const FIB_OUTPUT_INTERFACE: u32 = 1;
pub const FIB_ADDRESS_TYPE: u32 = 3;
// The types of `reject`.
pub const REJECT_WITH_ICMP: u32 = 0;
const REJECT_WITH_RESET: u32 = 1;

/// Which header a packet's bytes are read from (`enum nft_payload_bases`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Header {
    /// Ethernet.
    Link = 0,
    /// IP.
    Network = 1,
    /// TCP, UDP, SCTP, ICMP.
    Transport = 2,
}

/// How `cmp` compares a register with a constant, byte by byte (`enum nft_cmp_ops`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operator {
    Equal = 0,
    Different = 1,
    AtMost = 3,
    AtLeast = 5,
}

/// Keys of `meta` (`enum nft_meta_keys`).
pub mod meta {
    /// The packet's mark.
    pub const MARK: u32 = 3;
    /// The index of the input interface.
    pub const IIF: u32 = 4;
    /// The name of the input interface.
    pub const IIFNAME: u32 = 6;
    /// The name of the output interface.
    pub const OIFNAME: u32 = 7;
    /// The packet's IP family.
    pub const NFPROTO: u32 = 15;
    /// The packet's transport protocol.
    pub const L4PROTO: u32 = 16;
}

/// Keys of `ct`, and the bits that rules test in their values (`enum nft_ct_keys`, `enum ip_conntrack_status`).
pub mod ct {
    // The state of the connection, and its bits.
    pub const STATE: u32 = 0;
    pub const INVALID: u32 = 1;
    pub const ESTABLISHED: u32 = 2;
    pub const NEW: u32 = 8;
    pub const UNTRACKED: u32 = 64;
    // The status of the connection, and its bits.
    pub const STATUS: u32 = 2;
    pub const CONFIRMED: u32 = 8;
    pub const DNAT: u32 = 32;
    /// The milliseconds until the connection's entry expires.
    pub const EXPIRATION: u32 = 5;
    pub const DESTINATION_IPV4: u32 = 20;
    pub const DESTINATION_IPV6: u32 = 22;
}

/// The verdict of an instruction or a map element.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum RawVerdict {
    Accept,
    Drop,
    /// Jumps to a chain, and returns afterwards.
    Jump(Arc<str>),
    /// Continues in a chain without returning.
    Goto(Arc<str>),
    /// A verdict that this program never writes, such as `return`, with its code.
    Other(i32),
}

impl RawVerdict {
    /// Writes the verdict into the data of an instruction or an element.
    pub fn push_to<'a>(&self, data: &'a mut Vec<u8>) -> &'a mut Vec<u8> {
        let (code, chain) = match self {
            Self::Accept => (ACCEPT, None),
            Self::Drop => (DROP, None),
            Self::Jump(chain) => (JUMP, Some(chain)),
            Self::Goto(chain) => (GOTO, Some(chain)),
            Self::Other(code) => (*code, None),
        };
        data.nested(DATA_VERDICT, |verdict| {
            verdict.number(VERDICT_CODE, code.cast_unsigned());
            if let Some(chain) = chain { verdict.text(VERDICT_CHAIN, chain) } else { verdict }
        })
    }
}

/// The set in which an instruction looks up a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SetRef {
    /// A named set of the table.
    Named(Arc<str>),
    /// One of the rule's anonymous sets, by its index.
    Anonymous(usize),
}

/// A set that belongs to one rule, and was created in the same transaction.
#[derive(Debug, Clone)]
pub struct AnonymousSetRef {
    /// The set's ID within the transaction.
    pub id: u32,
    pub name: String,
}

/// An instruction. `from`, `to` and `reg` are registers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Expr {
    /// Loads bytes of a header.
    Payload { header: Header, offset: u32, len: u32, to: u32 },
    /// Overwrites bytes of a header, without updating any checksum.
    PayloadSet { header: Header, offset: u32, len: u32, from: u32 },
    /// Loads a metadata field of the packet.
    Meta { key: u32, to: u32 },
    /// Sets a metadata field of the packet.
    MetaSet { key: u32, from: u32 },
    /// Compares a register with a constant.
    Cmp { from: u32, operator: Operator, with: Bytes },
    /// Masks and flips bits, in place.
    Bitwise { reg: u32, mask: Bytes, xor: Bytes },
    /// Loads a conntrack field of the connection.
    Ct { key: u32, to: u32 },
    /// Loads a field that the connection had before any translation.
    CtOriginal { key: u32, to: u32 },
    /// Loads the type of an address from the routing table. `flags` is 1 for the source and 2 for the destination (`NFTA_FIB_F_*`).
    Fib { flags: u32, to: u32 },
    /// Loads the index of the interface that has a route to the packet's source, or zero.
    RouteToSource { to: u32 },
    /// Loads the next hop of the packet's route.
    NextHop { is_ipv4: bool, to: u32 },
    /// Loads `offset` plus a random number below `modulus`.
    Numgen { modulus: u32, offset: u32, to: u32 },
    /// Loads the next value of a counter that wraps at `modulus`.
    Counter { modulus: u32, to: u32 },
    /// Loads a hash of `len` bytes, scaled to the range `0..modulus`.
    Hash { from: u32, len: u32, seed: u32, modulus: u32, to: u32 },
    /// Converts a number of four bytes to network byte order, in place.
    ToNetworkOrder { reg: u32 },
    /// Looks up a key in a set. For a map, `to` is the register that receives the value.
    Lookup { from: u32, set: SetRef, to: Option<u32>, absent: bool },
    /// Loads a value.
    Immediate { to: u32, value: Bytes },
    /// Issues a verdict.
    Verdict(RawVerdict),
    /// Rewrites the destination.
    Nat { family: u32, address: u32, port: u32 },
    /// Rewrites the source, with a random port.
    Masquerade,
    /// Rewrites the destination to an address of this machine.
    Redirect,
    /// Rejects the packet with an ICMP error.
    Reject { code: u8 },
    /// Rejects the packet with a TCP reset.
    Reset,
    /// Sends a copy of the packet to the next hop and through the interface that two registers hold.
    Duplicate { address: u32, interface: u32 },
    /// Adds a value to a set, or refreshes its timeout.
    Update { set: Arc<str>, from: u32 },
    /// Counts the packet in the rule's own counter.
    Count,
    /// Counts the packet in a named counter.
    CountIn(&'static str),
    /// Runs a match of iptables. `info` is its C structure, padded to a multiple of eight bytes.
    Match { name: &'static str, revision: u32, info: Vec<u8> },
    /// An instruction that this program never writes, with its name.
    Unknown(String),
}

impl Expr {
    /// Appends the instruction to a rule's list.
    pub(crate) fn push_to<'a>(
        &self,
        list: &'a mut Vec<u8>,
        anonymous_sets: &[AnonymousSetRef],
    ) -> &'a mut Vec<u8> {
        list.nested(LIST_ELEM, |expr| {
            expr.text(EXPR_NAME, self.name()).nested(EXPR_DATA, |data| self.push_data(data, anonymous_sets))
        })
    }

    fn name(&self) -> &str {
        match self {
            Self::Payload { .. } | Self::PayloadSet { .. } => "payload",
            Self::Meta { .. } | Self::MetaSet { .. } => "meta",
            Self::Cmp { .. } => "cmp",
            Self::Bitwise { .. } => "bitwise",
            Self::Ct { .. } | Self::CtOriginal { .. } => "ct",
            Self::Fib { .. } | Self::RouteToSource { .. } => "fib",
            Self::NextHop { .. } => "rt",
            Self::Numgen { .. } | Self::Counter { .. } => "numgen",
            Self::Hash { .. } => "hash",
            Self::ToNetworkOrder { .. } => "byteorder",
            Self::Lookup { .. } => "lookup",
            Self::Immediate { .. } | Self::Verdict(_) => "immediate",
            Self::Nat { .. } => "nat",
            Self::Masquerade => "masq",
            Self::Redirect => "redir",
            Self::Reject { .. } | Self::Reset => "reject",
            Self::Duplicate { .. } => "dup",
            Self::Update { .. } => "dynset",
            Self::Count => "counter",
            Self::CountIn(_) => "objref",
            Self::Match { .. } => "match",
            Self::Unknown(name) => name,
        }
    }

    /// Writes the instruction's operands. Their numbers are those of the kernel's `enum nft_NAME_attributes`.
    fn push_data<'a>(&self, data: &'a mut Vec<u8>, anonymous_sets: &[AnonymousSetRef]) -> &'a mut Vec<u8> {
        match *self {
            Self::Payload { header, offset, len, to } => data.numbers(1, &[to, header as u32, offset, len]),
            Self::PayloadSet { header, offset, len, from } => {
                data.numbers(2, &[header as u32, offset, len, from])
            }
            Self::Meta { key, to } | Self::Ct { key, to } => data.numbers(1, &[to, key]),
            Self::MetaSet { key, from } => data.numbers(2, &[key, from]),
            Self::Cmp { from, operator, ref with } => {
                push_value(data.numbers(1, &[from, operator as u32]), 3, with)
            }
            Self::Bitwise { reg, ref mask, ref xor } => {
                data.numbers(1, &[reg, reg, u32::try_from(mask.len()).unwrap_or(0)]);
                push_value(push_value(data, 4, mask), 5, xor)
            }
            Self::CtOriginal { key, to } => data.numbers(1, &[to, key]).bytes(3, &[0]),
            Self::Fib { flags, to } => data.numbers(1, &[to, FIB_ADDRESS_TYPE, flags]),
            Self::RouteToSource { to } => data.numbers(1, &[to, FIB_OUTPUT_INTERFACE, 1]),
            Self::NextHop { is_ipv4, to } => data.numbers(1, &[to, if is_ipv4 { 1 } else { 2 }]),
            Self::Numgen { modulus, offset, to } => data.numbers(1, &[to, modulus, RANDOM, offset]),
            Self::Counter { modulus, to } => data.numbers(1, &[to, modulus, INCREMENTAL]),
            Self::Hash { from, len, seed, modulus, to } => data.numbers(1, &[from, to, len, modulus, seed]),
            Self::ToNetworkOrder { reg } => data.numbers(1, &[reg, reg, HOST_TO_NETWORK, 4, 4]),
            Self::Lookup { from, ref set, to, absent } => {
                match set {
                    SetRef::Named(name) => _ = data.text(1, name),
                    SetRef::Anonymous(index) => {
                        if let Some(created) = anonymous_sets.get(*index) {
                            data.text(1, &created.name).number(4, created.id);
                        }
                    }
                }
                data.number(2, from).numbers(3, to.as_slice()).number(5, absent.into())
            }
            Self::Immediate { to, ref value } => push_value(data.number(1, to), 2, value),
            Self::Verdict(ref verdict) => data.number(1, VERDICT).nested(2, |data| verdict.push_to(data)),
            Self::Nat { family, address, port } => {
                data.numbers(1, &[DESTINATION_NAT, family, address]).number(5, port)
            }
            Self::Masquerade => data.number(1, FULLY_RANDOM),
            Self::Reject { code } => data.number(1, REJECT_WITH_ICMP).bytes(2, &[code]),
            Self::Reset => data.number(1, REJECT_WITH_RESET),
            Self::Duplicate { address, interface } => data.numbers(1, &[address, interface]),
            Self::Update { ref set, from } => data.text(1, set).numbers(3, &[UPDATE, from]),
            Self::CountIn(counter) => data.number(1, COUNTER_OBJECT).text(2, counter),
            Self::Match { name, revision, ref info } => data.text(1, name).number(2, revision).bytes(3, info),
            Self::Redirect | Self::Count | Self::Unknown(_) => data,
        }
    }
}

fn push_value<'a>(data: &'a mut Vec<u8>, kind: u16, value: &[u8]) -> &'a mut Vec<u8> {
    data.nested(kind, |data| data.bytes(DATA_VALUE, value))
}
