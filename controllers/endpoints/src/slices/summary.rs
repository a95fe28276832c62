//! Describes stored slice writes for the log: which endpoints joined, left or changed, and what became of their ports.

use std::collections::{BTreeMap, BTreeSet};

use service_client::text::{Address, Text};
use service_controllers_runtime::cache::{Endpoint, Ports, Slice};
use service_controllers_runtime::controller::{Controller, Key};
use service_controllers_runtime::index::Index;
use service_controllers_runtime::line_of;
use service_controllers_runtime::reconcile::Attempt;
use service_controllers_runtime::report::metrics::Planned;

use crate::requests::slices::SliceWrite;

/// The line of a reconcile names this many of the pods that left. Each endpoint also has a debug line.
const NAMED_PODS: usize = 10;

/// The endpoints of some slices with their ports, by pod and address.
type Endpoints<'a> = BTreeMap<(Option<&'a Text>, Option<&'a Address>), (&'a Endpoint, &'a Ports)>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Added,
    Removed,
    Ready,
    NotReady,
    Modified,
}

/// Adds the effect of `writes` to the report of a reconcile. An endpoint that only moved between slices has not changed.
pub(super) fn report(attempt: &Attempt, index: &Index, writes: &[SliceWrite], capacity: usize) {
    let (old, new) = before_and_after(writes);
    let (key, mut counts, mut left) = (attempt.key(), Planned::default(), BTreeSet::new());
    for (endpoint, change) in changes(&old, &new) {
        let (count, message) = match change {
            Change::Added => (&mut counts.added, "endpoint added"),
            Change::Removed => (&mut counts.removed, "endpoint removed"),
            Change::Ready => (&mut counts.readied, "endpoint now ready"),
            Change::NotReady => (&mut counts.unready, "endpoint no longer ready"),
            Change::Modified => (&mut counts.updated, "endpoint modified"),
        };
        *count += 1;
        let (pod, address) = (endpoint.pod().map(|pod| &**pod), endpoint.addresses.first());
        let has_left = matches!(change, Change::Removed | Change::NotReady);
        let why = pod.filter(|_| has_left).and_then(|pod| why_left(index, key, pod));
        if has_left && let Some(name) = pod.map(str::to_owned).or_else(|| address.map(Address::to_string)) {
            left.insert(why.map_or_else(|| name.clone(), |why| format!("{name} ({why})")));
        }
        line_of!(
            key.controller,
            debug,
            controller = key.controller.name(),
            namespace = &*key.namespace,
            service = &*key.name,
            pod,
            address = address.map(Address::to_string),
            why,
            id = %attempt.id(),
            "{message}"
        );
    }
    counts.updated += counts.readied + counts.unready;
    attempt.wrote_slices(counts, capacity, describe_ports(&old, &new), name_some(&left));
}

/// Why a pod is not a ready endpoint of a Service, according to the cache.
fn why_left(index: &Index, key: &Key, name: &str) -> Option<&'static str> {
    let service =
        index.service(&key.namespace, &key.name).filter(|_| key.controller == Controller::Slices)?;
    let pods = &index.namespace(&key.namespace)?.pods;
    let Some((pod, _)) = pods.get(name) else { return Some("deleted") };
    let reasons = [
        (service.external_name, "the Service is an ExternalName"),
        (service.selector.is_none(), "the Service has no selector"),
        (pod.finished, "failed or succeeded"),
        (pods.pod_of(&key.name, name).is_none(), "not selected"),
        (pod.node.as_ref().is_some_and(|node| !index.nodes.contains_key(node)), "its Node is gone"),
        (pod.terminating, "terminating"),
        (!pod.ready, "not ready"),
    ];
    reasons.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
}

fn before_and_after<'a>(writes: &'a [SliceWrite]) -> (Endpoints<'a>, Endpoints<'a>) {
    let endpoints = |slice: &'a Slice| {
        slice
            .endpoints
            .iter()
            .map(move |endpoint| ((endpoint.pod(), endpoint.addresses.first()), (endpoint, &slice.ports)))
    };
    let (mut before, mut after) = (Endpoints::new(), Endpoints::new());
    for write in writes {
        if let SliceWrite::Update { old, .. } | SliceWrite::Delete(old) = write {
            before.extend(endpoints(old));
        }
        if let SliceWrite::Update { new, .. } | SliceWrite::Create(new) = write {
            after.extend(endpoints(new));
        }
    }
    (before, after)
}

fn changes<'a>(old: &Endpoints<'a>, new: &Endpoints<'a>) -> Vec<(&'a Endpoint, Change)> {
    let removed = old
        .iter()
        .filter(|(id, _)| !new.contains_key(id))
        .map(|(_, (endpoint, _))| (*endpoint, Change::Removed));
    let others = new.iter().filter_map(|(id, (endpoint, _))| {
        let change = match old.get(id) {
            None => Change::Added,
            Some((old, _)) if old.is_ready() && !endpoint.is_ready() => Change::NotReady,
            Some((old, _)) if !old.is_ready() && endpoint.is_ready() => Change::Ready,
            Some((old, _)) if !old.equals_beside_hints(endpoint) => Change::Modified,
            Some(_) => return None,
        };
        Some((*endpoint, change))
    });
    removed.chain(others).collect()
}

/// Says that the ports of an endpoint changed, or that a new endpoint has none.
fn describe_ports(old: &Endpoints<'_>, new: &Endpoints<'_>) -> Option<String> {
    let list = |ports: &Ports| {
        let ports = ports.iter().map(|port| {
            let number = port.port.map_or_else(|| "all".to_owned(), |number| number.to_string());
            let separator = if port.name.is_empty() { "" } else { ":" };
            format!("{}{separator}{number}/{}", port.name, port.protocol.name())
        });
        ports.collect::<Vec<_>>().join(",")
    };
    new.iter().find_map(|(id, (_, ports))| match old.get(id) {
        Some((_, old)) if old == ports => None,
        Some((_, old)) if ports.is_empty() => Some(format!("the slice has no port (was {})", list(old))),
        Some((_, old)) if old.is_empty() => Some(format!("ports none -> {}", list(ports))),
        Some((_, old)) => Some(format!("ports {} -> {}", list(old), list(ports))),
        None => ports.is_empty().then(|| "the slice has no port".to_owned()),
    })
}

fn name_some(names: &BTreeSet<String>) -> Option<String> {
    let named = names.iter().take(NAMED_PODS).map(String::as_str).collect::<Vec<_>>().join(", ");
    match names.len() {
        0 => None,
        1..=NAMED_PODS => Some(named),
        all => Some(format!("{named} and {} more", all - NAMED_PODS)),
    }
}
