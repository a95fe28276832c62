//! The arguments of the commands that generate shell completions and manual pages.

use std::path::PathBuf;

use clap::Args;
use clap_complete::aot::Shell;

/// Arguments of `completion`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Args)]
pub struct CompletionArgs {
    /// The shell to generate completions for.
    #[arg(value_name = "SHELL")]
    pub(crate) shell: Shell,
}

/// Flags of `man`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ManArgs {
    /// Output directory, created if it is missing.
    #[arg(long, env = "SCM_DIR", value_name = "DIR", default_value = ".")]
    pub(crate) dir: PathBuf,
}
