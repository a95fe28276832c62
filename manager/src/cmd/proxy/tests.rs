use clap::{CommandFactory as _, FromArgMatches as _};
use rstest::rstest;
use service_proxy::{
    config::{LocalTraffic, Mode, NodePortAddresses},
    scheduler::Scheduler,
};

use super::*;
use crate::args::{Cli, Command, tests::without_variables};

/// Resolves `flags` together with a configuration file that contains `fields`, or without a file if `fields` is empty. The file has two
/// YAML documents, as kubeadm's files do.
fn resolve_settings(flags: &str, fields: &str) -> Result<Resolved, InvalidValue> {
    let matches = without_variables(Cli::command())
        .try_get_matches_from(["scm", "proxy"].into_iter().chain(flags.split_whitespace()))
        .unwrap();
    let Command::Proxy(args) = Cli::from_arg_matches(&matches).unwrap().command else { panic!("not proxy") };
    let text = format!(
        "kind: InitConfiguration\n---\napiVersion: kubeproxy.config.k8s.io/v1alpha1\nkind: KubeProxyConfiguration\n{fields}"
    );
    let file = (!fields.is_empty()).then(|| config_file::parse(&text).unwrap());
    resolve(&args, file.as_ref(), vec![Family::V4])
}

#[test]
fn flags_override_the_file() {
    let file = "clusterCIDR: '10.0.0.0/8, fd00::/64'\nhostnameOverride: Two\nnftables: {syncPeriod: 10s, masqueradeBit: 3}";
    let settings = resolve_settings("", file).unwrap().settings;
    assert_eq!(
        (settings.node_name.as_str(), settings.rules.mark, settings.sync_period.as_secs()),
        ("two", 8, 10)
    );
    std::assert_matches!(settings.rules.local_traffic, LocalTraffic::ClusterCidrs(nets) if nets.len() == 2);
    let settings =
        resolve_settings("--hostname-override=N1 --sync-period=1m --detect-local-mode=NodeCIDR", file)
            .unwrap()
            .settings;
    assert_eq!((settings.node_name.as_str(), settings.sync_period.as_secs()), ("n1", 60));
    assert_eq!(settings.rules.local_traffic, LocalTraffic::NodeCidr);
}

#[rstest]
#[case("", 10, "nftables.masqueradeBit")]
#[case("''", 10, "nftables.masqueradeBit")]
#[case("iptables", 10, "nftables.masqueradeBit")]
#[case("nftables", 3, "iptables.masqueradeBit")]
fn the_proxy_mode_selects_which_configuration_section_is_read(
    #[case] mode: &str,
    #[case] bit: u8,
    #[case] ignored: &str,
) {
    let resolved = resolve_settings(
        "",
        &format!("mode: {mode}\niptables: {{masqueradeBit: 10}}\nnftables: {{masqueradeBit: 3}}"),
    )
    .unwrap();
    assert_eq!((resolved.settings.rules.mark, resolved.settings.backend), (1 << bit, Backend::Nftables));
    assert_eq!(resolved.ignored, [ignored]);
}

#[rstest]
#[case::k3s(
    "--proxy-mode=iptables --healthz-bind-address=127.0.0.1 --conntrack-max-per-core=0 \
    --conntrack-tcp-timeout-established=0s --conntrack-tcp-timeout-close-wait=0s",
    "",
    0,
    0
)]
#[case::no_flags("", "", 32_768, 86_400)]
#[case::kops(
    "--conntrack-max-per-core=131072 --master=https://127.0.0.1 --oom-score-adj -998 --v=2",
    "",
    131_072,
    86_400
)]
#[case::kubeadm(
    "",
    "mode: ''\nclusterCIDR:\nconntrack: {maxPerCore: null}\niptables: {syncPeriod: 0s}",
    32_768,
    86_400
)]
#[case::kind(
    "",
    "metadata: {name: config}\nmode: iptables\nconntrack: {maxPerCore: 0}\niptables: {minSyncPeriod: 1s}",
    0,
    86_400
)]
#[case::eks(
    "--v=2",
    "mode: iptables\nudpIdleTimeout: 250ms\noomScoreAdj: -998\nconntrack: {tcpEstablishedTimeout: 24h0m0s}",
    32_768,
    86_400
)]
fn configurations_of_common_installers_get_the_defaults_of_mode_iptables(
    #[case] flags: &str,
    #[case] file: &str,
    #[case] per_core: u32,
    #[case] established: u64,
) {
    let Resolved { settings, unknown, .. } = resolve_settings(flags, file).unwrap();
    assert_eq!(
        (settings.rules.node_port_addresses, settings.sync_period.as_secs()),
        (NodePortAddresses::All, 30)
    );
    assert_eq!(
        (settings.sysctls.conntrack_max_per_core, settings.sysctls.tcp_established.as_secs()),
        (per_core, established)
    );
    assert!(settings.sysctls.route_localnet && unknown.is_empty(), "{unknown:?}");
}

#[rstest]
#[case("--proxy-mode=nftables")]
#[case("--iptables-localhost-nodeports=false")]
#[case("--proxy-mode=iptables --nodeport-addresses=10.0.0.0/8")]
#[case("--proxy-mode=nftables --nodeport-addresses=0.0.0.0/0")]
fn route_localnet_stays_off_unless_node_ports_need_it(#[case] flags: &str) {
    assert!(!resolve_settings(flags, "").unwrap().settings.sysctls.route_localnet);
}

#[rstest]
#[case("--proxy-mode=iptables --nodeport-addresses=primary,localhost", true, false)]
#[case("--proxy-mode=iptables --nodeport-addresses=primary,fd00::/8", false, false)]
#[case("--proxy-mode=nftables --nodeport-addresses=primary,localhost", false, true)]
#[case("--proxy-mode=nftables --nodeport-addresses=127.0.0.0/8", false, true)]
#[case(
    "--proxy-mode=nftables --nodeport-addresses=all,localhost --feature-gates=KubeProxyNFTablesLocalhostNodePorts=true",
    true,
    true
)]
#[case(
    "--proxy-mode=nftables --nodeport-addresses=all --feature-gates=KubeProxyNFTablesLocalhostNodePorts=true",
    false,
    false
)]
fn node_ports_on_loopback_are_served_or_cause_a_warning(
    #[case] flags: &str,
    #[case] served: bool,
    #[case] warns: bool,
) {
    let resolved = resolve_settings(flags, "").unwrap();
    assert_eq!((resolved.settings.sysctls.route_localnet, !resolved.warnings.is_empty()), (served, warns));
}

#[rstest]
#[case("--feature-gates=AllowServiceExternalIPs=false", "")]
#[case("", "featureGates: {AllowServiceExternalIPs: false}")]
fn a_feature_gate_disables_external_ips(#[case] flags: &str, #[case] file: &str) {
    let resolved = resolve_settings(flags, file).unwrap();
    assert!(resolved.settings.ignore_external_ips && resolved.ignored.is_empty(), "{resolved:?}");
}

#[rstest]
#[case("--ipvs-scheduler=sh", "", Scheduler::Random, 0)]
#[case("", "mode: ipvs\nipvs: {scheduler: ''}", Scheduler::RoundRobin, 0)]
#[case("--proxy-mode=ipvs --ipvs-scheduler=", "", Scheduler::RoundRobin, 0)]
#[case("--proxy-mode=ipvs --ipvs-scheduler=wrr", "", Scheduler::RoundRobin, 0)]
#[case("--ipvs-scheduler=sh", "mode: ipvs\nipvs: {scheduler: rr}", Scheduler::SourceHash, 0)]
#[case("", "mode: ipvs\nipvs: {scheduler: mh}", Scheduler::Random, 0)]
#[case("--rule-layout=shared", "mode: ipvs", Scheduler::RoundRobin, 1)]
#[case("--rule-layout=shared --ipvs-scheduler=random", "mode: ipvs", Scheduler::Random, 0)]
#[case("", "mode: ipvs\nipvs: {scheduler: lc}", Scheduler::RoundRobin, 1)]
#[case("--backend=iptables", "mode: ipvs\nipvs: {scheduler: sh}", Scheduler::RoundRobin, 1)]
fn mode_ipvs_selects_the_default_scheduler(
    #[case] flags: &str,
    #[case] file: &str,
    #[case] scheduler: Scheduler,
    #[case] warnings: usize,
) {
    let resolved = resolve_settings(flags, file).unwrap();
    assert_eq!((resolved.settings.scheduler, resolved.warnings.len()), (scheduler, warnings));
}

#[test]
fn mode_ipvs_reads_sync_periods_from_its_section_and_masquerading_from_the_iptables_section() {
    let file =
        "mode: ipvs\niptables: {masqueradeBit: 10, syncPeriod: 5s}\nipvs: {syncPeriod: 7s, strictARP: true}";
    let flags = "--masquerade-all --ipvs-min-sync-period=2s --iptables-min-sync-period=3s";
    let Resolved { settings, ignored, .. } = resolve_settings(flags, file).unwrap();
    assert_eq!((settings.rules.mark, settings.rules.masquerade_all), (1 << 10, true));
    assert_eq!((settings.sync_period.as_secs(), settings.min_sync_period.as_secs()), (7, 2));
    assert_eq!(
        (settings.rules.node_port_addresses, settings.sysctls.route_localnet),
        (NodePortAddresses::All, false)
    );
    assert_eq!(ignored, ["--iptables-min-sync-period", "iptables.syncPeriod"]);
    assert!(settings.sysctls.strict_arp);
}

#[test]
fn the_ipvs_drain_is_configured_in_every_mode() {
    let resolved =
        resolve_settings("--ipvs-drain-timeout=5m", "mode: nftables\nipvs: {excludeCIDRs: [10.0.0.0/8]}")
            .unwrap();
    assert_eq!(resolved.settings.ipvs.timeout.as_secs(), 300);
    assert_eq!(resolved.settings.ipvs.excluded, ["10.0.0.0/8".parse::<ipnet::IpNet>().unwrap()]);
    assert!(
        resolve_settings("--ipvs-exclude-cidrs=all", "").unwrap().warnings[0]
            .contains("--ipvs-exclude-cidrs")
    );
}

#[test]
fn the_deprecated_port_flags_apply() {
    let settings = resolve_settings("--healthz-port=1234 --metrics-port=0", "").unwrap().settings;
    assert_eq!((settings.health, settings.metrics), ("0.0.0.0:1234".parse().ok(), None));
}

#[test]
fn empty_values_and_addresses_without_ports_are_accepted() {
    let settings = resolve_settings(
        "--cluster-cidr= --metrics-bind-address= --cleanup=false",
        "healthzBindAddress: '::1'",
    )
    .unwrap()
    .settings;
    assert_eq!((settings.health, settings.metrics), ("[::1]:10256".parse().ok(), None));
    assert_eq!(settings.rules.local_traffic, LocalTraffic::Unknown);
}

#[test]
fn ignored_and_unknown_settings_are_reported() {
    let file =
        "clusterCidr: 10.0.0.0/8\nconntrack: {max: 0}\nfeatureGates: {A: false}\nipvs: {strictARP: false}";
    let resolved = resolve_settings("--profiling --profiling=false --vmodule=proxier*=4", file).unwrap();
    assert_eq!(resolved.ignored, ["featureGates.A", "--profiling", "--vmodule"]);
    assert_eq!(resolved.unknown, ["clusterCidr", "conntrack.max"]);
}

#[rstest]
#[case("", "mode: kernelspace", "--proxy-mode=iptables")]
#[case("--proxy-mode=REPLACE-WITH-MODE", "", "iptables, nftables or ipvs")]
#[case("", "clusterCIDR: 10.0.0.0", "clusterCIDR")]
#[case("", "conntrack: 5", "a mapping")]
#[case("", "iptables: {masqueradeBit: 32}", "iptables.masqueradeBit")]
#[case("", "detectLocalMode: BridgeInterface\ndetectLocal: {bridgeInterface: a -j DROP}", "interface name")]
#[case("--detect-local-mode=BridgeInterface", "", "--pod-bridge-interface")]
#[case("--conntrack-min=-1", "", "--conntrack-min")]
#[case("--show-endpoints=", "", "NAMESPACE/NAME")]
#[case("--nodeport-addresses=primary,secondary", "", "CIDRs, primary, localhost or all")]
#[case("--feature-gates=AllowServiceExternalIPs", "", "--feature-gates")]
#[case("--probe-bind-address=127.0.0.1", "", "IP:PORT")]
#[case("--service-proxy-name=a{b", "", "a label value")]
fn an_invalid_value_is_rejected_with_a_specific_message(
    #[case] flags: &str,
    #[case] file: &str,
    #[case] part: &str,
) {
    let error = resolve_settings(flags, file).unwrap_err().to_string();
    assert!(error.contains(part), "{error}");
}

#[test]
fn a_configuration_in_utf16_is_read() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let bytes: Vec<u8> = "\u{feff}mode: nftables".encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(&file, bytes).unwrap();
    assert_eq!(read_config(file.path()).unwrap(), "mode: nftables");
}

#[rstest]
#[case("", "", true)]
#[case("--proxy-mode=", "", true)]
#[case("--backend=iptables --master=https://api --iptables-sync-period=1s", "", true)]
#[case("--proxy-mode=iptables", "", false)]
#[case("", "mode: ''", false)]
fn only_a_flag_or_a_file_sets_the_mode(#[case] flags: &str, #[case] file: &str, #[case] is_unset: bool) {
    let settings = resolve_settings(flags, file).unwrap().settings;
    assert_eq!((settings.mode, settings.is_mode_unset), (Mode::Iptables, is_unset));
}

#[test]
fn ignored_takeover_checks_accumulate_and_an_unknown_name_lists_the_names() {
    use service_proxy::migrate::TakeoverCheck::{self, IpvsFirewall, LegacyIptables, ProxyMode};
    let ignored = |names: &str| {
        resolve_settings(&format!("--ignore-takeover-checks={names}"), "")
            .map(|resolved| resolved.settings.ignored_checks)
    };
    assert_eq!(ignored("").unwrap(), []);
    assert_eq!(ignored("all").unwrap(), TakeoverCheck::ALL);
    let repeated = ignored("Proxy-Mode,ipvs-firewall --ignore-takeover-checks=legacy-iptables");
    assert_eq!(repeated.unwrap(), [ProxyMode, IpvsFirewall, LegacyIptables]);
    let error = ignored("all,swap").unwrap_err().to_string();
    assert!(
        error.contains("swap") && TakeoverCheck::ALL.iter().all(|check| error.contains(check.name())),
        "{error}"
    );
}
