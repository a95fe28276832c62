//! The built-in server of a container. Its responses identify the pod, and it logs each client.

mod dial;
mod netexec;
mod streams;

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use axum::{
    Extension, Router,
    extract::{ConnectInfo, Query, Request, State},
    http::{StatusCode, Uri},
    response::{IntoResponse as _, Response},
    serve::Listener,
};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto::Builder,
    service::TowerToHyperService,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream, UdpSocket},
    sync::mpsc,
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;

use crate::{
    log::Log,
    sandbox::CommandContext,
    serving::{PortConfig, Protocol, ResponseMode},
    upload::Uploads,
};

/// Paths that return 404 on every pod, so that a probe can be made to fail. Simulated nodes use the same paths.
const NOT_FOUND_PATHS: [&str; 5] = ["/nope", "/missing", "/404", "/fail", "/failing"];
/// The maximum number of bytes read from a dialed pod's response or a command's output.
const MAX_OUTPUT_BYTES: usize = 1 << 20;
const MAX_DATAGRAM_BYTES: usize = 2048;
/// How long `agnhost liveness` reports healthy.
const HEALTHY_FOR: Duration = Duration::from_secs(10);

/// The exit of a container, or the eviction of a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Termination {
    /// A container exited by itself.
    Container {
        /// The container's name.
        name: String,
        /// The exit code.
        code: i64,
    },
    /// The pod was evicted with this message, because it exceeded a limit.
    Evicted(String),
}

/// A pod's namespace and name, followed by the container exit or eviction to report.
pub(crate) type PodTermination = (String, String, Termination);

/// What a container's servers need to know about the container and its pod.
#[derive(Debug, Clone)]
pub(crate) struct ContainerContext {
    /// The environment in which the container's commands run.
    pub(crate) command_context: CommandContext,
    /// The pod's Kubernetes namespace.
    pub(crate) namespace: Arc<str>,
    /// The pod's name.
    pub(crate) name: Arc<str>,
    /// The container's name.
    pub(crate) container: Arc<str>,
    /// The pod's log.
    pub(crate) log: Arc<Log>,
    /// Whether the pod is being deleted.
    pub(crate) is_terminating: Arc<AtomicBool>,
    /// The channel on which terminations are reported.
    pub(crate) termination_sender: mpsc::UnboundedSender<PodTermination>,
    /// The pod's addresses.
    pub(crate) addresses: Vec<IpAddr>,
    /// The files that were uploaded to the pod.
    pub(crate) uploads: Uploads,
}

/// The server on one port of a container.
#[derive(Debug, Clone)]
struct ContainerServer {
    context: ContainerContext,
    listen: Arc<PortConfig>,
    started_at: Instant,
    /// Whether all of the container's ports could be opened.
    all_ports_open: Arc<AtomicBool>,
    /// Cancelled to stop accepting connections.
    closing: CancellationToken,
    /// Cancelled once all connections have finished.
    closed: CancellationToken,
}

impl std::ops::Deref for ContainerServer {
    type Target = ContainerContext;

    fn deref(&self) -> &ContainerContext {
        &self.context
    }
}

impl ContainerContext {
    /// Describes an exit of this container with `code`, for [`Self::report_termination`].
    pub(crate) fn container_exit(&self, code: i64) -> Termination {
        Termination::Container { name: self.container.to_string(), code }
    }

    /// Reports a container exit or an eviction. The ports are closed later, when the pod's status shows the termination.
    pub(crate) fn report_termination(&self, ended: Termination) {
        let _ = self.termination_sender.send((self.namespace.to_string(), self.name.to_string(), ended));
    }
}

impl ContainerServer {
    /// Terminates the container.
    fn exit(&self, code: i64) {
        self.report_termination(self.container_exit(code));
    }
}

/// Serves a container's ports until the returned set is dropped.
pub(crate) fn serve(context: &ContainerContext, ports: Vec<PortConfig>) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    let (all_ports_open, started_at) = (Arc::new(AtomicBool::new(true)), Instant::now());
    for listen in ports {
        let (port, protocol) = (listen.port, listen.protocol);
        let (closing, closed) = (CancellationToken::new(), CancellationToken::new());
        let (all_ports_open, listen) = (Arc::clone(&all_ports_open), Arc::new(listen));
        let server =
            ContainerServer { context: context.clone(), listen, started_at, all_ports_open, closing, closed };
        let namespace = context.command_context.namespace.clone();
        let started = match protocol {
            Protocol::Http => streams::listen_tcp(&namespace, port)
                .map(|listener| serve_http(&mut tasks, listener, server.clone())),
            Protocol::Https => streams::listen_tcp(&namespace, port)
                .and_then(|listener| serve_https(&mut tasks, listener, &context.addresses, server.clone())),
            Protocol::HttpOrHttps => streams::listen_tcp(&namespace, port).map(|listener| {
                tasks.spawn(serve_http_or_https(listener, server.clone()));
            }),
            Protocol::Tcp => streams::listen_tcp(&namespace, port).map(|listener| {
                let server = server.clone();
                tasks.spawn(async move { serve_tcp(listener, server).await });
            }),
            Protocol::Sctp => streams::listen_sctp(&namespace, port).map(|listener| {
                let server = server.clone();
                tasks.spawn(async move { serve_sctp(listener, server).await });
            }),
            Protocol::Udp => serve_udp(&mut tasks, server.clone()),
        };
        if let Err(error) = started {
            server.all_ports_open.store(false, Ordering::Relaxed);
            context.log.write(format!("{} failed to listen on port {port}: {error}", log_timestamp()));
            tracing::warn!(pod = %context.name, port, %error, "failed to listen on pod port");
        }
    }
    tasks
}

fn serve_https(
    tasks: &mut JoinSet<()>,
    listener: TcpListener,
    addresses: &[IpAddr],
    server: ContainerServer,
) -> io::Result<()> {
    let config = streams::tls_config(addresses)?;
    let (closing, closed) = (server.closing.clone(), server.closed.clone());
    let router = Router::new().fallback(handle_request).with_state(server);
    // The server needs no shutdown timeout, because the task is stopped when the pod's grace period ends.
    let options = service_tls::server::Options { grace: Duration::MAX, ..Default::default() };
    tasks.spawn(async move {
        service_tls::server::serve(listener, move || Arc::clone(&config), router, options, closing).await;
        closed.cancel();
    });
    Ok(())
}

fn serve_http(tasks: &mut JoinSet<()>, listener: TcpListener, server: ContainerServer) {
    let (closing, closed) = (server.closing.clone(), server.closed.clone());
    let service = Router::new().fallback(handle_request).with_state(server);
    let service = service.into_make_service_with_connect_info::<SocketAddr>();
    tasks.spawn(async move {
        let _ = axum::serve(listener, service).with_graceful_shutdown(closing.cancelled_owned()).await;
        closed.cancel();
    });
}

async fn serve_http_or_https(mut listener: TcpListener, server: ContainerServer) {
    loop {
        let (stream, peer) = Listener::accept(&mut listener).await;
        let server = server.clone();
        tokio::spawn(async move {
            let stream = streams::accept_optional_tls(stream, &server.addresses).await?;
            let router = Router::new().fallback(handle_request).layer(Extension(ConnectInfo(peer)));
            let service = TowerToHyperService::new(router.with_state::<()>(server));
            Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service).await
        });
    }
}

/// Sends the pod's hostname to each client. In `ResponseMode::Reset`, it instead reads one byte and closes the connection.
async fn serve_tcp(listener: TcpListener, server: ContainerServer) {
    loop {
        let Ok((mut stream, peer)) = listener.accept().await else { continue };
        server.log.write(format!("{} {} connected", log_timestamp(), canonical(peer)));
        match server.listen.response_mode {
            ResponseMode::Reset => drop(tokio::spawn(reset_connection(stream))),
            _ => drop(stream.write_all(server.command_context.host.as_bytes()).await),
        }
    }
}

/// Reads one byte and closes the connection. The kernel resets a connection that is closed with unread data.
async fn reset_connection(mut stream: TcpStream) {
    let _ = tokio::time::timeout(HEALTHY_FOR, stream.read(&mut [0])).await;
}

/// Responds to each message of an SCTP association in the same way as to a UDP datagram.
async fn serve_sctp(listener: TcpListener, server: ContainerServer) {
    loop {
        let Ok((mut stream, peer)) = listener.accept().await else { continue };
        let (server, peer) = (server.clone(), canonical(peer));
        tokio::spawn(async move {
            let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
            while let Ok(length @ 1..) = stream.read(&mut buffer).await {
                if stream
                    .write_all(reply_to(&server, &buffer[..length], peer, "SCTP").as_bytes())
                    .await
                    .is_err()
                {
                    return;
                }
            }
        });
    }
}

fn serve_udp(tasks: &mut JoinSet<()>, server: ContainerServer) -> io::Result<()> {
    let socket = streams::bind(
        &server.command_context.namespace,
        server.listen.port,
        std::net::UdpSocket::bind::<SocketAddr>,
    )?;
    socket.set_nonblocking(true)?;
    let socket = UdpSocket::from_std(socket)?;
    tasks.spawn(async move {
        let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
        loop {
            let Ok((length, peer)) = socket.recv_from(&mut buffer).await else { continue };
            let reply = reply_to(&server, &buffer[..length], canonical(peer), "UDP");
            let _ = socket.send_to(reply.as_bytes(), peer).await;
        }
    });
    Ok(())
}

/// Logs a message and returns the response to it.
fn reply_to(server: &ContainerServer, received: &[u8], peer: SocketAddr, transport: &str) -> String {
    let received = String::from_utf8_lossy(received).trim().to_owned();
    server.log.write(format!("{} {peer} {received:?} over {transport}", log_timestamp()));
    datagram_response(
        &server.listen.response_mode,
        (&server.name, &server.command_context.host),
        &received,
        peer,
    )
}

/// Returns the response to a datagram, for a pod with this name and hostname.
fn datagram_response(
    response_mode: &ResponseMode,
    (name, host): (&str, &str),
    received: &str,
    peer: SocketAddr,
) -> String {
    match (response_mode, received.split_once(' ')) {
        (ResponseMode::Netexec, Some((command, text))) if command.eq_ignore_ascii_case("echo") => {
            text.to_owned()
        }
        (ResponseMode::Netexec, None) if received.eq_ignore_ascii_case("clientip") => peer.to_string(),
        (ResponseMode::Hello | ResponseMode::ClientAddress, _) => format!("hello from {name}\n"),
        (ResponseMode::Text(text), _) => text.clone(),
        _ => host.to_owned(),
    }
}

/// A dual-stack socket reports an IPv4 client as an IPv4-mapped IPv6 address. Converts such an address to plain IPv4.
fn canonical(peer: SocketAddr) -> SocketAddr {
    SocketAddr::new(peer.ip().to_canonical(), peer.port())
}

/// Returns the timestamp that starts a log line.
fn log_timestamp() -> String {
    jiff::Zoned::now().strftime("%Y/%m/%d %H:%M:%S").to_string()
}

async fn handle_request(
    State(server): State<ContainerServer>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    request: Request,
) -> Response {
    let peer = canonical(peer);
    let (method, path) = (request.method(), request.uri().path());
    server.log.write(format!("{} {peer} {method} {path}", log_timestamp()));
    if NOT_FOUND_PATHS.contains(&path.trim_end_matches('/')) {
        return (StatusCode::NOT_FOUND, "404 page not found\n").into_response();
    }
    match &server.listen.response_mode {
        ResponseMode::Hello => format!("hello from {}\n", server.name).into_response(),
        ResponseMode::ClientAddress => {
            format!("hello from {}\nclient_address={}\n", server.name, peer.ip()).into_response()
        }
        ResponseMode::HostnameLine => format!("{}\n", server.command_context.host).into_response(),
        ResponseMode::Hostname => server.command_context.host.clone().into_response(),
        ResponseMode::Text(text) => text.clone().into_response(),
        ResponseMode::Netexec => netexec::handle_request(&server, peer, request).await,
        ResponseMode::Liveness => liveness(server.started_at.elapsed()).into_response(),
        ResponseMode::NoSnat => no_snat(&server, peer, request.uri()).await,
        ResponseMode::Reset => StatusCode::NOT_FOUND.into_response(),
    }
}

/// Handles a request to `agnhost no-snat-test`.
async fn no_snat(server: &ContainerServer, peer: SocketAddr, uri: &Uri) -> Response {
    match uri.path() {
        "/whoami" => peer.ip().to_string().into_response(),
        "/checknosnat" => {
            let query = Query::<HashMap<String, String>>::try_from_uri(uri).map(|Query(query)| query);
            let ips = query.ok().and_then(|mut query| query.remove("ips")).unwrap_or_default();
            let (context, port) = (server.context.clone(), server.listen.port);
            let check_source = move || {
                dial::check_source_address(&context.command_context.namespace, &context.addresses, &ips, port)
            };
            match tokio::task::spawn_blocking(check_source).await {
                Ok(Ok(())) => StatusCode::OK.into_response(),
                Ok(Err(reason)) => (StatusCode::INTERNAL_SERVER_ERROR, reason).into_response(),
                Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
            }
        }
        _ => (StatusCode::NOT_FOUND, "404 page not found\n").into_response(),
    }
}

/// Returns the response of `agnhost liveness`, on `/healthz` or any other path. `uptime` is how long the server has been running.
fn liveness(uptime: Duration) -> (StatusCode, String) {
    if uptime > HEALTHY_FOR {
        (StatusCode::INTERNAL_SERVER_ERROR, format!("error: {}", uptime.as_secs_f64()))
    } else {
        (StatusCode::OK, "ok".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case(ResponseMode::Netexec, "hostname", "h")]
    #[case(ResponseMode::Netexec, "hostName", "h")]
    #[case(ResponseMode::Netexec, "echo some text", "some text")]
    #[case(ResponseMode::Netexec, "clientip", "10.0.0.1:9")]
    #[case(ResponseMode::Hostname, "whatever", "h")]
    #[case(ResponseMode::Hello, "whatever", "hello from p\n")]
    #[case(ResponseMode::Text("always".to_owned()), "whatever", "always")]
    fn a_datagram_gets_the_response_of_its_server_type(
        #[case] response_mode: ResponseMode,
        #[case] received: &str,
        #[case] reply: &str,
    ) {
        assert_eq!(
            datagram_response(&response_mode, ("p", "h"), received, "10.0.0.1:9".parse().unwrap()),
            reply
        );
    }

    #[test]
    fn liveness_fails_after_ten_seconds() {
        assert_eq!(liveness(HEALTHY_FOR).0, StatusCode::OK);
        assert_eq!(liveness(HEALTHY_FOR + Duration::from_millis(1)).0, StatusCode::INTERNAL_SERVER_ERROR);
    }
}
