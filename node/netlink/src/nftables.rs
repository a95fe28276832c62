//! The requests and transactions of nftables. The numbers come from `linux/netfilter/nf_tables.h`.

use netlink_bindings::nftables::{PushChainAttrs, PushRuleAttrs};
use service_api::address::Family;

use crate::{
    attributes::{Attributes as _, number},
    expressions::{AnonymousSetRef, Expr},
    message::{ACK, APPEND, CREATE, append, family_number, message, netfilter_attributes, netfilter_header},
    socket::{Socket, SocketError},
};

const SUBSYSTEM: u8 = 10;
const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;
/// The attribute with the table's name, in every message about a table or an object in it.
pub const TABLE_NAME: u16 = 1;
pub const RULE_CHAIN: u16 = 2;
pub const RULE_EXPRESSIONS: u16 = 4;
const GENERATION_ID: u16 = 1;

/// The places in the kernel's packet path to which a chain can be attached (`enum nf_inet_hooks`).
pub mod hook {
    pub const PREROUTING: u32 = 0;
    pub const INPUT: u32 = 1;
    pub const FORWARD: u32 = 2;
    pub const POSTROUTING: u32 = 4;
}

/// The kinds of messages (`enum nf_tables_msg_types`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    NewTable = 0,
    GetTable = 1,
    DeleteTable = 2,
    NewChain = 3,
    GetChain = 4,
    DeleteChain = 5,
    NewRule = 6,
    GetRule = 7,
    DeleteRule = 8,
    NewSet = 9,
    GetSet = 10,
    DeleteSet = 11,
    NewElement = 12,
    GetElement = 13,
    DeleteElement = 14,
    NewGeneration = 15,
    GetGeneration = 16,
    NewObject = 18,
    GetObject = 19,
}

impl Kind {
    /// The type in a message's header.
    pub const fn number(self) -> u16 {
        u16::from_be_bytes([SUBSYSTEM, self as u8])
    }

    /// Builds a request of this kind about a table. `body` writes the attributes that follow the table's name.
    pub fn request(self, flags: u16, family: u8, table: &str, body: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
        message(self.number(), flags, &netfilter_header(family), |buffer| {
            body(buffer.text(TABLE_NAME, table));
        })
    }
}

/// Reads the generation, a number that every transaction on any table increments.
pub fn generation(socket: &mut Socket) -> Result<u32, SocketError> {
    let request = message(Kind::GetGeneration.number(), ACK, &netfilter_header(0), |_| {});
    Ok(socket.collect(&request, generation_of)?.pop().unwrap_or(0))
}

/// The number in a generation message.
pub fn generation_of(body: &[u8]) -> Option<u32> {
    number(netfilter_attributes(body), GENERATION_ID)
}

/// Writes the attributes of a new rule. `anonymous_sets` are the sets that the transaction has created for the rule.
pub fn push_rule(body: &mut Vec<u8>, chain: &str, exprs: &[Expr], anonymous_sets: &[AnonymousSetRef]) {
    body.text(RULE_CHAIN, chain).nested(RULE_EXPRESSIONS, |list| {
        exprs.iter().fold(list, |list, expr| expr.push_to(list, anonymous_sets))
    });
}

/// A transaction on one table, which the kernel applies atomically. Its messages are numbered from 0.
#[derive(Debug)]
pub struct Batch<'a> {
    buffer: Vec<u8>,
    family: Family,
    table: &'a str,
    message_count: u32,
    set_count: u32,
}

impl<'a> Batch<'a> {
    pub fn begin(family: Family, table: &'a str) -> Self {
        let mut batch =
            Self { buffer: Vec::with_capacity(4096), family, table, message_count: 0, set_count: 0 };
        batch.add_marker(BATCH_BEGIN);
        batch
    }

    fn add_marker(&mut self, kind: u16) {
        append(&mut self.buffer, kind, 0, self.message_count, &[0, 0, 0, SUBSYSTEM], |_| {});
        self.message_count += 1;
    }

    pub fn message_count(&self) -> usize {
        self.message_count as usize
    }

    /// Allocates an ID for a new set. The kernel requires one even for a set that has a name.
    pub fn set_id(&mut self) -> u32 {
        self.set_count += 1;
        self.set_count
    }

    /// Adds a message. `body` writes the attributes that follow the table's name.
    pub fn add(&mut self, kind: Kind, flags: u16, body: impl FnOnce(&mut Vec<u8>)) {
        let header = netfilter_header(family_number(self.family));
        append(&mut self.buffer, kind.number(), flags, self.message_count, &header, |buffer| {
            body(buffer.text(TABLE_NAME, self.table));
        });
        self.message_count += 1;
    }

    /// Adds a chain that other chains can jump to, unless it exists.
    pub fn add_chain(&mut self, name: &str) {
        self.add(Kind::NewChain, CREATE, |body| {
            drop(PushChainAttrs::new(body).push_name_bytes(name.as_bytes()));
        });
    }

    /// Adds a filter chain that is attached to a [`hook`]. If the chain exists, it keeps its policy.
    pub fn add_filter_chain(&mut self, name: &str, hook: u32, priority: i32) {
        self.add(Kind::NewChain, CREATE, |body| {
            let chain = PushChainAttrs::new(body).push_name_bytes(name.as_bytes()).push_type_bytes(b"filter");
            chain.nested_hook().push_num(hook).push_priority(priority).end_nested();
        });
    }

    pub fn delete_chain(&mut self, name: &str) {
        self.add(Kind::DeleteChain, 0, |body| {
            drop(PushChainAttrs::new(body).push_name_bytes(name.as_bytes()));
        });
    }

    /// Adds a rule at the end of a chain.
    pub fn add_rule(&mut self, chain: &str, exprs: &[Expr]) {
        self.add(Kind::NewRule, CREATE | APPEND, |body| push_rule(body, chain, exprs, &[]));
    }

    /// Deletes the rule with `handle`, or all rules of the chain if `handle` is `None`.
    pub fn delete_rules(&mut self, chain: &str, handle: Option<u64>) {
        self.add(Kind::DeleteRule, 0, |body| {
            let rule = PushRuleAttrs::new(body).push_chain_bytes(chain.as_bytes());
            if let Some(handle) = handle {
                rule.push_handle(handle);
            }
        });
    }

    /// Returns the messages, followed by the one that commits them.
    pub fn end(mut self) -> Vec<u8> {
        self.add_marker(BATCH_END);
        self.buffer
    }

    /// Returns the messages without the one that commits them. The kernel checks such a transaction and then discards it.
    pub fn into_trial(self) -> Vec<u8> {
        self.buffer
    }
}
