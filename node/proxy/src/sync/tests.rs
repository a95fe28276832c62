use std::time::{Duration, Instant};

use rstest::rstest;
use serde_json::json;
use service_api::address::Family;
use service_netlink::socket::SocketError;

use super::{writer::STEPS_PER_TRANSACTION, *};
use crate::{
    config::{NodeView, RuleSettings},
    nft::{
        testing::fake::{FakeError, FakeKernel},
        wire::Snapshot,
    },
    track::{Cluster, WatchEvent},
};

/// A fake kernel that can be configured to reject steps.
#[derive(Debug, Default)]
struct RejectingKernel {
    kernel: FakeKernel,
    generation: u32,
    /// Steps whose debug output contains this text are rejected.
    rejected_text: Option<String>,
    /// The error number for rejected steps. The default is `EINVAL`.
    errno: Option<i32>,
    /// Whether the next transaction fails as if another process had changed the table.
    simulates_interference: bool,
    transactions: Vec<usize>,
}

impl Kernel for RejectingKernel {
    fn apply(&mut self, ops: &[Op], _: Family) -> Result<usize, RunError> {
        let source = || std::io::Error::from_raw_os_error(self.errno.unwrap_or(22));
        if std::mem::take(&mut self.simulates_interference) {
            return Err(RunError::Conflict { step: String::new(), needs: None, source: source() });
        }
        let is_rejected =
            |op: &&Op| self.rejected_text.as_ref().is_some_and(|text| format!("{op:?}").contains(text));
        if let Some(op) = ops.iter().find(is_rejected) {
            return Err(RunError::from_socket(
                SocketError::Rejected { sequence: 0, source: source() },
                Some(op),
            ));
        }
        self.kernel.apply(ops).map_err(|error: FakeError| panic!("{error} in {ops:#?}")).unwrap();
        self.generation += 1;
        self.transactions.push(ops.len());
        Ok(ops.len())
    }

    fn read(&mut self, _: Family) -> Result<Snapshot, RunError> {
        // Reading an existing table is tested against a real kernel. This fake always starts again from no table.
        self.kernel = FakeKernel::default();
        Ok(Snapshot::default())
    }

    fn generation(&mut self) -> Result<u32, RunError> {
        Ok(self.generation)
    }
}

struct Fixture {
    cluster: Cluster,
    node: NodeView,
    settings: RuleSettings,
    syncer: Syncer<RejectingKernel>,
    now: Instant,
}

impl Fixture {
    fn new() -> Self {
        let mut cluster = Cluster::new("one");
        cluster.on_node(WatchEvent::Object(
            serde_json::from_value(json!({"metadata": {"name": "one"}})).unwrap(),
        ));
        Self {
            cluster,
            node: NodeView::default(),
            settings: RuleSettings::default(),
            syncer: Syncer::new(RejectingKernel::default(), &[Family::V4]),
            now: Instant::now(),
        }
    }

    /// Sets the Service with the number `n`. Its node port is `30000 + n % 2000`, and `endpoints` is the number of its endpoints.
    fn set_service(&mut self, n: usize, endpoints: usize) {
        let name = format!("s{n:05}");
        let service = json!({"metadata": {"namespace": "demo", "name": name}, "spec": {"type": "NodePort",
            "clusterIPs": [format!("10.96.{}.{}", n / 250, n % 250)], "ports": [{"port": 80, "nodePort": 30000 + n % 2000}]}});
        let endpoints: Vec<_> = (0..endpoints)
            .map(|e| json!({"addresses": [format!("10.{}.{}.{e}", n / 250, n % 250)], "nodeName": "two"}))
            .collect();
        let slice = json!({"metadata": {"namespace": "demo", "name": name, "labels": {"kubernetes.io/service-name": name}},
            "addressType": "IPv4", "ports": [{"name": "", "port": 8080}], "endpoints": endpoints});
        let mut touched =
            self.cluster.on_service(WatchEvent::Object(serde_json::from_value(service).unwrap()));
        touched.services.extend(
            self.cluster.on_slice(WatchEvent::Object(serde_json::from_value(slice).unwrap())).services,
        );
        self.touch(&touched);
    }

    fn delete_service(&mut self, n: usize) {
        let deleted = json!({"metadata": {"namespace": "demo", "name": format!("s{n:05}")}});
        let touched = self
            .cluster
            .on_service(WatchEvent::Deleted(serde_json::from_value(deleted["metadata"].clone()).unwrap()));
        self.touch(&touched);
    }

    fn touch(&mut self, touched: &Touched) {
        let inputs = PlanInputs { cluster: &self.cluster, node: &self.node, settings: &self.settings };
        self.syncer.touch(touched, inputs);
    }

    fn settle(&mut self) -> Report {
        let mut report = Report::default();
        for _ in 0..1000 {
            if !self.syncer.has_work(self.now) {
                return report;
            }
            let inputs = PlanInputs { cluster: &self.cluster, node: &self.node, settings: &self.settings };
            report.merge(self.syncer.step(inputs, self.now));
        }
        panic!("the syncer does not settle: {report:?}");
    }

    fn advance_seconds(&mut self, seconds: u64) -> Report {
        self.now += Duration::from_secs(seconds);
        let mut report = self.syncer.run_overdue_work(self.now);
        report.merge(self.settle());
        report
    }

    fn service_chain_count(&self) -> usize {
        self.syncer.kernel.kernel.chains.keys().filter(|name| name.contains('/')).count()
    }
}

#[test]
fn transactions_are_capped_and_a_change_writes_only_the_affected_service() {
    let mut fixture = Fixture::new();
    for n in 0..1000 {
        fixture.set_service(n, 3);
    }
    fixture.settle();
    let largest = *fixture.syncer.kernel.transactions.iter().max().unwrap();
    assert!(largest < 2 * STEPS_PER_TRANSACTION, "{largest}");
    assert_eq!(fixture.service_chain_count(), 2000);
    fixture.set_service(7, 2);
    let report = fixture.settle();
    assert_eq!((report.transactions, report.steps), (1, 3));
}

#[test]
fn a_service_cidr_change_updates_the_base_without_a_service_change() {
    let mut fixture = Fixture::new();
    fixture.set_service(1, 2);
    fixture.settle();
    let cidr = json!({"metadata": {"name": "more"}, "spec": {"cidrs": ["10.200.0.0/24"]}});
    let touched = fixture.cluster.on_cidr(WatchEvent::Object(serde_json::from_value(cidr).unwrap()));
    fixture.touch(&touched);
    assert!(
        fixture.settle().steps > 0,
        "the rule that drops unallocated addresses must be updated for the new range"
    );
    let touched = fixture.cluster.on_cidr(WatchEvent::ListEnded);
    fixture.touch(&touched);
    assert_eq!(fixture.settle().steps, 0);
}

#[test]
fn the_chains_of_a_deleted_service_are_removed_after_a_delay() {
    let mut fixture = Fixture::new();
    fixture.set_service(1, 2);
    fixture.settle();
    fixture.set_service(2, 2);
    // Two chains with four rules, and elements for the cluster IP, the Service and the node port.
    assert_eq!(fixture.settle().steps, 2 + 4 + 3);
    fixture.delete_service(2);
    // The three elements are deleted, and the two chains are flushed.
    assert_eq!(fixture.settle().steps, 3 + 2);
    assert_eq!(fixture.service_chain_count(), 4);
    assert!(fixture.syncer.next_deadline().is_some());
    assert_eq!(fixture.advance_seconds(2).steps, 2);
    assert_eq!(fixture.service_chain_count(), 2);
}

#[test]
fn a_chain_that_is_reused_before_its_deletion_is_kept() {
    let mut fixture = Fixture::new();
    fixture.set_service(1, 2);
    fixture.settle();
    fixture.delete_service(1);
    fixture.settle();
    fixture.set_service(1, 2);
    fixture.settle();
    fixture.advance_seconds(2);
    assert_eq!(fixture.service_chain_count(), 2);
}

#[test]
fn a_rejected_service_does_not_block_the_others() {
    let mut fixture = Fixture::new();
    fixture.set_service(0, 1);
    fixture.settle();
    fixture.syncer.kernel.rejected_text = Some("demo/s00002".to_owned());
    for n in 1..4 {
        fixture.set_service(n, 1);
    }
    let report = fixture.settle();
    assert_eq!(report.rejected.len(), 1);
    assert_eq!(report.rejected[0].0.as_str(), "demo/s00002");
    assert_eq!(fixture.service_chain_count(), 6);
    // The Service is retried with exponential backoff.
    assert_eq!(fixture.advance_seconds(1).rejected.len(), 1);
    assert!(fixture.advance_seconds(1).rejected.is_empty());
    fixture.syncer.kernel.rejected_text = None;
    assert!(fixture.advance_seconds(1).rejected.is_empty());
    assert_eq!(fixture.service_chain_count(), 8);
}

#[rstest]
fn a_rejected_service_does_not_stop_a_full_sync(
    #[values(1, 4, 300)] services: usize,
    #[values(2, 34)] errno: i32,
) {
    let mut fixture = Fixture::new();
    // Only the rule of the first Service is rejected, as if the kernel lacked a feature (ENOENT) or had reached a limit (ERANGE).
    fixture.syncer.kernel.rejected_text = Some("ip: 10.0.0.0,".to_owned());
    fixture.syncer.kernel.errno = Some(errno);
    for n in 0..services {
        fixture.set_service(n, 200 / services + 1);
    }
    for report in [fixture.settle(), fixture.advance_seconds(1)] {
        assert!(report.rejected.len() == 1 && report.stopped.is_none(), "{report:?}");
        assert!(report.rejected[0].1.to_string().len() < 250, "{report:?}");
    }
    assert_eq!(fixture.service_chain_count(), 2 * (services - 1));
    fixture.delete_service(0);
    fixture.settle();
    assert_eq!((fixture.syncer.rejected().count(), fixture.syncer.next_deadline()), (0, None));
}

#[test]
fn a_rejected_service_keeps_its_last_rules_through_a_full_sync() {
    let mut fixture = Fixture::new();
    fixture.set_service(1, 1);
    fixture.settle();
    fixture.syncer.kernel.rejected_text = Some("ip: 10.0.1.1,".to_owned());
    fixture.set_service(1, 2);
    assert_eq!(fixture.settle().rejected.len(), 1);
    fixture.syncer.kernel.generation += 1;
    assert!(fixture.syncer.resync().unwrap());
    assert!(fixture.settle().repairs > 0);
    assert_eq!((fixture.service_chain_count(), fixture.syncer.rejected().count()), (2, 1));
}

#[test]
fn a_table_that_another_process_changed_is_reread_and_repaired() {
    let mut fixture = Fixture::new();
    fixture.set_service(1, 1);
    fixture.settle();
    fixture.set_service(2, 1);
    fixture.syncer.kernel.simulates_interference = true;
    let report = fixture.settle();
    std::assert_matches!(report.stopped, Some(RunError::Conflict { .. }));
    assert_eq!(fixture.service_chain_count(), 4);
    assert!(!fixture.syncer.resync().unwrap());
    fixture.syncer.kernel.generation += 1;
    assert!(fixture.syncer.resync().unwrap());
}

#[test]
fn deleting_one_of_two_services_with_the_same_node_port_gives_the_port_to_the_other() {
    let mut fixture = Fixture::new();
    fixture.set_service(5, 1);
    fixture.set_service(2005, 1);
    fixture.settle();
    fixture.delete_service(5);
    fixture.settle();
    let elements = &fixture.syncer.kernel.kernel.elements;
    let node_port =
        elements.values().find(|element| element.container.name() == "service-nodeports").unwrap();
    assert!(format!("{:?}", node_port.verdict).contains("s02005"), "{node_port:?}");
}
