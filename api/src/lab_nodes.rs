//! The marks on the Nodes of the lab, which is the embedded API server of `service-controller-manager`.

/// The annotation that marks a Node as simulated.
pub const SIMULATED: &str = "lab.service-controller-manager.io/simulated";
/// The label of nodes that carry no traffic, because the lab runs without `--network`. The diagnostics check for this label.
pub const NO_NETWORK: &str = "lab.service-controller-manager.io/no-network";
