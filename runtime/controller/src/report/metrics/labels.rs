//! The label sets of the controllers' Prometheus metrics.

use std::fmt;

use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder};

use crate::controller::ControllerId;

/// A label value from a fixed list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct StaticValue(pub(super) &'static str);

impl EncodeLabelValue for StaticValue {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> fmt::Result {
        EncodeLabelValue::encode(&self.0, encoder)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct OperationLabel {
    pub(super) operation: StaticValue,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct ResultLabel {
    pub(super) result: StaticValue,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct WatchLabel {
    pub(super) kind: StaticValue,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct QueueLabel {
    name: StaticValue,
}

impl QueueLabel {
    /// Labels a controller's queue with the name that upstream uses for the same queue.
    pub(super) fn of(controller: ControllerId) -> Self {
        Self {
            name: StaticValue(match controller {
                ControllerId::Slices => "endpoint_slice",
                ControllerId::Endpoints => "endpoint",
                ControllerId::Mirrors => "endpoint_slice_mirroring",
                ControllerId::Cidrs => "ipaddresses",
                // The other controllers have no upstream counterpart.
                other => other.name(),
            }),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct LeaseLabel {
    pub(super) name: String,
}

/// The setting from which a Service's endpoints get their topology hints, in upstream's labels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct HintingLabels {
    /// `Auto` or `Disabled`.
    pub topology: &'static str,
    /// The value of `spec.trafficDistribution`, if it applies.
    pub traffic_distribution: &'static str,
}

impl Default for HintingLabels {
    fn default() -> Self {
        Self { topology: "Disabled", traffic_distribution: "" }
    }
}
