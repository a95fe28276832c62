//! The flag `--controllers`.

use clap::Args;
use service_controller::selection::ControllerSelection;

/// The `--controllers` flag of `lab` and `run`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ControllersArg {
    /// Controllers to run: `*`, `name`, `-name`, or `none`. `*` stands for endpointslice-controller, endpoints-controller,
    /// endpointslice-mirroring-controller and service-cidr-controller. The following run only if named: service-allocation-controller,
    /// ip-address-audit-controller, node-port-audit-controller, node-port-range-controller, service-pool-controller,
    /// load-balancer-controller and endpoint-health-controller. In the lab, `*` also includes namespace, garbagecollector,
    /// serviceaccount, root-ca-cert-publisher, node-port-range-controller and service-pool-controller, plus service-allocation-controller
    /// (with --allocation=reconcile) and load-balancer-controller (with --demo).
    #[arg(
        long = "controllers",
        env = "SCM_CONTROLLERS",
        value_name = "LIST",
        default_value = "*",
        allow_hyphen_values = true
    )]
    pub selection: ControllerSelection,
}
