//! The EndpointSlices that have a health check, and the Events of slices.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use service_controllers_health::annotation::HEALTH_CHECK;

use crate::explain::related::Key;
use crate::explain::report::EventFacts;
use crate::objects::MetaWire;

#[derive(Debug, Default)]
pub(crate) struct Health {
    /// The annotated slices.
    pub slices: BTreeMap<Key, EndpointSlice>,
    /// Their names, by Service.
    pub of_service: BTreeMap<Key, BTreeSet<String>>,
    /// By slice.
    pub events: BTreeMap<Key, Vec<SliceEvent>>,
    /// The controller's `--health-check-cidrs`, if the user gave them.
    pub cidrs: Option<Vec<IpNet>>,
}

#[derive(Debug)]
pub(crate) struct SliceEvent {
    pub name: String,
    pub slice_uid: String,
    pub facts: EventFacts,
}

impl Health {
    /// Adds or replaces a slice of `service`.
    pub(super) fn add_slice(&mut self, meta: &MetaWire, service: &str, json: &[u8]) {
        let key = (meta.namespace.clone(), meta.name.clone());
        if self.slices.remove(&key).is_some() {
            let local = self.of_service.iter_mut().filter(|(service, _)| service.0 == key.0);
            local.for_each(|(_, names)| _ = names.remove(&key.1));
        }
        let is_annotated = meta.annotations.0.iter().any(|(key, _)| key == HEALTH_CHECK);
        if is_annotated && let Ok(slice) = crate::objects::stored::from_slice(json) {
            self.of_service.entry((key.0.clone(), service.to_owned())).or_default().insert(key.1.clone());
            self.slices.insert(key, slice);
        }
    }
}
