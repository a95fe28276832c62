//! Pure functions that plan the `Endpoints` object of a Service from its pods.

use std::sync::Arc;

use service_api::keys;
use service_client::objects::metadata::{Seconds, rfc3339};
use service_client::text::{Labels, Uid};

use crate::cache::Index;
use crate::cache::endpoints::EndpointsObject;
use crate::cache::verdict::{self, EndpointRules};
use crate::objects::subsets::{Repacker, Subset, SubsetAddress, digest};
use crate::objects::{Pod, Port, Service, Target, target_ports};

/// The maximum number of addresses in an `Endpoints` object.
pub const CAPACITY: usize = 1000;

/// The desired state of a Service's `Endpoints` object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Desired {
    /// The subsets.
    pub subsets: Vec<Subset>,
    /// Whether addresses were dropped because there are more than [`CAPACITY`].
    pub truncated: bool,
    /// The labels.
    pub labels: Labels,
}

impl Desired {
    /// The numbers of ready and unready addresses.
    #[must_use]
    pub(crate) fn addresses(&self) -> (usize, usize) {
        let counts = self.subsets.iter().map(|subset| (subset.ready.len(), subset.not_ready.len()));
        counts.fold((0, 0), |sum, count| (sum.0 + count.0, sum.1 + count.1))
    }
}

/// The desired `Endpoints` of a cached Service. Only its primary IP family is included.
///
/// A pod is left out if it is terminating or has no Node, unless the Service has `publishNotReadyAddresses`. As with upstream, it does not
/// matter whether the Node exists.
#[must_use]
pub fn of_service(index: &Index, service: &Service) -> Desired {
    let rules = EndpointRules::with_nodes(index, service, |_| true);
    let namespace = index.namespace(&service.namespace);
    let pods = namespace.into_iter().flat_map(|namespace| namespace.pods.pods_of(&service.name));
    let mut packer = Repacker::default();
    let mut last: Option<(&Pod, Vec<Port>)> = None;
    for pod in pods {
        // The target ports of the previous pod are reused if both pods have the same container ports.
        let reusable = last.take_if(|(other, _)| Arc::ptr_eq(&other.named_ports, &pod.named_ports));
        let resolved = reusable.map_or_else(
            || target_ports::resolve(service, pod).iter().cloned().collect(),
            |(_, ports)| ports,
        );
        if let Ok(ready) = rules.in_endpoints(pod, pod.node.is_some(), !resolved.is_empty())
            && let Some(address) = address(service, pod)
        {
            packer.add(address, ready, &resolved);
        }
        last = Some((pod, resolved));
    }
    let mut subsets = packer.finish();
    let truncated = truncate(&mut subsets);
    // The API server rejects the whole object if a subset has no addresses.
    subsets.retain(|subset| !subset.is_empty());
    Desired { subsets, truncated, labels: labels(service) }
}

fn address(service: &Service, pod: &Pod) -> Option<SubsetAddress> {
    let ip = verdict::endpoints_address(service, pod)?;
    Some(SubsetAddress {
        ip: ip.clone(),
        hostname: pod.hostname.clone().filter(|_| pod.subdomain.as_ref() == Some(&service.name)),
        node: pod.node.clone(),
        target: Some(Target::Pod { name: pod.name.clone(), uid: pod.uid.clone() }),
    })
}

/// The labels of a Service's `Endpoints`.
#[must_use]
pub(crate) fn labels(service: &Service) -> Labels {
    let labels = service.labels.without(|key| key == keys::HEADLESS);
    let labels = if service.headless { labels.with(keys::HEADLESS, "") } else { labels };
    labels.with(keys::ENDPOINTS_MANAGED_BY, keys::ENDPOINTS_MANAGER)
}

/// Truncates the addresses to [`CAPACITY`], and returns whether any were dropped. Ready addresses have priority, and each subset is
/// truncated in proportion to its size.
fn truncate(subsets: &mut [Subset]) -> bool {
    let ready: usize = subsets.iter().map(|s| s.ready.len()).sum();
    let not_ready_count: usize = subsets.iter().map(|s| s.not_ready.len()).sum();
    if ready + not_ready_count <= CAPACITY {
        return false;
    }
    let truncates_ready = ready > CAPACITY;
    let (total, room) = if truncates_ready { (ready, CAPACITY) } else { (not_ready_count, CAPACITY - ready) };
    let mut remaining_room = room;
    for subset in subsets {
        let list = if truncates_ready { &mut subset.ready } else { &mut subset.not_ready };
        let share = (list.len() * room).div_ceil(total).min(remaining_room);
        list.truncate(share);
        remaining_room -= list.len();
        if truncates_ready {
            subset.not_ready.clear();
        }
    }
    true
}

/// The value of the annotation `over-capacity` on a truncated object.
const TRUNCATED: &str = "truncated";

/// Returns the object to write, annotated with the `trigger` time, or `None` if the `existing` object is already up to date.
#[must_use]
pub fn after(
    existing: Option<&EndpointsObject>,
    desired: &Desired,
    trigger: Option<Seconds>,
) -> Option<EndpointsObject> {
    let digest = Some(digest(&desired.subsets));
    if let Some(existing) = existing {
        // A missing `managed-by` label is no reason to write, because upstream's controller before Kubernetes 1.33 would remove it again.
        let ignored = |key: &str| key == keys::ENDPOINTS_MANAGED_BY && existing.labels.get(key).is_none();
        let over_capacity = existing.annotations.get(keys::OVER_CAPACITY).map(|value| &**value);
        if existing.digest == digest
            && existing.labels.equal_without(&desired.labels, ignored)
            && over_capacity == desired.truncated.then_some(TRUNCATED)
        {
            return None;
        }
    }
    let before = existing.map_or_default(|object| object.annotations.clone());
    let mut annotations = before.without(|key| key == keys::TRIGGER_TIME || key == keys::OVER_CAPACITY);
    if let Some(time) = trigger {
        annotations = annotations.with(keys::TRIGGER_TIME, &rfc3339(time));
    }
    if desired.truncated {
        annotations = annotations.with(keys::OVER_CAPACITY, TRUNCATED);
    }
    Some(EndpointsObject {
        uid: Uid::Absent,
        version: 0,
        labels: desired.labels.clone(),
        annotations,
        owners: existing.map_or_default(|object| Arc::clone(&object.owners)),
        finalizers: existing.map_or_default(|object| Arc::clone(&object.finalizers)),
        deleting: false,
        digest,
        ready: desired.addresses().0,
        subsets: None,
    })
}
