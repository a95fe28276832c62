//! Applies manifests that contain both Services and ServicePools to a cluster.
//!
//! Helm, kustomize, Argo CD and Flux create Services before custom resources. So a Service is admitted without the pools that arrive with
//! it, unless the annotation `require-pool` makes it wait for them.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Service;
use service_allocators::ServiceKey;
use service_allocators::pools::{Pools, Value};
use service_client::objects::ObjectKind;

use super::{Applied, admit_services};
use crate::explain::Snapshot;
use crate::explain::code::Code;
use crate::explain::related::{Key, ObjectId};

/// Admits the Services and stores the pools, which are in JSON. Reports the Services that miss their pool or must be applied twice.
pub(super) fn apply(
    snapshot: &mut Snapshot,
    services: Vec<(Key, Service)>,
    pools: &[(ObjectKind, Vec<u8>)],

    applied: &mut Applied,
) {
    let before = Pools::new(&snapshot.pools);
    let waiting = admit_services(snapshot, services, true, applied);
    for (kind, json) in pools {
        if let Err(error) = snapshot.add(*kind, json) {
            applied.notes.push(format!("{}: {error}", kind.name()));
        }
    }

    let after = Pools::new(&snapshot.pools);
    let mut missed = BTreeMap::new();
    for (key, value) in
        applied.allocated.iter().filter(|(_, value)| snapshot.related.example_values.contains(value))
    {
        let [old, new] = [&before, &after].map(|pools| pool_for(snapshot, pools, key, *value));
        missed.extend(new.filter(|_| old != new).map(|pool| (key, pool)));
    }
    for (key, pool) in missed {
        let message = format!(
            "ServicePool {pool} arrives with the Service, so the Service would probably be created first and miss it."
        );
        snapshot.related.report(ObjectId::service(key), Code::PoolArrivesLate.warning(message));
    }

    let allocated_early = applied.allocated.len();
    admit_services(snapshot, waiting, false, applied);
    for key in applied.allocated[allocated_early..].iter().map(|(key, _)| key).collect::<BTreeSet<_>>() {
        let message = "The required ServicePool arrives with the Service, so the first apply may be rejected. Flux and Helm stop there.";
        snapshot.related.report(ObjectId::service(key), Code::PoolArrivesLate.note(message));
    }
}

/// The name of the pool from which the Service gets values of the same kind as `value`, by a reservation or as a member.
fn pool_for<'a>(snapshot: &Snapshot, pools: &'a Pools, key: &Key, value: Value) -> Option<&'a str> {
    let service = snapshot.services.get(key)?;
    if let Some(pool) = pools.first_reserving(&ServiceKey::of(service), value.kind(), snapshot.now) {
        return Some(pool);
    }
    let labels = service.metadata.labels.clone().unwrap_or_default();
    let own = pools.membership(&labels, &snapshot.labels_for_pools(&key.0)?).pool(value.kind())?;
    pools.names().find(|(id, _)| *id == own).map(|(_, name)| name)
}
