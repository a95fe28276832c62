//! The flags of the opt-in features: load balancers, health checks and the handling of node disruption.

use clap::Args;
use ipnet::IpNet;
use service_api::names::dns_label;
use service_commands::flags::{Cidrs, EndpointArgs, cidrs};

#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Load balancers")]
pub(crate) struct LoadBalancerArgs {
    /// Serve only Services with this spec.loadBalancerClass. By default, only Services without a class are served.
    #[arg(long, env = "SCM_LOAD_BALANCER_CLASS", value_name = "CLASS")]
    load_balancer_class: Option<String>,
    /// Namespace of MetalLB's IPAddressPools and L2Advertisements. An empty value ignores them.
    #[arg(long, env = "SCM_METALLB_NAMESPACE", value_name = "NAMESPACE", default_value = "metallb-system", value_parser = namespace)]
    metallb_namespace: String,
}

impl LoadBalancerArgs {
    pub(crate) fn class(&self) -> Option<String> {
        self.load_balancer_class.clone().filter(|class| !class.is_empty())
    }

    pub(crate) fn metallb_namespace(&self) -> Option<String> {
        Some(self.metallb_namespace.clone()).filter(|namespace| !namespace.is_empty())
    }
}

#[derive(Debug, Clone, Default, Args)]
pub(crate) struct FeatureArgs {
    #[command(flatten)]
    pub(crate) endpoints: EndpointArgs,
    #[command(flatten)]
    pub(crate) load_balancer: LoadBalancerArgs,
    /// The only addresses that endpoint-health-controller may probe. By default it probes none.
    #[arg(long, env = "SCM_HEALTH_CHECK_CIDRS", value_name = "CIDR[,CIDR]", value_parser = cidrs, help_heading = "Health checks")]
    health_check_cidrs: Vec<Cidrs>,
}

impl FeatureArgs {
    pub(crate) fn health_check_cidrs(&self) -> Vec<IpNet> {
        self.health_check_cidrs.iter().flat_map(|cidrs| cidrs.0.clone()).collect()
    }
}

fn namespace(text: &str) -> Result<String, String> {
    dns_label(text).into_iter().find(|_| !text.is_empty()).map_or_else(|| Ok(text.to_owned()), Err)
}
