//! Logs in shadow mode that a Service's slices are out of date, as when kube-controller-manager has stopped.
//!
//! The verdict follows the slices, so it would otherwise be wrong for all that time. Only the two differences that make it wrong are logged
//! here. They are judged with the default rules, because upstream neither keeps nor withdraws endpoints.

use std::sync::Arc;
use std::time::Duration;

use service_controller::controller::{ControllerId, Key};
use service_controller::report::format::{LASTED_MS, MISSING_ENDPOINTS, SLICES_CURRENT, STALE_ENDPOINTS};
use tokio::time::Instant;

use super::verdict::endpoints_in;
use super::{Logger, Name, other_controller};
use crate::cache::Index;
use crate::cache::verdict::EndpointRules;
use crate::objects::{Endpoint, Slice};

const TARGET: &str = ControllerId::Slices.names().target;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Difference {
    /// The slices have ready endpoints, but none of them should be ready.
    Stale,
    /// The slices have no ready endpoint, but should have one.
    Missing,
}

/// A difference that every comparison has found since some time.
#[derive(Debug)]
pub(super) struct OutOfDate {
    difference: Difference,
    since: Instant,
    is_logged: bool,
}

impl OutOfDate {
    fn end(&self, (namespace, service): &Name) {
        if self.is_logged {
            let controller = ControllerId::Slices.name();
            tracing::info!(target: TARGET, controller, namespace = &**namespace, service = &**service, "{SLICES_CURRENT}");
        }
    }
}

impl Logger<'_> {
    /// Call this in shadow mode when a Service or one of its pods has changed.
    pub(super) fn compare_soon(&mut self, name: Name) {
        self.log.comparisons.entry(name).or_default();
    }

    /// Call this when upstream has written a slice. It evidently works, so it gets another grace period.
    pub(super) fn restart_comparison(&mut self, name: &Name) {
        if let Some(Some(earlier)) = self.log.comparisons.insert(name.clone(), None) {
            earlier.end(name);
        }
    }

    /// Logs the differences that have lasted for `grace`, and the end of those that were logged.
    pub(super) fn compare_slices_with_pods(&mut self, grace: Duration) {
        for (name, mut earlier) in std::mem::take(&mut self.log.comparisons) {
            let key = Key::new(ControllerId::Slices, &name.0, &name.1);
            let slices = [self.slices(&key), self.slices(&other_controller(&key))].concat();
            let found = difference(self.index, &name, &slices).filter(|_| !self.log.external.serve(&name));
            if let Some(ended) = earlier.take_if(|earlier| Some(earlier.difference) != found) {
                ended.end(&name);
            }
            let Some(difference) = found else { continue };
            let mut current =
                earlier.unwrap_or(OutOfDate { difference, since: Instant::now(), is_logged: false });
            let lasted = current.since.elapsed();
            if lasted >= grace && !std::mem::replace(&mut current.is_logged, true) {
                tracing::warn!(
                    target: TARGET,
                    controller = ControllerId::Slices.name(),
                    namespace = &*name.0,
                    service = &*name.1,
                    { LASTED_MS } = u64::try_from(lasted.as_millis()).ok(),
                    "{}",
                    if difference == Difference::Stale { STALE_ENDPOINTS } else { MISSING_ENDPOINTS }
                );
            }
            self.log.comparisons.insert(name, Some(current));
        }
    }
}

/// For a Service that is up, the search ends at the first ready endpoint.
fn difference(index: &Index, (namespace, name): &Name, slices: &[Arc<Slice>]) -> Option<Difference> {
    let service =
        index.service(namespace, name).filter(|service| service.selects_pods() && !service.deleting)?;
    let (pods, rules) = (&index.namespace(namespace)?.pods, EndpointRules::with_defaults(service));
    let endpoints = service.slice_families().iter().flat_map(|family| endpoints_in(slices, *family));
    let mut ready = endpoints.filter(|endpoint| endpoint.is_ready()).peekable();
    if ready.peek().is_none() {
        let has_node = |node: &str| index.nodes.contains_key(node);
        let should_be_up =
            pods.pods_of(name).any(|pod| rules.is_ready(pod, pod.node.as_deref().is_some_and(has_node)));
        return should_be_up.then_some(Difference::Missing);
    }
    // Upstream keeps the endpoints of a deleted Node for a while, and their pods may still run.
    let is_current = |endpoint: &Endpoint| {
        let pod = endpoint.pod().and_then(|pod| pods.pod_of(name, pod));
        pod.is_some_and(|pod| {
            rules.is_ready(pod, true) && endpoint.addresses.iter().any(|ip| pod.ips.contains(ip))
        })
    };
    (!ready.any(is_current)).then_some(Difference::Stale)
}
