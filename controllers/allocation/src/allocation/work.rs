//! Maps changes of the ledger (the cache of allocated cluster IPs and node ports) to the work queue keys of its controllers.

use std::collections::BTreeMap;
use std::sync::Arc;

use foldhash::HashSet;
use service_allocators::ServiceKey;
use service_client::text::{Text, Uid};
use service_controllers_runtime::controller::{Controller, Key};
use service_controllers_runtime::reconcile::pacing::Urgency;
use service_controllers_runtime::reconcile::{Attempt, WorkItem, WorkQueue};
use service_controllers_runtime::report::events::ObjectEvent;
use service_controllers_runtime::report::trigger::Event;

use crate::ledger::{Changes, Ledger, LedgerCache};

/// How many Services are examined before the ledger's lock is released.
const SERVICES_PER_LOCK: usize = 512;

/// The work queues of the enabled controllers.
///
/// A key with an empty name stands for all keys of its controller. That key is debounced, and its reconcile enqueues all the other keys.
#[derive(Clone, Debug)]
pub(crate) struct Queues(pub(super) BTreeMap<Controller, Arc<WorkQueue>>);

impl Queues {
    /// Enqueues the keys that a change of the ledger affects.
    pub(crate) fn ledger_changed(&self, changes: &Changes) {
        let event = if changes.ranges { Event::RangesOrPools } else { Event::UsageChanged };
        for (controller, queue) in &self.0 {
            if *controller == Controller::PortRanges {
                if changes.ranges || changes.usage {
                    // A new range is reconciled immediately, because nothing protects it from deletion until it has its finalizer.
                    let urgency = if changes.ranges { Urgency::Now } else { Urgency::Debounced };
                    self.enqueue_everything(*controller, urgency, event);
                }
                continue;
            }
            if *controller == Controller::Pools {
                let urgency = if changes.ranges { Urgency::Now } else { Urgency::Debounced };
                for pool in &changes.pools {
                    self.enqueue(
                        Key::new(*controller, &Text::default(), &pool.as_str().into()),
                        urgency,
                        event,
                    );
                }
            } else {
                for (service, (event, object)) in &changes.services {
                    queue.enqueue(
                        WorkItem::new(key(*controller, service), Urgency::Now, *event).about(object.as_ref()),
                    );
                }
            }
            if changes.ranges {
                self.enqueue_everything(*controller, Urgency::Debounced, event);
            }
        }
    }

    pub(crate) fn enqueue_everything(&self, controller: Controller, urgency: Urgency, event: Event) {
        self.enqueue(Key::new(controller, &Text::default(), &Text::default()), urgency, event);
    }

    pub(crate) fn enqueue(&self, key: Key, urgency: Urgency, event: Event) {
        if let Some(queue) = self.0.get(&key.controller) {
            queue.enqueue(WorkItem::new(key, urgency, event));
        }
    }

    /// Enqueues the Services that need work, including deleted Services that still have an IPAddress or NodePort. Most Services need no
    /// work, and queueing all of them would take more memory than the ledger.
    pub(crate) fn enqueue_services(
        &self,
        controller: Controller,
        ledger: &Ledger,
        event: Event,
        needs_work: impl Fn(&LedgerCache, &ServiceKey) -> bool,
    ) {
        let services: Vec<ServiceKey> = ledger.with(|cache| {
            let parents = cache.records().filter_map(|record| record.parent.as_ref());
            let deleted: HashSet<&ServiceKey> =
                parents.filter(|parent| cache.service(parent).is_none()).collect();
            cache.services().map(|(service, _)| service).chain(deleted).cloned().collect()
        });
        for chunk in services.chunks(SERVICES_PER_LOCK) {
            let selected: Vec<&ServiceKey> =
                ledger.with(|cache| chunk.iter().filter(|service| needs_work(cache, service)).collect());
            for service in selected {
                self.enqueue(key(controller, service), Urgency::Now, event);
            }
        }
    }
}

fn key(controller: Controller, service: &ServiceKey) -> Key {
    Key::new(controller, &service.namespace().into(), &service.name().into())
}

/// The subject of a reconcile.
pub(crate) enum Subject {
    /// One Service, range or pool. Ranges and pools have an empty namespace.
    One(ServiceKey),
    /// All keys of the controller, with the event that triggered the reconcile.
    Everything(Event),
}

impl Subject {
    pub(crate) fn of(attempt: &Attempt) -> Self {
        let Key { namespace, name, .. } = attempt.key();
        if name.is_empty() {
            Self::Everything(attempt.first_event().unwrap_or(Event::Time))
        } else {
            Self::One(ServiceKey::new(&**namespace, &**name))
        }
    }
}

/// A warning Event about the Service of a key.
pub(crate) fn service_warning(
    key: &ServiceKey,
    uid: Uid,
    reason: &'static str,
    message: String,
) -> ObjectEvent {
    ObjectEvent {
        kind: "Service".into(),
        api_version: "v1".into(),
        namespace: key.namespace().into(),
        name: key.name().into(),
        uid,
        warning: true,
        reason,
        message,
    }
}
