//! Adds flags to subcommands without changing their argument structs. Those structs are part of the released public API, so adding a field
//! would be a breaking change.
//!
//! [`AddedFlags`] consists of groups of flags. To add a flag to a subcommand, put it in a group that the subcommand already uses. If you
//! create a new group, also add it to `declare` and `read`.

use clap::{ArgMatches, Args, FromArgMatches as _};
use service_allocators::NodePortRange;

use super::check::FailOn;
use super::optional::EndpointFlags;
use super::{
    ConnectionFlags, ExplainFormat, LogsFlags, OptionalFlags, OutputFormat, ProxyFlag, UpstreamFlags,
    WebhookFlags, output,
};

// These two structs have no doc comment, because clap would make it the subcommand's description.

#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct ExplainFlags {
    /// Explain the Services of all namespaces.
    #[arg(short = 'A', long, env = "SCM_ALL_NAMESPACES")]
    pub(crate) all_namespaces: bool,
    /// The API server's node port range. Defaults to 30000-32767, widened to include the ports in use.
    #[arg(long, env = "SCM_SERVICE_NODE_PORT_RANGE", value_name = "FIRST-LAST")]
    pub(crate) service_node_port_range: Option<NodePortRange>,
    #[command(flatten)]
    pub(crate) endpoints: EndpointFlags,
}

#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct SimulateFlags {
    /// Exit with status 1 if a finding has at least this severity.
    #[arg(long, env = "SCM_FAIL_ON", value_name = "SEVERITY", default_value = "never", ignore_case = true)]
    pub(crate) fail_on: FailOn,
    /// The API server's node port range. Defaults to 30000-32767, widened to include the ports in use.
    #[arg(long, env = "SCM_SERVICE_NODE_PORT_RANGE", value_name = "FIRST-LAST")]
    pub(crate) service_node_port_range: Option<NodePortRange>,
    #[command(flatten)]
    pub(crate) endpoints: EndpointFlags,
}

/// The flags that the binary adds to the subcommands of the public `Command`. Each struct in a field is one group of flags.
#[derive(Debug, Clone, Default)]
pub(crate) struct AddedFlags {
    pub(crate) proxy: Vec<ProxyFlag>,
    pub(crate) explain: ExplainFlags,
    pub(crate) simulate: SimulateFlags,
    pub(crate) logs: LogsFlags,
    /// The flags with which `run` and `webhook` connect to the API server.
    pub(crate) connection: ConnectionFlags,
    /// The flags that `run` accepts for compatibility with kube-controller-manager.
    pub(crate) upstream: UpstreamFlags,
    /// The settings of controllers, for `run`, `lab` and `diff`.
    pub(crate) optional: OptionalFlags,
    pub(crate) webhook: WebhookFlags,
    pub(crate) output: Option<ExplainFormat>,
    /// All entries of `--vmodule`. The public argument struct can hold only the entries for controllers that existed when it was released.
    pub(crate) levels: Vec<crate::levels::Level>,
}

impl AddedFlags {
    pub(crate) fn declare(subcommand: clap::Command) -> clap::Command {
        // Otherwise the help would list these flags under the last heading that the public argument struct declares.
        let subcommand = subcommand.next_help_heading(None);
        match subcommand.get_name() {
            "explain" => ExplainFlags::augment_args(subcommand),
            "simulate" => SimulateFlags::augment_args(subcommand),
            "run" => {
                let with_connection_flags = ConnectionFlags::augment_args(subcommand);
                OptionalFlags::augment_args(UpstreamFlags::augment_args(with_connection_flags))
            }
            "lab" => OptionalFlags::augment_args(subcommand),
            "webhook" => WebhookFlags::augment_args(ConnectionFlags::augment_args(subcommand)),
            "diff" => OptionalFlags::augment_args(output::add_flag(subcommand)),
            "logs" => LogsFlags::declare(subcommand),
            "ranges" => output::add_formats::<OutputFormat>(subcommand, &[output::YAML]),
            _ => subcommand,
        }
    }

    pub(crate) fn read(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut flags = Self { proxy: ProxyFlag::given(matches), ..Self::default() };
        match matches.subcommand() {
            Some(("explain", matches)) => flags.explain = ExplainFlags::from_arg_matches(matches)?,
            Some(("simulate", matches)) => flags.simulate = SimulateFlags::from_arg_matches(matches)?,
            Some(("run" | "webhook", matches)) => {
                flags.connection = ConnectionFlags::from_arg_matches(matches)?;
            }
            Some(("diff" | "logs" | "ranges", _)) => flags.output = output::requested(matches),
            _ => {}
        }
        if let Some(("run" | "lab" | "diff", matches)) = matches.subcommand() {
            flags.optional = OptionalFlags::from_arg_matches(matches)?;
        }
        if let Some((_, matches)) = matches.subcommand() {
            flags.levels =
                matches.try_get_many("vmodule").ok().flatten().into_iter().flatten().copied().collect();
        }
        if let Some(matches) = matches.subcommand_matches("run") {
            flags.upstream = UpstreamFlags::from_arg_matches(matches)?;
        }
        if let Some(matches) = matches.subcommand_matches("logs") {
            flags.logs = LogsFlags::read(matches)?;
        }
        if let Some(matches) = matches.subcommand_matches("webhook") {
            flags.webhook = WebhookFlags::read(matches)?;
        }
        Ok(flags)
    }
}
