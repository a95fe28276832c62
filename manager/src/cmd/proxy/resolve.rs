//! Resolves the proxy's settings from flags and kube-proxy's configuration, without any I/O.

use std::{net::IpAddr, path::PathBuf, time::Duration};

use clap::ValueEnum as _;
use ipnet::IpNet;
use serde_json::{Value, json};
use service_api::address::Family;
use service_client::connect::ClusterLocation;
use service_client::protobuf::ContentType;
use service_proxy::{
    agent::Settings,
    config::{Backend, LocalTraffic, Mode, NodePortAddresses, RuleSettings},
    endpoint::ServiceKey,
    migrate::TakeoverCheck,
    plan::RuleLayout,
    scheduler::Scheduler,
    sysctl::Sysctls,
};

use super::{
    fields::{Fields, InvalidValue, items},
    node_ports::NodePorts,
};
use crate::args::proxy::{DISABLED, HEALTH_PORT, METRICS_PORT, NO_CIDR, listen_address};
use crate::args::{DetectLocalMode, LogFormat, LoggingArgs, ProxyArgs, ProxyFlag};

const IPTABLES: &str = "iptables";
const NFTABLES: &str = "nftables";
const IPVS: &str = "ipvs";
const EXCLUDE_CIDRS: &str = "ipvs.excludeCIDRs";

/// What the command does.
#[derive(Debug)]
pub(super) enum Action {
    Run,
    Version,
    DryRun,
    WriteConfig(PathBuf, Value),
    ShowEndpoints(ServiceKey),
    Preflight,
    Cleanup,
    InitOnly,
}

#[derive(Debug)]
pub(super) struct Resolved {
    pub(super) action: Action,
    /// The node name is empty unless it was overridden.
    pub(super) settings: Settings,
    pub(super) place: ClusterLocation,
    pub(super) content_type: ContentType,
    pub(super) logging: LoggingArgs,
    pub(super) oom_score_adj: i32,
    /// The flags and fields that were given but have no effect.
    pub(super) ignored: Vec<String>,
    /// The fields of the configuration file that this proxy does not recognize.
    pub(super) unknown: Vec<String>,
    pub(super) warnings: Vec<String>,
}

pub(super) fn resolve(
    args: &ProxyArgs,
    file: Option<&Value>,
    families: Vec<Family>,
) -> Result<Resolved, InvalidValue> {
    let flags = &args.table.0;
    let mut fields = Fields::new(file);
    // A field path such as `.syncPeriod` is relative to the section of the proxy mode. Flags with such a path wait until the mode is known.
    let (section_flags, other_flags): (Vec<_>, Vec<_>) =
        flags.iter().cloned().chain(typed_flags(args)).partition(|flag| flag.field.starts_with('.'));
    for ProxyFlag { name, field, value } in other_flags {
        fields.set(if field.is_empty() { format!("--{name}") } else { field.to_owned() }, name, value);
    }
    let mut settings = Settings { families, ..Settings::default() };
    settings.backend = fields.read("--backend", NFTABLES, "nftables or iptables", |text| {
        [Backend::Nftables, Backend::Iptables].into_iter().find(|backend| backend.as_str() == text)
    })?;
    if settings.backend == Backend::Nftables {
        settings.layout =
            fields.read("--rule-layout", "kube-proxy", "kube-proxy or shared", |text| text.parse().ok())?;
    }
    settings.ignored_checks = ignored_checks(&mut fields)?;
    let has_mode = flags.iter().any(|flag| flag.field == "mode" && !flag.value.trim().is_empty());
    settings.is_mode_unset = file.is_none() && !has_mode;
    let expected = "iptables, nftables or ipvs; --proxy-mode=iptables is kube-proxy's default";
    settings.mode = fields.read("mode", IPTABLES, expected, |text| {
        let name = if text.is_empty() { IPTABLES } else { text };
        [Mode::Iptables, Mode::Nftables, Mode::Ipvs].into_iter().find(|mode| mode.as_str() == name)
    })?;
    let mode = settings.mode.as_str();
    // If the file has only an `nftables` section, it was written for this proxy. That section is then used, whichever mode is set.
    let only_nftables = file.is_some_and(|file| {
        file.get(IPTABLES).is_none()
            && file.get(NFTABLES).is_some()
            && (mode != IPVS || file.get(IPVS).is_none())
    });
    let section = if only_nftables { NFTABLES } else { mode };
    for ProxyFlag { name, field, value } in section_flags {
        let uses_masquerade_section = field.starts_with(".masquerade") || name.starts_with(IPTABLES);
        fields.set(
            format!("{}{field}", if uses_masquerade_section { masquerade_section(section) } else { section }),
            name,
            value,
        );
    }
    settings.sysctls = conntrack(&mut fields)?;
    let (node_port_addresses, warning) = resolve_node_port_addresses(&mut fields, mode, &mut settings)?;
    let mut warnings = Vec::from_iter(warning.map(str::to_owned));
    if mode == IPVS {
        warnings.extend(ipvs_settings(&mut fields, &mut settings)?);
    }
    settings.ipvs.timeout = fields.duration("--ipvs-drain-timeout", "1h")?;
    // The previous proxy may have used IPVS, regardless of this proxy's mode.
    if fields.has(EXCLUDE_CIDRS) {
        match fields.read(EXCLUDE_CIDRS, json!([]), "comma-separated CIDRs", networks) {
            Ok(ranges) => settings.ipvs.excluded = ranges,
            // This is only a warning. Outside mode `ipvs`, kube-proxy ignores the field, so a file that works there may have any value.
            Err(error) => warnings.push(error.to_string()),
        }
    }
    settings = with_common_settings(&mut fields, section, node_port_addresses, settings)?;
    settings.probes = fields.read("--probe-bind-address", "", "IP:PORT", |text| {
        if text.is_empty() { Some(None) } else { text.parse().ok().map(Some) }
    })?;
    let node_ip: IpAddr = fields.read("bindAddress", "0.0.0.0", "an IP address", |text| text.parse().ok())?;
    settings.node_ip = Some(node_ip).filter(|ip| !ip.is_unspecified() && !ip.is_loopback());
    let kubeconfig = fields.text("clientConnection.kubeconfig").map(PathBuf::from);
    let place = ClusterLocation {
        file: args.kubeconfig.clone().or(kubeconfig),
        context: fields.text("--context"),
        server: fields.text("--master"),
    };
    let content_type = fields.read(
        "clientConnection.contentType",
        ContentType::default().as_str(),
        ContentType::CHOICES,
        |text| {
            // kube-proxy also accepts YAML and CBOR. Any server that supports those encodings supports JSON, so JSON is used instead.
            text.parse().ok().or_else(|| {
                matches!(text, "application/yaml" | "application/cbor").then_some(ContentType::Json)
            })
        },
    )?;
    let logging = LoggingArgs {
        verbosity: fields.count("logging.verbosity", 0)?,
        log_format: fields
            .read("logging.format", "text", "text or json", |text| LogFormat::from_str(text, false).ok())?,
        vmodule: Vec::new(),
    };
    let oom_score_adj = fields.read("oomScoreAdj", -999, "an integer from -1000 to 1000", |text| {
        text.parse().ok().filter(|score| (-1000..=1000).contains(score))
    })?;
    settings.configuration = Some(fields.effective.clone());
    let action = action(args, &mut fields)?;
    let (ignored, unknown) = fields.unread()?;
    Ok(Resolved { action, settings, place, content_type, logging, oom_score_adj, ignored, unknown, warnings })
}

/// Reads `--ignore-takeover-checks`. As in kubeadm's `--ignore-preflight-errors`, case does not matter, and `all` stands for every check.
fn ignored_checks(fields: &mut Fields) -> Result<Vec<TakeoverCheck>, InvalidValue> {
    let expected = "a list of legacy-iptables, ipvs-firewall, ipvs-local-addresses, proxy-mode or all";
    let checks_named = |name: &str| match name.to_ascii_lowercase().as_str() {
        "all" => Some(TakeoverCheck::ALL.to_vec()),
        name => TakeoverCheck::ALL.into_iter().find(|check| check.name() == name).map(|check| vec![check]),
    };
    fields.read("--ignore-takeover-checks", "", expected, |text| {
        Some(items(text).map(checks_named).collect::<Option<Vec<_>>>()?.concat())
    })
}

/// The configuration section that holds the masquerade settings. Mode `ipvs` has no such settings, and uses the section `iptables`.
fn masquerade_section(section: &str) -> &str {
    if section == IPVS { IPTABLES } else { section }
}

/// Applies the settings that only mode `ipvs` has, and returns the warnings about them.
fn ipvs_settings(fields: &mut Fields, settings: &mut Settings) -> Result<Vec<String>, InvalidValue> {
    let mut warnings = Vec::from_iter(ipvs_scheduler(fields, settings)?);
    if settings.layout == RuleLayout::Shared && settings.scheduler != Scheduler::Random {
        warnings.push(format!(
            "the scheduler {} gives every Service its own chains, which is slow with thousands of Services; to use the \
             shared layout, set --ipvs-scheduler=random",
            settings.scheduler
        ));
    }
    settings.sysctls.ip_forward = true;
    settings.sysctls.strict_arp = fields.boolean("ipvs.strictARP", false)?;
    Ok(warnings)
}

/// Sets the default scheduler of mode `ipvs`. Returns a warning if the back end has no equivalent of the configured scheduler.
fn ipvs_scheduler(fields: &mut Fields, settings: &mut Settings) -> Result<Option<String>, InvalidValue> {
    let name = fields.read("ipvs.scheduler", "rr", "a name", |text| Some(text.to_owned()))?;
    let backend = settings.backend;
    let equivalent = match name.as_str() {
        // `wrr` is weighted round robin. It equals `rr` here, because kube-proxy gives all endpoints the same weight.
        "" | "rr" | "wrr" => Some(Scheduler::RoundRobin),
        // With kube-proxy, the hash of `mh` includes the client's port. Connections are therefore spread as if at random.
        "mh" | "random" => Some(Scheduler::Random),
        "sh" if backend == Backend::Nftables => Some(Scheduler::SourceHash),
        _ => None,
    };
    settings.scheduler = equivalent.unwrap_or(Scheduler::RoundRobin);
    Ok(equivalent.is_none().then(|| {
        format!(
            "the {} back end has no equivalent of the IPVS scheduler {name:?}; using round robin",
            backend.as_str()
        )
    }))
}

/// Returns the flags that are set in [`ProxyArgs`], each with the configuration field that it overrides.
fn typed_flags(args: &ProxyArgs) -> impl Iterator<Item = ProxyFlag> {
    fn text(value: Option<impl ToString>) -> Option<String> {
        value.map(|value| value.to_string())
    }
    fn name(value: Option<impl clap::ValueEnum>) -> Option<String> {
        Some(value?.to_possible_value()?.get_name().to_owned())
    }
    let ProxyArgs { rules, running, logging, .. } = args;
    let list = |items: &[String]| Some(items.join(",")).filter(|text| !text.is_empty());
    let cidrs: Vec<String> =
        rules.cluster_cidr.iter().filter(|net| **net != NO_CIDR).map(IpNet::to_string).collect();
    [
        (
            "hostname-override",
            "hostnameOverride",
            args.hostname_override.clone().filter(|name| !name.is_empty()),
        ),
        (
            "kubeconfig",
            "clientConnection.kubeconfig",
            text(args.kubeconfig.as_ref().map(|file| file.display())),
        ),
        ("cluster-cidr", "clusterCIDR", list(&cidrs)),
        ("detect-local-mode", "detectLocalMode", name(rules.detect_local_mode)),
        ("pod-bridge-interface", "detectLocal.bridgeInterface", rules.pod_bridge_interface.clone()),
        (
            "pod-interface-name-prefix",
            "detectLocal.interfaceNamePrefix",
            rules.pod_interface_name_prefix.clone(),
        ),
        ("nodeport-addresses", "nodePortAddresses", list(&rules.nodeport_addresses)),
        ("masquerade-all", ".masqueradeAll", text(rules.masquerade_all)),
        ("masquerade-bit", ".masqueradeBit", text(rules.masquerade_bit)),
        ("service-proxy-name", "", rules.service_proxy_name.clone()),
        ("healthz-bind-address", "healthzBindAddress", text(running.healthz_bind_address)),
        ("metrics-bind-address", "metricsBindAddress", text(running.metrics_bind_address)),
        ("bind-address-hard-fail", "bindAddressHardFail", text(running.bind_address_hard_fail)),
        ("ignore-takeover-checks", "", list(&running.ignore_takeover_checks)),
        ("sync-period", ".syncPeriod", text(running.sync_period)),
        ("min-sync-period", ".minSyncPeriod", text(running.min_sync_period)),
        ("v", "logging.verbosity", text(Some(logging.verbosity).filter(|level| *level > 0))),
        (
            "log-format",
            "logging.format",
            name(Some(logging.log_format).filter(|format| *format != LogFormat::Text)),
        ),
        ("vmodule", "logging.vmodule", logging.vmodule.first().map(|_| String::new())),
    ]
    .into_iter()
    .filter_map(|(name, field, value)| Some(ProxyFlag { name, field, value: value? }))
}

/// Chooses the action. If several are requested, the least invasive one wins.
fn action(args: &ProxyArgs, fields: &mut Fields) -> Result<Action, InvalidValue> {
    if fields.text("--version").is_some_and(|value| value == "true" || value == "raw") {
        return Ok(Action::Version);
    }
    if args.one_off.dry_run {
        return Ok(Action::DryRun);
    }
    Ok(if fields.boolean("--preflight", false)? {
        Action::Preflight
    } else if fields.has("--show-endpoints") {
        Action::ShowEndpoints(fields.read("--show-endpoints", "", "NAMESPACE/NAME", |text| {
            text.split_once('/').map(|(namespace, name)| ServiceKey::new(namespace, name))
        })?)
    } else if let Some(file) = fields.text("--write-config-to") {
        Action::WriteConfig(file.into(), fields.effective.clone())
    } else if args.one_off.cleanup {
        Action::Cleanup
    } else if fields.boolean("--init-only", false)? {
        Action::InitOnly
    } else {
        Action::Run
    })
}

/// Chooses the addresses that serve node ports, and whether external IPs are served.
/// Also returns a warning if `nodePortAddresses` lists loopback addresses that will not be served.
fn resolve_node_port_addresses(
    fields: &mut Fields,
    mode: &str,
    settings: &mut Settings,
) -> Result<(NodePortAddresses, Option<&'static str>), InvalidValue> {
    let [external_ips, localhost_gate] =
        fields.gates([("AllowServiceExternalIPs", true), ("KubeProxyNFTablesLocalhostNodePorts", false)])?;
    let default = if mode == NFTABLES { "primary" } else { "all" };
    let ports = fields.read("nodePortAddresses", json!([]), "CIDRs, primary, localhost or all", |text| {
        NodePorts::parse(if text.is_empty() { default } else { text })
    })?;
    let requests_loopback = mode == NFTABLES && ports.names_loopback();
    let localhost = if mode == IPTABLES {
        fields.boolean("iptables.localhostNodePorts", true)?
    } else {
        requests_loopback && localhost_gate
    };
    settings.sysctls.route_localnet = localhost && ports.covers_localhost();
    settings.primary_node_ports = ports.with_primary;
    settings.ignore_external_ips = !external_ips;
    let warning = if localhost_gate {
        "node ports on loopback are served only for IPv4; use 127.0.0.1 instead of ::1"
    } else {
        "nodePortAddresses lists loopback, which mode nftables does not serve; to serve 127.0.0.1, add \
         --feature-gates=KubeProxyNFTablesLocalhostNodePorts=true"
    };
    Ok((ports.addresses, requests_loopback.then_some(warning)))
}

/// Adds the settings that every mode has.
fn with_common_settings(
    fields: &mut Fields,
    section: &str,
    node_port_addresses: NodePortAddresses,
    settings: Settings,
) -> Result<Settings, InvalidValue> {
    let mut address = |path, ip: &str, port_flag, default_port: u16| {
        let port: u16 = fields.read(port_flag, default_port, "a port", |text| text.parse().ok())?;
        let expected = "an IP address with an optional port";
        let address =
            fields.read(path, format!("{ip}:{port}"), expected, |text| listen_address(text, port).ok());
        address.map(|address| (address != DISABLED && port != 0).then_some(address))
    };
    let health = address("healthzBindAddress", "0.0.0.0", "--healthz-port", HEALTH_PORT)?;
    let metrics = address("metricsBindAddress", "127.0.0.1", "--metrics-port", METRICS_PORT)?;
    // The name is validated, because it becomes part of a label selector and of an nftables table name.
    let proxy_name = fields.read("--service-proxy-name", "", "a label value", |text| {
        let is_valid =
            text.len() < 64 && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
        is_valid.then(|| Some(text.to_owned()).filter(|name| !name.is_empty()))
    })?;
    let masquerade = masquerade_section(section);
    let sync_period = fields.duration(&format!("{section}.syncPeriod"), "30s")?;
    Ok(Settings {
        node_name: fields.text("hostnameOverride").unwrap_or_default().to_lowercase(),
        proxy_name,
        rules: RuleSettings {
            masquerade_all: fields.boolean(&format!("{masquerade}.masqueradeAll"), false)?,
            mark: fields.read(&format!("{masquerade}.masqueradeBit"), 14, "a bit from 0 to 31", |text| {
                1u32.checked_shl(text.parse().ok()?)
            })?,
            local_traffic: local_traffic(fields)?,
            node_port_addresses,
            ..settings.rules
        },
        health,
        metrics,
        bind_hard_fail: fields.boolean("bindAddressHardFail", false)?,
        // Generated configuration files use zero to mean the default.
        sync_period: if sync_period.is_zero() {
            settings.sync_period
        } else {
            sync_period.max(Duration::from_secs(1))
        },
        min_sync_period: fields.duration(&format!("{section}.minSyncPeriod"), "0s")?,
        ..settings
    })
}

fn networks(text: &str) -> Option<Vec<IpNet>> {
    items(text).map(|item| item.parse().ok().as_ref().map(IpNet::trunc)).collect()
}

fn local_traffic(fields: &mut Fields) -> Result<LocalTraffic, InvalidValue> {
    let nets = fields.read("clusterCIDR", "", "comma-separated CIDRs", networks)?;
    let expected = "ClusterCIDR, NodeCIDR, BridgeInterface or InterfaceNamePrefix";
    let mode = fields.read("detectLocalMode", "ClusterCIDR", expected, |text| {
        DetectLocalMode::from_str(text, false).ok()
    })?;
    // The name is inserted into an nft or iptables script, so quotes and spaces are rejected.
    let interface = |text: &str| {
        let is_valid = text.chars().all(|c| c.is_ascii_graphic() && !"\"'\\/".contains(c));
        (is_valid && (1..16).contains(&text.len())).then(|| text.to_owned())
    };
    Ok(match mode {
        DetectLocalMode::ClusterCidr if nets.is_empty() => LocalTraffic::Unknown,
        DetectLocalMode::ClusterCidr => LocalTraffic::ClusterCidrs(nets),
        DetectLocalMode::NodeCidr => LocalTraffic::NodeCidr,
        DetectLocalMode::BridgeInterface => {
            let expected = "an interface name (BridgeInterface requires --pod-bridge-interface)";
            LocalTraffic::Bridge(fields.read("detectLocal.bridgeInterface", "", expected, interface)?)
        }
        DetectLocalMode::InterfaceNamePrefix => {
            let expected = "a name prefix (InterfaceNamePrefix requires --pod-interface-name-prefix)";
            LocalTraffic::InterfacePrefix(fields.read(
                "detectLocal.interfaceNamePrefix",
                "",
                expected,
                interface,
            )?)
        }
    })
}

fn conntrack(fields: &mut Fields) -> Result<Sysctls, InvalidValue> {
    Ok(Sysctls {
        conntrack_max_per_core: fields.count("conntrack.maxPerCore", 32_768)?,
        conntrack_min: fields.count("conntrack.min", 131_072)?,
        tcp_established: fields.duration("conntrack.tcpEstablishedTimeout", "24h")?,
        tcp_close_wait: fields.duration("conntrack.tcpCloseWaitTimeout", "1h")?,
        tcp_be_liberal: fields.boolean("conntrack.tcpBeLiberal", false)?,
        udp: fields.duration("conntrack.udpTimeout", "0s")?,
        udp_stream: fields.duration("conntrack.udpStreamTimeout", "0s")?,
        ..Sysctls::default()
    })
}
