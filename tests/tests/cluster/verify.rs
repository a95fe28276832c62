//! Test steps that run the `verify` command. The command spends most of its time waiting, and it must be safe on a cluster that is in use.
//! So each function takes a closure `meanwhile` with other test steps, and calls it while `verify` runs.

use std::thread;

use serde_json::Value;

use crate::harness::Cluster;

/// Makes the webhook choose every cluster IP and node port in the temporary namespace of `verify`.
const CREATE_POOL: &str = "kubectl apply -f - <<END
apiVersion: service-control-plane.io/v1alpha1
kind: ServicePool
metadata: {name: scratch}
spec:
  namespaceSelector: {matchExpressions: [{key: service-control-plane.io/verify-run, operator: Exists}]}
  addresses: [10.96.100.0/24]
  nodePorts: [{firstPort: 31000, lastPort: 31199}]
  lowerBand: {addresses: 16, nodePorts: 16}
END
kubectl wait --for=condition=Ready --timeout=2m servicepool/scratch";
/// The steps that every run skips. `dual-stack` needs a second IP family, and the other two steps would take too long.
const ALWAYS_SKIPPED: [&str; 3] = ["dual-stack", "service-cidr", "slice-split"];

/// Needs a cluster with none of our components.
pub(crate) fn passes_without_flags(cluster: &Cluster, meanwhile: impl FnOnce()) {
    // The nodes cannot pull images, so give their local BusyBox image the name of the image that `verify` uses by default. `sed` removes
    // the tag from that name, because containerd looks up the image without its tag.
    let image = cluster
        .sh(r"service-controller-manager verify --help | grep -oE '\S+@sha256:\w+' | sed 's/:[^:]*@/@/'");
    for node in ["n1", "n2"] {
        cluster.on_node(node, &format!("ctr images tag docker.io/library/busybox:local {image}"));
    }
    let report = Report::of_run(cluster, "", meanwhile);
    report.assert_skips(&[
        "components",
        "webhook",
        "load-balancer",
        "endpoint-health",
        "node-port-range",
        "ip-families",
        "port-records",
        "zone-hints",
        "pool",
    ]);
    report.assert_allocator_and_writer("kube-apiserver", "kube-controller-manager");
}

/// Needs the controllers, the ledger and the webhook.
pub(crate) fn passes_with_the_webhook_allocating(cluster: &Cluster, meanwhile: impl FnOnce()) {
    cluster.sh(CREATE_POOL);
    let report = Report::of_run(cluster, "--image busybox:local --pools", meanwhile);
    report.assert_skips(&["load-balancer", "endpoint-health", "zone-hints"]);
    report.assert_allocator_and_writer("the webhook", "service-controller-manager");
}

/// Needs the chart with every component enabled.
pub(crate) fn passes_with_all_components(cluster: &Cluster, meanwhile: impl FnOnce()) {
    cluster.sh("kubectl label nodes --all topology.kubernetes.io/zone=a");
    cluster.sh(CREATE_POOL);
    let report = Report::of_run(cluster, "--image busybox:local --pools", meanwhile);
    cluster.sh("kubectl label nodes --all topology.kubernetes.io/zone-; kubectl delete servicepool scratch");
    report.assert_skips(&[]);
    for name in [
        "controller-manager",
        "ledger",
        "webhook",
        "node-proxy",
        "load-balancer",
        "announcer",
        "endpoint-health",
    ] {
        report.assert_detail("components", &format!("kube-system/service-{name}:"));
    }
    report.assert_detail("pool", "the webhook filled");
    report.assert_allocator_and_writer("the webhook", "service-controller-manager");
}

/// The JSON output of a run that exited with status 0.
struct Report(Value);

impl Report {
    fn of_run(cluster: &Cluster, flags: &str, meanwhile: impl FnOnce()) -> Self {
        let output = thread::scope(|scope| {
            let run =
                scope.spawn(|| cluster.sh(&format!("service-controller-manager verify -o json {flags}")));
            meanwhile();
            run.join().unwrap()
        });
        let report: Value = serde_json::from_str(&output).unwrap();
        eprintln!("verify passed {} steps in {} s", report["passed"], report["seconds"]);
        Self(report)
    }

    fn steps(&self) -> impl Iterator<Item = &Value> {
        self.0["steps"].as_array().unwrap().iter()
    }

    fn detail(&self, name: &str) -> &str {
        self.steps().find(|step| step["name"] == name).and_then(|step| step["detail"].as_str()).expect(name)
    }

    fn assert_detail(&self, name: &str, expected: &str) {
        assert!(self.detail(name).contains(expected), "{name} lacks {expected:?}: {:#}", self.0);
    }

    /// Asserts that the steps in `skipped` and `ALWAYS_SKIPPED` were skipped, and that all other steps passed.
    fn assert_skips(&self, skipped: &[&str]) {
        for step in self.steps() {
            let is_skipped = skipped.iter().chain(&ALWAYS_SKIPPED).any(|name| step["name"] == *name);
            assert_eq!(step["result"], if is_skipped { "skip" } else { "pass" }, "{step}");
        }
    }

    /// Asserts which component allocated the cluster IPs and the node ports, and which wrote the slices.
    fn assert_allocator_and_writer(&self, allocator: &str, writer: &str) {
        let lines = self.detail("ranges").lines();
        let allocators: Vec<&str> =
            lines.filter_map(|line| Some(line.split_once("allocated by ")?.1)).collect();
        assert_eq!(allocators, [allocator; 2], "{:#}", self.0);
        assert_eq!(self.detail("slice-writer"), format!("EndpointSlices are written by {writer}"));
        assert_eq!(self.detail("endpoints-writer"), format!("Endpoints are written by {writer}"));
        self.assert_detail("conditions", writer);
        self.assert_detail("mirroring", writer);
    }
}
