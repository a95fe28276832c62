//! A pod reduced to the fields that endpoints depend on.

use serde::Deserialize;

use crate::objects::{IdentityWire, ObjectKind, PodWire, Watched, messages};
use crate::protobuf::Decoder;

const READY: &str = "Ready";

/// A pod with only its `Ready` condition. Endpoints do not depend on the others, so they are not decoded.
#[derive(Clone, Debug, Deserialize)]
#[serde(from = "PodWire")]
pub struct EndpointPodWire(pub PodWire);

impl From<PodWire> for EndpointPodWire {
    fn from(mut pod: PodWire) -> Self {
        pod.status.conditions.retain(|condition| condition.r#type == READY);
        Self(pod)
    }
}

impl Watched for EndpointPodWire {
    const KIND: ObjectKind = ObjectKind::Pods;
    const PROTOBUF: Option<Decoder<Self>> =
        Some(|raw| messages::pod(raw, Some(READY)).map(|(pod, _)| Self(pod)));

    fn version(&self) -> &str {
        self.0.version()
    }

    fn identity(&self) -> IdentityWire {
        self.0.identity()
    }
}
