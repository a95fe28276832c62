//! Implements the subcommands. Each one receives flags that are already parsed and validated.

#[cfg_attr(not(target_os = "linux"), path = "announce_unsupported.rs")]
pub(crate) mod announce;
pub(crate) mod check;
mod components;
mod controllers;
mod explain;
pub(crate) mod install_crds;
mod lab;
mod lab_demo;
#[cfg_attr(not(target_os = "linux"), path = "lab_network_unsupported.rs")]
pub mod lab_network;
mod logs;
#[cfg(target_os = "linux")]
mod node_proxy;
mod private_directory;
pub(crate) mod probe;
mod proxy;
mod ranges;
mod run;
mod shadow;
mod shell;
mod simulate;
pub(crate) mod verify;
mod webhook;

use std::io;

use service_lab_apiserver::server::BuildError;
use service_lab_simulator::{demo::DemoError, nodes::SettingsError};
use service_lab_store::StoreError;
use service_page::Reconciles;

use crate::otlp::TracingError;
use crate::{
    admin::{BindError, CertificateError},
    args::{AddedFlags, Command, ExplainFormat, LabError, LeaseError},
    cluster::ClusterError,
    objects::dump::DumpError,
    trace::{self, TraceError},
};

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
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
    #[error("{}", crate::cluster::with_next_step(.0))]
    Cluster(#[from] ClusterError),
    /// The controllers stopped with an error.
    #[error(transparent)]
    Controllers(#[from] service_controllers::error::Error),
    /// The proxy failed.
    #[error(transparent)]
    Proxy(#[from] proxy::ProxyError),
    /// Objects cannot be listed.
    #[error(transparent)]
    List(#[from] ranges::ListError),
    /// Input files cannot be read.
    #[error(transparent)]
    Dump(#[from] DumpError),
    /// `explain` failed.
    #[error(transparent)]
    Explain(#[from] explain::ExplainError),
    /// `simulate` failed.
    #[error(transparent)]
    Simulate(#[from] simulate::SimulateError),
    /// `--replica-index` is not valid for `--replicas`.
    #[error("--replica-index and --replicas: {0}")]
    Share(#[from] service_allocators::pools::ShareError),
    /// The webhook's certificate cannot be set up.
    #[error(transparent)]
    Certificate(#[from] webhook::WebhookCertificateError),
    /// Standard output cannot be written.
    #[error("cannot write to standard output: {0}")]
    Output(io::Error),
    /// The lab's network cannot be created.
    #[error(transparent)]
    Network(#[from] lab_network::LabNetworkError),
    /// A log cannot be read.
    #[error(transparent)]
    Logs(#[from] logs::ReadError),
    /// `logs` cannot find the logs or the objects to show.
    #[error(transparent)]
    Select(#[from] logs::SelectError),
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

/// Runs a command to completion.
pub async fn run(command: Command) -> Result<(), CommandError> {
    Box::pin(run_with(command, AddedFlags::default())).await
}

pub(crate) async fn run_with(command: Command, flags: AddedFlags) -> Result<(), CommandError> {
    match command {
        Command::Lab(args) => {
            let reconciles = Reconciles::default();
            trace::start_with(&args.logging, &flags.levels, args.demo, Some(&reconciles))?;
            lab::run(args, &flags.optional, reconciles).await
        }
        Command::Proxy(args) => proxy::run(args, &flags.proxy).await,
        Command::Run(args) => {
            let reconciles = args.page.then(Reconciles::default);
            let verbosity = trace::start_with(&args.logging, &flags.levels, false, reconciles.as_ref())?;
            run::run(args, flags.connection, flags.upstream, &flags.optional, verbosity, reconciles).await
        }
        Command::Webhook(args) => {
            let verbosity = trace::start(&args.logging, false, None)?;
            webhook::run(args, flags.webhook, flags.connection, verbosity).await
        }
        Command::Diff(args) => {
            trace::start_with(&args.logging, &flags.levels, true, None)?;
            shadow::diff(args, &flags.optional, flags.output.unwrap_or(ExplainFormat::Text)).await
        }
        Command::Explain(args) => {
            trace::start(&args.logging, true, None)?;
            explain::run(args, flags.explain).await
        }
        Command::Simulate(args) => {
            trace::start(&args.logging, true, None)?;
            simulate::run(args, flags.simulate).await
        }
        Command::Ranges(args) => {
            trace::start(&args.logging, true, None)?;
            ranges::run(args, flags.output).await
        }
        Command::Logs(args) => logs::run(args, flags.logs, flags.output == Some(ExplainFormat::Yaml)).await,
        Command::Completion(args) => shell::completion(args),
        Command::Man(args) => shell::man(&args),
    }
}
