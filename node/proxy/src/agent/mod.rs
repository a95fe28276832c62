//! The running proxy: its settings, startup and shutdown.

mod backend;
mod event_loop;
mod listeners;
mod local;
mod node_problem;
mod overlaps;
mod pod_ranges;
mod port_handback;
mod preflight;
mod rehearsal;
mod report;
mod schedulers;
mod watches;

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use ipnet::IpNet;
use kube::Client;
use prometheus_client::registry::Registry;
use service_api::address::Family;
use tokio_util::sync::CancellationToken;

use crate::{
    config::{Backend, Mode, NodePortAddresses, RuleSettings},
    health::{BindError, Health, HealthThread, Routes},
    iptables::IptablesVariant,
    metrics::Metrics,
    migrate::{DrainSettings, TakeoverCheck},
    nft::{
        model::NatOrder,
        netlink::Netlink,
        run::{Kernel as _, RunError},
    },
    objects::ServiceWire,
    plan::RuleLayout,
    scheduler::Scheduler,
    sync::Syncer,
    sysctl::Sysctls,
    track::{Cluster, NodeInfo, WatchEvent},
};
use event_loop::Agent;
use listeners::Listeners;
pub use local::health_port;
pub use preflight::{PreflightError, PreflightReport, check_mode, preflight};
pub use rehearsal::rehearse;
pub(crate) use schedulers::SchedulerProblem;

/// The settings of a proxy.
#[derive(Debug, Clone)]
#[allow(clippy::struct_excessive_bools, reason = "independent settings")]
pub struct Settings {
    /// The node's name.
    pub node_name: String,
    /// The value of `--service-proxy-name`. If set, the proxy serves only the Services that are labelled with this name.
    pub proxy_name: Option<String>,
    /// The IP families for which the proxy writes rules.
    pub families: Vec<Family>,
    /// The settings that affect the rules.
    pub rules: RuleSettings,
    /// The address that serves `/healthz` and `/livez`.
    pub health: Option<SocketAddr>,
    /// The address that serves `/metrics`.
    pub metrics: Option<SocketAddr>,
    /// Whether the process exits if it cannot bind a port.
    pub bind_hard_fail: bool,
    /// The time between resyncs, which check the rules for external changes and retry failures.
    pub sync_period: Duration,
    /// The minimum time between two syncs.
    pub min_sync_period: Duration,
    /// The back end that programs the kernel.
    pub backend: Backend,
    /// The kube-proxy mode that this proxy imitates. The mode decides which traffic is blocked.
    pub mode: Mode,
    /// Whether the proxy has neither a mode nor a configuration file.
    pub is_mode_unset: bool,
    /// The variant of iptables that the proxy writes.
    pub iptables: IptablesVariant,
    /// The takeover checks whose findings are only warnings.
    pub ignored_checks: Vec<TakeoverCheck>,
    /// The layout of the nftables rules.
    pub layout: RuleLayout,
    /// The default scheduler, for Services that do not select a scheduler.
    pub scheduler: Scheduler,
    /// Overrides the Node's primary address of this family.
    pub node_ip: Option<IpAddr>,
    /// The sysctls to apply after the first sync. `route_localnet` also enables node ports on 127.0.0.1.
    pub sysctls: Sysctls,
    /// Where `/startupz`, `/readyz`, `/livez` and `/metrics` are served, even while another proxy holds the health and metrics ports.
    pub probes: Option<SocketAddr>,
    /// Adds the Node's primary addresses to [`NodePortAddresses::In`].
    pub primary_node_ports: bool,
    /// Whether to ignore the `externalIPs` of all Services.
    pub ignore_external_ips: bool,
    /// How the virtual servers of kube-proxy's mode `ipvs` are removed.
    pub ipvs: DrainSettings,
    /// The `KubeProxyConfiguration` that `/configz` returns.
    pub configuration: Option<serde_json::Value>,
}

/// The defaults are nftables and IPv4, with no server and no sysctl changed.
impl Default for Settings {
    fn default() -> Self {
        Self {
            node_name: String::new(),
            proxy_name: None,
            families: vec![Family::V4],
            rules: RuleSettings::default(),
            health: None,
            metrics: None,
            bind_hard_fail: false,
            sync_period: Duration::from_secs(30),
            min_sync_period: Duration::ZERO,
            backend: Backend::default(),
            mode: Mode::default(),
            is_mode_unset: false,
            iptables: IptablesVariant::default(),
            ignored_checks: Vec::new(),
            layout: RuleLayout::default(),
            scheduler: Scheduler::default(),
            node_ip: None,
            sysctls: Sysctls::default(),
            probes: None,
            primary_node_ports: false,
            ignore_external_ips: false,
            ipvs: DrainSettings::default(),
            configuration: None,
        }
    }
}

impl Settings {
    /// Whether the proxy takes kube-proxy's place among the iptables rules: it maintains `KUBE-FORWARD` and `KUBE-NODEPORTS` in the table
    /// `filter`, and applies NAT before the table `nat`.
    pub(crate) fn joins_iptables(&self) -> bool {
        self.mode != Mode::Nftables
    }

    /// Whether the check `proxy-mode` applies.
    pub(crate) fn needs_mode(&self) -> bool {
        self.is_mode_unset && !self.ignored_checks.contains(&TakeoverCheck::ProxyMode)
    }

    pub(crate) fn nat_order(&self) -> NatOrder {
        if self.joins_iptables() { NatOrder::BeforeIptables } else { NatOrder::Standard }
    }

    /// Creates the empty cache of a proxy with these settings.
    pub(crate) fn empty_cluster(&self) -> Cluster {
        Cluster::new(&self.node_name)
            .for_proxy(self.proxy_name.clone())
            .with_scheduler(self.scheduler)
            .with_mode(self.mode)
    }

    /// The settings that the planner uses on this node.
    pub(crate) fn rules_on(&self, node: &NodeInfo) -> RuleSettings {
        let mut rules = self.rules.clone();
        if let NodePortAddresses::In(nets) = &mut rules.node_port_addresses
            && self.primary_node_ports
        {
            nets.extend(
                [Family::V4, Family::V6]
                    .into_iter()
                    .filter_map(|family| node.primary(family))
                    .map(IpNet::from),
            );
        }
        rules.localhost_node_ports = self.sysctls.route_localnet;
        rules
    }

    /// Removes the fields of a Service that the proxy is configured to ignore.
    pub(crate) fn drop_ignored_fields(&self, mut event: WatchEvent<ServiceWire>) -> WatchEvent<ServiceWire> {
        if let WatchEvent::Object(service) = &mut event
            && self.ignore_external_ips
        {
            service.spec.external_ips.clear();
        }
        event
    }
}

/// An error that makes the proxy exit.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// The kernel's rules cannot be accessed.
    #[error(transparent)]
    Kernel(#[from] RunError),
    /// A port cannot be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The thread for connection tracking or for the health servers cannot be started.
    #[error("cannot start a thread: {0}")]
    Thread(std::io::Error),
}

/// Deletes the proxy's nftables tables.
pub fn clean_up(families: &[Family]) -> Result<(), RunError> {
    Syncer::new(Netlink::open()?, families).clean_up()
}

/// Checks that the kernel has nftables and that this process may use it. Call this before waiting for the API server.
pub fn check() -> Result<(), RunError> {
    Netlink::open()?.generation().map(|_| ())
}

/// Runs until the token is cancelled, and waits while another proxy serves the node. On exit, the proxy leaves its rules in the kernel
/// unless kube-proxy is running.
///
/// `/metrics` also serves what `registry` already holds.
pub async fn run(
    client: Client,
    settings: Settings,
    mut registry: Registry,
    shutdown: CancellationToken,
) -> Result<(), AgentError> {
    let metrics = Metrics::new(&mut registry, &settings.families, settings.backend);
    let health = Health::for_sync_periods(settings.sync_period, settings.min_sync_period);
    let thread = HealthThread::start().await.map_err(AgentError::Thread)?;
    let routes = Routes::new(
        health.clone(),
        Arc::new(registry.into()),
        settings.backend,
        settings.configuration.as_ref(),
    );
    let listeners = Listeners::new(&settings, settings.probes, routes, &thread.runtime)?;
    let mut agent = Agent::new(client, settings, health, metrics, listeners, &thread.runtime).await?;
    let result = Box::pin(agent.run(&shutdown)).await;
    // Close the ports before dropping the agent, which holds the node's lock. The next proxy that gets the lock then finds the ports free.
    thread.stop().await;
    result
}

// This asserts that the future is `Send`, because callers spawn the proxy on multi-threaded runtimes.
const _: fn(Client, Settings, CancellationToken) -> Box<dyn Send> =
    |client, settings, shutdown| Box::new(run(client, settings, Registry::default(), shutdown));
