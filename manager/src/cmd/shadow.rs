//! `run --shadow` and `diff`: what the controllers would write, and do not.

use std::{sync::Arc, time::Duration};

use http::Request;
use kube::Client;
use prometheus_client::registry::Registry;
use serde_json::Value;
use service_allocators::PortSharing;
use service_controllers::differences;
use tokio::time::{Instant, interval, sleep};
use tokio_util::sync::CancellationToken;

use super::{CommandError, controllers};
use crate::{
    args::{DiffArgs, ExplainFormat, OptionalFlags},
    cluster::{self, Watched},
    output::{printed, to_stdout},
    progress::Progress,
    shadow::{Differences, OVER, Withheld, describe},
    shutdown,
};

/// How often lasting differences are logged.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The time for the first plans, in addition to the grace period.
const FIRST_PLANS: Duration = Duration::from_secs(3);
/// How often `diff` checks its progress.
const LISTED: Duration = Duration::from_millis(100);
/// The largest number of reads that it takes to recognize a row of `docs/differences.md`.
const MOST_READS: usize = 16;

/// Logs each difference that has lasted, once, until `shutdown`.
pub(super) async fn tell(
    differences: Arc<Differences>,
    client: Client,
    grace: Duration,
    shutdown: CancellationToken,
) {
    let mut ticks = interval(REPORT_INTERVAL);
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            _ = ticks.tick() => {}
        }
        differences.verify(&client, grace).await;
        for write in differences.lasting(grace, Instant::now()) {
            tracing::warn!("{}", in_words(&client, &write).await);
        }
    }
}

/// A difference in words, with the row of `docs/differences.md` that explains it.
async fn in_words(client: &Client, write: &Withheld) -> String {
    let live = write.live(client).await;
    let row = row(client, write, live.as_ref()).await;
    describe(write, live.as_ref(), row)
}

async fn row(client: &Client, write: &Withheld, live: Option<&Value>) -> Option<&'static str> {
    let Withheld { method, path, body } = write;
    let difference = differences::Difference { method: method.as_str(), path, body, live };
    let mut around = differences::Around::new();
    for _ in 0..=MOST_READS {
        let path = match differences::name(&difference, &around) {
            differences::Named::Known(row) => return Some(row),
            differences::Named::New => return None,
            differences::Named::Read(path) => path,
        };
        let read = client.request(Request::get(&path).body(Vec::new()).ok()?).await;
        let found = match read {
            Ok(found) => Some(found),
            Err(kube::Error::Api(status)) if status.code == 404 => None,
            // What cannot be read explains nothing.
            Err(_) => return None,
        };
        around.insert(path, found);
    }
    None
}

/// Waits until the differences in the first plans have either ended or outlasted `grace`.
async fn observe(differences: &Differences, client: &Client, grace: Duration) {
    let progress = Progress::new("possible differences; waiting for the grace period");
    let (start, enough) = (Instant::now(), grace.saturating_add(FIRST_PLANS));
    while start.elapsed() < enough
        || (start.elapsed() < enough.saturating_add(OVER) && differences.any_undecided(grace, Instant::now()))
    {
        // Nothing is reported yet, so only changed plans need a comparison.
        differences.verify(client, Duration::MAX).await;
        progress.set(differences.count() as u64);
        sleep(LISTED).await;
    }
    differences.verify(client, grace).await;
}

/// Prints what the controllers would write to a cluster; any difference is an error.
pub(super) async fn diff(
    args: DiffArgs,
    optional: &OptionalFlags,
    format: ExplainFormat,
) -> Result<(), CommandError> {
    controllers::warn_of_others(&args.controllers.selection);
    controllers::warn_of_lab_only(&args.controllers.selection);
    let shutdown = shutdown::on_signal().map_err(CommandError::Signals)?;
    let mut settings = controllers::settings(&args.sync, &args.controllers.selection);
    let watched =
        Watched { requests: settings.metrics.requests().clone(), renewed: Arc::clone(&settings.renewed) };
    let client = cluster::connect_as_kubectl(&args.place, watched).await?;
    let differences = Differences::register(&mut Registry::default());
    let shadow = differences.withhold(&client);
    settings.leader_election = None;
    let of_ledger = controllers::ledger_settings(
        &args.controllers.selection,
        args.service_node_port_range,
        PortSharing::default(),
        &settings,
    );
    let ready = settings.ready.clone();
    let listed = settings.readiness.clone();
    let grace = args.shadow_grace.0;
    let watches = settings.metrics.watches().health().clone();
    let work = shutdown.child_token();
    let is_named = |controller| args.controllers.selection.mention(controller) == Some(true);
    let set = controllers::set(settings, of_ledger, is_named, optional, &mut Registry::default());
    let running = tokio::spawn(set.run(shadow, work.clone()));
    let compared = async {
        let progress = Progress::new("resource types left to list");
        ready.cancelled().await;
        loop {
            let pending = listed.pending().len();
            progress.set(pending as u64);
            if pending == 0 {
                break;
            }
            sleep(LISTED).await;
        }
        drop(progress);
        observe(&differences, &client, grace).await;
    };
    tokio::pin!(running);
    tokio::select! {
        () = compared => {}
        () = shutdown.cancelled() => return Err(CommandError::NotCompared),
        failure = watches.gives_up(std::time::Duration::from_secs(30)) => {
            let source = Box::new(kube::Error::Service(failure.into()));
            return Err(cluster::ClusterError::Client { url: "the API server".to_owned(), source }.into());
        }
        ended = &mut running => {
            ended.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))?;
        }
    }
    let mut lasting = differences.lasting(grace, Instant::now());
    if let Some(namespace) = &args.namespace {
        lasting.retain(|write| write.is_in(namespace));
    }
    work.cancel();
    let progress = Progress::new("differences described");
    let (mut text, mut described) = (String::new(), Vec::new());
    for write in &lasting {
        let description = in_words(&client, write).await;
        text.extend(
            description.lines().map(|line| service_client::source::printable(line).into_owned() + "\n"),
        );
        described.push(serde_json::json!({
            "method": write.method.as_str(), "path": write.path, "body": write.body, "description": description,
        }));
        progress.add(1);
    }
    drop(progress);
    let report = serde_json::json!({"differences": described});
    to_stdout(&printed(format, &report, || text)).map_err(CommandError::Output)?;
    if lasting.is_empty() { Ok(()) } else { Err(CommandError::Differences(lasting.len())) }
}
