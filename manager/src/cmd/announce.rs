//! `announce`: starts and stops the announcer of one node, with its secure port.

use std::net::Ipv4Addr;
use std::sync::Arc;

use parking_lot::RwLock;
use prometheus_client::registry::Registry;
use service_announcer::{AnnouncerMetrics, Settings, Timers, TimersError};
use service_client::connect::{self, ClientHooks};
use service_controller::report::metrics::Metrics;
use service_controller::shutdown;
use service_telemetry::process_metrics::ProcessMetrics;
use service_telemetry::{
    admin::{self, Access, AdminState},
    trace,
};

use super::CommandError;
use crate::args::{AnnounceArgs, ServingArgs};

#[derive(Debug, thiserror::Error)]
pub(crate) enum AnnounceError {
    #[error("--heartbeat-interval and --failover-timeout: {0}")]
    Timers(#[from] TimersError),
    #[error(transparent)]
    Announcer(#[from] service_announcer::Error),
}

/// Runs the announcer until a signal arrives. Returns after the announcer has handed its addresses over to other nodes.
pub(super) async fn run(args: AnnounceArgs) -> Result<(), CommandError> {
    let mut settings = Settings {
        node_name: args.node_name.clone(),
        class: args.load_balancer.class(),
        metallb_namespace: args.load_balancer.metallb_namespace(),
        ignore_exclude_label: args.ignore_exclude_lb,
        proxy_healthz: args.proxy_healthz_address,
        timers: Timers::new(args.heartbeat_interval.0, args.failover_timeout.0)
            .map_err(AnnounceError::from)?,
        ..Settings::default()
    };
    let shutdown = shutdown::on_signal().map_err(CommandError::Signals)?;
    let Some(client) = shutdown.run_until_cancelled(connect_and_serve(args, &mut settings)).await else {
        return Ok(());
    };
    Ok(service_announcer::run(client?, settings, shutdown).await.map_err(AnnounceError::from)?)
}

/// Connects to the API server, and serves the secure port until the process exits.
async fn connect_and_serve(
    args: AnnounceArgs,
    settings: &mut Settings,
) -> Result<kube::Client, CommandError> {
    let verbosity = trace::start(&args.logging, false, None)?;
    let certificate = super::run::certificate(&args.serving)?;
    let mut registry = Registry::default();
    registry.register_collector(Box::new(ProcessMetrics));
    settings.runtime_metrics = Metrics::register(&mut registry);
    settings.metrics = AnnouncerMetrics::register(&mut registry);
    let requests = settings.runtime_metrics.requests().clone();
    // The client counts its requests in `requests`, and notifies `renewed` when it reloads its credentials.
    let watched = ClientHooks { requests, renewed: Arc::clone(&settings.renewed) };
    let place =
        connect::ClusterLocation { file: args.kubeconfig, context: args.connection.context, server: None };
    let client = connect::connect(place, watched, args.connection.kube_api_content_type).await?;
    // During an update, the old and the new process share the port. Bind it only now, so that no request waits for this process to start.
    let ServingArgs { bind_address, secure_port, authorization_always_allow_paths, .. } = args.serving;
    let admin = admin::bind_shared(bind_address, secure_port, certificate.server_config()?)?;
    // The kernel prefers a socket that is bound to the exact address over a wildcard socket, so 127.0.0.1 is bound too. Otherwise, a
    // previous process that listens on 127.0.0.1 would answer all of the kubelet's probes, and a broken replacement would seem ready.
    let mut listeners = Vec::new();
    if bind_address.is_unspecified() {
        let port = admin.address().port();
        listeners.push(admin::bind_shared(Ipv4Addr::LOCALHOST.into(), port, certificate.server_config()?)?);
    }
    tracing::info!(address = %admin.address(), "{}", service_controller::report::format::LISTENING);
    listeners.push(admin);
    let metrics = Arc::new(RwLock::new(registry));
    let access = Arc::new(Access::new(client.clone(), authorization_always_allow_paths));
    for listener in listeners {
        let admin_state = AdminState {
            readiness: settings.readiness.clone(),
            metrics: Arc::clone(&metrics),
            verbosity: verbosity.clone(),
            access: Arc::clone(&access),
            page: None,
        };
        tokio::spawn(listener.serve(admin_state, tokio_util::sync::CancellationToken::new()));
    }
    tokio::spawn(certificate.keep_fresh());
    Ok(client)
}
