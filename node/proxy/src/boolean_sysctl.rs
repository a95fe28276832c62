//! Reads the boolean sysctls that change which rules a node needs.

use std::{fs, os::unix::fs::FileExt as _};

/// A boolean sysctl that the rules depend on. Its value is read in the network namespace of the thread that opened the sysctl.
#[derive(Debug)]
pub(crate) struct BooleanSysctl(Option<fs::File>);

impl BooleanSysctl {
    pub(crate) fn route_localnet() -> Self {
        Self(fs::File::open("/proc/sys/net/ipv4/conf/all/route_localnet").ok())
    }

    pub(crate) fn tcp_be_liberal() -> Self {
        Self(fs::File::open("/proc/sys/net/netfilter/nf_conntrack_tcp_be_liberal").ok())
    }

    /// Reads the current value. A sysctl that the kernel lacks counts as off.
    pub(crate) fn is_on(&self) -> bool {
        let mut digit = [0];
        self.0.as_ref().is_some_and(|file| file.read_exact_at(&mut digit, 0).is_ok()) && digit != *b"0"
    }
}
