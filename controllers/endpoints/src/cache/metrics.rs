//! The metrics that are read from the cache at each scrape.

use std::fmt;
use std::sync::Weak;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use service_client::text::Text;
use service_controller::report::metrics::HintingLabels;

use crate::cache::anomalies::Anomalies;
use crate::cache::sizes::{Sizes, Slices};
use crate::cache::verdict::LeftOut;
use crate::objects::{Hinting, Traffic};

type Label = [(&'static str, &'static str); 1];

/// Gives the metrics access to the caches, which are read at each scrape.
pub trait Measured: Send + Sync {
    /// The current sizes of the caches.
    fn sizes(&self) -> Sizes;
    /// Counts the selected pods that are not endpoints, and the Services whose slices and Endpoints disagree.
    fn anomalies(&self) -> Anomalies;
    /// Counts the Services whose endpoints are kept during a node disruption.
    fn services_with_kept_endpoints(&self) -> usize;
    /// The namespace and name of each Service that is down.
    fn services_down(&self) -> Vec<(Text, Text)>;
    /// The number of silent Nodes.
    fn silent_nodes(&self) -> usize;
    /// The number of Nodes that renew their Lease but did not accept their last check.
    fn unprotected_nodes(&self) -> usize;
}

impl From<Hinting> for HintingLabels {
    fn from(hinting: Hinting) -> Self {
        match hinting {
            Hinting::TopologyMode => Self { topology: "Auto", ..Self::default() },
            Hinting::Field(traffic) => Self { traffic_distribution: traffic.name(), ..Self::default() },
            Hinting::Off => Self::default(),
        }
    }
}

/// Exports the sizes of the caches for as long as they exist.
#[derive(Debug)]
pub struct CacheMetrics(pub Weak<dyn Measured>);

impl Collector for CacheMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(measured) = self.0.upgrade() else { return Ok(()) };
        let sizes = measured.sizes();
        encode_caches(&mut encoder, &sizes)?;
        encode_slices(&mut encoder, "endpoint_slice_controller", sizes.slices)?;
        encode_slices(&mut encoder, "endpoint_slice_mirroring_controller", sizes.mirrors)?;
        encode_gauge(
            &mut encoder,
            "service_controller_services_with_kept_endpoints",
            "Services that send traffic only to pods whose kubelets have stopped reporting",
            measured.services_with_kept_endpoints(),
        )?;
        encode_gauge(
            &mut encoder,
            "service_controller_silent_nodes",
            "Nodes that neither renew their Lease nor answer",
            measured.silent_nodes(),
        )?;
        encode_gauge(
            &mut encoder,
            "service_controller_unprotected_nodes",
            "Nodes that renew their Lease but did not accept their last check, so that their loss would go unnoticed",
            measured.unprotected_nodes(),
        )?;
        encode_services_down(&mut encoder, &measured.services_down())?;
        encode_anomalies(&mut encoder, &measured.anomalies())
    }
}

fn encode_services_down(encoder: &mut DescriptorEncoder<'_>, services: &[(Text, Text)]) -> fmt::Result {
    let down = ConstGauge::new(1_i64);
    let help = "A series for each Service that has no serving ready endpoint, and an unready pod that is meant to run";
    let mut family =
        encoder.encode_descriptor("service_controller_service_down", help, None, down.metric_type())?;
    services.iter().try_for_each(|(namespace, service)| {
        down.encode(family.encode_family(&[("namespace", &**namespace), ("service", &**service)])?)
    })
}

#[allow(clippy::cast_possible_wrap)] // cache sizes are far below `i64::MAX`
fn encode_gauge(encoder: &mut DescriptorEncoder<'_>, name: &str, help: &str, value: usize) -> fmt::Result {
    let gauge = ConstGauge::new(value as i64);
    gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)
}

fn encode_slices(encoder: &mut DescriptorEncoder<'_>, prefix: &str, slices: Slices) -> fmt::Result {
    for (name, help, value) in [
        ("endpoints_desired", "Endpoints in managed EndpointSlices", slices.endpoints),
        ("num_endpoint_slices", "Managed EndpointSlices", slices.slices),
        ("desired_endpoint_slices", "EndpointSlices needed with perfect packing", slices.desired),
    ] {
        encode_gauge(encoder, &format!("{prefix}_{name}"), help, value)?;
    }
    Ok(())
}

#[allow(clippy::cast_possible_wrap)] // cache sizes are far below `i64::MAX`
fn encode_caches(encoder: &mut DescriptorEncoder<'_>, sizes: &Sizes) -> fmt::Result {
    for (name, help, value) in [
        ("service_controller_cache_pods", "Pods in the cache", sizes.pods),
        ("service_controller_cache_services", "Services in the cache", sizes.services),
        ("service_controller_cache_nodes", "Nodes in the cache", sizes.nodes),
        ("service_controller_cache_strings", "Distinct strings in the cache", sizes.strings),
    ] {
        encode_gauge(encoder, name, help, value)?;
    }
    let by_traffic: Family<Label, Gauge> = Family::default();
    for (traffic, services) in Traffic::ALL.into_iter().zip(sizes.by_traffic) {
        let label = [("traffic_distribution", traffic.name())];
        by_traffic.get_or_create(&label).set(services as i64);
    }
    by_traffic.encode(encoder.encode_descriptor(
        "endpoint_slice_controller_services_count_by_traffic_distribution",
        "Services by the value of spec.trafficDistribution",
        None,
        by_traffic.metric_type(),
    )?)
}

#[allow(clippy::cast_possible_wrap)] // cache sizes are far below `i64::MAX`
fn encode_anomalies(encoder: &mut DescriptorEncoder<'_>, found: &Anomalies) -> fmt::Result {
    let by_reason: Family<Label, Gauge> = Family::default();
    for (reason, pods) in LeftOut::OF_SLICES.into_iter().zip(found.left_out) {
        by_reason.get_or_create(&[("reason", reason.name())]).set(pods as i64);
    }
    by_reason.encode(encoder.encode_descriptor(
        "service_controller_pods_left_out",
        "Selected pods that are not endpoints, by reason",
        None,
        by_reason.metric_type(),
    )?)?;
    encode_gauge(
        encoder,
        "service_controller_endpoints_disagreements",
        "Services whose Endpoints and slices do not have the same number of ready addresses",
        found.disagreements,
    )
}
