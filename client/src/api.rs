//! The requests that a controller sends to the API server, and their responses and errors.
//!
//! This module defines the narrow trait between the controllers and the network, so that tests can substitute a fake server. It does not
//! decide what to write.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use prost::Message as _;
use serde::Deserialize;

use crate::leadership::NotLeading;
use crate::objects::{EndpointsWire, ObjectKind, SliceWire, messages::Identified};
use crate::protobuf::{ContentType, DecodeError, Envelope, PROTOBUF_REJECTED};
use crate::text::Text;

/// The kind of object a request is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Resource {
    /// `EndpointSlice`s.
    Slices,
    /// `Endpoints`.
    Endpoints,
    /// `ServiceCIDR`s.
    ServiceCidrs,
    /// Events of the core group.
    Events,
    /// Services.
    Services,
    /// `IPAddress`es.
    Addresses,
    /// `NodePort`s.
    NodePorts,
    /// `NodePortRange`s.
    NodePortRanges,
    /// `ServicePool`s.
    Pools,
}

impl Resource {
    /// Returns the plural name that URL paths and RBAC rules use.
    #[must_use]
    pub fn plural(self) -> &'static str {
        match self {
            Self::Slices => "endpointslices",
            Self::Endpoints => "endpoints",
            Self::ServiceCidrs => "servicecidrs",
            Self::Events => "events",
            Self::Services => "services",
            Self::Addresses => "ipaddresses",
            Self::NodePorts => "nodeports",
            Self::NodePortRanges => "nodeportranges",
            Self::Pools => "servicepools",
        }
    }

    /// Returns the path of the collection in `namespace`, or the cluster-wide path if `namespace` is `None`.
    #[must_use]
    pub fn path(self, namespace: Option<&str>) -> String {
        let prefix = match self {
            Self::Slices => "/apis/discovery.k8s.io/v1",
            Self::Endpoints | Self::Events | Self::Services => "/api/v1",
            Self::ServiceCidrs | Self::Addresses => "/apis/networking.k8s.io/v1",
            Self::NodePorts | Self::NodePortRanges | Self::Pools => "/apis/service-control-plane.io/v1alpha1",
        };
        let plural = self.plural();
        match namespace {
            Some(namespace) => [prefix, "/namespaces/", namespace, "/", plural].concat(),
            None => format!("{prefix}/{plural}"),
        }
    }
}

/// The operation that a write performs on an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verb {
    /// Creates the object.
    Create,
    /// Replaces the object.
    Update,
    /// Changes parts of the object with a merge patch.
    Merge,
    /// Deletes the object.
    Delete,
}

impl Verb {
    /// Returns the verb's name in logs and metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Update => "update",
            Self::Merge => "patch",
            Self::Delete => "delete",
        }
    }
}

/// A write request.
#[derive(Clone, Debug)]
pub struct Write {
    /// The operation.
    pub verb: Verb,
    /// The kind of the object.
    pub resource: Resource,
    /// The namespace of the object.
    pub namespace: Option<Text>,
    /// The name of the object, or `None` if the server generates it.
    pub name: Option<Text>,
    /// Whether the write targets the status subresource.
    pub status: bool,
    /// The body: JSON, or protobuf if [`ApiServer::content_type`] allows it.
    pub body: Bytes,
}

/// The server's response to a write, which describes the stored object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Reply {
    /// The metadata of the stored object.
    pub metadata: ReplyMeta,
}

/// The object metadata in a response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ReplyMeta {
    /// The name.
    pub name: String,
    /// The UID.
    pub uid: String,
    /// The resource version.
    pub resource_version: String,
    /// The generation.
    pub generation: i64,
}

impl ReplyMeta {
    /// Decodes the protobuf response to a write.
    pub fn from_protobuf(body: &Bytes) -> Result<Self, DecodeError> {
        let meta = Identified::decode(&*Envelope::open(body)?.raw)?.metadata;
        Ok(Self {
            name: meta.name,
            uid: meta.uid,
            resource_version: meta.resource_version,
            generation: meta.generation,
        })
    }
}

/// Decodes the metadata in the protobuf response to a write.
pub fn metadata_from_protobuf(body: &Bytes) -> Result<crate::objects::MetaWire, DecodeError> {
    crate::protobuf::decode::<crate::objects::messages::PartialObjectMetadata, _>(&Envelope::open(body)?.raw)
}

/// The error message for a write that was not sent because of shadow mode. In shadow mode, the controllers run without changing the
/// cluster. Each unsent write is reported as a difference between the desired and the stored object, not as a failure.
pub const WITHHELD: &str = "shadow mode: nothing is written";

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// Another client modified the object in the meantime, or the resource version no longer exists.
    #[error("conflict: {0}")]
    Conflict(String),
    /// The object does not exist.
    #[error("not found: {0}")]
    NotFound(String),
    /// An object of that name already exists.
    #[error("already exists: {0}")]
    Exists(String),
    /// The namespace is being deleted and accepts no new objects.
    #[error("the namespace is being deleted")]
    NamespaceTerminating,
    /// The server is overloaded or failing. The request can be retried, after the delay that the server specified, if any.
    #[error("server unavailable: {message}")]
    Busy {
        /// The server's message.
        message: String,
        /// The delay before a retry.
        after: Option<Duration>,
    },
    /// The server does not accept the request as it is.
    #[error("rejected with code {code}: {message}")]
    Rejected {
        /// HTTP status code.
        code: u16,
        /// The server's message.
        message: String,
    },
    /// No response arrived. The write may have been applied.
    #[error("no response: {0}")]
    Unreachable(String),
    /// The response does not show the outcome of the request. The write may have been applied.
    #[error("unexpected response: {0}")]
    Unknown(String),
    /// The request was not sent, or was abandoned, because another process may be the leader.
    #[error(transparent)]
    NotLeading(#[from] NotLeading),
}

// This enum is part of a released API, so adding a variant would be a breaking change. Some errors therefore reuse an existing variant.
// The constructors and predicates below create and recognise those errors, so that no other code depends on their representation.
impl RequestError {
    /// A request that could not be encoded, and so was never sent. It has no HTTP status code.
    #[must_use]
    pub fn unencodable(error: impl fmt::Display) -> Self {
        Self::Rejected { code: 0, message: error.to_string() }
    }

    /// Wraps the `error` with which the server rejected a write for being encoded as protobuf. A retry as JSON can succeed.
    #[must_use]
    pub fn protobuf_rejected(error: &Self) -> Self {
        Self::Busy { message: format!("{PROTOBUF_REJECTED}: {error}"), after: None }
    }

    /// Whether this error was created by [`protobuf_rejected`](Self::protobuf_rejected).
    pub(crate) fn is_protobuf_rejected(&self) -> bool {
        matches!(self, Self::Busy { message, .. } if message.starts_with(PROTOBUF_REJECTED))
    }

    /// Whether this is shadow mode's response to a write.
    pub(crate) fn is_withheld(&self) -> bool {
        matches!(self, Self::Busy { message, .. } if message.contains(WITHHELD))
    }

    /// Whether the server's certificate was rejected.
    ///
    /// Only the text of the rustls error is kept, so a test checks that rustls still uses this wording.
    pub(crate) fn is_untrusted(&self) -> bool {
        matches!(self, Self::Unreachable(text) if text.contains("invalid peer certificate"))
    }

    /// A stable name for metrics and Events.
    #[must_use]
    pub fn category(&self) -> &'static str {
        match self {
            Self::Conflict(_) => "Conflict",
            Self::NotFound(_) => "NotFound",
            Self::Exists(_) => "AlreadyExists",
            Self::NamespaceTerminating => "NamespaceTerminating",
            Self::Busy { .. } => "Busy",
            Self::Rejected { .. } => "Rejected",
            Self::Unreachable(_) => "Unreachable",
            Self::Unknown(_) => "Unknown",
            Self::NotLeading(_) => "NotLeading",
        }
    }

    /// Whether the write may have been applied despite the error.
    #[must_use]
    pub fn is_uncertain(&self) -> bool {
        matches!(self, Self::Unreachable(_) | Self::Unknown(_) | Self::NotLeading(_))
    }
}

/// Why a list or a watch failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum WatchError {
    /// The resource version to resume from has expired, so a relist is needed.
    #[error("resource version expired: {0}")]
    Expired(String),
    /// The server was restored to an earlier state, so a relist is needed.
    #[error("resource version went back from {from} to {to}")]
    Back {
        /// The last resource version that the client saw.
        from: String,
        /// The server's current resource version.
        to: String,
    },
    /// The request failed.
    #[error(transparent)]
    Refused(#[from] RequestError),
    /// The response ended prematurely.
    #[error("connection closed: {0}")]
    Broken(String),
    /// The response is not a valid API server response.
    #[error("invalid response: {0}")]
    Unreadable(String),
}

impl WatchError {
    /// Whether the request failed because an optional `kind` is not served (404). For a required kind, the result is always `false`.
    #[must_use]
    pub const fn is_not_served(&self, kind: ObjectKind) -> bool {
        matches!(self, Self::Refused(RequestError::NotFound(_))) && kind.if_not_served().is_some()
    }
}

/// The result of a request.
pub type Answer<T> = Result<T, RequestError>;

/// The API server operations that a controller uses.
pub trait ApiServer: Send + Sync + fmt::Debug {
    /// The preferred encoding of created and updated objects. JSON is always accepted.
    fn content_type(&self) -> ContentType {
        ContentType::Json
    }

    /// Sends a write.
    fn write<'a>(&'a self, write: &'a Write) -> BoxFuture<'a, Answer<Reply>>;

    /// Lists all slices that are labeled with the name of a Service.
    fn slices_of<'a>(&'a self, namespace: &'a str, service: &'a str)
    -> BoxFuture<'a, Answer<Vec<SliceWire>>>;

    /// Reads the slice called `name`, or returns `None` if it does not exist.
    fn slice<'a>(&'a self, namespace: &'a str, name: &'a str) -> BoxFuture<'a, Answer<Option<SliceWire>>>;

    /// Reads an `Endpoints` object.
    fn endpoints<'a>(&'a self, namespace: &'a str, name: &'a str) -> BoxFuture<'a, Answer<EndpointsWire>>;
}
