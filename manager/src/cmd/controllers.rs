//! Turns the flags of `run`, `lab` and `diff` into the set of controllers to start.
//!
//! One group of controllers is called the ledger. They allocate and audit IP addresses and node ports, and they manage NodePortRanges and
//! ServicePools.

use prometheus_client::registry::Registry;
use service_allocation::{self as allocation, load_balancer};
use service_allocators::{NodePortRange, PortSharing};
use service_controller::controller::ControllerId;
use service_controller::selection::{ControllerSelection, ENDPOINT_CONTROLLERS, LAB_ONLY};
use service_endpoints::health;

use crate::args::{FeatureArgs, RepairMode, SyncArgs};
use crate::controllers::{ControllerSet, Settings};

/// Builds the settings from the flags that `run`, `lab` and `diff` have in common.
pub(super) fn settings(sync: &SyncArgs, selection: &ControllerSelection) -> Settings {
    Settings {
        controllers: selection.enabled().filter(|enabled| ControllerId::UPSTREAM.contains(enabled)).collect(),
        max_endpoints_per_slice: sync.max_endpoints_per_slice.get().into(),
        mirroring_max_endpoints_per_subset: sync.mirroring_max_endpoints_per_subset.get().into(),
        concurrent_service_endpoint_syncs: sync.concurrent_service_endpoint_syncs.get().into(),
        concurrent_endpoint_syncs: sync.concurrent_endpoint_syncs.get().into(),
        mirroring_concurrent_service_endpoint_syncs: sync
            .mirroring_concurrent_service_endpoint_syncs
            .get()
            .into(),
        endpointslice_updates_batch_period: sync.endpointslice_updates_batch_period.0,
        endpoint_updates_batch_period: sync.endpoint_updates_batch_period.0,
        mirroring_endpointslice_updates_batch_period: sync.mirroring_endpointslice_updates_batch_period.0,
        ..Settings::default()
    }
}

/// Builds the settings of the ledger's controllers.
pub(super) fn ledger_settings(
    selection: &ControllerSelection,
    node_ports: NodePortRange,
    sharing: PortSharing,
) -> allocation::Settings {
    allocation::Settings {
        controllers: selection.enabled().filter(|enabled| ControllerId::LEDGER.contains(enabled)).collect(),
        node_ports,
        sharing,
        ..allocation::Settings::default()
    }
}

/// Converts `--repair` to the audit controllers' repair mode.
pub(super) const fn repair(mode: RepairMode) -> allocation::Repair {
    match mode {
        RepairMode::Off => allocation::Repair::Off,
        RepairMode::Report => allocation::Repair::Report,
        RepairMode::Safe => allocation::Repair::Safe,
    }
}

/// Builds the set of all enabled controllers.
pub(super) fn build_set(
    settings: Settings,
    ledger: allocation::Settings,
    selection: &ControllerSelection,
    features: &FeatureArgs,
    registry: &mut Registry,
) -> ControllerSet {
    let mut set = ControllerSet::new(settings);
    set.endpoint_options = features.endpoints.options();
    set.ledger = Some(ledger).filter(|ledger| !ledger.controllers.is_empty());
    if selection.enables(ControllerId::LoadBalancer) {
        let settings = load_balancer::Settings {
            class: features.load_balancer.class(),
            metallb_namespace: features.load_balancer.metallb_namespace(),
            metrics: load_balancer::LoadBalancerMetrics::register(registry),
        };
        set.optional
            .push((ControllerId::LoadBalancer, Box::new(|runtime| load_balancer::add_to(runtime, settings))));
    }
    if selection.enables(ControllerId::EndpointHealth) {
        let cidrs = features.health_check_cidrs();
        if cidrs.is_empty() {
            tracing::warn!("--health-check-cidrs is empty, so endpoint-health-controller probes no address");
        }
        let settings = health::Settings { cidrs, metrics: health::HealthMetrics::register(registry) };
        set.optional
            .push((ControllerId::EndpointHealth, Box::new(|runtime| health::add_to(runtime, settings))));
    }
    set
}

/// Logs the controllers of this process. Warns if `--controllers` seems to have been copied from kube-controller-manager.
pub(super) fn log_enabled(set: &ControllerSet, selection: &ControllerSelection) {
    let enabled = set.enabled().into_iter().filter(|controller| selection.enables(*controller));
    let names: Vec<&str> = enabled.map(ControllerId::name).collect();
    tracing::info!(controllers = names.join(","), "enabled controllers");

    let publishes_endpoints = ENDPOINT_CONTROLLERS.into_iter().any(|id| selection.enables(id));
    if !publishes_endpoints
        && !selection.enables_extension()
        && selection.entry(ControllerId::Cidrs.name()) != Some(true)
    {
        tracing::warn!(
            "--controllers enables no endpoint controller, so this process publishes no endpoints; \
             if you copied the flag from kube-controller-manager, remove it"
        );
    }
}

/// Warns about controllers that only kube-controller-manager has.
pub(super) fn warn_about_foreign_controllers(selection: &ControllerSelection) {
    for name in &selection.foreign {
        tracing::warn!(
            controller = name,
            "--controllers names a controller that is not part of this program"
        );
    }
}

/// Warns if `--controllers` names a controller that runs only inside the embedded API server of `lab`.
pub(super) fn warn_about_lab_only(selection: &ControllerSelection) {
    for name in LAB_ONLY {
        if selection.entry(name) == Some(true) {
            tracing::warn!(
                controller = name,
                "this controller runs only in the lab; on a cluster, kube-controller-manager runs it"
            );
        }
    }
}
