//! A full sync of a shared layout whose endpoint map is too large to dump cheaply.

use std::time::Instant;

use serde_json::json;
use service_api::address::Family;
use service_nodeproxy::{
    nft::{netlink::Netlink, run::Kernel as _},
    plan::RuleLayout::Shared,
};

use crate::{
    namespace::Namespace,
    proxy::{assert_programmed, settle, start},
    scene::{Scene, remote_endpoints, sample_scene},
};

/// One Service of each kind, plus a Service that has 32 frontends with 513 endpoints each. That number of endpoints is rounded up to the
/// size class of 1,024 slots.
fn large_scene() -> Scene {
    let mut scene = sample_scene();
    let external_ips: Vec<_> = (1..32).map(|n| format!("198.51.100.{n}")).collect();
    scene.service(
        "large",
        &json!({"clusterIPs": ["10.96.0.99"], "externalIPs": external_ips, "ports": [{"name": "http", "port": 80}]}),
    );
    scene.slice("large", "TCP", &remote_endpoints(0..513));
    scene
}

#[test]
#[ignore = "needs root, ip and nft"]
fn a_restart_neither_dumps_nor_writes_the_map() {
    let (namespace, scene) = (Namespace::new(), large_scene());
    start(&namespace, Shared, &scene);
    let mut kernel = namespace.enter(|| Netlink::open().unwrap().with_buffer_size(212_992 / 2));
    kernel.read(Family::V4).unwrap();
    assert!(kernel.dumped_bytes() < 100_000, "{}", kernel.dumped_bytes());
    assert_programmed(&namespace, Shared, &scene);
}

#[test]
#[ignore = "needs root, ip and nft"]
fn edits_of_the_map_are_repaired() {
    let (namespace, scene) = (Namespace::new(), large_scene());
    let mut syncer = start(&namespace, Shared, &scene);
    let element =
        |verb, rest| format!("{verb} element ip kube-proxy endpoints {{ 10.96.0.99 . tcp . 80 . {rest} }}\n");
    for (edit, steps) in [
        (element("delete", "7") + &element("add", "7 : 10.9.9.9 . 80"), 2),
        (element("add", "513 : 10.9.9.9 . 80"), 1),
        (element("add", "900 : 10.9.9.9 . 80"), 1),
        (element("delete", "512"), 1),
        ("delete element ip kube-proxy sizes { 10.96.0.99 . tcp . 80 . 1024 }".to_owned(), 1),
    ] {
        namespace.load(&edit);
        assert!(syncer.suspect().unwrap());
        assert_eq!(settle(&mut syncer, &scene, Instant::now()).steps, steps, "{edit}");
    }
    assert_programmed(&namespace, Shared, &scene);
}
