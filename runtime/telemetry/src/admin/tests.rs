//! Tests of the secure port from a client's point of view.

use axum::body::Bytes;
use http::{Request, Response};
use kube::client::Body;
use parking_lot::RwLock;
use prometheus_client::registry::Registry;
use service_controller::readiness::Readiness;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tower::service_fn;

use super::*;
use crate::trace::Verbosity;

async fn send(address: SocketAddr, request: &str) -> String {
    let stream = TcpStream::connect(address).await.unwrap();
    let mut stream = service_tls::unverified::handshake(stream, address.ip(), None).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    let _ = stream.read_to_string(&mut response).await;
    response
}

async fn get(address: SocketAddr, path: &str) -> String {
    send(address, &format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")).await
}

/// Binds a port on which the comma-separated paths in `open` need no authorization. All other paths are denied, because the fake API server
/// serves neither TokenReviews nor SubjectAccessReviews. Returns the bound port and the state to pass to `serve`.
async fn bind_port(ip: &str, open: &str) -> (Bound, AdminState) {
    let not_found_server = service_fn(|_: Request<Body>| async {
        let body = Bytes::from_static(br#"{"kind":"Status","code":404,"reason":"NotFound"}"#);
        Ok::<_, !>(Response::builder().status(404).body(Body::from(body)).unwrap())
    });
    let open = open.split(',').map(|path| path.parse().unwrap()).collect();
    let state = AdminState {
        readiness: Readiness::default(),
        metrics: Arc::new(RwLock::new(Registry::default())),
        verbosity: Verbosity::default(),
        access: Arc::new(Access::new(kube::Client::new(not_found_server, "default"), open)),
        page: None,
    };
    let tls = Certificate::self_signed(&[]).unwrap().server_config().unwrap();
    (bind(ip.parse().unwrap(), 0, tls).await.unwrap(), state)
}

#[tokio::test]
async fn readiness_and_metrics_are_served_until_shutdown() {
    let (bound, state) = bind_port("127.0.0.1", "/readyz,/metrics").await;
    let (address, shutdown) = (bound.address(), CancellationToken::new());
    let caches = state.readiness.wait_for("caches");
    let serving = tokio::spawn(bound.serve(state, shutdown.clone()));
    let not_ready = get(address, "/readyz").await;
    assert!(not_ready.starts_with("HTTP/1.1 503") && not_ready.contains("waiting for caches"), "{not_ready}");
    assert!(get(address, "/readyz?verbose").await.contains("[-]caches failed"));
    drop(caches);
    assert!(get(address, "/readyz").await.starts_with("HTTP/1.1 200"));
    assert!(get(address, "/readyz?verbose").await.ends_with("[+]caches ok\nreadyz check passed\n"));
    assert!(get(address, "/metrics").await.contains("text/plain; version=0.0.4"));
    let tls = Certificate::self_signed(&[]).unwrap().server_config().unwrap();
    let bind_error = bind(address.ip(), address.port(), tls).await.unwrap_err().to_string();
    assert!(bind_error.contains("--secure-port"), "{bind_error}");
    shutdown.cancel();
    serving.await.unwrap();
    assert!(TcpStream::connect(address).await.is_err());
}

#[tokio::test]
async fn unauthorized_and_plain_http_requests_are_rejected_with_a_reason() {
    let (bound, state) = bind_port("127.0.0.1", "/livez").await;
    let address = bound.address();
    let serving = tokio::spawn(bound.serve(state, CancellationToken::new()));
    assert!(get(address, "/livez").await.ends_with("ok"));
    let rejection = get(address, "/metrics").await;
    assert!(rejection.starts_with("HTTP/1.1 403") && rejection.contains("system:anonymous"), "{rejection}");
    let put = "PUT /debug/flags/v HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: 1\r\n\r\n4";
    assert!(send(address, put).await.starts_with("HTTP/1.1 403"));
    let mut plain = TcpStream::connect(address).await.unwrap();
    plain.write_all(b"GET /livez HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
    let mut response = String::new();
    let _ = plain.read_to_string(&mut response).await;
    assert!(response.contains("400") && response.contains("HTTP request to an HTTPS server"), "{response}");
    serving.abort();
}

#[tokio::test]
async fn the_verbosity_is_changed_by_a_put() {
    let (bound, state) = bind_port("127.0.0.1", "/debug/*").await;
    let (address, verbosity) = (bound.address(), state.verbosity.clone());
    let serving = tokio::spawn(bound.serve(state, CancellationToken::new()));
    let put = |body: &str| {
        let head = "PUT /debug/flags/v HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length:";
        format!("{head} {}\r\n\r\n{body}", body.len())
    };
    let rejection = send(address, &put("many")).await;
    assert!(
        rejection.starts_with("HTTP/1.1 400") && rejection.contains("\"many\" is not a valid log level"),
        "{rejection}"
    );
    // Logging is not initialized in this process, so the level cannot be changed.
    let rejection = send(address, &put("4")).await;
    assert!(rejection.starts_with("HTTP/1.1 500") && verbosity.set(4).is_err(), "{rejection}");
    assert!(send(address, "GET /debug/flags/v HTTP/1.0\r\n\r\n").await.contains("405"));
    let unknown_controller = put("4").replace("/flags/v", "/levels/endpoint-controller");
    let rejection = send(address, &unknown_controller).await;
    assert!(
        rejection.starts_with("HTTP/1.1 404")
            && rejection.contains("expected one of endpointslice-controller"),
        "{rejection}"
    );
    assert!(get(address, "/debug/levels").await.ends_with(r#"{"controllers":{},"v":0}"#));
    serving.abort();
}

#[tokio::test]
async fn an_unspecified_address_binds_both_ip_families() {
    for ip in ["0.0.0.0", "::"] {
        let (bound, state) = bind_port(ip, "/livez").await;
        let (port, is_dual_stack) = (bound.address().port(), bound.address().is_ipv6());
        let serving = tokio::spawn(bound.serve(state, CancellationToken::new()));
        assert!(get((Ipv4Addr::LOCALHOST, port).into(), "/livez").await.ends_with("ok"));
        // A machine without IPv6 has no IPv6 loopback address.
        if is_dual_stack && std::net::TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok() {
            assert!(get((Ipv6Addr::LOCALHOST, port).into(), "/livez").await.ends_with("ok"));
        }
        serving.abort();
    }
}
