//! `kubectl port-forward`: lets a client reach a pod's ports through the client's connection to the API server.
//!
//! kubectl uses SPDY. Since 1.30, it tunnels SPDY through a WebSocket (`SPDY/3.1+portforward.k8s.io`). Older versions use SPDY directly,
//! and so do newer versions if a proxy on the path does not support WebSockets. Each forwarded connection has two streams with the same
//! request ID: one for data and one for errors. Clients other than kubectl use WebSocket channels (`v4.channel.k8s.io`), with
//! two channels for each port that the request lists.

use std::{
    collections::HashMap,
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
};

use axum::{
    extract::{
        FromRequestParts as _, Request,
        ws::{Message, WebSocket, WebSocketUpgrade},
    },
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
};
use futures::{SinkExt as _, StreamExt as _};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream},
    net::TcpStream,
    sync::mpsc,
    task::JoinSet,
};

use crate::{
    namespace::Namespace,
    parameters::{Parameters, error_response},
    spdy::{Outgoing, SPDY, Session, Stream, switching_protocols_response},
};

const PROTOCOL: &str = "portforward.k8s.io";
const TUNNEL_PROTOCOL: &str = "SPDY/3.1+portforward.k8s.io";
const CHANNEL_PROTOCOLS: [&str; 2] = ["v4.channel.k8s.io", PROTOCOL];
const CHUNK_BYTES: usize = 32 * 1024;
/// The maximum number of ports in one request.
const MAX_PORTS: usize = 100;
/// The number of frames that a channel buffers.
const CHANNEL_CAPACITY: usize = 8;

/// Upgrades the request's connection and serves it.
pub(crate) async fn upgrade(request: Request, namespace: Namespace, query: &Parameters) -> Response {
    let (mut parts, body) = request.into_parts();
    if parts
        .headers
        .get(header::UPGRADE)
        .is_some_and(|to| to.as_bytes().eq_ignore_ascii_case(SPDY.as_bytes()))
    {
        return upgrade_to_spdy(Request::from_parts(parts, body), namespace);
    }
    let ports = match ports(query) {
        Ok(ports) => ports,
        Err(reason) => return error_response(StatusCode::BAD_REQUEST, &reason),
    };
    let Ok(upgrade) = WebSocketUpgrade::from_request_parts(&mut parts, &()).await else {
        return error_response(
            StatusCode::BAD_REQUEST,
            "port forwarding requires an upgrade to WebSocket or SPDY/3.1",
        );
    };
    let upgrade = upgrade.protocols(std::iter::once(TUNNEL_PROTOCOL).chain(CHANNEL_PROTOCOLS));
    match upgrade.selected_protocol().map(|chosen| chosen.as_bytes() == TUNNEL_PROTOCOL.as_bytes()) {
        Some(true) => upgrade
            .on_upgrade(move |socket| async move {
                let (session_end, websocket_end) = tokio::io::duplex(CHUNK_BYTES);
                tokio::join!(tunnel(socket, websocket_end), serve(session_end, namespace));
            })
            .into_response(),
        Some(false) if !ports.is_empty() => {
            upgrade.on_upgrade(move |socket| serve_channels(socket, namespace, ports)).into_response()
        }
        Some(false) => error_response(StatusCode::BAD_REQUEST, "query parameter \"ports\" is required"),
        None => error_response(
            StatusCode::BAD_REQUEST,
            &format!(
                "unsupported WebSocket subprotocol; supported: {TUNNEL_PROTOCOL}, {}",
                CHANNEL_PROTOCOLS.join(", ")
            ),
        ),
    }
}

/// Returns the ports that a request lists, in order.
fn ports(query: &Parameters) -> Result<Vec<u16>, String> {
    let all = query.all("ports").flat_map(|text| text.split(','));
    let parse_port = |text: &str| {
        text.parse()
            .ok()
            .filter(|port| *port > 0)
            .ok_or_else(|| format!("ports: {text:?} is not a valid port"))
    };
    let ports: Vec<u16> = all.map(parse_port).collect::<Result<_, _>>()?;
    if ports.len() > MAX_PORTS {
        Err(format!("ports: more than {MAX_PORTS} ports were requested"))
    } else {
        Ok(ports)
    }
}

fn upgrade_to_spdy(mut request: Request, namespace: Namespace) -> Response {
    let upgraded = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        if let Ok(io) = upgraded.await {
            serve(TokioIo::new(io), namespace).await;
        }
    });
    switching_protocols_response(PROTOCOL)
}

/// Relays bytes between the messages of a WebSocket and a stream, in both directions.
async fn tunnel(socket: WebSocket, stream: DuplexStream) {
    let (mut to, mut from) = socket.split();
    let (mut reader, mut writer) = tokio::io::split(stream);
    let to_pod = async {
        while let Some(Ok(message)) = from.next().await {
            match message {
                Message::Binary(bytes) if writer.write_all(&bytes).await.is_err() => break,
                Message::Close(_) => break,
                _ => {}
            }
        }
        let _ = writer.shutdown().await;
    };
    let from_pod = async {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(length) = reader.read(&mut buffer).await {
            if length == 0 || to.send(Message::Binary(buffer[..length].to_vec().into())).await.is_err() {
                break;
            }
        }
        let _ = to.send(Message::Close(None)).await;
    };
    // The session ends when the client disconnects. Wait for both directions, so that the session's remaining output is sent.
    tokio::join!(to_pod, from_pod);
}

/// The two streams of a connection, held until both are open.
#[derive(Default)]
struct StreamPair {
    error: Option<Stream>,
    data: Option<Stream>,
}

/// Serves the streams of one client until it disconnects.
async fn serve<T: AsyncRead + AsyncWrite + Send + 'static>(io: T, namespace: Namespace) {
    let mut connections = JoinSet::new();
    let run = async {
        let mut session = Session::new(io)?;
        let mut pending_pairs: HashMap<String, StreamPair> = HashMap::new();
        while let Some(stream) = session.next().await? {
            while connections.try_join_next().is_some() {}
            let id = stream.header("requestid").or(stream.header("port")).unwrap_or_default().to_owned();
            let pair = pending_pairs.entry(id.clone()).or_default();
            match stream.header("streamtype") {
                Some("error") => pair.error = Some(stream),
                Some("data") => pair.data = Some(stream),
                _ => stream.outgoing.finish().await,
            }
            if pair.error.is_some()
                && pair.data.is_some()
                && let Some(StreamPair { error: Some(error), data: Some(data) }) = pending_pairs.remove(&id)
            {
                connections.spawn(connect(namespace.clone(), error.outgoing, data));
            }
        }
        Ok::<_, io::Error>(())
    };
    if let Err(error) = run.await {
        tracing::debug!(%error, "port-forward connection closed unexpectedly");
    }
}

/// Forwards one connection to the port in the data stream's header.
async fn connect(namespace: Namespace, error: Outgoing, data: Stream) {
    let port = data.header("port").unwrap_or_default().to_owned();
    let Stream { incoming, outgoing, .. } = data;
    let result = match port.parse() {
        Ok(port) => relay(&namespace, port, incoming, &outgoing).await,
        Err(_) => Err(io::Error::other("invalid port")),
    };
    if let Err(reason) = result {
        error.send(format!("error forwarding port {port} to pod: {reason}").into_bytes()).await;
    }
    outgoing.finish().await;
    error.finish().await;
}

/// A stream or channel that carries a pod's bytes to the client. `send` returns whether the bytes were accepted.
trait Sink {
    async fn send(&self, bytes: Vec<u8>) -> bool;
}

impl Sink for Outgoing {
    async fn send(&self, bytes: Vec<u8>) -> bool {
        Outgoing::send(self, bytes).await
    }
}

/// Relays bytes between a client and a pod's port until the pod closes its side.
async fn relay(
    namespace: &Namespace,
    port: u16,
    mut incoming: mpsc::Receiver<Vec<u8>>,
    outgoing: &impl Sink,
) -> io::Result<()> {
    let (mut from, mut to) = dial(namespace, port).await?.into_split();
    let to_pod = async {
        while let Some(bytes) = incoming.recv().await {
            if to.write_all(&bytes).await.is_err() {
                break;
            }
        }
        let _ = to.shutdown().await;
        std::future::pending::<()>().await;
    };
    let from_pod = async {
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            let length = from.read(&mut buffer).await?;
            if length == 0 || !outgoing.send(buffer[..length].to_vec()).await {
                return Ok(());
            }
        }
    };
    tokio::select! {
        () = to_pod => Ok(()),
        result = from_pod => result,
    }
}

/// Connects to a loopback port in a pod's network namespace.
pub(crate) async fn dial(namespace: &Namespace, port: u16) -> io::Result<TcpStream> {
    let namespace = namespace.clone();
    let dialed = tokio::task::spawn_blocking(move || {
        namespace.within(|| {
            let to = |ip| SocketAddr::new(ip, port);
            std::net::TcpStream::connect(to(Ipv4Addr::LOCALHOST.into())).or_else(|error| {
                std::net::TcpStream::connect(to(Ipv6Addr::LOCALHOST.into())).map_err(|_| error)
            })
        })
    });
    let stream = dialed.await.map_err(io::Error::other)??;
    stream.set_nonblocking(true)?;
    TcpStream::from_std(stream)
}

/// A channel of a WebSocket.
struct Channel {
    number: u8,
    to_client: mpsc::Sender<Message>,
}

impl Sink for Channel {
    async fn send(&self, bytes: Vec<u8>) -> bool {
        let bytes = [&[self.number], bytes.as_slice()].concat();
        self.to_client.send(Message::Binary(bytes.into())).await.is_ok()
    }
}

/// Forwards the ports over WebSocket channels. Each port has a data and an error channel, and the first message on each channel is the port
/// number.
async fn serve_channels(socket: WebSocket, namespace: Namespace, ports: Vec<u16>) {
    let (mut to, mut from) = socket.split();
    let (to_client, mut queue) = mpsc::channel::<Message>(CHANNEL_CAPACITY);
    let mut to_pod_senders = Vec::new();
    let mut connections = JoinSet::new();
    for (port_index, port) in (0u8..).zip(ports) {
        let (sender, incoming) = mpsc::channel(CHANNEL_CAPACITY);
        to_pod_senders.push(sender);
        let (namespace, to_client) = (namespace.clone(), to_client.clone());
        connections.spawn(async move {
            let data = Channel { number: port_index * 2, to_client: to_client.clone() };
            let error = Channel { number: port_index * 2 + 1, to_client };
            for channel in [&data, &error] {
                channel.send(port.to_le_bytes().to_vec()).await;
            }
            if let Err(reason) = relay(&namespace, port, incoming, &data).await {
                error.send(format!("error forwarding port {port} to pod: {reason}").into_bytes()).await;
            }
        });
    }
    drop(to_client);
    let receiving = async {
        while let Some(Ok(message)) = from.next().await {
            match message {
                Message::Binary(bytes) => {
                    if let Some((channel, bytes)) = bytes.split_first()
                        && channel % 2 == 0
                        && let Some(sender) = to_pod_senders.get(usize::from(channel / 2))
                    {
                        let _ = sender.send(bytes.to_vec()).await;
                    }
                }
                Message::Close(_) => return,
                _ => {}
            }
        }
    };
    let sending = async {
        while let Some(message) = queue.recv().await {
            if to.send(message).await.is_err() {
                return;
            }
        }
        let _ = to.send(Message::Close(None)).await;
    };
    tokio::select! {
        () = receiving => {}
        () = sending => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_read_from_the_query() {
        assert_eq!(ports(&Parameters::of("ports=80&ports=8080,9090")), Ok(vec![80, 8080, 9090]));
        assert_eq!(ports(&Parameters::of("")), Ok(Vec::new()));
        for invalid_query in ["ports=0", "ports=x", "ports=65536", &"ports=1&".repeat(MAX_PORTS + 1)] {
            assert!(ports(&Parameters::of(invalid_query)).is_err(), "{invalid_query}");
        }
    }
}
