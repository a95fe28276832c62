//! The invariants that the fault simulation checks for EndpointSlices and Endpoints. An address is *published* if such an object lists it.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::history::{Change, Objects, array_items};
use super::progress::{Work, WorkKind};
use super::server::Invariants;

/// The address of the anchor pod, which every Service selects and which stays ready.
pub(super) const ANCHOR: &str = "10.1.0.1";
const ANCHOR_V6: &str = "fd00:1::1";
/// A Service that is edited, deleted and recreated. Only its eventual state is checked.
pub(super) const SCRATCH: &str = "default/scratch";
pub(super) const SERVICE_NAME: &str = "kubernetes.io/service-name";
pub(super) const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
pub(super) const ZONE: &str = "topology.kubernetes.io/zone";

/// Whether each address is ready. No two pods have the same address, except the anchor pods of different namespaces.
type Addresses = BTreeMap<String, bool>;

#[derive(Default)]
pub(super) struct Published {
    /// For each address, the history of its pod's readiness, oldest first. `None` is appended once the pod is deleted.
    pod_states: BTreeMap<String, Vec<Option<bool>>>,
    /// For each address, the Node of its pod.
    nodes: BTreeMap<String, String>,
    /// The addresses whose Node has been deleted. The controller may remove such an address because of the missing Node. So the removal
    /// does not prove that the controller has seen the pod's deletion.
    on_deleted_nodes: BTreeSet<String>,
    /// For each resource, Service and address, an index into `pod_states`. The controller has already published that state,
    /// so it must not publish an earlier state.
    earliest_state_index: BTreeMap<(&'static str, String, String), usize>,
    /// The anchor pod addresses that have been published as ready. Each entry has the resource, the Service and the address.
    ready_anchors: BTreeSet<(&'static str, String, &'static str)>,
    /// A restore can bring back Endpoints whose Service is gone. As with upstream, they stay until the controller starts again.
    was_restored: bool,
}

pub(super) fn is_mirrored(slice: &Value) -> bool {
    slice["metadata"]["labels"][MANAGED_BY] == "endpointslicemirroring-controller.k8s.io"
}

fn is_terminating(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_string()
}

pub(super) fn is_ready(pod: &Value) -> bool {
    pod["status"]["conditions"][0]["status"] == "True" && !is_terminating(pod)
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

/// The Service of a slice or an Endpoints object.
fn service_of(object: &Value) -> String {
    let metadata = &object["metadata"];
    let name = metadata["labels"].get(SERVICE_NAME).unwrap_or(&metadata["name"]);
    format!("{}/{}", text(&metadata["namespace"]), text(name))
}

/// The addresses in a slice or an Endpoints object.
pub(super) fn listed_addresses(object: &Value) -> Addresses {
    if is_terminating(object) {
        return Addresses::new();
    }
    let endpoints = array_items(&object["endpoints"]);
    let mut all: Addresses = endpoints
        .map(|endpoint| (text(&endpoint["addresses"][0]), endpoint["conditions"]["ready"] == true))
        .collect();
    for subset in array_items(&object["subsets"]) {
        all.extend(array_items(&subset["notReadyAddresses"]).map(|address| (text(&address["ip"]), false)));
        all.extend(array_items(&subset["addresses"]).map(|address| (text(&address["ip"]), true)));
    }
    all
}

/// The slices or the Endpoints object of a Service.
fn objects_of<'a>(objects: &'a Objects, resource: &str, service: &'a str) -> impl Iterator<Item = &'a Value> {
    let of_service = objects
        .all(resource)
        .filter(move |(key, object)| key.starts_with(service) && service_of(object) == service);
    of_service.map(|(_, object)| &**object).filter(|object| !is_terminating(object))
}

/// The addresses in all objects of a Service, with duplicates.
fn published(objects: &Objects, resource: &str, service: &str) -> Vec<(String, bool)> {
    objects_of(objects, resource, service).flat_map(listed_addresses).collect()
}

fn addresses_of(pod: &Value) -> impl Iterator<Item = String> {
    array_items(&pod["status"]["podIPs"]).map(|address| text(&address["ip"]))
}

/// The addresses that a Service should have in `resource`. Returns `None` if the controllers do not manage those addresses.
fn desired(objects: &Objects, resource: &str, key: &str) -> Option<Addresses> {
    let Some(service) = objects.get("services", key) else { return Some(Addresses::new()) };
    let Some(selector) = service["spec"]["selector"].as_object() else {
        let mirrored =
            || objects.get("endpoints", key).map_or_default(|endpoints| listed_addresses(endpoints));
        return (resource == "endpointslices").then(mirrored);
    };
    let selected = objects.all("pods").map(|(_, pod)| pod).filter(|pod| {
        selector.iter().all(|(label, value)| pod["metadata"]["labels"][label] == *value)
            && pod["metadata"]["namespace"] == service["metadata"]["namespace"]
            && (resource == "endpointslices" || !is_terminating(pod))
    });
    // A pod's first address is IPv4, and an Endpoints object lists only the first IP family.
    let families =
        if resource == "endpoints" { 1 } else { array_items(&service["spec"]["ipFamilies"]).count() };
    let endpoints = |pod| addresses_of(pod).take(families).map(move |address| (address, is_ready(pod)));
    Some(selected.flat_map(|pod| endpoints(pod)).collect())
}

/// Checks the endpoints in a Service's slices. Returns the address of each endpoint whose zone or hint differs from the zone of its Node.
fn addresses_with_wrong_zone(objects: &Objects, key: &str) -> Vec<String> {
    let Some(service) =
        objects.get("services", key).filter(|service| service["spec"]["selector"].is_object())
    else {
        return Vec::new();
    };
    let has_hints = service["spec"]["trafficDistribution"].is_string();
    let has_wrong_zone = |endpoint: &&Value| {
        let node = endpoint["nodeName"].as_str().and_then(|name| objects.get("nodes", name));
        node.is_some_and(|node| {
            let zone = &node["metadata"]["labels"][ZONE];
            let needs_hint = has_hints && endpoint["conditions"]["ready"] == true;
            endpoint["zone"] != *zone || (needs_hint && endpoint["hints"]["forZones"][0]["name"] != *zone)
        })
    };
    let endpoints =
        objects_of(objects, "endpointslices", key).flat_map(|slice| array_items(&slice["endpoints"]));
    endpoints.filter(has_wrong_zone).map(|endpoint| text(&endpoint["addresses"][0])).collect()
}

impl Published {
    /// The pending work on one resource of a Service. Each address is a separate piece of work, so that a write for one pod does not reset
    /// the deadline of another pod.
    fn pending_of(&self, objects: &Objects, resource: &'static str, key: &str) -> Vec<Work> {
        if self.was_restored && resource == "endpoints" && objects.get("services", key).is_none() {
            return Vec::new();
        }
        let Some(desired) = desired(objects, resource, key) else { return Vec::new() };
        let published = published(objects, resource, key);
        let has_selector =
            objects.get("services", key).is_some_and(|service| service["spec"]["selector"].is_object());
        let work = |kind, goal| {
            let inputs: &[&str] = match (kind, resource) {
                (WorkKind::Removal, "endpoints") => &["pods", "endpoints"],
                (WorkKind::Removal, _) => &["pods", "endpointslices"],
                (_, "endpoints") => &["pods", "services", "endpoints"],
                _ if has_selector => &["pods", "nodes", "services", "endpointslices"],
                _ => &["services", "endpoints", "endpointslices"],
            };
            Work { kind, resource, key: key.to_owned(), goal, inputs }
        };
        let mut pending = Vec::new();
        for address in desired.keys().chain(published.iter().map(|(address, _)| address)) {
            let copies = published.iter().filter(|(other, _)| other == address);
            let mut actual: Vec<bool> = copies.map(|(_, ready)| *ready).collect();
            // After a selector is removed, a pod stays in its original slice while the mirrored slice lists it too.
            if !has_selector && key.contains("/restored-") && actual.len() == 2 {
                actual.dedup();
            }
            let wanted = desired.get(address);
            // The pods of a deleted Node leave the slices when their Service or one of its pods next changes.
            let may_be_left_out = has_selector
                && resource == "endpointslices"
                && self.nodes.get(address).is_some_and(|node| objects.get("nodes", node).is_none());
            if actual.iter().eq(wanted) || (may_be_left_out && actual.is_empty()) {
                continue;
            }
            let pod_is_down =
                self.pod_states.get(address).and_then(|states| states.last()) != Some(&Some(true));
            if has_selector && key != SCRATCH && pod_is_down && actual.contains(&true) {
                pending.push(work(WorkKind::Removal, format!("{address} is still ready")));
            } else {
                pending.push(work(
                    WorkKind::Change,
                    format!("{address} should be listed with ready={wanted:?}"),
                ));
            }
        }
        if resource == "endpointslices" {
            let addresses = addresses_with_wrong_zone(objects, key).into_iter();
            pending.extend(
                addresses.map(|address| work(WorkKind::Change, format!("{address} has the wrong zone"))),
            );
        }
        pending
    }

    /// Checks that the controllers never remove the anchor pod from a Service's endpoints, because that pod is always ready. A removal by
    /// another client is allowed.
    fn check_anchor_stays_published(
        &mut self,
        objects: &Objects,
        change: &Change,
        service: &str,
        anchor: &'static str,
    ) -> Result<(), String> {
        let has_anchor = |object: Option<&Value>| {
            object.is_some_and(|object| listed_addresses(object).get(anchor) == Some(&true))
        };
        let key = (change.resource, service.to_owned(), anchor);
        match (has_anchor(change.old.as_deref()), has_anchor(change.new.as_deref())) {
            (false, true) => drop(self.ready_anchors.insert(key)),
            (true, false) if !change.by_code_under_test => drop(self.ready_anchors.remove(&key)),
            (true, false) => {
                let remains =
                    published(objects, change.resource, service).contains(&(anchor.to_owned(), true));
                if !remains && self.ready_anchors.remove(&key) && objects.get("services", service).is_some() {
                    return Err(format!(
                        "a Service lost its ready endpoint: {anchor} in {} of {service}",
                        change.resource
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks that the published state of a pod never goes back in time. It may be late, and it may skip states.
    fn check_no_stale_pod_state(
        &mut self,
        objects: &Objects,
        change: &Change,
        service: &str,
    ) -> Result<(), String> {
        let [old, new] =
            [&change.old, &change.new].map(|object| object.as_deref().map_or_default(listed_addresses));
        let key = |address: &String| (change.resource, service.to_owned(), address.clone());
        for address in old.keys().filter(|address| !new.contains_key(*address)) {
            if let Some(states) = self.pod_states.get(address).filter(|states| states.last() == Some(&None))
                && !self.on_deleted_nodes.contains(address)
                && published(objects, change.resource, service).iter().all(|(other, _)| other != address)
            {
                self.earliest_state_index.insert(key(address), states.len() - 1);
            }
        }
        for (address, ready) in new.iter().filter(|(address, ready)| old.get(*address) != Some(ready)) {
            let states = self.pod_states.get(address).map_or(&[][..], Vec::as_slice);
            let earliest_state_index = self.earliest_state_index.entry(key(address)).or_default();
            let Some(offset) =
                states[*earliest_state_index..].iter().position(|state| *state == Some(*ready))
            else {
                let (resource, from) = (change.resource, std::mem::take(earliest_state_index));
                return Err(format!(
                    "an outdated pod state was published: {resource} of {service} list {address} with ready={ready}, \
                     after state {from} of {states:?} was published"
                ));
            };
            *earliest_state_index += offset;
        }
        Ok(())
    }
}

impl Invariants for Published {
    fn check(&mut self, objects: &Objects, change: &Change) -> Result<(), String> {
        let Some(object) = change.new.as_ref().or(change.old.as_ref()) else { return Ok(()) };
        match change.resource {
            "pods" => {
                for address in addresses_of(object) {
                    self.nodes.insert(address.clone(), text(&object["spec"]["nodeName"]));
                    self.pod_states.entry(address).or_default().push(change.new.as_deref().map(is_ready));
                }
            }
            "nodes" if change.new.is_none() => {
                let on_node = self.nodes.iter().filter(|(_, node)| **node == change.key);
                self.on_deleted_nodes.extend(on_node.map(|(address, _)| address.clone()));
            }
            "endpoints" | "endpointslices" if service_of(object) != SCRATCH => {
                let service = service_of(object);
                for anchor in [ANCHOR, ANCHOR_V6] {
                    self.check_anchor_stays_published(objects, change, &service, anchor)?;
                }
                // Mirrored slices are exempt. They follow the Endpoints object, which may be older than the slices that they replace.
                if change.by_code_under_test && !is_mirrored(object) {
                    self.check_no_stale_pod_state(objects, change, &service)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn restored(&mut self) {
        self.was_restored = true;
    }

    fn pending(&self, objects: &Objects) -> BTreeSet<Work> {
        let services =
            objects.all("services").map(|(key, _)| &**key).filter(|key| *key != "default/kubernetes");
        let mut pending = BTreeSet::new();
        for service in services.chain([SCRATCH]) {
            for resource in ["endpoints", "endpointslices"] {
                pending.extend(self.pending_of(objects, resource, service));
            }
        }
        pending
    }

    fn describe(&self, resource: &str, object: &Value) -> String {
        let summary = match resource {
            "pods" => format!("{} ready={}", object["status"]["podIP"], is_ready(object)),
            "nodes" => object["metadata"]["labels"][ZONE].to_string(),
            "services" => object["spec"]["selector"].to_string(),
            _ => format!("{:?}", listed_addresses(object)),
        };
        if is_terminating(object) { format!("{summary} terminating") } else { summary }
    }
}
