//! Checks the kernel's table after a sync, as `nft` lists it.

use std::time::{Duration, Instant};

use rstest::rstest;
use serde_json::json;
use service_api::address::Family;
use service_proxy::{
    nft::{netlink::Netlink, render},
    plan::RuleLayout,
    sync::Syncer,
    track::Touched,
};

use crate::{
    load_balancers,
    namespace::Namespace,
    network::{Network, request},
    proxy::{BOTH_FAMILIES, start_syncer, sync_until_idle},
    scene::{ready_endpoint, sample_fixture},
    schedulers,
};

/// Returns the whole table as `nft` lists it, without handles.
pub(crate) fn list_table(namespace: &Namespace, nft_family: &str) -> String {
    namespace.run("nft", &["list", "table", nft_family, "kube-proxy"])
}

/// Splits a listing into its chains, sets and maps, and sorts them so that listings can be compared.
pub(crate) fn sorted_blocks(text: &str) -> Vec<String> {
    let text = text.replace("\n\t\t\t     ", " ");
    let mut blocks: Vec<String> =
        text.split("\n\n").map(|block| block.trim_matches(['}', '\n', '\t', ' ']).to_owned()).collect();
    blocks.sort();
    blocks
}

#[rstest]
#[ignore = "needs root, ip and nft"]
fn nft_builds_the_same_table_from_the_rendering_and_from_a_listing(
    #[values(RuleLayout::KubeProxy, RuleLayout::Shared)] layout: RuleLayout,
) {
    let [ours, rendered, restored] = std::array::from_fn(|_| Namespace::new());
    let mut fixture = sample_fixture();
    schedulers::add_scheduler_services(&mut fixture);
    load_balancers::set_service(&mut fixture, "True");
    let syncer = start_syncer(&ours, layout, &fixture);
    for (family, nft_family) in [(Family::V4, "ip"), (Family::V6, "ip6")] {
        let listing = list_table(&ours, nft_family);
        rendered.load(&render::table(syncer.table(family).unwrap(), family));
        restored.load(&listing);
        for theirs in [&rendered, &restored] {
            let theirs = sorted_blocks(&list_table(theirs, nft_family));
            assert_eq!(sorted_blocks(&listing).len(), theirs.len());
            for (ours, theirs) in sorted_blocks(&listing).iter().zip(&theirs) {
                assert_eq!(ours, theirs);
            }
        }
    }
}

#[test]
#[ignore = "needs root, ip and nft"]
fn a_restart_writes_nothing_and_foreign_edits_are_repaired() {
    let namespace = Namespace::new();
    let fixture = sample_fixture();
    namespace.enter(|| {
        let now = Instant::now();
        let mut syncer = Syncer::new(Netlink::open().unwrap(), &BOTH_FAMILIES);
        sync_until_idle(&mut syncer, &fixture, now);
        assert!(!syncer.resync().unwrap());
        // A new syncer knows nothing about the kernel's table, as after a restart.
        let mut restarted = Syncer::new(Netlink::open().unwrap(), &BOTH_FAMILIES);
        let report = sync_until_idle(&mut restarted, &fixture, now);
        assert_eq!((report.steps, report.repairs), (0, 0), "{report:?}");
        let before = list_table(&namespace, "ip");
        for edit in [
            "flush chain ip kube-proxy services",
            "add element ip kube-proxy cluster-ips { 10.1.2.3 }",
            "delete element ip kube-proxy service-ips { 10.96.0.1 . tcp . 80 }",
            "add chain ip kube-proxy service-XXXXXXXX-no/such/tcp/one",
            "delete table ip kube-proxy",
        ] {
            namespace.run("nft", &[edit]);
            assert!(syncer.resync().unwrap(), "{edit}");
            let report = sync_until_idle(&mut syncer, &fixture, now);
            if edit.starts_with("flush") {
                assert_eq!(
                    report.steps, 3,
                    "only the rules of the flushed chain must be rewritten: {report:?}"
                );
            }
            syncer.run_overdue_work(now + Duration::from_secs(2));
            assert_eq!(sorted_blocks(&list_table(&namespace, "ip")), sorted_blocks(&before), "{edit}");
        }
    });
}

#[test]
#[ignore = "needs root, ip and nft"]
fn a_readiness_change_is_one_transaction_of_three_steps() {
    let namespace = Namespace::new();
    let mut fixture = sample_fixture();
    namespace.enter(|| {
        let now = Instant::now();
        let mut syncer = Syncer::new(Netlink::open().unwrap(), &BOTH_FAMILIES);
        sync_until_idle(&mut syncer, &fixture, now);
        let one_unready = json!([ready_endpoint("10.7.0.2", "one"),
            {"addresses": ["10.7.1.2"], "nodeName": "two", "conditions": {"ready": false}}]);
        let touched: Touched = fixture.set_slice("plain", "TCP", &one_unready);
        syncer.touch(&touched, fixture.inputs());
        let report = sync_until_idle(&mut syncer, &fixture, now);
        assert_eq!((report.transactions, report.steps), (1, 3), "{report:?}");
        let chain = namespace.run("nft", &["list", "table", "ip", "kube-proxy"]);
        assert!(chain.contains("numgen random mod 1 map { 0 : 10.7.0.2 . 8080 }"), "{chain}");
        syncer.touch(&fixture.delete_service("plain"), fixture.inputs());
        sync_until_idle(&mut syncer, &fixture, now);
        syncer.run_overdue_work(now + Duration::from_secs(2));
        assert!(!list_table(&namespace, "ip").contains("demo/plain"));
        syncer.clean_up().unwrap();
        assert_eq!(namespace.run("nft", &["list", "tables"]), "");
    });
}

/// A packet that is in a chain's old rules during a commit finds their map empty. Deleting the rules that have such a map gives every packet
/// that experience.
#[test]
#[ignore = "needs root, ip and nft"]
fn a_connection_that_misses_the_map_of_endpoints_still_reaches_an_endpoint() {
    let network = Network::new();
    start_syncer(&network.node, RuleLayout::KubeProxy, &sample_fixture());
    for family in ["ip", "ip6"] {
        let listing = list_table(&network.node, family);
        let kept: Vec<&str> = listing.lines().filter(|line| !line.contains("numgen")).collect();
        network.node.load(&format!("delete table {family} kube-proxy\n{}\n", kept.join("\n")));
    }
    for (from, to, source) in [
        (&network.client, "10.96.0.1:80", "10.7.0.9"),
        (&network.client, "[fd00:96::1]:80", "fd00:70::9"),
        (&network.client, "10.96.0.6:80", "10.7.0.9"),
        (&network.outside, "192.168.7.1:30081", "203.0.113.9"),
    ] {
        assert_eq!(request(from, to), format!("pod from {source}"), "{to}");
    }
    let table = list_table(&network.node, "ip");
    assert!(table.contains("10.7.0.9 "), "session affinity must record the client: {table}");
}
