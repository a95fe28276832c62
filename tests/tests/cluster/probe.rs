//! Tests `probe` on a cluster with upstream's controllers and kube-proxy, and with the faults that `hack/cluster/probe/plant.sh` sets up.
//!
//! The command runs in the cluster's own network namespace, so its connections cannot leave that namespace.

use std::thread;

use parking_lot::Mutex;
use serde_json::Value;

use crate::harness::Cluster;

const PROBE: &str = "service-controller-manager probe --image busybox:local";
/// How many probes run concurrently. Additional probes would only wait for the CPU.
const CONCURRENCY: usize = 4;

/// Each case has the arguments of `probe`, the expected problem code, and a part of the expected message. `probe` must report exactly that
/// problem. An empty code means that the Service is healthy.
const CAUSES: [(&str, &str, &str); 17] = [
    ("shop/closed", "NotListening", "or the process listens only on loopback; --inspect-backend"),
    ("shop/closed --inspect-backend", "NotListening", "127.0.0.1:8082"),
    ("shop/loopback --inspect-backend", "ListensOnLoopback", "listens only on 127.0.0.1:8082"),
    ("shop/hung", "NotAccepting", "the application hangs"),
    ("shop/guarded", "TrafficDropped", "Either NetworkPolicy deny or a firewall"),
    (
        "lax/firewall --host-network",
        "TrafficDropped",
        "drops the traffic. The endpoint's own node reaches the endpoint",
    ),
    ("shop/cross-node", "CrossNodeTrafficFails", "from n1 to n2, from n2 to n1"),
    ("shop/missing", "ProxyMissingOrStale", "the proxy on n2 is missing or stale"),
    ("shop/stale", "ProxyMissingOrStale", "from a pod on n2 (refused)"),
    ("shop/hairpin --inspect-backend", "HairpinFails", "from backend web-1 (timed out)"),
    ("shop/no-record", "DNSFails", "has no record"),
    ("shop/no-dns", "DNSFails", "Either cluster DNS is down"),
    ("shop/blocked", "NodePortBlocked", "from this machine (timed out)"),
    ("shop/unrouted", "ExternalAddressUnreachable", "203.0.113.2:80 from this machine (no route)"),
    ("shop/internal-local", "LocalPolicyDrops", "from a pod on n2"),
    ("shop/external-local", "LocalPolicyDrops", "on n2 from"),
    ("shop/sound --port 80 --node n1,n2 --inspect-backend", "", ""),
];

/// For each case: the arguments of `probe`, and a part of the error with which it must fail.
const ERRORS: [(&str, &str); 7] = [
    ("shop/sound --kubeconfig viewer.conf", "cannot create resource \"pods\""),
    (
        "shop/sound --kubeconfig minimal.conf --inspect-backend",
        "needs permission to patch pods/ephemeralcontainers",
    ),
    ("shop/sound --host-network", "--host-network needs a namespace with the privileged Pod Security level"),
    ("shop/sound --node n1,offline", "on offline cannot be scheduled: 0/3 nodes are available"),
    // The nodes have no resolver, and no route beyond their bridge.
    ("shop/sound --image registry.invalid/missing:1", "cannot pull its image"),
    ("shop/sound --image registry.invalid/pause:local", "--image must have BusyBox's tools"),
    ("shop/soud", "Service shop/soud not found; did you mean sound?"),
];

#[test]
#[ignore = "needs root and the tools of hack/install-tools.sh"]
fn probe_reports_each_injected_fault_as_the_only_problem_and_removes_its_objects() {
    let cluster = &Cluster::start_with_controllers("*");
    cluster.run_cluster_script(&["kube-proxy", "iptables"]);
    cluster.sh("hack/cluster/probe/plant.sh");
    cluster.sh(r#"for user in viewer minimal; do
        kubectl config view --raw -o json |
            jq --arg token "$(kubectl -n shop create token $user)" '.users[0].user = {$token}' >$user.conf
    done"#);

    let mut cases: Vec<Box<dyn Fn() + Send>> = vec![
        Box::new(|| prints_a_table_and_progress(cluster)),
        Box::new(|| works_with_the_minimal_permissions(cluster)),
        Box::new(|| a_dry_run_prints_valid_objects(cluster)),
        Box::new(|| cleans_up_on_ctrl_c(cluster)),
    ];
    cases.extend(ERRORS.map(|case| Box::new(move || assert_fails(cluster, case)) as _));
    cases.extend(CAUSES.map(|case| Box::new(move || assert_reports_cause(cluster, case)) as _));
    let cases = Mutex::new(cases);
    let next = || cases.lock().pop();
    thread::scope(|scope| {
        scope.spawn(|| the_cluster_cleans_up_after_a_kill(cluster));
        for _ in 0..CONCURRENCY {
            scope.spawn(|| std::iter::from_fn(next).for_each(|case| case()));
        }
    });
    // Only the killed probe has reached its deadline, so the other probes must have removed their objects themselves.
    let left = cluster.sh("kubectl get pods,jobs -A -o name");
    assert!(!left.contains("service-probe"), "{left}");
}

/// Returns the exit status, standard output and standard error.
fn probe(cluster: &Cluster, arguments: &str) -> (u8, String, String) {
    let command = if arguments.contains("--image") { "service-controller-manager probe" } else { PROBE };
    let output = cluster.sh(&format!(
        r#"log=$(mktemp -p .) status=0; {command} --timeout 1h {arguments} 2>"$log" || status=$?; echo "@@$status@@"; cat "$log""#
    ));
    let [out, status, err] = output.splitn(3, "@@").collect::<Vec<_>>()[..] else { panic!("{output}") };
    (status.parse().unwrap(), out.to_owned(), err.to_owned())
}

fn assert_reports_cause(cluster: &Cluster, (arguments, code, part): (&str, &str, &str)) {
    let (status, out, err) = probe(cluster, &format!("{arguments} -o json"));
    assert_eq!(status, u8::from(!code.is_empty()), "{arguments}: {out}{err}");
    let report: Value = serde_json::from_str(&out).unwrap();
    let findings = report["findings"].as_array().unwrap();
    if code.is_empty() {
        // Each of the 2 probe pods tests 2 endpoints, 2 node ports and 3 other targets. The backend tests 1 target, and this machine tests
        // 3 targets.
        let outcomes: Vec<_> =
            report["connections"].as_array().unwrap().iter().map(|item| &item["outcome"]).collect();
        assert_eq!(outcomes, ["Reached"; 18], "{out}");
    } else {
        let problems: Vec<_> =
            findings.iter().filter(|item| item["severity"] == "Problem").map(|item| &item["code"]).collect();
        assert_eq!(problems, [code], "{arguments}: {out}");
        assert!(findings[0]["message"].as_str().unwrap().contains(part), "{arguments}: {out}");
    }
}

fn assert_fails(cluster: &Cluster, (arguments, part): (&str, &str)) {
    let (status, out, err) = probe(cluster, arguments);
    let last = err.lines().last().unwrap_or_default();
    assert!(
        status == 2 && out.is_empty() && last.starts_with("error: ") && last.contains(part),
        "{arguments}: {status}{out}{err}"
    );
}

fn prints_a_table_and_progress(cluster: &Cluster) {
    let (status, out, err) = probe(cluster, "svc/headless -n shop");
    assert!(
        status == 0 && out.contains("pod on n1  pod on n2") && out.contains("6 of 8 tests passed"),
        "{out}{err}"
    );
    // On a busy machine, a warning about late handshakes can come first.
    assert!(out.starts_with("Warning ") && out.contains("Warning HeadlessPortMapping"), "{out}");
    assert!(err.contains("Finished from a pod on n2."), "{err}");
}

fn works_with_the_minimal_permissions(cluster: &Cluster) {
    let (status, out, err) = probe(cluster, "shop/sound --kubeconfig minimal.conf");
    assert!(
        status == 0 && out.contains("6 of 6 tests passed") && out.contains("nodes cannot be listed"),
        "{out}{err}"
    );
    assert!(err.contains("warning: if this command is killed"), "{err}");
}

fn a_dry_run_prints_valid_objects(cluster: &Cluster) {
    let accepted = cluster.sh(&format!(
        "{PROBE} shop/sound --dry-run | kubectl create --dry-run=server --warnings-as-errors -o name -f - | cut -d/ -f1"
    ));
    assert_eq!(accepted, "job.batch\npod\npod");
}

/// Signals a probe as soon as its pods exist, and returns its exit status and standard error.
fn signal(cluster: &Cluster, signal: &str, arguments: &str) -> String {
    cluster.sh(&format!(
        r#"mkfifo {signal}; {PROBE} {arguments} 2>{signal} & exec 3<{signal}; read -r waiting <&3
        kill -{signal} $!; wait $! || echo "status $?"; echo "$waiting"; cat <&3"#
    ))
}

fn cleans_up_on_ctrl_c(cluster: &Cluster) {
    let output = signal(cluster, "INT", "shop/no-dns --timeout 1h");
    assert!(
        output.starts_with("status 2\nWaiting for 2 pods") && output.contains("error: interrupted"),
        "{output}"
    );
}

fn the_cluster_cleans_up_after_a_kill(cluster: &Cluster) {
    let output = signal(cluster, "KILL", "kube-system/kube-dns --timeout 30s");
    assert!(output.starts_with("status 137\nWaiting for 2 pods"), "{output}");
    let count = "echo $(kubectl -n kube-system get pods,jobs -o name | grep -c service-probe) left";
    assert_eq!(cluster.sh(count), "3 left");
    cluster.until(count, "0 left");
}
