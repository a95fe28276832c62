//! Encodes the steps of a transaction as netlink messages.

use netlink_bindings::{
    nftables::{
        PushChainAttrs, PushRuleAttrs, PushSetAttrs, PushSetelemAttrs, PushSetelemListAttrs, PushTableAttrs,
    },
    traits::Pusher,
};
use service_api::address::Family;
use service_netlink::{
    attributes::Attributes as _,
    expressions::{ACCEPT, AnonymousSetRef},
    message::{APPEND, CREATE, EXCLUSIVE},
    nftables::{Batch, Kind, push_rule},
};

use super::super::{
    model::{AffinitySet, Base, BaseKind, Chain, Container, KeyShape},
    op::Op,
    shared::{CLIENT_KEY, Field, MAX_CLIENTS, SharedSet},
};
use super::digest::digest;
use super::elements::{RawElement, raw_element};
use super::expr::{AnonymousKey, AnonymousSet, LoweredRule, lower, lower_terms};
use super::set_names::AnonymousSetNames;
use super::shared::{raw_entry, typeof_user_data};
use crate::names::TABLE_COMMENT;

/// An element list ends once it has this many bytes. The list is one attribute, so it must stay below 64 KiB. That leaves room for the last
/// element, which takes less than 1 KiB.
const LIST_BYTES: usize = 60 << 10;

/// The numbers that the `nft` tool uses for data types (its `enum datatypes`). Each type takes `BITS` bits in a concatenated type.
pub(super) mod datatype {
    pub(super) const INTEGER: u32 = 4;
    pub(super) const IPV4: u32 = 7;
    pub(super) const IPV6: u32 = 8;
    pub(super) const PROTOCOL: u32 = 12;
    pub(super) const SERVICE: u32 = 13;
    pub(super) const MARK: u32 = 19;
    pub(crate) const VERDICT: u32 = 0xffff_ff00;
    pub(super) const BITS: u32 = 6;

    /// Converts a key type to the form in which the proxy declares it. In a set that `nft` restored, the last field of the key has the type
    /// integer instead of mark.
    pub(crate) const fn canonical(kind: u32) -> u32 {
        if kind % (1 << BITS) == INTEGER { kind - INTEGER + MARK } else { kind }
    }
}

/// Flags of sets (`enum nft_set_flags`).
mod set_flag {
    pub(super) const ANONYMOUS: u32 = 1;
    pub(super) const CONSTANT: u32 = 2;
    pub(super) const INTERVAL: u32 = 4;
    pub(super) const MAP: u32 = 8;
    pub(super) const TIMEOUT: u32 = 16;
    pub(super) const EVAL: u32 = 32;
}

/// The kinds of user data that the `nft` tool stores with objects, so that it can list them as they were written.
pub(super) mod user_data_kind {
    pub(super) const COMMENT: u8 = 0;
    /// The proxy's own kind, for the digest of a rule. The `nft` tool skips kinds that it does not know.
    pub(crate) const DIGEST: u8 = 0x6b;
    pub(super) const KEY_BYTE_ORDER: u8 = 0;
    pub(super) const DATA_BYTE_ORDER: u8 = 1;
    pub(super) const KEY_TYPEOF: u8 = 3;
    pub(super) const DATA_TYPEOF: u8 = 4;
    pub(super) const SET_COMMENT: u8 = 7;
    pub(super) const HOST: u32 = 1;
    pub(super) const NETWORK: u32 = 2;
}

const ELEMENT_DATA: u16 = 2;
const INTERVAL_END: u32 = 1;

/// Returns the messages of the steps, and for each message the index of its step.
pub(crate) fn encode(
    steps: &[Op],
    family: Family,
    table: &str,
    names: &mut AnonymousSetNames,
) -> (Vec<u8>, Vec<usize>) {
    let mut batch = Batch::begin(family, table);
    let step_of_message = add_steps(&mut batch, steps, family, names);
    (batch.end(), step_of_message)
}

/// Returns the messages of the steps as a transaction that the kernel checks and then discards.
pub(crate) fn encode_trial(steps: &[Op], family: Family, table: &str) -> Vec<u8> {
    let mut batch = Batch::begin(family, table);
    add_steps(&mut batch, steps, family, &mut AnonymousSetNames::avoiding(&std::iter::empty()));
    batch.into_trial()
}

/// Returns for each message of the batch the index of its step.
fn add_steps(
    batch: &mut Batch<'_>,
    steps: &[Op],
    family: Family,
    names: &mut AnonymousSetNames,
) -> Vec<usize> {
    let mut step_of_message = Vec::new();
    let mut encoded_steps = 0;
    for run in
        steps.chunk_by(|a, b| element_target(a).is_some_and(|target| Some(target) == element_target(b)))
    {
        match element_target(&run[0]) {
            Some((kind, set)) => {
                add_element_lists(batch, kind, TargetSet::Named(set), run.iter().filter_map(element_of));
            }
            None => add_op(batch, &run[0], family, names),
        }
        step_of_message.resize(batch.message_count(), encoded_steps);
        encoded_steps += run.len();
    }
    step_of_message
}

/// The message kind and the set of a step that adds or deletes an element.
fn element_target(step: &Op) -> Option<(Kind, &'static str)> {
    Some(match step {
        Op::AddElement(element) => (Kind::NewElement, element.container.name()),
        Op::DeleteElement(element) => (Kind::DeleteElement, element.container.name()),
        Op::AddEntry(frontend, entry) => (Kind::NewElement, entry.set(*frontend).name()),
        Op::DeleteEntry(frontend, entry) => (Kind::DeleteElement, entry.set(*frontend).name()),
        _ => return None,
    })
}

fn element_of(step: &Op) -> Option<RawElement> {
    let key_only = |raw: RawElement| RawElement { key: raw.key, ..RawElement::default() };
    Some(match step {
        Op::AddElement(element) => raw_element(element),
        Op::DeleteElement(element) => key_only(raw_element(element)),
        Op::AddEntry(frontend, entry) => raw_entry(*frontend, entry),
        Op::DeleteEntry(frontend, entry) => key_only(raw_entry(*frontend, entry)),
        _ => return None,
    })
}

fn add_op(batch: &mut Batch<'_>, op: &Op, family: Family, names: &mut AnonymousSetNames) {
    match op {
        Op::AddTable => batch.add(Kind::NewTable, CREATE, |buffer| {
            PushTableAttrs::new(buffer)
                .push_flags(0)
                .push_userdata(&text_user_data(user_data_kind::COMMENT, TABLE_COMMENT));
        }),
        Op::DeleteTable => batch.add(Kind::DeleteTable, 0, |_| {}),
        Op::AddContainer(container) => add_container(batch, *container, family),
        Op::AddAffinitySet(set) => add_affinity(batch, set, family),
        Op::DeleteSet(name) => batch.add(Kind::DeleteSet, 0, |buffer| {
            PushSetAttrs::new(buffer).push_name_bytes(name.as_bytes());
        }),
        Op::AddChain(chain) => add_chain(batch, chain),
        Op::FlushChain(name) => batch.delete_rules(name, None),
        Op::DeleteChain(name) => batch.delete_chain(name),
        Op::AddRule { chain, rule, scheduler } => {
            add_rule(batch, chain, &lower(rule, family, *scheduler), family, names);
        }
        Op::AddSharedSet(set) => add_shared_set(batch, *set, family),
        Op::AddSharedRule { chain, terms } => {
            add_rule(batch, chain, &lower_terms(terms, family), family, names);
        }
        // Consecutive elements share a message, so the caller encodes them.
        Op::AddElement(_) | Op::DeleteElement(_) | Op::AddEntry(..) | Op::DeleteEntry(..) => {}
    }
}

/// Encodes a user data entry with a NUL-terminated text, as the `nft` tool expects it.
fn text_user_data(kind: u8, text: &str) -> Vec<u8> {
    let text = &text.as_bytes()[..text.len().min(usize::from(u8::MAX) - 1)];
    let length = u8::try_from(text.len() + 1).unwrap_or(u8::MAX);
    let mut bytes = vec![kind, length];
    bytes.extend_from_slice(text);
    bytes.push(0);
    bytes
}

fn byte_order_user_data(kind: u8, order: u32) -> Vec<u8> {
    let mut bytes = vec![kind, 4];
    bytes.extend_from_slice(&order.to_ne_bytes());
    bytes
}

/// The type of a container's keys, as the `nft` tool numbers it.
pub(crate) fn container_key_type(container: Container, family: Family) -> u32 {
    key_type(container.shape(), family).0
}

fn key_type(shape: KeyShape, family: Family) -> (u32, u32) {
    use Field::{Destination, Port, Protocol, Source};
    let fields: &[Field] = match shape {
        KeyShape::Address => &[Destination],
        KeyShape::AddressAndPort => &[Destination, Protocol, Port],
        KeyShape::Port => &[Protocol, Port],
        KeyShape::Connection => &[Source, Destination, Protocol, Port],
    };
    fields_type(fields, family)
}

/// The type of a concatenation, as the `nft` tool numbers it, and its length in bytes.
pub(crate) fn fields_type(fields: &[Field], family: Family) -> (u32, u32) {
    fields.iter().fold((0, 0), |(kinds, total), field| {
        let (kind, length) = match (field, family) {
            (Field::Source | Field::Destination, Family::V4) => (datatype::IPV4, 4),
            (Field::Source | Field::Destination, Family::V6) => (datatype::IPV6, 16),
            (Field::Protocol, _) => (datatype::PROTOCOL, 4),
            (Field::Port, _) => (datatype::SERVICE, 4),
            // nft 0.9.8 aborts on an integer in a concatenation. Newer versions take the type from the `typeof` user data instead.
            (Field::Number, _) => (datatype::MARK, 4),
        };
        (kinds << datatype::BITS | kind, total + length)
    })
}

fn add_shared_set(batch: &mut Batch<'_>, set: SharedSet, family: Family) {
    let (kind, length) = fields_type(set.key(), family);
    let id = batch.set_id();
    batch.add(Kind::NewSet, CREATE, |buffer| {
        let mut attrs = PushSetAttrs::new(buffer)
            .push_name_bytes(set.name().as_bytes())
            .push_key_type(kind)
            .push_key_len(length)
            .push_id(id.to_be());
        let mut user_data = typeof_user_data(user_data_kind::KEY_TYPEOF, set.key(), family);
        if let Some(value) = set.value() {
            let (kind, length) = fields_type(value, family);
            attrs = attrs.push_flags(set_flag::MAP).push_data_type(kind).push_data_len(length);
            user_data.extend(typeof_user_data(user_data_kind::DATA_TYPEOF, value, family));
        }
        attrs.push_userdata(&user_data);
    });
}

fn add_container(batch: &mut Batch<'_>, container: Container, family: Family) {
    let (kind, length) = key_type(container.shape(), family);
    let id = batch.set_id();
    batch.add(Kind::NewSet, CREATE, |buffer| {
        let mut set = PushSetAttrs::new(buffer)
            .push_name_bytes(container.name().as_bytes())
            .push_flags(if container.is_map() { set_flag::MAP } else { 0 })
            .push_key_type(kind)
            .push_key_len(length);
        if container.is_map() {
            set = set.push_data_type(datatype::VERDICT).push_data_len(0);
        }
        let mut user_data = byte_order_user_data(user_data_kind::KEY_BYTE_ORDER, user_data_kind::NETWORK);
        user_data.extend(text_user_data(user_data_kind::SET_COMMENT, container.comment()));
        set.push_id(id.to_be()).push_userdata(&user_data);
    });
}

fn add_affinity(batch: &mut Batch<'_>, set: &AffinitySet, family: Family) {
    let (kind, length) = fields_type(if set.has_ids { CLIENT_KEY } else { &[Field::Source] }, family);
    let id = batch.set_id();
    batch.add(Kind::NewSet, CREATE, |buffer| {
        let attrs = PushSetAttrs::new(buffer)
            .push_name_bytes(set.name.as_bytes())
            .push_flags(set_flag::TIMEOUT | set_flag::EVAL)
            .push_key_type(kind)
            .push_key_len(length)
            .push_id(id.to_be())
            .push_timeout((u64::from(set.timeout) * 1000).to_be());
        if set.has_ids {
            let user_data = typeof_user_data(user_data_kind::KEY_TYPEOF, CLIENT_KEY, family);
            attrs.nested_desc().push_size(MAX_CLIENTS).end_nested().push_userdata(&user_data);
        } else {
            attrs.push_userdata(&byte_order_user_data(
                user_data_kind::KEY_BYTE_ORDER,
                user_data_kind::NETWORK,
            ));
        }
    });
}

fn add_chain(batch: &mut Batch<'_>, chain: &Chain) {
    batch.add(Kind::NewChain, CREATE, |buffer| {
        let mut attrs = PushChainAttrs::new(buffer).push_name_bytes(chain.name.as_bytes());
        if let Some(Base { kind, hook, priority }) = chain.base {
            attrs = attrs.nested_hook().push_num(hook as u32).push_priority(priority).end_nested();
            let kind = match kind {
                BaseKind::Filter => "filter",
                BaseKind::Nat => "nat",
            };
            attrs = attrs.push_policy(ACCEPT.cast_unsigned()).push_type_bytes(kind.as_bytes());
        }
        if let Some(comment) = chain.comment {
            attrs.push_userdata(&text_user_data(user_data_kind::COMMENT, comment));
        }
    });
}

fn add_rule(
    batch: &mut Batch<'_>,
    chain: &str,
    rule: &LoweredRule,
    family: Family,
    names: &mut AnonymousSetNames,
) {
    let sets: Vec<_> =
        rule.sets.iter().map(|set| add_anonymous_set(batch, set, names.next(), family)).collect();
    let mut user_data =
        rule.comment.as_deref().map_or_default(|text| text_user_data(user_data_kind::COMMENT, text));
    if let Some(digest) = digest(rule) {
        user_data.extend([user_data_kind::DIGEST, u8::try_from(digest.len()).unwrap_or(0)]);
        user_data.extend_from_slice(&digest);
    }
    batch.add(Kind::NewRule, CREATE | APPEND, |buffer| {
        push_rule(buffer, chain, &rule.exprs, &sets);
        if !user_data.is_empty() {
            PushRuleAttrs::new(buffer).push_userdata(&user_data);
        }
    });
}

fn add_anonymous_set(
    batch: &mut Batch<'_>,
    set: &AnonymousSet,
    name: String,
    family: Family,
) -> AnonymousSetRef {
    let created = AnonymousSetRef { id: batch.set_id(), name };
    let (address, length) = key_type(KeyShape::Address, family);
    let has_ranges = set.elements.last().is_some_and(|element| element.is_range_end);
    let base_flags =
        set_flag::ANONYMOUS | set_flag::CONSTANT | if has_ranges { set_flag::INTERVAL } else { 0 };
    batch.add(Kind::NewSet, CREATE | EXCLUSIVE, |buffer| {
        let attrs = PushSetAttrs::new(buffer).push_name_bytes(created.name.as_bytes());
        let index = |attrs: PushSetAttrs<_>| {
            attrs.push_flags(base_flags | set_flag::MAP).push_key_type(datatype::INTEGER).push_key_len(4)
        };
        let (attrs, order) = match set.key {
            AnonymousKey::Addresses => {
                let attrs = attrs.push_flags(base_flags | set_flag::INTERVAL);
                (attrs.push_key_type(address).push_key_len(length), user_data_kind::NETWORK)
            }
            AnonymousKey::Chains => {
                (index(attrs).push_data_type(datatype::VERDICT).push_data_len(0), user_data_kind::HOST)
            }
            AnonymousKey::Destinations => {
                let kind = address << datatype::BITS | datatype::SERVICE;
                (index(attrs).push_data_type(kind).push_data_len(length + 4), user_data_kind::HOST)
            }
        };
        let mut user_data = byte_order_user_data(user_data_kind::KEY_BYTE_ORDER, order);
        if set.key != AnonymousKey::Addresses {
            user_data.extend(byte_order_user_data(user_data_kind::DATA_BYTE_ORDER, 0));
        }
        let size = u32::try_from(set.elements.len()).unwrap_or(u32::MAX);
        attrs
            .push_id(created.id.to_be())
            .nested_desc()
            .push_size(size)
            .end_nested()
            .push_userdata(&user_data);
    });
    add_element_lists(batch, Kind::NewElement, TargetSet::Created(created.id), set.elements.iter().cloned());
    created
}

/// Identifies the set that a list of elements belongs to.
#[derive(Clone, Copy)]
enum TargetSet<'a> {
    Named(&'a str),
    /// The ID of a set that was created in this transaction. The set's name is omitted, because the kernel would first search all sets for
    /// that name.
    Created(u32),
}

/// Adds as many messages as the elements need.
fn add_element_lists(
    batch: &mut Batch<'_>,
    kind: Kind,
    set: TargetSet<'_>,
    elements: impl Iterator<Item = RawElement>,
) {
    let flags = if kind == Kind::NewElement { CREATE } else { 0 };
    let mut elements = elements.peekable();
    while elements.peek().is_some() {
        batch.add(kind, flags, |buffer| push_element_list(buffer, set, &mut elements));
    }
}

/// Encodes elements from the iterator until the list is full.
fn push_element_list(
    buffer: &mut Vec<u8>,
    set: TargetSet<'_>,
    elements: &mut impl Iterator<Item = RawElement>,
) {
    let end_of_list = buffer.len() + LIST_BYTES;
    let attrs = PushSetelemListAttrs::new(buffer);
    let attrs = match set {
        TargetSet::Named(name) => attrs.push_set_bytes(name.as_bytes()),
        TargetSet::Created(id) => attrs.push_set_id(id.to_be()),
    };
    let mut list = attrs.nested_elements();
    while list.as_vec_mut().len() < end_of_list
        && let Some(raw) = elements.next()
    {
        list = push_element(list.nested_elem(), &raw).end_nested();
    }
}

fn push_element<P: Pusher>(mut attrs: PushSetelemAttrs<P>, raw: &RawElement) -> PushSetelemAttrs<P> {
    if raw.is_range_end {
        attrs = attrs.push_flags(&INTERVAL_END.to_be_bytes());
    }
    attrs = attrs.nested_key().push_value(&raw.key).end_nested();
    if let Some(data) = &raw.data {
        attrs = attrs.nested_data().push_value(data).end_nested();
    }
    if let Some(map_verdict) = &raw.map_verdict {
        attrs.as_vec_mut().nested(ELEMENT_DATA, |data| map_verdict.push_to(data));
    }
    if let Some(comment) = &raw.comment {
        attrs = attrs.push_userdata(&text_user_data(user_data_kind::COMMENT, comment));
    }
    attrs
}
