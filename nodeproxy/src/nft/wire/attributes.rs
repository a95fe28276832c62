//! Netlink attributes of the messages for which `netlink-bindings` has no types.

use netlink_bindings::utils::{
    chop_header, finalize_nested_header, find_attr, push_header, push_nested_header,
};

pub(crate) fn push(buffer: &mut Vec<u8>, kind: u16, value: &[u8]) {
    push_header(buffer, kind, u16::try_from(value.len()).unwrap_or(0));
    buffer.extend_from_slice(value);
    buffer.resize(buffer.len().next_multiple_of(4), 0);
}

pub(crate) fn push_text(buffer: &mut Vec<u8>, kind: u16, text: &str) {
    push(buffer, kind, &[text.as_bytes(), &[0]].concat());
}

pub(crate) fn nest(buffer: &mut Vec<u8>, kind: u16, body: impl FnOnce(&mut Vec<u8>)) {
    let start = push_nested_header(buffer, kind);
    body(buffer);
    finalize_nested_header(buffer, start);
}

/// The value of an attribute, if it has the expected size.
pub(crate) fn fixed<const N: usize>(attrs: &[u8], kind: u16) -> Option<[u8; N]> {
    find_attr(attrs, kind)?.try_into().ok()
}

pub(crate) fn text(attrs: &[u8], kind: u16) -> Option<&str> {
    std::ffi::CStr::from_bytes_until_nul(find_attr(attrs, kind)?).ok()?.to_str().ok()
}

/// The values of all attributes of a list.
pub(crate) fn items(list: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut position = 0;
    std::iter::from_fn(move || chop_header(list, &mut position).map(|(_, value)| value))
}
