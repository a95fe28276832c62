//! The binary's complete command line.
//!
//! [`Command`] is public and exhaustive, so a new variant would break callers. New subcommands go into [`Action`].

use clap::{CommandFactory as _, Parser, Subcommand};

use super::{Cli, Command, PlaceArgs, examples};

#[derive(Debug, Parser)]
#[command(name = "service-controller-manager", version, max_term_width = 100)]
#[command(about = Cli::command().get_about().cloned().unwrap_or_default())]
pub(crate) struct Program {
    #[command(subcommand)]
    pub(crate) action: Action,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Action {
    #[command(flatten)]
    Library(Box<Command>),
    /// Create or update the CustomResourceDefinitions, and wait until they are established.
    #[command(after_help = examples::INSTALL_CRDS)]
    InstallCrds(PlaceArgs),
}
