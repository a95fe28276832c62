//! The binary's complete command line.
//!
//! [`Command`] is public and exhaustive, so a new variant would break callers. New subcommands go into [`Action`].

use clap::{CommandFactory as _, Parser, Subcommand};

use super::{AddedFlags, AnnounceArgs, CheckArgs, Cli, Command, PlaceArgs, ProbeArgs, VerifyArgs, examples};

#[derive(Debug, Parser)]
#[command(name = "service-controller-manager", version, max_term_width = 100)]
#[command(about = Cli::command().get_about().cloned().unwrap_or_default())]
#[command(mut_subcommands = AddedFlags::declare)]
pub(crate) struct Program {
    #[command(subcommand)]
    pub(crate) action: Action,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Action {
    /// Find problems with Services in manifests, a dump or a cluster. Exits with 0 if there are none, 1 if there are, and 2 if
    /// it could not check.
    #[command(after_help = examples::CHECK)]
    Check(Box<CheckArgs>),
    /// Connect to a Service from short-lived pods and from this machine, and find the cause of each failure. Exit statuses are the same as
    /// for `check`.
    #[command(after_help = examples::PROBE)]
    Probe(Box<ProbeArgs>),
    /// Test a cluster's IP and node port allocation and its EndpointSlices in a scratch namespace. Exits with 0 if no step failed, 1 if one
    /// did, and 2 if it could not run.
    #[command(after_help = examples::VERIFY)]
    Verify(Box<VerifyArgs>),
    #[command(flatten)]
    Library(Box<Command>),
    /// Answer ARP and NDP on this node for the addresses of LoadBalancer Services.
    #[command(after_help = examples::ANNOUNCE)]
    Announce(Box<AnnounceArgs>),
    /// Create or update the CustomResourceDefinitions, and wait until they are established.
    #[command(after_help = examples::INSTALL_CRDS)]
    InstallCrds(InstallCrdsArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct InstallCrdsArgs {
    #[command(flatten)]
    pub(crate) place: PlaceArgs,
    /// Install the LoadBalancerPool CRD instead of the ServicePool, NodePortRange and NodePort CRDs.
    #[arg(long, env = "SCM_LOAD_BALANCER")]
    pub(crate) load_balancer: bool,
}
