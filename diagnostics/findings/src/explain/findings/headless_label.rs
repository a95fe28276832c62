//! EndpointSlices that have the label `service.kubernetes.io/headless` although their Service has a cluster IP.
//!
//! Proxies ignore every slice with that label, no matter who wrote the slice. This module calls such slices "labeled".

use service_api::keys::HEADLESS;
use service_api::service::{CLUSTER_IP_NONE, cluster_ip, spec_of};
use service_endpoints::mirroring::plan::is_mirrored;
use service_endpoints::objects::SliceManager;

use crate::explain::code::Code;
use crate::explain::finding::Finding;
use crate::explain::fix::Fix;
use crate::explain::related::Key;
use crate::explain::snapshot::Snapshot;
use crate::words::{counted, listed};

/// A slice that proxies ignore, or the Endpoints object from which such a slice will be mirrored.
struct LabeledObject {
    name: String,
    ready: usize,
}

/// Reports the labeled slices of a Service. Slices from the same source, such as the EndpointSlice controller, share one finding.
pub(in crate::explain) fn of_service(snapshot: &Snapshot, service: &Key) -> Vec<Finding> {
    findings(snapshot, service, &|_| true)
}

/// The finding for one slice of a Service.
pub(in crate::explain) fn of_slice(snapshot: &Snapshot, service: &Key, slice: &str) -> Vec<Finding> {
    findings(snapshot, service, &|name| name == slice)
}

fn findings(snapshot: &Snapshot, service: &Key, is_wanted: &dyn Fn(&str) -> bool) -> Vec<Finding> {
    let address = snapshot.services.get(service).map_or("", |object| cluster_ip(spec_of(object)));
    if address.is_empty() || address == CLUSTER_IP_NONE {
        return Vec::new();
    }
    let has_selector =
        snapshot.index.service(&service.0, &service.1).is_some_and(|cached| cached.selector.is_some());
    let controller_fix = if has_selector { Fix::RepairSlices } else { Fix::DeleteAbandonedSlices };
    let sources = [
        ("EndpointSlice", labeled_managed_slices(snapshot, service, SliceManager::Slices), controller_fix),
        (
            "EndpointSlice",
            labeled_managed_slices(snapshot, service, SliceManager::Mirrors),
            Fix::UnlabelEndpoints,
        ),
        (
            "Endpoints",
            labeled_unmirrored_endpoints(snapshot, service).into_iter().collect(),
            Fix::UnlabelEndpoints,
        ),
        ("EndpointSlice", labeled_custom_slices(snapshot, service), Fix::UnlabelSlice),
    ];
    let findings = sources.into_iter().filter_map(|(kind, mut objects, fix)| {
        objects.retain(|object: &LabeledObject| is_wanted(&object.name));
        let names = listed(objects.iter().map(|object| &object.name));
        let ready: usize = objects.iter().map(|object| object.ready).sum();
        (!objects.is_empty()).then(|| {
            let message = format!(
                "Service {} has a cluster IP, but the label {HEADLESS} on {kind} {names} hides {} from the proxies.",
                service.1,
                counted(ready, "ready endpoint")
            );
            Code::SliceLabeledHeadless.problem_if(ready > 0, message).with_fix(fix)
        })
    });
    findings.collect()
}

/// The labeled slices of the EndpointSlice controller or of the mirroring controller.
fn labeled_managed_slices(
    snapshot: &Snapshot,
    (namespace, name): &Key,
    manager: SliceManager,
) -> Vec<LabeledObject> {
    let slices = snapshot
        .index
        .namespace(namespace)
        .into_iter()
        .flat_map(|in_namespace| in_namespace.slices_of(manager, name));
    slices
        .filter(|slice| slice.labels.get(HEADLESS).is_some())
        .map(|slice| LabeledObject {
            name: slice.name.to_string(),
            ready: slice.endpoints.iter().filter(|endpoint| endpoint.is_ready()).count(),
        })
        .collect()
}

/// The labeled slices that a user or another controller wrote.
fn labeled_custom_slices(snapshot: &Snapshot, service: &Key) -> Vec<LabeledObject> {
    let names = snapshot.foreign_by_service.get(service).into_iter().flatten();
    names
        .filter_map(|name| snapshot.foreign.get(&(service.0.clone(), name.clone())))
        .filter(|slice| slice.is_labeled_headless && slice.service == service.1)
        .map(|slice| LabeledObject { name: slice.summary.name.clone(), ready: slice.summary.ready })
        .collect()
}

/// Returns the Service's Endpoints object if it has the label and its mirrored slices are not in the input. Those slices inherit the label.
fn labeled_unmirrored_endpoints(snapshot: &Snapshot, (namespace, name): &Key) -> Option<LabeledObject> {
    let object = snapshot.index.endpoints(namespace, name)?;
    let has_selector = snapshot.index.service(namespace, name)?.selector.is_some();
    let has_mirrors = !snapshot.index.namespace(namespace)?.slices_of(SliceManager::Mirrors, name).is_empty();
    (object.labels.get(HEADLESS).is_some() && is_mirrored(object) && !has_selector && !has_mirrors)
        .then(|| LabeledObject { name: name.clone(), ready: object.ready })
}
