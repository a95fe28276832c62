//! The cached form of a pod.

use std::sync::Arc;

use service_client::objects::metadata::Seconds;
use service_client::objects::{ContainerWire, PodWire};
use service_client::text::{Address, Labels, Text, Uid};
use smallvec::SmallVec;

use super::{Interners, Protocol};

/// A named container port, to which a Service's `targetPort` can refer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct NamedPort {
    /// The name.
    pub name: Text,
    /// The protocol.
    pub protocol: Protocol,
    /// `containerPort`.
    pub number: i32,
}

/// The fields of a pod that determine its endpoints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pod {
    /// `metadata.name`.
    pub name: Text,
    /// `metadata.uid`.
    pub uid: Uid,
    /// `spec.nodeName`.
    pub node: Option<Text>,
    /// `status.podIPs`, in canonical form.
    pub ips: SmallVec<Address, 1>,
    /// `spec.hostname`.
    pub hostname: Option<Text>,
    /// `spec.subdomain`. A Service publishes the pod's hostname only if the Service's name equals this subdomain.
    pub subdomain: Option<Text>,
    /// The named ports of its containers, followed by the named ports of its sidecars.
    pub named_ports: Arc<[NamedPort]>,
    /// The `lastTransitionTime` of the Ready condition.
    pub ready_since: Option<Seconds>,
    /// Whether the Ready condition is True.
    pub ready: bool,
    /// Whether it has a `deletionTimestamp`.
    pub terminating: bool,
    /// Whether its phase is Succeeded or Failed.
    pub finished: bool,
}

impl Pod {
    /// Whether `wire` has the same readiness, deletion state, terminal phase and addresses. This is cheaper than [`Pod::read`].
    #[must_use]
    pub fn has_same_status(&self, wire: &PodWire) -> bool {
        let (ready, ready_since) = readiness(wire);
        self.ready == ready
            && self.ready_since == ready_since
            && self.terminating == wire.metadata.deletion_timestamp.is_some()
            && self.finished == is_finished(&wire.status.phase)
            && addresses(wire).eq(self.ips.iter().cloned())
    }

    /// Whether `wire` has the same UID, Node, hostname, subdomain and named ports as this pod. These do not change while a pod runs.
    #[must_use]
    pub fn has_same_spec(&self, wire: &PodWire) -> bool {
        let spec = &wire.spec;
        let equals = |cached: &Option<Text>, text: &str| cached.as_deref().unwrap_or_default() == text;
        self.uid == Uid::from(wire.metadata.uid.as_str())
            && equals(&self.node, &spec.node_name)
            && equals(&self.hostname, &spec.hostname)
            && equals(&self.subdomain, &spec.subdomain)
            && ports_with_names(wire).eq(self.named_ports.iter().map(|p| (&*p.name, p.protocol, p.number)))
    }

    /// Returns a copy of this pod with the status and the deletion state of `wire`, which must satisfy [`Pod::has_same_spec`].
    #[must_use]
    pub fn with_status_of(&self, wire: &PodWire) -> Self {
        let (ready, ready_since) = readiness(wire);
        Self {
            ips: addresses(wire).collect(),
            ready_since,
            ready,
            terminating: wire.metadata.deletion_timestamp.is_some(),
            finished: is_finished(&wire.status.phase),
            ..self.clone()
        }
    }

    /// Converts a decoded pod. Its labels are returned separately, because the index groups pods by their labels.
    pub fn read(wire: &PodWire, interners: &mut Interners) -> (Self, Labels) {
        let (ready, ready_since) = readiness(wire);
        let pod = Self {
            name: interners.texts.text(&wire.metadata.name),
            uid: wire.metadata.uid.as_str().into(),
            node: interners.non_empty_text(&wire.spec.node_name),
            ips: addresses(wire).collect(),
            hostname: interners.non_empty_text(&wire.spec.hostname),
            subdomain: interners.non_empty_text(&wire.spec.subdomain),
            named_ports: intern(ports_with_names(wire), interners),
            ready_since,
            ready,
            terminating: wire.metadata.deletion_timestamp.is_some(),
            finished: is_finished(&wire.status.phase),
        };
        (pod, interners.texts.labels(&wire.metadata.labels.0))
    }

    /// The container ports that [`Pod::named_ports`] omits, or `None` if there are none.
    pub(crate) fn read_unnamed_ports(wire: &PodWire, interners: &mut Interners) -> Option<Arc<[NamedPort]>> {
        let mut unnamed = ports(wire).filter(|(name, ..)| name.is_empty()).peekable();
        unnamed.peek().is_some().then(|| intern(unnamed, interners))
    }

    /// Whether the pod has an address and is not in a terminal phase. A pod must meet both conditions to be an endpoint.
    #[must_use]
    pub fn can_be_endpoint(&self) -> bool {
        !self.finished && !self.ips.is_empty()
    }
}

/// Whether the Ready condition is True, and when it last changed.
fn readiness(wire: &PodWire) -> (bool, Option<Seconds>) {
    let ready = wire.status.conditions.iter().find(|c| c.r#type == "Ready");
    (ready.is_some_and(|c| c.status == "True"), ready.and_then(|c| c.last_transition_time.unix_seconds()))
}

fn is_finished(phase: &str) -> bool {
    matches!(phase, "Succeeded" | "Failed")
}

/// `status.podIPs` in canonical form, or `status.podIP` if that list is empty.
fn addresses(wire: &PodWire) -> impl Iterator<Item = Address> {
    let listed = wire.status.pod_ips.iter().map(|ip| ip.ip.as_str()).filter(|ip| !ip.is_empty());
    let fallback =
        Some(wire.status.pod_ip.as_str()).filter(|ip| !ip.is_empty() && listed.clone().next().is_none());
    listed.chain(fallback).map(|ip| Address::from(ip).canonical())
}

/// The named ports of the containers, followed by the named ports of the sidecars.
fn ports_with_names(wire: &PodWire) -> impl Iterator<Item = (&str, Protocol, i32)> {
    ports(wire).filter(|(name, ..)| !name.is_empty())
}

fn ports(wire: &PodWire) -> impl Iterator<Item = (&str, Protocol, i32)> {
    let sidecars = wire.spec.init_containers.iter().filter(|c| c.restart_policy.as_deref() == Some("Always"));
    let ports = wire.spec.containers.iter().chain(sidecars).flat_map(|c: &ContainerWire| &c.ports);
    ports.map(|p| (p.name.as_str(), p.protocol.as_deref().into(), p.container_port))
}

fn intern<'a>(
    ports: impl Iterator<Item = (&'a str, Protocol, i32)>,
    interners: &mut Interners,
) -> Arc<[NamedPort]> {
    let ports: Vec<NamedPort> = ports
        .map(|(name, protocol, number)| NamedPort { name: interners.texts.text(name), protocol, number })
        .collect();
    interners.named_ports.intern(ports.into())
}
