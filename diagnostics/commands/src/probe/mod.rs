//! `probe`: tests connections to a Service and prints the findings. `service_findings::probe` plans the tests and evaluates the results.

pub mod args;
pub(super) mod objects;
pub(super) mod pods;
mod text;

use std::io::{self, ErrorKind, Write as _};
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use jiff::Timestamp;
use kube::ResourceExt as _;
use serde_json::{Value, json};
use service_api::lab_nodes::{NO_NETWORK, SIMULATED};
use service_client::connect::{self, ClientHooks, ClusterError};
use service_client::terminal::printable;
use service_controller::shutdown;
use service_findings::explain::{self, Settings, Subject};
use service_findings::probe::{
    self, CONNECT_TIMEOUT, Connection, Options, Outcome, Plan, PlanError, Results, Task, Template,
};
use service_findings::words::counted;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::pods::{PodError, Pods};
use crate::cluster;
use crate::explain::args::SubjectError;
use crate::explain::{ExplainError, load};
use crate::flags::OutputFormat;
use crate::input::FetchError;
use crate::output::{format_output, to_stdout};
use crate::paint::Paint;
use crate::probe::args::ProbeArgs;

/// The cluster removes the pods this long after `--timeout`. The margin lets the command report its timeout while the pods still exist.
const DEADLINE_MARGIN: Duration = Duration::from_secs(10);
/// The time between two connections to a target. A burst could fill a small server's accept queue.
const PAUSE: Duration = Duration::from_millis(50);

/// Why the Service was not probed.
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    #[error(transparent)]
    Subject(#[from] SubjectError),
    #[error("{}", cluster::with_next_step(.0))]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Fetch(#[from] FetchError),
    #[error("cannot read the Service and its EndpointSlices: {}", printable(.0))]
    Forbidden(String),
    #[error(transparent)]
    NotFound(#[from] ExplainError),
    #[error(transparent)]
    Plan(#[from] PlanError),
    #[error("{}", printable(&.0.to_string()))]
    Pod(#[from] PodError),
    #[error("cannot listen for signals: {0}")]
    Signals(io::Error),
    #[error(
        "probe cannot run in the lab, whose pods are simulated; to test connections there, start the lab with --network (Linux, as root) and use curl"
    )]
    Lab,
    #[error(
        "probe cannot run in the lab, whose pods are simulated; use curl on this host, or: kubectl exec POD -- curl -s http://SERVICE/"
    )]
    NetworkedLab,
    #[error("interrupted before the probe finished")]
    Interrupted,
    #[error("cannot write to standard output: {0}")]
    Output(#[from] io::Error),
}

/// Prints the findings and returns whether the probe passed.
pub async fn run(args: &ProbeArgs) -> Result<bool, ProbeError> {
    let (namespace, name) = &args.service;
    if let Some((in_argument, flag)) =
        namespace.as_ref().zip(args.namespace.as_ref()).filter(|(in_argument, flag)| in_argument != flag)
    {
        return Err(SubjectError::Namespaces(in_argument.clone(), flag.clone()).into());
    }
    let client = connect::connect_as_kubectl(&args.cluster, ClientHooks::default()).await?;
    let namespace = namespace.as_deref().or(args.namespace.as_deref()).unwrap_or(client.default_namespace());
    let settings = Settings { now: Timestamp::now().as_second(), ..Settings::default() };
    let subject = Subject::Service { namespace: namespace.to_owned(), name: name.clone() };
    let snapshot = load::from_server(&client, subject).await?.finish(settings.now);
    let Some(objects) =
        objects::load(&client, namespace, name, snapshot.selector_of(namespace, name)).await?
    else {
        let near = explain::near_names(&snapshot, snapshot.subject());
        return Err(ExplainError::NotFound { what: format!("Service {namespace}/{name}"), near }.into());
    };

    let options = Options {
        nodes: args.node.clone(),
        ports: args.port.clone(),
        host_network: args.host_network,
        in_cluster_only: args.in_cluster_only,
    };
    let plan = Plan::new(&objects, &options)?;
    let template = Template {
        name: format!("service-probe-{:08x}", uuid::Uuid::new_v4().as_fields().0),
        namespace: namespace.to_owned(),
        image: args.image.clone(),
        deadline: args.timeout + DEADLINE_MARGIN,
        user_is_assigned: objects::assigns_user_ids(&client, namespace).await,
        omits_resources: false,
    };
    if args.dry_run {
        to_stdout(&dry_run(args, &plan, &template))?;
        return Ok(true);
    }

    if let Some(node) = objects.nodes.iter().flatten().find(|node| node.annotations().contains_key(SIMULATED))
    {
        return Err(if node.labels().contains_key(NO_NETWORK) {
            ProbeError::Lab
        } else {
            ProbeError::NetworkedLab
        });
    }

    let interrupted = shutdown::on_signal().map_err(ProbeError::Signals)?;
    let mut pods = Pods::new(&client, &template, args.timeout);
    let results = run_pods(args, &plan, &mut pods, &interrupted).await;
    pods.remove().await;
    let mut results = results?;
    results.endpoints_changed =
        objects::slices(&client, namespace, name).await.is_ok_and(|slices| !plan.is_current(&slices));

    let report = probe::report(&snapshot, &settings, &plan, results);
    let subject = format!("{namespace}/{name}");
    to_stdout(&format_output(args.output, &report, || {
        text::report(&subject, &report, Paint::of(args.color))
    }))?;
    Ok(!args.fail_on.is_met(&report.check))
}

fn dry_run(args: &ProbeArgs, plan: &Plan, template: &Template) -> String {
    let pods =
        plan.pods.iter().enumerate().map(|(index, task)| template.pod(index, task, Some("uid-of-the-job")));
    let backend =
        plan.backend(&[]).filter(|_| args.inspect_backend).map(|task| template.backend_patch(&task));
    let items: Vec<Value> = [template.job()].into_iter().chain(pods).chain(backend).collect();
    for target in &plan.outside.targets {
        progress(&format!("This machine would connect to {target}."));
    }
    let format = if args.output == OutputFormat::Json { args.output } else { OutputFormat::Yaml };
    format_output(format, &json!({"apiVersion": "v1", "kind": "List", "items": items}), String::new)
}

/// Creates the pods and collects their results. A signal never cancels a create request, because the server could still process the request
/// after the clean-up, and the pod would be left behind.
async fn run_pods(
    args: &ProbeArgs,
    plan: &Plan,
    pods: &mut Pods<'_>,
    interrupted: &CancellationToken,
) -> Result<Results, ProbeError> {
    pods.create(plan).await?;
    let connecting = interrupted.run_until_cancelled(connect(args, plan, pods));
    let mut results = connecting.await.ok_or(ProbeError::Interrupted)??;
    let tasks = plan.recheck(&results.connections);
    if tasks.is_empty() {
        return Ok(results);
    }
    progress("Connections timed out. Testing the endpoints again...");
    let recheck = match pods.start(&tasks).await {
        Ok(()) => interrupted
            .run_until_cancelled(pods.results(plan, &tasks))
            .await
            .ok_or(ProbeError::Interrupted)?,
        Err(error) => Err(error),
    };
    match recheck {
        Ok(recheck) => results.add_recheck(recheck),
        // The probe still has a result, but its findings cannot rule out the backend as the cause.
        Err(error) => progress(&format!("warning: the endpoints were not tested again: {error}")),
    }
    Ok(results)
}

async fn connect(args: &ProbeArgs, plan: &Plan, pods: &Pods<'_>) -> Result<Results, ProbeError> {
    progress(&format!("Waiting for {} to connect...", counted(plan.pods.len(), "pod")));
    let (mut results, outside) = tokio::try_join!(pods.results(plan, &plan.pods), async {
        Ok(connect_from_this_machine(&plan.outside).await)
    })?;
    if let Some(task) = plan.backend(&results.connections).filter(|_| args.inspect_backend) {
        progress(&format!("Inspecting {}...", task.client));
        match pods.inspect(plan, &task, &mut results).await {
            Ok(()) => {}
            Err(error) if error.is_unauthorized() => return Err(error.into()),
            // Static pods, for example, do not accept ephemeral containers.
            Err(error) => results.inspection_error = Some(error.to_string()),
        }
    }
    results.connections.extend(outside);
    Ok(results)
}

async fn connect_from_this_machine(task: &Task) -> Vec<Connection> {
    let connections = task.targets.iter().map(|target| async {
        let mut connection = Connection::new(&task.client, target);
        while connection.is_pending() {
            let Ok(addresses) = lookup_host((target.host.as_str(), target.port.unwrap_or_default())).await
            else {
                connection.record(Outcome::Unresolved);
                continue;
            };
            let addresses: Vec<_> = addresses.collect();
            let started = Instant::now();
            let outcome = handshake(&addresses).await;
            connection.record_timed(outcome, started.elapsed());
            sleep(PAUSE).await;
        }
        connection
    });
    join_all(connections).await
}

/// Opens a connection and closes it without sending data.
async fn handshake(addresses: &[SocketAddr]) -> Outcome {
    match timeout(CONNECT_TIMEOUT, TcpStream::connect(addresses))
        .await
        .map(|result| result.map_err(|error| error.kind()))
    {
        Ok(Ok(_)) => Outcome::Reached,
        Ok(Err(ErrorKind::ConnectionRefused)) => Outcome::Refused,
        Ok(Err(ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable)) => Outcome::Unreachable,
        Ok(Err(ErrorKind::TimedOut)) | Err(_) => Outcome::TimedOut,
        Ok(Err(_)) => Outcome::Failed,
    }
}

/// Writes a line to standard error. Write errors are ignored, so that a closed pipe does not prevent the clean-up.
pub(super) fn progress(line: &str) {
    let _ = writeln!(io::stderr(), "{}", printable(line));
}
