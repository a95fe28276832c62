//! The EndpointSlice, Endpoints and EndpointSlice mirroring controllers, and the health controller.
//!
//! Each controller is a folder with a `controller.rs` and a pure `plan`, which the diagnostics call too. The first three also have a
//! `triggers.rs`, which says what wakes them, and share these modules:
//!
//! | Module | Holds |
//! | --- | --- |
//! | `objects` | The compact form of each Kubernetes object |
//! | `cache` | What the watches have delivered: those objects, their indexes, and the rules by which a pod becomes an endpoint |
//! | `requests` | The bodies and the order of writes |
//! | `memory` | What one controller remembers about one Service between reconciles, such as its own writes |
//! | `log` | The history of each Service, and whether it is up |
//! | `context` | What a reconcile can reach: the cache, the memories and the log behind one lock (`State`), and the API client |
//! | `watches` | The handler that applies each event to the cache, and passes the change to the log and the triggers |
//! | `nodes`, `resync` | The changes that no watch delivers: Nodes that are cut off or dead, and the periodic reconcile |
//!
//! This file adds those three controllers and their watches to a runtime. `docs/development/architecture.md` follows a pod event to its write.

#![cfg_attr(doc, doc(hidden))]

pub mod cache;
mod context;
pub mod endpoints;
pub mod endpointslice;
pub mod health;
mod log;
mod memory;
pub mod mirroring;
mod nodes;
pub mod objects;
pub mod requests;
mod resync;
mod sockets;
#[cfg(test)]
mod tests;
mod watches;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use service_client::objects::ObjectKind::{Endpoints, Nodes, Pods, Services, Slices};
use service_client::objects::{EndpointsWire, NodeWire, ObjectKind, PodWire, ServiceWire, SliceWire};
use service_client::text::Text;
use service_controller::controller::ControllerId;
use service_controller::startup::{Runtime, Watch};

use crate::cache::anomalies::Anomalies;
use crate::cache::change::Cached;
use crate::cache::metrics::Measured;
use crate::cache::sizes::Sizes;
use crate::cache::verdict::EndpointOptions;
use crate::context::Context;
use crate::context::state::State;
use crate::endpoints::controller::EndpointsController;
use crate::endpointslice::controller::SliceController;
use crate::mirroring::controller::MirrorController;
use crate::nodes::{kept, silent, stale};
use crate::watches::apply_event;

/// Work is held back during a relist. This is the interval between checks of whether that work has waited long enough.
const RELEASE_INTERVAL: Duration = Duration::from_millis(250);

/// The EndpointSlice, Endpoints and mirroring controllers, which share one cache.
pub struct EndpointControllers {
    context: Arc<Context>,
    watches: Vec<Watch>,
}

impl EndpointControllers {
    /// The default grace period of [`Self::log_upstream_history`].
    pub const DEFAULT_GRACE: Duration = Duration::from_secs(30);

    /// Adds the controllers that have a queue in `runtime`, and starts the watches that they need.
    pub fn add_to(
        runtime: &mut Runtime,
        max_per_slice: usize,
        max_per_subset: usize,
        options: EndpointOptions,
    ) -> Self {
        let queues = runtime.queues();
        let [slices, endpoints, mirrors] =
            [ControllerId::Slices, ControllerId::Endpoints, ControllerId::Mirrors]
                .map(|name| queues.get(name).is_some());
        let context = Arc::new(Context {
            state: Mutex::default(),
            api: runtime.api().clone(),
            enqueue: Box::new(move |work| queues.enqueue(work)),
            max_per_slice,
            max_per_subset,
        });
        let checks_nodes =
            options.withdraw_unreachable_nodes && (slices || endpoints) && !options.infers_silent_nodes;
        context.state.lock().index.options = options;
        context.state.lock().metrics = runtime.metrics().watches().clone();
        runtime.spawn(release_held_work(Arc::clone(&context)));
        runtime.spawn(tick_log(Arc::clone(&context)));
        runtime.spawn(resync::run(Arc::clone(&context)));

        if checks_nodes {
            silent::start(runtime, Arc::clone(&context));
        }

        let mut this = Self { context, watches: Vec::new() };
        if slices || endpoints || mirrors {
            this.watch::<ServiceWire>(runtime);
        }
        if slices || mirrors {
            this.watch::<SliceWire>(runtime);
        }
        if endpoints || mirrors {
            this.watch::<EndpointsWire>(runtime);
        }
        if slices || endpoints {
            let health = runtime.metrics().watches().health().clone();
            let nodes = this.watch::<NodeWire>(runtime);
            runtime.spawn(stale::follow(Arc::clone(&this.context), health, nodes));
            this.watch::<PodWire>(runtime);
        }

        let context = || Arc::clone(&this.context);
        let queues = runtime.queues();
        if let Some(queue) = queues.get(ControllerId::Slices) {
            let watches = this.watches_of(&[Services, Slices, Nodes, Pods]);
            runtime.add_controller_reading(queue, Arc::new(SliceController(context())), watches);
        }
        if let Some(queue) = queues.get(ControllerId::Endpoints) {
            let watches = this.watches_of(&[Services, Endpoints, Pods]);
            runtime.add_controller_reading(queue, Arc::new(EndpointsController(context())), watches);
        }
        if let Some(queue) = queues.get(ControllerId::Mirrors) {
            let watches = this.watches_of(&[Services, Endpoints, Slices]);
            runtime.add_controller_reading(queue, Arc::new(MirrorController(context())), watches);
        }
        this
    }

    fn watches_of(&self, kinds: &[ObjectKind]) -> Vec<Watch> {
        self.watches.iter().filter(|watch| kinds.contains(&watch.kind())).cloned().collect()
    }

    /// Starts the watch of a kind.
    fn watch<K: Cached>(&mut self, runtime: &mut Runtime) -> Watch {
        let context = Arc::clone(&self.context);
        let kind = K::KIND;
        let watch = runtime.watch(kind);
        // Pods are listed last, so that the cached pods are at least as recent as the cached slices.
        let listed_first =
            if kind == Pods { self.watches_of(&[Slices, Endpoints, Nodes]) } else { Vec::new() };
        context.state.lock().relists.watches.push(watch.clone());
        runtime.follow(watch.clone(), &listed_first, move |event| {
            context.update(|state| apply_event::<K>(state, event));
        });
        self.watches.push(watch.clone());
        watch
    }

    /// Makes the EndpointSlice controller log the history of each Service in shadow mode, while upstream writes the slices.
    /// The slices may differ from the pods for `grace` before they are logged as out of date.
    pub fn log_upstream_history(&self, grace: Duration) {
        self.context.state.lock().log.follow_upstream(self.watches_of(&[Services, Slices, Pods]), grace);
    }

    /// Whether the cached slices or Endpoints are newer than the cached pods. If so, the slices or Endpoints may reflect pod changes
    /// that the cache has not received yet.
    #[must_use]
    pub fn pods_may_be_behind(&self) -> bool {
        let written = self.watches_of(&[Slices, Endpoints]).iter().filter_map(Watch::resource_version).max();
        self.watches_of(&[Pods]).iter().filter_map(Watch::resource_version).any(|pods| Some(pods) < written)
    }

    /// Relists every kind, because another replica may have written since the caches were filled.
    pub fn take_over(&self) {
        self.context.state.lock().relists.request(|_| true);
    }
}

impl Measured for EndpointControllers {
    fn sizes(&self) -> Sizes {
        self.context.state.lock().index.sizes(self.context.max_per_slice, self.context.max_per_subset)
    }

    fn services_with_kept_endpoints(&self) -> usize {
        kept::count_services(&self.context.state.lock())
    }

    /// There are none while a watch that would show a recovery is failing.
    fn services_down(&self) -> Vec<(Text, Text)> {
        if self.watches_of(&[Services, Slices, Pods]).iter().any(Watch::is_failing) {
            return Vec::new();
        }
        self.context.state.lock().log().services_down()
    }

    fn silent_nodes(&self) -> usize {
        self.context.state.lock().index.silent_nodes()
    }

    fn unprotected_nodes(&self) -> usize {
        self.context.state.lock().index.unprotected_nodes()
    }

    fn anomalies(&self) -> Anomalies {
        let namespaces: Vec<Text> = self.context.state.lock().index.namespaces.keys().cloned().collect();
        let mut found = Anomalies::default();
        for namespace in namespaces {
            // The lock is released between namespaces, so that watch events can be handled meanwhile.
            self.context.state.lock().index.count_anomalies(&namespace, &mut found);
        }
        found
    }
}

/// Releases held work once it has waited long enough for a relist. Never returns.
async fn release_held_work(context: Arc<Context>) {
    let wait_started = Arc::clone(&context.state.lock().relists.wait_started);
    loop {
        wait_started.notified().await;
        while context.update(State::release_work) {
            tokio::time::sleep(RELEASE_INTERVAL).await;
        }
    }
}

/// Logs the verdicts that no event triggers. Never returns.
async fn tick_log(context: Arc<Context>) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        context.state.lock().log().tick();
    }
}
