//! Recovery from changes by other programs, small socket buffers and rejected Services.

use std::{
    process::Command,
    time::{Duration, Instant},
};

use rstest::rstest;
use serde_json::json;
use service_nodeproxy::{
    nft::netlink::Netlink,
    plan::RuleLayout::{self, KubeProxy, Shared},
    sync::Syncer,
    track::Touched,
};

use crate::{
    namespace::{Namespace, repeat_during},
    proxy::{BOTH_FAMILIES, apply, assert_programmed, frontends, open, run_due_work, settle, start},
    scene::{Scene, remote_endpoints, sample_scene},
};

/// The default of `net.core.wmem_max` on most kernels, halved because the kernel doubles a requested size.
const SMALL_BUFFER: usize = 212_992 / 2;

fn with_small_buffers(namespace: &Namespace, layout: RuleLayout) -> Syncer<Netlink> {
    Syncer::new(namespace.enter(|| Netlink::open().unwrap().with_buffer_size(SMALL_BUFFER)), &BOTH_FAMILIES)
        .with_layout(layout)
}

fn large_affinity_service(scene: &mut Scene, timeout: u32) -> Touched {
    scene.slice("large", "TCP", &remote_endpoints(0..300));
    scene.service(
        "large",
        &json!({"clusterIPs": ["10.96.0.99"], "ports": [{"name": "http", "port": 80}],
        "sessionAffinity": "ClientIP", "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": timeout}}}),
    )
}

#[rstest]
#[tokio::test]
#[ignore = "needs root, ip and nft"]
async fn a_notification_triggers_the_repair(#[values(KubeProxy, Shared)] layout: RuleLayout) {
    let (namespace, scene) = (Namespace::new(), sample_scene());
    let kernel = namespace.enter(|| Netlink::open().unwrap());
    let notifications = kernel.notifications().unwrap();
    let mut syncer = Syncer::new(kernel, &BOTH_FAMILIES).with_layout(layout);
    let mut now = Instant::now();
    settle(&mut syncer, &scene, now);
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
        assert!(syncer.has_work(now) || syncer.due().is_some_and(|due| due <= now), "{edit}");
        syncer.overdue(now);
        assert!(settle(&mut syncer, &scene, now).put_right > 0, "{edit}");
        assert_programmed(&namespace, layout, &scene);
        assert_eq!(syncer.due(), None, "the repair itself does not count as interference");
    }
}

#[rstest]
#[ignore = "needs root, ip and nft"]
fn a_full_sync_restores_a_drop_verdict_that_was_replaced(
    #[values("accept", "return", "continue")] verdict: &str,
) {
    let (namespace, scene) = (Namespace::new(), sample_scene());
    start(&namespace, KubeProxy, &scene);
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
        assert!(settle(&mut open(&namespace, KubeProxy), &scene, Instant::now()).steps > 0, "{edit}");
        assert_programmed(&namespace, KubeProxy, &scene);
    }
}

#[rstest]
#[ignore = "needs root, ip and nft"]
fn changes_to_other_tables_delay_nothing(#[values(KubeProxy, Shared)] layout: RuleLayout) {
    let (namespace, mut scene) = (Namespace::new(), sample_scene());
    scene.add_services(1000);
    start(&namespace, layout, &scene);
    let churn = || {
        drop(
            namespace.run("nft", &["add table inet other; add chain inet other c; delete table inet other"]),
        );
    };
    repeat_during(churn, || {
        let mut syncer = start(&namespace, layout, &scene);
        churn();
        assert!(!syncer.suspect().unwrap());
        apply(&mut syncer, &mut scene, |scene| scene.slice("plain", "TCP", &remote_endpoints(0..5)));
        assert_eq!(frontends(&namespace, "plain")[0].endpoints.len(), 5);
    });
}

#[rstest]
#[ignore = "needs root, ip and nft"]
fn with_small_buffers_transactions_are_split_and_an_overflow_is_harmless(
    #[values(KubeProxy, Shared)] layout: RuleLayout,
) {
    let (namespace, mut scene) = (Namespace::new(), sample_scene());
    scene.add_services(400);
    let mut syncer = with_small_buffers(&namespace, layout);
    settle(&mut syncer, &scene, Instant::now());
    for timeout in [60, 61] {
        assert!(
            apply(&mut syncer, &mut scene, |scene| large_affinity_service(scene, timeout)).transactions > 1
        );
        assert_programmed(&namespace, layout, &scene);
    }
    // Every step of the next change fails, and the errors overflow the receive buffer.
    namespace.run("nft", &["flush ruleset"]);
    syncer.touch(&large_affinity_service(&mut scene, 62), scene.known());
    let report = run_due_work(&mut syncer, &scene, Instant::now() + Duration::from_secs(1));
    assert!(report.stopped.is_some() && report.refused.is_empty() && syncer.is_settled(), "{report:?}");
    assert_programmed(&namespace, layout, &scene);
}

#[test]
#[ignore = "needs root, ip and nft"]
fn a_service_that_cannot_be_programmed_affects_only_itself() {
    let (namespace, mut scene) = (Namespace::new(), sample_scene());
    scene.add_services(400);
    // This Service's single rule is larger than the send buffer.
    scene.slice("n200", "TCP", &remote_endpoints(0..8000));
    let mut syncer = with_small_buffers(&namespace, KubeProxy);
    let report = run_due_work(&mut syncer, &scene, Instant::now());
    let [(service, error)] = &report.refused[..] else { panic!("{report:?}") };
    assert!(service.name() == "n200" && report.stopped.is_none() && syncer.is_settled(), "{report:?}");
    assert!(error.to_string().contains("net.core.wmem_max") && error.to_string().len() < 200, "{error}");
    assert_eq!(["n199", "n200", "n201"].map(|name| frontends(&namespace, name).len()), [1, 0, 1]);
    apply(&mut syncer, &mut scene, |scene| scene.slice("n200", "TCP", &remote_endpoints(0..2)));
    assert_eq!(syncer.refused().count(), 0);
    assert_programmed(&namespace, KubeProxy, &scene);
}

#[test]
#[ignore = "needs root, ip and nft"]
fn an_element_that_the_proxy_could_not_have_written_is_harmless() {
    let (namespace, scene) = (Namespace::new(), sample_scene());
    start(&namespace, KubeProxy, &scene);
    namespace
        .run("nft", &["add element ip kube-proxy hairpin-connections { 10.1.1.1 . 10.2.2.2 . tcp . 1 }"]);
    assert_eq!(settle(&mut open(&namespace, KubeProxy), &scene, Instant::now()).steps, 0);
}

/// A process with threads cannot enter a user namespace, so the test runs itself again in a new process inside a user namespace.
#[test]
#[ignore = "needs unshare and user namespaces"]
fn a_user_namespace_is_enough() {
    const INSIDE: &str = "SCM_TEST_IN_USER_NAMESPACE";
    if std::env::var_os(INSIDE).is_none() {
        let output = Command::new("unshare")
            .args(["--user", "--map-root-user", "--net"])
            .arg(std::env::current_exe().unwrap())
            .args(["--ignored", "a_user_namespace_is_enough"])
            .env(INSIDE, "1")
            .output()
            .unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
        return;
    }
    let mut scene = sample_scene();
    scene.add_services(600);
    large_affinity_service(&mut scene, 60);
    for layout in [KubeProxy, Shared] {
        let steps = || {
            settle(
                &mut Syncer::new(Netlink::open().unwrap(), &BOTH_FAMILIES).with_layout(layout),
                &scene,
                Instant::now(),
            )
            .steps
        };
        assert!(steps() > 0);
        assert_eq!(steps(), 0);
    }
}
