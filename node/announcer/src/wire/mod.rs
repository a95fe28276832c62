//! Reads and writes Ethernet frames: ARP, neighbour discovery and heartbeats. This module also encodes nftables transactions.

pub(crate) mod frame;
mod heartbeat;
pub(crate) mod nftables;
mod rule;
#[cfg(test)]
mod tests;

/// A packet that breaks the rules of its protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Malformed;

impl From<bytes::TryGetError> for Malformed {
    fn from(_: bytes::TryGetError) -> Self {
        Self
    }
}

fn require(is_valid: bool) -> Result<(), Malformed> {
    is_valid.ok_or(Malformed)
}

/// Removes and returns the first `N` bytes of `input`.
fn take<const N: usize>(input: &mut &[u8]) -> Result<[u8; N], Malformed> {
    let (first, rest) = input.split_first_chunk().ok_or(Malformed)?;
    *input = rest;
    Ok(*first)
}
