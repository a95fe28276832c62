//! The command-line definition and its one-line usage errors. Flag values are validated here, before any command runs.

mod added;
mod announce;
mod check;
mod complaint;
mod controllers;
mod examples;
mod explain;
pub(crate) mod help;
mod lab;
mod logs;
mod optional;
mod output;
mod place;
mod probe;
mod program;
pub(crate) mod proxy;
mod ranges;
mod reference;
mod run;
mod shell;
mod simulate;
mod survey;
mod upstream;
mod verify;
mod webhook;

pub(crate) use added::{AddedFlags, ExplainFlags, SimulateFlags};
pub(crate) use announce::AnnounceArgs;
pub(crate) use check::{CheckArgs, CheckFormat};
pub use complaint::one_line;
pub(crate) use complaint::usage_error;
pub use controllers::{Controller, ControllerSelection, ControllersArg, SelectionError};
pub use duration::{DurationError, GoDuration};
pub(crate) use explain::without_group;
pub use explain::{ColorMode, ExplainArgs, ExplainFormat, SubjectError};
pub use lab::{AllocationMode, LabArgs, LabError, LabSettings};
pub use logs::{LineLevel, LinesFormat, LogsArgs};
pub(crate) use logs::{LogsFlags, Moment};
pub(crate) use optional::{LoadBalancerFlags, OptionalFlags};
pub(crate) use place::ConnectionFlags;
pub use place::PlaceArgs;
pub(crate) use probe::ProbeArgs;
pub(crate) use program::{Action, InstallCrdsArgs, Program};
pub(crate) use proxy::ProxyFlag;
pub use proxy::{DetectLocalMode, InsteadArgs, ProxyArgs, RuleArgs, RuleFormat, RunningArgs};
pub use ranges::{RangeError, ServiceRanges};
pub use reference::reference;
pub(crate) use run::DEFAULT_SECURE_PORT;
pub use run::{
    DiffArgs, LeaseArgs, LeaseError, LedgerArgs, RateArgs, RepairMode, RunArgs, ServingArgs, SyncArgs,
};
use service_api::duration;
pub use service_telemetry::args::{LogFormat, LoggingArgs, OpenPath, OpenPathError};
pub use shell::{CompletionArgs, ManArgs};
pub use simulate::SimulateArgs;
pub use survey::{OutputFormat, RangesArgs};
pub(crate) use upstream::UpstreamFlags;
pub(crate) use verify::{VerifyArgs, VerifyFormat};
pub(crate) use webhook::WebhookFlags;
pub use webhook::{ServiceName, ServiceNameError, WebhookArgs};

use clap::{Parser, Subcommand};
use service_api::labels::Selector;

/// A Kubernetes Service control plane: address allocation, EndpointSlices, a node proxy, a layer 2 load balancer, and commands that explain them.
#[derive(Debug, Clone, PartialEq, Parser)]
#[command(name = "service-controller-manager", version, max_term_width = 100)]
pub struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// What the binary can do.
#[derive(Debug, Clone, PartialEq, Subcommand)]
pub enum Command {
    /// Run an embedded API server and the controllers, with no cluster, etcd or containers.
    #[command(after_help = examples::LAB)]
    Lab(LabArgs),
    /// Run the controllers against any Kubernetes API server.
    #[command(after_help = examples::RUN)]
    Run(RunArgs),
    /// Print what the controllers would write to a cluster. Exits with status 1 if there are differences, and 2 if the
    /// comparison is incomplete.
    #[command(after_help = examples::DIFF)]
    Diff(DiffArgs),
    /// Explain why a Service works or fails, or who uses a cluster IP or node port.
    #[command(after_help = examples::EXPLAIN)]
    Explain(ExplainArgs),
    /// Predict what the controllers would write for manifests or a change, and what it would cost. Nothing is written.
    #[command(after_help = examples::SIMULATE)]
    Simulate(SimulateArgs),
    /// Program this node's packet rules from Services and EndpointSlices, as kube-proxy does.
    #[command(after_help = examples::PROXY)]
    Proxy(ProxyArgs),
    /// Show cluster IP and node port ranges: usage, conflicts, Services that block a range's removal, and the effect of a different range.
    #[command(after_help = examples::RANGES)]
    Ranges(RangesArgs),
    /// Run the admission webhook, which allocates cluster IPs and node ports from ServicePools.
    #[command(after_help = examples::WEBHOOK)]
    Webhook(WebhookArgs),
    /// Show what happened to an object, from the controllers' log, as text or as a timeline.
    #[command(after_help = examples::LOGS)]
    Logs(LogsArgs),
    /// Print a shell completion script.
    #[command(after_help = examples::COMPLETION)]
    Completion(CompletionArgs),
    /// Write the manual pages, one for each command.
    #[command(after_help = examples::MAN)]
    Man(ManArgs),
}

impl Command {
    /// The logging flags, if the command has any.
    #[must_use]
    pub const fn logging(&self) -> Option<&LoggingArgs> {
        match self {
            Self::Lab(args) => Some(&args.logging),
            Self::Run(args) => Some(&args.logging),
            Self::Diff(args) => Some(&args.logging),
            Self::Explain(args) => Some(&args.logging),
            Self::Simulate(args) => Some(&args.logging),
            Self::Proxy(args) => Some(&args.logging),
            Self::Ranges(args) => Some(&args.logging),
            Self::Webhook(args) => Some(&args.logging),
            Self::Completion(_) | Self::Man(_) | Self::Logs(_) => None,
        }
    }
}

/// Parses a label selector in the syntax of kubectl's `-l`.
fn selector(text: &str) -> Result<Selector, String> {
    Selector::parse(text).map_err(|error| error.to_string())
}

#[cfg(test)]
pub(crate) mod tests {
    use clap::CommandFactory as _;

    use super::*;

    /// Keeps the developer's `SCM_*` variables from setting flags.
    pub(crate) fn without_variables(command: clap::Command) -> clap::Command {
        command.mut_args(|flag| flag.env(None::<&str>)).mut_subcommands(without_variables)
    }

    pub(crate) fn parse<'a, T: Parser>(words: impl IntoIterator<Item = &'a str>) -> Result<T, clap::Error> {
        T::from_arg_matches(&without_variables(T::command()).try_get_matches_from(words)?)
    }

    #[test]
    fn the_definition_is_consistent() {
        Program::command().debug_assert();
    }

    /// Extracts this program's command lines from a help text, without pipes and redirections.
    fn command_lines(help: &str) -> Vec<Vec<&str>> {
        let lines = help.lines().filter_map(|line| line.trim_start().split(" | ").last());
        let own_lines = lines.filter(|line| line.starts_with("service-controller-manager "));
        own_lines.map(|line| line.split(" > ").next().unwrap_or_default().split(' ').collect()).collect()
    }

    #[test]
    fn every_command_has_valid_examples() {
        for command in Program::command().get_subcommands() {
            let help =
                command.get_after_help().unwrap_or_else(|| panic!("{}", command.get_name())).to_string();
            let lines = command_lines(&help);
            assert!(!lines.is_empty(), "{}", command.get_name());
            for line in lines {
                assert_eq!(line[1], command.get_name());
                parse::<Program>(line.clone()).unwrap_or_else(|error| panic!("{line:?}: {error}"));
            }
        }
    }

    #[rstest::rstest]
    #[case("-v=4")]
    #[case("-v4")]
    #[case("--v=4")]
    fn logging_flags_use_the_syntax_of_kube_controller_manager(#[case] level: &str) {
        let line = ["service-controller-manager", "run", level, "--logging-format=json"];
        let cli = parse::<Cli>(line).unwrap();
        let logging = cli.command.logging().unwrap();
        assert_eq!((logging.verbosity, logging.log_format), (4, LogFormat::Json));
    }

    #[test]
    fn every_flag_is_an_environment_variable_too() {
        for command in Program::command().get_subcommands() {
            let is_built_in = |flag: &&clap::Arg| ["help", "version"].contains(&flag.get_id().as_str());
            for flag in command
                .get_opts()
                .chain(command.get_arguments().filter(|flag| !flag.get_action().takes_values()))
                .filter(|flag| !is_built_in(flag))
            {
                let long = flag.get_long().expect("every flag has a long form");
                let name = format!("SCM_{}", long.to_uppercase().replace('-', "_"));
                assert_eq!(
                    flag.get_env().and_then(|env| env.to_str()),
                    Some(name.as_str()),
                    "{}",
                    command.get_name()
                );
            }
        }
    }
}
