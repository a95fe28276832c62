//! Finishes the work of the allocation controller, when a server starts in the default mode on a data directory that was last
//! used with `--allocation=reconcile`.

use serde_json::json;
use service_allocators::plan::TakenBefore;
use service_allocators::pools::{Chooser, Value, values_of};
use service_allocators::{Plan, PlanError, PortSharing, ServiceKey};
use service_api::crds;

use super::fields::text;
use super::service::{namespace_labels, read, stage_addresses, stage_ports};
use super::{ipaddress, nodeport, service_log};
use crate::registry::error::ApiError;
use crate::registry::ledger_index::{is_controller_managed, now};
use crate::registry::strategy::Context;
use crate::registry::{Tx, object};
use crate::store::Stored;

/// Deletes the controller's IPAddress and NodePort objects whose Service is gone, or whose Service does not have the recorded address
/// or port.
pub(crate) fn release_unused_records(tx: &mut Tx<'_>, ctx: &Context<'_>) -> Result<(), ApiError> {
    let kinds = [(ipaddress::GROUP, ipaddress::RESOURCE), (crds::GROUP, nodeport::RESOURCE)];
    for id in kinds.into_iter().filter_map(|(group, resource)| ctx.registry.id(group, resource)) {
        for stored in tx.list(id, None) {
            let record = object::parse(&stored.body);
            if is_controller_managed(&record) && !is_in_use(&record, tx, ctx)? {
                tracing::info!(objects = &*stored.name, "released a value that its Service does not have");
                tx.delete(id, "", &stored.name, record)?;
            }
        }
    }
    Ok(())
}

/// Whether the parent Service of an IPAddress or NodePort object has the address or port that the object records.
fn is_in_use(record: &serde_json::Value, tx: &Tx<'_>, ctx: &Context<'_>) -> Result<bool, ApiError> {
    let parent = ctx.registry.id("", "services").and_then(|id| {
        tx.get(id, text(record, "/spec/parentRef/namespace"), text(record, "/spec/parentRef/name"))
    });
    let Some(parent) = parent else { return Ok(false) };
    let (service, name) = (read(&object::parse(&parent.body))?, text(record, "/metadata/name"));
    if let Ok(address) = name.parse() {
        return Ok(values_of(&service).contains(&Value::Address(address)));
    }
    let per_protocol = tx.index().services.live.ledger.ports.sharing() == PortSharing::PerProtocol;
    Ok(crds::nodeport::of_service(&service, per_protocol).contains_key(name))
}

/// Gives a pending Service the values that the controller would have chosen. Any other Service is left as it is.
pub(crate) fn allocate_missing(stored: &Stored, tx: &mut Tx<'_>, ctx: &Context<'_>) -> Result<(), ApiError> {
    let mut body = object::parse(&stored.body);
    let Ok(old) = read(&body) else { return Ok(()) };
    let (mut new, labels) = (old.clone(), namespace_labels(&old, tx, ctx));
    let (live, mut rng) = (&tx.index().services.live, rand::rng());
    let mut chooser = Chooser::new(&live.pools, &old, &labels, now(), &mut rng);
    let planned = live.ledger.plan_missing(&mut new, &TakenBefore::default(), &mut chooser);
    if let Err(PlanError::Internal(error)) = planned {
        tracing::warn!(
            namespace = &*stored.namespace,
            service = &*stored.name,
            error,
            "the Service stays pending"
        );
    }
    let previous = values_of(&old);
    let added: Vec<Value> = values_of(&new).into_iter().filter(|value| !previous.contains(value)).collect();
    if added.is_empty() {
        return Ok(());
    }
    service_log::log(&service_log::allocations(live, &new, Some(&old), &[], &labels));

    let mut plan = Plan::empty(ServiceKey::new(&*stored.namespace, &*stored.name));
    for value in added {
        if let Value::Address(address) = value {
            plan.take_addresses.push(address);
        }
    }
    stage_addresses(&plan, tx, ctx)?;
    stage_ports(Some(&old), Some(&new), tx, ctx)?;
    body["spec"] = json!(new.spec);
    tx.put(stored.resource, body)?;
    Ok(())
}
