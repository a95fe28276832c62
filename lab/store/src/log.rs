//! The bounded event log of one resource, which holds the most recent events, oldest first. It does no locking and wakes no watches.

use std::{collections::VecDeque, sync::Arc};

use super::{
    error::Gone,
    options::History,
    types::{EventType, Stored},
};

/// One change of one object, as a watch sees it.
#[derive(Debug)]
pub struct Event {
    /// The type of the change.
    pub ty: EventType,
    /// The revision of the change; equals `object.revision`.
    pub revision: u64,
    /// The new version. For a delete, it is the object's final state, and its revision is that of the delete.
    pub object: Arc<Stored>,
    /// The previous version, if there was one. Watches need it because an object can start or stop matching a selector.
    pub previous: Option<Arc<Stored>>,
}

impl Event {
    /// The number of bytes that only the log keeps in memory: the previous version, and the last state of a deleted object.
    fn retained_bytes(&self) -> usize {
        let deleted_bytes = if self.ty == EventType::Deleted { self.object.body.len() } else { 0 };
        size_of::<Self>() + deleted_bytes + self.previous.as_ref().map_or(0, |previous| previous.body.len())
    }
}

/// Events in the order of their revisions.
pub(super) struct Log {
    events: VecDeque<Arc<Event>>,
    limits: History,
    bytes: usize,
    oldest: u64,
}

impl Log {
    /// An empty log of a store that is at `revision`.
    pub(super) fn new(limits: History, revision: u64) -> Self {
        Self { events: VecDeque::new(), limits, bytes: 0, oldest: revision }
    }

    /// Returns the number of events, and the number of bytes that stay in memory only because of those events.
    pub(super) fn size(&self) -> (usize, usize) {
        (self.events.len(), self.bytes)
    }

    /// Appends an event, and evicts the oldest events until the log is within its limits.
    pub(super) fn push(&mut self, event: Arc<Event>) {
        self.bytes += event.retained_bytes();
        self.events.push_back(event);
        while self.events.len() > self.limits.max_events
            || (self.bytes > self.limits.max_bytes && self.events.len() > self.limits.min_events)
        {
            let Some(event) = self.events.pop_front() else { break };
            self.bytes -= event.retained_bytes();
            self.oldest = event.revision;
        }
    }

    /// Up to `limit` events after `revision`, oldest first.
    pub(super) fn after(&self, revision: u64, limit: usize) -> Result<Vec<Arc<Event>>, Gone> {
        self.check(revision)?;
        let from = self.events.partition_point(|event| event.revision <= revision);
        Ok(self.events.range(from..).take(limit).cloned().collect())
    }

    /// Whether the log has no event after `revision`.
    pub(super) fn has_no_event_after(&self, revision: u64) -> bool {
        self.events.back().is_none_or(|event| event.revision <= revision)
    }

    /// Checks that the log has every event after `revision`.
    pub(super) fn check(&self, revision: u64) -> Result<(), Gone> {
        if revision < self.oldest {
            return Err(Gone { requested: revision, oldest: self.oldest });
        }
        Ok(())
    }
}
