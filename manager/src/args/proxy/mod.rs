//! The flags of `proxy`, which include all of kube-proxy's.

mod table;

use std::net::{AddrParseError, IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use clap::builder::BoolishValueParser;
use clap::{Arg, ArgAction, Args, ValueEnum};
use ipnet::{IpNet, Ipv4Net};
use service_controller::controller::ControllerId;
use service_telemetry::levels::Level;
pub(crate) use table::ProxyFlag;

use super::{GoDuration, LoggingArgs};

pub(crate) const HEALTH_PORT: u16 = 10256;
pub(crate) const METRICS_PORT: u16 = 10249;
/// The value that represents an empty bind address. An empty address turns off the health or metrics server.
pub(crate) const DISABLED: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);
/// The value that represents an empty `--cluster-cidr`.
pub(crate) const NO_CIDR: IpNet = IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::UNSPECIFIED, 32));

/// Parses `IP:PORT`, `IP` or an empty string.
pub(crate) fn listen_address(text: &str, port: u16) -> Result<SocketAddr, AddrParseError> {
    if text.is_empty() {
        return Ok(DISABLED);
    }
    text.parse().map(|ip| SocketAddr::new(ip, port)).or_else(|_| text.parse())
}

fn cidr(text: &str) -> Result<IpNet, ipnet::AddrParseError> {
    if text.is_empty() { Ok(NO_CIDR) } else { text.trim().parse() }
}

/// Makes `--vmodule` accept any value, because kube-proxy's values name Go source files. The proxy only notes that the flag was given.
fn any_vmodule(arg: Arg) -> Arg {
    let placeholder = Level::new(ControllerId::UPSTREAM[0], 0);
    arg.value_name("LIST").help("Has no effect").value_parser(move |_: &str| Ok::<_, String>(placeholder))
}

/// Flags of `proxy`. A flag that is not set takes its value from the file in `--config`, or else its default.
#[derive(Debug, Args)]
#[command(args_override_self = true, mut_arg("vmodule", any_vmodule))]
pub struct ProxyArgs {
    /// Path to a KubeProxyConfiguration; flags override its settings. If the file changes and passes the --preflight checks, the proxy
    /// exits so that it can be restarted.
    #[arg(long, env = "SCM_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Path to a kubeconfig; defaults to $KUBECONFIG, then the pod's service account.
    #[arg(long, env = "SCM_KUBECONFIG", value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// Name of this Node; defaults to the host name.
    #[arg(long, env = "SCM_HOSTNAME_OVERRIDE", value_name = "NODE")]
    pub hostname_override: Option<String>,
    /// Settings of the packet rules.
    #[command(flatten)]
    pub rules: RuleArgs,
    /// Listen addresses and sync intervals.
    #[command(flatten)]
    pub running: RunningArgs,
    /// One-off actions.
    #[command(flatten)]
    pub one_off: OneOffArgs,
    /// Logging.
    #[command(flatten)]
    pub logging: LoggingArgs,
    #[command(flatten)]
    pub(crate) table: table::TableArgs,
}

/// Flags that affect the packet rules.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[command(next_help_heading = "Rules")]
pub struct RuleArgs {
    /// Pod CIDRs of the cluster; traffic to a cluster IP from other sources is masqueraded.
    #[arg(long, env = "SCM_CLUSTER_CIDR", value_parser = cidr, value_name = "CIDRS", value_delimiter = ',')]
    pub(crate) cluster_cidr: Vec<IpNet>,
    /// How to recognize traffic from local pods.
    #[arg(long, env = "SCM_DETECT_LOCAL_MODE", value_name = "MODE")]
    pub(crate) detect_local_mode: Option<DetectLocalMode>,
    /// Name of the pod bridge, for --detect-local-mode=BridgeInterface.
    #[arg(long, env = "SCM_POD_BRIDGE_INTERFACE", value_name = "NAME")]
    pub(crate) pod_bridge_interface: Option<String>,
    /// Name prefix of pod interfaces, for --detect-local-mode=InterfaceNamePrefix.
    #[arg(long, env = "SCM_POD_INTERFACE_NAME_PREFIX", value_name = "PREFIX")]
    pub(crate) pod_interface_name_prefix: Option<String>,
    /// Addresses that serve node ports: CIDRs, `primary`, `localhost` and `all`; defaults to `primary` in mode nftables, otherwise `all`.
    #[arg(long, env = "SCM_NODEPORT_ADDRESSES", value_name = "CIDRS", value_delimiter = ',')]
    pub(crate) nodeport_addresses: Vec<String>,
    /// Masquerade all traffic to cluster IPs.
    #[arg(long, env = "SCM_MASQUERADE_ALL", num_args = 0..=1, require_equals = true, default_missing_value = "true", action = ArgAction::Set, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    pub(crate) masquerade_all: Option<bool>,
    /// The fwmark bit that marks packets for masquerading (default 14).
    #[arg(long, env = "SCM_MASQUERADE_BIT", value_name = "BIT", value_parser = clap::value_parser!(u8).range(0..=31))]
    pub(crate) masquerade_bit: Option<u8>,
    /// Serve only Services whose label service.kubernetes.io/service-proxy-name has this value. Use it to run a second proxy alongside the
    /// node's main one.
    #[arg(long, env = "SCM_SERVICE_PROXY_NAME", value_name = "NAME")]
    pub(crate) service_proxy_name: Option<String>,
}

/// Listen addresses and sync intervals.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[command(next_help_heading = "Running")]
pub struct RunningArgs {
    /// Address of /healthz, /livez and /readyz; empty disables them (default 0.0.0.0:10256).
    #[arg(long, env = "SCM_HEALTHZ_BIND_ADDRESS", value_parser = |text: &str| listen_address(text, HEALTH_PORT), value_name = "ADDRESS")]
    pub(crate) healthz_bind_address: Option<SocketAddr>,
    /// Address of /metrics; empty disables it (default 127.0.0.1:10249).
    #[arg(long, env = "SCM_METRICS_BIND_ADDRESS", value_parser = |text: &str| listen_address(text, METRICS_PORT), value_name = "ADDRESS")]
    pub(crate) metrics_bind_address: Option<SocketAddr>,
    /// Exit if the health or metrics address cannot be bound, instead of retrying.
    #[arg(long, env = "SCM_BIND_ADDRESS_HARD_FAIL", num_args = 0..=1, require_equals = true, default_missing_value = "true", action = ArgAction::Set, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    pub(crate) bind_address_hard_fail: Option<bool>,
    /// Interval for detecting external rule changes and retrying failed updates (default 30s).
    #[arg(long, env = "SCM_SYNC_PERIOD", value_name = "DURATION")]
    pub(crate) sync_period: Option<GoDuration>,
    /// Minimum interval between syncs (default 0s).
    #[arg(long, env = "SCM_MIN_SYNC_PERIOD", value_name = "DURATION")]
    pub(crate) min_sync_period: Option<GoDuration>,
    /// Takeover checks whose findings are only warnings: legacy-iptables, ipvs-firewall, ipvs-local-addresses, proxy-mode or all.
    #[arg(long, env = "SCM_IGNORE_TAKEOVER_CHECKS", value_name = "NAMES", value_delimiter = ',')]
    pub(crate) ignore_takeover_checks: Vec<String>,
}

/// One-off actions, which the command performs instead of running the proxy.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[command(next_help_heading = "One-off actions")]
pub struct OneOffArgs {
    /// Remove the nftables, iptables and IPVS rules of this proxy and of kube-proxy, and exit.
    #[arg(long, env = "SCM_CLEANUP", conflicts_with = "dry_run", default_value_t = false, num_args = 0..=1, require_equals = true, default_missing_value = "true", action = ArgAction::Set, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    pub cleanup: bool,
    /// Print the node's rules and exit; does not need root.
    #[arg(long, env = "SCM_DRY_RUN")]
    pub dry_run: bool,
    /// Output format of --dry-run.
    #[arg(
        long,
        short,
        env = "SCM_OUTPUT",
        value_name = "FORMAT",
        default_value = "nft",
        requires = "dry_run"
    )]
    pub output: RuleFormat,
    /// Read objects from files, directories or archives instead of a cluster.
    #[arg(
        long,
        short = 'f',
        visible_alias = "filename",
        env = "SCM_DUMP",
        value_name = "FILE",
        requires = "dry_run"
    )]
    pub dump: Option<PathBuf>,
}

/// How to recognize traffic from this node's pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum DetectLocalMode {
    /// By a source address in --cluster-cidr.
    #[value(name = "ClusterCIDR")]
    ClusterCidr,
    /// By a source address in the Node's pod CIDRs.
    #[value(name = "NodeCIDR")]
    NodeCidr,
    /// By the incoming bridge.
    #[value(name = "BridgeInterface")]
    BridgeInterface,
    /// By the name prefix of the incoming interface.
    #[value(name = "InterfaceNamePrefix")]
    InterfaceNamePrefix,
}

/// The output format of `--dry-run`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RuleFormat {
    /// Input for `nft -f`.
    Nft,
    /// Input for `iptables-restore`, in the layout of kube-proxy's iptables mode.
    Iptables,
    /// Input for `nft -j -f`.
    Json,
}
