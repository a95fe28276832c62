//! Errors in setting up the network.

use std::{io, net::IpAddr, path::PathBuf};

use ipnet::IpNet;

/// The reason why the lab's network cannot be created.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    /// The process does not run as root.
    #[error(
        "--network requires root (CAP_SYS_ADMIN and CAP_NET_ADMIN) to create network namespaces; run it with sudo"
    )]
    NotRoot,
    /// More nodes were requested than the network supports.
    #[error("--network supports at most {most} nodes, but {asked} were requested")]
    TooManyNodes {
        /// The requested number of nodes.
        asked: usize,
        /// The maximum number of nodes.
        most: usize,
    },
    /// The lab has no nodes.
    #[error("--network requires --nodes or --demo")]
    NoNodes,
    /// The host already uses addresses that the lab needs.
    #[error("--network needs {wanted}, but the host already has a route to {there}: {hint}")]
    Taken {
        /// The network that the lab needs.
        wanted: IpNet,
        /// The destination of the host's overlapping route.
        there: IpNet,
        /// Advice for the user.
        hint: &'static str,
    },
    /// A network namespace cannot be created, entered or removed.
    #[error("network namespace {name}: {source}")]
    Namespace {
        /// The name of the namespace.
        name: String,
        /// The underlying error.
        source: io::Error,
    },
    /// The kernel rejected an operation on a link, an address or a route.
    #[error("{what}: {source}")]
    Link {
        /// The link, address or route.
        what: String,
        /// The underlying error.
        source: Box<rtnetlink::Error>,
    },
    /// A sysctl cannot be written.
    #[error("{path}: {source}")]
    Setting {
        /// The file of the sysctl.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The lock file that marks a running lab cannot be created.
    #[error("{path}: {source}")]
    Mark {
        /// The path of the lock file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// An address cannot be routed, for example because a pod has an IPv6 address and its node has only IPv4.
    #[error("{0} is not routable in the lab's network")]
    Family(IpAddr),
}
