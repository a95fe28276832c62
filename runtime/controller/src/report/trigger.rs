//! Why a key is reconciled: the first event since its last reconcile, and how many followed.
//!
//! Recording an event is cheap. The description is built only when it is logged.

use std::fmt;
use std::sync::Arc;

use service_client::text::Text;

use super::format::event;

/// An event that triggers a reconcile.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// The controller starts.
    Start,
    /// A Service was added.
    ServiceAdded,
    /// A Service changed.
    ServiceChanged,
    /// A Service was deleted.
    ServiceDeleted,
    /// A pod was added.
    PodAdded,
    /// A pod changed in a way that no other variant describes.
    PodChanged,
    /// A pod was deleted.
    PodDeleted,
    /// A pod is ready now.
    PodReady,
    /// A pod is not ready any more.
    PodNotReady,
    /// A pod is terminating.
    PodTerminating,
    /// A node was added, or changed its zone.
    NodeChanged,
    /// The zones' shares of the CPU changed.
    ZoneShares,
    /// Another client changed a slice.
    SliceChanged,
    /// Another client deleted a slice.
    SliceDeleted,
    /// Another client created or changed an `Endpoints` object.
    EndpointsChanged,
    /// Another client deleted an `Endpoints` object.
    EndpointsDeleted,
    /// A ServiceCIDR or one of its addresses changed.
    RangeChanged,
    /// An IPAddress was added.
    AddressAdded,
    /// An IPAddress changed.
    AddressChanged,
    /// An IPAddress was deleted.
    AddressDeleted,
    /// A NodePort was added.
    NodePortAdded,
    /// A NodePort changed.
    NodePortChanged,
    /// A NodePort was deleted.
    NodePortDeleted,
    /// An address or a port was released, and a Service may be waiting for it.
    ValueReleased,
    /// A ServiceCIDR, a NodePortRange or a ServicePool changed.
    RangesOrPools,
    /// The usage of a range or pool changed, because addresses or ports were allocated or released.
    UsageChanged,
    /// A timer expired. The previous reconcile had asked to be repeated after a delay.
    Time,
    /// It is the turn of a Service in the periodic resync.
    Resync,
}

impl Event {
    /// Whether the event is about a pod.
    #[must_use]
    pub const fn is_of_pod(self) -> bool {
        matches!(
            self,
            Self::PodAdded
                | Self::PodChanged
                | Self::PodDeleted
                | Self::PodReady
                | Self::PodNotReady
                | Self::PodTerminating
        )
    }

    /// Returns the kind of the event's object (empty if the event has no object), and a description of what happened.
    const fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::Start => ("", "start of the controller"),
            Self::ServiceAdded => ("service", "added"),
            Self::ServiceChanged => ("service", "changed"),
            Self::ServiceDeleted => ("service", "deleted"),
            Self::PodAdded => ("pod", "added"),
            Self::PodChanged => ("pod", "changed"),
            Self::PodDeleted => ("pod", "deleted"),
            Self::PodReady => ("pod", "ready"),
            Self::PodNotReady => ("pod", "not ready"),
            Self::PodTerminating => ("pod", "terminating"),
            Self::NodeChanged => ("node", "added or changed"),
            Self::ZoneShares => ("node", "changed the zones' shares of CPU"),
            Self::SliceChanged => ("endpointslice", "changed by another client"),
            Self::SliceDeleted => ("endpointslice", "deleted by another client"),
            Self::EndpointsChanged => ("endpoints", "changed"),
            Self::EndpointsDeleted => ("endpoints", "deleted"),
            Self::RangeChanged => ("", "service CIDRs or addresses"),
            Self::AddressAdded => ("ipaddress", "added"),
            Self::AddressChanged => ("ipaddress", "changed"),
            Self::AddressDeleted => ("ipaddress", "deleted"),
            Self::NodePortAdded => ("nodeport", "added"),
            Self::NodePortChanged => ("nodeport", "changed"),
            Self::NodePortDeleted => ("nodeport", "deleted"),
            Self::ValueReleased => ("", "an address or port was released"),
            Self::RangesOrPools => ("", "a range or pool changed"),
            Self::UsageChanged => ("", "allocations changed"),
            Self::Time => ("", "scheduled recheck"),
            Self::Resync => ("", "periodic resync"),
        }
    }
}

/// The events that led to a reconcile.
#[derive(Clone, Debug, Default)]
pub struct Trigger {
    first: Option<(Event, Option<Text>)>,
    /// How many events followed the first.
    more: u32,
    retry: bool,
    /// What changed in the Service, such as its selector.
    detail: Option<Text>,
}

impl Trigger {
    /// The trigger for an event that names no object.
    #[must_use]
    pub const fn of(event: Event) -> Self {
        Self { first: Some((event, None)), more: 0, retry: false, detail: None }
    }

    /// Records an event. `name` is the name of the object that the event is about.
    pub(crate) fn record(&mut self, event: Event, name: Option<&Text>) {
        match self.first {
            None => self.first = Some((event, name.map(Arc::clone))),
            Some(_) => self.more = self.more.saturating_add(1),
        }
    }

    /// Records a description of what the latest event changed. `None` keeps the earlier description.
    pub(crate) fn describe(&mut self, detail: Option<Text>) {
        self.detail = detail.or(self.detail.take());
    }

    /// Prepares the trigger of a retry. `failed` is the trigger of the failed reconcile, and `self` has the events that arrived since that
    /// reconcile began. Afterwards, `self` has the events of both.
    pub(crate) fn merge_failed(&mut self, failed: Self) {
        let newer_events = self.more + u32::from(self.first.is_some());
        let detail = self.detail.take().or(failed.detail);
        *self =
            Self { first: failed.first, more: failed.more.saturating_add(newer_events), retry: true, detail };
    }

    /// The first event.
    #[must_use]
    pub(crate) fn event(&self) -> Option<Event> {
        self.first.as_ref().map(|(event, _)| *event)
    }

    /// The log field `event`.
    pub(super) fn event_field(&self) -> &'static str {
        match self.event() {
            Some(Event::Start) => event::START,
            Some(Event::ServiceAdded) => event::SERVICE_ADDED,
            Some(Event::ServiceChanged) => event::SERVICE_CHANGED,
            Some(Event::EndpointsChanged | Event::EndpointsDeleted) => event::ENDPOINTS,
            Some(first) if first.is_of_pod() => event::POD,
            _ => event::OTHER,
        }
    }

    /// What changed in the Service, for the log field `changed`.
    pub(super) fn detail(&self) -> Option<&str> {
        self.detail.as_deref()
    }
}

impl fmt::Display for Trigger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.first {
            None => f.write_str("unknown")?,
            Some((event, name)) => match (event.describe(), name) {
                ((kind, what), Some(name)) if !kind.is_empty() => write!(f, "{kind} {name} {what}")?,
                ((kind, what), None) if !kind.is_empty() => write!(f, "{kind} {what}")?,
                ((_, what), _) => f.write_str(what)?,
            },
        }
        match self.more {
            0 => {}
            1 => f.write_str(" and 1 more event")?,
            more => write!(f, " and {more} more events")?,
        }
        if let Some(detail) = &self.detail {
            write!(f, " ({detail})")?;
        }
        f.write_str(if self.retry { ", again" } else { "" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_event_is_named_and_the_others_are_counted() {
        let mut trigger = Trigger::default();
        assert_eq!(trigger.to_string(), "unknown");
        trigger.record(Event::PodNotReady, Some(&"web-1".into()));
        assert_eq!(trigger.to_string(), "pod web-1 not ready");
        trigger.record(Event::PodReady, Some(&"web-2".into()));
        assert_eq!(trigger.to_string(), "pod web-1 not ready and 1 more event");
        trigger.record(Event::ServiceChanged, None);
        assert_eq!(trigger.to_string(), "pod web-1 not ready and 2 more events");
        assert_eq!(Trigger::of(Event::Time).to_string(), "scheduled recheck");
        assert_eq!(Trigger::of(Event::ServiceAdded).to_string(), "service added");
    }

    #[test]
    fn a_retry_keeps_its_first_event() {
        let (mut failed, mut newer_events) = (Trigger::of(Event::ServiceChanged), Trigger::default());
        failed.record(Event::PodReady, Some(&"web-1".into()));
        newer_events.record(Event::PodDeleted, Some(&"web-2".into()));
        newer_events.merge_failed(failed);
        assert_eq!(newer_events.to_string(), "service changed and 2 more events, again");
    }
}
