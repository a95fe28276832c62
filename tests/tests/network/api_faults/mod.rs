//! Tests the same API faults against every consumer of the API: the controllers, the ledger (which tracks allocated IP addresses and node
//! ports), the webhook, the node proxy, the web UI and the commands.
//!
//! Each wait in these tests gives up after two minutes. A watch's own timeout is five minutes, so a consumer must detect a dead watch
//! before that timeout in order to pass.

mod consumers;
mod gateway;
mod old_servers;

use std::time::{Duration, Instant};

use rstest::rstest;
use service_tests::{
    eventually::eventually,
    require,
    servers::{
        api_server::ApiServer,
        http::{Client, Target},
    },
};
use tempfile::TempDir;
use tokio::time::sleep;

use consumers::{BINARY, Consumers, Setup, nft, secure_port_client, until};
use gateway::{Fault, Gateway};

const WITH_PROXY: Setup = Setup { proxy: true, http1: false, protobuf: false };
const WITH_PROTOBUF: Setup = Setup { protobuf: true, ..WITH_PROXY };

struct Fixture {
    consumers: Consumers,
    gateway: Gateway,
    server: ApiServer,
    _dir: TempDir,
}

impl Fixture {
    async fn start(setup: Setup) -> Self {
        if setup.proxy {
            require::programs(&["nft"]);
            require::private_namespaces();
            add_default_route();
        }
        let (dir, server) = (tempfile::tempdir().unwrap(), server(setup).await);
        let gateway = Gateway::start(server.target.clone(), dir.path()).await;
        let mut consumers = Consumers::start(&gateway.kubeconfig(), dir.path(), setup).await;
        consumers.until_changes_seen(&server.client).await;
        assert_eq!(gateway.has_carried_protobuf(), setup.protobuf);
        Self { consumers, gateway, server, _dir: dir }
    }

    async fn until_recovered(&mut self, fault: &str) {
        let start = Instant::now();
        self.consumers.until_changes_seen(&self.server.client).await;
        println!("{fault}: all consumers recovered after {:.1?}", start.elapsed());
    }

    /// Applies a fault to all watches for about a second. Returns the number of requests per watch, and how many seconds actually passed.
    async fn apply_fault(&self, fault: Fault) -> (usize, usize) {
        let start = Instant::now();
        self.gateway.set_fault(fault);
        self.gateway.reset_connections();
        sleep(Duration::from_secs(1)).await;
        (
            self.gateway.requests().len() / self.consumers.watch_count(),
            start.elapsed().as_secs().try_into().unwrap(),
        )
    }

    /// Waits until the controllers report stale caches. The liveness checks must still pass, because an outage of the API server
    /// would otherwise restart every pod.
    async fn until_stale(&self) {
        for process in [&self.consumers.run, &self.consumers.ledger] {
            let secure_port_client = secure_port_client(process);
            until(&secure_port_client, "/readyz?verbose", |text| {
                text.to_string().contains("[-]watches failed")
            })
            .await;
            assert_eq!(secure_port_client.get("/readyz").await.unwrap().0, 503);
            assert_eq!(secure_port_client.get("/livez").await.unwrap().0, 200);
        }
        assert_eq!(secure_port_client(&self.consumers.webhook).get("/readyz").await.unwrap().0, 200);
        if self.consumers.proxy.is_some() {
            let local = |port: u16| {
                Client::new(Target { authority: format!("127.0.0.1:{port}"), tls: None, token: None })
            };
            until(&local(10249), "/metrics", |text| text.to_string().contains("watches_failing 4")).await;
            for path in ["/healthz", "/livez"] {
                assert_eq!(local(10256).get(path).await.unwrap().0, 200);
            }
        }
    }
}

fn add_default_route() {
    // kube-apiserver takes its advertised address from the default route.
    let route = "ip link add v0 type veth peer name v1 && ip addr add 192.0.2.1/24 dev v0 && ip link set v0 up \
        && ip link set v1 up && ip route add default via 192.0.2.2";
    assert!(std::process::Command::new("sh").args(["-c", route]).status().unwrap().success());
}

async fn server(setup: Setup) -> ApiServer {
    if setup.protobuf {
        require::variable(service_tests::servers::api_server::ASSETS);
        return ApiServer::start(BINARY).await.unwrap();
    }
    ApiServer::lab(BINARY, &["--controllers", "none"]).await.unwrap()
}

/// Drops the packets between the gateway and these client ports, in the test's network namespace.
///
/// The rules match the gateway's port as well as the client's port, because a connection to etcd can have the same client port.
async fn drop_packets(gateway: &Gateway, clients: &str) {
    let port = gateway.address.port();
    let rules = format!(
        "tcp sport {port} tcp dport {{ {clients} }} drop; tcp dport {port} tcp sport {{ {clients} }} drop;"
    );
    nft(&format!("table inet fault {{ chain input {{ type filter hook input priority 0; {rules} }}; }}"))
        .await;
}

#[rstest]
#[case::without_proxy(Setup::default())]
#[ignore = "needs root and nft"]
#[case::with_proxy(WITH_PROXY)]
#[ignore = "needs root, nft and KUBEBUILDER_ASSETS"]
#[case::protobuf(WITH_PROTOBUF)]
#[tokio::test]
async fn consumers_recover_from_bad_responses(#[case] setup: Setup) {
    let mut fixture = Fixture::start(setup).await;

    let (requests, seconds) = fixture.apply_fault(Fault::Throttle).await;
    assert!(requests <= 1 + seconds / 2, "Retry-After is ignored: {requests} requests per watch");
    fixture.gateway.set_fault(Fault::None);
    fixture.until_recovered("429").await;

    let bad_frames = [Fault::TruncatedFrame(1 << 20), Fault::TruncatedFrame(u32::MAX)]
        .into_iter()
        .filter(|_| setup.protobuf);
    for fault in bad_frames.chain([Fault::ShortWatches]) {
        let (requests, seconds) = fixture.apply_fault(fault).await;
        assert!(requests <= 12 + 2 * seconds, "no backoff: {requests} requests per watch");
        fixture.gateway.set_fault(Fault::None);
        fixture.until_recovered("short watches").await;
    }

    fixture.apply_fault(Fault::Expired).await;
    let is_list = |query: &&String| !query.contains("watch=true") && !query.ends_with("limit=1");
    eventually("a relist", async || fixture.gateway.requests().iter().find(is_list).map(drop)).await;
    assert!(fixture.gateway.requests().iter().filter(is_list).all(|query| query.contains("limit=")));
    fixture.gateway.set_fault(Fault::None);
    fixture.until_recovered("410").await;

    // Simulate a restore from backup by switching to a new server, which has lower resource versions. First write to the old server, so
    // that its resource versions are well ahead.
    for index in 0..50 {
        let patch = serde_json::json!({"metadata": {"labels": {"write": index.to_string()}}});
        fixture.server.send("PATCH", "/api/v1/namespaces/default", &patch).await.unwrap();
    }
    fixture.consumers.until_changes_seen(&fixture.server.client).await;
    let _original = std::mem::replace(&mut fixture.server, server(setup).await);
    fixture.gateway.set_fault(Fault::Undecodable);
    fixture.gateway.switch_to(fixture.server.target.clone());
    fixture.gateway.reset_connections();
    fixture.consumers.until_all_logged("default/broken").await;
    until(&secure_port_client(&fixture.consumers.run), "/page/data", |data| {
        !data["rows"]["services"].to_string().contains("round-")
    })
    .await;
    fixture.until_recovered("restore with an undecodable object").await;

    fixture.gateway.rotate_ca();
    fixture.gateway.reset_connections();
    fixture.until_recovered("CA rotation").await;
    for log in fixture.consumers.processes().map(service_tests::servers::process::Process::output) {
        assert!(
            !log.contains(" { ") && !log.contains("\"items\""),
            "the log contains Debug output or a response body: {log}"
        );
    }
}

#[rstest]
#[case::json(Setup::default())]
#[ignore = "needs KUBEBUILDER_ASSETS"]
#[case::protobuf(Setup { protobuf: true, ..Setup::default() })]
#[tokio::test]
async fn commands_retry_when_throttled_and_a_missing_permission_is_reported(#[case] setup: Setup) {
    let mut fixture = Fixture::start(setup).await;
    fixture.gateway.set_fault(Fault::Throttle);
    let stop_throttling = async {
        eventually("a request", async || fixture.gateway.requests().pop()).await;
        fixture.gateway.set_fault(Fault::None);
    };
    let (output, ()) = tokio::join!(fixture.consumers.command(&["ranges"]), stop_throttling);
    assert!(output.status.success(), "{output:?}");

    fixture.apply_fault(Fault::Forbidden).await;
    let diff = fixture.consumers.command(&["diff"]).await;
    assert_eq!(diff.status.code(), Some(2), "{diff:?}");
    assert!(String::from_utf8_lossy(&diff.stderr).contains("cannot list or watch services"), "{diff:?}");
    fixture.until_stale().await;
    for process in fixture.consumers.processes() {
        assert_eq!(process.output().matches(r#"lacks="list services""#).count(), 1);
    }
    fixture.gateway.set_fault(Fault::None);
    fixture.until_recovered("403").await;
    until(&secure_port_client(&fixture.consumers.run), "/readyz", |text| text == "ok").await;
}

#[rstest]
#[case::json(WITH_PROXY)]
#[case::protobuf(WITH_PROTOBUF)]
#[tokio::test]
#[ignore = "needs root, nft and KUBEBUILDER_ASSETS"]
async fn tcp_keepalive_detects_dropped_packets(#[case] setup: Setup) {
    let mut fixture = Fixture::start(Setup { http1: true, ..setup }).await;
    let ports: Vec<_> = fixture.gateway.client_ports().iter().map(u16::to_string).collect();
    drop_packets(&fixture.gateway, &ports.join(",")).await;
    fixture.until_recovered("dropped packets").await;
    fixture.consumers.until_all_logged("lost the connection").await;
}

#[rstest]
#[case::json(WITH_PROXY)]
#[case::protobuf(WITH_PROTOBUF)]
#[tokio::test]
#[ignore = "needs root, nft and KUBEBUILDER_ASSETS"]
async fn pings_detect_a_dead_server_behind_a_load_balancer(#[case] setup: Setup) {
    let mut fixture = Fixture::start(setup).await;
    fixture.gateway.freeze();
    fixture.until_recovered("frozen connections").await;
    fixture.consumers.until_all_logged("lost the connection").await;
}

#[rstest]
#[case::json(WITH_PROXY)]
#[case::protobuf(WITH_PROTOBUF)]
#[tokio::test]
#[ignore = "needs root, nft and KUBEBUILDER_ASSETS"]
async fn a_power_cut_shows_as_staleness_until_the_server_returns(#[case] setup: Setup) {
    let mut fixture = Fixture::start(setup).await;
    drop_packets(&fixture.gateway, "1-65535").await;
    fixture.gateway.reset_connections();
    fixture.until_stale().await;
    fixture.consumers.until_all_logged("cannot be reached").await;
    nft("delete table inet fault").await;
    fixture.until_recovered("power cut").await;
}

#[tokio::test]
async fn an_unedited_api_server_placeholder_is_reported_with_a_fix() {
    let mut command = tokio::process::Command::new(BINARY);
    command.args(["run", "--secure-port=0"]).env_clear().env("KUBERNETES_SERVICE_HOST", "REPLACE-ME");
    let output = command.output().await.unwrap();
    assert_eq!(output.status.code(), Some(1));
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(
        error.contains("KUBERNETES_SERVICE_HOST is still the placeholder")
            && error.contains("kustomization.yaml"),
        "{error}"
    );
}
