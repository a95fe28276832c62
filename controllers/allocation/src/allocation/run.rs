//! Starts the controllers that share the ledger, which is the cache of allocated cluster IPs and node ports.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use parking_lot::Mutex;
use service_allocators::{NodePortRange, PortSharing};
use service_controllers_runtime::controller::Controller;
use service_controllers_runtime::startup::Runtime;
use tokio::task::JoinError;
use tokio_util::sync::CancellationToken;

use super::audit::policy::PolicyAudit;
use super::audit::reconcile::{Audit, Repair};
use super::gauges::Gauges;
use super::ranges::reconcile::RangeController;
use super::service::controller::AllocationController;
use super::work::Queues;
use super::writes::Server;
use crate::ledger::{Ledger, LedgerCache, Mode, watch_cluster};

/// How many keys each controller reconciles at a time.
const CONCURRENCY: usize = 32;

/// How the controllers of the ledger run. They take their client, election, metrics and listeners from their [`Runtime`].
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// The enabled controllers.
    pub controllers: BTreeSet<Controller>,
    /// The node port range, unless a NodePortRange named `kubernetes` replaces it.
    pub node_ports: NodePortRange,
    /// Whether Services may share a node port for different protocols.
    pub sharing: PortSharing,
    /// What the audit controllers do about the inconsistencies that they find.
    pub repair: Repair,
    /// Whether an IPAddress gets a finalizer while a Service uses its address. Deleting the IPAddress then cannot free the address for
    /// another Service.
    pub protect: bool,
    /// The metrics of the ledger's usage.
    pub gauges: Gauges,
}

/// The ledger, its watches, and the controllers that use it. The controllers run only while this replica is the leader.
#[derive(Debug)]
pub struct LedgerControllers {
    runtime: Runtime,
    settings: Settings,
    ledger: Ledger,
    queues: Queues,
    /// Cancelled once the ledger's first lists are complete.
    synced: CancellationToken,
}

impl LedgerControllers {
    /// Starts the ledger's watches on `runtime`, which has no other controllers.
    #[must_use]
    pub fn watch(mut runtime: Runtime, settings: Settings, shutdown: &CancellationToken) -> Self {
        for controller in &settings.controllers {
            runtime.add_queue(*controller, CONCURRENCY, Duration::ZERO);
        }
        let queues = Queues(runtime.queues());
        let listener = queues.clone();
        // A standby replica needs no change notifications, because each controller examines the whole ledger when it starts.
        let ledger = Ledger::new(settings.node_ports, settings.sharing, move |changes| {
            listener.ledger_changed(&changes);
        })
        .muted();
        if settings.controllers.contains(&Controller::Allocation) {
            ledger.with(|cache| cache.set_mode(Mode::Allocate));
        }
        let metrics = runtime.metrics().watches().clone();
        let failures = Arc::clone(runtime.failures());
        let (synced, watch) =
            watch_cluster(runtime.api().client(), &ledger, metrics, failures, shutdown.clone());
        runtime.spawn(watch);
        let unready = runtime.readiness().wait_for("ledger");
        runtime.spawn(synced.clone().cancelled_owned().map(|()| drop(unready)));
        Self { runtime, settings, ledger, queues, synced }
    }

    /// Waits for the ledger's first lists.
    pub fn cache_filled(&self) -> impl Future<Output = ()> + use<> {
        self.synced.clone().cancelled_owned()
    }

    /// Waits until a watch has panicked. The caller should await this until it calls [`run`](Self::run).
    pub async fn panicked(&mut self) -> JoinError {
        self.runtime.panicked().await
    }

    /// Waits for the ledger's first lists, and then runs the controllers until `stop` is cancelled.
    ///
    /// # Errors
    /// If a controller or a watch panics.
    pub async fn run(mut self, stop: &CancellationToken) -> Result<(), JoinError> {
        tokio::select! {
            biased;
            () = stop.cancelled() => return Ok(()),
            () = self.cache_filled() => {}
            panic = self.panicked() => return Err(panic),
        }
        add_controllers(&mut self.runtime, &self.settings, &self.ledger, &self.queues);
        self.ledger.unmute();
        self.runtime.run(stop).await
    }
}

fn add_controllers(runtime: &mut Runtime, settings: &Settings, ledger: &Ledger, queues: &Queues) {
    let Settings { controllers, repair, protect, gauges, .. } = settings;
    let client = runtime.api().fenced_client();
    let server = Server::new(client.clone());
    let audits = [Controller::Addresses, Controller::NodePorts].map(|controller| {
        let audit = Arc::new(Audit {
            controller,
            server: server.clone(),
            ledger: ledger.clone(),
            queues: queues.clone(),
            policy: PolicyAudit::default(),
            repair: *repair,
            protect: *protect,
            findings: Mutex::default(),
        });
        runtime.add_controller(controller, Arc::clone(&audit));
        audit
    });
    if audits.iter().any(|audit| controllers.contains(&audit.controller)) {
        ledger.with(LedgerCache::start_logging_values);
    }
    let reporting_audits = audits
        .iter()
        .map(|audit| audit.controller)
        .filter(|audit| controllers.contains(audit) && *repair != Repair::Off);
    let allocation =
        AllocationController::new(server, ledger.clone(), queues.clone(), reporting_audits.collect());
    runtime.add_controller(Controller::Allocation, allocation);
    for controller in [Controller::PortRanges, Controller::Pools] {
        let patcher = runtime.patcher();
        runtime.add_controller(
            controller,
            RangeController { controller, patcher, ledger: ledger.clone(), queues: queues.clone() },
        );
    }
    gauges.attach(ledger.clone(), Box::new(move || audits.iter().flat_map(|audit| audit.counts()).collect()));
}
