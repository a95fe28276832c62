//! Replays the terminal session of a training course about Services and kube-proxy. The commands run on the host (the "laptop") and on the
//! nodes of `lab --network`, a local cluster whose nodes are network namespaces.
//!
//! The test runs every kubectl, nft, conntrack and curl command of the course and checks the output. Addresses, ages and generated names
//! may vary.

#[path = "../../lab/walkthrough/manifests.rs"]
mod manifests;
mod packets;
mod rules;
mod terminal;

use service_tests::cli::kubectl::program;
use terminal::Terminal;

/// The environment variable that holds the path of kube-proxy. One test runs the session with kube-proxy instead of our proxy.
const KUBE_PROXY: &str = "KUBE_PROXY_BINARY";
const TOOLS: [&str; 6] = ["ip", "nft", "conntrack", "curl", "xxd", "base32"];

/// Isolates the test from the host and returns kubectl.
async fn isolate_and_find_kubectl() -> std::path::PathBuf {
    service_tests::require::private_namespaces();
    service_tests::require::programs(&TOOLS);
    program().await
}

#[tokio::test]
#[ignore = "needs root, kubectl, nft, conntrack, curl and xxd"]
async fn the_course_session_matches_its_transcript_with_our_proxy() {
    let program = isolate_and_find_kubectl().await;
    session(Terminal::start(program, &[]).await).await;
}

/// The same expectations hold for kube-proxy, except for the exact text of its rules.
#[tokio::test]
#[ignore = "needs KUBE_PROXY_BINARY, root, kubectl, nft, conntrack, curl and xxd"]
async fn the_same_session_on_kube_proxy() {
    let proxy = service_tests::require::variable(KUBE_PROXY);
    let program = isolate_and_find_kubectl().await;
    session(Terminal::start(program, &["--proxy-command", &proxy]).await).await;
}

async fn session(terminal: Terminal) {
    rules::create_services_and_check_proxy_config(&terminal).await;
    if terminal.uses_our_proxy {
        rules::check_nftables_table(&terminal).await;
    }
    rules::check_rules_after_scaling(&terminal).await;
    packets::check_load_balancing(&terminal).await;
    rules::check_unready_and_terminating_pods(&terminal).await;
    rules::ensure_pod_on_first_node(&terminal).await;
    packets::check_conntrack_entries(&terminal).await;
    packets::check_rejected_connections(&terminal).await;
    packets::check_node_ports_and_traffic_policies(&terminal).await;
    rules::check_health_check_node_port(&terminal).await;
    packets::check_session_affinity_and_local_policy(&terminal).await;
    rules::check_prefer_same_node(&terminal).await;
    packets::check_dns_names(&terminal).await;
    rules::list_ip_addresses(&terminal).await;
    packets::check_port_forward_and_api_proxy(&terminal).await;
    terminal.laptop.person.server.stop().await.unwrap();
}
