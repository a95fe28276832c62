//! Systems other than Linux have no netlink, so opening a socket fails.

use std::{io, os::fd::OwnedFd};

pub(crate) fn open(_protocol: u32, _groups: u32) -> io::Result<OwnedFd> {
    Err(io::Error::other("programming the kernel requires Linux; use --dry-run to print the rules"))
}

pub(crate) fn resize(_: &OwnedFd, _send: usize, _receive: usize) {}

pub(crate) fn port(_: &OwnedFd) -> io::Result<u32> {
    Err(io::ErrorKind::Unsupported.into())
}
