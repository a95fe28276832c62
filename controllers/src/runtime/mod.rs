//! Starts the endpoint controllers and the ServiceCIDR controller, and runs them while this replica leads.

mod settings;

use std::collections::BTreeMap;
use std::sync::Arc;

use service_client::error::Error;
use service_client::leadership::Leadership;
use service_controllers_allocation::servicecidr;
use service_controllers_endpoints::EndpointControllers;
use service_controllers_runtime::client::KubeApi;
use service_controllers_runtime::controller::Controller;
use service_controllers_runtime::index::oddities::Oddities;
use service_controllers_runtime::index::sizes::Sizes;
use service_controllers_runtime::lease::{Candidate, Election, TermEnd};
use service_controllers_runtime::reconcile::WorkQueue;
use service_controllers_runtime::report::metrics::Measured;
use service_controllers_runtime::startup::Runtime;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub use self::settings::Settings;

/// Runs the controllers until `shutdown`, as the leader if the settings ask for an election.
///
/// # Errors
/// If the Lease was lost, or a controller panicked.
pub async fn start(
    client: kube::Client,
    settings: Settings,
    shutdown: CancellationToken,
) -> Result<(), Error> {
    let Settings { metrics, told, failures, readiness, .. } = &settings;
    let health = metrics.watches().health();
    readiness.require_fresh(health.clone());
    let mut leadership = Leadership::without_election();
    let election = settings.leader_election.as_ref().map(|candidate| {
        leadership = settings.leadership.of_an_election();
        metrics.elect(&candidate.name, leadership.clone());
        let election =
            Election::new(client.clone(), candidate.clone(), leadership.clone(), Arc::clone(failures));
        (candidate, election.requiring_fresh(health.clone()).reporting_to(readiness))
    });

    let api = KubeApi::new(client, settings.kube_api_qps, settings.kube_api_burst, leadership);
    let mut runtime = Runtime::new(api, metrics, told, failures, readiness, &shutdown);
    runtime.retry_on_new_credentials(Arc::clone(&settings.renewed));
    for controller in &settings.controllers {
        runtime.add_queue(*controller, settings.concurrency(*controller), settings.batch(*controller));
    }
    let (max_per_slice, max_per_subset) =
        (settings.max_endpoints_per_slice, settings.mirroring_max_endpoints_per_subset);
    let endpoints = EndpointControllers::add_to(&mut runtime, max_per_slice, max_per_subset);
    servicecidr::add_to(&mut runtime, settings.service_cidr_grace);
    let controllers = Arc::new(Controllers { endpoints, queues: runtime.queues() });
    metrics.attach(Arc::<Controllers>::downgrade(&controllers));

    if shutdown.run_until_cancelled(runtime.caches_filled()).await.is_none() {
        return Ok(());
    }
    if !settings.controllers.is_empty() {
        let Sizes { nodes, pods, services, .. } = controllers.sizes();
        tracing::info!(
            sizes = format!("Services: {services}, pods: {pods}, nodes: {nodes}"),
            "caches are filled"
        );
    }
    settings.ready.cancel();

    let Some((candidate, mut election)) = election else { return Ok(runtime.run(&shutdown).await?) };
    let filled = Instant::now();
    if !election.win(&shutdown).await {
        return Ok(());
    }
    // If the first attempt won the Lease, no other replica has written since the lists.
    if filled.elapsed() >= candidate.retry_period {
        controllers.endpoints.take_over();
    }
    lead(&mut runtime, candidate, election, &shutdown).await
}

/// Runs the controllers that `add` adds until `shutdown`, next to those of [`start`] and under its election.
///
/// Their watches start only when this replica leads, so their first lists contain every write of the previous leader.
///
/// # Errors
/// If a controller panicked.
pub async fn start_on_leader(
    client: kube::Client,
    settings: Settings,
    shutdown: CancellationToken,
    add: impl FnOnce(&mut Runtime),
) -> Result<(), Error> {
    let Settings { leadership, metrics, told, failures, readiness, .. } = &settings;
    if shutdown.run_until_cancelled(leadership.gained()).await.is_none() {
        return Ok(());
    }
    let api = KubeApi::new(client, settings.kube_api_qps, settings.kube_api_burst, leadership.clone());
    let mut runtime = Runtime::new(api, metrics, told, failures, readiness, &shutdown);
    runtime.retry_on_new_credentials(Arc::clone(&settings.renewed));
    add(&mut runtime);
    if shutdown.run_until_cancelled(runtime.caches_filled()).await.is_some() {
        runtime.run(&shutdown).await?;
    }
    Ok(())
}

/// Runs the controllers while the Lease is renewed. At `shutdown`, the Lease is released after the last write.
async fn lead(
    runtime: &mut Runtime,
    candidate: &Candidate,
    mut election: Election,
    shutdown: &CancellationToken,
) -> Result<(), Error> {
    let (stop, stopped) = (shutdown.child_token(), CancellationToken::new());
    let working = async {
        let result = runtime.run(&stop).await;
        stopped.cancel();
        result
    };
    let renewing = async {
        let end = election.hold(&stopped).await;
        stop.cancel();
        end
    };
    let why = match tokio::join!(working, renewing) {
        (result, TermEnd::Released) => return Ok(result?),
        (_, TermEnd::Taken) => "another replica has it".to_owned(),
        (_, TermEnd::Overdue(why)) => why,
    };
    Err(Error::LeaseLost { namespace: candidate.namespace.clone(), name: candidate.name.clone(), why })
}

/// What the metrics read when they are scraped.
struct Controllers {
    endpoints: EndpointControllers,
    queues: BTreeMap<Controller, Arc<WorkQueue>>,
}

impl Measured for Controllers {
    fn sizes(&self) -> Sizes {
        self.endpoints.sizes()
    }

    fn oddities(&self) -> Oddities {
        self.endpoints.oddities()
    }

    fn queue(&self, controller: Controller) -> (usize, u64) {
        self.queues.get(&controller).map_or((0, 0), |queue| queue.depth())
    }
}
