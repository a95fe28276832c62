//! Tests a full sync in the shared rule layout, with an endpoint map that is too large to dump cheaply.

use std::time::Instant;

use serde_json::json;
use service_api::address::Family;
use service_proxy::{
    nft::{netlink::Netlink, run::Kernel as _},
    plan::RuleLayout::Shared,
};

use crate::{
    namespace::Namespace,
    proxy::{assert_programmed, start_syncer, sync_until_idle},
    scene::{Fixture, remote_endpoints, sample_fixture},
};

/// One Service of each kind, plus a Service that has 32 frontends with 513 endpoints each. That number of endpoints is rounded up to the
/// size class of 1,024 slots.
fn large_fixture() -> Fixture {
    let mut fixture = sample_fixture();
    let external_ips: Vec<_> = (1..32).map(|n| format!("198.51.100.{n}")).collect();
    fixture.set_service(
        "large",
        &json!({"clusterIPs": ["10.96.0.99"], "externalIPs": external_ips, "ports": [{"name": "http", "port": 80}]}),
    );
    fixture.set_slice("large", "TCP", &remote_endpoints(0..513));
    fixture
}

#[test]
#[ignore = "needs root, ip and nft"]
fn a_restart_neither_dumps_nor_rewrites_the_endpoint_map() {
    let (namespace, fixture) = (Namespace::new(), large_fixture());
    start_syncer(&namespace, Shared, &fixture);
    let mut kernel = namespace.enter(|| Netlink::open().unwrap().with_buffer_size(212_992 / 2));
    kernel.read(Family::V4).unwrap();
    assert!(kernel.dumped_bytes() < 100_000, "{}", kernel.dumped_bytes());
    assert_programmed(&namespace, Shared, &fixture);
}

#[test]
#[ignore = "needs root, ip and nft"]
fn edits_of_the_map_are_repaired() {
    let (namespace, fixture) = (Namespace::new(), large_fixture());
    let mut syncer = start_syncer(&namespace, Shared, &fixture);
    let element =
        |verb, rest| format!("{verb} element ip kube-proxy endpoints {{ 10.96.0.99 . tcp . 80 . {rest} }}\n");
    // Each case is an external edit, with the number of steps that its repair takes.
    for (edit, steps) in [
        (element("delete", "7") + &element("add", "7 : 10.9.9.9 . 80"), 2),
        (element("add", "513 : 10.9.9.9 . 80"), 1),
        (element("add", "900 : 10.9.9.9 . 80"), 1),
        (element("delete", "512"), 1),
        ("delete element ip kube-proxy sizes { 10.96.0.99 . tcp . 80 . 1024 }".to_owned(), 1),
    ] {
        namespace.load(&edit);
        assert!(syncer.resync().unwrap());
        assert_eq!(sync_until_idle(&mut syncer, &fixture, Instant::now()).steps, steps, "{edit}");
    }
    assert_programmed(&namespace, Shared, &fixture);
}
