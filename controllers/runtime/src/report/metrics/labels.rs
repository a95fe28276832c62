//! The label sets of the controllers' Prometheus metrics.

use std::fmt;

use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder};

use crate::cache::Hinting;
use crate::controller::Controller;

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
pub(super) struct ReasonLabel {
    pub(super) reason: StaticValue,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct ResultLabel {
    pub(super) result: StaticValue,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct TrafficLabel {
    pub(super) traffic_distribution: StaticValue,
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
    pub(super) fn of(controller: Controller) -> Self {
        Self {
            name: StaticValue(match controller {
                Controller::Slices => "endpoint_slice",
                Controller::Endpoints => "endpoint",
                Controller::Mirrors => "endpoint_slice_mirroring",
                Controller::Cidrs => "ipaddresses",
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

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct HintingLabels {
    topology: StaticValue,
    traffic_distribution: StaticValue,
}

impl HintingLabels {
    pub(super) fn of(hinting: Hinting) -> Self {
        let (topology, traffic) = match hinting {
            Hinting::TopologyMode => ("Auto", ""),
            Hinting::Field(traffic) => ("Disabled", traffic.name()),
            Hinting::Off => ("Disabled", ""),
        };
        Self { topology: StaticValue(topology), traffic_distribution: StaticValue(traffic) }
    }
}
