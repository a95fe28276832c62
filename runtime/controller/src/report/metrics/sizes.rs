//! Sizes that are read from the caches at each scrape.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use service_client::leadership::Leadership;

use super::labels::{LeaseLabel, QueueLabel};
use crate::controller::ControllerId;

/// Returns the depth of a work queue and how many keys were added to it, or `None` if the queue has been dropped.
pub(super) type ReadQueue = Box<dyn Fn() -> Option<(usize, u64)> + Send>;

/// Reads the caches, the queues and the state of the leader election at each scrape.
#[derive(Clone, Default)]
pub(super) struct Source {
    measured: Arc<OnceLock<Box<dyn Collector>>>,
    queues: Arc<Mutex<BTreeMap<ControllerId, ReadQueue>>>,
    lease: Arc<OnceLock<(String, Leadership)>>,
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Source")
    }
}

impl Source {
    pub(super) fn attach(&self, measured: Box<dyn Collector>) {
        let _ = self.measured.set(measured);
    }

    pub(super) fn attach_queue(&self, controller: ControllerId, read: ReadQueue) {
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
        let measured = self.measured.get();
        let mut depths: BTreeMap<_, _> =
            self.queues.lock().iter().filter_map(|(controller, read)| Some((*controller, read()?))).collect();
        if measured.is_some() {
            for controller in ControllerId::UPSTREAM {
                depths.entry(controller).or_default();
            }
        }
        encode_queues(&mut encoder, depths)?;
        measured.map_or(Ok(()), |caches| caches.encode(encoder))
    }
}

#[allow(clippy::cast_possible_wrap)] // queue depths are far below `i64::MAX`
fn encode_queues(
    encoder: &mut DescriptorEncoder<'_>,
    depths: BTreeMap<ControllerId, (usize, u64)>,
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
