//! Builds and splits messages. A message has netlink's header, the header of its subsystem, and attributes.

use std::io;

use netlink_bindings::{builtin::Nlmsghdr, utils::align};
use service_api::address::Family;

// The flags of a request, from `linux/netlink.h`.
const REQUEST: u16 = 1;
/// Asks for an acknowledgement, which marks the end of a response that is not a dump.
pub const ACK: u16 = 4;
/// Asks for all objects of a kind.
pub const DUMP: u16 = 0x300;
/// Fails if the object already exists.
pub const EXCLUSIVE: u16 = 0x200;
/// Creates the object if it does not exist.
pub const CREATE: u16 = 0x400;
/// Adds the object at the end of its list.
pub const APPEND: u16 = 0x800;

/// The kernel's number for an IP family.
pub const fn family_number(family: Family) -> u8 {
    match family {
        Family::V4 => 2,
        Family::V6 => 10,
    }
}

/// The header of netfilter's subsystems, such as nftables and conntrack (`struct nfgenmsg`).
pub const fn netfilter_header(family: u8) -> [u8; 4] {
    [family, 0, 0, 0]
}

/// The attributes of a message that begins with a [`netfilter_header`].
pub fn netfilter_attributes(body: &[u8]) -> &[u8] {
    body.get(4..).unwrap_or_default()
}

/// Builds a message whose attributes `body` writes.
pub fn message(kind: u16, flags: u16, header: &[u8], body: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut buffer = Vec::new();
    append(&mut buffer, kind, flags, 0, header, body);
    buffer
}

/// Appends a message to a buffer. The kernel's replies to it carry the number `sequence`.
pub(crate) fn append(
    buffer: &mut Vec<u8>,
    kind: u16,
    flags: u16,
    sequence: u32,
    header: &[u8],
    body: impl FnOnce(&mut Vec<u8>),
) {
    let start = buffer.len();
    buffer.extend_from_slice(Nlmsghdr::new().as_slice());
    buffer.extend_from_slice(header);
    body(buffer);
    align(buffer);
    let len = u32::try_from(buffer.len() - start).unwrap_or(u32::MAX);
    let head = Nlmsghdr { len, r#type: kind, flags: flags | REQUEST, seq: sequence, pid: 0 };
    buffer[start..start + Nlmsghdr::len()].copy_from_slice(head.as_slice());
}

/// The messages in a buffer, each as netlink's header and the bytes after it.
pub fn messages(mut buffer: &[u8]) -> impl Iterator<Item = (Nlmsghdr, &[u8])> {
    std::iter::from_fn(move || {
        let head = Nlmsghdr::new_from_slice(buffer.get(..Nlmsghdr::len())?)?;
        let length = usize::try_from(head.len).ok()?;
        let body = buffer.get(Nlmsghdr::len()..length)?;
        buffer = buffer.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((head, body))
    })
}

/// Returns the error in the body of an error message, or `None` if the message is only an acknowledgement.
pub fn error_of(body: &[u8]) -> Option<io::Error> {
    let code = i32::from_ne_bytes(*body.first_chunk()?);
    (code < 0).then(|| io::Error::from_raw_os_error(code.saturating_neg()))
}
