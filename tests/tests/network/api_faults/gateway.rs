//! An HTTPS gateway in front of an API server. A test can make the gateway inject faults.

use std::{
    error::Error,
    future::pending,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, Either, Full};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use parking_lot::Mutex;
use prost::Message as _;
use serde_json::json;
use service_tests::servers::http::{Client, Target, collect};
use service_tls::CertificateAuthority;
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinSet,
};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";

/// A fault that the gateway injects into list and watch requests for Services.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    None,
    /// 429 with `Retry-After: 2`.
    Throttle,
    /// Watches close immediately.
    ShortWatches,
    /// Watches get a protobuf frame header that announces this length, and then close without sending the frame.
    TruncatedFrame(u32),
    /// Watches get HTTP 410.
    Expired,
    /// Lists contain an object that cannot be decoded.
    Undecodable,
    /// 403, with the message that RBAC uses.
    Forbidden,
}

struct State {
    backend: Target,
    tls: TlsAcceptor,
    fault: Fault,
    /// The query strings of the lists and watches of Services since the fault was set.
    requests: Vec<String>,
    client_ports: Vec<u16>,
    carried_protobuf: bool,
    connections: JoinSet<()>,
    frozen: CancellationToken,
}

pub(super) struct Gateway {
    pub(super) address: SocketAddr,
    ca_file: PathBuf,
    state: Arc<Mutex<State>>,
}

impl Gateway {
    pub(super) async fn start(backend: Target, dir: &Path) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let ca_file = dir.join("ca.crt");
        let state = Arc::new(Mutex::new(State {
            backend,
            tls: new_ca(&ca_file),
            fault: Fault::None,
            requests: Vec::new(),
            client_ports: Vec::new(),
            carried_protobuf: false,
            connections: JoinSet::new(),
            frozen: CancellationToken::new(),
        }));
        let gateway = Self { address: listener.local_addr().unwrap(), ca_file, state: Arc::clone(&state) };
        tokio::spawn(async move {
            while let Ok((stream, peer)) = listener.accept().await {
                let mut locked = state.lock();
                let connection = serve(stream, locked.tls.clone(), locked.frozen.clone(), Arc::clone(&state));
                locked.client_ports.push(peer.port());
                locked.connections.spawn(connection);
            }
        });
        gateway
    }

    pub(super) fn kubeconfig(&self) -> String {
        let cluster =
            json!({"server": format!("https://{}", self.address), "certificate-authority": self.ca_file});
        json!({"clusters": [{"name": "c", "cluster": cluster}], "contexts": [{"name": "c", "context": {"cluster": "c"}}]})
            .to_string()
    }

    /// Applies a fault to new requests.
    pub(super) fn set_fault(&self, fault: Fault) {
        let mut state = self.state.lock();
        state.fault = fault;
        state.requests.clear();
    }

    pub(super) fn requests(&self) -> Vec<String> {
        self.state.lock().requests.clone()
    }

    pub(super) fn client_ports(&self) -> Vec<u16> {
        self.state.lock().client_ports.clone()
    }

    pub(super) fn has_carried_protobuf(&self) -> bool {
        self.state.lock().carried_protobuf
    }

    /// Resets all connections.
    pub(super) fn reset_connections(&self) {
        self.state.lock().connections.abort_all();
    }

    /// Stops serving the open connections. The kernel still acknowledges their packets, like a TCP load balancer in front of a dead server.
    pub(super) fn freeze(&self) {
        std::mem::take(&mut self.state.lock().frozen).cancel();
    }

    pub(super) fn rotate_ca(&self) {
        self.state.lock().tls = new_ca(&self.ca_file);
    }

    pub(super) fn switch_to(&self, backend: Target) {
        self.state.lock().backend = backend;
    }
}

fn new_ca(file: &Path) -> TlsAcceptor {
    let ca = CertificateAuthority::generate().unwrap();
    std::fs::write(file, ca.pem()).unwrap();
    ca.server_config(&[[127, 0, 0, 1].into()]).unwrap().into()
}

async fn serve(stream: TcpStream, tls: TlsAcceptor, frozen: CancellationToken, state: Arc<Mutex<State>>) {
    // Closing sends one RST and leaves no state behind, like a reboot.
    stream.set_zero_linger().unwrap();
    stream.set_nodelay(true).unwrap();
    let Ok(stream) = tls.accept(stream).await else { return };
    let service = service_fn(move |request| respond(request, Arc::clone(&state)));
    let builder = auto::Builder::new(TokioExecutor::new());
    let mut connection = Box::pin(builder.serve_connection(TokioIo::new(stream), service));
    if frozen.run_until_cancelled(&mut connection).await.is_none() {
        pending::<()>().await;
    }
}

type Body = Either<Incoming, Full<Bytes>>;

async fn respond(
    request: Request<Incoming>,
    state: Arc<Mutex<State>>,
) -> Result<Response<Body>, Box<dyn Error + Send + Sync>> {
    let (mut head, body) = request.into_parts();
    let query = head.uri.query().unwrap_or_default().to_owned();
    let is_watch = query.contains("watch=true");
    let (backend, fault) = {
        let mut state = state.lock();
        let affected = head.method == Method::GET && head.uri.path() == "/api/v1/services";
        state.requests.extend(affected.then_some(query));
        (state.backend.clone(), if affected { state.fault } else { Fault::None })
    };
    match fault {
        Fault::Throttle => return Ok(status(429, "too many requests")),
        Fault::Forbidden => {
            return Ok(status(403, r#"User "u" cannot list resource "services" in API group """#));
        }
        Fault::Expired if is_watch => return Ok(status(410, "too old resource version")),
        Fault::ShortWatches if is_watch => return Ok(Response::new(Either::Right(Full::default()))),
        Fault::TruncatedFrame(length) if is_watch => {
            let body = Either::Right(length.to_be_bytes().to_vec().into());
            return Ok(Response::builder().header("content-type", PROTOBUF).body(body)?);
        }
        _ => {}
    }
    head.uri = head.uri.path_and_query().unwrap().as_str().parse()?;
    head.version = http::Version::HTTP_11;
    let body = body.collect().await?.to_bytes();
    let response = Client::new(backend).open(Request::from_parts(head, body)).await?;
    let is_protobuf = response.headers().get("content-type").is_some_and(|media| media == PROTOBUF);
    state.lock().carried_protobuf |= is_protobuf;
    if fault == Fault::Undecodable && !is_watch {
        if is_protobuf {
            let body = Either::Right(with_broken_item(&collect(response).await?.body).into());
            return Ok(Response::builder().header("content-type", PROTOBUF).body(body)?);
        }
        let mut list = collect(response).await?.json();
        let broken = json!({"metadata": {"name": "broken", "namespace": "default"}, "spec": {"ports": 7}});
        list["items"].as_array_mut().unwrap().insert(0, broken);
        return Ok(Response::new(Either::Right(list.to_string().into())));
    }
    Ok(response.map(Either::Left))
}

/// Adds the Service `default/broken` to a protobuf list. The Service cannot be decoded, because its spec is a number.
fn with_broken_item(body: &[u8]) -> Vec<u8> {
    #[derive(prost::Message)]
    struct Envelope {
        #[prost(bytes = "vec", tag = 1)]
        types: Vec<u8>,
        #[prost(bytes = "vec", tag = 2)]
        list: Vec<u8>,
    }
    let (magic, rest) = body.split_at(4);
    let mut envelope = Envelope::decode(rest).unwrap();
    envelope.list.extend(b"\x12\x15\x0a\x11\x0a\x06broken\x1a\x07default\x10\x07");
    [magic, &envelope.encode_to_vec()].concat()
}

fn status(code: u16, message: &str) -> Response<Body> {
    let body = json!({"kind": "Status", "status": "Failure", "code": code, "message": message}).to_string();
    Response::builder().status(code).header("retry-after", "2").body(Either::Right(body.into())).unwrap()
}
