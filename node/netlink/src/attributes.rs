//! Writes and reads attributes, the numbered fields of a message. Each `kind` is a number from the kernel's headers.

use std::{ffi::CStr, net::IpAddr};

use netlink_bindings::{
    traits::Pusher,
    utils::{IterableChunks, align, finalize_nested_header, find_attr, push_header, push_nested_header},
};
use smallvec::SmallVec;

/// The bytes of a value. Most values are addresses.
pub type Bytes = SmallVec<u8, 16>;

/// Appends attributes to a message.
pub trait Attributes: Pusher {
    fn bytes(&mut self, kind: u16, value: &[u8]) -> &mut Self {
        let buffer = self.as_vec_mut();
        push_header(buffer, kind, u16::try_from(value.len()).unwrap_or(0));
        buffer.extend_from_slice(value);
        align(buffer);
        self
    }

    /// Appends a number in network byte order.
    fn number(&mut self, kind: u16, value: u32) -> &mut Self {
        self.bytes(kind, &value.to_be_bytes())
    }

    /// Appends numbers as consecutive attributes, beginning with the attribute `first`.
    fn numbers(&mut self, first: u16, values: &[u32]) -> &mut Self {
        (first..).zip(values).fold(self, |buffer, (kind, value)| buffer.number(kind, *value))
    }

    fn text(&mut self, kind: u16, value: &str) -> &mut Self {
        let buffer = self.as_vec_mut();
        push_header(buffer, kind, u16::try_from(value.len() + 1).unwrap_or(0));
        buffer.extend_from_slice(value.as_bytes());
        buffer.push(0);
        align(buffer);
        self
    }

    /// Appends an attribute that contains the attributes of `body`.
    fn nested(&mut self, kind: u16, body: impl FnOnce(&mut Self) -> &mut Self) -> &mut Self {
        let start = push_nested_header(self.as_vec_mut(), kind);
        finalize_nested_header(body(self).as_vec_mut(), start);
        self
    }
}

impl Attributes for Vec<u8> {}

/// The value of an attribute, if it has the expected size.
pub fn fixed<const N: usize>(attrs: &[u8], kind: u16) -> Option<[u8; N]> {
    find_attr(attrs, kind)?.try_into().ok()
}

/// The value of an attribute that holds a number in network byte order.
pub fn number(attrs: &[u8], kind: u16) -> Option<u32> {
    fixed(attrs, kind).map(u32::from_be_bytes)
}

pub fn text(attrs: &[u8], kind: u16) -> Option<&str> {
    CStr::from_bytes_until_nul(find_attr(attrs, kind)?).ok()?.to_str().ok()
}

/// The values of all attributes of a list.
pub fn items(list: &[u8]) -> impl Iterator<Item = &[u8]> {
    IterableChunks::new(list).map(|(_, value)| value)
}

/// Encodes an address in network byte order.
pub fn address_bytes(ip: IpAddr) -> Bytes {
    match ip {
        IpAddr::V4(ip) => ip.octets()[..].into(),
        IpAddr::V6(ip) => ip.octets()[..].into(),
    }
}

/// The address that has these 4 or 16 bytes.
pub fn address_of(bytes: &[u8]) -> Option<IpAddr> {
    let ipv4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    ipv4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}
