//! Compares the endpoints of slices for the log. This module does no I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use service_api::keys;
use service_client::text::{Address, Text};
use service_controller::report::format::{EndpointState, print_transition};
use service_controller::report::reason::{NOT_READY, Reason};
use service_controller::report::reconcile::EndpointChanges;

use crate::objects::{Endpoint, Ports, Slice};

/// Maps a pod name and an address to the endpoint and the ports of its slice.
pub(super) type Endpoints<'a> = BTreeMap<(Option<&'a Text>, Option<&'a Address>), (&'a Endpoint, &'a Ports)>;

/// An endpoint that changed. An endpoint that only moved between slices does not count as changed.
pub(super) struct Changed<'a> {
    /// The new endpoint, or the old endpoint if it was removed.
    pub(super) endpoint: &'a Endpoint,
    pub(super) change: Change,
    pub(super) from: EndpointState,
    pub(super) to: EndpointState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Change {
    Added,
    Removed,
    Ready,
    NotReady,
    Serving,
    NotServing,
    /// The pod has recovered, and its endpoint stayed ready because of `publishNotReadyAddresses`.
    Recovered,
    Terminating,
    Modified,
    GainedHints,
    LostHints,
    HintsChanged,
}

impl Change {
    fn between(old: &Endpoint, new: &Endpoint) -> Option<Self> {
        Some(match (old.is_ready(), new.is_ready()) {
            (true, false) => Self::NotReady,
            (false, true) => Self::Ready,
            (true, true) if state(old) != state(new) && state(new) == EndpointState::Ready => Self::Recovered,
            (true, true) if state(old) != state(new) => Self::NotServing,
            (false, false) if is_serving(old) && !is_serving(new) => Self::NotServing,
            (false, false) if !is_serving(old) && is_serving(new) => Self::Serving,
            _ if old.terminating != Some(true) && new.terminating == Some(true) => Self::Terminating,
            _ if !old.equals_ignoring_hints(new) => Self::Modified,
            _ if old.hints == new.hints => return None,
            _ if old.hints.is_none() => Self::GainedHints,
            _ if new.hints.is_none() => Self::LostHints,
            _ => Self::HintsChanged,
        })
    }

    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::Added => "added",
            Self::Removed => "removed",
            Self::Ready => "now ready",
            Self::NotReady => "no longer ready",
            Self::Serving => Reason::ServingWhileTerminating.text(),
            Self::NotServing => Reason::NoLongerServing.text(),
            Self::Recovered => "now serving",
            Self::Terminating => "now terminating",
            Self::Modified => "modified",
            Self::GainedHints => "gained hints",
            Self::LostHints => "lost hints",
            Self::HintsChanged => "got other hints",
        }
    }
}

fn is_serving(endpoint: &Endpoint) -> bool {
    endpoint.serving == Some(true)
}

fn state(endpoint: &Endpoint) -> EndpointState {
    match (endpoint.is_ready(), endpoint.terminating) {
        (true, _) if endpoint.serving == Some(false) => EndpointState::NotServing,
        (true, _) => EndpointState::Ready,
        (false, Some(true)) => EndpointState::Terminating,
        (false, _) => EndpointState::NotReady,
    }
}

/// Collects the endpoints of slices. An endpoint that is in several slices gets traffic if any copy is ready, so a ready copy is preferred.
pub(super) fn endpoints_of<'a>(slices: impl IntoIterator<Item = &'a Slice>) -> Endpoints<'a> {
    let mut endpoints = Endpoints::new();
    for slice in slices {
        for endpoint in slice.endpoints.iter() {
            let copy = (endpoint, &slice.ports);
            let kept = endpoints.entry((endpoint.pod(), endpoint.addresses.first())).or_insert(copy);
            if endpoint.is_ready() {
                *kept = copy;
            }
        }
    }
    endpoints
}

pub(super) fn between<'a>(old: &Endpoints<'a>, new: &Endpoints<'a>) -> Vec<Changed<'a>> {
    let removed = old.iter().filter(|(id, _)| !new.contains_key(id)).map(|(_, &(endpoint, _))| Changed {
        endpoint,
        change: Change::Removed,
        from: state(endpoint),
        to: EndpointState::Absent,
    });
    let others = new.iter().filter_map(|(id, &(endpoint, _))| {
        let (change, from) = match old.get(id) {
            None => (Change::Added, EndpointState::Absent),
            Some((old, _)) => (Change::between(old, endpoint)?, state(old)),
        };
        Some(Changed { endpoint, change, from, to: state(endpoint) })
    });
    removed.chain(others).collect()
}

/// Whether a watch event of a slice can change where traffic goes.
pub(super) fn affects_proxies(old: Option<&Arc<Slice>>, new: Option<&Arc<Slice>>) -> bool {
    let is_headless = |slice: &Slice| slice.labels.get(keys::HEADLESS).is_some();
    old.zip(new).is_none_or(|(old, new)| {
        (&old.endpoints, &old.ports, old.deleting, is_headless(old))
            != (&new.endpoints, &new.ports, new.deleting, is_headless(new))
    })
}

/// A line with only the field `transitions`.
pub(super) fn transitions(changes: &[Changed<'_>]) -> EndpointChanges {
    let mut line = EndpointChanges::default();
    for &Changed { endpoint, from, to, .. } in changes.iter().filter(|changed| changed.from != changed.to) {
        line.transitions.extend(super::entries::transition(endpoint, &print_transition(from, to)));
    }
    line
}

impl Changed<'_> {
    /// The reason to log, or `None` if the change needs no explanation. `why_left` says why the pod should get no traffic.
    pub(super) fn reason(&self, why_left: impl FnOnce() -> Option<String>) -> Option<String> {
        match self.change {
            Change::Added | Change::Ready if self.to == EndpointState::NotServing => {
                Some(Reason::PublishedUnready.print(None))
            }
            Change::Added if !self.endpoint.is_ready() => why_left().filter(|why| why != NOT_READY),
            Change::NotServing if self.endpoint.is_ready() => why_left(),
            Change::Serving | Change::NotServing => Some(self.change.as_str().to_owned()),
            Change::NotReady | Change::Removed => why_left(),
            _ => None,
        }
    }
}

/// Lists the changed endpoints, each with the reason that `why` gives.
pub(super) fn describe(
    changes: &[Changed<'_>],
    why: impl Fn(&Changed<'_>) -> Option<String>,
) -> EndpointChanges {
    let mut line = transitions(changes);
    for changed in changes {
        let reason = why(changed);
        let list = match changed.change {
            Change::Added if !changed.endpoint.is_ready() => &mut line.unready,
            Change::Added | Change::Ready | Change::Serving | Change::Recovered => &mut line.joined,
            Change::NotReady | Change::NotServing | Change::Removed => &mut line.left,
            _ => continue,
        };
        list.extend(super::entries::entry(changed.endpoint, reason.as_deref()));
    }
    line
}

#[cfg(test)]
mod tests {
    use service_client::objects::EndpointWire;

    use super::*;
    use crate::cache::Index;
    use crate::objects::Hints;

    #[test]
    fn a_change_of_hints_is_described_as_gained_lost_or_replaced() {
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
            assert_eq!(Change::between(&hinted(old), &hinted(new)).map(Change::as_str), expected);
        }
    }
}
