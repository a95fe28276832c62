//! The lifecycle of a server: its configuration, startup, connections and shutdown.
//!
//! `build` binds the port, and opens and initializes the store. Nothing is served before [`Bound::run`]. Several servers may
//! share one [`Api`].

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use ipnet::IpNet;
use jiff::Timestamp;
use rustls::ServerConfig;
use service_allocators::{ClusterFamilies, Family, NodePortRange, PortLedger, PortSharing, Random};
use service_tls::server::{Options, serve};
use service_tls::{CertificateAuthority, TlsError, write_private};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::bootstrap::{self, BootstrapError};
use crate::http::auth::Token;
use crate::http::documents::{Discovery, Health};
use crate::http::heavy::HeavyRequests;
use crate::http::metrics::RequestMetrics;
use crate::http::pods::PodServer;
use crate::http::resources::ServerState;
use crate::http::router::{App, ExtraRouter, router, trusting};
use crate::namespace_defaults::Defaults;
use crate::registry::verbs::Api;
use crate::registry::{Allocation, LabIndex, Registry, kinds};
use crate::store::{Store, StoreError, StoreOptions};
use crate::{
    address, event_ttl, gc, kubeconfig, namespace_defaults, namespace_lifecycle, repair, unallocated,
};

/// How long a client may take to send the header of a request.
const REQUEST_HEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// The built-in controllers that run in the API server's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Controllers {
    /// `garbage-collector-controller`.
    pub garbage_collector: bool,
    /// `namespace-controller`.
    pub namespaces: bool,
    /// `serviceaccount-controller`.
    pub accounts: bool,
    /// `root-ca-certificate-publisher-controller`.
    pub root_ca: bool,
}

impl Controllers {
    /// All controllers.
    pub(crate) const ALL: Self =
        Self { garbage_collector: true, namespaces: true, accounts: true, root_ca: true };
}

/// The configuration of a lab.
#[derive(Clone, Debug)]
pub struct LabConfig {
    /// The address to listen on.
    pub bind_address: IpAddr,
    /// The port to listen on. 0 selects any free port.
    pub port: u16,
    /// One range of cluster IPs, or two of different families.
    pub service_cidrs: Vec<IpNet>,
    /// Whether the ranges of a stored default ServiceCIDR replace `service_cidrs`.
    pub resume_service_cidrs: bool,
    /// The range of node ports.
    pub node_ports: NodePortRange,
    /// Whether the ports of a stored default NodePortRange replace `node_ports`.
    pub resume_node_ports: bool,
    /// Whether several Services may share a node port if they use different protocols.
    pub port_sharing: PortSharing,
    /// The component that allocates the addresses and ports of Services.
    pub allocation: Allocation,
    /// The generator with which free addresses and ports are chosen.
    pub random: Random,
    /// The directory for the objects and the CA. If it is `None`, both are kept in memory.
    pub data_dir: Option<PathBuf>,
    /// The bearer token. If it is `None`, a random one is generated.
    pub token: Option<Token>,
    /// Which controllers run.
    pub controllers: Controllers,
    /// How long an Event is kept after its last write. Zero keeps Events forever.
    pub event_ttl: Duration,
    /// The path at which to write a kubeconfig. If it is `None`, no kubeconfig is written.
    pub kubeconfig: Option<PathBuf>,
}

impl LabConfig {
    /// Returns the configuration of an in-memory lab that listens on any free port of 127.0.0.1, with upstream's default ranges and
    /// all controllers.
    pub fn local() -> Self {
        let range = IpNet::V4(ipnet::Ipv4Net::new_assert(Ipv4Addr::new(10, 96, 0, 0), 12));
        Self {
            bind_address: IpAddr::V4(Ipv4Addr::LOCALHOST),
            port: 0,
            service_cidrs: vec![range],
            resume_service_cidrs: false,
            node_ports: NodePortRange::default(),
            resume_node_ports: false,
            port_sharing: PortSharing::default(),
            allocation: Allocation::default(),
            random: Random::new(rand::random),
            data_dir: None,
            token: None,
            controllers: Controllers::ALL,
            event_ttl: event_ttl::DEFAULT_TTL,
            kubeconfig: None,
        }
    }
}

/// An error that prevents a lab from starting.
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    /// The store cannot be opened.
    #[error("cannot open the store: {0}")]
    Store(#[from] StoreError),
    /// The system objects cannot be created.
    #[error("cannot initialize the store: {0}")]
    Bootstrap(#[from] BootstrapError),
    /// The certificates cannot be loaded or generated.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The server cannot listen on its address.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The kubeconfig cannot be written.
    #[error("cannot write kubeconfig {path}: {source}")]
    Kubeconfig {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
}

/// Opens the configured store and creates the system objects. Ranges that are resumed from the store are written to `config`.
fn open(config: &mut LabConfig, bound: SocketAddr) -> Result<Arc<Api>, BuildError> {
    let registry = Registry::new(kinds::entries());
    let ports = PortLedger::new(config.node_ports, config.port_sharing);
    let mut index = LabIndex::new(&registry, families(config), ports);
    index.services.allocation = config.allocation;
    index.services.random = config.random.clone();
    let mut options = StoreOptions::in_memory(registry.storage_names());
    options.data_dir.clone_from(&config.data_dir);
    let store = Store::open(&options, index)?;
    resume_ranges(config, &registry, &store);
    store.configure_index(|index| index.services.live.ledger.families = families(config));
    let settings = bootstrap_settings(config, bound);
    for notice in bootstrap::run(&store, &registry, &settings, Timestamp::now())? {
        tracing::warn!(%notice, "found a problem with a system object at startup");
    }
    registry.load_definitions(&store);
    Ok(Arc::new(Api { registry, store }))
}

/// Replaces the ranges that the user did not specify with the stored default ranges, if there are any.
fn resume_ranges(config: &mut LabConfig, registry: &Registry, store: &Store<LabIndex>) {
    let stored = |group, resource| {
        let id = registry.id(group, resource)?;
        store.read(|view| view.get(id, "", "kubernetes")?.parse().ok())
    };
    let cidrs = stored("networking.k8s.io", "servicecidrs").and_then(|range| {
        range["spec"]["cidrs"].as_array()?.iter().map(|cidr| cidr.as_str()?.parse().ok()).collect()
    });
    if let Some(cidrs) = cidrs.filter(|_| config.resume_service_cidrs) {
        config.service_cidrs = cidrs;
    }
    let ports = stored(service_api::crds::GROUP, "nodeportranges")
        .and_then(|range| NodePortRange::of_object(&serde_json::from_value(range).ok()?));
    if let Some(ports) = ports.filter(|_| config.resume_node_ports) {
        config.node_ports = ports;
    }
}

fn families(config: &LabConfig) -> ClusterFamilies {
    if config.service_cidrs.len() > 1 {
        ClusterFamilies::dual(primary_family(config))
    } else {
        ClusterFamilies::single(primary_family(config))
    }
}

/// Returns the default IP family of Services.
fn primary_family(config: &LabConfig) -> Family {
    config.service_cidrs.first().map_or(Family::V4, |range| Family::of(range.addr()))
}

/// Returns the settings of the system objects for a server that listens on `bound`.
fn bootstrap_settings(config: &LabConfig, bound: SocketAddr) -> bootstrap::Settings {
    let advertise = address::published(bound, primary_family(config));
    bootstrap::Settings {
        service_cidrs: config.service_cidrs.clone(),
        node_ports: config.node_ports,
        advertise,
    }
}

/// Binds the port, opens the store and writes the kubeconfig.
pub async fn build(mut config: LabConfig) -> Result<Bound, BuildError> {
    // Check the kubeconfig path first, so that the data directory is still unchanged if the path is unusable.
    if let Some(path) = &config.kubeconfig {
        kubeconfig::destination(path)
            .map_err(|source| BuildError::Kubeconfig { path: path.clone(), source })?;
    }
    let listener = listen(&config).await?;
    let address = local_address(&listener, &config)?;
    let api = open(&mut config, address)?;
    Bound::new(config, listener, address, api)
}

/// Binds the port of an additional server for a store that is already open.
pub async fn build_on(config: LabConfig, api: Arc<Api>) -> Result<Bound, BuildError> {
    let listener = listen(&config).await?;
    let address = local_address(&listener, &config)?;
    Ok(Bound { is_additional: true, ..Bound::new(config, listener, address, api)? })
}

async fn listen(config: &LabConfig) -> Result<TcpListener, BuildError> {
    let address = SocketAddr::new(config.bind_address, config.port);
    TcpListener::bind(address).await.map_err(|source| BuildError::Listen { address, source })
}

fn local_address(listener: &TcpListener, config: &LabConfig) -> Result<SocketAddr, BuildError> {
    let address = SocketAddr::new(config.bind_address, config.port);
    listener.local_addr().map_err(|source| BuildError::Listen { address, source })
}

/// Returns the address at which local clients reach a server that listens on `address`.
fn local_client_address(address: SocketAddr) -> SocketAddr {
    let ip = match address.ip() {
        ip if !ip.is_unspecified() => ip,
        IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::LOCALHOST),
    };
    SocketAddr::new(ip, address.port())
}

/// A lab without a port or background tasks, for clients in this process. The lab's state depends only on the requests of
/// those clients and on the clock, which a test may pause.
pub struct Portless {
    app: Arc<App>,
}

impl Portless {
    /// Opens the configured store. The configuration's address, kubeconfig and controllers are ignored.
    pub fn open(config: &LabConfig) -> Result<Self, BuildError> {
        let address = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 6443);
        let token = config.token.clone().unwrap_or_else(Token::random);
        let app = app(open(&mut config.clone(), address)?, token, address);
        app.health.set_ready(true);
        Ok(Self { app })
    }

    /// Returns the registry and the store.
    pub fn api(&self) -> Arc<Api> {
        Arc::clone(&self.app.shared.api)
    }

    /// Returns a tower service that requires the token.
    pub fn router(&self) -> Router {
        router(Arc::clone(&self.app))
    }

    /// Returns a tower service without authentication, which can be passed to `kube::Client::new`.
    pub fn trusting(&self) -> Router {
        trusting(Arc::clone(&self.app))
    }
}

fn app(api: Arc<Api>, token: Token, address: SocketAddr) -> Arc<App> {
    let discovery = Discovery::new(&api.registry, &address.to_string());
    Arc::new(App {
        shared: ServerState { api, closing: CancellationToken::new(), token },
        health: Health::default(),
        discovery,
        metrics: RequestMetrics::default(),
        heavy: HeavyRequests::default(),
        pods: OnceLock::new(),
        extra_router: OnceLock::new(),
    })
}

/// A server that has bound its port but does not serve yet.
#[must_use = "a server serves only while it runs"]
pub struct Bound {
    listener: TcpListener,
    address: SocketAddr,
    tls: Arc<ServerConfig>,
    authority: CertificateAuthority,
    app: Arc<App>,
    controllers: Controllers,
    event_ttl: Duration,
    bootstrap_settings: bootstrap::Settings,
    /// An additional server leaves the system objects to the server that opened the store.
    is_additional: bool,
}

impl Bound {
    fn new(
        config: LabConfig,
        listener: TcpListener,
        address: SocketAddr,
        api: Arc<Api>,
    ) -> Result<Self, BuildError> {
        let client_address = local_client_address(address);
        let bootstrap_settings = bootstrap_settings(&config, address);
        let authority = match &config.data_dir {
            Some(dir) => CertificateAuthority::load_or_generate(dir)?,
            None => CertificateAuthority::generate()?,
        };
        let loopback = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
        let mut names = loopback.to_vec();
        let machine_ips =
            address::external_addresses(address).into_iter().map(|machine_address| machine_address.ip());
        let extra_ips =
            [client_address.ip(), bootstrap_settings.advertise.ip()].into_iter().chain(machine_ips);
        names.extend(extra_ips.filter(|ip| !loopback.contains(ip)));
        names.extend(config.service_cidrs.iter().filter_map(|range| range.hosts().next()));
        let tls = authority.server_config(&names)?;
        let token = config.token.unwrap_or_else(Token::random);
        if let Some(path) = config.kubeconfig {
            let text = kubeconfig::render(&format!("https://{client_address}"), authority.pem(), &token);
            kubeconfig::destination(&path)
                .and_then(|file| write_private(&file, &text))
                .map_err(|source| BuildError::Kubeconfig { path, source })?;
        }
        let app = app(api, token, client_address);
        Ok(Self {
            listener,
            address,
            tls,
            authority,
            app,
            controllers: config.controllers,
            event_ttl: config.event_ttl,
            bootstrap_settings,
            is_additional: false,
        })
    }

    /// Returns the ranges of cluster IPs, as configured or resumed.
    pub fn service_cidrs(&self) -> &[IpNet] {
        &self.bootstrap_settings.service_cidrs
    }

    /// Returns the range of node ports, as configured or resumed.
    pub fn node_ports(&self) -> NodePortRange {
        self.bootstrap_settings.node_ports
    }

    /// The URL for clients on this machine.
    pub fn url(&self) -> String {
        format!("https://{}", local_client_address(self.address))
    }

    /// Returns the addresses at which other machines can reach a server that listens on all addresses. The list is empty if the
    /// server listens on a single address.
    pub fn external_addresses(&self) -> Vec<SocketAddr> {
        address::external_addresses(self.address)
    }

    /// Returns the address that the server listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The certificate that clients must trust.
    pub fn ca_pem(&self) -> &str {
        self.authority.pem()
    }

    /// Returns the token that clients must present.
    pub fn token(&self) -> &Token {
        &self.app.shared.token
    }

    /// Returns the registry and the store, for another server or for direct access.
    pub fn api(&self) -> Arc<Api> {
        Arc::clone(&self.app.shared.api)
    }

    /// Sets the component that serves the pods' subresources. Only the first call has an effect.
    pub fn serve_pods(&self, pods: Arc<dyn PodServer>) {
        let _ = self.app.pods.set(pods);
    }

    /// Passes the requests for `root` and all paths under it to `router`, which must do its own authentication. `root` must not end with a
    /// slash. Only the first call has an effect.
    pub fn mount(&self, root: &'static str, router: Router) {
        let _ = self.app.extra_router.set(ExtraRouter { root, router });
    }

    /// Returns the server as a tower service. The service requires the token, just as network connections do.
    pub fn router(&self) -> Router {
        router(Arc::clone(&self.app))
    }

    fn namespace_defaults(&self) -> Defaults {
        Defaults {
            account: self.controllers.accounts,
            root_ca: self.controllers.root_ca.then(|| self.ca_pem().to_owned()),
        }
    }

    /// Serves until `shutdown` is cancelled. Then closes the watches, gives requests in flight a moment to finish, and returns.
    pub async fn run(self, shutdown: CancellationToken) {
        let app = Arc::clone(&self.app);
        let _close_watches_on_drop = app.shared.closing.clone().drop_guard();
        let mut tasks = JoinSet::new();
        if self.controllers.garbage_collector {
            tasks.spawn(gc::run(self.api(), app.shared.closing.clone()));
        }
        if self.controllers.namespaces {
            tasks.spawn(namespace_lifecycle::run(self.api(), app.shared.closing.clone()));
        }
        let defaults = self.namespace_defaults();
        tasks.spawn(namespace_defaults::run(self.api(), defaults, app.shared.closing.clone()));
        if !self.is_additional {
            let settings = self.bootstrap_settings.clone();
            tasks.spawn(bootstrap::maintain(self.api(), settings, app.shared.closing.clone()));
        }
        tasks.spawn(event_ttl::run(self.api(), self.event_ttl, app.shared.closing.clone()));
        tasks.spawn(repair::run(self.api(), app.shared.closing.clone()));
        tasks.spawn(unallocated::run(self.api(), app.shared.closing.clone()));
        app.health.set_ready(true);
        tracing::info!(address = %self.address, "{}", service_api::log_messages::LAB_SERVING);
        let options = Options { idle_timeout: REQUEST_HEADER_TIMEOUT, ..Options::default() };
        let (tls, closing) = (self.tls, app.shared.closing.clone());
        let serving =
            serve(self.listener, move || Arc::clone(&tls), router(Arc::clone(&app)), options, closing);
        tokio::join!(serving, async {
            shutdown.cancelled().await;
            app.health.set_ready(false);
            app.shared.closing.cancel();
        });
        tasks.shutdown().await;
    }
}
