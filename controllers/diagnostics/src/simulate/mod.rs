//! What the controllers would write, and what that costs, without a server: of objects as they are, and after edits.
//!
//! ```text
//!   objects, edits -> stages (what changes) -> world (the controllers' plans, carried out here) -> report
//! ```
//!
//! Pure. Owns no decision: plans are those of the controllers, values those of the allocators.

pub mod edit;
mod lines;
mod outages;
pub mod report;
mod stages;
mod values;
mod world;

#[cfg(test)]
mod tests;

pub use edit::{Edit, EditError, ServiceEdit};
pub use report::Simulation;

use std::collections::BTreeSet;

use service_api::labels::Selector;

use self::outages::Serving;
use self::report::Totals;
use self::stages::Kept;
use self::world::World;
use crate::check::{CheckReport, Scope, check};
use crate::explain::code::Code;
use crate::explain::kind::Kind;
use crate::explain::related::ObjectId;
use crate::explain::report::{API_VERSION, Unknown};
use crate::explain::{Question, Snapshot, Subject};
use crate::input::{Input, Object};
use crate::objects::PodWire;
use crate::words::counted;

/// For which Services writes are shown and counted; for all, by default.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Asked {
    /// Only of this namespace.
    pub namespace: Option<String>,
    /// Only those whose labels meet this.
    pub selector: Option<Selector>,
}

impl Asked {
    /// The Services, as `namespace/name`; none if all are asked for. What has slices without a Service counts by its namespace.
    fn services(&self, world: &World) -> Option<BTreeSet<String>> {
        if *self == Self::default() {
            return None;
        }
        let labels = |key: &(String, String)| {
            let service = world.snapshot.services.get(key)?;
            Some(service.metadata.labels.clone().unwrap_or_default())
        };
        let of_namespace = |(namespace, _): &(String, String)| {
            self.namespace.as_ref().is_none_or(|asked| asked == namespace)
        };
        let selected = |key: &(String, String)| {
            self.selector
                .as_ref()
                .is_none_or(|selector| labels(key).is_some_and(|own| selector.matches(&own)))
        };
        let all =
            world.services().into_iter().map(|(namespace, name)| (namespace.to_string(), name.to_string()));
        let asked = all.filter(|key| of_namespace(key) && selected(key));
        Some(asked.map(|(namespace, name)| format!("{namespace}/{name}")).collect())
    }
}

/// Collects objects, then computes what the controllers would write.
#[derive(Debug)]
pub struct Simulator {
    input: Input,
    edits: Vec<Edit>,
    kept: Kept,
    max_endpoints_per_slice: usize,
}

impl Simulator {
    /// An empty cluster.
    #[must_use]
    pub fn new(edits: Vec<Edit>, max_endpoints_per_slice: usize) -> Self {
        Self::with_input(Input::new(Snapshot::new(Subject::All), "default"), edits, max_endpoints_per_slice)
    }

    /// An empty cluster that reads objects through `input`, whose subject is [`Subject::All`].
    #[must_use]
    pub fn with_input(input: Input, edits: Vec<Edit>, max_endpoints_per_slice: usize) -> Self {
        Self { input, edits, kept: Kept::default(), max_endpoints_per_slice }
    }

    /// The objects read so far.
    pub fn input(&mut self) -> &mut Input {
        &mut self.input
    }

    /// Adds an object to the initial state.
    ///
    /// # Errors
    /// As [`Input::add`].
    pub fn add(&mut self, group: &str, kind: &str, json: &[u8]) -> Result<(), serde_json::Error> {
        self.add_object(Object::new(group, kind, json))
    }

    /// [`Self::add`] for an object with a file and line.
    pub fn add_object(&mut self, object: Object<'_>) -> Result<(), serde_json::Error> {
        self.input.add(object)?;
        match Kind::named(object.group, object.kind) {
            Some(Kind::Pod) if emptied(&self.edits).next().is_some() => {
                let pod: PodWire = serde_json::from_slice(object.json)?;
                if emptied(&self.edits).any(|node| *node == pod.spec.node_name) {
                    self.kept.pods.push(serde_json::from_slice(object.json)?);
                }
            }
            Some(Kind::Node) if self.edits.iter().any(|edit| matches!(edit, Edit::NodeZone { .. })) => {
                self.kept.nodes.push(serde_json::from_slice(object.json)?);
            }
            _ => {}
        }
        Ok(())
    }

    /// Adds an object that is applied in a second step.
    ///
    /// # Errors
    /// As [`Input::add`].
    pub fn add_later(&mut self, group: &str, kind: &str, json: &[u8]) -> Result<(), serde_json::Error> {
        self.input.add_change(Object::new(group, kind, json))
    }

    /// Records that all objects of a kind have been added, even if there are none.
    pub fn know(&mut self, kind: Kind) {
        self.input.snapshot.know(kind);
    }

    /// Whether there is anything to plan.
    #[must_use]
    pub fn has_services(&self) -> bool {
        let input = &self.input;
        input.snapshot.knows(Kind::Service)
            || !input.manifests.services.is_empty()
            || !input.changes.is_empty()
            || !input.snapshot.related.findings.is_empty()
    }

    /// The writes for the initial state and after each edit. `planned` is called after each Service, in each step.
    #[must_use]
    pub fn run(self, asked: &Asked, planned: &dyn Fn()) -> Simulation {
        self.simulate(asked, 0, planned).0
    }

    /// [`Self::run`] at time `now`, in seconds since 1970, with the findings for the final state and the outages on the way.
    #[must_use]
    pub fn run_and_check(self, asked: &Asked, now: i64, planned: &dyn Fn()) -> (Simulation, CheckReport) {
        let (simulation, world) = self.simulate(asked, now, planned);
        let scope = Scope {
            namespace: asked.namespace.clone(),
            selector: asked.selector.clone(),
            ..Scope::default()
        };
        let question = Question { max_endpoints_per_slice: world.max_per_slice, now };
        let mut report = check(&world.snapshot, &scope, &question);
        if let Some(namespace) = &asked.namespace {
            report.findings.retain(|finding| finding.namespace.is_empty() || finding.namespace == *namespace);
        }
        (simulation, report)
    }

    fn simulate(self, asked: &Asked, now: i64, planned: &dyn Fn()) -> (Simulation, World) {
        let Self { input, edits, mut kept, max_endpoints_per_slice } = self;
        let Input { mut snapshot, mut manifests, changes, stored_workloads, .. } = input;
        if !snapshot.knows(Kind::Pod) {
            for (id, workload) in stored_workloads {
                manifests.workloads.entry(id).or_insert(workload);
            }
        }
        let unknown = unknown(&snapshot, !manifests.workloads.is_empty());
        snapshot.settle();
        let mut world = World::new(snapshot, max_endpoints_per_slice, now);
        let mut started = |pod: serde_json::Value| {
            if emptied(&edits).any(|node| pod["spec"]["nodeName"] == *node) {
                kept.pods.push(pod);
            }
        };
        let mut steps = vec![world.step_with("initial state", manifests, &mut started, planned)];
        if !changes.is_empty() {
            steps.push(world.step_with("with the changes applied", changes, &mut started, planned));
        }
        // A rollout may have replaced pods since they were read.
        kept.pods.retain(|pod| {
            let text = |field: &str| pod["metadata"][field].as_str().unwrap_or_default();
            world
                .snapshot
                .index
                .namespace(text("namespace"))
                .is_some_and(|space| space.pods.get(text("name")).is_some())
        });
        for (number, edit) in (1..).zip(&edits) {
            match stages::stages(edit, &world, &kept) {
                Ok(stages) => {
                    let serving = Serving::before(&mut world.snapshot, edit);
                    steps
                        .extend(stages.into_iter().map(|(name, changes)| world.step(name, changes, planned)));
                    serving.after(&mut world.snapshot, steps.last().map_or("", |step| &step.name));
                }
                Err(rejected) => {
                    let id = ObjectId { kind: "Edit".to_owned(), key: (String::new(), format!("{number}")) };
                    world
                        .snapshot
                        .related
                        .report(id, rejected.explain(Code::Rejected.problem(rejected.why.as_str())));
                    steps.push(report::Step {
                        name: "rejected edit".to_owned(),
                        notes: vec![rejected.why],
                        ..report::Step::default()
                    });
                }
            }
        }
        let packed = world::could_be_packed(&world);
        if let (Some(last), true) = (steps.last_mut(), packed > 0) {
            last.notes.push(format!(
                "the slices of {} would be compacted after a minute without changes",
                counted(packed, "Service")
            ));
        }
        if let Some(services) = asked.services(&world) {
            for step in &mut steps {
                step.writes.retain(|write| services.contains(&write.service));
                step.totals = Totals::of(&step.writes);
            }
        }
        (Simulation { api_version: API_VERSION, kind: "Simulation", steps, unknown }, world)
    }
}

/// The nodes that the edits take all pods from.
fn emptied(edits: &[Edit]) -> impl Iterator<Item = &String> {
    edits.iter().filter_map(|edit| match edit {
        Edit::Drain(node) | Edit::NodeGone(node) => Some(node),
        _ => None,
    })
}

fn unknown(snapshot: &Snapshot, simulates_pods: bool) -> Vec<Unknown> {
    let kinds = [Kind::Pod, Kind::EndpointSlice, Kind::Endpoints, Kind::Node].into_iter();
    kinds
        .filter(|kind| !snapshot.knows(*kind))
        .filter(|kind| !simulates_pods || !matches!(kind, Kind::Pod | Kind::Node))
        .map(|kind| Unknown {
            kind: kind.name(),
            why: format!("the input has no {}", kind.resource()),
            means: match kind {
                Kind::EndpointSlice | Kind::Endpoints => "all are shown as created",
                _ => kind.without(),
            },
        })
        .chain(snapshot.other_unknowns())
        .collect()
}
