//! Systems other than Linux have no netlink, so opening a socket fails.

use std::{io, os::fd::OwnedFd};

fn unsupported<T>() -> io::Result<T> {
    Err(io::Error::other("programming the kernel requires Linux; use --dry-run to print the rules"))
}

pub(super) fn route() -> io::Result<OwnedFd> {
    unsupported()
}

pub(super) fn generic() -> io::Result<OwnedFd> {
    unsupported()
}

pub(super) fn diagnostics() -> io::Result<OwnedFd> {
    unsupported()
}

pub(super) fn netfilter(_groups: u32) -> io::Result<OwnedFd> {
    unsupported()
}

pub(super) fn resize(_: &OwnedFd, _send: usize, _receive: usize) {}

pub(super) fn port(_: &OwnedFd) -> io::Result<u32> {
    unsupported()
}
