//! Creates the system objects: the system namespaces, the default ServiceCIDR, and the `default/kubernetes` Service with its endpoint.
//!
//! This runs at every start, every few seconds, and whenever one of these objects changes. It writes only objects that are
//! missing or outdated, so a restart on an up-to-date store writes nothing. It never deletes objects that users created.

mod endpoint;
mod ports;
mod range;
#[cfg(test)]
mod tests;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use ipnet::IpNet;
use jiff::Timestamp;
use serde_json::{Value, json};
use service_allocators::NodePortRange;
use thiserror::Error;
use tokio_util::sync::CancellationToken;

use crate::follow::follow;
use crate::managed_fields::{UpdateContext, track_update};
use crate::registry::error::ApiError;
use crate::registry::kinds::service_takeover;
use crate::registry::strategy::{Context, Strategy, Subresource};
use crate::registry::verbs::Api;
use crate::registry::{Allocation, LabIndex, Registry, Tx, kinds};
use crate::store::{Event, EventType, ResourceId, Store, StoreError, WriteError};

/// The system namespaces, which always exist.
const NAMESPACES: [&str; 4] = ["default", "kube-node-lease", "kube-public", "kube-system"];
const DEFAULT_CIDR: &str = "kubernetes";
/// The resync interval for the system objects, which is the same as in kube-apiserver.
const RESYNC_INTERVAL: Duration = Duration::from_secs(10);
/// The delay between a change of a system object and its repair. The delay lets one repair cover several edits, and prevents a hot loop
/// with a client that keeps writing another value.
const REPAIR_DELAY: Duration = Duration::from_millis(500);
/// The field manager of the system objects.
const MANAGER: &str = "kube-apiserver";
const NETWORKING: &str = "networking.k8s.io";

/// The server's settings that affect the system objects.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// One range, or two of different families.
    pub(crate) service_cidrs: Vec<IpNet>,
    /// `--service-node-port-range`.
    pub(crate) node_ports: NodePortRange,
    /// The endpoint of `default/kubernetes`. It is not a loopback address, and it has the IP family of the first range.
    pub(crate) advertise: SocketAddr,
}

/// An error that prevents the server from starting on this store.
#[derive(Debug, Error)]
pub enum BootstrapError {
    /// A system object could not be created.
    #[error("cannot create {what}: {reason}")]
    Rejected {
        /// A description of the object.
        what: &'static str,
        /// The error that the write returned.
        reason: ApiError,
    },
    /// The write to disk failed.
    #[error("cannot write the system objects: {0}")]
    Storage(#[from] StoreError),
}

/// A warning for the operator. It does not stop the server.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum Notice {
    /// The ranges of the stored default ServiceCIDR differ from the ranges that this server was started with.
    #[error("{0}")]
    RangeDiffers(String),
    /// The ports of the stored default NodePortRange differ from the flag.
    #[error(
        "the default NodePortRange {stored} does not match --service-node-port-range {flag}: the stored range stays in use; \
         to migrate, add a NodePortRange for the new ports and delete the NodePortRange `kubernetes`"
    )]
    PortsDiffer {
        /// Ports of the stored object.
        stored: String,
        /// Ports of the flag.
        flag: String,
    },
    /// The default Service's IP address could not be allocated.
    #[error("Service default/kubernetes is missing and cannot be created: {0}")]
    NoDefaultService(String),
}

/// Creates and repairs the system objects.
///
/// # Errors
/// If a write to the store fails. A stored object that differs from the flags is not an error, and is reported as a notice.
pub(crate) fn run(
    store: &Store<LabIndex>,
    registry: &Registry,
    settings: &Settings,
    now: Timestamp,
) -> Result<Vec<Notice>, BootstrapError> {
    ensure_system_objects(store, registry, settings, SyncMode::Start, now)
}

/// Reconciles the system objects every few seconds and shortly after one of them changes, until `closing` is cancelled.
pub(crate) async fn maintain(api: Arc<Api>, settings: Settings, closing: CancellationToken) {
    let kinds = [
        (NETWORKING, "servicecidrs"),
        (service_api::crds::GROUP, "nodeportranges"),
        ("", "namespaces"),
        ("", "services"),
        ("", "endpoints"),
        ("discovery.k8s.io", "endpointslices"),
    ];
    let mut events =
        follow(&api, kinds.iter().filter_map(|(group, resource)| api.registry.id(group, resource)));
    let mut resync = tokio::time::interval_at(tokio::time::Instant::now() + RESYNC_INTERVAL, RESYNC_INTERVAL);
    resync.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = closing.cancelled() => return,
            _ = resync.tick() => {}
            Some(batch) = events.next() => {
                if !batch.iter().any(|event| is_relevant(event)) {
                    continue;
                }
                tokio::time::sleep(REPAIR_DELAY).await;
            }
        }
        let result =
            ensure_system_objects(&api.store, &api.registry, &settings, SyncMode::Resync, Timestamp::now());
        if let Err(error) = result {
            tracing::error!(%error, "failed to reconcile the system objects");
        }
    }
}

/// Whether the event may concern a system object.
fn is_relevant(event: &Event) -> bool {
    match &*event.object.namespace {
        "" => event.ty == EventType::Deleted,
        "default" => &*event.object.name == "kubernetes",
        _ => false,
    }
}

/// The situation in which the system objects are reconciled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SyncMode {
    /// The server is starting. Its flags are applied, and differences from the stored objects are reported.
    Start,
    /// The server is running. It creates missing objects and repairs the endpoint. Like upstream, it keeps edits of the Service.
    Resync,
}

fn ensure_system_objects(
    store: &Store<LabIndex>,
    registry: &Registry,
    settings: &Settings,
    mode: SyncMode,
    now: Timestamp,
) -> Result<Vec<Notice>, BootstrapError> {
    let ctx = Context { registry, now, dry_run: false };
    let mut notices = Vec::new();
    // This is a separate transaction, because the ledger (the allocator's index) sees a range only after it is committed.
    commit(store, "system namespaces and the default ServiceCIDR", |tx| {
        for name in NAMESPACES {
            ensure_namespace(tx, &ctx, name)?;
        }
        notices.extend(range::publish(tx, &ctx, settings)?);
        notices.extend(ports::publish(tx, &ctx, settings)?);
        Ok(())
    })?;
    let allocation = store.read(|view| view.index().services.allocation);
    if mode == SyncMode::Start && allocation == Allocation::Transaction {
        take_over_services(store, &ctx)?;
    }
    let created =
        commit(store, "Service default/kubernetes", |tx| ensure_default_service(tx, &ctx, settings, mode));
    match created {
        Ok(()) => {}
        Err(BootstrapError::Rejected { reason, .. }) => {
            notices.push(Notice::NoDefaultService(reason.to_string()));
        }
        Err(error) => return Err(error),
    }
    commit(store, "the endpoint of default/kubernetes", |tx| {
        endpoint::publish(tx, &ctx, settings.advertise)
    })?;
    Ok(notices)
}

/// Allocates the missing IP addresses and ports of stored Services. A Service can lack them if it was stored by an earlier release or
/// by a server with `--allocation=reconcile`.
fn take_over_services(store: &Store<LabIndex>, ctx: &Context<'_>) -> Result<(), BootstrapError> {
    commit(store, "the NodePorts of stored Services", |tx| {
        service_takeover::release_unused_allocations(tx, ctx)?;
        ports::create_missing_node_ports(tx, ctx)
    })?;
    let Some(id) = ctx.registry.id("", "services") else { return Ok(()) };
    let services: Vec<_> = store.read(|view| view.list(id, None, None).cloned().collect());
    // Each Service has its own transaction, because the ledger sees an allocated address or port only after it is committed.
    for service in services {
        commit(store, "the IP addresses and ports of a pending Service", |tx| {
            service_takeover::allocate_missing(&service, tx, ctx)
        })?;
    }
    Ok(())
}

fn commit<T>(
    store: &Store<LabIndex>,
    what: &'static str,
    work: impl FnOnce(&mut Tx<'_>) -> Result<T, ApiError>,
) -> Result<T, BootstrapError> {
    store.write(work).map_err(|error| match error {
        WriteError::Aborted(reason) => BootstrapError::Rejected { what, reason },
        WriteError::Storage(error) => BootstrapError::Storage(error),
    })
}

fn ensure_namespace(tx: &mut Tx<'_>, ctx: &Context<'_>, name: &str) -> Result<(), ApiError> {
    let Some(id) = ctx.registry.id("", "namespaces") else { return Ok(()) };
    if tx.get(id, "", name).is_some() {
        return Ok(());
    }
    let mut object =
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": new_metadata(name, "", ctx.now)});
    let strategy = kinds::namespace::Namespace;
    strategy.default(&mut object);
    track_managed_fields(ctx, id, None, &mut object, None);
    strategy.prepare_create(&mut object);
    tx.put(id, object).map_err(ApiError::from)?;
    Ok(())
}

fn ensure_default_service(
    tx: &mut Tx<'_>,
    ctx: &Context<'_>,
    settings: &Settings,
    mode: SyncMode,
) -> Result<(), ApiError> {
    let Some(id) = ctx.registry.id("", "services") else { return Ok(()) };
    let Some(range) = settings.service_cidrs.first() else { return Ok(()) };
    let ports = json!([{
        "name": "https", "protocol": "TCP", "port": 443, "targetPort": settings.advertise.port(),
    }]);
    let strategy = kinds::service::Service;
    if let Some(stored) = tx.get(id, "default", "kubernetes").cloned() {
        let old: Value = serde_json::from_slice(&stored.body).unwrap_or_default();
        let is_up_to_date = old.pointer("/spec/ports") == Some(&ports)
            && old.pointer("/spec/type") == Some(&json!("ClusterIP"));
        if mode != SyncMode::Start || is_up_to_date {
            return Ok(());
        }
        let mut object = old.clone();
        object["spec"]["type"] = json!("ClusterIP");
        object["spec"]["ports"] = ports;
        strategy.default(&mut object);
        track_managed_fields(ctx, id, Some(&old), &mut object, None);
        strategy.allocate_update(&mut object, &old, Subresource::None, tx, ctx)?;
        tx.put(id, object).map_err(ApiError::from)?;
        return Ok(());
    }
    let mut metadata = new_metadata("kubernetes", "default", ctx.now);
    metadata["labels"] = json!({"component": "apiserver", "provider": "kubernetes"});
    let address = first_address(*range).to_string();
    let mut object = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": metadata,
        "spec": {
            "type": "ClusterIP", "clusterIP": address, "sessionAffinity": "None", "ports": ports,
            "ipFamilyPolicy": "SingleStack",
        },
    });
    strategy.default(&mut object);
    track_managed_fields(ctx, id, None, &mut object, None);
    strategy.allocate_create(&mut object, Subresource::None, tx, ctx)?;
    tx.put(id, object).map_err(ApiError::from)?;
    Ok(())
}

/// Returns the first address after the network address.
fn first_address(range: IpNet) -> IpAddr {
    match range.network() {
        IpAddr::V4(network) => Ipv4Addr::from_bits(network.to_bits().wrapping_add(1)).into(),
        IpAddr::V6(network) => Ipv6Addr::from_bits(network.to_bits().wrapping_add(1)).into(),
    }
}

/// Records in `managedFields` which fields this server sets.
fn track_managed_fields(
    ctx: &Context<'_>,
    id: ResourceId,
    old: Option<&Value>,
    new: &mut Value,
    subresource: Option<&str>,
) {
    let context = UpdateContext { manager: MANAGER, subresource, now: ctx.now };
    track_update(ctx.registry.schema(id), old, new, &context);
}

/// Stores an object with this server as the field manager.
fn put(
    tx: &mut Tx<'_>,
    ctx: &Context<'_>,
    id: ResourceId,
    old: Option<&Value>,
    mut object: Value,
) -> Result<(), ApiError> {
    track_managed_fields(ctx, id, old, &mut object, None);
    tx.put(id, object).map_err(ApiError::from)?;
    Ok(())
}

fn new_metadata(name: &str, namespace: &str, now: Timestamp) -> Value {
    let mut metadata =
        json!({"name": name, "uid": uuid::Uuid::new_v4().to_string(), "creationTimestamp": time(now)});
    if !namespace.is_empty() {
        metadata["namespace"] = json!(namespace);
    }
    metadata
}

fn time(now: Timestamp) -> String {
    now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}
