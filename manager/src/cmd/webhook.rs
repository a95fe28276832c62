//! `webhook`: starts and stops the admission webhook, with its port, certificate and caches.

use std::sync::Arc;

use parking_lot::RwLock;
use prometheus_client::registry::Registry;
use service_allocation::ledger;
use service_allocation::webhook::rotation::{CertificateRotator, Source};
use service_allocation::webhook::{Replica, Settings, Webhook, WebhookMetrics, readiness, server};
use service_client::connect::{self, ClientHooks};
use service_commands::output::to_stdout;
use service_controller::readiness::{CERTIFICATE_CHECK, Readiness};
use service_controller::report::metrics::WatchMetrics;
use service_controller::shutdown;
use service_telemetry::process_metrics::ProcessMetrics;
use service_telemetry::{
    admin::{self, Access, AdminState},
    trace,
};

use super::CommandError;
use crate::args::{ServingArgs, WebhookArgs};

pub(super) use service_allocation::webhook::rotation::WebhookCertificateError;

fn certificate_source(args: &WebhookArgs) -> Source {
    match (&args.serving.tls_cert_file, &args.serving.tls_private_key_file) {
        (Some(certificate), Some(key)) => {
            let name = args.webhook_service.dns_name();
            Source::Files { certificate: certificate.clone(), key: key.clone(), name }
        }
        _ => Source::Own {
            names: args.webhook_service.names(),
            configuration: args.webhook_configuration.clone(),
        },
    }
}

/// Serves admission requests until a signal arrives and the shutdown delay has passed.
pub(super) async fn run(args: WebhookArgs) -> Result<(), CommandError> {
    let verbosity = trace::start(&args.logging, false, None)?;
    let connection = &args.connection;
    let ServingArgs { bind_address, secure_port, .. } = args.serving;
    if secure_port != 0 && secure_port == args.webhook_port {
        return Err(CommandError::SamePort(secure_port));
    }
    let admin_certificate = super::run::certificate(&args.serving)?;
    let certificate_rotator = CertificateRotator::start(certificate_source(&args))?;
    let place = connect::ClusterLocation {
        file: args.kubeconfig.clone(),
        context: connection.context.clone(),
        server: None,
    };
    // With hostNetwork, a running replica may have the ports, so the check ends before they are bound.
    if args.preflight {
        certificate_rotator.check()?;
        // The hook's pod has no service account token, so only a kubeconfig can be checked.
        if place.file.is_some() || place.context.is_some() {
            connect::check_configuration(place).await?;
        }
        return to_stdout("the webhook can start with these settings\n").map_err(CommandError::Output);
    }
    let signal = shutdown::on_signal().map_err(CommandError::Signals)?;
    let shutdown = server::after_delay(signal.clone(), args.shutdown_delay_duration.0);
    let admin = admin::bind(bind_address, secure_port, admin_certificate.server_config()?).await?;
    let (listener, address) =
        admin::listen_with_address(bind_address, args.webhook_port, "--webhook-port").await?;
    tracing::info!(address = %admin.address(), "{}", service_controller::report::format::LISTENING);
    tracing::info!(%address, "the webhook is listening");
    let client = tokio::select! {
        client = connect::connect(place, ClientHooks::default(), connection.kube_api_content_type) => client?,
        () = signal.cancelled() => return Ok(()),
    };
    let mut registry = Registry::default();
    registry.register_collector(Box::new(ProcessMetrics));
    let metrics = WebhookMetrics::register(&mut registry);
    let watches = WatchMetrics::register(&mut registry);
    let access = Access::new(client.clone(), args.serving.authorization_always_allow_paths.clone());
    let admin_state = AdminState {
        readiness: Readiness::default(),
        metrics: Arc::new(RwLock::new(registry)),
        verbosity,
        access: Arc::new(access),
        page: None,
    };
    let caches_pending = admin_state.readiness.wait_for("caches");
    let certificate_pending = admin_state.readiness.wait_for(CERTIFICATE_CHECK);
    let disconnect = Arc::default();
    let follow_watches =
        readiness::follow_watches(watches.health().clone(), admin_state.readiness.clone(), &disconnect);
    let admin = tokio::spawn(admin.serve(admin_state, shutdown.child_token()));
    tokio::spawn(admin_certificate.keep_fresh());
    let settings = Settings { node_ports: args.service_node_port_range, ..Settings::default() };
    let webhook = Webhook::new(&settings, metrics);
    let failures = Arc::default();
    // Start the watches that fill the ledger, the webhook's cache of allocated addresses and ports.
    let namespace = Some(args.webhook_service.namespace.clone());
    let (caches, cache_updates) =
        ledger::watch_cluster(&client, webhook.ledger(), namespace, watches, failures, shutdown.clone());
    tokio::spawn(async move {
        caches.cancelled().await;
        drop(caches_pending);
    });
    let certificate = certificate_rotator.current();
    let service = &args.webhook_service;
    let (replica, replica_task) = Replica::new(webhook, client.clone(), &service.namespace, &service.name);
    let replica_task = tokio::spawn(replica_task);
    let certificate_rotation = certificate_rotator.run(client, certificate_pending, shutdown.clone());
    let serving =
        server::serve(listener, replica, certificate, signal, Arc::clone(&disconnect), shutdown.clone());
    tokio::select! {
        () = follow_watches => {}
        _ = async { tokio::join!(cache_updates, certificate_rotation, serving) } => {}
        Err(error) = replica_task => std::panic::resume_unwind(error.into_panic()),
    }
    shutdown.cancel();
    if let Err(error) = admin.await {
        std::panic::resume_unwind(error.into_panic());
    }
    Ok(())
}
