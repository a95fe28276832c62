//! Creates, updates and deletes Services. `service_api` defaults and validates them. `service_allocators` plans which values a Service gets
//! and releases.
//!
//! The plan is made while the transaction holds the write lock. The planned IPAddress and NodePort objects are staged, which means added
//! to the Service's transaction, so either all objects are stored or none is. With `--allocation=reconcile`, a controller allocates the
//! values later, and the planner only checks the requested values.
//!
//! The planner is `live.ledger` in the store's index: the in-memory table of the values that are currently allocated.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use k8s_openapi::api::core::v1::Service as ServiceObject;
use serde_json::Value;
use service_allocators::admission::Choose;
use service_allocators::pools::{self, taken_warning, values_of};
use service_allocators::{Plan, PlanOptions, PortSharing};
use service_api::address::Family;
use service_api::errors::FieldErrors;
use service_api::{crds, service, status};

use super::{
    deferred, ipaddress, nodeport, resourcequota, service_admission, service_log, service_size, typed,
};
use crate::registry::Tx;
use crate::registry::attempts::ExplicitValues;
use crate::registry::error::ApiError;
use crate::registry::fields::text;
use crate::registry::ledger_index::Allocation;
use crate::registry::strategy::{Context, Findings, Strategy, Subresource};
use crate::store::Stored;

/// The values that a request releases by deleting their IPAddress or NodePort objects.
type Released = BTreeSet<pools::Value>;

/// What a request has done, to be reported if its Service turns out to be valid.
#[derive(Default)]
struct Effects {
    warnings: Vec<String>,
    allocations: Vec<service_log::Allocated>,
    released: Released,
}

/// The rules of Service.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Service;

impl Strategy for Service {
    fn default(&self, obj: &mut Value) {
        typed::edit(obj, service::default);
    }

    fn allocates(&self) -> bool {
        true
    }

    /// Checks the size limits before the transaction begins.
    fn early_errors(&self, obj: &Value) -> FieldErrors {
        service_size::validate(obj)
    }

    fn allocate_create(
        &self,
        obj: &mut Value,
        sub: Subresource,
        tx: &mut Tx<'_>,
        ctx: &Context<'_>,
    ) -> Result<Findings, ApiError> {
        let exists = exists(obj, tx, ctx);
        let is_deferred = tx.index().services.allocation == Allocation::Reconcile;
        let mut effects = Effects::default();
        let allocate = |new: &mut ServiceObject| -> Result<(), ApiError> {
            match sub {
                Subresource::None if exists => return fill_in_placeholders(new, tx),
                Subresource::None => effects = allocate(new, None, tx, ctx)?,
                _ => {}
            }
            let mismatch = tx.index().services.port_range_mismatch.clone();
            effects.warnings.extend(mismatch.filter(|_| service::needs_node_port(service::spec_of(new))));
            Ok(())
        };
        let mut findings = typed::allocate_create(obj, allocate, |new| {
            let field_errors =
                if is_deferred { deferred::validate_create(new) } else { service::validate_create(new) };
            Findings::new(field_errors, || service::warnings(new, None))
        })?;
        if findings.faults.is_empty()
            && !matches!(text(obj, "/spec/clusterIP"), "" | "None")
            && let Some(difference) = tx.index().services.difference()
        {
            findings.warnings.push(difference.to_owned());
        }
        if findings.faults.is_empty() {
            resourcequota::admit(obj, None, tx, ctx)?;
            findings.warnings.extend(effects.warnings);
            findings.warnings.extend(load_balancer_warning(obj, ctx));
            service_log::log(&effects.allocations);
        }
        Ok(findings)
    }

    fn allocate_update(
        &self,
        new: &mut Value,
        old: &Value,
        sub: Subresource,
        tx: &mut Tx<'_>,
        ctx: &Context<'_>,
    ) -> Result<Findings, ApiError> {
        if sub == Subresource::Status {
            let prepare = |new: &mut ServiceObject, old: &ServiceObject| {
                service::prepare_status_update(new, old);
                Ok(())
            };
            return typed::allocate_update(new, old, prepare, |new, old| {
                Findings::new(service::validate_status_update(new, old), || service::status_warnings(new))
            });
        }
        let is_deferred = tx.index().services.allocation == Allocation::Reconcile;
        let mut effects = Effects::default();
        let mut findings = typed::allocate_update(
            new,
            old,
            |new, old| allocate(new, Some(old), tx, ctx).map(|all| effects = all),
            |new, old| {
                let field_errors = if is_deferred {
                    deferred::validate_update(new, old)
                } else {
                    // A Service that was stored with `--allocation=reconcile` may still be waiting for its values.
                    service::validate_update(new, &deferred::as_if_allocated(old, new))
                };
                Findings::new(field_errors, || service::warnings(new, Some(old)))
            },
        )?;
        if findings.faults.is_empty() {
            resourcequota::admit(new, Some(old), tx, ctx)?;
            findings.warnings.extend(effects.warnings);
            if new["spec"]["type"] != old["spec"]["type"] {
                findings.warnings.extend(load_balancer_warning(new, ctx));
            }
            if !ctx.dry_run {
                service_log::log_releases(old, &effects.released);
            }
            service_log::log(&effects.allocations);
        }
        Ok(findings)
    }

    fn storage_prefix(&self) -> Option<&'static str> {
        Some("services/specs")
    }

    fn untracked_manager(&self) -> Option<&'static str> {
        Some("service-allocation-controller")
    }

    fn create_on_update(&self) -> bool {
        true
    }

    fn after_delete(&self, old: &Value, tx: &mut Tx<'_>, ctx: &Context<'_>) -> Result<(), ApiError> {
        let released = release(&read(old)?, None, tx, ctx)?;
        if !ctx.dry_run {
            service_log::log_releases(old, &released);
        }
        delete_endpoints(old, tx, ctx)
    }

    fn returns_deleted(&self) -> bool {
        true
    }
}

/// Allocates the values that a create or an update adds, and releases those that the Service no longer needs.
fn allocate(
    new: &mut ServiceObject,
    old: Option<&ServiceObject>,
    tx: &mut Tx<'_>,
    ctx: &Context<'_>,
) -> Result<Effects, ApiError> {
    let (services, namespace) = (&tx.index().services, namespace_of(new, tx, ctx));
    let is_deferred = services.allocation == Allocation::Reconcile;
    // As in upstream, an allocation is counted even if the request fails later.
    let is_counted = !is_deferred && !ctx.dry_run;
    let (requested, explicit, start_time) = (values_of(new), ExplicitValues::of(new, old), Instant::now());
    let choose = if is_deferred { Choose::Later } else { Choose::All };
    let admitted = match service_admission::admit(services, namespace.as_deref(), (new, old), choose) {
        Ok(admitted) => admitted,
        Err(refusal) => {
            if is_counted {
                services.attempts.count_failure(&services.live.ledger, &explicit, &refusal);
            }
            let mut error = service_admission::error(refusal, new, old);
            if !ctx.dry_run {
                service_log::log_rejection(new, &requested, &error);
            }
            let (taken, namespace) =
                (services.live.taken(new, old), new.metadata.namespace.as_deref().unwrap_or_default());
            error.warnings.extend(
                taken.iter().map(|(value, holder)| taken_warning(*value, namespace, holder.as_ref())),
            );
            return Err(error);
        }
    };
    let mut effects = Effects {
        warnings: admitted.warnings.iter().map(ToString::to_string).collect(),
        ..Effects::default()
    };
    if is_counted {
        services.attempts.count_success(
            &services.live.ledger,
            &explicit,
            &admitted.plan,
            start_time.elapsed(),
        );
        effects.allocations =
            service_log::allocations(&services.live, &admitted, &requested, namespace.as_deref());
    }
    *new = admitted.service;
    drop_internal_policy(new);
    if !is_deferred {
        effects.released = stage_addresses(&admitted.plan, tx, ctx)?;
        effects.released.extend(stage_ports(old, Some(new), tx, ctx)?);
    } else if let Some(old) = old {
        effects.released = release(old, Some(new), tx, ctx)?;
    }
    Ok(effects)
}

/// A Service whose name is already in use gets placeholder values, which are enough to validate it.
fn fill_in_placeholders(new: &mut ServiceObject, tx: &Tx<'_>) -> Result<(), ApiError> {
    service::prepare_create(new);
    let services = &tx.index().services;
    let planned =
        services.live.ledger.plan_create(new, &mut services.random.clone(), PlanOptions { dry_run: true });
    drop_internal_policy(new);
    planned.map(drop).map_err(|_| status::already_exists("", "services", name(new)).into())
}

/// Releases the values that `old` has but `new` does not have.
///
/// This is needed with `--allocation=reconcile` too. The controller deletes only the IPAddress and NodePort objects that it manages, and
/// the data directory may also contain objects that this server created during an earlier run without that flag.
fn release(
    old: &ServiceObject,
    new: Option<&ServiceObject>,
    tx: &mut Tx<'_>,
    ctx: &Context<'_>,
) -> Result<Released, ApiError> {
    let kept = new.map_or_default(values_of);
    let mut plan = tx.index().services.live.ledger.plan_delete(old);
    plan.release_addresses.retain(|address| !kept.contains(&pools::Value::Address(*address)));
    let mut released = stage_addresses(&plan, tx, ctx)?;
    released.extend(stage_ports(Some(old), new, tx, ctx)?);
    Ok(released)
}

/// Returns the warning for a LoadBalancer Service that is going to stay pending. A Service with a `loadBalancerClass` gets no
/// warning, because another controller handles it.
fn load_balancer_warning(service: &Value, ctx: &Context<'_>) -> Option<String> {
    let warning = *ctx.registry.load_balancer_warning.get()?;
    let spec = &service["spec"];
    (spec["type"] == "LoadBalancer" && spec["loadBalancerClass"].is_null()).then(|| warning.to_owned())
}

fn name(service: &ServiceObject) -> &str {
    service.metadata.name.as_deref().unwrap_or_default()
}

pub(crate) fn read(obj: &Value) -> Result<ServiceObject, ApiError> {
    typed::read(obj).map_err(|field_errors| {
        status::invalid("", "Service", text(obj, "/metadata/name"), field_errors).into()
    })
}

fn exists(obj: &Value, tx: &Tx<'_>, ctx: &Context<'_>) -> bool {
    let id = ctx.registry.id("", "services");
    id.is_some_and(|id| tx.get(id, text(obj, "/metadata/namespace"), text(obj, "/metadata/name")).is_some())
}

/// Removes the `internalTrafficPolicy` of an ExternalName Service. An invalid policy is kept, so that validation rejects it.
fn drop_internal_policy(service: &mut ServiceObject) {
    let Some(spec) = &mut service.spec else { return };
    let valid = matches!(spec.internal_traffic_policy.as_deref(), Some("Cluster" | "Local"));
    if valid && spec.type_.as_deref() == Some("ExternalName") {
        spec.internal_traffic_policy = None;
    }
}

pub(super) fn namespace_of(service: &ServiceObject, tx: &Tx<'_>, ctx: &Context<'_>) -> Option<Arc<Stored>> {
    tx.get(ctx.registry.id("", "namespaces")?, "", service.metadata.namespace.as_deref()?).cloned()
}

/// Stages the creates, updates and deletes of NodePort objects for a Service that changes from `old` to `new`. An object
/// that belongs to another parent is left unchanged. With `--allocation=reconcile`, only deletes are staged.
pub(super) fn stage_ports(
    old: Option<&ServiceObject>,
    new: Option<&ServiceObject>,
    tx: &mut Tx<'_>,
    ctx: &Context<'_>,
) -> Result<Released, ApiError> {
    let Some(id) = ctx.registry.id(crds::GROUP, nodeport::RESOURCE) else { return Ok(Released::new()) };
    let per_protocol = tx.index().services.live.ledger.ports.sharing() == PortSharing::PerProtocol;
    let node_ports_of = |service: Option<&ServiceObject>| {
        service.map_or_default(|service| crds::nodeport::of_service(service, per_protocol))
    };
    let (before, after) = (node_ports_of(old), node_ports_of(new));
    let mut released = Released::new();
    for (name, spec) in before.iter().filter(|(name, _)| !after.contains_key(*name)) {
        let Some(stored) = tx.get(id, "", name) else { continue };
        let object: Value = serde_json::from_slice(&stored.body).unwrap_or_default();
        if nodeport::belongs_to(&object, &spec.parent_ref)
            && !tx.index().services.is_left_to_controller(&object)
        {
            tx.delete(id, "", name, object).map_err(ApiError::from)?;
            released.extend(crds::nodeport::port_of(name).map(pools::Value::Port));
        }
    }
    // If ports are shared by protocol, a port has one object for each protocol, so deleting one object may not release the port.
    for kept in new.into_iter().flat_map(values_of) {
        released.remove(&kept);
    }
    if tx.index().services.allocation == Allocation::Reconcile {
        return Ok(released);
    }
    for (name, spec) in &after {
        let stored =
            tx.get(id, "", name).map(|stored| serde_json::from_slice(&stored.body).unwrap_or_default());
        let object = match stored {
            Some(stored)
                if before.get(name) == Some(spec) || !nodeport::belongs_to(&stored, &spec.parent_ref) =>
            {
                continue;
            }
            Some(stored) if nodeport::has_spec(&stored, spec) => continue,
            stored => nodeport::object(name, spec, stored, ctx.now),
        };
        tx.put(id, object).map_err(ApiError::from)?;
    }
    Ok(released)
}

/// Creates the missing NodePort objects of a stored Service. Older releases had no NodePort kind, so they stored Services without
/// these objects.
pub(crate) fn create_missing_node_ports(
    service: &Value,
    tx: &mut Tx<'_>,
    ctx: &Context<'_>,
) -> Result<(), ApiError> {
    stage_ports(None, Some(&read(service)?), tx, ctx).map(drop)
}

/// Stages the creates and deletes of a plan's IPAddress objects.
pub(super) fn stage_addresses(plan: &Plan, tx: &mut Tx<'_>, ctx: &Context<'_>) -> Result<Released, ApiError> {
    let Some(id) = ctx.registry.id(ipaddress::GROUP, ipaddress::RESOURCE) else { return Ok(Released::new()) };
    let (namespace, name) = (plan.service.namespace(), plan.service.name());
    let mut released = Released::new();
    for address in &plan.release_addresses {
        let key = address.to_string();
        let Some(stored) = tx.get(id, "", &key) else { continue };
        let object: Value = serde_json::from_slice(&stored.body).unwrap_or_default();
        if ipaddress::belongs_to(&object, namespace, name)
            && !tx.index().services.is_left_to_controller(&object)
        {
            tx.delete(id, "", &key, object).map_err(ApiError::from)?;
            released.insert(pools::Value::Address(*address));
            ipaddress::transfer_address(*address, Some(&plan.service), tx, ctx)?;
        }
    }
    for address in &plan.take_addresses {
        tx.put(id, ipaddress::object(*address, Family::of(*address), namespace, name, ctx.now))
            .map_err(ApiError::from)?;
    }
    Ok(released)
}

/// Deletes the Endpoints object that has the Service's name, no matter which client created it. The garbage collector deletes the
/// Service's EndpointSlices.
fn delete_endpoints(old: &Value, tx: &mut Tx<'_>, ctx: &Context<'_>) -> Result<(), ApiError> {
    let (namespace, name) = (text(old, "/metadata/namespace"), text(old, "/metadata/name"));
    let Some(id) = ctx.registry.id("", "endpoints") else { return Ok(()) };
    let Some(endpoints) = tx.get(id, namespace, name) else { return Ok(()) };
    let last = serde_json::from_slice(&endpoints.body).unwrap_or_default();
    tx.delete(id, namespace, name, last).map_err(ApiError::from)?;
    Ok(())
}
