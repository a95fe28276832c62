//! Logs what other clients do to our slices. Without these lines, a reader of the log would take each edit for a lost line.

use std::sync::Arc;

use service_client::text::Text;
use service_controllers_runtime::cache::{Slice, SliceManager};
use service_controllers_runtime::controller::{Controller, Key};
use service_controllers_runtime::index::Home;
use service_controllers_runtime::report::format::{
    SLICE_EDITED, SLICE_REMOVED, print_newest, print_transition,
};
use service_controllers_runtime::report::reconcile::EndpointChanges;

use super::changes::{self, Changed, endpoints_of};
use crate::readiness::newest_version;
use crate::state::State;

impl State {
    /// Logs a watch event if it cannot come from our own write. Call this after the cache has the event, and before the overlay sees it.
    ///
    /// An edit that coincides with our own write is not logged. The timeline then finds a gap between versions.
    pub(crate) fn log_edit(
        &mut self,
        namespace: &Text,
        (manager, service): &Home,
        old: Option<&Arc<Slice>>,
        new: Option<&Arc<Slice>>,
    ) {
        let controller =
            if *manager == SliceManager::Slices { Controller::Slices } else { Controller::Mirrors };
        let key = Key::new(controller, namespace, service);
        let is_idle = self.keys.get(&key).is_some_and(|state| {
            state.logged.is_active && state.slices.is_empty() && state.logged.failed_write.is_none()
        });
        let is_repeated = old.map(|old| old.version) == new.map(|new| new.version);
        let Some(slice) = old.or(new).filter(|slice| is_idle && !is_repeated && !slice.deleting) else {
            return;
        };
        // The garbage collector deletes the slices of a deleted Service.
        if self.index.service(namespace, service).is_none_or(|service| service.deleting) {
            return;
        }

        let after = self.slices(&key);
        let before: Vec<_> =
            after.iter().filter(|other| other.name != slice.name).chain(old).cloned().collect();
        let [old_endpoints, new_endpoints] =
            [&before, &after].map(|slices| endpoints_of(slices.iter().map(Arc::as_ref)));
        let mut line = EndpointChanges::default();
        for Changed { endpoint, from, to, .. } in changes::between(&old_endpoints, &new_endpoints) {
            if from != to {
                line.transitions.extend(EndpointChanges::transition(endpoint, &print_transition(from, to)));
            }
        }
        // The lines about mirrored slices have no versions, so only a change of an endpoint matters there.
        if controller == Controller::Slices {
            line.newest = Some(print_newest(newest_version(&before), newest_version(&after)));
        } else if line.transitions.is_empty() {
            return;
        }
        line.edited_slice = Some(slice.name.to_string());
        line.waiting = self.waiting_pods(&key, &after, &[]);
        self.add_counts(&key, &after, &mut line);
        line.log(&key, None, if new.is_some() { SLICE_EDITED } else { SLICE_REMOVED });
    }
}
