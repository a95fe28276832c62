//! `verify`: tests a cluster's allocation and EndpointSlices in a scratch namespace.
//!
//! This module runs the steps that are listed in [`steps`]. It cleans up afterwards, even if the run fails or is interrupted.

mod api;
pub mod args;
mod backends;
mod bands;
mod claims;
mod context;
mod controllers;
mod installed;
mod outcome;
mod permissions;
mod policy;
mod report;
mod scratch;
mod services;
mod steps;
mod survey;
mod workload;

use std::io::{self, Write as _};
use std::time::Duration;

use service_client::bounded::bounded;
use service_client::connect::{self, ClientHooks, ClusterError};
use service_client::terminal::printable;
use service_controller::controller::ControllerId;
use service_controller::selection::NAMESPACE;
use service_controller::shutdown;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::api::{Api, NAMESPACES, SERVICE_CIDRS, name_of};
use self::claims::ClaimWarning;
use self::context::Context;
use self::controllers::Controllers;
use self::installed::Installed;
use self::outcome::{Outcome, Stop, comma_separated};
use self::report::{Report, StepReport, Verdict};
use self::steps::{STEPS, Step};
use crate::cluster;
use crate::flags::{ColorMode, OutputFormat};
use crate::output::{format_output, to_stdout};
use crate::paint::Paint;
use crate::probe::progress;
use crate::verify::args::{VerifyArgs, VerifyFormat};

/// kube-apiserver gives up on a write after 34 s. This timeout is longer, so a request that has timed out cannot still create an object.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);
/// The lab removes a namespace within this time, unless its namespace controller is disabled.
const NAMESPACE_REMOVAL_IN_A_LAB: Duration = Duration::from_secs(3);

/// Why the run could not start or finish.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    #[error("there is no step {:?}; the steps are {}", .0, comma_separated(STEPS.iter().map(|step| step.name)))]
    UnknownStep(String),
    #[error("the step {step} {reason}")]
    MissingFlag { step: &'static str, reason: &'static str },
    #[error("{}", cluster::with_next_step(.0))]
    Cluster(#[from] ClusterError),
    #[error("cannot listen for signals: {0}")]
    Signals(io::Error),
    #[error("{}", printable(&.0.to_string()))]
    Stopped(#[from] Stop),
    #[error("no step ran, so nothing was verified; choose other steps with --steps and --skip")]
    NoStepRan,
    #[error("cannot remove namespace {namespace}: {}; run verify --cleanup", printable(&source.to_string()))]
    Cleanup { namespace: String, source: Stop },
    #[error("cannot write to standard output: {0}")]
    Output(#[from] io::Error),
}

/// Prints the results and returns whether no step failed.
pub async fn run(args: &VerifyArgs) -> Result<bool, VerifyError> {
    if args.cleanup {
        scratch::remove_killed_runs(&connect(args).await?, &args.labels).await?;
        return Ok(true);
    }
    let (start, mut report) = (Instant::now(), Report::default());
    let result = Box::pin(verify(args, &mut report)).await;
    report.seconds = start.elapsed().as_secs_f64();
    report.error = result.as_ref().err().map(ToString::to_string);
    if report.has_started {
        show(args, &report.summary());
    }
    match args.output {
        VerifyFormat::Text => {}
        VerifyFormat::Json => to_stdout(&format_output(OutputFormat::Json, &report, String::new))?,
        VerifyFormat::Yaml => to_stdout(&format_output(OutputFormat::Yaml, &report, String::new))?,
        VerifyFormat::Junit => to_stdout(&report.junit())?,
    }
    result.map(|()| report.failed == 0)
}

/// Connects to the cluster. The returned `Api` ignores signals, because they must not interrupt the clean-up.
async fn connect(args: &VerifyArgs) -> Result<Api, ClusterError> {
    let client = connect::connect_as_kubectl(&args.cluster, ClientHooks::default()).await?;
    let claim_warning = ClaimWarning::default();
    Ok(Api {
        client: bounded(&claim_warning.observe(&client), REQUEST_TIMEOUT),
        claim_warning,
        timeout: args.timeout,
        interrupted: CancellationToken::new(),
    })
}

fn select(args: &VerifyArgs) -> Result<Vec<&'static Step>, VerifyError> {
    let find = |name: &String| {
        STEPS.iter().find(|step| step.name == name).ok_or_else(|| VerifyError::UnknownStep(name.clone()))
    };
    for name in &args.skip {
        find(name)?;
    }
    for name in &args.steps {
        let step = find(name)?;
        if let Some(reason) = (step.missing_flag)(args) {
            return Err(VerifyError::MissingFlag { step: step.name, reason });
        }
    }
    Ok(STEPS
        .iter()
        .filter(|step| args.steps.is_empty() || args.steps.iter().any(|name| name == step.name))
        .collect())
}

/// Returns the reason to skip a step: either `--skip` names it, or it needs a flag that was not given.
fn skip_reason(args: &VerifyArgs, step: &Step) -> Option<&'static str> {
    if args.skip.iter().any(|name| name == step.name) {
        Some("excluded by --skip")
    } else {
        (step.missing_flag)(args)
    }
}

/// Runs the selected steps, and adds a result for each of them to `report`, even if the run ends early.
async fn verify(args: &VerifyArgs, report: &mut Report) -> Result<(), VerifyError> {
    let steps = select(args)?;
    let result = run_in_namespace(args, &steps, report).await;
    report.has_started = !report.steps.is_empty();
    for step in steps.iter().skip(report.steps.len()) {
        let reason = skip_reason(args, step).unwrap_or("the run ended early").to_owned();
        let skipped = StepReport { name: step.name, verdict: Verdict::Skip { reason }, seconds: 0.0 };
        if report.has_started {
            record(args, report, skipped);
        } else {
            report.add(skipped);
        }
    }
    result
}

async fn run_in_namespace(
    args: &VerifyArgs,
    steps: &[&Step],
    report: &mut Report,
) -> Result<(), VerifyError> {
    let api = connect(args).await?;
    let enabled = steps.iter().filter(|step| skip_reason(args, step).is_none());
    permissions::check(&api, enabled.flat_map(|step| step.permissions)).await?;
    let installed = Installed::find(&api).await?;
    let name = scratch::new_name();
    show(args, &format!("Verifying Kubernetes {} in namespace {name}\n\n", printable(&installed.version)));
    report.server_version = Some(installed.version.clone());
    report.namespace = Some(name.clone());

    let interrupted = shutdown::on_signal_or_hangup().map_err(VerifyError::Signals)?;
    let interruptible = Api { interrupted, ..api.clone() };
    let controllers = Controllers::new(&interruptible, installed.is_lab);
    let in_namespace = async {
        let namespace = api.create(NAMESPACES, &scratch::manifest(&name, &args.labels)).await?;
        let context = Context::new(args, &interruptible, &installed, &controllers, &namespace).await;
        let result = run_steps(&context, steps, report).await;
        context.backends.remove().await;
        result
    };
    let result = tokio::select! {
        result = in_namespace => result,
        never = scratch::keep_alive(&api, &name) => match never {},
    };
    let cleaned = clean_up(args, &api, &installed, &name).await;
    if let (Err(_), Err(error)) = (&result, &cleaned) {
        progress(&format!("warning: {error}"));
    }
    result?;
    cleaned?;
    if report.passed + report.failed == 0 { Err(VerifyError::NoStepRan) } else { Ok(()) }
}

async fn run_steps(context: &Context<'_>, steps: &[&Step], report: &mut Report) -> Outcome<()> {
    let Context { args, api, namespace, .. } = context;
    if let Some(now) = scratch::created_at(namespace)
        && let Err(error) = scratch::remove_expired_runs(api, now).await
    {
        progress(&format!("warning: cannot remove what an earlier run left behind: {error}"));
    }
    for step in steps {
        let start = Instant::now();
        let outcome = match skip_reason(args, step) {
            Some(reason) => Err(Stop::skip(reason)),
            None => (step.run)(context).await,
        };
        // The webhook warns if it cannot reserve an address or port in its Lease. That warning replaces the step's outcome, even a failure,
        // because it explains why the step failed.
        let outcome = match outcome {
            Err(abort @ Stop::Abort(_)) => Err(abort),
            outcome => api.claim_warning.check().and(outcome),
        };
        if matches!(outcome, Err(Stop::Fail { .. } | Stop::Blocked(_))) {
            scratch::check_active(api, name_of(namespace)).await?;
        }
        let verdict = match outcome {
            Ok(detail) => Verdict::Pass { detail },
            Err(Stop::Skip(reason)) => Verdict::Skip { reason },
            Err(Stop::Fail { expected, seen }) => {
                Verdict::Fail { expected, seen, next: step.suggested_command(context.installed.is_lab) }
            }
            Err(Stop::Blocked(reason)) => {
                context.record_blocked_reason(&reason);
                Verdict::Skip { reason }
            }
            Err(abort @ Stop::Abort(_)) => return Err(abort),
        };
        record(args, report, StepReport { name: step.name, verdict, seconds: start.elapsed().as_secs_f64() });
        context.backends.end_step().await?;
        scratch::release_values(api, name_of(namespace)).await?;
    }
    // If a step could not run, the result is inconclusive. A failed step takes precedence, because it proves that the cluster is broken.
    match context.first_blocked_reason.get() {
        Some(reason) if report.failed == 0 => Err(Stop::Blocked(reason.clone())),
        _ => Ok(()),
    }
}

fn record(args: &VerifyArgs, report: &mut Report, step: StepReport) {
    let paint = Paint::of(if args.output == VerifyFormat::Text { args.color } else { ColorMode::Never });
    show(args, &step.text(paint));
    report.add(step);
}

/// Deletes the run's objects. Once the deletions are accepted, the cluster completes them by itself, so a slow deletion causes only a
/// warning.
async fn clean_up(
    args: &VerifyArgs,
    api: &Api,
    installed: &Installed,
    name: &str,
) -> Result<(), VerifyError> {
    let removed = api.retry_on_any_error(async || scratch::remove(api, name).await).await;
    removed.map_err(|source| VerifyError::Cleanup { namespace: name.to_owned(), source })?;
    let wait = async |collection: &str, timeout: Duration, controller: &str| {
        if let Err(error) = api.with_timeout(timeout).wait_until_gone(&format!("{collection}/{name}")).await {
            progress(&format!(
                "warning: the cluster has not finished the clean-up, which needs {controller}: {error}"
            ));
        }
    };
    let timeout = if installed.is_lab { api.timeout.min(NAMESPACE_REMOVAL_IN_A_LAB) } else { api.timeout };
    wait(NAMESPACES, timeout, NAMESPACE).await;
    if args.service_cidrs {
        wait(SERVICE_CIDRS, api.timeout, ControllerId::Cidrs.name()).await;
    }
    Ok(())
}

/// Prints progress. It goes to standard error if standard output has a machine-readable format. Write errors are ignored, because a closed
/// pipe must not prevent the clean-up.
fn show(args: &VerifyArgs, text: &str) {
    let _ = match args.output {
        VerifyFormat::Text => to_stdout(text),
        _ => io::stderr().write_all(text.as_bytes()),
    };
}
