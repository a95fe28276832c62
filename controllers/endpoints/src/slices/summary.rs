//! Describes stored slice writes for the log: which endpoints joined, left or changed, and how many are ready.

use std::collections::BTreeMap;
use std::sync::Arc;

use service_client::keys;
use service_client::text::{Address, Text};
use service_controllers_runtime::cache::{AddressType, Endpoint, Ports, Slice};
use service_controllers_runtime::controller::{Controller, Key};
use service_controllers_runtime::index::Index;
use service_controllers_runtime::line_of;
use service_controllers_runtime::reconcile::Attempt;
use service_controllers_runtime::report::metrics::Planned;
use service_controllers_runtime::report::reconcile::EndpointChanges;

use crate::requests::slices::SliceWrite;
use crate::state::State;
use crate::target_ports;

/// The endpoints of some slices with their ports, by pod and address.
type Endpoints<'a> = BTreeMap<(Option<&'a Text>, Option<&'a Address>), (&'a Endpoint, &'a Ports)>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    Added,
    Removed,
    Ready,
    NotReady,
    Serving,
    NotServing,
    Modified,
    Hinted,
    NotHinted,
    HintsMoved,
}

impl Change {
    fn between(old: &Endpoint, new: &Endpoint) -> Option<Self> {
        Some(match (old.is_ready(), new.is_ready()) {
            (true, false) => Self::NotReady,
            (false, true) => Self::Ready,
            (false, false) if is_serving(old) && !is_serving(new) => Self::NotServing,
            (false, false) if !is_serving(old) && is_serving(new) => Self::Serving,
            _ if !old.equals_ignoring_hints(new) => Self::Modified,
            _ if old.hints == new.hints => return None,
            _ if old.hints.is_none() => Self::Hinted,
            _ if new.hints.is_none() => Self::NotHinted,
            _ => Self::HintsMoved,
        })
    }

    const fn words(self) -> &'static str {
        match self {
            Self::Added => "added",
            Self::Removed => "removed",
            Self::Ready => "now ready",
            Self::NotReady => "no longer ready",
            Self::Serving => "serving while terminating",
            Self::NotServing => "no longer serving",
            Self::Modified => "modified",
            Self::Hinted => "gained hints",
            Self::NotHinted => "lost hints",
            Self::HintsMoved => "got other hints",
        }
    }
}

fn is_serving(endpoint: &Endpoint) -> bool {
    endpoint.serving == Some(true)
}

/// Adds the effect of `writes` to the report of a reconcile. An endpoint that only moved between slices has not changed.
pub(super) fn report(attempt: &Attempt, state: &State, writes: &[SliceWrite], capacity: usize) {
    let key = attempt.key();
    let (old, new) = before_and_after(writes);
    let mut counts = BTreeMap::new();
    let mut named = EndpointChanges::default();
    let changes = changes(&old, &new);
    for &(endpoint, change) in &changes {
        *counts.entry(change).or_default() += 1;
        let list = match change {
            Change::Added if !endpoint.is_ready() => Some(&mut named.unready),
            Change::Added | Change::Ready | Change::Serving => Some(&mut named.joined),
            Change::NotReady | Change::NotServing | Change::Removed => Some(&mut named.left),
            _ => None,
        };
        let why = why_changed(&state.index, key, endpoint, change);
        if let Some(list) = list {
            list.extend(EndpointChanges::entry(endpoint, why.as_deref()));
        }
        line_of!(
            key.controller,
            debug,
            controller = key.controller.name(),
            namespace = &*key.namespace,
            service = &*key.name,
            pod = endpoint.pod().map(|pod| &**pod),
            address = endpoint.addresses.first().map(Address::to_string),
            why,
            id = %attempt.id(),
            "endpoint {}",
            change.words()
        );
    }
    // After a selector was added or removed, the other controller has the Service's endpoints.
    let service = state.index.service(&key.namespace, &key.name);
    if let Some(service) =
        service.filter(|service| service.selects_pods() == (key.controller == Controller::Slices))
    {
        let has_named_ports = service.selects_pods() && !target_ports::all_by_number(service);
        let expected_ports = if has_named_ports { service.ports.len() } else { 0 };
        named.readiness = Some(describe_readiness(&state.slices(key), expected_ports));
        if has_named_ports && let Some(namespace) = state.index.namespace(&key.namespace) {
            let joined = changes.iter().filter(|(endpoint, change)| {
                matches!(change, Change::Added | Change::Ready) && endpoint.is_ready()
            });
            let mut pods: Vec<_> = joined
                .filter_map(|(endpoint, _)| namespace.pods.pod_of(&key.name, endpoint.pod()?))
                .collect();
            pods.dedup();
            target_ports::warn_of_missing(service, &pods);
        }
    }
    attempt.changed_endpoints(named);
    let counts = counts.into_iter().map(|(change, count)| describe_count(change, count));
    let causes = describe_headless_label(writes).into_iter().chain(describe_ports(&old, &new));
    let parts: Vec<String> = causes.chain(counts).collect();
    attempt.wrote_slices(Planned::default(), capacity, (!parts.is_empty()).then(|| parts.join(", ")), None);
}

/// Describes a change of the label that makes proxies ignore a slice.
fn describe_headless_label(writes: &[SliceWrite]) -> Option<String> {
    let is_labelled = |slice: &Slice| slice.labels.get(keys::HEADLESS).is_some();
    writes.iter().find_map(|write| {
        let SliceWrite::Update { old, new } = write else { return None };
        match (is_labelled(old), is_labelled(new)) {
            (false, true) => Some("headless label added".to_owned()),
            (true, false) => Some("headless label removed".to_owned()),
            _ => None,
        }
    })
}

fn describe_count(change: Change, count: usize) -> String {
    let noun = if count == 1 { "endpoint" } else { "endpoints" };
    match change {
        Change::Added => format!("+{count} {noun}"),
        Change::Removed => format!("-{count} {noun}"),
        _ => format!("{count} {noun} {}", change.words()),
    }
}

/// Counts the ready endpoints of each IP family, as in `9 of 12 ready`, and those among them with too few ports.
fn describe_readiness(slices: &[Arc<Slice>], expected_ports: usize) -> String {
    let mut families: BTreeMap<AddressType, [usize; 3]> = BTreeMap::new();
    for slice in slices.iter().filter(|slice| !slice.deleting) {
        let [ready, all, lacking] = families.entry(slice.family).or_default();
        let count = slice.endpoints.iter().filter(|endpoint| endpoint.is_ready()).count();
        *ready += count;
        *all += slice.endpoints.len();
        *lacking += if slice.ports.iter().count() < expected_ports { count } else { 0 };
    }
    let describe = |[ready, all, lacking]: [usize; 3]| match lacking {
        0 => format!("{ready} of {all} ready"),
        _ => format!("{ready} of {all} ready ({lacking} without a targetPort)"),
    };
    if families.len() <= 1 {
        return describe(families.into_values().next().unwrap_or_default());
    }
    let parts =
        families.into_iter().map(|(family, counts)| format!("{} in {}", describe(counts), family.name()));
    parts.collect::<Vec<_>>().join(", ")
}

/// The reason for a change, unless it is the usual one for joining.
fn why_changed(index: &Index, key: &Key, endpoint: &Endpoint, change: Change) -> Option<String> {
    match change {
        Change::Added | Change::Ready if endpoint.is_ready() && endpoint.serving == Some(false) => {
            Some("publishNotReadyAddresses".to_owned())
        }
        Change::Serving | Change::NotServing => Some(change.words().to_owned()),
        Change::NotReady => index.why_left(key, endpoint).or_else(|| Some("not ready".to_owned())),
        Change::Removed => index.why_left(key, endpoint),
        _ => None,
    }
}

fn before_and_after<'a>(writes: &'a [SliceWrite]) -> (Endpoints<'a>, Endpoints<'a>) {
    let endpoints = |slice: &'a Slice| {
        slice
            .endpoints
            .iter()
            .map(move |endpoint| ((endpoint.pod(), endpoint.addresses.first()), (endpoint, &slice.ports)))
    };
    let (mut before, mut after) = (Endpoints::new(), Endpoints::new());
    for (old, new) in writes.iter().map(SliceWrite::before_and_after) {
        before.extend(old.into_iter().flat_map(endpoints));
        after.extend(new.into_iter().flat_map(endpoints));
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
            Some((old, _)) => Change::between(old, endpoint)?,
        };
        Some((*endpoint, change))
    });
    removed.chain(others).collect()
}

/// Reports that the ports of an endpoint changed, or that a new endpoint has none.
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

#[cfg(test)]
mod tests {
    use service_client::objects::EndpointWire;
    use service_controllers_runtime::cache::Hints;

    use super::*;

    #[test]
    fn a_change_of_hints_is_named() {
        let hinted = |node: Option<&str>| Endpoint {
            hints: node.map(|node| Arc::new(Hints::for_node(&node.into()))),
            ..Endpoint::read(EndpointWire::default(), "default", &mut Index::default().shared)
        };
        for (old, new, expected) in [
            (None, Some("a"), Some("gained hints")),
            (Some("a"), Some("b"), Some("got other hints")),
            (Some("a"), None, Some("lost hints")),
            (Some("a"), Some("a"), None),
        ] {
            assert_eq!(Change::between(&hinted(old), &hinted(new)).map(Change::words), expected);
        }
    }
}
