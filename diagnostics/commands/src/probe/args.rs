//! `probe`: connection tests for one Service.

use std::time::Duration;

use clap::Args;
use service_api::duration::GoDuration;
use service_api::names::{dns_label, dns_subdomain};
use service_telemetry::args::LoggingArgs;

use crate::check::args::FailOn;
use crate::flags::{ClusterArgs, ColorMode, OutputFormat};

/// The BusyBox image that Kubernetes' own tests use, pinned by the digest of its multi-architecture index.
pub(crate) const IMAGE: &str = "registry.k8s.io/e2e-test-images/busybox:1.36.1-1@sha256:a9155b13325b2abef48e71de77bb8ac015412a566829f621d06bfae5c699b1b9";

/// Flags of `probe`.
#[derive(Debug, Args)]
pub struct ProbeArgs {
    /// The Service: `web`, `demo/web` or `svc/web`.
    #[arg(value_name = "SERVICE", value_parser = parse_service)]
    pub(crate) service: (Option<String>, String),
    /// Namespace of the Service. The probe's pods also run there. Defaults to the context's namespace.
    #[arg(short, long, env = "SCM_NAMESPACE", value_name = "NAMESPACE", value_parser = parse_dns_label)]
    pub(crate) namespace: Option<String>,
    /// Image of the pods. Any image with BusyBox's tools works.
    #[arg(long, env = "SCM_IMAGE", value_name = "IMAGE", default_value = IMAGE)]
    pub(crate) image: String,
    /// Start pods on these nodes (at most four). By default, a sample of nodes is chosen.
    #[arg(long, env = "SCM_NODE", value_name = "NAME[,NAME]", value_delimiter = ',', value_parser = parse_node_name)]
    pub(crate) node: Vec<String>,
    /// Test these Service ports, at most four, instead of the first four.
    #[arg(long, env = "SCM_PORT", value_name = "PORT[,PORT]", value_delimiter = ',')]
    pub(crate) port: Vec<u16>,
    /// Also list a backend pod's sockets and test hairpin traffic. This adds an ephemeral container, which stays in the pod's spec. Needs
    /// permission to patch pods/ephemeralcontainers.
    #[arg(long, env = "SCM_INSPECT_BACKEND")]
    pub(crate) inspect_backend: bool,
    /// Also connect from the nodes' own network. Needs a namespace with the privileged Pod Security level.
    #[arg(long, env = "SCM_HOST_NETWORK")]
    pub(crate) host_network: bool,
    /// Do not connect to node ports and load balancers from this machine.
    #[arg(long, env = "SCM_IN_CLUSTER_ONLY")]
    pub(crate) in_cluster_only: bool,
    /// Print the objects that would be created, and neither create them nor connect to the Service.
    #[arg(long, env = "SCM_DRY_RUN")]
    pub(crate) dry_run: bool,
    /// Maximum time for the pods to start and finish. If the command is killed, the cluster removes the pods 10 s after this time.
    #[arg(long, env = "SCM_TIMEOUT", value_name = "DURATION", default_value = "1m", value_parser = timeout)]
    pub(crate) timeout: Duration,
    /// Exit with status 1 if a finding has at least this severity.
    #[arg(long, env = "SCM_FAIL_ON", value_name = "SEVERITY", default_value = "problem", ignore_case = true)]
    pub(crate) fail_on: FailOn,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// Output format.
    #[arg(short, long, env = "SCM_OUTPUT", value_name = "FORMAT", default_value = "text")]
    pub(crate) output: OutputFormat,
    /// When to use color.
    #[arg(long, env = "SCM_COLOR", value_name = "WHEN", default_value = "auto")]
    pub(crate) color: ColorMode,
    #[command(flatten)]
    pub logging: LoggingArgs,
}

/// Parses a Service argument into its namespace, if the argument has one, and its name.
fn parse_service(text: &str) -> Result<(Option<String>, String), String> {
    let text =
        ["svc/", "service/", "services/"].iter().find_map(|kind| text.strip_prefix(kind)).unwrap_or(text);
    match text.split_once('/') {
        Some((namespace, name)) => Ok((Some(parse_dns_label(namespace)?), parse_dns_label(name)?)),
        None => Ok((None, parse_dns_label(text)?)),
    }
}

fn parse_dns_label(text: &str) -> Result<String, String> {
    dns_label(text).into_iter().next().map_or_else(|| Ok(text.to_owned()), Err)
}

fn parse_node_name(text: &str) -> Result<String, String> {
    dns_subdomain(text).into_iter().next().map_or_else(|| Ok(text.to_owned()), Err)
}

pub(crate) fn timeout(text: &str) -> Result<Duration, String> {
    let GoDuration(duration) = text.parse::<GoDuration>().map_err(|error| error.to_string())?;
    let is_valid = (Duration::from_secs(1)..=Duration::from_hours(1)).contains(&duration);
    is_valid.then_some(duration).ok_or_else(|| "expected a duration from 1s to 1h".to_owned())
}
