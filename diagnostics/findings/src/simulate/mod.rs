//! Predicts the controllers' writes and their cost, for a set of objects and after each edit.
//!
//! This module does no I/O. It calls the planners of the controllers and the allocators.
//!
//! * A smaller `max-endpoints-per-slice` leaves larger slices as they are until they are next written, as in a cluster.
//! * The nodes of a new zone get the CPU of the largest node, and a pod of every DaemonSet.
//! * A drained node's pods terminate in one step, and are rescheduled in the next.

pub mod edit;
mod lines;
mod pods;
pub mod report;
mod stages;
mod values;
mod world;

#[cfg(test)]
mod tests;

pub use edit::{Edit, EditError, ServiceEdit};
pub use report::Simulation;
use service_api::labels::Selector;
use service_client::objects::ObjectKind;
use service_client::objects::{MetaWire, partial};

use self::pods::Scheduler;
use self::report::{Step, Totals};
use self::world::World;
use crate::check::{CheckReport, Scope, check};
use crate::explain::code::Code;
use crate::explain::kind::{kind_named, without};
use crate::explain::related::ObjectId;
use crate::explain::report::{API_VERSION, Unknown};
use crate::explain::{Settings, Snapshot};
use crate::input::{Input, Object};

/// The Services whose writes are shown and counted. The default is all of them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceFilter {
    /// Includes only the Services in this namespace.
    pub namespace: Option<String>,
    /// Includes only the Services whose labels match this selector.
    pub selector: Option<Selector>,
}

impl ServiceFilter {
    /// Whether the filter includes a Service, which is written as `namespace/name`.
    fn includes(&self, snapshot: &Snapshot, service: &str) -> bool {
        let (namespace, name) = service.split_once('/').unwrap_or_default();
        let matches = |selector: &Selector| {
            let service = snapshot.services.get(&(namespace.to_owned(), name.to_owned()));
            service
                .is_some_and(|service| selector.matches(&service.metadata.labels.clone().unwrap_or_default()))
        };
        self.namespace.as_ref().is_none_or(|wanted| wanted == namespace)
            && self.selector.as_ref().is_none_or(matches)
    }
}

/// Collects objects, then computes what the controllers would write.
#[derive(Debug)]
pub struct Simulator {
    input: Input,
    edits: Vec<Edit>,
    scheduler: Scheduler,
    max_endpoints_per_slice: usize,
}

impl Simulator {
    /// An empty cluster that reads objects through `input`, whose subject is [`Subject::All`](crate::explain::Subject::All).
    #[must_use]
    pub fn new(input: Input, edits: Vec<Edit>, max_endpoints_per_slice: usize) -> Self {
        Self { input, edits, scheduler: Scheduler::default(), max_endpoints_per_slice }
    }

    /// The objects read so far.
    pub fn input(&mut self) -> &mut Input {
        &mut self.input
    }

    /// Adds an object to the initial state.
    ///
    /// # Errors
    /// As [`Input::add`].
    pub fn add(&mut self, object: Object<'_>) -> Result<(), serde_json::Error> {
        self.input.add(object)?;
        if !self.edits.is_empty() && kind_named(object.group, object.kind) == Some(ObjectKind::Pods) {
            let pod: MetaWire = partial::metadata(object.json).unwrap_or_default();
            if let Some(owner) = pod.owner_references.iter().find(|owner| owner.controller == Some(true)) {
                let namespace = if pod.namespace.is_empty() { &self.input.namespace } else { &pod.namespace };
                let key = self.input.snapshot.index.names(namespace, &pod.name);
                self.scheduler.owners.insert(key, format!("{} {}", owner.kind, owner.name).into());
            }
        }
        Ok(())
    }

    /// Whether there is anything to plan.
    #[must_use]
    pub fn has_services(&self) -> bool {
        let input = &self.input;
        let mut findings = input.snapshot.related.findings.values().flatten();
        input.snapshot.knows(ObjectKind::Services)
            || !input.manifests.services.is_empty()
            || !input.changes.is_empty()
            || findings.any(|(finding, _)| finding.reason != Code::DuplicateObject.name())
    }

    /// Computes the writes for the initial state and after each edit, at time `now` in seconds since 1970. Also returns the findings for
    /// the final state, and the outages in earlier steps. In every step, `on_planned` is called once per Service, after that Service is
    /// planned.
    #[must_use]
    pub fn run(self, filter: &ServiceFilter, now: i64, on_planned: &dyn Fn()) -> (Simulation, CheckReport) {
        let (simulation, world) = self.simulate(filter, on_planned);
        let scope = Scope {
            namespace: filter.namespace.clone(),
            selector: filter.selector.clone(),
            ..Scope::default()
        };
        let settings = Settings { max_endpoints_per_slice: world.max_per_slice, now };
        let mut report = check(&world.snapshot, &scope, &settings);
        if let Some(namespace) = &filter.namespace {
            report.findings.retain(|finding| finding.namespace.is_empty() || finding.namespace == *namespace);
        }
        (simulation, report)
    }

    fn simulate<'a>(self, filter: &ServiceFilter, on_planned: &'a dyn Fn()) -> (Simulation, World<'a>) {
        let Self { input, edits, scheduler, max_endpoints_per_slice: max_per_slice } = self;
        let Input { mut snapshot, mut manifests, changes, stored_workloads, .. } = input;
        if !snapshot.knows(ObjectKind::Pods) {
            for (id, workload) in stored_workloads {
                manifests.workloads.entry(id).or_insert(workload);
            }
        }
        let unknown = input_gaps(&snapshot, !manifests.workloads.is_empty());
        snapshot.settle();
        let mut world =
            World { snapshot, scheduler, max_per_slice, on_planned, steps: Vec::new(), write_count: 0 };
        world.step("initial state", manifests);
        if !changes.is_empty() {
            world.step("with the changes applied", changes);
        }
        for (number, edit) in (1..).zip(&edits) {
            if let Err(why) = stages::run(edit, &mut world) {
                let id = ObjectId::new("Edit", "", &format!("{number}"));
                world.snapshot.related.report(id, Code::Rejected.problem(why.as_str()));
                world.steps.push(Step { name: "rejected edit".into(), notes: vec![why], ..Step::default() });
            }
        }
        let mut steps = std::mem::take(&mut world.steps);
        for step in &mut steps {
            step.writes.retain(|write| filter.includes(&world.snapshot, &write.service));
            step.totals = Totals::of(&step.writes);
        }
        (Simulation { api_version: API_VERSION, kind: "Simulation", steps, unknown }, world)
    }
}

fn input_gaps(snapshot: &Snapshot, simulates_pods: bool) -> Vec<Unknown> {
    let kinds = [ObjectKind::Pods, ObjectKind::Slices, ObjectKind::Endpoints, ObjectKind::Nodes].into_iter();
    kinds
        .filter(|kind| !snapshot.knows(*kind))
        .filter(|kind| !simulates_pods || !matches!(kind, ObjectKind::Pods | ObjectKind::Nodes))
        .map(|kind| Unknown {
            kind: kind.name(),
            why: format!("the input has no {}", kind.resource()),
            means: match kind {
                ObjectKind::Slices | ObjectKind::Endpoints => "all objects of this kind are shown as created",
                _ => without(kind),
            },
        })
        .chain(snapshot.other_unknowns())
        .collect()
}
