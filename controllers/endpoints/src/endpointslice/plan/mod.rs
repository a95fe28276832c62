//! Plans the writes that make the EndpointSlices of a Service match its pods. These functions do no I/O.
//!
//! Each IP family has its own slices, and is planned in four steps:
//!
//! 1. `desired` turns pods into endpoints with their conditions, and groups them by their ports.
//! 2. `packer` assigns the endpoints to slices. Its result is a `draft` of each slice.
//! 3. `hints` distributes the endpoints over the zones, if the Service has `topology-mode: Auto`.
//! 4. `writes` turns the drafts into creates, updates and deletes.

pub(crate) mod desired;
mod draft;
pub mod hints;
mod leftover;
mod packer;
mod writes;

use std::collections::BTreeSet;
use std::sync::Arc;

use service_client::text::Text;
use smallvec::SmallVec;

use self::desired::DesiredEndpoints;
use self::draft::Draft;
use self::hints::HintOutcome;
pub use self::leftover::{unmirrored_pods, without_selector};
use super::inputs::{Inputs, Scope};
use crate::cache::Namespace;
use crate::cache::topology::CountByZone;
use crate::objects::{AddressType, Slice};
use crate::requests::slices::SliceWrite;

/// The writes for a Service, and the facts that its metrics and Events report.
#[derive(Clone, Debug, Default)]
pub struct SlicePlan {
    /// The writes, in no particular order.
    pub writes: Vec<SliceWrite>,
    /// The number of endpoints that are added to a slice.
    pub added: usize,
    /// The number of endpoints that are removed from a slice. If a whole slice is deleted because it is unneeded or the Service does not
    /// own it, its endpoints are not counted, as in upstream.
    pub removed: usize,
    /// The number of endpoints that are updated in place. A change of hints alone does not count.
    pub changed: usize,
    /// How many of the updated endpoints become ready.
    pub readied: usize,
    /// How many of the updated endpoints stop being ready.
    pub unready: usize,
    /// The result of `topology-mode: Auto` in each IP family.
    pub hints: SmallVec<(AddressType, HintOutcome), 2>,
    /// The resulting hints of `topology-mode: Auto` in each IP family.
    pub hinted: Vec<CountByZone>,
    /// The pods that are skipped because they have no Node, or their Node does not exist.
    pub without_node: Vec<Text>,
}

/// Plans the slices of a Service that has a selector.
///
/// Returns `None` if an incremental plan would create or delete a slice. The caller then needs a full plan, because only a plan of all pods
/// can decide whether an empty placeholder slice is needed and whether a slice can be reused.
#[must_use]
pub fn plan(inputs: &Inputs<'_>, scope: &Scope<'_>) -> Option<SlicePlan> {
    let mut plan = SlicePlan::default();
    let families = inputs.service.slice_families();
    for &family in families {
        let mut desired = DesiredEndpoints::new(inputs, scope, family);
        plan.without_node.append(&mut desired.without_node);

        let mut drafts = packer::pack(inputs, scope, family, desired, &mut plan);
        match scope {
            Scope::All(_) => packer::ensure_placeholder(inputs.service, &mut drafts),
            Scope::Pods { .. } if drafts.iter().any(Draft::is_created_or_deleted) => return None,
            Scope::Pods { .. } => {}
        }

        if inputs.service.topology_auto {
            plan.hints.push((family, hints::assign(&mut drafts, inputs.topology)));
            plan.hinted.push(hints::count(&drafts));
        }

        plan.writes.extend(writes::from_drafts(inputs, family, drafts));
    }
    let of_other_families = inputs.slices.iter().filter(|slice| !families.contains(&slice.family));
    plan.writes.extend(of_other_families.cloned().map(SliceWrite::Delete));
    Some(plan)
}

/// Whether any slice is empty. A placeholder, which has no ports and is the only slice of its IP family, does not count.
///
/// A selected pod may be left out of the slices, for example because its Node is missing. An empty slice with that pod's ports is then
/// kept. Only a full plan can detect that the last such pod is gone.
pub(crate) fn has_extra_empty_slice(slices: &[Arc<Slice>]) -> bool {
    let is_sole_placeholder = |slice: &Slice| {
        slice.ports.is_empty() && slices.iter().filter(|other| other.family == slice.family).count() == 1
    };
    slices.iter().any(|slice| slice.endpoints.is_empty() && !is_sole_placeholder(slice))
}

/// Plans only the `changed` pods if that gives the same result as planning all pods of the Service.
pub(crate) fn cheapest(
    inputs: &Inputs<'_>,
    namespace: &Namespace,
    changed: Option<&BTreeSet<Text>>,
) -> SlicePlan {
    changed.and_then(|changed| incremental(inputs, namespace, changed)).unwrap_or_else(|| {
        let pods = namespace.pods.pods_of(&inputs.service.name).map(Arc::as_ref).collect();
        // Only an incremental plan can be `None`.
        plan(inputs, &Scope::All(pods)).unwrap_or_default()
    })
}

/// Plans only the `changed` pods. Returns `None` if the result depends on the other pods too.
fn incremental(inputs: &Inputs<'_>, namespace: &Namespace, changed: &BTreeSet<Text>) -> Option<SlicePlan> {
    if inputs.service.topology_auto || has_extra_empty_slice(inputs.slices) {
        return None;
    }
    let (service, pods) = (&inputs.service.name, &namespace.pods);
    let touched = namespace.slices.get(service)?.holding(changed.iter())?;
    let changed =
        changed.iter().map(|name| (name.clone(), pods.pod_of(service, name).map(Arc::as_ref))).collect();
    plan(inputs, &Scope::Pods { changed, touched })
}
