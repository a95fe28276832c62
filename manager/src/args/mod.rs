//! The command-line definition and its one-line usage errors. Flag values are validated here, before any command runs.

mod announce;
mod cluster;
mod controllers;
mod examples;
mod features;
pub(crate) mod help;
mod install_crds;
mod lab;
pub(crate) mod proxy;
mod run;
mod service_ranges;
mod shell;
mod upstream;
mod usage;
mod webhook;

pub(crate) use announce::AnnounceArgs;
pub(crate) use cluster::ConnectionArgs;
pub(crate) use controllers::ControllersArg;
pub(crate) use features::{FeatureArgs, LoadBalancerArgs};
pub(crate) use install_crds::InstallCrdsArgs;
pub(crate) use lab::{AllocationMode, LabArgs, LabError};
use service_commands::check::args::CheckArgs;
use service_commands::explain::args::ExplainArgs;
use service_commands::flags::{ClusterArgs, OutputFormat};
use service_commands::logs::args::LogsArgs;
use service_commands::probe::args::ProbeArgs;
use service_commands::ranges::args::RangesArgs;
use service_commands::simulate::args::SimulateArgs;
use service_commands::verify::args::VerifyArgs;

pub use proxy::ProxyArgs;
pub(crate) use proxy::{DetectLocalMode, ProxyFlag, RuleFormat};
pub use run::RunArgs;
pub(crate) use run::{DiffArgs, LeaseArgs, LeaseError, RepairMode, ServingArgs, SyncArgs};
pub(crate) use service_api::duration::GoDuration;
pub(crate) use service_telemetry::args::{LogFormat, LoggingArgs};
pub(crate) use shell::{CompletionArgs, ManArgs};
pub(crate) use usage::usage_error;
pub use webhook::WebhookArgs;

use clap::{ArgMatches, FromArgMatches as _, Parser, Subcommand, parser::ValueSource};

/// A Kubernetes Service control plane: address allocation, EndpointSlices, a node proxy, a layer 2 load balancer, and commands that explain them.
#[derive(Debug, Parser)]
#[command(name = "service-controller-manager", version, max_term_width = 100)]
pub struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// The default port of `run`. It differs from kube-controller-manager's, because that program exits if its port is taken.
const DEFAULT_SECURE_PORT: u16 = 10270;

/// What the binary can do.
#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "a process has only one")]
pub enum Command {
    /// Find problems with Services in manifests, a dump or a cluster. Exits with 0 if there are none, 1 if there are, and 2 if
    /// it could not check.
    #[command(after_help = examples::CHECK)]
    Check(CheckArgs),
    /// Connect to a Service from short-lived pods and from this machine, and find the cause of each failure. Exit statuses are the same as
    /// for `check`.
    #[command(after_help = examples::PROBE)]
    Probe(ProbeArgs),
    /// Test a cluster's IP and node port allocation and its EndpointSlices in a scratch namespace. Exits with 0 if no step failed, 1 if one
    /// did, and 2 if it could not run.
    #[command(after_help = examples::VERIFY)]
    Verify(VerifyArgs),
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
    /// Answer ARP and NDP on this node for the addresses of LoadBalancer Services.
    #[command(after_help = examples::ANNOUNCE)]
    Announce(AnnounceArgs),
    /// Create or update the CustomResourceDefinitions, and wait until they are established.
    #[command(after_help = examples::INSTALL_CRDS)]
    InstallCrds(InstallCrdsArgs),
}

impl Command {
    /// Reads the command, and applies the defaults and rules that clap cannot express.
    pub(crate) fn read(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let source = |id| matches.subcommand().and_then(|(_, matches)| matches.value_source(id));
        let is_default = |id| source(id) == Some(ValueSource::DefaultValue);
        let mut command = Self::from_arg_matches(matches)?;
        match &mut command {
            Self::Logs(args) => {
                args.choose_source(!is_default("files")).and_then(|()| args.check_conflicts())?;
            }
            // Otherwise a forgotten shadow process would answer the probes of the active controllers' static pod.
            Self::Run(args) if args.shadow && is_default("secure_port") => args.serving.secure_port = 0,
            Self::Webhook(args) if is_default("webhook_service") => args.use_pod_namespace(),
            _ => {}
        }
        Ok(command)
    }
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
        Cli::command().debug_assert();
    }

    /// Extracts this program's command lines from a help text, without pipes and redirections.
    fn command_lines(help: &str) -> Vec<Vec<&str>> {
        let lines = help.lines().filter_map(|line| line.trim_start().split(" | ").last());
        let own_lines = lines.filter(|line| line.starts_with("service-controller-manager "));
        own_lines.map(|line| line.split(" > ").next().unwrap_or_default().split(' ').collect()).collect()
    }

    #[test]
    fn every_command_has_valid_examples() {
        for command in Cli::command().get_subcommands() {
            let help =
                command.get_after_help().unwrap_or_else(|| panic!("{}", command.get_name())).to_string();
            let lines = command_lines(&help);
            assert!(!lines.is_empty(), "{}", command.get_name());
            for line in lines {
                assert_eq!(line[1], command.get_name());
                parse::<Cli>(line.clone()).unwrap_or_else(|error| panic!("{line:?}: {error}"));
            }
        }
    }

    #[rstest::rstest]
    #[case("-v=4")]
    #[case("-v4")]
    #[case("--v=4")]
    fn logging_flags_use_the_syntax_of_kube_controller_manager(#[case] level: &str) {
        let line = ["service-controller-manager", "run", level, "--logging-format=json"];
        let Command::Run(RunArgs { logging, .. }) = parse::<Cli>(line).unwrap().command else {
            panic!("expected the command `run`")
        };
        assert_eq!((logging.verbosity, logging.log_format), (4, LogFormat::Json));
    }

    #[rstest::rstest]
    #[case("run", 10270)]
    #[case("run --shadow", 0)]
    #[case("run --shadow --secure-port=10270", 10270)]
    #[case("webhook", 10257)]
    #[case("announce --node-name=a", 10267)]
    fn each_component_has_its_own_secure_port(#[case] line: &str, #[case] port: u16) {
        let words = ["scm"].into_iter().chain(line.split(' '));
        let matches = without_variables(Cli::command()).try_get_matches_from(words).unwrap();
        let (Command::Run(RunArgs { serving, .. })
        | Command::Webhook(WebhookArgs { serving, .. })
        | Command::Announce(AnnounceArgs { serving, .. })) = Command::read(&matches).unwrap()
        else {
            panic!("{line} has no secure port")
        };
        assert_eq!(serving.secure_port, port);
    }

    #[test]
    fn every_flag_is_an_environment_variable_too() {
        for command in Cli::command().get_subcommands() {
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
