//! Replays the terminal session of a training course about Services and kube-proxy. The commands run on the host (the "laptop") and on the
//! nodes of `lab --network`.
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

/// The environment variable with the path of kube-proxy, so that the session can also run against kube-proxy's rules.
const KUBE_PROXY: &str = "KUBE_PROXY_BINARY";
const TOOLS: [&str; 6] = ["ip", "nft", "conntrack", "curl", "xxd", "base32"];

/// Isolates the test from the host and returns kubectl.
async fn prepare() -> std::path::PathBuf {
    service_tests::require::private_namespaces();
    service_tests::require::programs(&TOOLS);
    program().await
}

#[tokio::test]
#[ignore = "needs root, kubectl, nft, conntrack, curl and xxd"]
async fn the_course_session_matches_its_transcript_with_our_proxy() {
    let program = prepare().await;
    session(Terminal::start(program, &[]).await).await;
}

/// The same expectations hold for kube-proxy, except for the exact text of its rules.
#[tokio::test]
#[ignore = "needs KUBE_PROXY_BINARY, root, kubectl, nft, conntrack, curl and xxd"]
async fn the_same_session_on_kube_proxy() {
    let proxy = service_tests::require::variable(KUBE_PROXY);
    let program = prepare().await;
    session(Terminal::start(program, &["--proxy-command", &proxy]).await).await;
}

async fn session(terminal: Terminal) {
    rules::a_service_and_the_proxys_configuration(&terminal).await;
    if terminal.built_in_proxy {
        rules::check_nftables_table(&terminal).await;
    }
    rules::the_map_follows_the_pods(&terminal).await;
    packets::requests_are_spread_over_the_pods(&terminal).await;
    rules::unready_and_terminating_pods(&terminal).await;
    rules::ensure_pod_on_first_node(&terminal).await;
    packets::connections_are_tracked(&terminal).await;
    packets::rejections(&terminal).await;
    packets::node_ports_and_their_policies(&terminal).await;
    rules::health_checks(&terminal).await;
    packets::affinity_and_local_pods(&terminal).await;
    rules::nearby_pods(&terminal).await;
    packets::dns_names(&terminal).await;
    rules::list_ip_addresses(&terminal).await;
    packets::forwarded_and_proxied(&terminal).await;
    terminal.laptop.person.server.stop().await.unwrap();
}
