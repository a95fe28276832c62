//! Where a command that a person gives finds the API server: as kubectl does.

use std::path::PathBuf;

use clap::Args;

/// Flags of commands that read from the server that kubectl would talk to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub struct PlaceArgs {
    /// Path to a kubeconfig file. Defaults to `KUBECONFIG`, then `~/.kube/config`, then the pod's service account.
    #[arg(long, env = "SCM_KUBECONFIG", value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// Kubeconfig context to use. Defaults to the current context.
    #[arg(long, env = "SCM_CONTEXT", value_name = "NAME")]
    pub context: Option<String>,
}

/// `--context` for `run` and `webhook`.
pub(super) fn context_flag() -> clap::Arg {
    clap::Arg::new("context")
        .long("context")
        .env("SCM_CONTEXT")
        .value_name("NAME")
        .help("Kubeconfig context to use, looked up in `~/.kube/config` if no file is given")
        .help_heading(None::<&str>)
}
