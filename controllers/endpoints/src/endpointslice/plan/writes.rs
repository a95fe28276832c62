//! Turns the drafts of a plan into creates, updates and deletes, and sets their metadata.

use std::sync::Arc;

use service_api::keys;
use service_client::objects::metadata::{Seconds, rfc3339};
use service_client::text::{Labels, Text, Uid};

use super::draft::{Action, Draft};
use crate::endpointslice::inputs::Inputs;
use crate::objects::{AddressType, Owner, Service, Slice};
use crate::requests::slices::SliceWrite;

/// Returns the writes for one IP family. A create and a delete are combined into one update, which reuses the old slice.
pub(super) fn from_drafts(inputs: &Inputs<'_>, family: AddressType, drafts: Vec<Draft>) -> Vec<SliceWrite> {
    let service = inputs.service;
    let mut writes = Vec::new();
    let mut to_create = Vec::new();
    let mut to_delete = Vec::new();
    for mut draft in drafts {
        match (draft.action, draft.existing.take()) {
            (Action::Keep, _) => {}
            (Action::Write, Some(old)) => writes.push(update(inputs, old, draft)),
            (Action::Write, None) => to_create.push(new_slice(inputs, family, draft)),
            (Action::Delete, old) => to_delete.extend(old),
        }
    }
    for old in to_delete {
        // `kubectl delete --cascade=orphan` removes the owner reference so that the slice outlives the Service.
        let is_orphaned = service.deleting && old.owners.is_empty();
        if old.is_owned_by("Service", &service.uid)
            && let Some(new) = to_create.pop()
        {
            writes.push(reuse(inputs, old, new));
        } else if !is_orphaned {
            writes.push(SliceWrite::Delete(old));
        }
    }
    // No slice is created for a Service that is being deleted, because it would replace a slice that the garbage collector is deleting.
    if !service.deleting {
        writes.extend(to_create.into_iter().map(SliceWrite::Create));
    }
    writes
}

fn update(inputs: &Inputs<'_>, old: Arc<Slice>, draft: Draft) -> SliceWrite {
    let new = Slice {
        labels: if draft.is_outdated { slice_labels(inputs.service) } else { old.labels.clone() },
        annotations: with_trigger_time(&old.annotations, inputs.trigger),
        ports: draft.ports,
        endpoints: draft.endpoints,
        ..Slice::clone(&old)
    };
    SliceWrite::Update { old, new }
}

fn new_slice(inputs: &Inputs<'_>, family: AddressType, draft: Draft) -> Slice {
    let service = inputs.service;
    Slice {
        name: Text::default(),
        uid: Uid::Absent,
        version: 0,
        generation: 0,
        generate_name: Some(format!("{}-", service.name).into()),
        labels: slice_labels(service),
        annotations: with_trigger_time(&Labels::default(), inputs.trigger),
        owners: Arc::new([Owner::controller("Service", &service.name, &service.uid)]),
        finalizers: Arc::default(),
        deleting: false,
        family,
        ports: draft.ports,
        endpoints: draft.endpoints,
    }
}

/// Returns the update that overwrites `old` with the content of `new`. It keeps any annotations, owners and finalizers that other clients
/// have added.
fn reuse(inputs: &Inputs<'_>, old: Arc<Slice>, new: Slice) -> SliceWrite {
    let other_owners = old.owners.iter().filter(|owner| owner.uid != inputs.service.uid);
    let new = Slice {
        name: Arc::clone(&old.name),
        uid: old.uid.clone(),
        version: old.version,
        generation: old.generation,
        annotations: with_trigger_time(&old.annotations, inputs.trigger),
        owners: new.owners.iter().chain(other_owners).cloned().collect(),
        finalizers: Arc::clone(&old.finalizers),
        ..new
    };
    SliceWrite::Update { old, new }
}

/// The labels of a Service's slices: the Service's own labels, and the reserved labels, which only the controller sets.
pub(super) fn slice_labels(service: &Service) -> Labels {
    let labels = service.labels.without(keys::is_reserved);
    let labels = labels.with(keys::SERVICE_NAME, &service.name).with(keys::MANAGED_BY, keys::SLICE_MANAGER);
    if service.headless { labels.with(keys::HEADLESS, "") } else { labels }
}

/// Sets the annotation `last-change-trigger-time`, or removes it if this write has no trigger time.
pub(super) fn with_trigger_time(annotations: &Labels, trigger_time: Option<Seconds>) -> Labels {
    match trigger_time {
        Some(time) => annotations.with(keys::TRIGGER_TIME, &rfc3339(time)),
        None => annotations.without(|key| key == keys::TRIGGER_TIME),
    }
}
