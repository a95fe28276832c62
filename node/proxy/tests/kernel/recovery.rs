//! Recovery from changes by other programs, small socket buffers and rejected Services.

use std::{
    process::Command,
    time::{Duration, Instant},
};

use rstest::rstest;
use serde_json::json;
use service_proxy::{
    nft::netlink::Netlink,
    plan::RuleLayout::{self, KubeProxy, Shared},
    sync::Syncer,
    track::Touched,
};

use crate::{
    namespace::{Namespace, repeat_during},
    proxy::{
        BOTH_FAMILIES, assert_programmed, change_and_sync, frontends, open_syncer, run_due_work,
        start_syncer, sync_until_idle,
    },
    scene::{Fixture, remote_endpoints, sample_fixture},
};

/// The default of `net.core.wmem_max` on most kernels, halved because the kernel doubles a requested size.
const SMALL_BUFFER: usize = 212_992 / 2;

fn with_small_buffers(namespace: &Namespace, layout: RuleLayout) -> Syncer<Netlink> {
    Syncer::new(namespace.enter(|| Netlink::open().unwrap().with_buffer_size(SMALL_BUFFER)), &BOTH_FAMILIES)
        .with_layout(layout)
}

fn large_affinity_service(fixture: &mut Fixture, timeout: u32) -> Touched {
    fixture.set_slice("large", "TCP", &remote_endpoints(0..300));
    fixture.set_service(
        "large",
        &json!({"clusterIPs": ["10.96.0.99"], "ports": [{"name": "http", "port": 80}],
        "sessionAffinity": "ClientIP", "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": timeout}}}),
    )
}

#[rstest]
#[tokio::test]
#[ignore = "needs root, ip and nft"]
async fn a_notification_triggers_the_repair(#[values(KubeProxy, Shared)] layout: RuleLayout) {
    let (namespace, fixture) = (Namespace::new(), sample_fixture());
    let kernel = namespace.enter(|| Netlink::open().unwrap());
    let notifications = kernel.notifications().unwrap();
    let mut syncer = Syncer::new(kernel, &BOTH_FAMILIES).with_layout(layout);
    let mut now = Instant::now();
    sync_until_idle(&mut syncer, &fixture, now);
    for edit in [
        "flush ruleset",
        "delete table ip6 kube-proxy",
        "flush table ip kube-proxy",
        "add table ip kube-proxy { flags dormant; }",
        "add chain ip kube-proxy filter-forward { policy drop; }",
        if layout == Shared {
            "flush map ip kube-proxy endpoints"
        } else {
            "flush map ip kube-proxy service-ips"
        },
    ] {
        namespace.run("nft", &[edit]);
        tokio::time::timeout(Duration::from_mins(1), notifications.readable()).await.unwrap();
        syncer.notified(now);
        now += Duration::from_millis(500);
        assert!(syncer.has_work(now) || syncer.next_deadline().is_some_and(|due| due <= now), "{edit}");
        syncer.run_overdue_work(now);
        assert!(sync_until_idle(&mut syncer, &fixture, now).repairs > 0, "{edit}");
        assert_programmed(&namespace, layout, &fixture);
        assert_eq!(syncer.next_deadline(), None, "the proxy's own repair must not trigger another repair");
    }
}

#[rstest]
#[ignore = "needs root, ip and nft"]
fn a_full_sync_restores_a_drop_verdict_that_was_replaced(
    #[values("accept", "return", "continue")] verdict: &str,
) {
    let (namespace, fixture) = (Namespace::new(), sample_fixture());
    start_syncer(&namespace, KubeProxy, &fixture);
    let (map, key) = ("ip kube-proxy no-endpoint-services", "10.96.0.8 . udp . 80");
    let chain = "ip kube-proxy cluster-ips-check";
    for edit in [
        format!(
            r#"delete element {map} {{ {key} }}; add element {map} {{ {key} comment "demo/away:http" : {verdict} }}"#
        ),
        format!(
            r#"flush chain {chain}
            add rule {chain} ip daddr @cluster-ips reject comment "Reject traffic to invalid ports of ClusterIPs"
            add rule {chain} ip daddr 10.96.0.0/12 {verdict} comment "Drop traffic to unallocated ClusterIPs""#
        ),
    ] {
        namespace.run("nft", &[&edit]);
        assert!(
            sync_until_idle(&mut open_syncer(&namespace, KubeProxy), &fixture, Instant::now()).steps > 0,
            "{edit}"
        );
        assert_programmed(&namespace, KubeProxy, &fixture);
    }
}

#[rstest]
#[ignore = "needs root, ip and nft"]
fn changes_to_other_tables_neither_block_a_sync_nor_trigger_a_repair(
    #[values(KubeProxy, Shared)] layout: RuleLayout,
) {
    let (namespace, mut fixture) = (Namespace::new(), sample_fixture());
    fixture.add_services(1000);
    start_syncer(&namespace, layout, &fixture);
    let change_another_table = || {
        drop(
            namespace.run("nft", &["add table inet other; add chain inet other c; delete table inet other"]),
        );
    };
    repeat_during(change_another_table, || {
        let mut syncer = start_syncer(&namespace, layout, &fixture);
        change_another_table();
        assert!(!syncer.resync().unwrap());
        change_and_sync(&mut syncer, &mut fixture, |fixture| {
            fixture.set_slice("plain", "TCP", &remote_endpoints(0..5))
        });
        assert_eq!(frontends(&namespace, "plain")[0].endpoints.len(), 5);
    });
}

#[rstest]
#[ignore = "needs root, ip and nft"]
fn with_small_buffers_transactions_are_split_and_an_overflow_is_harmless(
    #[values(KubeProxy, Shared)] layout: RuleLayout,
) {
    let (namespace, mut fixture) = (Namespace::new(), sample_fixture());
    fixture.add_services(400);
    let mut syncer = with_small_buffers(&namespace, layout);
    sync_until_idle(&mut syncer, &fixture, Instant::now());
    for timeout in [60, 61] {
        assert!(
            change_and_sync(&mut syncer, &mut fixture, |fixture| large_affinity_service(fixture, timeout))
                .transactions
                > 1
        );
        assert_programmed(&namespace, layout, &fixture);
    }
    // Every step of the next change fails, and the errors overflow the receive buffer.
    namespace.run("nft", &["flush ruleset"]);
    syncer.touch(&large_affinity_service(&mut fixture, 62), fixture.inputs());
    let report = run_due_work(&mut syncer, &fixture, Instant::now() + Duration::from_secs(1));
    assert!(report.stopped.is_some() && report.rejected.is_empty() && syncer.is_settled(), "{report:?}");
    assert_programmed(&namespace, layout, &fixture);
}

#[test]
#[ignore = "needs root, ip and nft"]
fn a_service_that_cannot_be_programmed_affects_only_itself() {
    let (namespace, mut fixture) = (Namespace::new(), sample_fixture());
    fixture.add_services(400);
    // This Service's single rule is larger than the send buffer.
    fixture.set_slice("n200", "TCP", &remote_endpoints(0..8000));
    let mut syncer = with_small_buffers(&namespace, KubeProxy);
    let report = run_due_work(&mut syncer, &fixture, Instant::now());
    let [(service, error)] = &report.rejected[..] else { panic!("{report:?}") };
    assert!(service.name() == "n200" && report.stopped.is_none() && syncer.is_settled(), "{report:?}");
    assert!(error.to_string().contains("net.core.wmem_max") && error.to_string().len() < 200, "{error}");
    assert_eq!(["n199", "n200", "n201"].map(|name| frontends(&namespace, name).len()), [1, 0, 1]);
    change_and_sync(&mut syncer, &mut fixture, |fixture| {
        fixture.set_slice("n200", "TCP", &remote_endpoints(0..2))
    });
    assert_eq!(syncer.rejected().count(), 0);
    assert_programmed(&namespace, KubeProxy, &fixture);
}

#[test]
#[ignore = "needs root, ip and nft"]
fn a_full_sync_ignores_a_hairpin_element_with_two_different_addresses() {
    let (namespace, fixture) = (Namespace::new(), sample_fixture());
    start_syncer(&namespace, KubeProxy, &fixture);
    namespace
        .run("nft", &["add element ip kube-proxy hairpin-connections { 10.1.1.1 . 10.2.2.2 . tcp . 1 }"]);
    assert_eq!(sync_until_idle(&mut open_syncer(&namespace, KubeProxy), &fixture, Instant::now()).steps, 0);
}

/// A process with threads cannot enter a user namespace, so the test runs itself again in a new process inside a user namespace.
#[test]
#[ignore = "needs unshare and user namespaces"]
fn syncing_works_in_a_user_namespace() {
    const INSIDE: &str = "SCM_TEST_IN_USER_NAMESPACE";
    if std::env::var_os(INSIDE).is_none() {
        let output = Command::new("unshare")
            .args(["--user", "--map-root-user", "--net"])
            .arg(std::env::current_exe().unwrap())
            .args(["--ignored", "syncing_works_in_a_user_namespace"])
            .env(INSIDE, "1")
            .output()
            .unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
        return;
    }
    let mut fixture = sample_fixture();
    fixture.add_services(600);
    large_affinity_service(&mut fixture, 60);
    for layout in [KubeProxy, Shared] {
        let steps = || {
            sync_until_idle(
                &mut Syncer::new(Netlink::open().unwrap(), &BOTH_FAMILIES).with_layout(layout),
                &fixture,
                Instant::now(),
            )
            .steps
        };
        assert!(steps() > 0);
        assert_eq!(steps(), 0);
    }
}
