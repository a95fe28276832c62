//! Tests the connection to kube-apiserver.
//!
//! - Lease requests share one connection with watches and lists.
//! - If a kubeconfig works with kubectl, this program either accepts it too or says which feature it does not support.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use http_body_util::BodyExt as _;
use rstest::rstest;
use serde_json::{Value, json};
use service_client::connect::{ClientHooks, connect};
use service_client::leadership::Leadership;
use service_client::protobuf::ContentType;
use service_controller::lease::{Candidate, Election};
use service_tests::eventually::eventually;
use service_tests::require;
use service_tests::servers::api_server::ASSETS;
use service_tests::servers::launch::kubeconfig_text;
use service_tests::servers::process::Process;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{BINARY, Namespace, server, until_published, watch_slices_and_endpoints};

const POD_IP: &str = "10.1.0.1";

/// A TCP load balancer.
struct Balancer {
    address: String,
    connections: Arc<AtomicUsize>,
    /// Closes the listener and all connections.
    stop: CancellationToken,
}

impl Balancer {
    /// Sends the first connection to `first`, and all others to `others`.
    async fn start(first: &str, others: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let balancer = Self { address, connections: Arc::default(), stop: CancellationToken::new() };
        let (connections, stop) = (Arc::clone(&balancer.connections), balancer.stop.clone());
        let backends = [first.to_owned(), others.to_owned()];
        tokio::spawn(async move {
            while let Some(Ok((mut client, _))) = stop.run_until_cancelled(listener.accept()).await {
                let backend = &backends[connections.fetch_add(1, SeqCst).min(1)];
                let mut backend = TcpStream::connect(backend).await.unwrap();
                for stream in [&client, &backend] {
                    stream.set_nodelay(true).unwrap();
                }
                let copy = async move { copy_bidirectional(&mut client, &mut backend).await };
                tokio::spawn(stop.clone().run_until_cancelled_owned(copy));
            }
        });
        balancer
    }
}

/// The leader's API server loses its connection to etcd, while a standby replica uses a healthy API server. The test prints how long a
/// pod's change then takes to reach the endpoints. Our controllers and kube-controller-manager both run with their default timings.
#[rstest]
#[case::ours(false)]
#[case::upstream(true)]
#[tokio::test]
#[ignore = "needs kube-apiserver and kube-controller-manager"]
async fn a_change_is_published_when_the_api_server_of_the_leader_loses_etcd(#[case] is_upstream: bool) {
    let mut server = server().await;
    let processes = server.real_server().unwrap();
    let etcd = processes.etcd_address().unwrap();
    let etcd_link = Balancer::start(&etcd, &etcd).await;
    let failing = processes.start_another(format!("http://{}", etcd_link.address)).await.unwrap();
    let balancer = Balancer::start(&failing.target.authority, &server.target.authority).await;
    let dir = tempfile::tempdir().unwrap();
    let kubeconfig = dir.path().join("kubeconfig");
    std::fs::write(&kubeconfig, kubeconfig_text(&format!("https://{}", balancer.address))).unwrap();
    let replica = |name: &str| {
        let upstream = Path::new(&require::variable(ASSETS)).join("kube-controller-manager");
        let mut command = Command::new(if is_upstream { upstream } else { BINARY.into() });
        command.args((!is_upstream).then_some("run"));
        command
            .args(["--secure-port=0", "--controllers=endpointslice,endpoint", "--kubeconfig"])
            .arg(&kubeconfig);
        Process::start(command, &dir.path().join(name)).unwrap()
    };
    let (namespace, watches) = (Namespace::of(&server), watch_slices_and_endpoints(&server).await);
    namespace.add_pod("web", "web", POD_IP).await;
    namespace.add_service("web", "web").await;
    let leader = replica("leader");
    until_published(&watches, "web", &[POD_IP]).await;
    let standby = replica("standby");
    let standby_message = if is_upstream { "to acquire leader lease" } else { "standing by" };
    eventually("a standby", async || standby.output().contains(standby_message).then_some(())).await;

    etcd_link.stop.cancel();
    let start = Instant::now();
    namespace.set_status("web", POD_IP, false).await;
    until_published(&watches, "web", &[]).await;
    println!("published after {:.1?}", start.elapsed());
    let log = leader.output();
    let renewal_failure_message = if is_upstream { "failed to renew lease" } else { "verb=\"renew\"" };
    assert!(
        log.to_lowercase().contains(renewal_failure_message),
        "the leader did not log a failure to renew its Lease: {log}"
    );
    if !is_upstream {
        assert_eq!(
            log.matches("v1 Endpoints is deprecated").count(),
            1,
            "the API server's deprecation warning should be logged once: {log}"
        );
    }
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn the_lease_is_renewed_during_a_large_list_on_the_same_connection() {
    const MEGABYTES: usize = 20;
    let server = server().await;
    for number in 0..MEGABYTES {
        let object =
            json!({"metadata": {"name": format!("large-{number}")}, "data": {"a": "x".repeat(1_000_000)}});
        Namespace::of(&server).send("POST", "configmaps", &object).await;
    }
    let balancer = Balancer::start(&server.target.authority, &server.target.authority).await;
    let kubeconfig = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&kubeconfig, kubeconfig_text(&format!("https://{}", balancer.address))).unwrap();
    let client =
        connect(Some(kubeconfig.path()), ClientHooks::default(), ContentType::default()).await.unwrap();
    let candidate = Candidate {
        namespace: server.namespace.clone(),
        name: "lock".to_owned(),
        identity: "test".to_owned(),
        duration: Duration::from_mins(2),
        renew_deadline: Duration::from_mins(1),
        retry_period: Duration::from_millis(50),
    };
    let mut election = Election::new(&client, candidate, Leadership::follower(), Arc::default());
    let never_cancelled = CancellationToken::new();
    assert!(election.win(&never_cancelled).await);

    // After every two megabytes of the list, the test stops reading until the Lease has been renewed. The renewals must therefore succeed
    // while the list is still in progress.
    let list = async {
        let lease = server.path("coordination.k8s.io/v1", "leases/lock");
        let request = http::Request::get(server.path("", "configmaps")).body(kube::client::Body::empty());
        let mut body = client.send(request.unwrap()).await.unwrap().into_body();
        let (mut bytes, mut renewals) = (0, 0);
        while let Some(frame) = body.frame().await {
            bytes += frame.unwrap().into_data().unwrap().len();
            if bytes / 2_000_000 > renewals {
                let before = server.client.get(&lease).await.unwrap().1;
                server.until("a renewal", &lease, |now| *now != before).await.unwrap();
                renewals += 1;
            }
        }
        renewals
    };
    tokio::select! {
        end = election.hold(&never_cancelled) => panic!("{end:?}"),
        renewals = list => assert_eq!(renewals, MEGABYTES / 2),
    }
    assert_eq!(balancer.connections.load(SeqCst), 1);
}

/// A script that issues client certificates. They have no extensions, so OpenSSL 3.0 issues them as X.509 version 1.
const CERTIFICATES: &str = "set -e
    for curve in prime256v1 secp521r1; do
        openssl ecparam -genkey -name $curve -out $curve.key
        openssl req -new -key $curve.key -subj /O=system:masters/CN=me |
            openssl x509 -req -CA ca.crt -CAkey ca.key -set_serial 2 -out $curve.crt
    done
    openssl x509 -in certs/apiserver.crt -out own.crt";

#[tokio::test]
#[ignore = "needs kube-apiserver, kubectl and openssl"]
async fn a_kubeconfig_that_kubectl_accepts_works_or_the_error_names_the_limitation() {
    require::programs(&["kubectl", "openssl"]);
    let mut server = server().await;
    let dir = server.real_server().unwrap().directory().unwrap();
    let output = Command::new("sh").args(["-c", CERTIFICATES]).current_dir(&dir).output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
    let [certificate, key] =
        ["prime256v1.crt", "prime256v1.key"].map(|name| std::fs::read_to_string(dir.join(name)).unwrap());
    let files = |curve: &str| json!({"client-certificate": format!("{curve}.crt"), "client-key": format!("{curve}.key")});
    let plugin = |status: Value| {
        let version = "client.authentication.k8s.io/v1beta1";
        let output = json!({"apiVersion": version, "kind": "ExecCredential", "status": status}).to_string();
        json!({"exec": {"apiVersion": version, "command": "printf", "args": ["%s", output]}})
    };
    let data_with_newlines = json!({"client-certificate-data": STANDARD.encode(&certificate) + "\n", "client-key-data": STANDARD.encode(&key) + "\n"});
    let token = &server.target.token;
    let issuer = "certs/apiserver.crt";
    for (user, authority, limitation) in [
        (files("prime256v1"), issuer, None),
        (data_with_newlines, issuer, None),
        (
            json!({"token": token, "tokenFile": "", "client-key": "", "client-certificate-data": "", "username": "", "password": ""}),
            issuer,
            None,
        ),
        (plugin(json!({"token": token})), issuer, None),
        (plugin(json!({"clientCertificateData": certificate, "clientKeyData": key})), issuer, None),
        (files("secp521r1"), issuer, Some("not P-521")),
        (json!({"token": token}), "own.crt", Some("the server's own certificate")),
    ] {
        let kubeconfig = json!({"current-context": "c", "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
            "clusters": [{"name": "c", "cluster": {"server": server.target.url(), "certificate-authority": authority}}],
            "users": [{"name": "u", "user": user}]});
        let file = dir.join("kubeconfig");
        std::fs::write(&file, kubeconfig.to_string()).unwrap();
        let kubectl = Command::new("kubectl")
            .args(["get", "--raw=/api/v1/services", "--kubeconfig"])
            .arg(&file)
            .output()
            .await
            .unwrap();
        assert!(kubectl.status.success(), "{user}: {kubectl:?}");
        let ours = Command::new(BINARY).args(["ranges", "--kubeconfig"]).arg(&file).output().await.unwrap();
        assert_eq!(ours.status.success(), limitation.is_none(), "{user}: {ours:?}");
        assert!(String::from_utf8_lossy(&ours.stderr).contains(limitation.unwrap_or_default()), "{ours:?}");
    }
}
