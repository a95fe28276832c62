//! The flags that locate the API server. Interactive commands find the server in the same way as kubectl.

use std::path::PathBuf;

use clap::Args;
use service_client::protobuf::ContentType;

/// Flags that select the API server, as in kubectl.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub(crate) struct ClusterArgs {
    /// Path to a kubeconfig file. Defaults to `KUBECONFIG`, then `~/.kube/config`, then the pod's service account.
    #[arg(long, env = "SCM_KUBECONFIG", value_name = "FILE")]
    pub(crate) kubeconfig: Option<PathBuf>,
    /// Kubeconfig context to use. Defaults to the current context.
    #[arg(long, env = "SCM_CONTEXT", value_name = "NAME")]
    pub(crate) context: Option<String>,
}

/// The connection flags of `run`, `webhook` and `announce`.
#[derive(Debug, Args)]
#[command(next_help_heading = None::<&str>)]
pub(crate) struct ConnectionArgs {
    /// Kubeconfig context to use, looked up in `~/.kube/config` if no file is given
    #[arg(long, env = "SCM_CONTEXT", value_name = "NAME")]
    pub(crate) context: Option<String>,
    /// Preferred encoding of API traffic; use application/json to disable protobuf
    #[arg(long, env = "SCM_KUBE_API_CONTENT_TYPE", value_name = "TYPE", default_value = ContentType::default().as_str())]
    pub(crate) kube_api_content_type: ContentType,
}
