//! Starts the controllers of a process on one runtime, and runs them while this replica leads.

pub(crate) mod overlap;
mod settings;

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt as _, join_all, select_all, try_join_all};
use service_allocation::{self as allocation, LedgerControllers, servicecidr};
use service_client::error::Error;
use service_client::leadership::Leadership;
use service_controller::client::KubeApi;
use service_controller::controller::ControllerId;
use service_controller::lease::{Candidate, Election, TermEnd};
use service_controller::startup::Runtime;
use service_endpoints::EndpointControllers;
use service_endpoints::cache::metrics::{CacheMetrics, Measured as _};
use service_endpoints::cache::sizes::Sizes;
use service_endpoints::cache::verdict::EndpointOptions;
use tokio::task::JoinError;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

pub use self::settings::Settings;

/// Once one controller can run, the election waits this long for the caches of the other controllers.
const OTHER_CACHES_TIMEOUT: Duration = Duration::from_secs(1);

/// The controllers of a process. They share one client, rate limit and election, but each waits only for the caches that it needs.
pub struct ControllerSet {
    /// The settings that all controllers share, and the settings of the endpoint controllers and the ServiceCIDR controller.
    pub settings: Settings,
    /// The settings with which pods become endpoints.
    pub endpoint_options: EndpointOptions,
    /// Whether the history of each Service is logged if the client withholds its writes, as in `run --shadow`.
    pub logs_upstream_history: bool,
    /// How long upstream's slices may differ from the pods before that history calls them out of date.
    pub shadow_grace: Duration,
    /// The settings of the ledger's controllers, if they are enabled. The ledger records allocated IP addresses and node ports.
    pub ledger: Option<allocation::Settings>,
    /// The optional controllers that are enabled.
    pub optional: Vec<Optional>,
}

/// A controller that runs only if `--controllers` names it, and the function that adds it and its watches to a runtime.
pub type Optional = (ControllerId, Box<dyn FnOnce(&mut Runtime) + Send>);

impl ControllerSet {
    /// Creates a set of the controllers that `settings` enables.
    #[must_use]
    pub const fn new(settings: Settings) -> Self {
        Self {
            settings,
            endpoint_options: EndpointOptions::DEFAULT,
            logs_upstream_history: false,
            shadow_grace: EndpointControllers::DEFAULT_GRACE,
            ledger: None,
            optional: Vec::new(),
        }
    }

    /// The controllers that this set runs.
    #[must_use]
    pub fn enabled(&self) -> Vec<ControllerId> {
        let mut enabled: Vec<_> = self.settings.controllers.iter().copied().collect();
        enabled.extend(self.ledger.iter().flat_map(|ledger| &ledger.controllers));
        for (controller, _) in &self.optional {
            enabled.push(*controller);
            enabled.extend(
                (*controller == ControllerId::LoadBalancer).then_some(ControllerId::LoadBalancerPool),
            );
        }
        enabled
    }

    /// Runs the controllers until `shutdown`. If leader election is enabled, they run only while this replica leads.
    ///
    /// # Errors
    /// If the Lease was lost, or a controller or a watch panicked.
    pub async fn run(self, client: kube::Client, shutdown: CancellationToken) -> Result<(), Error> {
        let Self { settings, endpoint_options, logs_upstream_history, shadow_grace, ledger, optional } = self;
        settings.readiness.require_fresh(settings.metrics.watches().health().clone());
        let (leadership, election) = election(&client, &settings);
        let mut endpoints = runtime(client, &settings, leadership, &shutdown);
        let mut cidrs = endpoints.sibling();
        let caches = add_upstream_controllers(&mut endpoints, &mut cidrs, &settings, endpoint_options);
        if logs_upstream_history {
            caches.log_upstream_history(shadow_grace);
        }
        let ledger = ledger.map(|ledger| LedgerControllers::watch(endpoints.sibling(), ledger, &shutdown));
        let mut groups = Groups { runtimes: vec![cidrs], ledger, endpoints };
        groups.endpoints.spawn(report_caches_filled(groups.first_lists(), &caches, &settings));
        let stop = shutdown.child_token();

        let Some((candidate, mut election)) = election else {
            groups.add_optional(optional);
            return Ok(groups.run(&stop).await?);
        };
        let until_can_lead =
            settings.ready.run_until_cancelled(groups.any_ready().then(|()| sleep(OTHER_CACHES_TIMEOUT)));
        let stand_by = async {
            shutdown.run_until_cancelled(until_can_lead).await?;
            let joined = Instant::now();
            election.win(&shutdown).await.then(|| joined.elapsed())
        };
        let waited = tokio::select! {
            waited = stand_by => waited,
            panic = groups.panicked() => return Err(panic.into()),
        };
        let Some(waited) = waited else { return Ok(()) };
        // Relist, because another replica may have written since the caches were filled. A replica that wins the Lease at its first attempt
        // has only just listed everything, so it relists only if its pod cache may be behind.
        if waited >= candidate.retry_period || caches.pods_may_be_behind() {
            caches.take_over();
        }
        groups.add_optional(optional);
        run_while_leading(groups.run(&stop), &stop, candidate, election).await
    }
}

/// The controllers of a process, grouped by the watches that they share.
struct Groups {
    /// The runtime of the endpoint controllers. The other groups are created from it with `Runtime::sibling`.
    endpoints: Runtime,
    runtimes: Vec<Runtime>,
    ledger: Option<LedgerControllers>,
}

impl Groups {
    /// Waits until every kind has been listed.
    fn first_lists(&self) -> BoxFuture<'static, ()> {
        let runtimes = self.runtimes.iter().chain([&self.endpoints]);
        let mut lists: Vec<_> = runtimes.map(|runtime| runtime.first_lists().boxed()).collect();
        lists.extend(self.ledger.as_ref().map(|ledger| ledger.cache_filled().boxed()));
        join_all(lists).map(drop).boxed()
    }

    /// Waits until some controller has the lists that it needs.
    fn any_ready(&self) -> BoxFuture<'static, ()> {
        let runtimes = self.runtimes.iter().chain([&self.endpoints]);
        let mut groups: Vec<_> = runtimes.map(|runtime| runtime.can_run().boxed()).collect();
        groups.extend(self.ledger.as_ref().map(|ledger| ledger.cache_filled().boxed()));
        select_all(groups).map(drop).boxed()
    }

    /// Waits until a watch or another task of any group has panicked.
    async fn panicked(&mut self) -> JoinError {
        let mut groups = vec![self.endpoints.panicked().boxed()];
        for runtime in &mut self.runtimes {
            groups.push(runtime.panicked().boxed());
        }
        if let Some(ledger) = &mut self.ledger {
            groups.push(ledger.panicked().boxed());
        }
        select_all(groups).await.0
    }

    /// Adds the optional controllers. They start their watches only on the leader, so their first lists contain every write of the previous
    /// leader.
    fn add_optional(&mut self, optional: Vec<Optional>) {
        for (_, add_to) in optional {
            let mut runtime = self.endpoints.sibling();
            add_to(&mut runtime);
            self.runtimes.push(runtime);
        }
    }

    async fn run(mut self, stop: &CancellationToken) -> Result<(), JoinError> {
        let mut running = vec![self.endpoints.run(stop).boxed()];
        for runtime in &mut self.runtimes {
            running.push(runtime.run(stop).boxed());
        }
        if let Some(ledger) = self.ledger {
            running.push(ledger.run(stop).boxed());
        }
        try_join_all(running).await?;
        Ok(())
    }
}

fn runtime(
    client: kube::Client,
    settings: &Settings,
    leadership: Leadership,
    shutdown: &CancellationToken,
) -> Runtime {
    let Settings { metrics, listeners, failures, readiness, .. } = settings;
    let api = KubeApi::new(client, settings.kube_api_qps, settings.kube_api_burst, leadership);
    let mut runtime = Runtime::new(api, metrics, listeners, failures, readiness, shutdown);
    runtime.retry_on_new_credentials(Arc::clone(&settings.renewed));
    runtime
}

fn election<'a>(
    client: &kube::Client,
    settings: &'a Settings,
) -> (Leadership, Option<(&'a Candidate, Election)>) {
    let Some(candidate) = &settings.leader_election else { return (Leadership::without_election(), None) };
    let leadership = Leadership::follower();
    settings.metrics.elect(&candidate.name, leadership.clone());
    let election =
        Election::new(client, candidate.clone(), leadership.clone(), Arc::clone(&settings.failures))
            .requiring_fresh(settings.metrics.watches().health().clone())
            .requiring_filled(settings.ready.clone())
            .reporting_to(&settings.readiness);
    (leadership, Some((candidate, election)))
}

/// Adds the controllers that kube-controller-manager also has.
fn add_upstream_controllers(
    endpoints: &mut Runtime,
    cidrs: &mut Runtime,
    settings: &Settings,
    options: EndpointOptions,
) -> Arc<EndpointControllers> {
    for &controller in &settings.controllers {
        let runtime = if controller == ControllerId::Cidrs { &mut *cidrs } else { &mut *endpoints };
        runtime.add_queue(controller, settings.concurrency(controller), settings.batch(controller));
    }
    servicecidr::add_to(cidrs, settings.service_cidr_grace);
    let endpoints = EndpointControllers::add_to(
        endpoints,
        settings.max_endpoints_per_slice,
        settings.mirroring_max_endpoints_per_subset,
        options,
    );
    let controllers = Arc::new(endpoints);
    settings.metrics.attach(Box::new(CacheMetrics(Arc::<EndpointControllers>::downgrade(&controllers))));
    controllers
}

/// Signals that all `lists` are complete, by cancelling the token [`Settings::ready`].
fn report_caches_filled(
    lists: BoxFuture<'static, ()>,
    caches: &Arc<EndpointControllers>,
    settings: &Settings,
) -> impl Future<Output = ()> + use<> {
    let caches = Arc::clone(caches);
    let (ready, has_caches) = (settings.ready.clone(), !settings.controllers.is_empty());
    async move {
        lists.await;
        if has_caches {
            let Sizes { nodes, pods, services, .. } = caches.sizes();
            tracing::info!(
                sizes = format!("Services: {services}, pods: {pods}, nodes: {nodes}"),
                "caches are filled"
            );
        }
        ready.cancel();
    }
}

/// Runs `work` while renewing the Lease. When `stop` is cancelled, the Lease is released after the last write.
async fn run_while_leading(
    work: impl Future<Output = Result<(), JoinError>>,
    stop: &CancellationToken,
    candidate: &Candidate,
    mut election: Election,
) -> Result<(), Error> {
    let stopped = CancellationToken::new();
    let working = async {
        let result = work.await;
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
