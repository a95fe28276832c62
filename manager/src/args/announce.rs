//! `announce`: answers ARP and NDP for the addresses of LoadBalancer Services.

use std::{net::SocketAddr, path::PathBuf};

use clap::Args;
use service_api::names::dns_subdomain;

use super::features::LoadBalancerArgs;
use super::{ConnectionArgs, GoDuration, LoggingArgs, ServingArgs};

/// Flags of `announce`.
#[derive(Debug, Args)]
#[cfg_attr(not(target_os = "linux"), allow(dead_code))]
#[command(mut_arg("secure_port", |port| port.default_value("10267")))]
pub struct AnnounceArgs {
    /// Name of this node's Node object.
    #[arg(long, env = "SCM_NODE_NAME", value_name = "NAME", value_parser = node_name)]
    pub(crate) node_name: String,
    /// Path to a kubeconfig file. Defaults to `KUBECONFIG`, then to the pod's service account.
    #[arg(long, env = "SCM_KUBECONFIG", value_name = "FILE")]
    pub(crate) kubeconfig: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
    #[command(flatten)]
    pub(crate) load_balancer: LoadBalancerArgs,
    /// Also announce from nodes with the label node.kubernetes.io/exclude-from-external-load-balancers.
    #[arg(long, env = "SCM_IGNORE_EXCLUDE_LB")]
    pub(crate) ignore_exclude_lb: bool,
    /// Address at which this node's proxy serves /healthz, usually 127.0.0.1:10256. Nodes whose proxy is healthy are preferred.
    #[arg(long, env = "SCM_PROXY_HEALTHZ_ADDRESS", value_name = "IP:PORT")]
    pub(crate) proxy_healthz_address: Option<SocketAddr>,
    /// Interval between the heartbeats of a node that announces an address.
    #[arg(long, env = "SCM_HEARTBEAT_INTERVAL", value_name = "DURATION", default_value = "100ms")]
    pub(crate) heartbeat_interval: GoDuration,
    /// How long other nodes wait without a heartbeat before they take over this node's addresses. Must be at least twice
    /// --heartbeat-interval.
    #[arg(long, env = "SCM_FAILOVER_TIMEOUT", value_name = "DURATION", default_value = "300ms")]
    pub(crate) failover_timeout: GoDuration,
    #[command(flatten)]
    pub(crate) serving: ServingArgs,
    #[command(flatten)]
    pub(crate) logging: LoggingArgs,
}

fn node_name(text: &str) -> Result<String, String> {
    dns_subdomain(text).into_iter().next().map_or_else(|| Ok(text.to_owned()), Err)
}
