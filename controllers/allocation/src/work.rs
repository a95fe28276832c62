//! The changes of the ledger (the cache of allocated cluster IPs and node ports), and the keys that they map to.
//!
//! A key with an empty name stands for all keys of its controller. That key is debounced, and its reconcile enqueues all the other keys.

use foldhash::HashSet;
use service_allocators::ServiceKey;
use service_client::text::{Text, Uid};
use service_client::watch::cache::ObjectName;
use service_controller::controller::Key;
use service_controller::reconcile::pacing::Urgency;
use service_controller::reconcile::{Attempt, Feed, WorkItem};
use service_controller::report::events::ObjectEvent;
use service_controller::report::trigger::Event;

use crate::ledger::{Changes, Ledger, LedgerCache};

/// How many Services are examined before the ledger's lock is released.
const SERVICES_PER_LOCK: usize = 512;

type Work = Vec<WorkItem<ObjectName>>;

/// The changes that the ledger publishes.
#[derive(Debug, Default)]
pub(crate) struct Feeds {
    pub(crate) services: Feed<(ObjectName, Event)>,
    pub(crate) values: Feed<ValueChange>,
    /// A ServiceCIDR, a NodePortRange or a ServicePool has changed.
    pub(crate) ranges: Feed<()>,
    /// Only the usage or the status of a range has changed.
    pub(crate) usage: Feed<()>,
    /// The status of this pool may have to change.
    pub(crate) pools: Feed<(ObjectName, Event)>,
}

/// An IPAddress or a NodePort has changed, or the rules for a value that one Service has or awaits.
#[derive(Clone, Debug)]
pub(crate) struct ValueChange {
    service: ObjectName,
    event: Event,
    object: Option<Text>,
}

impl Feeds {
    pub(crate) fn publish(&self, changes: Changes) {
        for (service, (event, object)) in changes.services {
            let service = name_of(&service);
            if matches!(event, Event::ServiceAdded | Event::ServiceChanged | Event::ServiceDeleted)
                && object.is_none()
            {
                self.services.publish(&(service, event));
            } else {
                self.values.publish(&ValueChange { service, event, object });
            }
        }
        let event = if changes.ranges { Event::RangesOrPools } else { Event::UsageChanged };
        for pool in changes.pools {
            self.pools.publish(&(ObjectName::new("", pool), event));
        }
        if changes.ranges {
            self.ranges.publish(&());
        } else if changes.usage {
            self.usage.publish(&());
        }
    }
}

pub(crate) fn service_of_value<C>(_: &C, ValueChange { service, event, object }: ValueChange) -> Work {
    vec![WorkItem::now(service, event).about(object.as_ref())]
}

/// Maps a change of the ranges to all keys.
pub(crate) fn all_in_ranges<C>(_: &C, (): ()) -> Work {
    everything(Urgency::Debounced, Event::RangesOrPools)
}

pub(crate) fn everything(urgency: Urgency, event: Event) -> Work {
    vec![WorkItem::new(ObjectName::new("", ""), urgency, event)]
}

/// Returns the Services that need work, including deleted Services that still have an IPAddress or NodePort. Most Services need no work,
/// and queueing all of them would take more memory than the ledger.
pub(crate) fn services_where(
    ledger: &Ledger,
    event: Event,
    needs_work: impl Fn(&LedgerCache, &ServiceKey) -> bool,
) -> Work {
    let services: Vec<ServiceKey> = ledger.with(|cache| {
        let parents = cache.records().filter_map(|record| record.parent.as_ref());
        let deleted: HashSet<&ServiceKey> =
            parents.filter(|parent| cache.service(parent).is_none()).collect();
        cache.services().map(|(service, _)| service).chain(deleted).cloned().collect()
    });
    let mut work = Vec::new();
    for chunk in services.chunks(SERVICES_PER_LOCK) {
        ledger.with(|cache| {
            let selected = chunk.iter().filter(|service| needs_work(cache, service));
            work.extend(selected.map(|service| WorkItem::now(name_of(service), event)));
        });
    }
    work
}

fn name_of(service: &ServiceKey) -> ObjectName {
    ObjectName::new(service.namespace(), service.name())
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
