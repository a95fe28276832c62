//! An EndpointSlice while it is being planned.

use std::sync::Arc;

use crate::objects::{Endpoint, Ports, Slice};

/// What the plan does with a slice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Keep,
    /// Updates the slice, or creates it if it does not exist.
    Write,
    Delete,
}

/// The planned state of one slice.
#[derive(Debug)]
pub(super) struct Draft {
    /// The stored slice, or `None` for a new one.
    pub(crate) existing: Option<Arc<Slice>>,
    pub(crate) ports: Ports,
    /// The list is shared with the stored slice until an endpoint changes.
    pub(crate) endpoints: Arc<Vec<Endpoint>>,
    pub(crate) action: Action,
    /// Whether the stored slice has wrong labels, ports or endpoints. As in upstream, wrong hints do not count.
    /// An outdated slice is the first to get new endpoints, and its labels are copied from the Service again.
    pub(crate) is_outdated: bool,
}

impl Draft {
    pub(super) fn new_slice(ports: Ports) -> Self {
        Self { existing: None, ports, endpoints: Arc::default(), action: Action::Write, is_outdated: false }
    }

    pub(super) fn unchanged(slice: &Arc<Slice>) -> Self {
        Self {
            existing: Some(Arc::clone(slice)),
            ports: slice.ports.clone(),
            endpoints: Arc::clone(&slice.endpoints),
            action: Action::Keep,
            is_outdated: false,
        }
    }

    pub(super) fn mark_outdated(&mut self) {
        self.action = Action::Write;
        self.is_outdated = true;
    }

    /// Replaces the endpoints at the given indexes, which must be ascending. A replacement of `None` removes the endpoint. A slice that
    /// becomes empty is deleted.
    pub(super) fn replace_endpoints(&mut self, replacements: Vec<(usize, Option<Endpoint>)>) {
        let endpoints = Arc::make_mut(&mut self.endpoints);
        for (index, replacement) in replacements.into_iter().rev() {
            if let Some(endpoint) = replacement {
                endpoints[index] = endpoint;
            } else {
                endpoints.remove(index);
            }
        }
        self.mark_outdated();
        if self.endpoints.is_empty() {
            self.action = Action::Delete;
        }
    }

    pub(super) fn has_shrunk(&self) -> bool {
        self.existing.as_ref().is_some_and(|slice| self.endpoints.len() < slice.endpoints.len())
    }

    pub(super) fn is_deleted(&self) -> bool {
        self.action == Action::Delete
    }

    pub(super) fn is_created_or_deleted(&self) -> bool {
        self.existing.is_none() || self.is_deleted()
    }
}
