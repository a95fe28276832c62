//! The cached form of a Service.

use std::str::ParseBoolError;

use service_api::keys;
use service_client::objects::ServiceWire;
use service_client::objects::metadata::Seconds;
use service_client::text::{Address, Labels, Text, Uid};
use service_controller::report::events::ObjectEvent;
use smallvec::SmallVec;

use super::{AddressType, Interners, NamedPort, Protocol};

/// The `targetPort` of a Service's port.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum TargetPort {
    /// This number on every pod.
    Number(i32),
    /// The container port of this name, whose number can differ between pods.
    Name(Text),
}

/// A port of a Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServicePort {
    /// The name, which may be empty.
    pub name: Text,
    /// The protocol.
    pub protocol: Protocol,
    /// `targetPort`, which defaults to `port`.
    pub target: TargetPort,
    /// `appProtocol`.
    pub app_protocol: Option<Text>,
}

impl ServicePort {
    /// Resolves `targetPort` on a pod with these named ports. A name resolves to the first container port with that name and protocol.
    #[must_use]
    pub fn target_number(&self, named: &[NamedPort]) -> Option<i32> {
        match &self.target {
            TargetPort::Number(number) => Some(*number),
            TargetPort::Name(name) => {
                named.iter().find(|n| n.name == *name && n.protocol == self.protocol).map(|n| n.number)
            }
        }
    }
}

/// A value of `spec.trafficDistribution` (KEP-3015).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Traffic {
    /// `PreferClose`, the older name of `PreferSameZone`.
    Close,
    /// `PreferSameZone`: an endpoint is hinted for its zone.
    SameZone,
    /// `PreferSameNode`: an endpoint is hinted for its Node and its zone.
    SameNode,
}

impl Traffic {
    /// Every known value. Any other value is ignored.
    pub(crate) const ALL: [Self; 3] = [Self::Close, Self::SameZone, Self::SameNode];

    /// The value in the API.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Close => "PreferClose",
            Self::SameZone => "PreferSameZone",
            Self::SameNode => "PreferSameNode",
        }
    }
}

/// The setting from which a Service's endpoints get their topology hints.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Hinting {
    /// The endpoints have no hints.
    #[default]
    Off,
    /// The annotation `topology-mode: Auto`, which takes precedence over the field `trafficDistribution`.
    TopologyMode,
    /// The field `trafficDistribution`.
    Field(Traffic),
}

/// The fields of a Service that determine its endpoints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    /// `metadata.namespace`.
    pub namespace: Text,
    /// `metadata.name`.
    pub name: Text,
    /// `metadata.uid`.
    pub uid: Uid,
    /// `metadata.creationTimestamp`.
    pub created: Seconds,
    /// Whether it has a `deletionTimestamp`.
    pub deleting: bool,
    /// `metadata.labels`, which its slices inherit.
    pub labels: Labels,
    /// `spec.selector`, or `None` if that is absent or empty.
    pub selector: Option<Labels>,
    /// `spec.ports`.
    pub ports: Vec<ServicePort>,
    /// Its IP families. The list is empty for a headless Service that predates dual-stack support.
    pub families: SmallVec<AddressType, 2>,
    /// Whether `spec.clusterIP` is the string `"None"`. A Service that still waits for its cluster IP is not headless.
    pub headless: bool,
    /// Whether it is of type `ExternalName`.
    pub external_name: bool,
    /// `spec.publishNotReadyAddresses`.
    pub publish_not_ready: bool,
    /// `spec.trafficDistribution`.
    pub traffic: Option<Traffic>,
    /// Whether the annotation `topology-mode` is `Auto`. The older `topology-aware-hints` takes precedence if it is set.
    pub topology_auto: bool,
    /// The annotation [`keys::KEEP_ENDPOINTS`], in any letter case.
    pub keep_endpoints: Option<Result<bool, ParseBoolError>>,
    /// Whether either traffic policy is `Local`.
    pub has_local_policy: bool,
}

impl Service {
    /// A warning Event on this Service.
    pub(crate) fn warning(&self, reason: &'static str, message: String) -> ObjectEvent {
        ObjectEvent {
            kind: "Service".into(),
            api_version: "v1".into(),
            namespace: self.namespace.clone(),
            name: self.name.clone(),
            uid: self.uid.clone(),
            warning: true,
            reason,
            message,
        }
    }

    /// The address types of its slices: its IP families, or IPv4 and IPv6 if it has no families.
    #[must_use]
    pub fn slice_families(&self) -> &[AddressType] {
        if self.families.is_empty() { &[AddressType::IPv4, AddressType::IPv6] } else { &self.families }
    }

    /// Converts a decoded Service.
    pub fn read(wire: &ServiceWire, interners: &mut Interners) -> Self {
        let annotations = &wire.metadata.annotations;
        let mode = annotations.get(keys::TOPOLOGY_HINTS).or_else(|| annotations.get(keys::TOPOLOGY_MODE));
        Self {
            namespace: interners.texts.text(&wire.metadata.namespace),
            name: interners.texts.text(&wire.metadata.name),
            uid: wire.metadata.uid.as_str().into(),
            created: wire.metadata.creation_timestamp.unix_seconds().unwrap_or_default(),
            deleting: wire.metadata.deletion_timestamp.is_some(),
            labels: interners.texts.labels(&wire.metadata.labels.0),
            selector: (!wire.spec.selector.is_empty()).then(|| interners.texts.labels(&wire.spec.selector)),
            ports: wire
                .spec
                .ports
                .iter()
                .map(|p| ServicePort {
                    name: interners.texts.text(&p.name),
                    protocol: p.protocol.as_deref().into(),
                    target: match &p.target_port {
                        None => TargetPort::Number(p.port),
                        Some(target) if target.is_name => {
                            TargetPort::Name(interners.texts.text(&target.name))
                        }
                        Some(target) => TargetPort::Number(target.number),
                    },
                    app_protocol: p.app_protocol.as_deref().map(|a| interners.texts.text(a)),
                })
                .collect(),
            families: families(wire),
            headless: wire.spec.cluster_ip == "None",
            external_name: wire.spec.r#type == "ExternalName",
            publish_not_ready: wire.spec.publish_not_ready_addresses,
            traffic: wire
                .spec
                .traffic_distribution
                .as_deref()
                .and_then(|value| Traffic::ALL.into_iter().find(|traffic| traffic.name() == value)),
            topology_auto: matches!(mode, Some("Auto" | "auto")),
            keep_endpoints: annotations
                .get(keys::KEEP_ENDPOINTS)
                .map(|text| text.to_ascii_lowercase().parse()),
            has_local_policy: wire.spec.local_policies().contains(&true),
        }
    }

    /// The setting from which its endpoints get their topology hints.
    #[must_use]
    pub fn hinting(&self) -> Hinting {
        match self.traffic {
            _ if self.topology_auto => Hinting::TopologyMode,
            Some(traffic) => Hinting::Field(traffic),
            None => Hinting::Off,
        }
    }

    /// Whether its pods stay endpoints on a silent Node. A headless Service would lose its members' DNS names in a partition. With a Local
    /// policy, the proxy of a returning Node would drop traffic until the verdict ends.
    #[must_use]
    pub(crate) fn is_never_withdrawn(&self) -> bool {
        self.publish_not_ready || self.headless || self.has_local_policy
    }

    /// Whether the EndpointSlice controller creates slices for it.
    #[must_use]
    pub fn selects_pods(&self) -> bool {
        self.selector.is_some() && !self.external_name
    }
}

/// The IP families of a Service. For a Service that was created before Kubernetes had dual stack, this is the family of its cluster IP.
fn families(wire: &ServiceWire) -> SmallVec<AddressType, 2> {
    let declared: SmallVec<AddressType, 2> = wire
        .spec
        .ip_families
        .iter()
        .filter_map(|f| match f.as_str() {
            "IPv4" => Some(AddressType::IPv4),
            "IPv6" => Some(AddressType::IPv6),
            _ => None,
        })
        .collect();
    if !declared.is_empty() {
        return declared;
    }
    match Address::from(wire.spec.cluster_ip.as_str()).is_ipv6() {
        Some(true) => [AddressType::IPv6].into_iter().collect(),
        Some(false) => [AddressType::IPv4].into_iter().collect(),
        None => SmallVec::new(),
    }
}
