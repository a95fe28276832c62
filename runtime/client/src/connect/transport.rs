//! The HTTP stack under every request: TCP, proxies, TLS and the detection of dead connections.
//!
//! Reads, watches, Leases, protobuf writes and a reconcile's deletions share one HTTP/2 connection, checked with pings. Other writes
//! use a pool of HTTP/1.1 connections. All connections have TCP keepalive. See `docs/decisions/0010-api-connections.md`.
//!
//! When an essential request (see `Role`) fails or hangs, the whole connection pool is replaced. Each new pool has a higher
//! generation number. A replaced pool may lead to a broken server. `trusted_generation` is the oldest pool whose idle watches may stay open;
//! idle watches on older pools are closed (see `superseded`). If any other read is slow, the server may merely be overloaded, so its
//! `/readyz` decides whether the pool is replaced.

use std::{error::Error, sync::Arc, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header};
use http_body_util::BodyExt as _;
use hyper::rt::{Read, Write};
use hyper_rustls::{DefaultServerNameResolver, FixedServerNameResolver, HttpsConnector, ResolveServerName};
use hyper_timeout::TimeoutConnector;
use hyper_util::{
    client::legacy::{
        Client, ResponseFuture,
        connect::{
            Connection, HttpConnector,
            proxy::{SocksV5, Tunnel},
        },
    },
    rt::{TokioExecutor, TokioTimer},
};
use kube::{
    Config,
    client::{Body, ConfigExt as _, DynBody, RustlsTlsError},
};
use parking_lot::Mutex;
use rustls::{
    ClientConfig,
    pki_types::ServerName,
    sign::{CertifiedKey, SingleCertAndKey},
};
use tokio::{
    sync::{Semaphore, watch},
    time::{Instant, timeout},
};
use tower::{BoxError, Service, ServiceBuilder, service_fn, util::BoxService};

use super::{plain_http, plugin::PluginToken, superseded::end_when_silent};
use crate::{error::with_causes, protobuf::ContentType};

/// Idle time before a TCP keepalive probe, and the time between probes. A rebooted peer resets the connection at the next probe.
const KEEPALIVE: Duration = Duration::from_secs(5);
/// Unanswered probes after which a connection is closed.
const KEEPALIVE_PROBES: u32 = 2;
/// Idle time before an HTTP/2 ping, and the wait for its reply. Unlike keepalive probes, pings cross TCP load balancers.
const PING_INTERVAL: Duration = Duration::from_secs(10);
/// Limit for the TCP handshake. It is short, because the kernel's growing delay between SYN retries would postpone the reconnection after
/// an outage.
const TCP_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Limit for name resolution and the TCP, proxy and TLS handshakes together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// Limit for response headers. kube-apiserver gives up on a request after 60 s.
const HEADERS_TIMEOUT: Duration = Duration::from_secs(65);
/// If a caller abandons a request after waiting this long, the request counts as hung.
const HANG_THRESHOLD: Duration = Duration::from_secs(2);
/// Minimum time between two warnings about lost connections.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);
/// HTTP/2 receive window of one response, in bytes.
const STREAM_WINDOW: u32 = 1 << 20;
/// HTTP/2 receive window of the connection. It is large, so that a watch with unread data cannot block the other responses.
const CONNECTION_WINDOW: u32 = 64 * STREAM_WINDOW;
/// The maximum number of concurrent writes on the HTTP/2 connection. A server may allow only 100 streams, and slow writes must not delay
/// the renewal of the Lease.
const MAX_MULTIPLEXED_WRITES: usize = 32;
/// The maximum number of times that a request is resent because the server did not accept it.
const MAX_RESENDS: usize = 5;
/// The default port of a SOCKS proxy (RFC 1928).
const SOCKS_PORT: u16 = 1080;

/// Sends requests to one server, adding its base URL and credentials.
pub(super) type Transport = BoxService<Request<Body>, Response<Box<DynBody>>, BoxError>;

/// Builds the transport for `config`. The transports of one client share `trusted_generation`, so that the client's watches move to
/// the newest transport.
pub(super) fn build(
    config: &Config,
    identity: Option<CertifiedKey>,
    plugin: Option<PluginToken>,
    trusted_generation: watch::Sender<u64>,
) -> Result<Transport, kube::Error> {
    let auth = config.auth_layer()?;
    let mut tls = config.rustls_client_config()?;
    if let Some(identity) = identity {
        tls.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(identity));
    }
    let name = server_name(config)?;
    let scheme = config.proxy_url.as_ref().and_then(Uri::scheme_str).map(str::to_ascii_lowercase);
    let new_pool = match config.proxy_url.as_ref().map(|url| (url, scheme.as_deref())) {
        None => pool_factory(tls, &name, tcp()),
        // As in kubectl, the proxy resolves names with either spelling.
        Some((url, Some("socks5" | "socks5h"))) => pool_factory(tls, &name, socks(url)),
        Some((url, Some("http" | "https"))) => {
            let proxy = HttpsConnector::new(tcp(), tls.clone(), false, Arc::clone(&name));
            pool_factory(tls, &name, tunnel(url, proxy))
        }
        Some((url, _)) => {
            return Err(kube::Error::ProxyProtocolUnsupported { proxy_url: Box::new(url.clone()) });
        }
    };
    let generation = *trusted_generation.borrow() + 1;
    let state = Mutex::new(State {
        pool: new_pool(true),
        write_pool: new_pool(false),
        is_monitored: false,
        generation,
        first_generation_after_hang: 0,
        last_warning: None,
    });
    let connections = Arc::new(Connections {
        new_pool,
        state,
        multiplexed_write_permits: Semaphore::new(MAX_MULTIPLEXED_WRITES),
        trusted_generation,
        plugin,
        readiness_url: format!("{}/readyz", config.cluster_url.to_string().trim_end_matches('/')),
        is_remote_without_tls: plain_http::is_remote_without_tls(config),
    });
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(auth)
        .layer(config.extra_headers_layer()?)
        .service(service_fn(move |request: Request<Body>| Arc::clone(&connections).send(request)));
    Ok(BoxService::new(service))
}

fn tcp() -> HttpConnector {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(TCP_CONNECT_TIMEOUT));
    tcp.set_keepalive(Some(KEEPALIVE));
    tcp.set_keepalive_interval(Some(KEEPALIVE));
    tcp.set_keepalive_retries(Some(KEEPALIVE_PROBES));
    // The kernel sends no keepalive probes while it waits for data to be acknowledged. This timeout covers that case.
    #[cfg(target_os = "linux")]
    tcp.set_tcp_user_timeout(Some(KEEPALIVE * (KEEPALIVE_PROBES + 1)));
    tcp
}

fn tunnel<C>(proxy: &Uri, connector: C) -> Tunnel<C> {
    let tunnel = Tunnel::new(proxy.clone(), connector);
    match proxy_authorization(proxy) {
        Some(header) => tunnel.with_auth(header),
        None => tunnel,
    }
}

fn socks(proxy: &Uri) -> SocksV5<HttpConnector> {
    let socks = SocksV5::new(socks_address(proxy), tcp());
    match proxy_credentials(proxy) {
        Some([user, password]) => socks.with_auth(user, password),
        None => socks,
    }
}

/// The address of a SOCKS proxy. Without a port, the TCP connector would assume that of HTTP.
pub(super) fn socks_address(proxy: &Uri) -> Uri {
    let (host, port) = (proxy.host().unwrap_or_default(), proxy.port_u16().unwrap_or(SOCKS_PORT));
    format!("socks5://{host}:{port}").parse().unwrap_or_else(|_| proxy.clone())
}

fn proxy_authorization(proxy: &Uri) -> Option<HeaderValue> {
    let credentials = proxy_credentials(proxy)?.join(":");
    HeaderValue::try_from(format!("Basic {}", STANDARD.encode(credentials))).ok()
}

/// The user and the password in a proxy's URL.
fn proxy_credentials(proxy: &Uri) -> Option<[String; 2]> {
    let (credentials, _) = proxy.authority()?.as_str().rsplit_once('@')?;
    let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
    Some(
        [user, password]
            .map(|part| percent_encoding::percent_decode_str(part).decode_utf8_lossy().into_owned()),
    )
}

/// Chooses the name that a server's certificate must have.
type NameResolver = Arc<dyn ResolveServerName + Send + Sync>;

fn server_name(config: &Config) -> Result<NameResolver, kube::Error> {
    let Some(name) = config.tls_server_name.clone() else {
        return Ok(Arc::new(DefaultServerNameResolver::default()));
    };
    let name = ServerName::try_from(name)
        .map_err(|error| kube::Error::RustlsTls(RustlsTlsError::InvalidServerName(error)))?;
    Ok(Arc::new(FixedServerNameResolver::new(name)))
}

/// Sends a request on a pooled connection.
type Pool = Box<dyn Fn(Request<Body>) -> ResponseFuture + Send>;
/// Creates an empty pool; the flag selects HTTP/2.
type PoolFactory = Box<dyn Fn(bool) -> Pool + Send + Sync>;

fn pool_factory<C>(http1: ClientConfig, name: &NameResolver, connector: C) -> PoolFactory
where
    C: Service<Uri> + Clone + Send + Sync + 'static,
    C::Response: Connection + Read + Write + Send + Unpin + 'static,
    C::Future: Send + 'static,
    C::Error: Into<BoxError>,
{
    let mut http2 = http1.clone();
    // client-go honours the same variable.
    if std::env::var_os("DISABLE_HTTP2").is_none_or(|value| value.is_empty()) {
        http2.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    }
    let [reads, writes] = [(connector.clone(), http2), (connector, http1)].map(|(connector, tls)| {
        let mut connector =
            TimeoutConnector::new(HttpsConnector::new(connector, tls, false, Arc::clone(name)));
        connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
        connector
    });
    Box::new(move |multiplexed| -> Pool {
        let mut builder = Client::builder(TokioExecutor::new());
        builder
            .timer(TokioTimer::new())
            .http2_keep_alive_interval(PING_INTERVAL)
            .http2_keep_alive_timeout(PING_INTERVAL)
            .http2_keep_alive_while_idle(true)
            .http2_initial_stream_window_size(STREAM_WINDOW)
            .http2_initial_connection_window_size(CONNECTION_WINDOW);
        let client = if multiplexed {
            // The idle timeout is disabled, because a connection that carries only watches looks idle to the pool.
            builder.pool_idle_timeout(None).build::<_, Body>(reads.clone())
        } else {
            builder.build(writes.clone())
        };
        Box::new(move |request| client.request(request))
    })
}

/// The extension of a request that a component cannot work without: one that fills a cache, or a reconcile's write.
#[derive(Clone, Copy, Debug)]
pub struct Essential;

/// The extension of a write that must reach the same API server as the watches, because it asks about that server.
#[derive(Clone, Copy, Debug)]
pub struct ToWatchedServer;

/// How a request is sent, and what its failure means.
#[derive(Clone, Copy)]
struct Role {
    is_multiplexed: bool,
    is_watch: bool,
    /// The request shares the connection of the watches, and the component cannot work without it: a watch or its list, a request for the
    /// component's Lease, or a reconcile's write. Other requests may time out merely because their callers are impatient.
    is_essential: bool,
}

impl Role {
    fn of(request: &Request<Body>, is_multiplexed_write: bool) -> Self {
        let uri = request.uri();
        // Lease requests share the connection of the watches, so that each renewal shows that the server behind the watches still works.
        let lease_path = uri.path().split_once("/apis/coordination.k8s.io/").map(|(_, rest)| rest);
        let is_watch = uri.query().is_some_and(|query| query.split('&').any(|pair| pair == "watch=true"));
        Self {
            is_multiplexed: is_multiplexed_write
                || lease_path.is_some()
                || request.method() == Method::GET
                || request.extensions().get::<ToWatchedServer>().is_some(),
            is_watch,
            is_essential: is_multiplexed_write
                || lease_path.is_some_and(|path| path.contains("/leases/"))
                || request.extensions().get::<Essential>().is_some(),
        }
    }
}

/// The connection pool. When one connection fails, the whole pool is replaced, because the idle connections lead to the same server, which
/// may be broken.
struct Connections {
    new_pool: PoolFactory,
    state: Mutex<State>,
    multiplexed_write_permits: Semaphore,
    plugin: Option<PluginToken>,
    readiness_url: String,
    /// Whether requests reach another host without TLS.
    is_remote_without_tls: bool,
    /// The generation of the oldest pool whose watches may stay open. It advances only after a successful response.
    trusted_generation: watch::Sender<u64>,
}

struct State {
    pool: Pool,
    /// The HTTP/1.1 connections for writes. They are replaced together with `pool`, and also on their own.
    write_pool: Pool,
    /// Whether an essential request has been sent. If so, such requests will reveal a broken connection.
    is_monitored: bool,
    /// The generation of `pool`. It ensures that a pool is replaced only once, even if many of its requests fail.
    generation: u64,
    /// When a request hangs on a pool, this is set to the next generation. Older pools may lead to a server that has lost etcd.
    first_generation_after_hang: u64,
    last_warning: Option<Instant>,
}

impl Connections {
    async fn send(self: Arc<Self>, mut request: Request<Body>) -> Result<Response<Box<DynBody>>, BoxError> {
        if self.is_remote_without_tls
            && request.uri().path().ends_with("/apis/authentication.k8s.io/v1/tokenreviews")
        {
            return Err(plain_http::TokenReviewWithheld.into());
        }
        if let Some(plugin) = self.plugin.clone() {
            let authorization = plugin.authorization().await?;
            request.headers_mut().insert(header::AUTHORIZATION, authorization);
        }
        tracing::trace!(method = %request.method(), url = %request.uri(), "sending request");
        let is_protobuf = request
            .headers()
            .get(header::CONTENT_TYPE)
            .is_some_and(|media| media == ContentType::Protobuf.as_str());
        // Deletions are rare, so on the other pool each would first wait for a new connection.
        let is_deletion =
            request.method() == Method::DELETE && request.extensions().get::<Essential>().is_some();
        let write_permit =
            (is_protobuf || is_deletion).then(|| self.multiplexed_write_permits.try_acquire().ok()).flatten();
        let role = Role::of(&request, write_permit.is_some());
        let is_optional_read = !role.is_essential && request.method() == Method::GET;
        let optional_read_headers = is_optional_read.then(|| request.headers().clone());
        let (generation, first_generation_after_hang) = {
            let mut state = self.state.lock();
            state.is_monitored |= role.is_essential;
            (state.generation, state.first_generation_after_hang)
        };
        let response = send_until_accepted(request, |request| {
            let state = self.state.lock();
            if role.is_multiplexed { (state.pool)(request) } else { (state.write_pool)(request) }
        });
        let mut pending = PendingRequest {
            connections: &self,
            role,
            generation,
            optional_read_headers,
            sent_at: Instant::now(),
            is_complete: false,
        };
        let Ok(response) = timeout(HEADERS_TIMEOUT, response).await else {
            return Err(format!("timed out after {HEADERS_TIMEOUT:?}").into());
        };
        pending.is_complete = true;
        drop((pending, write_permit));
        let response = response.inspect_err(|_| self.on_failure(role, || self.replace_pool(generation)))?;
        // Whatever the reason for a new HTTP/2 connection, Lease renewals use it from now on, so the watches must move to it too.
        let first_generation_after_hang =
            if response.version() == Version::HTTP_2 { generation } else { first_generation_after_hang };
        if response.status().is_success() && *self.trusted_generation.borrow() < first_generation_after_hang {
            self.trusted_generation.send_modify(|oldest| *oldest = first_generation_after_hang.max(*oldest));
        }
        let trusted_generation = self.trusted_generation.subscribe();
        Ok(response.map(|body| {
            let connections = Arc::clone(&self);
            let body: Box<DynBody> = Box::new(body.map_err(move |error| {
                connections.on_failure(role, || {
                    connections.report_lost_connection(generation, &with_causes(&error));
                });
                BoxError::from(error)
            }));
            if role.is_watch {
                end_when_silent(body, generation, trusted_generation, move || self.report_silence(generation))
            } else {
                body
            }
        }))
    }

    /// Calls `replace_pool` if the failure of this request shows that the pool is broken. One-off commands, and components that are still
    /// starting, send no essential requests, so each of their failures counts.
    fn on_failure(&self, role: Role, replace_pool: impl FnOnce()) {
        let is_monitored = self.state.lock().is_monitored;
        if role.is_essential || !is_monitored {
            replace_pool();
        } else if !role.is_multiplexed {
            self.state.lock().write_pool = (self.new_pool)(false);
        }
    }

    /// Replaces the pool of `generation`, unless it was already replaced. Requests in flight keep their connections.
    fn replace_pool(&self, generation: u64) {
        let mut state = self.state.lock();
        if state.generation == generation {
            state.generation += 1;
            (state.pool, state.write_pool) = ((self.new_pool)(true), (self.new_pool)(false));
        }
    }

    /// Replaces a pool on which a request hung. Once a newer pool works, the idle watches of the hung pool are closed.
    fn replace_hung_pool(&self, generation: u64) {
        self.replace_pool(generation);
        let mut state = self.state.lock();
        state.first_generation_after_hang = state.first_generation_after_hang.max(generation + 1);
    }

    /// Replaces the pool of `generation` if its server reports that it is unready, as one without etcd does. API Priority and Fairness
    /// does not queue this request, so an overloaded server keeps its watches. `headers` carry the credentials.
    async fn leave_if_unready(self: Arc<Self>, generation: u64, headers: HeaderMap) {
        let Ok(mut request) = Request::get(&self.readiness_url).body(Body::empty()) else { return };
        *request.headers_mut() = headers;
        let response = {
            let state = self.state.lock();
            if state.generation != generation {
                return;
            }
            (state.pool)(request)
        };
        if let Ok(Ok(response)) = timeout(HEADERS_TIMEOUT, response).await
            && response.status() == StatusCode::INTERNAL_SERVER_ERROR
        {
            self.replace_hung_pool(generation);
        }
    }

    /// Called after an idle watch on a replaced pool was closed. Reports a lost connection if a request hung on that pool. A pool that was
    /// replaced after a graceful `GOAWAY` is not reported.
    fn report_silence(&self, generation: u64) {
        let has_hung = generation < self.state.lock().first_generation_after_hang;
        if has_hung {
            self.report_lost_connection(generation, "a request timed out, and a watch receives no events");
        }
    }

    fn report_lost_connection(&self, generation: u64, reason: &str) {
        self.replace_pool(generation);
        let mut state = self.state.lock();
        if state.last_warning.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            state.last_warning = Some(Instant::now());
            tracing::warn!(why = reason, "lost the connection to the API server; reconnecting");
        }
    }
}

/// Repeats a request that the server has certainly not processed, as Go's HTTP client does. That is safe even for a create.
async fn send_until_accepted(
    request: Request<Body>,
    send: impl Fn(Request<Body>) -> ResponseFuture,
) -> <ResponseFuture as Future>::Output {
    let (parts, body) = request.into_parts();
    for _ in 0..MAX_RESENDS {
        let Some(copy) = body.try_clone() else { break };
        match send(Request::from_parts(parts.clone(), copy)).await {
            Err(error) if is_unprocessed(&error) => {}
            response => return response,
        }
    }
    send(Request::from_parts(parts, body)).await
}

/// Whether a request failed because of a graceful `GOAWAY`, which fails only the streams that the server has not accepted. kube-apiserver
/// sends a `GOAWAY` when it shuts down, and at random with `--goaway-chance`. A gateway can also refuse a single stream.
fn is_unprocessed(error: &(dyn Error + 'static)) -> bool {
    std::iter::successors(Some(error), |&error| error.source())
        .filter_map(|error| error.downcast_ref::<h2::Error>())
        .filter(|error| error.is_remote())
        .any(|error| {
            let reason = if error.is_go_away() { h2::Reason::NO_ERROR } else { h2::Reason::REFUSED_STREAM };
            error.reason() == Some(reason)
        })
}

/// Detects a request that hangs. When a caller times out, it drops the request's future, which drops this guard. If the request had waited
/// for at least `HANG_THRESHOLD`, it counts as failed.
struct PendingRequest<'a> {
    connections: &'a Arc<Connections>,
    role: Role,
    generation: u64,
    /// The request's headers, if it is a read that is not essential.
    optional_read_headers: Option<HeaderMap>,
    sent_at: Instant,
    is_complete: bool,
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        if self.sent_at.elapsed() < HANG_THRESHOLD {
            return;
        }
        if !self.is_complete {
            self.connections.on_failure(self.role, || self.connections.replace_hung_pool(self.generation));
        }
        // A complete read counts too, because a server without etcd responds with a 504 in the end.
        if let Some(headers) = self.optional_read_headers.take() {
            tokio::spawn(Arc::clone(self.connections).leave_if_unready(self.generation, headers));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;

    /// Ends the first connection with a `GOAWAY` once its request has arrived, and responds on the second connection.
    async fn serve(listener: TcpListener, last_accepted_stream: u8) {
        let (mut first, _) = listener.accept().await.unwrap();
        let mut received = Vec::new();
        while !received.ends_with(b"object") {
            received.push(first.read_u8().await.unwrap());
        }
        // Raw HTTP/2 frames: an empty SETTINGS frame, and a GOAWAY frame with the code NO_ERROR.
        let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
        let go_away = [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, last_accepted_stream, 0, 0, 0, 0];
        first.write_all(&[&settings[..], &go_away[..]].concat()).await.unwrap();
        first.shutdown().await.unwrap();

        let mut second = h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap();
        while let Some(Ok((_, mut sender))) = second.accept().await {
            sender.send_response(Response::new(()), true).unwrap();
        }
    }

    #[rstest::rstest]
    #[case::not_accepted(0, true)]
    #[case::possibly_stored(1, false)]
    #[tokio::test]
    async fn a_create_is_repeated_only_if_the_server_did_not_accept_it(
        #[case] last_accepted_stream: u8,
        #[case] is_repeated: bool,
    ) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        tokio::spawn(serve(listener, last_accepted_stream));
        let client = Client::builder(TokioExecutor::new()).http2_only(true).build_http::<Body>();
        let request = Request::post(url).body(Body::from(b"object".to_vec())).unwrap();
        let response = send_until_accepted(request, |request| client.request(request)).await;
        assert_eq!(response.is_ok(), is_repeated, "{response:?}");
    }

    #[rstest::rstest]
    #[case::not_accepted(h2::Reason::REFUSED_STREAM, true)]
    #[case::possibly_stored(h2::Reason::INTERNAL_ERROR, false)]
    #[case::possibly_finished(h2::Reason::NO_ERROR, false)]
    #[tokio::test]
    async fn a_reset_stream_is_repeated_only_if_it_was_refused(
        #[case] reason: h2::Reason,
        #[case] is_repeated: bool,
    ) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let mut server = h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap();
            server.accept().await.unwrap().unwrap().1.send_reset(reason);
            while let Some(Ok((_, mut sender))) = server.accept().await {
                sender.send_response(Response::new(()), true).unwrap();
            }
        });
        let client = Client::builder(TokioExecutor::new()).http2_only(true).build_http::<Body>();
        let request = Request::post(url).body(Body::empty()).unwrap();
        let response = send_until_accepted(request, |request| client.request(request)).await;
        assert_eq!(response.is_ok(), is_repeated, "{response:?}");
    }
}
