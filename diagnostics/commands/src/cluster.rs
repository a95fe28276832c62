//! Locates the API server from the flags, and says what to do if that fails.

use kube::config::InClusterError;
use service_client::connect::{ClusterError, ClusterLocation};

use crate::flags::ClusterArgs;

impl From<&ClusterArgs> for ClusterLocation {
    fn from(args: &ClusterArgs) -> Self {
        Self { file: args.kubeconfig.clone(), context: args.context.clone(), server: None }
    }
}

/// Whether no kubeconfig was found, and this process does not run in a pod.
pub(crate) fn lacks_kubeconfig(error: &ClusterError) -> bool {
    matches!(error, ClusterError::InCluster(InClusterError::ReadEnvironmentVariable(_)))
        && std::env::var_os("KUBERNETES_SERVICE_HOST").is_none()
}

/// Returns the error's message. If the server is unreachable or no kubeconfig was found, the message also says what to do next.
pub fn with_next_step(error: &ClusterError) -> String {
    // Outside a pod, advice about a pod's environment only misleads.
    if lacks_kubeconfig(error) {
        // If `~/.kube/config` exists and there is still no configuration, the current command ignores that file by design.
        let has_default_file = std::env::home_dir().is_some_and(|home| home.join(".kube/config").is_file());
        if has_default_file && std::env::var_os("KUBECONFIG").is_none_or(|files| files.is_empty()) {
            return "no kubeconfig found: this command ignores ~/.kube/config, so that it never changes a cluster by accident; \
                    select one of that file's contexts with --context, or use --kubeconfig"
                .to_owned();
        }
        return "no kubeconfig found; set KUBECONFIG or use --kubeconfig. If you have no cluster, start one with \
                `service-controller-manager lab`, or pass files with -f to check, explain, ranges or simulate"
            .to_owned();
    }
    let message = error.to_string();
    let unreachable = matches!(error, ClusterError::Unreachable { .. } | ClusterError::Silent { .. });
    // If the server's address came from a pod's environment, the error already includes advice.
    if unreachable && !error.has_address_hint() {
        message + "; check that it is running and that the kubeconfig's context points to it"
    } else {
        message
    }
}
