//! The EndpointSlices that have a health check, and the Events of slices.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use service_api::keys;
use service_client::objects::metadata::label;
use service_client::objects::{EndpointsWire, MetaWire, SliceWire, stored};
use service_endpoints::health::annotation::HEALTH_CHECK;

use crate::explain::related::Key;
use crate::explain::report::EventSummary;

#[derive(Debug, Default)]
pub(crate) struct Health {
    /// The slices that have the health check annotation.
    pub(crate) slices: BTreeMap<Key, EndpointSlice>,
    /// The names of the annotated slices, by Service.
    pub(crate) of_service: BTreeMap<Key, BTreeSet<String>>,
    /// The Services whose Endpoints object has the annotation. The annotation has no effect on an Endpoints object.
    pub(crate) annotated_endpoints: BTreeSet<Key>,
    /// The slices and Endpoints objects that list ready addresses but have no health check, by Service and then by `Kind name`.
    pub(crate) unchecked: BTreeMap<Key, BTreeMap<String, Unchecked>>,
    /// The Events of each slice.
    pub(crate) events: BTreeMap<Key, Vec<SliceEvent>>,
    /// The controller's `--health-check-cidrs`, if the user gave them.
    pub(crate) cidrs: Option<Vec<IpNet>>,
}

#[derive(Debug)]
pub(crate) struct SliceEvent {
    pub(crate) name: String,
    pub(crate) slice_uid: String,
    pub(crate) details: EventSummary,
}

/// The ready addresses of a slice or an Endpoints object that has no health check.
#[derive(Debug)]
pub(crate) struct Unchecked {
    /// Whether the addresses come from an Endpoints object, directly or through a mirrored slice.
    pub(crate) is_from_endpoints: bool,
    pub(crate) port_names: Vec<String>,
    pub(crate) ready: Vec<IpAddr>,
}

impl Health {
    /// Adds or replaces a slice of `service`.
    pub(super) fn add_slice(&mut self, wire: &SliceWire, service: &str, json: &[u8]) {
        let meta = &wire.metadata;
        let key = (meta.namespace.clone(), meta.name.clone());
        let service = (meta.namespace.clone(), service.to_owned());
        if self.slices.remove(&key).is_some() {
            let local = self.of_service.iter_mut().filter(|(service, _)| service.0 == key.0);
            local.for_each(|(_, names)| _ = names.remove(&key.1));
        }
        if is_annotated(meta)
            && let Ok(slice) = stored::from_slice(json)
        {
            self.of_service.entry(service.clone()).or_default().insert(key.1.clone());
            self.slices.insert(key, slice);
        }
        let manager = label(meta, keys::MANAGED_BY);
        let is_mirror = manager == Some(keys::MIRROR_MANAGER);
        let is_unchecked = is_mirror || (!is_annotated(meta) && manager != Some(keys::SLICE_MANAGER));
        let ready =
            wire.endpoints.iter().filter(|endpoint| is_unchecked && endpoint.conditions.ready != Some(false));
        let unchecked = Unchecked {
            is_from_endpoints: is_mirror,
            port_names: wire.ports.iter().map(|port| port.name.clone().unwrap_or_default()).collect(),
            ready: ready.filter_map(|endpoint| endpoint.addresses.first()?.parse().ok()).collect(),
        };
        self.set_unchecked(service, format!("EndpointSlice {}", meta.name), unchecked);
    }

    /// Adds or replaces an Endpoints object.
    pub(super) fn add_endpoints(&mut self, wire: &EndpointsWire) {
        let meta = &wire.metadata;
        let service = (meta.namespace.clone(), meta.name.clone());
        if is_annotated(meta) {
            self.annotated_endpoints.insert(service.clone());
        } else {
            self.annotated_endpoints.remove(&service);
        }
        let is_mirrored = label(meta, keys::SKIP_MIRROR) != Some("true");
        let addresses = wire.subsets.iter().flat_map(|subset| &subset.addresses);
        let written_by_hand = addresses.filter(|address| is_mirrored && address.target_ref.is_none());
        let unchecked = Unchecked {
            is_from_endpoints: true,
            port_names: wire
                .subsets
                .iter()
                .flat_map(|subset| &subset.ports)
                .map(|port| port.name.clone())
                .collect(),
            ready: written_by_hand.filter_map(|address| address.ip.parse().ok()).collect(),
        };
        self.set_unchecked(service, format!("Endpoints {}", meta.name), unchecked);
    }

    fn set_unchecked(&mut self, service: Key, object: String, unchecked: Unchecked) {
        if !unchecked.ready.is_empty() {
            self.unchecked.entry(service).or_default().insert(object, unchecked);
        } else if let Some(objects) = self.unchecked.get_mut(&service) {
            objects.remove(&object);
        }
    }
}

fn is_annotated(meta: &MetaWire) -> bool {
    meta.annotations.get(HEALTH_CHECK).is_some()
}
