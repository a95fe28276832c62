//! `run --shadow` and `diff`: reports the writes that the controllers would send.
//!
//! Each write is withheld, which means that it is recorded instead of sent. A withheld write shows a difference between the controllers'
//! plan and the cluster. Once a difference has existed for the grace period (`--shadow-grace`), it counts as a lasting difference.

use std::{
    io::{self, Write as _},
    sync::Arc,
    time::Duration,
};

use crate::controllers::{ControllerSet, Settings};
use kube::Client;
use prometheus_client::{encoding::text::encode, registry::Registry};
use serde_json::json;
use service_allocators::PortSharing;
use service_client::connect::{self, ClientHooks};
use service_client::terminal::printable;
use service_commands::flags::OutputFormat;
use service_commands::output::{format_output, to_stdout};
use service_commands::progress::Progress;
use service_commands::shadow::{Differences, Withheld, explain};
use service_controller::report::metrics::Metrics;
use service_controller::shutdown;
use service_findings::words::counted;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{CommandError, controllers};
use crate::args::{DiffArgs, LogFormat};

/// How often lasting differences are logged.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How often `diff` checks whether its caches are filled and its watches work.
const POLL: Duration = Duration::from_millis(100);
/// How long a watch or a reconcile may keep failing before `diff` gives up.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(30);

/// Logs each lasting difference once, on one line. Never returns.
pub(super) async fn log_differences(differences: Arc<Differences>, client: Client, grace: Duration) {
    loop {
        sleep(REPORT_INTERVAL).await;
        differences.verify(&client, grace).await;
        let lasting = differences.lasting(grace);
        explain(&client, &lasting, |_, lines| tracing::warn!("{}", lines.replace("\n  ", "; "))).await;
    }
}

/// Prints what the controllers would write to a cluster. Succeeds only if everything was planned and nothing differs.
pub(super) async fn diff(args: DiffArgs) -> Result<(), CommandError> {
    controllers::warn_about_foreign_controllers(&args.controllers.selection);
    controllers::warn_about_lab_only(&args.controllers.selection);
    let shutdown = shutdown::on_signal().map_err(CommandError::Signals)?;
    let result = shutdown.run_until_cancelled(Box::pin(compare_and_print(&args))).await;
    result.unwrap_or_else(|| Err(incomplete("interrupted by a signal")))
}

async fn compare_and_print(args: &DiffArgs) -> Result<(), CommandError> {
    let mut registry = Registry::default();
    let set = controller_set(args, &mut registry);
    let Settings { metrics, renewed, .. } = &set.settings;
    let watched = ClientHooks { requests: metrics.requests().clone(), renewed: Arc::clone(renewed) };
    let client = connect::connect_as_kubectl(&args.cluster, watched).await?;
    let differences = Differences::new(&mut registry, args.shadow_grace.0);
    compare(set, &differences, &client).await?;

    let mut lasting = differences.lasting(args.shadow_grace.0);
    if let Some(namespace) = &args.namespace {
        lasting.retain(|write| write.is_in(namespace));
    }
    let services = differences.services(args.namespace.as_deref());
    print(&client, &lasting, services, args.output).await?;
    let undecodable = undecodable_resources(&registry);
    if !undecodable.is_empty() {
        return Err(incomplete(&format!("some {} cannot be decoded", undecodable.join(" and "))));
    }
    if args.logging.log_format == LogFormat::Text {
        let compared = services.map_or_else(
            || "the objects of the selected controllers".to_owned(),
            |count| counted(count, "Service"),
        );
        // A closed pipe does not change the result.
        let _ = writeln!(io::stderr(), "compared {compared}: {}", counted(lasting.len(), "difference"));
    }
    lasting.is_empty().ok_or_else(|| CommandError::Differences(lasting.len()))
}

fn controller_set(args: &DiffArgs, registry: &mut Registry) -> ControllerSet {
    let selection = &args.controllers.selection;
    let mut settings = controllers::settings(&args.sync, selection);
    settings.metrics = Metrics::register(registry);
    let ledger =
        controllers::ledger_settings(selection, args.service_node_port_range, PortSharing::default());
    let mut set = controllers::build_set(settings, ledger, selection, &args.features, registry);
    set.endpoint_options.infers_silent_nodes = true;
    set
}

/// Runs the controllers until they have planned everything, and each difference has disappeared or outlasted the grace period.
async fn compare(
    set: ControllerSet,
    differences: &Arc<Differences>,
    client: &Client,
) -> Result<(), CommandError> {
    let enabled = set.enabled();
    if enabled.is_empty() {
        return Err(incomplete("--controllers selects no controller of this program"));
    }
    let Settings { ready, readiness, metrics, .. } = set.settings.clone();
    let watches = metrics.watches().health();
    let comparison = async {
        let progress = Progress::new("resource types left to list");
        while !ready.is_cancelled() || !readiness.pending().is_empty() {
            progress.set(readiness.pending().len() as u64);
            sleep(POLL).await;
        }
        drop(progress);
        let progress = Progress::new("plans left");
        differences.all_planned(&enabled, move |left| progress.set(left as u64)).await;
        let progress = Progress::new("possible differences; waiting for the grace period");
        differences.all_decided(client, move |left| progress.set(left as u64)).await;
        // Wait for failing watches to recover. Until then a cache is stale, and may show a difference that no longer exists.
        while !watches.failures().is_empty() {
            sleep(POLL).await;
        }
    };
    tokio::select! {
        () = comparison => Ok(()),
        failure = watches.permanent_failure(FAILURE_TIMEOUT) => Err(incomplete(&failure.to_string())),
        failure = differences.lasting_failure(FAILURE_TIMEOUT) => Err(incomplete(&failure)),
        stopped = Box::pin(set.run(differences.withhold(client), CancellationToken::new())) => {
            stopped?;
            Err(incomplete("the controllers stopped"))
        }
    }
}

fn incomplete(reason: &str) -> CommandError {
    tracing::error!("{reason}");
    CommandError::NotCompared
}

/// Returns the resources, such as `pods`, that have an undecodable object. The watches count such objects in a metric. This function parses
/// the metrics' text format, because there is no other way to list a metric's labels.
fn undecodable_resources(registry: &Registry) -> Vec<String> {
    let mut text = String::new();
    // Writing to a string cannot fail.
    let _ = encode(&mut text, registry);
    let series =
        text.lines().filter_map(|line| line.strip_prefix("service_controller_unreadable_objects_total{"));
    series
        .filter(|line| !line.ends_with(" 0"))
        .filter_map(|line| line.split('"').nth(1))
        .map(str::to_owned)
        .collect()
}

async fn print(
    client: &Client,
    writes: &[Withheld],
    services: Option<usize>,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let progress = Progress::new("differences described");
    let mut text = String::new();
    let mut described = Vec::new();
    explain(client, writes, |write, description| {
        if format == OutputFormat::Text {
            text.extend(description.lines().map(|line| printable(line).into_owned() + "\n"));
        } else {
            described.push(json!({
                "method": write.method.as_str(), "path": write.path, "body": write.body, "description": description,
            }));
        }
        progress.add(1);
    })
    .await;
    drop(progress);
    let mut report = json!({"comparedServices": services});
    report["differences"] = described.into();
    to_stdout(&format_output(format, &report, || text)).map_err(CommandError::Output)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undecodable_resources_lists_a_kind_whose_watch_skipped_an_object() {
        let mut registry = Registry::default();
        let metrics = Metrics::register(&mut registry);
        assert!(undecodable_resources(&registry).is_empty());
        metrics.watches().count_undecodable("pods");
        assert_eq!(undecodable_resources(&registry), ["pods"]);
    }
}
