//! Sizes that are read from the caches at each scrape.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};

use super::Measured;
use super::labels::{LeaseLabel, QueueLabel, ReasonLabel, StaticValue, TrafficLabel};
use crate::cache::Traffic;
use crate::controller::Controller;
use crate::index::anomalies::Anomalies;
use crate::index::sizes::{Sizes, Slices};
use crate::leadership::Leadership;
use crate::text::Text;
use crate::verdict::LeftOut;

/// Returns the depth of a work queue and how many keys were added to it, or `None` if the queue has been dropped.
pub(super) type ReadQueue = Box<dyn Fn() -> Option<(usize, u64)> + Send>;

/// Reads the caches, the queues and the state of the leader election at each scrape.
#[derive(Clone, Default)]
pub(super) struct Source {
    measured: Arc<OnceLock<Weak<dyn Measured>>>,
    queues: Arc<Mutex<BTreeMap<Controller, ReadQueue>>>,
    lease: Arc<OnceLock<(String, Leadership)>>,
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Source")
    }
}

impl Source {
    pub(super) fn attach(&self, measured: Weak<dyn Measured>) {
        let _ = self.measured.set(measured);
    }

    pub(super) fn attach_queue(&self, controller: Controller, read: ReadQueue) {
        self.queues.lock().insert(controller, read);
    }

    pub(super) fn attach_lease(&self, lease: &str, leadership: Leadership) {
        let _ = self.lease.set((lease.to_owned(), leadership));
    }
}

impl Collector for Source {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        if let Some((lease, leadership)) = self.lease.get() {
            let leads: Family<LeaseLabel, Gauge> = Family::default();
            leads.get_or_create(&LeaseLabel { name: lease.clone() }).set(leadership.check().is_ok().into());
            leads.encode(encoder.encode_descriptor(
                "leader_election_master_status",
                "Whether this process holds the named Lease",
                None,
                leads.metric_type(),
            )?)?;
        }
        let measured = self.measured.get().and_then(Weak::upgrade);
        let mut depths: BTreeMap<_, _> =
            self.queues.lock().iter().filter_map(|(controller, read)| Some((*controller, read()?))).collect();
        if measured.is_some() {
            for controller in Controller::UPSTREAM {
                depths.entry(controller).or_default();
            }
        }
        encode_queues(&mut encoder, depths)?;
        let Some(measured) = measured else { return Ok(()) };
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
    let by_traffic: Family<TrafficLabel, Gauge> = Family::default();
    for (traffic, services) in Traffic::ALL.into_iter().zip(sizes.by_traffic) {
        let label = TrafficLabel { traffic_distribution: StaticValue(traffic.name()) };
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
    let by_reason: Family<ReasonLabel, Gauge> = Family::default();
    for (reason, pods) in LeftOut::OF_SLICES.into_iter().zip(found.left_out) {
        by_reason.get_or_create(&ReasonLabel { reason: StaticValue(reason.name()) }).set(pods as i64);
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

#[allow(clippy::cast_possible_wrap)] // queue depths are far below `i64::MAX`
fn encode_queues(
    encoder: &mut DescriptorEncoder<'_>,
    depths: BTreeMap<Controller, (usize, u64)>,
) -> fmt::Result {
    let depth: Family<QueueLabel, Gauge> = Family::default();
    let adds: Family<QueueLabel, Counter> = Family::default();
    for (controller, (waiting, added)) in depths {
        let label = QueueLabel::of(controller);
        depth.get_or_create(&label).set(waiting as i64);
        adds.get_or_create(&label).inc_by(added);
    }
    depth.encode(encoder.encode_descriptor(
        "workqueue_depth",
        "Keys waiting in the queue",
        None,
        depth.metric_type(),
    )?)?;
    adds.encode(encoder.encode_descriptor("workqueue_adds", "Keys added", None, adds.metric_type())?)
}
