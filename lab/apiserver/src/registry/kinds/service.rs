//! Creates, updates and deletes Services. `service_api` defaults and validates them. `service_allocators` plans which values a Service gets
//! and releases.
//!
//! The plan is made while the transaction holds the write lock. The planned IPAddress and NodePort objects are staged, which means added
//! to the Service's transaction, so either all objects are stored or none is. With `--allocation=reconcile`, a controller allocates the
//! values later, and the planner only checks the requested values.
//!
//! The planner is `live.ledger` in the store's index: the in-memory table of the values that are currently allocated.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use k8s_openapi::api::core::v1::Service as ServiceObject;
use serde_json::Value;
use service_allocators::pools::{self, Chooser, Policy, UnusedCause, values_of};
use service_allocators::{Plan, PlanError, PlanOptions, PortSharing};
use service_api::address::Family;
use service_api::errors::FieldErrors;
use service_api::{crds, service, status};

use super::fields::text;
use super::{
    deferred, ipaddress, nodeport, resourcequota, service_admission, service_log, service_size,
    service_update, typed,
};
use crate::registry::Tx;
use crate::registry::attempts::ExplicitValues;
use crate::registry::error::ApiError;
use crate::registry::ledger_index::{Allocation, ServiceIndex, now};
use crate::registry::strategy::{Context, Findings, Strategy, Subresource};

/// The values that a request releases by deleting their IPAddress or NodePort objects.
type Released = BTreeSet<pools::Value>;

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
        let mut warnings = Vec::new();
        let mut allocations = Vec::new();
        let allocate = |new: &mut ServiceObject| -> Result<(), ApiError> {
            let requested = values_of(new);
            if sub == Subresource::None {
                let allocated = allocate(new, exists, tx, ctx);
                if exists {
                    return allocated;
                }
                let admitted =
                    allocated.and_then(|()| service_admission::check_required_pool(new, None, tx, ctx));
                warnings.extend(admitted.map_err(|error| rejected(error, new, &requested, tx, ctx))?);
            }
            if !exists {
                allocations = allocations_to_log(new, None, &requested, tx, ctx);
                warnings.extend(pool_warnings(new, None, &requested, tx, ctx));
                warnings.extend(
                    tx.index()
                        .services
                        .port_range_mismatch
                        .clone()
                        .filter(|_| service::needs_node_port(service::spec_of(new))),
                );
            }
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
            findings.warnings.extend(warnings);
            findings.warnings.extend(load_balancer_warning(obj, ctx));
            service_log::log(&allocations);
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
        let mut warnings = Vec::new();
        let mut allocations = Vec::new();
        let mut released = Released::new();
        let mut findings = typed::allocate_update(
            new,
            old,
            |new, old| -> Result<(), ApiError> {
                let requested = values_of(new);
                released = reallocate(new, old, tx, ctx)
                    .map_err(|error| rejected(error, new, &requested, tx, ctx))?;
                let admitted = service_admission::check_required_pool(new, Some(old), tx, ctx);
                warnings.extend(admitted.map_err(|error| rejected(error, new, &requested, tx, ctx))?);
                allocations = allocations_to_log(new, Some(old), &requested, tx, ctx);
                warnings.extend(pool_warnings(new, Some(old), &requested, tx, ctx));
                Ok(())
            },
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
            findings.warnings.extend(warnings);
            if new["spec"]["type"] != old["spec"]["type"] {
                findings.warnings.extend(load_balancer_warning(new, ctx));
            }
            if !ctx.dry_run {
                service_log::log_releases(old, &released);
            }
            service_log::log(&allocations);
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

/// Logs that a Service cannot get its values, and adds to the error who has the `requested` ones.
fn rejected(
    mut error: ApiError,
    new: &ServiceObject,
    requested: &[pools::Value],
    tx: &Tx<'_>,
    ctx: &Context<'_>,
) -> ApiError {
    if !ctx.dry_run {
        service_log::log_rejection(new, requested, &error);
    }
    service_admission::name_holders(&mut error, new, requested, tx, ctx);
    error
}

/// Allocates the cluster IPs and node ports of a new Service. `exists` is whether its name is already in use.
fn allocate(
    new: &mut ServiceObject,
    exists: bool,
    tx: &mut Tx<'_>,
    ctx: &Context<'_>,
) -> Result<(), ApiError> {
    service::prepare_create(new);
    if tx.index().services.allocation == Allocation::Reconcile && !exists {
        check_requests(None, new, tx, ctx)
            .map_err(|error| rejection(name(new), error, || service::validate_create(new)))?;
        drop_internal_policy(new);
        return Ok(());
    }
    // A Service whose name is already in use gets placeholder values, which are enough to validate the Service. A client's dry run
    // gets a real plan, and the dry run's transaction is discarded.
    let options = PlanOptions { dry_run: exists };
    let labels = namespace_labels(new, tx, ctx);
    let (services, mut rng) = (&tx.index().services, rand::rng());
    let (explicit, start_time) = (ExplicitValues::of(new, None), Instant::now());
    let mut source = Chooser::new(&services.live.pools, new, &labels, now(), &mut rng);
    let planned = services.live.ledger.plan_create_from(new, &mut source, options);
    if !exists {
        record_metrics(services, &explicit, &planned, start_time, ctx);
    }
    let plan = planned.map_err(|error| {
        if exists {
            status::already_exists("", "services", name(new)).into()
        } else {
            rejection(name(new), error, || service::validate_create(new))
        }
    })?;
    stage_addresses(&plan, tx, ctx)?;
    if !exists {
        stage_ports(None, Some(new), tx, ctx)?;
    }
    drop_internal_policy(new);
    Ok(())
}

/// Allocates the values that an update adds, and releases the values that the Service no longer needs.
fn reallocate(
    new: &mut ServiceObject,
    old: &ServiceObject,
    tx: &mut Tx<'_>,
    ctx: &Context<'_>,
) -> Result<Released, ApiError> {
    let labels = namespace_labels(new, tx, ctx);
    service_update::prepare(new, old, &labels, tx, ctx);
    if tx.index().services.allocation == Allocation::Reconcile {
        check_requests(Some(old), new, tx, ctx)
            .map_err(|error| rejection(name(old), error, || service::validate_update(new, old)))?;
        drop_internal_policy(new);
        return release(old, Some(new), tx, ctx);
    }
    let (services, mut rng) = (&tx.index().services, rand::rng());
    let (explicit, start_time) = (ExplicitValues::of(new, Some(old)), Instant::now());
    let mut source = Chooser::new(&services.live.pools, new, &labels, now(), &mut rng).replacing(Some(old));
    let planned = services.live.ledger.plan_update_from(old, new, &mut source, PlanOptions::default());
    record_metrics(services, &explicit, &planned, start_time, ctx);
    let plan = planned.map_err(|error| rejection(name(old), error, || service::validate_update(new, old)))?;
    let mut released = stage_addresses(&plan, tx, ctx)?;
    released.extend(stage_ports(Some(old), Some(new), tx, ctx)?);
    drop_internal_policy(new);
    Ok(released)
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

/// Updates the metrics of allocations and their errors. As in upstream, an allocation is counted even if the request fails later. A
/// dry run is not counted.
fn record_metrics(
    services: &ServiceIndex,
    explicit: &ExplicitValues,
    planned: &Result<Plan, PlanError>,
    start_time: Instant,
    ctx: &Context<'_>,
) {
    let ledger = &services.live.ledger;
    match planned {
        _ if ctx.dry_run => {}
        Ok(plan) => services.attempts.count_success(ledger, explicit, plan, start_time.elapsed()),
        Err(error) => services.attempts.count_failure(ledger, explicit, error),
    }
}

/// Returns the allocations to log if the Service turns out to be valid. With `--allocation=reconcile` the list is empty, because the
/// allocation controller logs the allocations.
fn allocations_to_log(
    new: &ServiceObject,
    old: Option<&ServiceObject>,
    requested: &[pools::Value],
    tx: &Tx<'_>,
    ctx: &Context<'_>,
) -> Vec<service_log::Allocated> {
    let services = &tx.index().services;
    if ctx.dry_run || services.allocation == Allocation::Reconcile {
        return Vec::new();
    }
    service_log::allocations(&services.live, new, old, requested, &namespace_labels(new, tx, ctx))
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

/// Returns the labels of a Service's namespace. Only ServicePools select by these labels, so the result is empty if there are no pools.
pub(super) fn namespace_labels(
    service: &ServiceObject,
    tx: &Tx<'_>,
    ctx: &Context<'_>,
) -> BTreeMap<String, String> {
    let namespace = service.metadata.namespace.as_deref().unwrap_or_default();
    let id = ctx.registry.id("", "namespaces").filter(|_| !tx.index().services.live.pools.is_empty());
    let stored = id.and_then(|id| tx.get(id, "", namespace));
    let labels = stored.into_iter().flat_map(|stored| stored.labels.iter());
    labels.map(|(key, value)| (key.to_string(), value.to_string())).collect()
}

/// Returns the ServicePool warnings for a create or update. They report:
///
/// - the pool rules that the Service breaks,
/// - the reservations that the Service does not use,
/// - the ambiguous reservations, which are matched to a port by position.
fn pool_warnings(
    new: &ServiceObject,
    old: Option<&ServiceObject>,
    requested: &[pools::Value],
    tx: &Tx<'_>,
    ctx: &Context<'_>,
) -> Vec<String> {
    let live = &tx.index().services.live;
    let policy = Policy { pools: &live.pools, ledger: &live.ledger, now: now() };
    let mut unused = policy.unused_reservations(new, old);
    if tx.index().services.allocation == Allocation::Reconcile {
        // The controller may still assign the reserved value.
        unused.retain(|reservation| reservation.cause != UnusedCause::OtherValue);
    }
    let unused = unused.into_iter().map(|reservation| reservation.message);
    let mut violations = policy.violations(new, Some(&namespace_labels(new, tx, ctx)));
    violations.retain(|violation| old.is_none_or(|old| !values_of(old).contains(&violation.value)));
    let ambiguous = policy.ambiguous_reservations(new, old, requested);
    violations.iter().map(ToString::to_string).chain(unused).chain(ambiguous).collect()
}

/// Checks the values that a Service requests, and fills in its IP families. The allocation controller allocates the remaining values later.
fn check_requests(
    old: Option<&ServiceObject>,
    new: &mut ServiceObject,
    tx: &Tx<'_>,
    ctx: &Context<'_>,
) -> Result<(), PlanError> {
    let (live, mut rng) = (&tx.index().services.live, rand::rng());
    let mut source = Chooser::new(&live.pools, new, &namespace_labels(new, tx, ctx), now(), &mut rng);
    live.ledger.check_requests(old, new, &mut source)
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

/// Returns the error for a failed plan. If the range is full and the Service is also invalid, the validation errors are reported,
/// because the user can correct them.
fn rejection(name: &str, error: PlanError, validate: impl FnOnce() -> FieldErrors) -> ApiError {
    match error {
        PlanError::Invalid(field_errors) => status::invalid("", "Service", name, field_errors).into(),
        PlanError::Internal { message: text, .. } => {
            let field_errors = deferred::ignore_missing_values(validate());
            if field_errors.is_empty() {
                ApiError::internal(&text)
            } else {
                status::invalid("", "Service", name, field_errors).into()
            }
        }
    }
}
