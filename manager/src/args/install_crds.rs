//! The flags of `install-crds`.

use clap::Args;

use super::ClusterArgs;

/// Flags of `install-crds`.
#[derive(Debug, Args)]
pub struct InstallCrdsArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// Install the LoadBalancerPool CRD instead of the ServicePool, NodePortRange and NodePort CRDs.
    #[arg(long, env = "SCM_LOAD_BALANCER")]
    pub(crate) load_balancer: bool,
}
