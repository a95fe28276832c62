//! `proxy`: runs the node proxy, or one of its one-off actions.

mod fields;
mod input;
mod node_ports;
mod resolve;
#[cfg(test)]
mod tests;

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use fields::InvalidValue;
use prometheus_client::{
    metrics::{family::Family as MetricFamily, gauge::Gauge},
    registry::Registry,
};
use resolve::{Action, Resolved, resolve};
use service_api::address::Family;
use service_client::connect::{self, ClientHooks};
use service_client::metrics::RequestMetrics;
use service_controller::shutdown;
use service_proxy::{
    agent::{self, AgentError, PreflightError, Settings},
    config::Backend,
    config_file::{self, ConfigFileError},
    dump::{self, DumpError, OutputFormat},
    endpoint::ServiceKey,
    iptables::IptablesSyncer,
    migrate,
    nft::{inspect, run::RunError},
    sysctl::SysctlError,
};
use service_telemetry::{process_metrics::ProcessMetrics, trace};

use super::CommandError;
use crate::args::{ProxyArgs, RuleFormat};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const CONFIG_POLL: Duration = Duration::from_secs(2);
/// If an edited configuration fails its check, it is checked again after this delay. The cause may be temporary, such as an unreachable API
/// server.
const CONFIG_RETRY: Duration = Duration::from_mins(1);
/// The size limit of a ConfigMap.
const CONFIG_MEBIBYTES: u64 = 1;

/// Why the command fails.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProxyError {
    /// The system is not Linux.
    #[error("programming the kernel requires Linux; use --dry-run to print the rules")]
    NotLinux,
    /// A file cannot be read or written.
    #[error("{file}: {source}")]
    File {
        /// The file.
        file: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The configuration file is invalid.
    #[error("--config {file}: {source}")]
    Config {
        /// The file.
        file: PathBuf,
        /// The cause.
        source: ConfigFileError,
    },
    /// The configuration file was edited.
    #[error("--config {0} has changed; exiting so that a restart applies it")]
    ConfigChanged(PathBuf),
    /// A value is invalid.
    #[error(transparent)]
    Value(#[from] InvalidValue),
    /// The node has no name.
    #[error("cannot read the host name: {0}; use --hostname-override")]
    Hostname(io::Error),
    /// The proxy cannot run.
    #[error(transparent)]
    Agent(#[from] AgentError),
    /// The kernel's rules are not accessible.
    #[error(transparent)]
    Kernel(#[from] RunError),
    /// `--preflight` found a problem.
    #[error("failed to pass the preflight check: {0}")]
    Preflight(#[from] PreflightError),
    /// `--cleanup` failed.
    #[error("cannot remove the rules: {0}")]
    Cleanup(io::Error),
    /// `--init-only` failed.
    #[error("{0}; --init-only needs root or a privileged container")]
    Sysctl(#[from] SysctlError),
    /// `--show-endpoints` found nothing.
    #[error("nftables has no rules for Service {:?} on this node", .0.as_str())]
    NotProgrammed(ServiceKey),
    /// The rules cannot be printed.
    #[error(transparent)]
    Dump(#[from] DumpError),
    /// The objects for `--dry-run` cannot be loaded.
    #[error(transparent)]
    Input(#[from] input::InputError),
}

/// Runs the command. The configuration file is loaded before logging starts, because the file can contain logging settings.
pub(super) async fn run(args: ProxyArgs) -> Result<(), CommandError> {
    let loaded = load(&args).await;
    trace::start(loaded.as_ref().map_or(&args.logging, |(resolved, _)| &resolved.logging), false, None)?;
    let (resolved, text) = loaded?;
    if matches!(resolved.action, Action::Run) {
        service_telemetry::stderr::start_queue();
    }
    if !resolved.unknown.is_empty() {
        tracing::warn!(fields = resolved.unknown.join(", "), "ignoring unknown configuration fields");
    }
    if !resolved.ignored.is_empty() {
        tracing::warn!(settings = resolved.ignored.join(", "), "these settings have no effect");
    }
    for warning in &resolved.warnings {
        tracing::warn!("{warning}");
    }
    match &resolved.action {
        Action::Run => tokio::select! {
            result = Box::pin(serve(resolved)) => result?,
            file = wait_for_valid_config_change(&args, &text) => return Err(ProxyError::ConfigChanged(file).into()),
        },
        Action::DryRun => print(&dry_run(&args, resolved).await?)?,
        Action::Version => print(&format!("service-controller-manager {VERSION}\n"))?,
        Action::WriteConfig(file, config) => serde_saphyr::to_string(config)
            .map_err(io::Error::other)
            .and_then(|yaml| crate::generated::write_yaml(file, &yaml))
            .map_err(|source| ProxyError::File { file: file.clone(), source })?,
        Action::ShowEndpoints(service) => print(&endpoints(service, &resolved.settings)?)?,
        Action::Cleanup => {
            check_backend(&resolved).await?;
            let settings = &resolved.settings;
            migrate::keep_loopback_guard(settings.proxy_name.as_deref()).map_err(ProxyError::from)?;
            match &settings.proxy_name {
                Some(name) => {
                    migrate::remove_named_rules(&settings.families, settings.iptables, name, None).await
                }
                None => migrate::remove_rules(&settings.families, settings.iptables, None, false)
                    .await
                    .and(migrate::remove_ipvs(&resolved.settings.ipvs)),
            }
            .map_err(ProxyError::Cleanup)?;
        }
        Action::Preflight => print(&Box::pin(preflight(resolved)).await?)?,
        Action::InitOnly => {
            agent::check_mode(&resolved.settings).map_err(ProxyError::from)?;
            resolved.settings.sysctls.apply().map_err(ProxyError::from)?;
        }
    }
    Ok(())
}

/// The settings, and the text of the configuration file.
async fn load(args: &ProxyArgs) -> Result<(Resolved, String), ProxyError> {
    let (mut text, mut document) = (String::new(), None);
    if let Some(file) = &args.config {
        text = read_config(file).map_err(|source| ProxyError::File { file: file.clone(), source })?;
        document = Some(
            config_file::parse(&text).map_err(|source| ProxyError::Config { file: file.clone(), source })?,
        );
    }
    let mut families = vec![Family::V4];
    let linux = cfg!(target_os = "linux");
    families.extend((!linux || Path::new("/proc/net/if_inet6").exists()).then_some(Family::V6));
    let mut resolved = resolve(args, document.as_ref(), families)?;
    if !linux && !matches!(resolved.action, Action::DryRun | Action::Version | Action::WriteConfig(..)) {
        return Err(ProxyError::NotLinux);
    }
    if resolved.settings.node_name.is_empty()
        && matches!(resolved.action, Action::Run | Action::DryRun | Action::Preflight)
    {
        let name = fs::read_to_string("/proc/sys/kernel/hostname").map_err(ProxyError::Hostname)?;
        resolved.settings.node_name = name.trim().to_lowercase();
    }
    if matches!(resolved.action, Action::Run | Action::Preflight | Action::Cleanup) {
        resolved.settings.iptables = migrate::choose_iptables(&resolved.settings.families).await;
    }
    Ok((resolved, text))
}

fn read_config(file: &Path) -> io::Result<String> {
    service_client::settings_file::read_limited(service_commands::input::open_text(file)?, CONFIG_MEBIBYTES)
}

/// Waits until the configuration file has changed and the new configuration passes a check. The caller then exits, so that a restart
/// applies the change.
///
/// An edited ConfigMap reaches all nodes at the same time. If the proxies exited after a faulty edit, no node in the cluster would update
/// its rules.
///
/// The file is polled, which also detects when a ConfigMap volume swaps its symbolic link.
async fn wait_for_valid_config_change(args: &ProxyArgs, in_use: &str) -> PathBuf {
    let Some(file) = args.config.as_deref().filter(|file| file.is_file()) else {
        return std::future::pending().await;
    };
    let mut rejected: Option<(String, Instant)> = None;
    loop {
        tokio::time::sleep(CONFIG_POLL).await;
        let Ok(edited) = read_config(file) else { continue };
        let was_just_rejected =
            rejected.as_ref().is_some_and(|(text, time)| *text == edited && time.elapsed() < CONFIG_RETRY);
        if edited == in_use || was_just_rejected {
            continue;
        }
        match Box::pin(check_restart(args)).await {
            Ok(checked) if read_config(file).is_ok_and(|current| current == checked) => {
                return file.to_owned();
            }
            // The file was edited again during the check.
            Ok(_) => {}
            Err(error) => {
                tracing::warn!(
                    error = error.to_string(),
                    "keeping the previous configuration: the edited file fails the preflight check; correct the cause before the proxy restarts"
                );
                rejected = Some((edited, Instant::now()));
            }
        }
    }
}

/// Checks the configuration file as it is now, and returns the text that passed.
async fn check_restart(args: &ProxyArgs) -> Result<String, CommandError> {
    let (resolved, text) = load(args).await?;
    // A failed takeover check does not count, because a restart does not cause a takeover.
    check_settings(&resolved).await?;
    Ok(text)
}

/// Checks that the back end (nftables or iptables) is usable. This does not contact the API server.
async fn check_backend(resolved: &Resolved) -> Result<(), ProxyError> {
    if resolved.settings.backend == Backend::Iptables {
        IptablesSyncer::open(&[Family::V4], resolved.settings.iptables).await?;
        return Ok(());
    }
    Ok(agent::check()?)
}

async fn serve(resolved: Resolved) -> Result<(), CommandError> {
    check_backend(&resolved).await?;
    let Resolved { settings, place, content_type, oom_score_adj, .. } = resolved;
    let shutdown = shutdown::on_signal().map_err(CommandError::Signals)?;
    let mut registry = Registry::default();
    registry.register_collector(Box::new(ProcessMetrics));
    let build = MetricFamily::<[(&str, &str); 2], Gauge>::default();
    build
        .get_or_create(&[("compiler", "rustc"), ("git_version", concat!("v", env!("CARGO_PKG_VERSION")))])
        .set(1);
    registry.register("kubernetes_build_info", "The version of this program", build);
    let watched = ClientHooks { requests: RequestMetrics::register(&mut registry), ..ClientHooks::default() };
    let client = tokio::select! {
        client = connect::connect(place, watched, content_type) => client?,
        () = shutdown.cancelled() => return Ok(()),
    };
    tracing::info!(
        node = settings.node_name,
        backend = settings.backend.as_str(),
        mode = settings.mode.as_str(),
        "starting the proxy"
    );
    if let Err(error) = fs::write("/proc/self/oom_score_adj", oom_score_adj.to_string()) {
        tracing::info!(%error, "oomScoreAdj has no effect without CAP_SYS_RESOURCE");
    }
    Ok(agent::run(client, settings, registry, shutdown).await.map_err(ProxyError::from)?)
}

/// Runs the first part of `--preflight`. This part needs little memory, so a running proxy also uses it to check an edited configuration.
/// Returns the messages of the failed takeover checks.
async fn check_settings(resolved: &Resolved) -> Result<Vec<String>, CommandError> {
    check_backend(resolved).await?;
    let Resolved { settings, place, .. } = resolved;
    let client =
        connect::connect(place.clone(), ClientHooks::default(), service_client::protobuf::ContentType::Json)
            .await?;
    let report = agent::preflight(&client, settings).await.map_err(ProxyError::from)?;
    for warning in report.warnings {
        tracing::warn!("{warning}");
    }
    Ok(report.failed_checks)
}

async fn preflight(resolved: Resolved) -> Result<String, CommandError> {
    let failed_checks = check_settings(&resolved).await?;
    if !failed_checks.is_empty() {
        return Err(ProxyError::from(PreflightError::Takeover(failed_checks)).into());
    }
    let Resolved { settings, place, content_type, .. } = resolved;
    let client = connect::connect(place, ClientHooks::default(), content_type).await?;
    agent::rehearse(&client, &settings).await.map_err(ProxyError::from)?;
    Ok(format!("the proxy can run on node {} with these settings\n", settings.node_name))
}

async fn dry_run(args: &ProxyArgs, resolved: Resolved) -> Result<String, CommandError> {
    let objects = match &args.one_off.dump {
        Some(file) => input::read(&input::split_paths(file)),
        None => {
            input::fetch(connect::connect_as_kubectl(resolved.place, ClientHooks::default()).await?).await
        }
    };
    let format = match args.one_off.output {
        RuleFormat::Nft => OutputFormat::Nft,
        RuleFormat::Iptables => OutputFormat::Iptables,
        RuleFormat::Json => OutputFormat::Json,
    };
    let objects = objects.map_err(ProxyError::from)?;
    Ok(dump::rules(&objects, &resolved.settings, format).map_err(ProxyError::from)?)
}

fn endpoints(service: &ServiceKey, settings: &Settings) -> Result<String, ProxyError> {
    let frontends = inspect::service_endpoints(settings.proxy_name.as_deref(), service, &settings.families)?;
    if frontends.is_empty() {
        return Err(ProxyError::NotProgrammed(service.clone()));
    }
    Ok(inspect::table(&frontends))
}

fn print(text: &str) -> Result<(), CommandError> {
    service_commands::output::to_stdout(text).map_err(CommandError::Output)
}
