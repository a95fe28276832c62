//! Finishes the work of the allocation controller after a restart without `--allocation=reconcile`.
//!
//! With that flag, the controller allocates and releases cluster IPs and node ports after a Service is written. The data directory may
//! therefore contain two kinds of unfinished work:
//!
//! - pending Services, which still lack an address or port,
//! - IPAddress and NodePort objects that no Service uses.

use serde_json::json;
use service_allocators::admission::{Admitted, Refusal};
use service_allocators::pools::{Value, values_of};
use service_allocators::{Plan, PortSharing, ServiceKey};
use service_api::crds;

use super::service::{namespace_of, read, stage_addresses, stage_ports};
use super::{ipaddress, nodeport, service_admission, service_log};
use crate::registry::error::ApiError;
use crate::registry::fields::text;
use crate::registry::ledger_index::is_controller_managed;
use crate::registry::strategy::Context;
use crate::registry::{Tx, object};
use crate::store::Stored;

/// Deletes the controller's unused IPAddress and NodePort objects. An object is unused if its Service is gone or does not have the
/// recorded address or port.
pub(crate) fn release_unused_allocations(tx: &mut Tx<'_>, ctx: &Context<'_>) -> Result<(), ApiError> {
    let kinds = [(ipaddress::GROUP, ipaddress::RESOURCE), (crds::GROUP, nodeport::RESOURCE)];
    for id in kinds.into_iter().filter_map(|(group, resource)| ctx.registry.id(group, resource)) {
        for stored in tx.list(id, None) {
            let allocation = object::parse(&stored.body);
            if is_controller_managed(&allocation) && !is_in_use(&allocation, tx, ctx)? {
                tracing::info!(
                    objects = &*stored.name,
                    "released an IP address or node port that its Service does not use"
                );
                tx.delete(id, "", &stored.name, allocation)?;
            }
        }
    }
    Ok(())
}

/// Whether the parent Service of an IPAddress or NodePort object has the address or port that the object records.
fn is_in_use(allocation: &serde_json::Value, tx: &Tx<'_>, ctx: &Context<'_>) -> Result<bool, ApiError> {
    let parent = ctx.registry.id("", "services").and_then(|id| {
        tx.get(id, text(allocation, "/spec/parentRef/namespace"), text(allocation, "/spec/parentRef/name"))
    });
    let Some(parent) = parent else { return Ok(false) };
    let (service, name) = (read(&object::parse(&parent.body))?, text(allocation, "/metadata/name"));
    if let Ok(address) = name.parse() {
        return Ok(values_of(&service).contains(&Value::Address(address)));
    }
    let per_protocol = tx.index().services.live.ledger.ports.sharing() == PortSharing::PerProtocol;
    Ok(crds::nodeport::of_service(&service, per_protocol).contains_key(name))
}

/// Allocates the missing addresses and ports of a pending Service, as the controller would. Any other Service is left as it is.
pub(crate) fn allocate_missing(stored: &Stored, tx: &mut Tx<'_>, ctx: &Context<'_>) -> Result<(), ApiError> {
    let mut body = object::parse(&stored.body);
    let Ok(old) = read(&body) else { return Ok(()) };
    let (services, namespace) = (&tx.index().services, namespace_of(&old, tx, ctx));
    let admitted = match service_admission::choose_missing(services, namespace.as_deref(), &old) {
        Ok(admitted) if !admitted.added.is_empty() => admitted,
        Err(Refusal::NoFreeValue { message: error, .. }) => {
            let message = "failed to allocate an IP address or node port, so the Service stays pending";
            tracing::warn!(namespace = &*stored.namespace, service = &*stored.name, error, "{message}");
            return Ok(());
        }
        _ => return Ok(()),
    };
    service_log::log(&service_log::allocations(&services.live, &admitted, &[], namespace.as_deref()));
    let Admitted { service: new, added, .. } = admitted;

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
