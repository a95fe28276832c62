//! Turns the flags of `run`, `lab` and `diff` into the set of controllers to start.
//!
//! One group of controllers is called the ledger. They allocate and audit IP addresses and node ports, and they manage NodePortRanges and
//! ServicePools.

use std::sync::Arc;

use prometheus_client::registry::Registry;
use service_allocators::{NodePortRange, PortSharing};
use service_controllers::controller::{self, ControllerId};
use service_controllers::runtime::{ControllerSet, Settings};
use service_controllers::{allocation, health, load_balancer};

use crate::args::{Controller, ControllerSelection, OptionalFlags, RepairMode, SyncArgs};

/// Shadow mode's history does not need these resources, and the role `view` does not include them.
pub(super) const OPTIONAL_IN_SHADOW: &[&str] = &["nodes", "servicecidrs", "ipaddresses"];

/// Builds the settings from the flags that `run`, `lab` and `diff` have in common.
pub(super) fn settings(sync: &SyncArgs, selection: &ControllerSelection) -> Settings {
    Settings {
        controllers: selection.enabled().filter_map(runtime_controller).collect(),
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

/// Converts a controller to its counterpart in the runtime, if kube-controller-manager has this controller too.
const fn runtime_controller(controller: Controller) -> Option<controller::Controller> {
    match controller {
        Controller::EndpointSlice => Some(controller::Controller::Slices),
        Controller::Endpoints => Some(controller::Controller::Endpoints),
        Controller::EndpointSliceMirroring => Some(controller::Controller::Mirrors),
        Controller::ServiceCidr => Some(controller::Controller::Cidrs),
        Controller::ServiceAllocation
        | Controller::IpAddressAudit
        | Controller::NodePortAudit
        | Controller::NodePortRange
        | Controller::ServicePool
        | Controller::GarbageCollector
        | Controller::Namespace
        | Controller::ServiceAccount
        | Controller::RootCa => None,
    }
}

/// Converts a controller to its counterpart in the runtime, if this controller belongs to the ledger.
const fn ledger_controller(controller: Controller) -> Option<controller::Controller> {
    match controller {
        Controller::ServiceAllocation => Some(controller::Controller::Allocation),
        Controller::IpAddressAudit => Some(controller::Controller::Addresses),
        Controller::NodePortAudit => Some(controller::Controller::NodePorts),
        Controller::NodePortRange => Some(controller::Controller::PortRanges),
        Controller::ServicePool => Some(controller::Controller::Pools),
        _ => None,
    }
}

/// Builds the settings of the ledger's controllers. They use the same metrics, rate limits and leader election as `shared`.
pub(super) fn ledger_settings(
    selection: &ControllerSelection,
    node_ports: NodePortRange,
    sharing: PortSharing,
    shared: &Settings,
) -> allocation::Settings {
    allocation::Settings {
        controllers: selection.enabled().filter_map(ledger_controller).collect(),
        node_ports,
        sharing,
        leadership: shared.leadership.clone(),
        kube_api_qps: shared.kube_api_qps,
        kube_api_burst: shared.kube_api_burst,
        metrics: shared.metrics.clone(),
        readiness: shared.readiness.clone(),
        repair: allocation::Repair::default(),
        protect: false,
        gauges: allocation::Gauges::default(),
        // `told` holds the listeners that the controllers notify.
        told: shared.told.clone(),
        failures: Arc::clone(&shared.failures),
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

/// Builds the set of all enabled controllers. `is_enabled` returns whether an optional controller runs. The optional controllers are
/// load-balancer-controller and endpoint-health-controller.
pub(super) fn build_set(
    settings: Settings,
    ledger: allocation::Settings,
    is_enabled: impl Fn(ControllerId) -> bool,
    flags: &OptionalFlags,
    registry: &mut Registry,
) -> ControllerSet {
    let mut set = ControllerSet::new(settings);
    set.endpoint_options = flags.endpoints.options();
    set.ledger = Some(ledger).filter(|ledger| !ledger.controllers.is_empty());
    set.load_balancer = is_enabled(ControllerId::LoadBalancer).then(|| {
        let mut settings = load_balancer::Settings::default();
        settings.class = flags.load_balancer.class();
        settings.metallb_namespace = flags.load_balancer.metallb_namespace();
        settings.metrics = load_balancer::LoadBalancerMetrics::register(registry);
        settings
    });
    set.health = is_enabled(ControllerId::EndpointHealth).then(|| {
        let mut settings = health::Settings::default();
        settings.cidrs = flags.health_check_cidrs();
        if settings.cidrs.is_empty() {
            tracing::warn!("--health-check-cidrs is empty, so endpoint-health-controller probes no address");
        }
        settings.metrics = health::HealthMetrics::register(registry);
        settings
    });
    set
}

/// Logs the controllers of this process. Warns if `--controllers` seems to have been copied from kube-controller-manager.
pub(super) fn log_enabled(set: &ControllerSet, selection: &ControllerSelection) {
    let has_flag =
        |id: &ControllerId| id.original().is_some() || ControllerId::optional().any(|other| other == *id);
    let names: Vec<&str> = set.enabled().into_iter().filter(has_flag).map(ControllerId::name).collect();
    tracing::info!(controllers = names.join(","), "enabled controllers");

    let publishes_endpoints = Controller::ENDPOINTS.into_iter().any(|id| selection.enables(id));
    if !publishes_endpoints && !selection.enables_extension() && !selection.names(Controller::ServiceCidr) {
        tracing::warn!(
            "--controllers enables no endpoint controller, so this process publishes no endpoints; \
             if you copied the flag from kube-controller-manager, remove it"
        );
    }
}

/// Warns about controllers that only kube-controller-manager has.
pub(super) fn warn_of_foreign_controllers(selection: &ControllerSelection) {
    for name in selection.not_ours() {
        tracing::warn!(
            controller = name,
            "--controllers names a controller that is not part of this program"
        );
    }
}

/// Warns if `--controllers` names a controller that runs only inside the embedded API server of `lab`.
pub(super) fn warn_of_lab_only(selection: &ControllerSelection) {
    let lab_only =
        [Controller::GarbageCollector, Controller::Namespace, Controller::ServiceAccount, Controller::RootCa];
    for controller in lab_only {
        if selection.enables(controller) && selection.names(controller) {
            let name = controller.name();
            tracing::warn!(
                controller = name,
                "this controller runs only in the lab; on a cluster, kube-controller-manager runs it"
            );
        }
    }
}
