//! The type into which the endpoint controllers decode the pods that they watch.

use serde::Deserialize;

use super::messages::{self, PodDetails, PodParts};
use super::{IdentityWire, ObjectKind, PodWire, Watched};
use crate::protobuf::Decoder;

const READY: &str = "Ready";

/// A pod, reduced to the fields that the endpoint controllers read.
#[derive(Clone, Debug, Deserialize)]
#[serde(from = "PodParts")]
pub struct WatchedPod {
    /// The pod, with only its `Ready` condition.
    pub pod: PodWire,
    /// Whether the pod has failed, and the reasons for its status.
    pub details: PodDetails,
}

impl From<PodParts> for WatchedPod {
    fn from(parts: PodParts) -> Self {
        let (pod, details) = parts.split(Some(READY));
        Self { pod, details }
    }
}

impl Watched for WatchedPod {
    const KIND: ObjectKind = ObjectKind::Pods;
    const PROTOBUF: Option<Decoder<Self>> =
        Some(|raw| messages::pod(raw, Some(READY)).map(|(pod, details)| Self { pod, details }));

    fn version(&self) -> &str {
        self.pod.version()
    }

    fn identity(&self) -> IdentityWire {
        self.pod.identity()
    }
}
