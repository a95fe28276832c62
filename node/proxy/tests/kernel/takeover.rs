//! Tests a start with an existing table: kube-proxy's table, another program's table, or a table that a killed proxy left incomplete.

use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    thread,
    time::Instant,
};

use serde_json::json;
use service_api::address::Family;
use service_proxy::{
    nft::{
        netlink::Netlink,
        op::Op,
        run::{Kernel, RunError},
        wire::Snapshot,
    },
    sync::{Report, Syncer},
};

use crate::{
    namespace::Namespace,
    network::Network,
    proxy::sync_until_idle,
    rules::{list_table, sorted_blocks},
    scene::{Fixture, ready_endpoint, sample_fixture},
};

/// A table that kube-proxy left. It has two Services with outdated endpoints, one deleted Service, and one Service without endpoints.
const KUBE_PROXY_TABLE: &str = include_str!("left-by-kube-proxy.nft");

fn web_fixture() -> Fixture {
    let mut fixture = Fixture::new();
    let ports = json!([{"name": "http", "port": 80, "nodePort": 30080}]);
    fixture.set_service("web", &json!({"type": "NodePort", "clusterIPs": ["10.96.0.30"], "ports": ports}));
    fixture.set_slice(
        "web",
        "TCP",
        &json!([ready_endpoint("10.7.0.2", "one"), ready_endpoint("10.7.1.2", "two")]),
    );
    fixture
}

/// Accepts one connection and echoes what it receives.
fn echo(at: &Namespace, port: u16) {
    let listener = at.enter(|| TcpListener::bind(("0.0.0.0", port)).unwrap());
    thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut payload = [0; 4];
        while stream.read_exact(&mut payload).is_ok() {
            stream.write_all(&payload).unwrap();
        }
    });
}

fn round_trip(stream: &mut TcpStream, payload: [u8; 4]) -> [u8; 4] {
    let mut echoed = [0; 4];
    stream.write_all(&payload).unwrap();
    stream.read_exact(&mut echoed).unwrap();
    echoed
}

#[test]
#[ignore = "needs root, ip and nft"]
fn kube_proxys_table_is_taken_over_without_breaking_connections() {
    let (network, fresh) = (Network::new(), Namespace::new());
    let fixture = web_fixture();
    network.node.load(KUBE_PROXY_TABLE);
    // The old table sends connections to a port that the new table does not use.
    echo(&network.pod, 9090);
    let frontend: SocketAddr = "10.96.0.30:80".parse().unwrap();
    let mut stream = network.client.enter(|| TcpStream::connect(frontend).unwrap());
    assert_eq!(round_trip(&mut stream, *b"old?"), *b"old?");
    let (report, mut syncer) = network.node.enter(|| {
        let mut syncer = Syncer::new(Netlink::open().unwrap(), &[Family::V4]);
        (sync_until_idle(&mut syncer, &fixture, Instant::now()), syncer)
    });
    assert!(report.repairs > 0);
    assert_eq!(round_trip(&mut stream, *b"new!"), *b"new!");
    assert!(crate::network::request(&network.client, "10.96.0.30:80").ends_with("from 10.7.0.9"));
    // Unused chains are deleted a moment later. The table then equals a table that was written from scratch.
    syncer.run_overdue_work(Instant::now() + std::time::Duration::from_secs(2));
    fresh.enter(|| {
        sync_until_idle(&mut Syncer::new(Netlink::open().unwrap(), &[Family::V4]), &fixture, Instant::now())
    });
    assert_eq!(sorted_blocks(&list_table(&network.node, "ip")), sorted_blocks(&list_table(&fresh, "ip")));
}

#[test]
#[ignore = "needs root, ip and nft"]
fn a_table_of_an_unknown_program_is_left_unchanged() {
    let namespace = Namespace::new();
    namespace.load(
        "table ip kube-proxy { comment \"mine\"; chain input { type filter hook input priority 0; drop; }; }",
    );
    let before = list_table(&namespace, "ip");
    namespace.enter(|| {
        let mut syncer = Syncer::new(Netlink::open().unwrap(), &[Family::V4]);
        let fixture = web_fixture();
        let report = syncer.step(fixture.inputs(), Instant::now());
        let error = report.stopped.expect("the sync must fail, because the table belongs to another program");
        std::assert_matches!(error, RunError::Foreign { .. });
        assert!(error.to_string().contains("\"mine\""), "{error}");
        assert!(syncer.clean_up().is_err(), "the cleanup must not remove the table");
    });
    assert_eq!(list_table(&namespace, "ip"), before);
}

/// A kernel that fails after a number of transactions, to simulate a proxy that is killed.
struct FailingKernel {
    kernel: Netlink,
    transactions_left: usize,
}

impl Kernel for FailingKernel {
    fn apply(&mut self, ops: &[Op], family: Family) -> Result<usize, RunError> {
        let killed_error = || RunError::PermissionDenied(std::io::Error::other("killed"));
        self.transactions_left = self.transactions_left.checked_sub(1).ok_or_else(killed_error)?;
        self.kernel.apply(ops, family)
    }

    fn read(&mut self, family: Family) -> Result<Snapshot, RunError> {
        self.kernel.read(family)
    }

    fn generation(&mut self) -> Result<u32, RunError> {
        self.kernel.generation()
    }
}

#[test]
#[ignore = "needs root, ip and nft"]
fn a_restart_completes_a_partly_written_table() {
    let mut fixture = sample_fixture();
    fixture.add_services(700);
    let uninterrupted = Namespace::new();
    let transactions = uninterrupted.enter(|| {
        let mut syncer = Syncer::new(Netlink::open().unwrap(), &[Family::V4]);
        sync_until_idle(&mut syncer, &fixture, Instant::now()).transactions
    });
    assert!(transactions >= 3, "{transactions}");
    let desired = sorted_blocks(&list_table(&uninterrupted, "ip"));
    for transactions_left in 0..transactions {
        let namespace = Namespace::new();
        namespace.enter(|| {
            let now = Instant::now();
            let kernel = FailingKernel { kernel: Netlink::open().unwrap(), transactions_left };
            let report: Report = Syncer::new(kernel, &[Family::V4]).step(fixture.inputs(), now);
            assert!(report.stopped.is_some(), "{transactions_left}");
            let mut next = Syncer::new(Netlink::open().unwrap(), &[Family::V4]);
            let report = sync_until_idle(&mut next, &fixture, now);
            assert!(
                report.transactions <= transactions - transactions_left,
                "committed rules must not be written again: {report:?}"
            );
        });
        assert_eq!(
            sorted_blocks(&list_table(&namespace, "ip")),
            desired,
            "after {transactions_left} transactions"
        );
    }
}
