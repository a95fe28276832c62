//! The part that the test proxies share: a plain-HTTP server that passes each request to a [`Handler`], which can forward it.

use std::{io, sync::Arc};

use bytes::Bytes;
use http::{Request, Response, header};
use http_body_util::{BodyExt as _, Full, combinators::UnsyncBoxBody};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::{
    net::TcpListener,
    task::{JoinHandle, JoinSet},
};

use crate::servers::http::{Client, HttpError, Target};

pub(crate) type Body = UnsyncBoxBody<Bytes, hyper::Error>;

/// Why a connection is closed without a response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Closed {
    #[error("closed by the fault")]
    Injected,
    #[error(transparent)]
    Http(#[from] HttpError),
}

pub(crate) trait Handler: Send + Sync + 'static {
    /// Responds to a request. `server` is a client of the server behind the proxy, and each incoming connection has its own.
    fn handle(
        self: Arc<Self>,
        server: &Client,
        request: Request<Bytes>,
    ) -> impl Future<Output = Result<Response<Body>, Closed>> + Send;
}

/// A running relay. Dropping it closes its connections.
#[derive(Debug)]
pub(crate) struct Relay {
    pub(crate) url: String,
    task: JoinHandle<()>,
}

impl Relay {
    /// Listens on a free port of the loopback interface.
    pub(crate) async fn start(target: Target, handler: Arc<impl Handler>) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://{}", listener.local_addr()?);
        Ok(Self { url, task: tokio::spawn(serve(listener, target, handler)) })
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn serve(listener: TcpListener, target: Target, handler: Arc<impl Handler>) {
    // Aborting this task drops the set, which closes every connection.
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        // Nagle's algorithm would add 40 ms to some responses.
        let _ = stream.set_nodelay(true);
        let (handler, server) = (Arc::clone(&handler), Arc::new(Client::new(target.clone())));
        let service = service_fn(move |request| receive(Arc::clone(&handler), Arc::clone(&server), request));
        connections.spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        while connections.try_join_next().is_some() {}
    }
}

async fn receive(
    handler: Arc<impl Handler>,
    server: Arc<Client>,
    request: Request<Incoming>,
) -> Result<Response<Body>, Closed> {
    let (mut parts, body) = request.into_parts();
    let body = body.collect().await.map_err(HttpError::from)?.to_bytes();
    parts.headers.remove(header::TRANSFER_ENCODING);
    handler.handle(&server, Request::from_parts(parts, body)).await
}

/// Converts a response that the proxy has generated itself.
pub(crate) fn with_boxed_body(response: Response<Bytes>) -> Response<Body> {
    response.map(|body| Full::new(body).map_err(|never| match never {}).boxed_unsync())
}
