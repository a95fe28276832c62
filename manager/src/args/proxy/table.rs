//! A table of further flags for `proxy`. Their values stay text here, and are parsed later together with the configuration file.

use std::sync::LazyLock;

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};

/// A flag's name, its value name, the configuration field that it overrides (or an empty string), and its help text.
///
/// A field that starts with a dot belongs to the section of the proxy mode. In mode `iptables`, `.syncPeriod` means `iptables.syncPeriod`.
type Row = (&'static str, &'static str, &'static str, &'static str);

#[rustfmt::skip]
const GROUPS: [(&str, &[Row]); 6] = [
    ("Connection", &[
        ("context", "NAME", "", "The kubeconfig context to use"),
        ("kube-api-content-type", "TYPE", "clientConnection.contentType", "Preferred encoding of API traffic; use application/json to disable protobuf [default: application/vnd.kubernetes.protobuf]"),
        ("master", "URL", "", "Address of the API server, overriding the kubeconfig's"),
    ]),
    ("Rules", &[
        ("backend", "NAME", "", "How to program the kernel: nftables, or iptables (needs iptables-save and iptables-restore) [default: nftables]"),
        ("rule-layout", "NAME", "", "Layout of the nftables rules: kube-proxy, or shared (faster in large clusters) [default: kube-proxy]"),
        ("proxy-mode", "MODE", "mode", "The kube-proxy mode whose settings and defaults apply: iptables, nftables or ipvs; does not select --backend [default: iptables]"),
        ("bind-address", "IP", "bindAddress", "Override the node's primary IP address"),
        ("iptables-localhost-nodeports", "BOOL", "iptables.localhostNodePorts", "Serve node ports on 127.0.0.1 in mode iptables [default: true]"),
        ("iptables-masquerade-bit", "BIT", "iptables.masqueradeBit", "Same as --masquerade-bit, in modes iptables and ipvs"),
        ("ipvs-scheduler", "NAME", "ipvs.scheduler", "Default scheduler in mode ipvs: rr and wrr select round-robin, sh selects source-hash, mh and random select random [default: rr]"),
        ("ipvs-strict-arp", "BOOL", "ipvs.strictARP", "Set the sysctls arp_ignore and arp_announce as kube-proxy does, in mode ipvs"),
        ("ipvs-exclude-cidrs", "LIST", "ipvs.excludeCIDRs", "Never change or delete the IPVS virtual servers in these ranges"),
        ("ipvs-drain-timeout", "DURATION", "", "Time limit for IPVS connections left from kube-proxy; 0 ends them immediately [default: 1h]"),
    ]),
    ("Running", &[
        ("iptables-sync-period", "DURATION", ".syncPeriod", "Same as --sync-period"),
        ("iptables-min-sync-period", "DURATION", ".minSyncPeriod", "Same as --min-sync-period"),
        ("ipvs-sync-period", "DURATION", "ipvs.syncPeriod", "Same as --sync-period, in mode ipvs"),
        ("ipvs-min-sync-period", "DURATION", "ipvs.minSyncPeriod", "Same as --min-sync-period, in mode ipvs"),
        ("probe-bind-address", "ADDRESS", "", "IP:PORT of /startupz, /readyz, /livez and /metrics, served even while another proxy manages the node; off by default"),
        ("oom-score-adj", "NUMBER", "oomScoreAdj", "OOM score adjustment of the process, from -1000 to 1000 [default: -999]"),
    ]),
    ("Connection tracking", &[
        ("conntrack-max-per-core", "NUMBER", "conntrack.maxPerCore", "Raise the conntrack limit to this many entries per CPU; 0 leaves it unchanged [default: 32768]"),
        ("conntrack-min", "NUMBER", "conntrack.min", "Lower bound of the conntrack limit [default: 131072]"),
        ("conntrack-tcp-timeout-established", "DURATION", "conntrack.tcpEstablishedTimeout", "Idle timeout of TCP connections; 0 leaves it unchanged [default: 24h]"),
        ("conntrack-tcp-timeout-close-wait", "DURATION", "conntrack.tcpCloseWaitTimeout", "Timeout in CLOSE_WAIT; 0 leaves it unchanged [default: 1h]"),
        ("conntrack-tcp-be-liberal", "BOOL", "conntrack.tcpBeLiberal", "Accept out-of-window TCP segments"),
        ("conntrack-udp-timeout", "DURATION", "conntrack.udpTimeout", "Idle timeout of unreplied UDP flows"),
        ("conntrack-udp-timeout-stream", "DURATION", "conntrack.udpStreamTimeout", "Idle timeout of assured UDP flows"),
    ]),
    ("One-off actions", &[
        ("preflight", "BOOL", "", "Check the kernel, the back end, the API server, the permissions, the memory limit and a takeover from a running kube-proxy without changing anything, and exit"),
        ("init-only", "BOOL", "", "Set the sysctls and exit; needs a privileged container"),
        ("show-endpoints", "NAMESPACE/NAME", "", "Print the endpoints that nftables holds for a Service, and exit"),
        ("write-config-to", "FILE", "", "Write the effective configuration as a KubeProxyConfiguration, and exit"),
        ("version", "BOOL", "", "Print the version and exit"),
    ]),
    ("Accepted for compatibility with kube-proxy", &[
        ("boot-id-file", "FILES", "", NO_EFFECT),
        ("config-sync-period", "DURATION", "configSyncPeriod", NO_EFFECT),
        ("feature-gates", "LIST", "featureGates", "Only AllowServiceExternalIPs and KubeProxyNFTablesLocalhostNodePorts have an effect"),
        ("healthz-port", "PORT", "", "Default port of --healthz-bind-address; 0 disables the server"),
        ("metrics-port", "PORT", "", "Default port of --metrics-bind-address; 0 disables the server"),
        ("ipvs-tcp-timeout", "DURATION", "ipvs.tcpTimeout", NO_EFFECT),
        ("ipvs-tcpfin-timeout", "DURATION", "ipvs.tcpFinTimeout", NO_EFFECT),
        ("ipvs-udp-timeout", "DURATION", "ipvs.udpTimeout", NO_EFFECT),
        ("kube-api-burst", "NUMBER", "clientConnection.burst", NO_EFFECT),
        ("kube-api-qps", "NUMBER", "clientConnection.qps", NO_EFFECT),
        ("log-flush-frequency", "DURATION", "logging.flushFrequency", NO_EFFECT),
        ("log-json-info-buffer-size", "SIZE", "logging.options.json.infoBufferSize", NO_EFFECT),
        ("log-json-split-stream", "BOOL", "logging.options.json.splitStream", NO_EFFECT),
        ("log-text-info-buffer-size", "SIZE", "logging.options.text.infoBufferSize", NO_EFFECT),
        ("log-text-split-stream", "BOOL", "logging.options.text.splitStream", NO_EFFECT),
        ("machine-id-file", "FILES", "", NO_EFFECT),
        ("profiling", "BOOL", "enableProfiling", NO_EFFECT),
        ("proxy-port-range", "RANGE", "portRange", NO_EFFECT),
        ("show-hidden-metrics-for-version", "VERSION", "showHiddenMetricsForVersion", NO_EFFECT),
        ("alsologtostderr", "BOOL", "", NO_EFFECT),
        ("logtostderr", "BOOL", "", NO_EFFECT),
        ("log-file", "FILE", "", NO_EFFECT),
    ]),
];
const NO_EFFECT: &str = "Has no effect";

fn rows() -> impl Iterator<Item = (&'static str, Row)> {
    GROUPS.into_iter().flat_map(|(heading, rows)| rows.iter().map(move |row| (heading, *row)))
}

fn definitions() -> impl Iterator<Item = Arg> {
    static VARIABLES: LazyLock<Vec<String>> = LazyLock::new(|| {
        rows().map(|(_, (name, ..))| format!("SCM_{}", name.to_uppercase().replace('-', "_"))).collect()
    });
    rows().zip(VARIABLES.iter()).map(|((heading, (name, value, _, help)), variable)| {
        let mut arg = Arg::new(name)
            .long(name)
            .value_name(value)
            .help(help)
            .help_heading(heading)
            .action(ArgAction::Set);
        if name != "version" {
            arg = arg.env(variable.as_str());
        }
        match value {
            "BOOL" => arg.num_args(0..=1).require_equals(true).default_missing_value("true"),
            _ => arg.allow_negative_numbers(true),
        }
    })
}

/// The table's flags that appear on the command line.
#[derive(Debug)]
pub(crate) struct TableArgs(pub(crate) Vec<ProxyFlag>);

impl Args for TableArgs {
    fn augment_args(command: Command) -> Command {
        command.args(definitions())
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for TableArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let given = rows().filter_map(|(_, (name, _, field, _))| {
            Some(ProxyFlag { name, field, value: matches.get_one::<String>(name)?.clone() })
        });
        Ok(Self(given.collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|given| *self = given)
    }
}

/// A flag that was given on the command line, with its value.
#[derive(Debug, Clone)]
pub(crate) struct ProxyFlag {
    pub(crate) name: &'static str,
    /// The configuration field that the flag overrides. Empty if the flag has no such field.
    pub(crate) field: &'static str,
    pub(crate) value: String,
}

impl ProxyFlag {
    /// The configuration fields that have a flag in the table.
    pub(crate) fn fields() -> impl Iterator<Item = &'static str> {
        rows().map(|(_, (_, _, field, _))| field)
    }
}
