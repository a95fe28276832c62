//! Tests the controllers after etcd is restored from a snapshot, and with an API server whose watch of etcd lags.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use futures::StreamExt as _;
use http::Request;
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rstest::rstest;
use serde_json::Value;
use service_tests::eventually::eventually;
use service_tests::servers::account::Account;
use service_tests::servers::api_server::ApiServer;
use service_tests::servers::http::Client;
use service_tests::servers::launch::start_controllers;
use service_tests::servers::process::Process;
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use tokio::sync::watch;

use super::{BINARY, Namespace, server, until_published, watch_slices_and_endpoints};

const OLD_POD_IP: &str = "10.1.0.1";
const NEW_POD_IP: &str = "10.1.0.2";

/// Builds the `run` command for the API server at `url`. The Lease duration is longer than any test, so the Lease never expires. The
/// process releases the Lease on SIGTERM.
pub(super) async fn run_command(server: &ApiServer, url: &str) -> (Command, TempDir) {
    let (dir, mut command) = (tempfile::tempdir().unwrap(), Command::new(BINARY));
    let kubeconfig = dir.path().join("kubeconfig");
    std::fs::write(&kubeconfig, server.kubeconfig_of(Account::Controllers, url).await.unwrap()).unwrap();
    command.args(["run", "--leader-elect-lease-duration=10m", "--leader-elect-renew-deadline=9m"]);
    command.args(["--leader-elect-retry-period=500ms", "--kubeconfig"]).arg(kubeconfig);
    (command, dir)
}

pub(super) async fn ready_replica(server: &ApiServer, url: &str) -> (Process, TempDir) {
    let (command, dir) = run_command(server, url).await;
    (start_controllers(command, &dir.path().join("log")).await.unwrap(), dir)
}

#[rstest]
#[case::of_the_leader(false)]
#[case::of_a_standby(true)]
#[tokio::test]
#[ignore = "needs kube-apiserver and etcdctl"]
async fn a_restore_with_a_revision_bump_replaces_the_caches(#[case] takes_over: bool) {
    let mut server = server().await;
    let (url, watches) = (server.target.url(), watch_slices_and_endpoints(&server).await);
    let (leader, _leader_dir) = ready_replica(&server, &url).await;
    let namespace = Namespace::of(&server);
    namespace.add_pod("old", "web", OLD_POD_IP).await;
    namespace.add_pod("new", "web", NEW_POD_IP).await;
    namespace.add_service("web", "web").await;
    until_published(&watches, "web", &[OLD_POD_IP, NEW_POD_IP]).await;
    server.snapshot().await.unwrap();
    Namespace::of(&server).set_status("old", OLD_POD_IP, false).await;
    until_published(&watches, "web", &[NEW_POD_IP]).await;
    // Once the standby is ready, it has cached the change that the restore will discard.
    let (standby, _standby_dir) = ready_replica(&server, &url).await;

    let (survivor, other) = if takes_over { (standby, leader) } else { (leader, standby) };
    other.kill().await.unwrap();
    survivor.signal("STOP").await.unwrap();
    server.restore().await.unwrap();
    let watches = watch_slices_and_endpoints(&server).await;
    until_published(&watches, "web", &[OLD_POD_IP, NEW_POD_IP]).await;
    // Report the pod as unready again, as its kubelet would after the restore.
    Namespace::of(&server).set_status("old", OLD_POD_IP, false).await;
    if takes_over {
        let lease = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/service-controller-manager";
        server.send("PATCH", lease, &serde_json::json!({"spec": {"holderIdentity": ""}})).await.unwrap();
    }
    survivor.signal("CONT").await.unwrap();
    until_published(&watches, "web", &[NEW_POD_IP]).await;
    survivor.terminate().await.unwrap();
}

#[tokio::test]
#[ignore = "needs kube-apiserver and etcdctl"]
async fn restored_objects_are_not_overwritten_before_the_pods_are_relisted() {
    let mut server = server().await;
    let (url, watches) = (server.target.url(), watch_slices_and_endpoints(&server).await);
    let (leader, _dir) = ready_replica(&server, &url).await;
    let namespace = Namespace::of(&server);
    namespace.add_pod("old", "web", OLD_POD_IP).await;
    namespace.add_service("web", "web").await;
    until_published(&watches, "web", &[OLD_POD_IP]).await;
    server.snapshot().await.unwrap();
    Namespace::of(&server).set_status("old", OLD_POD_IP, false).await;
    until_published(&watches, "web", &[]).await;

    leader.signal("STOP").await.unwrap();
    server.restore().await.unwrap();
    let watches = watch_slices_and_endpoints(&server).await;
    until_published(&watches, "web", &[OLD_POD_IP]).await;
    Namespace::of(&server).add_service("marker", "web").await;
    leader.signal("CONT").await.unwrap();
    until_published(&watches, "marker", &[OLD_POD_IP]).await;
    for events in &watches {
        let states = [events.replay("web").0, events.replay("marker").0].concat();
        assert!(states.iter().all(|ready| ready.iter().eq([OLD_POD_IP])), "{states:?}\n{}", leader.output());
    }
    leader.terminate().await.unwrap();
}

/// Starts a gRPC proxy for etcd, and returns its URL. While `held` is true, the proxy holds back the events of pod watches.
async fn lagging_etcd(etcd: String, held: watch::Receiver<bool>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client, TcpStream::connect(&etcd).await.unwrap(), held.clone()));
        }
    });
    url
}

async fn relay(client: TcpStream, etcd: TcpStream, held: watch::Receiver<bool>) -> hyper::Result<()> {
    for stream in [&client, &etcd] {
        stream.set_nodelay(true).unwrap();
    }
    let (sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(etcd)).await?;
    tokio::spawn(connection);
    let forward = hyper::service::service_fn(move |request: Request<Incoming>| {
        let (mut sender, held) = (sender.clone(), held.clone());
        let (is_watch, watches_pods) =
            (request.uri().path().ends_with("/Watch"), Arc::new(AtomicBool::new(false)));
        let found = Arc::clone(&watches_pods);
        let inspect = move |frame: Frame<bytes::Bytes>| {
            let names_pods = |data: &bytes::Bytes| String::from_utf8_lossy(data).contains("/registry/pods/");
            found.fetch_or(frame.data_ref().is_some_and(names_pods), SeqCst);
            frame
        };
        let delay = move |frame| {
            let (mut held, watches_pods) = (held.clone(), watches_pods.load(SeqCst));
            async move {
                drop(held.wait_for(|held| !(*held && watches_pods)).await);
                frame
            }
        };
        async move {
            let response = sender.send_request(request.map(|body| body.map_frame(inspect))).await?;
            let delayed = |body| StreamBody::new(BodyStream::new(body).then(delay)).boxed_unsync();
            Ok::<_, hyper::Error>(
                response.map(|body| if is_watch { delayed(body) } else { body.boxed_unsync() }),
            )
        }
    });
    hyper::server::conn::http2::Builder::new(TokioExecutor::new())
        .serve_connection(TokioIo::new(client), forward)
        .await
}

#[rstest]
#[case::new_process(false)]
#[case::former_standby(true)]
#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_lagging_server_does_not_mislead_a_leader(#[case] was_standby: bool) {
    let (mut server, (hold, held)) = (server().await, watch::channel(false));
    let processes = server.real_server().unwrap();
    let etcd = lagging_etcd(processes.etcd_address().unwrap(), held).await;
    let lagging = processes.start_another(etcd).await.unwrap();
    let (namespace, watches) = (Namespace::of(&server), watch_slices_and_endpoints(&server).await);
    let (leader, _leader_dir) = ready_replica(&server, &server.target.url()).await;
    namespace.add_pod("old", "web", OLD_POD_IP).await;
    namespace.add_service("web", "web").await;
    until_published(&watches, "web", &[OLD_POD_IP]).await;
    let (client, path) = (Client::new(lagging.target.clone()), server.path("", "pods/old?resourceVersion=0"));
    let caches_old = async || client.get(&path).await.unwrap().1["status"]["podIP"] == OLD_POD_IP;
    eventually("the pod in the second server's cache", async || caches_old().await.then_some(())).await;
    let standby = if was_standby { Some(ready_replica(&server, &lagging.target.url()).await) } else { None };

    hold.send_replace(true);
    namespace.add_pod("new", "web", NEW_POD_IP).await;
    namespace.send("DELETE", "pods/old?gracePeriodSeconds=0", &Value::Null).await;
    until_published(&watches, "web", &[NEW_POD_IP]).await;
    let before = watches.each_ref().map(|events| events.replay("web").0.len());
    leader.terminate().await.unwrap();
    namespace.add_service("marker", "web").await;
    let (successor, _successor_dir) = if let Some(standby) = standby {
        standby
    } else {
        let (mut command, dir) = run_command(&server, &lagging.target.url()).await;
        command.arg("--secure-port=0");
        (Process::start(command, &dir.path().join("log")).unwrap(), dir)
    };
    // The successor need not wait for the lag to end, because it lists with a consistent read, which bypasses the server's cache.
    until_published(&watches, "marker", &[NEW_POD_IP]).await;
    assert!(caches_old().await, "the second API server should still have the deleted pod in its cache");
    hold.send_replace(false);
    namespace.add_service("later", "web").await;
    until_published(&watches, "later", &[NEW_POD_IP]).await;

    for (events, before) in watches.iter().zip(before) {
        let states = [events.replay("web").0.split_off(before), events.replay("marker").0].concat();
        assert!(
            states.iter().all(|ready| ready.iter().eq([NEW_POD_IP])),
            "{states:?}\n{}",
            successor.output()
        );
    }
    successor.terminate().await.unwrap();
}
