//! The flags of a daemon's connection to the API server.

use clap::Args;
use service_client::protobuf::ContentType;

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
