//! The HTTPS accept loop: connection limits, handshakes, keep-alive and graceful shutdown.

use std::{io, net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use axum::{
    Router,
    extract::ConnectInfo,
    http::{HeaderValue, Request, Version, header},
};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto::Builder,
};
use rustls::ServerConfig;
use tokio::{
    io::AsyncWriteExt as _,
    net::{TcpListener, TcpStream},
    sync::Notify,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
const WARNING_PERIOD: Duration = Duration::from_mins(1);
/// The first byte of a TLS connection.
const HANDSHAKE_RECORD: u8 = 0x16;
/// The response to a client that does not use TLS. Go's HTTP server sends the same response.
const PLAIN_HTTP_RESPONSE: &[u8] =
    b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";

/// Receives the error and the client address of a failed connection.
pub type ErrorHook = Arc<dyn Fn(&io::Error, SocketAddr) + Send + Sync>;

/// The limits of a server.
#[derive(Clone)]
pub struct Options {
    /// The maximum number of open connections. Further clients wait in the listen queue.
    pub max_connections: usize,
    /// An HTTP/1 connection is closed if no complete request header arrives within this time.
    ///
    /// The default exceeds client-go's idle timeout of 90 s. If the server's timeout were shorter, a client could send a request on a
    /// connection that the server is closing.
    pub idle_timeout: Duration,
    /// How long requests in flight may continue after shutdown.
    pub grace: Duration,
    /// Once this token is cancelled, HTTP/1 responses carry `Connection: close`, which moves clients to other replicas before shutdown.
    pub draining: CancellationToken,
    /// Each `notify_waiters` closes the open connections, after their requests in flight.
    pub disconnect: Arc<Notify>,
    /// Called for each failed connection.
    pub on_error: ErrorHook,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            max_connections: usize::MAX,
            idle_timeout: Duration::from_mins(2),
            grace: Duration::from_secs(5),
            draining: CancellationToken::new(),
            disconnect: Arc::default(),
            on_error: Arc::new(|_, _| {}),
        }
    }
}

/// Serves `router` until `shutdown`. `config` is called for each connection, so the certificate can change. Handlers find
/// the client's address in [`ConnectInfo`].
pub async fn serve(
    listener: TcpListener,
    config: impl Fn() -> Arc<ServerConfig>,
    router: Router,
    options: Options,
    shutdown: CancellationToken,
) {
    let (mut connections, mut last_warning) = (JoinSet::new(), None);
    loop {
        let has_room = connections.len() < options.max_connections;
        let accepted = tokio::select! {
            () = shutdown.cancelled() => break,
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept(), if has_room => accepted,
        };
        match accepted {
            Ok((stream, client)) => {
                let (router, options, shutdown) = (router.clone(), options.clone(), shutdown.clone());
                Connection { client, router, options, shutdown }.spawn(stream, config(), &mut connections);
            }
            // The usual cause is that the process is out of file descriptors. Do not return, because the open connections must continue.
            Err(error) => {
                if last_warning.is_none_or(|at: Instant| at.elapsed() >= WARNING_PERIOD) {
                    last_warning = Some(Instant::now());
                    tracing::warn!(%error, "failed to accept a connection; retrying");
                }
                sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
    drop(listener);
    if timeout(options.grace, connections.join_all()).await.is_err() {
        tracing::debug!("closing connections that outlasted the grace period");
    }
}

struct Connection {
    client: SocketAddr,
    router: Router,
    options: Options,
    shutdown: CancellationToken,
}

impl Connection {
    // This function is not generic, so that hyper's server is compiled only once, in this crate.
    fn spawn(self, stream: TcpStream, config: Arc<ServerConfig>, tasks: &mut JoinSet<()>) {
        tasks.spawn(async move {
            if let Err(error) = self.serve(stream, config).await {
                (self.options.on_error)(&error, self.client);
                tracing::debug!(%error, client = %self.client, "connection failed");
            }
        });
    }

    async fn serve(&self, stream: TcpStream, config: Arc<ServerConfig>) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let stream = timeout(HANDSHAKE_TIMEOUT, handshake(stream, config)).await??;
        let (router, client, draining) = (self.router.clone(), self.client, self.options.draining.clone());
        let service = service_fn(move |mut request: Request<Incoming>| {
            request.extensions_mut().insert(ConnectInfo(client));
            let (router, draining, is_http1) =
                (router.clone(), draining.clone(), request.version() < Version::HTTP_2);
            async move {
                router.oneshot(request).await.map(|mut response| {
                    if is_http1 && draining.is_cancelled() {
                        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
                    }
                    response
                })
            }
        });
        let mut builder = Builder::new(TokioExecutor::new());
        builder.http1().timer(TokioTimer::new()).header_read_timeout(self.options.idle_timeout);
        builder.http2().timer(TokioTimer::new()).max_concurrent_streams(1000);
        let mut serving = pin!(builder.serve_connection_with_upgrades(TokioIo::new(stream), service));
        tokio::select! {
            served = serving.as_mut() => return served.map_err(io::Error::other),
            () = self.shutdown.cancelled() => serving.as_mut().graceful_shutdown(),
            () = self.options.disconnect.notified() => serving.as_mut().graceful_shutdown(),
        }
        serving.await.map_err(io::Error::other)
    }
}

async fn handshake(mut stream: TcpStream, config: Arc<ServerConfig>) -> io::Result<TlsStream<TcpStream>> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    if first[0] == HANDSHAKE_RECORD {
        return TlsAcceptor::from(config).accept(stream).await;
    }
    stream.write_all(PLAIN_HTTP_RESPONSE).await?;
    stream.shutdown().await?;
    Err(io::Error::other("the client does not use TLS"))
}

#[cfg(test)]
mod tests;
