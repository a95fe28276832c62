//! `verify`: tests of a cluster's allocation and EndpointSlices.

use std::time::Duration;

use clap::{Args, ValueEnum, value_parser};
use service_api::names;
use service_telemetry::args::LoggingArgs;

use crate::flags::{ClusterArgs, ColorMode};
use crate::probe::args::{IMAGE, timeout};

/// Flags of `verify`.
#[derive(Debug, Args)]
pub struct VerifyArgs {
    /// Run only these steps.
    #[arg(long, env = "SCM_STEPS", value_name = "NAME[,NAME]", value_delimiter = ',')]
    pub(crate) steps: Vec<String>,
    /// Skip these steps.
    #[arg(long, env = "SCM_SKIP", value_name = "NAME[,NAME]", value_delimiter = ',')]
    pub(crate) skip: Vec<String>,
    /// Also create and fill a small ServicePool that selects only the scratch namespace.
    #[arg(long, env = "SCM_POOLS")]
    pub(crate) pools: bool,
    /// Also add and remove a small ServiceCIDR. While it exists, other clients' new Services may get their addresses from it.
    #[arg(long, env = "SCM_SERVICE_CIDRS")]
    pub(crate) service_cidrs: bool,
    /// Also test that a full EndpointSlice is split. Starts --max-endpoints-per-slice + 1 pods (101 by default).
    #[arg(long, env = "SCM_SLICE_SPLIT")]
    pub(crate) slice_split: bool,
    /// The size at which --slice-split expects the controller to split a slice.
    #[arg(long, env = "SCM_MAX_ENDPOINTS_PER_SLICE", value_name = "N", default_value_t = 100, value_parser = value_parser!(u16).range(1..=1000))]
    pub(crate) max_endpoints_per_slice: u16,
    /// Image of the pods. Any image with a `sleep` command works.
    #[arg(long, env = "SCM_IMAGE", value_name = "IMAGE", default_value = IMAGE)]
    pub(crate) image: String,
    /// Labels to add to every object that this command creates, if the cluster's policies require labels.
    #[arg(long, env = "SCM_LABELS", value_name = "KEY=VALUE[,KEY=VALUE]", value_delimiter = ',', value_parser = label)]
    pub(crate) labels: Vec<(String, String)>,
    /// Maximum time to wait for each change, such as the start of a pod or the update of a slice.
    #[arg(long, env = "SCM_TIMEOUT", value_name = "DURATION", default_value = "30s", value_parser = timeout)]
    pub(crate) timeout: Duration,
    /// Run no steps; only remove objects left over from earlier runs that were killed. Runs in progress are not affected.
    #[arg(long, env = "SCM_CLEANUP", conflicts_with_all = ["steps", "skip", "pools", "service_cidrs", "slice_split"])]
    pub(crate) cleanup: bool,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// Output format. With any format other than text, progress goes to standard error.
    #[arg(short, long, env = "SCM_OUTPUT", value_name = "FORMAT", default_value = "text")]
    pub(crate) output: VerifyFormat,
    /// When to use color.
    #[arg(long, env = "SCM_COLOR", value_name = "WHEN", default_value = "auto")]
    pub(crate) color: ColorMode,
    #[command(flatten)]
    pub logging: LoggingArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum VerifyFormat {
    Text,
    Json,
    Yaml,
    Junit,
}

fn label(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE, such as team=network")?;
    match names::qualified_name(key).into_iter().chain(names::label_value(value)).next() {
        Some(problem) => Err(problem),
        None => Ok((key.to_owned(), value.to_owned())),
    }
}
