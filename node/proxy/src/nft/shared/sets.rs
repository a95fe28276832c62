//! The sets and maps of the shared layout: their names and types.
//!
//! In this layout, the endpoints of a frontend (an address and port, or a node port) fill numbered slots of a shared map. The frontend's
//! size class is its number of endpoints, rounded up to a power of two.

use crate::{names::Name, nft::model::Key};

/// The key of a Service port's set of clients: a client's address and the ID of its endpoint.
pub(crate) const CLIENT_KEY: &[Field] = &[Field::Source, Field::Number];
/// The maximum number of elements in such a set. Its low 16 bits must be zero, because the kernel allocates that many buckets in advance.
pub(crate) const MAX_CLIENTS: u32 = 1 << 20;

/// How a frontend is recognised.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FrontendKind {
    Address,
    NodePort,
}

impl FrontendKind {
    pub(crate) const ALL: [Self; 2] = [Self::Address, Self::NodePort];

    pub(crate) const fn of(frontend: Key) -> Self {
        if matches!(frontend, Key::Port(..)) { Self::NodePort } else { Self::Address }
    }

    /// The chain that looks up the policy of a frontend.
    pub(crate) fn chain(self) -> Name {
        match self {
            Self::Address => super::ENTRY_CHAIN.into(),
            Self::NodePort => "shared/nodeports".into(),
        }
    }

    pub(crate) const fn policies(self) -> &'static [Policy] {
        match self {
            Self::Address => &[Policy::Internal, Policy::External, Policy::ExternalLocal],
            Self::NodePort => &[Policy::External, Policy::ExternalLocal],
        }
    }
}

/// What happens to a connection before its endpoint is chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Policy {
    /// A cluster IP: the connection is not changed.
    Internal,
    /// `externalTrafficPolicy: Cluster`: the connection is masqueraded.
    External,
    /// `externalTrafficPolicy: Local`: an external client gets only the endpoints on this node.
    ExternalLocal,
}

/// One of the four endpoint maps. Each kind of frontend has one map for all endpoints and one map for the endpoints on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct EndpointList {
    pub(crate) kind: FrontendKind,
    pub(crate) local: bool,
}

impl EndpointList {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        FrontendKind::ALL.into_iter().flat_map(|kind| [false, true].map(|local| Self { kind, local }))
    }

    /// The position in [`Self::all`].
    pub(super) const fn index(self) -> usize {
        self.kind as usize * 2 + self.local as usize
    }

    /// The chain that sends a connection to an endpoint of this list.
    pub(crate) fn chain(self) -> Name {
        SharedSet::Endpoints(self).chain()
    }
}

/// A part of a key or value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Field {
    Source,
    Destination,
    Protocol,
    Port,
    Number,
}

/// A set or map of the shared layout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SharedSet {
    /// The frontends of this kind that have this policy.
    Frontends(FrontendKind, Policy),
    /// The pairs of a frontend and its size class.
    Sizes(EndpointList),
    /// The map from a frontend and a slot to an endpoint.
    Endpoints(EndpointList),
}

impl SharedSet {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        (FrontendKind::ALL.into_iter())
            .flat_map(|kind| kind.policies().iter().map(move |policy| Self::Frontends(kind, *policy)))
            .chain(EndpointList::all().flat_map(|list| [Self::Sizes(list), Self::Endpoints(list)]))
    }

    pub(crate) fn by_name(name: &str) -> Option<Self> {
        Self::all().find(|set| set.name() == name)
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Frontends(_, Policy::Internal) => "internal-ips",
            Self::Frontends(FrontendKind::Address, Policy::External) => "external-ips",
            Self::Frontends(FrontendKind::Address, Policy::ExternalLocal) => "external-local-ips",
            Self::Frontends(FrontendKind::NodePort, Policy::External) => "external-nodeports",
            Self::Frontends(FrontendKind::NodePort, Policy::ExternalLocal) => "external-local-nodeports",
            Self::Sizes(list) => {
                ["sizes", "local-sizes", "nodeport-sizes", "nodeport-local-sizes"][list.index()]
            }
            Self::Endpoints(list) => {
                ["endpoints", "local-endpoints", "nodeport-endpoints", "nodeport-local-endpoints"]
                    [list.index()]
            }
        }
    }

    /// The chain that serves this set. Because the name has a slash, kube-proxy removes the chain when it takes over the table.
    pub(crate) fn chain(self) -> Name {
        format!("shared/{}", self.name()).into()
    }

    pub(crate) const fn key(self) -> &'static [Field] {
        use Field::{Destination, Number, Port, Protocol};
        match self {
            Self::Frontends(FrontendKind::Address, _) => &[Destination, Protocol, Port],
            Self::Frontends(FrontendKind::NodePort, _) => &[Protocol, Port],
            Self::Sizes(list) | Self::Endpoints(list) => match list.kind {
                FrontendKind::Address => &[Destination, Protocol, Port, Number],
                FrontendKind::NodePort => &[Protocol, Port, Number],
            },
        }
    }

    /// The type of the values, if this is a map.
    pub(crate) const fn value(self) -> Option<&'static [Field]> {
        match self {
            Self::Endpoints(_) => Some(&[Field::Destination, Field::Port]),
            _ => None,
        }
    }
}
