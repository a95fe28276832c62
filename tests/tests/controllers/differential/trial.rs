//! Runs one sequence on both servers, and judges the differences between them.

use std::collections::BTreeSet;

use serde_json::Value;
use service_tests::servers::api_server::ApiServer;

use super::model::{Edit, Model};
use super::objects::Objects;
use super::on_both_sides;
use super::published::{Address, Published};
use super::script::Script;

/// The name under which the summary counts the dead pods that only upstream lists. Leaving them out needs no exception.
const DEAD_POD: &str = "only upstream lists a dead pod";
pub(super) const EXCEPTIONS: [&str; 4] = ["C2", "C3", "C13", DEAD_POD];

/// In each pair, upstream's side comes first.
pub(super) struct Trial {
    pub script: Script,
    model: Model,
    objects: [Objects; 2],
    pub published: [Published; 2],
    /// The edits that were not skipped.
    pub applied: Vec<Edit>,
    /// The exceptions that have applied after any step.
    pub exceptions: BTreeSet<&'static str>,
}

impl Trial {
    pub(super) async fn create(servers: &[ApiServer; 2], script: Script) -> Self {
        let model = Model::new(script.start);
        let create = |side: usize| Objects::create(&servers[side], &script.name, &model);
        let objects = on_both_sides(create).await;
        Self {
            script,
            model,
            objects,
            published: Default::default(),
            applied: Vec::new(),
            exceptions: BTreeSet::new(),
        }
    }

    /// Makes an edit on both sides, unless either lacks its target. Two slices are the same target if they have the same ready addresses.
    pub(super) async fn apply(&mut self, edit: Edit) {
        let [upstream, ours] = &self.published;
        let slices =
            upstream.slices.iter().find_map(|(addresses, slice)| Some([slice, ours.slices.get(addresses)?]));
        let has_target = match edit {
            Edit::Slice(_) => slices.is_some(),
            Edit::DeleteEndpoints => upstream.has_endpoints && ours.has_endpoints,
            _ => true,
        };
        if has_target && self.model.apply(edit) {
            let slices = slices.unwrap_or([&Value::Null; 2]);
            let apply = |side: usize| self.objects[side].apply(edit, &self.model, slices[side]);
            on_both_sides(apply).await;
            self.applied.push(edit);
        }
    }

    /// Returns the exceptions that the present differences need, or describes the differences that no exception covers.
    pub(super) fn judge(&self) -> Result<BTreeSet<&'static str>, String> {
        let [upstream, ours] = &self.published;
        let (mut exceptions, mut faults) = (BTreeSet::new(), Vec::new());
        // All rows are about the pods in slices.
        let row = |address: &Address, rows: &[&'static str]| {
            rows.iter().copied().find(|row| address.is_in_slice && self.model.rows.contains(row))
        };
        for address in upstream.ready.difference(&ours.ready) {
            let is_dead = self.model.is_dead(&address.ip).filter(|_| !upstream.manual.contains(address));
            match is_dead.and_then(|is_dead| if is_dead { Some(DEAD_POD) } else { row(address, &["C3"]) }) {
                Some(exception) => _ = exceptions.insert(exception),
                None => faults.push(format!("only upstream lists {address:?}")),
            }
        }
        for address in ours.ready.difference(&upstream.ready) {
            let is_dead = self.model.is_dead(&address.ip).filter(|_| !ours.manual.contains(address));
            // After C2 and C13, only we list a running pod. If its slice is then no longer updated, the pod stays there when it dies.
            match (is_dead, row(address, &["C2", "C13"])) {
                (Some(false), _) => {}
                (Some(true), Some(exception)) => _ = exceptions.insert(exception),
                _ => faults.push(format!("only we list {address:?}")),
            }
        }
        let Script { name, start, .. } = &self.script;
        if faults.is_empty() {
            Ok(exceptions)
        } else {
            Err(format!("{name}: from {start:?}, after {:?}:\n  {}", self.applied, faults.join("\n  ")))
        }
    }
}
