//! Builds the Events about a Service's slices. They report changes of the topology hints, and pods that are left out because their Node
//! does not exist. Each Event is emitted once, when the situation that it reports begins.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::plan::SlicePlan;
use super::plan::hints::{HintOutcome, WithheldCause};
use smallvec::SmallVec;

use crate::cache::{AddressType, Hinting, Pod, Service, Traffic};
use crate::controller::Controller;
use crate::index::Index;
use crate::index::pods::PodIndex;
use crate::report::note::Note;
use crate::text::Text;

/// The state of an IP family's hints, as the last Event reported it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HintState {
    /// The endpoints have hints.
    Given,
    /// The hints are withheld for this cause.
    Withheld(WithheldCause),
}

/// Which Events were emitted for one Service.
#[derive(Debug, Default)]
pub(crate) struct ServiceEvents {
    hints: SmallVec<[(AddressType, HintState); 2]>,
    /// The pods that were reported as left out.
    left_out: BTreeSet<Text>,
    /// Whether an Event has reported that only some endpoints have a zone.
    zones_incomplete: bool,
}

impl ServiceEvents {
    /// Forgets the warnings that were emitted, so that the next plan repeats the warnings that still apply. Returns whether any warning had
    /// been emitted.
    pub(crate) fn forget_warnings(&mut self) -> bool {
        let count_before = self.hints.len();
        self.hints.retain(|(_, state)| *state == HintState::Given);
        let left_out = std::mem::take(&mut self.left_out);
        std::mem::take(&mut self.zones_incomplete) || !left_out.is_empty() || self.hints.len() < count_before
    }

    /// The Events that follow from a plan and have not been emitted yet. `changed` has the pods that the plan covered, or is `None` if the
    /// plan covered all pods.
    pub(crate) fn for_plan(
        &mut self,
        service: &Service,
        pods: &PodIndex,
        index: &Index,
        plan: &SlicePlan,
        changed: Option<&BTreeSet<Text>>,
    ) -> Vec<Note> {
        let mut events = self.hints(service, plan);
        events.extend(self.left_out(service, pods, plan, changed));
        events.extend(self.incomplete_zones(service, pods, index));
        events
    }

    /// Returns an Event if the hints of `topology-mode: Auto` were enabled or disabled since the last plan, at most one per IP family.
    pub(crate) fn hints(&mut self, service: &Service, plan: &SlicePlan) -> Vec<Note> {
        let mut notes = Vec::new();
        if !service.topology_auto {
            if let Some((family, _)) = self.hints.iter().find(|(_, state)| *state == HintState::Given) {
                let message =
                    format!("Topology Aware Hints has been disabled, addressType: {}", family.name());
                notes.push(Note::on(service, Controller::Slices, "TopologyAwareHintsDisabled", message));
            }
            self.hints.clear();
            return notes;
        }
        self.hints.retain(|(family, _)| plan.hints.iter().any(|(planned, _)| planned == family));
        for (family, outcome) in &plan.hints {
            let state = match outcome {
                HintOutcome::Given => HintState::Given,
                HintOutcome::Withheld(withheld) => HintState::Withheld(withheld.cause),
            };
            let before = self.hints.iter_mut().find(|(f, _)| f == family);
            if before.as_ref().is_some_and(|(_, before)| *before == state) {
                continue;
            }
            let starts_with_hints = before.is_none() && state == HintState::Given;
            match before {
                Some(before) => before.1 = state,
                None => self.hints.push((*family, state)),
            }
            // If both IP families get hints from the start, one Event is enough.
            let others = self.hints.iter().filter(|(other, _)| other != family);
            if starts_with_hints && others.into_iter().any(|(_, reported)| *reported == HintState::Given) {
                continue;
            }
            let family = family.name();
            notes.push(match outcome {
                HintOutcome::Given => {
                    let message = format!("Topology Aware Hints has been enabled, addressType: {family}");
                    Note {
                        warning: false,
                        ..Note::on(service, Controller::Slices, "TopologyAwareHintsEnabled", message)
                    }
                }
                HintOutcome::Withheld(withheld) => {
                    let message =
                        format!("{}: {}, addressType: {family}", withheld.cause.name(), withheld.detail);
                    Note::on(service, Controller::Slices, "TopologyAwareHintsDisabled", message)
                }
            });
        }
        notes
    }

    /// The Event for a Service in which only some ready endpoints have a zone. Proxies then ignore all of its hints (KEP-3015).
    pub(crate) fn incomplete_zones(
        &mut self,
        service: &Service,
        pods: &PodIndex,
        index: &Index,
    ) -> Option<Note> {
        let by_zone = matches!(service.hinting(), Hinting::Field(Traffic::Close | Traffic::SameZone));
        let (mut ready, mut without_zone) = (0, Vec::new());
        if by_zone && !index.all_nodes_have_zones() {
            let is_ready_endpoint = |pod: &&Arc<Pod>| {
                pod.can_be_endpoint() && (service.publish_not_ready || (pod.ready && !pod.terminating))
            };
            for pod in pods.pods_of(&service.name).filter(is_ready_endpoint) {
                let node = pod.node.as_ref().and_then(|name| Some((name, index.nodes.get(name)?)));
                let Some((name, node)) = node else { continue };
                ready += 1;
                if node.zone.is_none() {
                    without_zone.push((&pod.name, name));
                }
            }
        }
        let incomplete = !without_zone.is_empty() && without_zone.len() < ready;
        if std::mem::replace(&mut self.zones_incomplete, incomplete) || !incomplete {
            return None;
        }
        let (count, (pod, node)) = (without_zone.len(), without_zone.first()?);
        let requested = service.traffic.map_or("", Traffic::name);
        let message = format!(
            "trafficDistribution {requested} has no effect: proxies ignore all hints because {count} of {ready} ready endpoints \
             have no zone (for example Pod {pod} on Node {node}); label the Node with {}",
            crate::keys::ZONE
        );
        Some(Note::on(service, Controller::Slices, "TrafficDistributionIncomplete", message))
    }

    /// Returns the Event about pods that are left out because they lack a Node, if any such pod has not been reported yet. `changed` has
    /// the pods that the plan covered, or is `None` if the plan covered all pods.
    pub(crate) fn left_out(
        &mut self,
        service: &Service,
        pods: &PodIndex,
        plan: &SlicePlan,
        changed: Option<&BTreeSet<Text>>,
    ) -> Option<Note> {
        let left_out: BTreeSet<&Text> = plan.without_node.iter().collect();
        self.left_out
            .retain(|pod| left_out.contains(pod) || changed.is_some_and(|changed| !changed.contains(pod)));
        let unreported: Vec<&Text> =
            left_out.into_iter().filter(|pod| !self.left_out.contains(*pod)).collect();
        let first = unreported.first()?;
        let node = pods.pod_of(&service.name, first).and_then(|pod| pod.node.as_ref());
        let cause =
            node.map_or("it is not bound to a Node".to_owned(), |node| format!("Node {node} Not Found"));
        let (namespace, name) = (&service.namespace, &service.name);
        let more = match unreported.len() - 1 {
            0 => String::new(),
            more => format!(", and {more} more such Pods"),
        };
        let message = format!(
            "Error updating Endpoint Slices for Service {namespace}/{name}: skipping Pod {first} for Service \
             {namespace}/{name}: {cause}{more}"
        );
        self.left_out.extend(unreported.into_iter().map(Arc::clone));
        Some(Note::on(service, Controller::Slices, "FailedToUpdateEndpointSlices", message))
    }
}
