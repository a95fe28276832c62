//! An entry of the ledger before it is created.

use service_allocators::ServiceKey;
use service_allocators::pools::Seconds;
use service_api::crds::NodePortSpec;

use crate::ledger::{Entry, EntryKind};
use crate::text::Uid;

/// An entry that should exist.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Draft {
    /// Its kind.
    pub(crate) kind: EntryKind,
    /// Its name.
    pub(crate) name: Box<str>,
    /// The Service that it is for.
    pub(crate) parent: ServiceKey,
    /// The UID of that Service.
    pub(crate) parent_uid: Uid,
    /// The spec, if it is a NodePort.
    pub(crate) port: Option<Box<NodePortSpec>>,
}

impl Draft {
    /// The entry as it is cached until its create has got a response.
    #[must_use]
    pub(crate) fn expected(&self, now: Seconds) -> Entry {
        Entry {
            kind: self.kind,
            name: self.name.clone(),
            uid: Uid::Absent,
            version: 0,
            parent: Some(self.parent.clone()),
            parent_uid: Some(self.parent_uid.clone()),
            managed: true,
            created: now,
            going: false,
            guarded: false,
            port: self.port.clone(),
        }
    }
}
