//! Tests which failed requests replace the HTTP/2 connection, and so close the watches on it.

use std::collections::HashSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::ConnectInfo;
use futures::{StreamExt as _, stream};
use http::{Request, StatusCode, Uri};
use k8s_openapi::apimachinery::pkg::version::Info;
use rstest::rstest;
use serde_json::json;
use service_client::connect::{ClientHooks, Essential, connect};
use service_client::objects::{Lenient, NodeWire, PodWire, Watched};
use service_client::protobuf::ContentType;
use service_client::watch::guard::Guard;
use service_client::watch::stream::{Selectors, events};
use service_tls::CertificateAuthority;
use service_tls::server::{Options, serve};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::{advance, pause, resume, timeout};
use tokio_util::sync::CancellationToken;

const WATCH_OF_PODS: &str = "/api/v1/pods?watch=true";
const SAMPLE: &str = "/api/v1/endpoints?limit=100";

/// A gateway that serves the version and the pods, and a client that watches the pods through it.
struct Gateway {
    client: kube::Client,
    /// The URI of each request, and the address that identifies its connection.
    requests: watch::Receiver<Vec<(String, SocketAddr)>>,
}

impl Gateway {
    /// The requests that start with `held` get no response. Those that start with `/reset` get a response that breaks off.
    async fn start(held: &'static str) -> Self {
        Self::with_readiness(held, StatusCode::OK).await
    }

    async fn with_readiness(held: &'static str, readiness: StatusCode) -> Self {
        let (recorder, requests) = watch::channel(Vec::new());
        let router =
            Router::new().fallback(move |ConnectInfo(peer): ConnectInfo<SocketAddr>, uri: Uri| async move {
                let uri = uri.path_and_query().unwrap().as_str().replace("?&", "?");
                recorder.send_modify(|requests| requests.push((uri.clone(), peer)));
                let status = match uri.as_str() {
                    "/readyz" => readiness,
                    "/timeout" => {
                        skip(3).await;
                        StatusCode::GATEWAY_TIMEOUT
                    }
                    _ => StatusCode::OK,
                };
                let body: Body = match uri.as_str() {
                    "/reset" => Body::from_stream(stream::iter([Ok("{"), Err(io::Error::other("reset"))])),
                    "/version" => serde_json::to_vec(&Info::default()).unwrap().into(),
                    uri if uri.starts_with(held) => std::future::pending().await,
                    uri if uri.contains("watch=true") => {
                        Body::from_stream(stream::pending::<io::Result<String>>())
                    }
                    _ => r#"{"metadata":{"resourceVersion":"7"},"items":[]}"#.into(),
                };
                (status, body)
            });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let cluster = json!({"server": format!("https://{}", listener.local_addr().unwrap()), "insecure-skip-tls-verify": true});
        let tls =
            CertificateAuthority::generate().unwrap().server_config(&[Ipv4Addr::LOCALHOST.into()]).unwrap();
        tokio::spawn(serve(
            listener,
            move || Arc::clone(&tls),
            router,
            Options::default(),
            CancellationToken::new(),
        ));

        let kubeconfig = json!({"current-context": "c", "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
            "clusters": [{"name": "c", "cluster": cluster}], "users": [{"name": "u", "user": {"token": "t"}}]});
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, kubeconfig.to_string()).unwrap();
        let client =
            connect(Some(file.path()), ClientHooks::default(), ContentType::default()).await.unwrap();
        let gateway = Self { client, requests };
        gateway.follow::<PodWire>();
        gateway.receives(1, WATCH_OF_PODS).await;
        gateway.client.apiserver_version().await.unwrap();
        gateway
    }

    fn follow<K: Watched>(&self) {
        let guard = Guard::new(K::KIND, Arc::new(()));
        tokio::spawn(events::<Lenient<K>>(self.client.clone(), guard, Selectors::default()).count());
    }

    fn connections_of(&self, prefix: &str) -> Vec<SocketAddr> {
        self.requests
            .borrow()
            .iter()
            .filter(|(uri, _)| uri.starts_with(prefix))
            .map(|(_, peer)| *peer)
            .collect()
    }

    async fn receives(&self, count: usize, prefix: &str) {
        let mut requests = self.requests.clone();
        let arrived =
            requests.wait_for(|all| all.iter().filter(|(uri, _)| uri.starts_with(prefix)).count() >= count);
        assert!(timeout(Duration::from_mins(1), arrived).await.is_ok(), "{:?}", self.requests.borrow());
    }

    /// Sends a request that the gateway holds, and gives up on it after `seconds`.
    async fn abandon(&self, method: &str, uri: &str, seconds: u64) {
        let request = Request::builder().method(method).uri(uri).body(Vec::new()).unwrap();
        let response = timeout(Duration::from_secs(seconds), self.client.request_text(request));
        let (response, ()) = tokio::join!(response, async {
            self.receives(1, uri).await;
            skip(seconds).await;
        });
        assert!(!matches!(response, Ok(Ok(_))), "{response:?}");
    }

    /// Shows that the server works, and then gives the client the time to close an idle watch.
    async fn settle(&self) {
        for _ in 0..2 {
            self.client.apiserver_version().await.unwrap();
            skip(3).await;
        }
    }

    async fn assert_watch_is_kept(&self) {
        self.settle().await;
        let connections: HashSet<SocketAddr> = self.connections_of("/version").into_iter().collect();
        assert_eq!(self.connections_of(WATCH_OF_PODS), Vec::from_iter(connections));
    }

    async fn assert_watch_moves(&self) {
        self.settle().await;
        self.receives(2, WATCH_OF_PODS).await;
        let connections = self.connections_of(WATCH_OF_PODS);
        assert_ne!(connections[0], connections[1]);
    }
}

/// Advances the clock. It does not stay paused, because it would then jump whenever a socket is awaited.
async fn skip(seconds: u64) {
    pause();
    advance(Duration::from_secs(seconds)).await;
    resume();
}

#[rstest]
#[case::search_for_upstream("GET", SAMPLE, 30)]
#[case::until_the_limit_of_the_transport("GET", SAMPLE, 70)]
#[case::lease_of_a_node(
    "GET",
    "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases?fieldSelector=a",
    50
)]
#[case::event("POST", "/api/v1/namespaces/shop/events", 50)]
#[case::token_review("POST", "/apis/authentication.k8s.io/v1/tokenreviews", 10)]
#[tokio::test]
async fn an_optional_request_that_times_out_closes_no_watch(
    #[case] method: &str,
    #[case] uri: &'static str,
    #[case] seconds: u64,
) {
    let gateway = Gateway::start(uri).await;
    gateway.abandon(method, uri, seconds).await;
    gateway.assert_watch_is_kept().await;
}

#[rstest]
#[case::overloaded(StatusCode::OK, false)]
#[case::hidden_by_a_gateway(StatusCode::FORBIDDEN, false)]
#[case::without_etcd(StatusCode::INTERNAL_SERVER_ERROR, true)]
#[tokio::test]
async fn the_watches_leave_a_server_that_holds_a_read_only_if_it_is_unready(
    #[case] readiness: StatusCode,
    #[case] leaves: bool,
    #[values(false, true)] server_gives_up: bool,
) {
    let namespace = "/api/v1/namespaces/shop";
    let gateway = Gateway::with_readiness(namespace, readiness).await;
    if server_gives_up {
        gateway.client.request_text(Request::get("/timeout").body(Vec::new()).unwrap()).await.unwrap_err();
    } else {
        gateway.abandon("GET", namespace, 3).await;
    }
    gateway.receives(1, "/readyz").await;
    assert_eq!(gateway.connections_of("/readyz"), gateway.connections_of(WATCH_OF_PODS));
    gateway.settle().await;
    if leaves { gateway.assert_watch_moves().await } else { gateway.assert_watch_is_kept().await }
}

#[tokio::test]
async fn the_deletion_of_a_reconcile_needs_no_new_connection() {
    let (gateway, endpoints) = (Gateway::start(SAMPLE).await, "/api/v1/namespaces/shop/endpoints/web");
    let request = Request::delete(endpoints).extension(Essential).body(Vec::new()).unwrap();
    gateway.client.request_text(request).await.unwrap();
    assert_eq!(gateway.connections_of(endpoints), gateway.connections_of(WATCH_OF_PODS));
}

#[tokio::test]
async fn an_optional_request_that_is_reset_closes_no_watch() {
    let gateway = Gateway::start(SAMPLE).await;
    gateway.client.request_text(Request::get("/reset").body(Vec::new()).unwrap()).await.unwrap_err();
    gateway.assert_watch_is_kept().await;
}

#[tokio::test]
async fn a_renewal_of_the_lease_that_times_out_replaces_the_connection() {
    let lease = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/lock";
    let gateway = Gateway::start(lease).await;
    gateway.abandon("PUT", lease, 5).await;
    gateway.assert_watch_moves().await;
}

#[rstest]
#[case::list("/api/v1/nodes?limit", 61)]
#[case::watch("/api/v1/nodes?watch", 26)]
#[tokio::test]
async fn a_list_or_watch_that_times_out_replaces_the_connection(
    #[case] held: &'static str,
    #[case] seconds: u64,
) {
    let gateway = Gateway::start(held).await;
    gateway.follow::<NodeWire>();
    gateway.receives(1, held).await;
    skip(seconds).await;
    gateway.receives(2, held).await;
    gateway.assert_watch_moves().await;
}
