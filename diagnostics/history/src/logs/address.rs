//! Recognizes IP addresses in the forms in which logs and clients' errors print them.

use std::net::{IpAddr, SocketAddr};

/// Parses an IP address, or a URL whose host is an IP address. A port, brackets and trailing punctuation are ignored.
pub(super) fn parse(text: &str) -> Option<IpAddr> {
    let host = match text.split_once("://") {
        Some((_, rest)) => rest.split(['/', '?']).next()?,
        // Java prints a slash before an address.
        None => text.trim_start_matches('/'),
    };
    // An IPv6 address can end in colons, so it is tried unchanged first.
    [host, host.trim_end_matches(['.', ',', ':'])].into_iter().find_map(|host| {
        let with_port = host.parse::<SocketAddr>().map(|socket| socket.ip());
        let address = with_port.or_else(|_| host.trim_matches(['[', ']']).parse()).ok()?;
        Some(address.to_canonical())
    })
}

/// The addresses among the words of a text.
pub(super) fn find_all(text: &str) -> impl Iterator<Item = IpAddr> {
    text.split([' ', ',', ';', '(', ')', '[', ']', '"', '=']).filter_map(parse)
}
