//! Encodes and decodes the types and elements of the sets that all Services use in the shared rule layout.

use service_api::address::Family;

use super::elements::{RawElement, endpoint_bytes, endpoint_of, key_of, raw_key};
use crate::{
    endpoint::ServiceKey,
    nft::{
        model::{Container, Key},
        shared::{Entry, Field, SharedSet},
    },
};

pub(super) fn raw_entry(frontend: Key, entry: &Entry) -> RawElement {
    let mut raw = RawElement { key: raw_key(frontend), ..RawElement::default() };
    match entry {
        Entry::Slot { slot, endpoint, .. } => {
            raw.key.extend(slot.to_ne_bytes());
            raw.data = Some(endpoint_bytes(*endpoint));
        }
        Entry::Size { slots, .. } => raw.key.extend(slots.to_ne_bytes()),
        Entry::Frontend { service, .. } => raw.comment = Some(service.as_str().into()),
    }
    raw
}

/// The inverse of [`raw_entry`].
pub(super) fn entry_of(set: SharedSet, raw: &RawElement, family: Family) -> Option<(Key, Entry)> {
    let numbered = || raw.key.split_last_chunk().map(|(key, number)| (key, u32::from_ne_bytes(*number)));
    let (key, entry) = match set {
        SharedSet::Frontends(_, policy) => {
            let (namespace, name) =
                raw.comment.as_deref().and_then(|text| text.split_once('/')).unwrap_or_default();
            (&raw.key[..], Entry::Frontend { policy, service: ServiceKey::new(namespace, name) })
        }
        SharedSet::Sizes(list) => {
            numbered().map(|(key, slots)| (key, Entry::Size { local: list.local, slots }))?
        }
        SharedSet::Endpoints(list) => {
            let endpoint = endpoint_of(raw.data.as_ref()?)?;
            numbered().map(|(key, slot)| (key, Entry::Slot { local: list.local, slot, endpoint }))?
        }
    };
    let keyed_like = if set.key().contains(&Field::Destination) {
        Container::ServiceIps
    } else {
        Container::ServiceNodePorts
    };
    Some((key_of(keyed_like, key, family)?, entry))
}

/// The user data in which `nft` stores a `typeof` declaration. Without this data, `nft` cannot list a key that contains a number.
///
/// The numbers are those that nft 1.0.6 writes. A kernel test compares the listings.
pub(super) fn typeof_user_data(kind: u8, fields: &[Field], family: Family) -> Vec<u8> {
    const PAYLOAD: u32 = 7;
    const META: u32 = 9;
    const CONCAT: u32 = 13;
    const NUMGEN: u32 = 23;
    let expression =
        |kind: u32, body: &[u8]| [user_data_entry(0, &kind.to_ne_bytes()), user_data_entry(1, body)].concat();
    let parts = (0..).zip(fields).flat_map(|(index, field)| {
        let (kind, arguments): (u32, &[u32]) = match (field, family) {
            // The arguments are the numbers that `nft` uses for the header and for the field.
            (Field::Source, Family::V4) => (PAYLOAD, &[12, 11]),
            (Field::Destination, Family::V4) => (PAYLOAD, &[12, 12]),
            (Field::Source, Family::V6) => (PAYLOAD, &[13, 8]),
            (Field::Destination, Family::V6) => (PAYLOAD, &[13, 9]),
            (Field::Port, _) => (PAYLOAD, &[11, 2]),
            (Field::Protocol, _) => (META, &[16]),
            // The arguments are the mode (random), the modulus and the offset.
            (Field::Number, _) => (NUMGEN, &[1, 1, 0]),
        };
        let body: Vec<u8> = (0..)
            .zip(arguments)
            .flat_map(|(index, value)| user_data_entry(index, &value.to_ne_bytes()))
            .collect();
        user_data_entry(index, &expression(kind, &body))
    });
    user_data_entry(kind, &expression(CONCAT, &parts.collect::<Vec<u8>>()))
}

fn user_data_entry(kind: u8, value: &[u8]) -> Vec<u8> {
    [&[kind, u8::try_from(value.len()).unwrap_or(u8::MAX)], value].concat()
}
