//! The flags of the opt-in features: load balancers, health checks and the handling of node disruption.

use clap::{ArgAction, Args};
use ipnet::IpNet;
use service_api::names::dns_label;
use service_controllers_runtime::verdict::EndpointOptions;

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

/// The controllers and the diagnostic commands all take these flags, so that they compute the same endpoints.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct EndpointArgs {
    /// While a Service has no ready pod, keep its pods as endpoints if they are unready only because their kubelet stopped reporting.
    #[arg(long, env = "SCM_KEEP_ENDPOINTS_DURING_NODE_DISRUPTION", help_heading = "Node disruption", value_name = "BOOL",
        default_value_t = false, action = ArgAction::Set, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    keep_endpoints_during_node_disruption: bool,
    /// Withdraw a Node's pods from their Services as soon as it neither renews its Lease nor answers on its kubelet's port. Only the
    /// controllers connect to Nodes; shadow mode reports such pods as possibly withdrawn.
    #[arg(long, env = "SCM_WITHDRAW_UNREACHABLE_NODES", help_heading = "Node disruption", value_name = "BOOL",
        default_value_t = false, action = ArgAction::Set, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    withdraw_unreachable_nodes: bool,
}

impl EndpointArgs {
    pub(crate) fn options(self) -> EndpointOptions {
        EndpointOptions {
            keep_during_node_disruption: self.keep_endpoints_during_node_disruption,
            withdraw_unreachable_nodes: self.withdraw_unreachable_nodes,
            ..EndpointOptions::default()
        }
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

#[derive(Debug, Clone)]
pub(super) struct Cidrs(pub(super) Vec<IpNet>);

impl FeatureArgs {
    pub(crate) fn health_check_cidrs(&self) -> Vec<IpNet> {
        self.health_check_cidrs.iter().flat_map(|cidrs| cidrs.0.clone()).collect()
    }
}

pub(super) fn cidrs(text: &str) -> Result<Cidrs, String> {
    let entries = text.split(',').map(str::trim).filter(|entry| !entry.is_empty());
    let parse =
        |entry: &str| entry.parse().map_err(|_| format!("{entry:?} is not a CIDR such as 192.0.2.0/24"));
    entries.map(parse).collect::<Result<_, _>>().map(Cidrs)
}

fn namespace(text: &str) -> Result<String, String> {
    dns_label(text).into_iter().find(|_| !text.is_empty()).map_or_else(|| Ok(text.to_owned()), Err)
}
