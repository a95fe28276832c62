//! Implements the subcommands. Each one receives flags that are already parsed and validated.

#[cfg_attr(not(target_os = "linux"), path = "announce_unsupported.rs")]
mod announce;
mod controllers;
mod install_crds;
mod lab;
mod lab_demo;
#[cfg_attr(not(target_os = "linux"), path = "lab_network_unsupported.rs")]
mod lab_network;
#[cfg(target_os = "linux")]
mod node_proxy;
mod private_directory;
mod proxy;
mod run;
mod shadow;
mod shell;
mod webhook;

use std::io;

use service_client::connect::ClusterError;
use service_commands::check::args::CheckArgs;
use service_commands::explain::args::ExplainArgs;
use service_commands::probe::args::ProbeArgs;
use service_commands::ranges::args::RangesArgs;
use service_commands::simulate::args::SimulateArgs;
use service_commands::verify::args::VerifyArgs;
use service_commands::{check, explain, logs, probe, ranges, simulate, verify};
use service_lab_apiserver::server::BuildError;
use service_lab_simulator::{demo::DemoError, nodes::SettingsError};
use service_lab_store::StoreError;
use service_telemetry::otlp::TracingError;
use service_telemetry::{
    admin::{BindError, CertificateError},
    trace::{self, TraceError},
};

use crate::args::{Command, DiffArgs, LabError, LeaseError};

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CommandError {
    /// The flags of `lab` are inconsistent.
    #[error(transparent)]
    Lab(#[from] LabError),
    /// Logging cannot be set up.
    #[error(transparent)]
    Trace(#[from] TraceError),
    /// The signal handlers cannot be installed.
    #[error("cannot listen for signals: {0}")]
    Signals(io::Error),
    /// The server cannot start.
    #[error("{}", start_hint(.0))]
    Build(#[from] BuildError),
    /// The nodes cannot be simulated.
    #[error(transparent)]
    Nodes(#[from] SettingsError),
    /// The store cannot be closed, so the last writes may not be on disk.
    #[error("cannot close the store: {0}")]
    Store(#[from] StoreError),
    /// The temporary directory for the kubeconfig cannot be created.
    #[error(
        "cannot create a temporary directory for the kubeconfig: {0}; choose a file with --kubeconfig-out"
    )]
    TemporaryDirectory(io::Error),
    /// The leader election durations are inconsistent.
    #[error(transparent)]
    Lease(#[from] LeaseError),
    /// The port for metrics and readiness cannot be bound.
    #[error(transparent)]
    Admin(#[from] BindError),
    /// The serving certificate of the metrics port cannot be loaded or generated.
    #[error(transparent)]
    Tls(#[from] CertificateError),
    /// The API server cannot be used.
    #[error("{}", service_commands::cluster::with_next_step(.0))]
    Cluster(#[from] ClusterError),
    /// The controllers stopped with an error.
    #[error(transparent)]
    Controllers(#[from] service_client::error::Error),
    /// The proxy failed.
    #[error(transparent)]
    Proxy(#[from] proxy::ProxyError),
    /// `ranges` failed.
    #[error(transparent)]
    Ranges(#[from] ranges::RangesError),
    /// `logs` failed.
    #[error(transparent)]
    Logs(#[from] logs::LogsError),
    /// `check` could not check everything.
    #[error(transparent)]
    Check(#[from] check::CheckError),
    /// `probe` could not run.
    #[error(transparent)]
    Probe(#[from] probe::ProbeError),
    /// `verify` could not run.
    #[error(transparent)]
    Verify(#[from] verify::VerifyError),
    /// The announcer failed.
    #[error(transparent)]
    Announce(#[from] announce::AnnounceError),
    /// A CRD cannot be installed.
    #[error(transparent)]
    InstallCrds(#[from] install_crds::InstallError),
    /// `explain` failed.
    #[error(transparent)]
    Explain(#[from] explain::ExplainError),
    /// `simulate` failed.
    #[error(transparent)]
    Simulate(#[from] simulate::SimulateError),
    /// The webhook's two ports are the same.
    #[error("--webhook-port and --secure-port are both {0}; change one of them")]
    SamePort(u16),
    /// The webhook's certificate cannot be set up.
    #[error(transparent)]
    Certificate(#[from] webhook::WebhookCertificateError),
    /// Standard output cannot be written.
    #[error("cannot write to standard output: {0}")]
    Output(io::Error),
    /// The lab's network cannot be created.
    #[error(transparent)]
    Network(#[from] lab_network::LabNetworkError),
    /// The tracing configuration is invalid.
    #[error(transparent)]
    Tracing(#[from] TracingError),
    /// The manual pages cannot be written.
    #[error(transparent)]
    Man(#[from] shell::ManError),
    /// `diff` could not compare everything, and has logged why.
    #[error("the comparison is incomplete")]
    NotCompared,
    /// `diff` found this number of differences.
    #[error("{} between plan and cluster", if *.0 == 1 { "1 difference".to_owned() } else { format!("{} differences", .0) })]
    Differences(usize),
    /// The demo's objects cannot be created or shown.
    #[error("demo: {0}")]
    Demo(#[from] DemoError),
}

impl CommandError {
    /// Whether the error stopped the controllers or the proxy while they were running.
    pub(crate) fn stops_a_component(&self) -> bool {
        matches!(
            self,
            Self::Controllers(_)
                | Self::Proxy(proxy::ProxyError::Agent(_) | proxy::ProxyError::ConfigChanged(_))
        )
    }
}

/// Formats a startup error, with the flag that can fix it.
fn start_hint(error: &BuildError) -> String {
    match error {
        BuildError::Listen { .. } => format!("{error}; choose another port with --secure-port"),
        BuildError::Kubeconfig { .. } => format!("{error}; choose another file with --kubeconfig-out"),
        error => error.to_string(),
    }
}

/// Runs a command to completion. Returns `false` if `check`, `probe` or `verify` found a problem.
pub(crate) async fn run(command: Command) -> Result<bool, CommandError> {
    if let Command::Check(CheckArgs { logging, .. })
    | Command::Probe(ProbeArgs { logging, .. })
    | Command::Verify(VerifyArgs { logging, .. })
    | Command::Diff(DiffArgs { logging, .. })
    | Command::Explain(ExplainArgs { logging, .. })
    | Command::Simulate(SimulateArgs { logging, .. })
    | Command::Ranges(RangesArgs { logging, .. }) = &command
    {
        // These commands print a result, so by default they log only problems.
        trace::start(logging, true, None)?;
    }
    match command {
        Command::Check(args) => return Ok(check::run(&args).await?),
        Command::Probe(args) => return Ok(Box::pin(probe::run(&args)).await?),
        Command::Verify(args) => return Ok(verify::run(&args).await?),
        Command::Lab(args) => lab::run(args).await?,
        Command::Run(args) => run::run(args).await?,
        Command::Diff(args) => shadow::diff(args).await?,
        Command::Explain(args) => explain::run(args).await?,
        Command::Simulate(args) => simulate::run(args).await?,
        Command::Proxy(args) => proxy::run(args).await?,
        Command::Ranges(args) => ranges::run(args).await?,
        Command::Webhook(args) => Box::pin(webhook::run(args)).await?,
        Command::Logs(args) => logs::run(args).await?,
        Command::Completion(args) => shell::completion(args)?,
        Command::Man(args) => shell::man(&args)?,
        Command::Announce(args) => Box::pin(announce::run(args)).await?,
        Command::InstallCrds(args) => install_crds::run(&args).await?,
    }
    Ok(true)
}
