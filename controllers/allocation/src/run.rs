//! Starts the controllers that share the ledger, which is the cache of allocated cluster IPs and node ports.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use parking_lot::Mutex;
use service_allocators::{NodePortRange, PortSharing, Random};
use service_controller::controller::ControllerId;
use service_controller::startup::Runtime;
use tokio::task::JoinError;
use tokio_util::sync::CancellationToken;

use crate::audit::policy::PolicyAudit;
use crate::audit::reconcile::{Audit, Repair};
use crate::gauges::Gauges;
use crate::ledger::{Ledger, LedgerCache, Mode, keep_published, watch_cluster};
use crate::ranges::reconcile::{RangeController, changed_pools, changed_port_ranges};
use crate::service::controller::AllocationController;
use crate::work::changed_services;
use crate::writes::Server;

/// How many keys each controller reconciles at a time.
const CONCURRENCY: usize = 32;

/// How the controllers of the ledger run. They take their client, election, metrics and listeners from their [`Runtime`].
#[derive(Debug, Clone)]
pub struct Settings {
    /// The enabled controllers.
    pub controllers: BTreeSet<ControllerId>,
    /// The node port range, unless the API server's answer or a NodePortRange named `kubernetes` replaces it.
    pub node_ports: NodePortRange,
    /// The namespace in which the API server is asked for its node port range. Without one, it is never asked.
    pub own_namespace: Option<String>,
    /// Whether Services may share a node port for different protocols.
    pub sharing: PortSharing,
    /// What the audit controllers do about the inconsistencies that they find.
    pub repair: Repair,
    /// Whether an IPAddress gets a finalizer while a Service uses its address. Deleting the IPAddress then cannot free the address for
    /// another Service.
    pub protect: bool,
    /// The metrics of the ledger's usage.
    pub gauges: Gauges,
    /// The generator with which free addresses and ports are chosen.
    pub random: Random,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            controllers: BTreeSet::new(),
            node_ports: NodePortRange::default(),
            own_namespace: None,
            sharing: PortSharing::default(),
            repair: Repair::default(),
            protect: false,
            gauges: Gauges::default(),
            random: Random::new(rand::random),
        }
    }
}

/// The ledger, its watches, and the controllers that use it. The controllers run only while this replica is the leader.
pub struct LedgerControllers {
    runtime: Runtime,
    settings: Settings,
    ledger: Ledger,
    /// Cancelled once the ledger's first lists are complete.
    synced: CancellationToken,
}

impl LedgerControllers {
    /// Starts the ledger's watches on `runtime`, which has no other controllers.
    #[must_use]
    pub fn watch(mut runtime: Runtime, settings: Settings, shutdown: &CancellationToken) -> Self {
        let add_queue = |id: &ControllerId| (*id, runtime.add_queue(*id, CONCURRENCY, Duration::ZERO));
        let queues: Vec<_> = settings.controllers.iter().map(add_queue).collect();
        // A standby replica needs no change notifications, because each controller examines the whole ledger when it starts.
        let ledger = Ledger::new(settings.node_ports, settings.sharing, move |changes| {
            for (controller, queue) in &queues {
                queue.enqueue_all(match controller {
                    ControllerId::Pools => changed_pools(&changes),
                    ControllerId::PortRanges => changed_port_ranges(&changes),
                    _ => changed_services(&changes),
                });
            }
        })
        .muted();
        if settings.controllers.contains(&ControllerId::Allocation) {
            ledger.with(|cache| cache.set_mode(Mode::Allocate));
        }
        let metrics = runtime.metrics().watches().clone();
        let failures = Arc::clone(runtime.failures());
        let namespace = settings.own_namespace.clone();
        let (synced, watch) =
            watch_cluster(runtime.api().client(), &ledger, namespace, metrics, failures, shutdown.clone());
        runtime.spawn(watch);
        let unready = runtime.readiness().wait_for("ledger");
        runtime.spawn(synced.clone().cancelled_owned().map(|()| drop(unready)));
        Self { runtime, settings, ledger, synced }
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
        add_controllers(&mut self.runtime, &self.settings, &self.ledger);
        self.ledger.unmute();
        let answers = self.ledger.with(|cache| cache.server_answers());
        self.runtime.spawn(keep_published(self.runtime.api().fenced_client(), answers));
        self.runtime.run(stop).await
    }
}

fn add_controllers(runtime: &mut Runtime, settings: &Settings, ledger: &Ledger) {
    const AUDITS: [ControllerId; 2] = [ControllerId::Addresses, ControllerId::NodePorts];
    let &Settings { repair, protect, .. } = settings;
    let mut audits = Vec::new();
    for &controller in &settings.controllers {
        let Some(queue) = runtime.queues().get(controller) else { continue };
        let (server, ledger) = (Server::new(runtime.api().fenced_client()), ledger.clone());
        if controller == ControllerId::Allocation {
            let reporting = AUDITS
                .into_iter()
                .filter(|audit| settings.controllers.contains(audit) && repair != Repair::Off);
            let allocation = AllocationController::new(
                server,
                ledger,
                Arc::clone(&queue),
                reporting.collect(),
                settings.random.clone(),
            );
            runtime.add_controller(queue, Arc::new(allocation));
        } else if AUDITS.contains(&controller) {
            ledger.with(LedgerCache::start_logging_values);
            let (policy, findings) = (PolicyAudit::default(), Mutex::default());
            let audit =
                Arc::new(Audit { controller, server, ledger, queue, policy, repair, protect, findings });
            runtime.add_controller(Arc::clone(&audit.queue), Arc::clone(&audit));
            audits.push(audit);
        } else {
            let patcher = runtime.patcher();
            runtime.add_controller(
                Arc::clone(&queue),
                Arc::new(RangeController { controller, patcher, ledger, queue }),
            );
        }
    }
    settings
        .gauges
        .attach(ledger.clone(), Box::new(move || audits.iter().flat_map(|audit| audit.counts()).collect()));
}
