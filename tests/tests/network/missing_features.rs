//! Tests the proxy and its preflight check on kernels that lack a part of nftables. It also tests the preflight check with unusable flags.

use std::collections::BTreeSet;

use rstest::rstest;
use service_tests::{cli::user::has, servers::process::Process};

use crate::node::{
    BINARY, CLUSTER_IP, NODE_PORT, Node, SERVING, WAITING, from_client, get, sh, until, until_logged,
    until_status,
};

const FLAGS: &str = "--cluster-cidr=10.244.0.0/16 --probe-bind-address=127.0.0.1:10300";
const STARTUP: &str = "127.0.0.1:10300/startupz";
const READY: &str = "127.0.0.1:10300/readyz";
const HASHED_ADDRESS: &str = "10.96.0.78:80";
/// Together with `web`, this Service makes the proxy use every nftables expression that it can generate.
const HASHED_SERVICE: &str = "
apiVersion: v1
kind: Service
metadata: {name: hashed, annotations: {service-control-plane.io/scheduler: source-hash}}
spec: {type: LoadBalancer, clusterIP: 10.96.0.78, sessionAffinity: ClientIP, ports: [{port: 80}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: hashed, labels: {kubernetes.io/service-name: hashed}}
addressType: IPv4
ports: [{name: '', port: 8080}]
endpoints: [{addresses: [10.244.1.2], nodeName: n1}, {addresses: [10.244.1.3], nodeName: n1}]
";

/// Returns the expected behaviour when the kernel lacks this part of nftables. The string is the text that the proxy must log, which names
/// a kernel option or a chain. The flag is true if the proxy must still work.
fn expected_without(part: &str) -> (&'static str, bool) {
    match part {
        "hash" | "byteorder" => ("CONFIG_NFT_HASH", true),
        "redir" => ("CONFIG_NFT_REDIR", true),
        "match" | "counter" => ("cannot maintain KUBE-FORWARD", true),
        "ct" => ("CONFIG_NFT_CT", false),
        "fib" => ("CONFIG_NFT_FIB_IPV4", false),
        "masq" => ("CONFIG_NFT_MASQ", false),
        "numgen" => ("CONFIG_NFT_NUMGEN", false),
        "reject" => ("CONFIG_NFT_REJECT", false),
        _ if part.starts_with("nat") => ("CONFIG_NFT_NAT", false),
        _ => ("CONFIG_NF_TABLES_IPV4", false),
    }
}

async fn node_using_every_feature() -> Node {
    let node = Node::start().await;
    sh("ip -n pod addr add 10.244.1.3/24 dev eth0
        ip netns exec pod nft 'add table ip t; add chain ip t c { type nat hook prerouting priority 0; }; add rule ip t c dnat to 10.244.1.2'");
    node.lab.ok_with("create -f -", HASHED_SERVICE).await;
    let conditions = ["AddressAssigned", "Announced"].map(|kind| {
        serde_json::json!({"type": format!("service-control-plane.io/{kind}"), "status": "True", "reason": "Test", "message": "",
            "lastTransitionTime": "2026-01-01T00:00:00Z"})
    });
    let status = serde_json::json!({"status": {"loadBalancer": {"ingress": [{"ip": "203.0.113.7"}]}, "conditions": conditions}});
    node.lab.ok(&format!("patch service hashed --subresource=status --type=merge -p {status}")).await;
    node
}

/// Whether the process succeeded, and its output.
async fn wait_for_exit(process: Process) -> (bool, String) {
    let (status, output) = process.ended().await.unwrap();
    (status.success(), output)
}

fn warnings(log: &str) -> Vec<&str> {
    log.lines().filter(|line| line.contains("WARN")).collect()
}

/// The test first records which parts of nftables the proxy uses, and then runs the proxy without each part in turn.
///
/// If the proxy starts to use a new expression, this test fails until `node/proxy/src/nft/features.rs` checks whether the kernel
/// supports that expression.
#[rstest]
#[tokio::test]
#[ignore = "needs root, kubectl, Python and network tools"]
async fn a_missing_optional_feature_warns_and_a_missing_required_feature_keeps_the_old_rules(
    #[values("kube-proxy", "shared")] layout: &str,
) {
    let node = node_using_every_feature().await;
    let flags = format!("{FLAGS} --rule-layout={layout}");
    let mut observed = node.spawn_without("none", &flags);
    until_logged(&mut observed, SERVING).await;
    let log = observed.output();
    observed.terminate().await.unwrap();
    let parts: BTreeSet<&str> = log.lines().filter_map(|line| line.strip_prefix("uses ")).collect();
    assert!(
        ["numgen", "hash", "redir", "dynset", "nat@0"].iter().all(|part| parts.contains(part)),
        "{parts:?}"
    );
    let (optional, required): (Vec<&str>, Vec<&str>) =
        parts.into_iter().partition(|part| expected_without(part).1);

    node.start_our_proxy("--backend=iptables").await.terminate().await.unwrap();
    let previous = sh("nft -s list ruleset");
    for part in required {
        let (option, _) = expected_without(part);
        let mut ours = node.spawn_without(&format!("ip/{part}"), &flags);
        until_logged(&mut ours, "failed to sync").await;
        until(&format!("{option} for {part} in /readyz"), || get(READY).contains(option)).await;
        has(&get(STARTUP), &[option, "# 503"]);
        has(&ours.output(), &[option]);
        ours.terminate().await.unwrap();
        sh("nft delete table ip6 kube-proxy || true");
        let ipv4 =
            |rules: &str| rules.split("table ").filter(|table| table.starts_with("ip ")).collect::<String>();
        assert_eq!(ipv4(&sh("nft -s list ruleset")), ipv4(&previous), "without {part}");
        assert!(from_client(CLUSTER_IP).is_some(), "without {part}");
    }
    for part in optional {
        let mut ours = node.spawn_without(part, &flags);
        until_logged(&mut ours, SERVING).await;
        until_status(READY, "200").await;
        let log = ours.output();
        std::assert_matches!(warnings(&log)[..], [only] if only.contains(expected_without(part).0),
            "without {part}: {log}"
        );
        assert!(
            [CLUSTER_IP, HASHED_ADDRESS, "203.0.113.7:80"].into_iter().all(|to| from_client(to).is_some()),
            "without {part}"
        );
        ours.terminate().await.unwrap();
        sh("nft flush ruleset");
    }
}

#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy, Python and network tools"]
async fn a_waiting_proxy_fails_its_startup_probe_if_a_required_feature_is_missing() {
    let node = Node::start().await;
    let upstream = node.start_kube_proxy().await;
    let mut ours = node.spawn_without("numgen", FLAGS);
    until_logged(&mut ours, WAITING).await;
    until("the option in /startupz", || get(STARTUP).contains("CONFIG_NFT_NUMGEN")).await;
    has(&get(STARTUP), &["# 503"]);
    upstream.terminate().await.unwrap();
    until_logged(&mut ours, "failed to sync").await;
    assert!(sh("iptables-save").contains("KUBE-SVC") && from_client(NODE_PORT).is_some());
}

#[tokio::test]
#[ignore = "needs root, kubectl, Python and network tools"]
async fn a_family_needs_its_features_only_once_it_has_services() {
    let node = Node::start().await;
    let mut ours = node.spawn_without("ip6/fib", FLAGS);
    until_logged(&mut ours, SERVING).await;
    until_status(READY, "200").await;
    has(&ours.output(), &["CONFIG_NFT_FIB_IPV6", "the cluster has none"]);
    let service = "{apiVersion: v1, kind: Service, metadata: {name: six}, spec: {ipFamilies: [IPv6], ports: [{port: 80}]}}";
    node.lab.ok_with("create -f -", &format!("---\n{service}")).await;
    until("the option in /readyz", || get(READY).contains("CONFIG_NFT_FIB_IPV6")).await;
    // The proxy is ready as soon as `six` is gone, so `web` must be deleted first.
    node.lab.ok("delete service web six").await;
    until_status(READY, "200").await;
    assert!(from_client(NODE_PORT).is_none());
}

#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy, Python and network tools"]
async fn kube_proxy_rules_are_kept_until_our_proxy_can_program_every_service() {
    let node = Node::start().await;
    let set_policy = async |policy: &str| {
        node.lab
            .ok(&format!(r#"patch service web -p {{"spec":{{"externalTrafficPolicy":"{policy}"}}}}"#))
            .await;
    };
    set_policy("Local").await;
    node.start_kube_proxy().await.terminate().await.unwrap();
    // With `--nodeport-addresses=primary`, the `fib` expression is needed only for the traffic policy Local.
    let _ours = node.spawn_without("fib", &format!("{FLAGS} --nodeport-addresses=primary"));
    until("the Service in /readyz", || get(READY).contains("default/web")).await;
    until_status(STARTUP, "200").await;
    assert!(from_client(CLUSTER_IP).is_some() && from_client(NODE_PORT).is_some());
    set_policy("Cluster").await;
    until_status(READY, "200").await;
    until("kube-proxy's rules are gone", || !sh("iptables-save").contains("KUBE-SVC")).await;
    assert!(from_client(NODE_PORT).is_some());
}

#[tokio::test]
#[ignore = "needs root, kubectl, Python and network tools"]
async fn the_preflight_reports_each_problem_and_changes_nothing() {
    let node = Node::start().await;
    let serving = node.start_our_proxy(FLAGS).await;
    let before = sh("nft -s -a list ruleset");
    for (missing, flags, should_pass, text) in [
        ("nothing", "--rule-layout=shared", true, "the proxy can run on node n1"),
        ("nothing", "--backend=iptables", true, "the proxy can run on node n1"),
        ("nothing", "--masquerade-all", true, "built the rules"),
        ("redir", "", true, "CONFIG_NFT_REDIR"),
        ("fib", "--nodeport-addresses=primary", true, "externalTrafficPolicy: Local"),
        ("fib", "--nodeport-addresses=primary --rule-layout=shared", false, "CONFIG_NFT_FIB_IPV4"),
        ("numgen,masq", "", false, "CONFIG_NFT_MASQ and CONFIG_NFT_NUMGEN"),
        ("nothing", "--master=https://127.0.0.1:1", false, "127.0.0.1:1"),
        ("nothing", "--probe-bind-address=192.0.2.200:10300", false, "change --probe-bind-address"),
        ("nothing", "--probe-bind-address=127.0.0.1:10256", false, "--healthz-bind-address has that port"),
        ("nothing", "--hostname-override=absent", false, "check --hostname-override"),
        ("nothing", "--nodeport-addresses=198.51.100.0/24", true, "check --nodeport-addresses"),
    ] {
        let (passed, output) =
            wait_for_exit(node.spawn_without(missing, &format!("--preflight {flags}"))).await;
        assert!(passed == should_pass && output.contains(text), "{flags} without {missing}: {output}");
    }
    let without_tools =
        node.spawn("env", &format!("PATH=/nowhere {BINARY} proxy --preflight --backend=iptables"));
    let (passed, output) = wait_for_exit(without_tools).await;
    assert!(!passed && output.contains("cannot run iptables-save"), "{output}");
    assert_eq!(sh("nft -s -a list ruleset"), before);
    assert_eq!(warnings(&serving.output()), [""; 0]);
}
