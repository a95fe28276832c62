//! The flags and the values of flags that several commands share.

use std::path::PathBuf;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{ArgAction, Args, ValueEnum};
use ipnet::IpNet;
use service_api::labels::Selector;
use service_endpoints::cache::verdict::EndpointOptions;

/// Flags that select the API server, as in kubectl.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub struct ClusterArgs {
    /// Path to a kubeconfig file. Defaults to `KUBECONFIG`, then `~/.kube/config`, then the pod's service account.
    #[arg(long, env = "SCM_KUBECONFIG", value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// Kubeconfig context to use. Defaults to the current context.
    #[arg(long, env = "SCM_CONTEXT", value_name = "NAME")]
    pub context: Option<String>,
}

/// The controllers and the diagnostic commands all take these flags, so that they compute the same endpoints.
#[derive(Debug, Clone, Copy, Default, Args)]
pub struct EndpointArgs {
    /// While a Service has no ready pod, keep its pods as endpoints if they are unready only because their kubelet stopped reporting.
    #[arg(long, env = "SCM_KEEP_ENDPOINTS_DURING_NODE_DISRUPTION", help_heading = "Node disruption", value_name = "BOOL",
        default_value_t = false, action = ArgAction::Set, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    keep_endpoints_during_node_disruption: bool,
    /// Withdraw a Node's pods from their Services as soon as it neither renews its Lease nor answers on its kubelet's port. Only the
    /// controllers connect to Nodes; shadow mode reports such pods as possibly withdrawn.
    #[arg(long, env = "SCM_WITHDRAW_UNREACHABLE_NODES", help_heading = "Node disruption", value_name = "BOOL",
        default_value_t = false, action = ArgAction::Set, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    withdraw_unreachable_nodes: bool,
}

impl EndpointArgs {
    /// The options that the flags select.
    pub fn options(self) -> EndpointOptions {
        EndpointOptions {
            keep_during_node_disruption: self.keep_endpoints_during_node_disruption,
            withdraw_unreachable_nodes: self.withdraw_unreachable_nodes,
            ..EndpointOptions::default()
        }
    }
}

/// The output format of a result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// Human-readable text.
    Text,
    /// JSON.
    Json,
    /// YAML.
    Yaml,
}

impl OutputFormat {
    /// A parser for a command whose help describes the formats in its own words.
    pub fn described_as(values: impl Into<PossibleValuesParser>) -> impl TypedValueParser<Value = Self> {
        values.into().try_map(|name| Self::from_str(&name, false))
    }
}

/// When to use color.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ColorMode {
    /// On terminals, unless `NO_COLOR` is set.
    Auto,
    /// Always.
    Always,
    /// Never.
    Never,
}

/// A list of CIDRs in one flag.
#[derive(Debug, Clone)]
pub struct Cidrs(pub Vec<IpNet>);

/// Parses a comma-separated list of CIDRs.
pub fn cidrs(text: &str) -> Result<Cidrs, String> {
    let entries = text.split(',').map(str::trim).filter(|entry| !entry.is_empty());
    let parse =
        |entry: &str| entry.parse().map_err(|_| format!("{entry:?} is not a CIDR such as 192.0.2.0/24"));
    entries.map(parse).collect::<Result<_, _>>().map(Cidrs)
}

/// Parses a label selector in the syntax of kubectl's `-l`.
pub(crate) fn selector(text: &str) -> Result<Selector, String> {
    Selector::parse(text).map_err(|error| error.to_string())
}
