//! The cached form of an endpoint of an EndpointSlice.

use std::borrow::Cow;
use std::sync::Arc;

use service_client::objects::EndpointWire;
use service_client::text::{Address, Text};
use smallvec::SmallVec;

use super::{Interners, Target};

/// The topology hints of an endpoint, which name the zones and Nodes whose proxies should prefer it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Hints {
    /// `hints.forZones`.
    pub zones: SmallVec<Text, 1>,
    /// `hints.forNodes`.
    pub nodes: SmallVec<Text, 1>,
}

impl Hints {
    /// The hints for a Node whose zone is unknown.
    #[must_use]
    pub fn for_node(name: &Text) -> Self {
        Self { zones: SmallVec::new(), nodes: [Arc::clone(name)].into_iter().collect() }
    }
}

/// An endpoint of a slice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The IP addresses. In practice there is one.
    pub addresses: SmallVec<Address, 1>,
    /// `conditions.ready`: the endpoint should receive new connections.
    pub ready: Option<bool>,
    /// `conditions.serving`: the pod is Ready, even if it is terminating.
    pub serving: Option<bool>,
    /// `conditions.terminating`: the pod is being deleted.
    pub terminating: Option<bool>,
    /// `hostname`, from which DNS makes a record for this endpoint.
    pub hostname: Option<Text>,
    /// `targetRef`, which is usually a pod.
    pub target: Option<Target>,
    /// `nodeName`.
    pub node: Option<Text>,
    /// The zone of that Node.
    pub zone: Option<Text>,
    /// The topology hints.
    pub hints: Option<Arc<Hints>>,
}

impl Endpoint {
    /// Converts a decoded endpoint of a slice in `namespace`.
    pub fn read(wire: EndpointWire, namespace: &str, interners: &mut Interners) -> Self {
        let hints = wire.hints.map(|h| Hints {
            zones: h.for_zones.iter().map(|z| interners.texts.text(&z.name)).collect(),
            nodes: h.for_nodes.iter().map(|n| interners.texts.text(&n.name)).collect(),
        });
        Self {
            addresses: wire.addresses.iter().map(|a| a.as_str().into()).collect(),
            ready: wire.conditions.ready,
            serving: wire.conditions.serving,
            terminating: wire.conditions.terminating,
            hostname: wire.hostname.as_deref().map(|h| interners.texts.text(h)),
            target: wire.target_ref.map(|t| Target::read(t, namespace, interners)),
            node: wire.node_name.as_deref().map(|n| interners.texts.text(n)),
            zone: wire.zone.as_deref().map(|z| interners.texts.text(z)),
            hints: hints.map(|h| interners.hints(h)),
        }
    }

    /// The name of the pod in `targetRef`.
    #[must_use]
    pub fn pod(&self) -> Option<&Text> {
        match &self.target {
            Some(Target::Pod { name, .. }) => Some(name),
            Some(Target::PodAt(pod)) => Some(&pod.name),
            Some(Target::Other(_)) | None => None,
        }
    }

    /// Whether the endpoint is ready. The API defines an absent condition as ready.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.ready != Some(false)
    }

    /// Whether both endpoints have the same addresses, hostname and pod name, which is how upstream identifies an endpoint.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        self.addresses == other.addresses && self.hostname == other.hostname && self.pod() == other.pod()
    }

    /// `targetRef` without its `resourceVersion`.
    #[must_use]
    pub(crate) fn unversioned_target(&self) -> Option<Cow<'_, Target>> {
        self.target.as_ref().map(Target::unversioned)
    }

    /// Whether both endpoints are equal, ignoring their hints and the `resourceVersion` in `targetRef`.
    #[must_use]
    pub fn equals_ignoring_hints(&self, other: &Self) -> bool {
        self.is_same(other)
            && (self.ready, self.serving, self.terminating) == (other.ready, other.serving, other.terminating)
            && self.node == other.node
            && self.zone == other.zone
            && self.unversioned_target() == other.unversioned_target()
    }
}
