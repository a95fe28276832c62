//! Tests faults while a node is handed over between our proxy and kube-proxy. For example, kube-proxy is slow or cannot sync, or another
//! process only looks like a proxy.

use std::{
    io::Write as _,
    net::TcpListener,
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixListener},
    },
    thread,
};

use rstest::rstest;
use rustix::thread::{Uid, set_thread_uid};
use service_tests::{cli::user::has, servers::process::Process};

use crate::node::{
    BINARY, METRICS, NODE_PORT, Node, SERVING, WAITING, from_client, get, sh, until, until_logged,
    until_status,
};

const CLUSTER_CIDR_FLAG: &str = "--cluster-cidr=10.244.0.0/16";
const NOT_SYNCED: &str = "kube-proxy runs but has not synced";
const HEALTH_CHECK: &str = "192.0.2.1:30078";

/// Puts a wrapper in front of `program` on `PATH`. The wrapper runs the shell command `fault` before each sync of the proxy's rules,
/// until `end_fault` is called.
fn inject_sync_fault(node: &Node, program: &str, fault: &str) {
    let dir = node.dir.path().display();
    let real = sh(&format!("command -v {program}"));
    let script = format!(
        r#"#!/bin/sh
case "$*" in *--noflush*|"-f -") input=$(cat) ;; *) exec {real} "$@" ;; esac
case "$input" in *KUBE-NODEPORTS*|*"add chain"*) if [ -e {dir}/fault ]; then {fault}; fi ;; esac
printf '%s\n' "$input" | {real} "$@"
"#,
        real = real.trim()
    );
    std::fs::write(node.dir.path().join("script"), script).unwrap();
    sh(&format!("cd {dir}; install script {program}; touch fault"));
}

fn end_fault(node: &Node) {
    std::fs::remove_file(node.dir.path().join("fault")).unwrap();
}

async fn make_local_load_balancer(node: &Node) {
    let spec =
        r#"{"spec":{"type":"LoadBalancer","externalTrafficPolicy":"Local","healthCheckNodePort":30078}}"#;
    node.lab.ok(&format!("patch service web -p {spec}")).await;
}

/// Asserts that a proxy still updates the rules. It toggles the endpoint's readiness, and checks that traffic stops and resumes.
async fn assert_follows_changes(node: &Node) {
    for ready in [false, true] {
        let endpoint =
            format!(r#"{{"addresses":["10.244.1.2"],"nodeName":"n1","conditions":{{"ready":{ready}}}}}"#);
        node.lab.ok(&format!(r#"patch endpointslice web -p {{"endpoints":[{endpoint}]}}"#)).await;
        until("the rules follow the endpoint", || from_client(NODE_PORT).is_some() == ready).await;
    }
}

async fn restart(node: &Node, old: Process, flags: &str) -> Process {
    assert!(old.terminate().await.unwrap().success());
    assert!(from_client(NODE_PORT).is_some(), "the exit removed the rules");
    node.start_our_proxy(flags).await
}

#[rstest]
#[case::ipv4("iptables", &["iptables-restore"])]
#[case::both_families("iptables", &["iptables-restore", "ip6tables-restore"])]
#[case::nftables("nftables", &["nft"])]
#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn our_proxy_keeps_serving_while_kube_proxy_cannot_sync(#[case] mode: &str, #[case] failing: &[&str]) {
    let node = Node::start().await;
    // This label makes kube-proxy sync its IPv6 rules, although there is no IPv6 Service.
    node.lab.ok("label node n1 topology.kubernetes.io/zone=z").await;
    node.configure(&format!("mode: {mode}\n{mode}: {{syncPeriod: 1s}}"), "");
    let mut ours = node.start_our_proxy(CLUSTER_CIDR_FLAG).await;
    for program in failing {
        inject_sync_fault(&node, program, "exit 1");
    }
    let mut upstream = node.spawn_kube_proxy();
    if mode == "iptables" {
        until_logged(&mut ours, NOT_SYNCED).await;
        assert_follows_changes(&node).await;
        assert!(!ours.output().contains(WAITING), "{}", ours.output());
    } else {
        // This kube-proxy writes no rules, so our proxy can detect it only by its ports. Stop our proxy until kube-proxy has bound them.
        until_logged(&mut upstream, "sync failed").await;
        ours.terminate().await.unwrap();
        until_status(METRICS, "200").await;
        ours = node.start_our_proxy(CLUSTER_CIDR_FLAG).await;
    }

    let mut ours = restart(&node, ours, CLUSTER_CIDR_FLAG).await;
    has(&ours.output(), &[NOT_SYNCED]);
    assert_follows_changes(&node).await;

    end_fault(&node);
    until("the proxy waits again", || ours.output().matches(WAITING).count() > 1).await;
    until("our table is gone", || mode == "nftables" || !sh("nft list tables").contains("ip kube-proxy"))
        .await;
    assert_follows_changes(&node).await;
    ours.check_running().unwrap();
}

/// Our proxy repeatedly searches for a running kube-proxy. This waits until it has completed `searches` more searches and acted on them.
///
/// Each search connects to the metrics port once, and begins only after the proxy has acted on the result of the previous search.
async fn until_searched(searches: u64) {
    sh("nft 'add table ip test; add counter ip test searches
        add chain ip test output { type filter hook output priority 0; }
        add rule ip test output ip daddr 127.0.0.1 tcp dport 10249 tcp flags == syn counter name searches'");
    until("the proxy keeps searching for kube-proxy", || {
        let counter = sh("nft list counter ip test searches");
        let begun = counter.split_whitespace().skip_while(|word| *word != "packets").nth(1).unwrap();
        begun.parse::<u64>().unwrap() > searches
    })
    .await;
}

/// Starts an API server that denies everything but its version, and returns the path of a kubeconfig for it.
fn denying_server(node: &Node) -> String {
    const VERSION: &str = r#"{"major":"1","minor":"34","gitVersion":"v1.34.0"}"#;
    const DENIAL: &str = r#"{"kind":"Status","status":"Failure","reason":"Forbidden","code":403}"#;
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let path = node.dir.path().join("denied");
    let kubeconfig = serde_json::json!({
        "current-context": "denied",
        "contexts": [{"name": "denied", "context": {"cluster": "denied"}}],
        "clusters": [{"name": "denied", "cluster": {"server": format!("http://{}", listener.local_addr().unwrap())}}],
    });
    std::fs::write(&path, kubeconfig.to_string()).unwrap();
    thread::spawn(move || {
        while let Ok((mut stream, _)) = listener.accept() {
            let mut request = [0; 4096];
            let _ = std::io::Read::read(&mut stream, &mut request);
            let (status, body) =
                if request.starts_with(b"GET /version") { (200, VERSION) } else { (403, DENIAL) };
            let _ = write!(stream, "HTTP/1.0 {status} \r\nContent-Type: application/json\r\n\r\n{body}");
        }
    });
    path.display().to_string()
}

#[rstest]
#[case::waiting(true, "")]
#[case::starting(false, "")]
#[case::chain_of_mode_ipvs(false, "nft flush ruleset; iptables -t nat -N KUBE-LOAD-BALANCER")]
#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn a_proxy_that_cannot_list_leaves_the_ports_to_a_restarting_kube_proxy(
    #[case] was_waiting: bool,
    #[case] change: &str,
) {
    let node = Node::start().await;
    let flags = format!("proxy {CLUSTER_CIDR_FLAG} --kubeconfig={}", denying_server(&node));
    let upstream = node.start_kube_proxy().await;
    let mut ours = if was_waiting {
        let mut ours = node.spawn(BINARY, &flags);
        until_logged(&mut ours, WAITING).await;
        upstream.terminate().await.unwrap();
        ours
    } else {
        upstream.terminate().await.unwrap();
        sh(change);
        node.spawn(BINARY, &flags)
    };
    until_logged(&mut ours, "code 403").await;
    // If our proxy were going to take over the node, it would do so after two searches.
    until_searched(2).await;
    let upstream = node.start_kube_proxy().await;
    assert!(!upstream.output().contains("address already in use"), "{}", ours.output());
    until_logged(&mut ours, WAITING).await;
}

#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn health_check_node_ports_stay_open_during_a_slow_first_sync() {
    let node = Node::start().await;
    make_local_load_balancer(&node).await;
    let mut ours = node.start_our_proxy(CLUSTER_CIDR_FLAG).await;
    let fault = node.dir.path().join("fault");
    inject_sync_fault(
        &node,
        "iptables-restore",
        &format!("while [ -e {} ]; do sleep 0.1; done", fault.display()),
    );
    let _upstream = node.spawn_kube_proxy();
    until("our proxy logs that kube-proxy has not synced", || {
        has(&get(HEALTH_CHECK), &["# 200"]);
        ours.output().contains(NOT_SYNCED)
    })
    .await;
    end_fault(&node);
    until_logged(&mut ours, WAITING).await;
    until_status(HEALTH_CHECK, "200").await;
    assert!(!ours.output().contains("firewall"), "{}", ours.output());
}

#[rstest]
#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn health_ports_stay_open_when_saved_kube_proxy_rules_are_restored(
    #[values("", "--backend=iptables")] backend: &str,
) {
    let node = Node::start().await;
    make_local_load_balancer(&node).await;
    let saved = node.dir.path().join("saved").display().to_string();
    let upstream = node.start_kube_proxy().await;
    sh(&format!("iptables-save >{saved}"));
    upstream.terminate().await.unwrap();
    let ours = node.start_our_proxy(&format!("{CLUSTER_CIDR_FLAG} {backend}")).await;
    sh(&format!("iptables-restore {saved}"));
    until("the saved rules are replaced", || {
        for url in [HEALTH_CHECK, "127.0.0.1:10256/healthz"] {
            has(&get(url), &["# 200"]);
        }
        ours.output().contains("save its rules again")
    })
    .await;
}

#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn health_ports_stay_open_until_the_exit_after_a_firewall_reload() {
    let node = Node::start().await;
    make_local_load_balancer(&node).await;
    let ours = node.start_our_proxy(CLUSTER_CIDR_FLAG).await;
    sh("nft flush ruleset");
    // The proxy releases this port while it suspects that kube-proxy has started.
    until_status(METRICS, "000").await;
    ours.signal("TERM").await.unwrap();
    until("the proxy exits", || {
        let responses = [HEALTH_CHECK, "127.0.0.1:10256/healthz"].map(get);
        let has_exited = ours.output().contains("leaving the rules in place");
        assert!(has_exited || responses.iter().all(|response| response.ends_with("200")), "{responses:?}");
        has_exited
    })
    .await;
    assert!(ours.ended().await.unwrap().0.success());
    assert!(from_client(NODE_PORT).is_some());
}

#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn changes_to_another_table_are_no_sign_of_kube_proxy() {
    const SUSPICION: &str = "kube-proxy may have started";
    let node = Node::start().await;
    let mut command = tokio::process::Command::new("sh");
    command.args(["-c", "for n in $(seq 5000); do nft add table ip other-$n; done"]);
    let neighbour = Process::start(command, &node.dir.path().join("neighbour")).unwrap();
    let mut ours = node.start_our_proxy(&format!("{CLUSTER_CIDR_FLAG} --v=4")).await;
    drop(neighbour);
    assert!(!ours.output().contains(SUSPICION), "{}", ours.output());
    sh("nft delete table ip kube-proxy");
    until_logged(&mut ours, SUSPICION).await;
}

#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn a_leftover_canary_chain_does_not_stop_updates_to_legacy_iptables() {
    let node = Node::start().await;
    node.use_iptables("legacy");
    let mut ours = node.start_our_proxy("--backend=iptables --sync-period=1s").await;
    sh("iptables -t nat -N KUBE-PROXY-CANARY");
    until_logged(&mut ours, "save its rules again").await;
    until("the canary is deleted", || !sh("iptables-save -t nat").contains("KUBE-PROXY-CANARY")).await;
    assert!(from_client(NODE_PORT).is_some());
    node.lab.ok("delete service web").await;
    until("the proxy applies changes", || from_client(NODE_PORT).is_none()).await;
}

#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn an_unprivileged_process_does_not_keep_the_proxy_waiting() {
    let node = Node::start().await;
    let bind = || {
        set_thread_uid(Uid::from_raw(65_534)).unwrap();
        let name = SocketAddr::from_abstract_name("service-controller-manager/kube-proxy").unwrap();
        (UnixListener::bind_addr(&name).unwrap(), TcpListener::bind("127.0.0.1:10256").unwrap())
    };
    let (_lock, health) = thread::spawn(bind).join().unwrap();
    thread::spawn(move || {
        while let Ok((mut stream, _)) = health.accept() {
            let _ = std::io::Read::read(&mut stream, &mut [0; 1024]);
            let _ = stream.write_all(b"HTTP/1.0 200 OK\r\n\r\n{\"lastUpdated\": \"\"}");
        }
    });
    // A process is named after the symbolic link through which it was started.
    let link = node.dir.path().join("kube-proxy").display().to_string();
    sh(&format!("ln -s $(command -v tail) {link}"));
    let mut impostor =
        node.spawn("setpriv", &format!("--bounding-set=-all --inh-caps=-all {link} -f /dev/null --"));
    let mut ours = node.spawn(BINARY, &format!("proxy {CLUSTER_CIDR_FLAG}"));
    until_logged(&mut ours, SERVING).await;
    assert!(from_client(NODE_PORT).is_some());
    impostor.check_running().unwrap();
}
