//! The iptables back end on a node that has a firewall.

use std::time::Instant;

use rstest::rstest;
use serde_json::json;
use service_proxy::{
    config::{LocalTraffic, NodePortAddresses},
    iptables::{IptablesSyncer, IptablesVariant},
    sync::Report,
};

use crate::{
    namespace::Namespace,
    network::{Network, request, request_with_short_timeout},
    proxy::BOTH_FAMILIES,
    scene::{Fixture, ready_endpoint, remote_endpoints, sample_fixture},
};

/// The iptables back end, running in a network namespace.
pub(crate) struct Iptables<'a> {
    namespace: &'a Namespace,
    syncer: IptablesSyncer,
}

pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

impl<'a> Iptables<'a> {
    /// Starts the back end and writes the rules for the test cluster `fixture`.
    pub(crate) fn start(namespace: &'a Namespace, fixture: &Fixture) -> Self {
        let syncer = namespace
            .enter(|| block_on(IptablesSyncer::open(&BOTH_FAMILIES, IptablesVariant::default())).unwrap());
        let mut started = Self { namespace, syncer };
        started.resync(fixture);
        started
    }

    fn try_resync(&mut self, fixture: &Fixture) -> Report {
        self.syncer.resync();
        self.namespace.enter(|| block_on(self.syncer.sync(fixture.inputs(), Instant::now())))
    }

    /// Runs the periodic sync, which must succeed.
    pub(crate) fn resync(&mut self, fixture: &Fixture) -> Report {
        let report = self.try_resync(fixture);
        assert!(report.stopped.is_none() && report.rejected.is_empty(), "{report:?}");
        report
    }
}

/// `iptables-save` prints no rules for a table that has this rule.
const INCOMPATIBLE_RULE: &str = "ct state established,related accept";
/// `iptables-save` fails on a table that has this rule.
const UNPARSABLE_RULE: &str = "meta mark set meta mark xor 0x10";

#[test]
#[ignore = "needs root, ip, nft and iptables"]
fn other_tables_are_not_read() {
    let network = Network::new();
    network.node.load(&format!(
        "table ip mangle {{ chain FORWARD {{ type filter hook forward priority -150; {UNPARSABLE_RULE}; }}; }}"
    ));
    Iptables::start(&network.node, &sample_fixture());
    assert!(request(&network.client, "10.96.0.1:80").ends_with("from 10.7.0.9"));
}

/// The back end cannot work without its jumps in the `nat` table, so an unreadable `nat` table fails the sync. An unreadable `filter` table
/// is tolerated.
#[rstest]
#[ignore = "needs root, ip, nft and iptables"]
fn a_resync_adds_no_duplicate_jumps_to_an_unreadable_table(
    #[values("filter", "nat")] table: &str,
    #[values(INCOMPATIBLE_RULE, UNPARSABLE_RULE)] rule: &str,
) {
    let (network, mut fixture) = (Network::new(), sample_fixture());
    let mut proxy = Iptables::start(&network.node, &fixture);
    network.node.load(&format!("add rule ip {table} OUTPUT {rule}"));
    let jumps = || network.node.run("nft", &["list table ip", table]).matches("jump KUBE-SERVICES").count();
    let before = jumps();
    fixture.set_slice("plain", "TCP", &json!([ready_endpoint("10.7.0.9", "one")]));
    for _ in 0..2 {
        let report = proxy.try_resync(&fixture);
        assert_eq!((jumps(), report.repairs), (before, 0));
        let error = report.stopped.map(|error| error.to_string());
        assert_eq!(error.is_some(), table == "nat", "{error:?}");
        assert!(
            error.is_none_or(|error| error.contains("table nat") && error.contains("--backend=nftables"))
        );
    }
    assert_eq!(request(&network.pod, "10.96.0.1:80"), "client from 10.7.0.2");
    // The firewall is reloaded without that rule.
    network.node.load("flush ruleset");
    proxy.resync(&fixture);
    assert_eq!(jumps(), before);
}

#[test]
#[ignore = "needs root, ip, nft and iptables"]
fn a_reloaded_older_ruleset_is_repaired() {
    let (network, mut fixture) = (Network::new(), Fixture::new());
    let set_service = |fixture: &mut Fixture, n: u16, range: &str| {
        fixture.settings.mark = 1 << n;
        fixture.set_service(
            "web",
            &json!({"type": "LoadBalancer", "clusterIPs": [format!("10.96.0.{n}")], "loadBalancerSourceRanges": [range],
            "ports": [{"name": "http", "port": 80, "nodePort": 30_000 + n}],
            "sessionAffinity": "ClientIP", "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": n}},
            "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.5"}]}}}),
        );
        fixture.set_slice("web", "TCP", &json!([ready_endpoint("10.7.0.2", "one")]));
    };
    let rules = || -> Vec<String> {
        let saved = network.node.run("iptables-save", &[]);
        saved.lines().filter(|line| line.starts_with("-A")).map(str::to_owned).collect()
    };
    set_service(&mut fixture, 1, "203.0.113.9/32");
    let mut proxy = Iptables::start(&network.node, &fixture);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, network.node.run("iptables-save", &[])).unwrap();
    set_service(&mut fixture, 2, "10.7.0.9/32");
    proxy.resync(&fixture);
    let desired = rules();
    network.node.run("iptables-restore", &[file.path().to_str().unwrap()]);
    assert!(proxy.resync(&fixture).repairs > 0);
    assert_eq!(rules(), desired);
    assert_eq!(request(&network.client, "10.96.0.2:80"), "pod from 10.7.0.9");
    assert_eq!(request(&network.outside, "192.168.7.1:30002"), "pod from 192.168.7.1");
    assert_eq!(request(&network.client, "192.0.2.5:80"), "pod from 192.168.7.1");
    assert_eq!(request_with_short_timeout(&network.outside, "192.0.2.5:80"), "nothing");
}

/// `iptables-save` prints almost every rule differently from how it was written, which must not count as a change.
#[rstest]
#[case(LocalTraffic::ClusterCidrs(vec!["10.7.0.1/15".parse().unwrap(), "::/0".parse().unwrap()]), NodePortAddresses::All)]
#[case(LocalTraffic::InterfacePrefix("cali".to_owned()), NodePortAddresses::Primary)]
#[ignore = "needs root, ip and iptables"]
fn intact_rules_are_not_rewritten(#[case] pods: LocalTraffic, #[case] node_ports: NodePortAddresses) {
    let (namespace, mut fixture) = (Namespace::new(), sample_fixture());
    namespace.run("sysctl", &["-qw", "net.ipv4.conf.all.route_localnet=1"]);
    (fixture.settings.local_traffic, fixture.settings.node_port_addresses) = (pods, node_ports);
    fixture.set_service(
        "sctp",
        &json!({"type": "LoadBalancer", "clusterIPs": ["10.96.0.9"], "externalTrafficPolicy": "Local",
        "healthCheckNodePort": 31000, "ports": [{"name": "http", "port": 80, "protocol": "SCTP"}]}),
    );
    fixture.set_slice("sctp", "SCTP", &remote_endpoints(0..130));
    let report = Iptables::start(&namespace, &fixture).resync(&fixture);
    assert_eq!((report.steps, report.repairs), (0, 0));
}

#[test]
#[ignore = "needs root, ip and iptables"]
fn pods_are_recognized_in_every_range_of_a_family() {
    let (network, mut fixture) = (Network::new(), sample_fixture());
    let ranges = ["10.8.0.1/16", "10.7.0.0/24", "10.7.1.2/32"].map(|net| net.parse().unwrap());
    fixture.settings.local_traffic = LocalTraffic::ClusterCidrs(ranges.to_vec());
    for name in ["plain", "np-local"] {
        fixture.set_slice(name, "TCP", &json!([ready_endpoint("10.7.1.2", "two")]));
    }
    let report = Iptables::start(&network.node, &fixture).resync(&fixture);
    assert_eq!((report.steps, report.repairs), (0, 0));
    assert_eq!(request(&network.client, "10.96.0.1:80"), "remote from 10.7.0.9");
    assert_eq!(request(&network.client, "192.168.7.1:30081"), "remote from 10.7.0.9");
    assert_eq!(request(&network.outside, "10.96.0.1:80"), "remote from 192.168.7.1");
}

#[test]
#[ignore = "needs root, ip and iptables"]
fn asymmetric_routes_work_if_the_node_sets_tcp_be_liberal() {
    let (network, fixture) = (Network::new(), sample_fixture());
    let Network { node, client, remote, .. } = &network;
    // The client's packets bypass the node, and the replies cross it.
    client.ip(&["link", "add", "direct", "type", "veth", "peer", "name", "direct", "netns", remote.name()]);
    for (namespace, ip) in [(client, "10.7.0.9/32"), (remote, "10.7.1.2/32")] {
        namespace.ip(&["link", "set", "direct", "up"]);
        namespace.ip(&["address", "add", ip, "dev", "direct"]);
        for link in ["all", "up0", "direct"] {
            namespace.run("sysctl", &["-qw", &format!("net.ipv4.conf.{link}.rp_filter=0")]);
        }
    }
    client.ip(&["route", "add", "10.7.1.2", "dev", "direct"]);
    let mut proxy = Iptables::start(node, &fixture);
    assert_eq!(request_with_short_timeout(client, "10.7.1.2:8080"), "nothing");
    node.run("sysctl", &["-qw", "net.netfilter.nf_conntrack_tcp_be_liberal=1"]);
    proxy.resync(&fixture);
    assert_eq!(request(client, "10.7.1.2:8080"), "remote from 10.7.0.9");
}
