//! A scripted API server. It records each request, and a handler that the test provides chooses the [`Reply`].

use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, pending, ready};
use futures::{FutureExt as _, Stream, TryFutureExt as _, TryStreamExt as _};
use http::{HeaderValue, Method, Response, Uri, header};
use http_body::Frame;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) method: Method,
    pub(crate) uri: Uri,
    /// The JSON body, or `null` if there is none.
    pub(crate) body: Value,
    pub(crate) time: Instant,
}

impl Request {
    /// The resource of a request for a collection, or the name of a single object.
    pub(crate) fn last_segment(&self) -> &str {
        self.uri.path().rsplit('/').next().unwrap()
    }

    pub(crate) fn query(&self) -> &str {
        self.uri.query().unwrap_or_default()
    }

    pub(crate) fn is_watch(&self) -> bool {
        self.query().contains("watch=true")
    }

    pub(crate) fn is_write(&self) -> bool {
        self.method != Method::GET
    }

    /// Whether this is a list whose only purpose is to read the server's current resource version.
    pub(crate) fn is_version_check(&self) -> bool {
        self.query() == "limit=1"
    }
}

pub(crate) struct Server {
    client: kube::Client,
    requests: watch::Receiver<Vec<Request>>,
}

impl Server {
    pub(crate) fn new(handler: impl FnMut(&Request) -> Reply + Send + 'static) -> Self {
        let (recorder, requests) = watch::channel(Vec::new());
        let handler = Arc::new(Mutex::new(handler));
        let service = tower::service_fn(move |request: http::Request<kube::client::Body>| {
            let (handler, recorder) = (Arc::clone(&handler), recorder.clone());
            async move {
                let (parts, body) = request.into_parts();
                let body = serde_json::from_slice(&body.collect_bytes().await.unwrap()).unwrap_or_default();
                let request = Request { method: parts.method, uri: parts.uri, body, time: Instant::now() };
                let reply = handler.lock()(&request);
                recorder.send_modify(|requests| requests.push(request));
                reply.await
            }
        });
        Self { client: kube::Client::new(service, "default"), requests }
    }

    pub(crate) fn client(&self) -> kube::Client {
        self.client.clone()
    }

    /// Returns the matching requests in their order of arrival, including those that have no response yet.
    pub(crate) fn requests(&self, matches: impl Fn(&Request) -> bool) -> Vec<Request> {
        self.requests.borrow().iter().filter(|request| matches(request)).cloned().collect()
    }

    /// Waits until `count` matching requests have arrived. Returns `false` if that takes more than five minutes.
    pub(crate) async fn receives(&self, count: usize, matches: impl Fn(&Request) -> bool) -> bool {
        let mut requests = self.requests.clone();
        let arrived = requests.wait_for(|all| all.iter().filter(|request| matches(request)).count() >= count);
        timeout(Duration::from_mins(5), arrived).await.is_ok()
    }
}

/// What the client gets for a request: a response, a failed connection, or nothing.
pub(crate) type Reply = BoxFuture<'static, io::Result<Response<UnsyncBoxBody<Bytes, io::Error>>>>;

pub(crate) fn respond(code: u16, body: impl Display) -> Reply {
    let body = Full::from(body.to_string()).map_err(|never| match never {}).boxed_unsync();
    ready(Ok(Response::builder().status(code).body(body).unwrap())).boxed()
}

/// An error response that asks the client to retry after a second.
pub(crate) fn retry_later(code: u16, body: impl Display) -> Reply {
    let reply = respond(code, body).map_ok(|mut response| {
        response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        response
    });
    reply.boxed()
}

pub(crate) fn list(version: u32, items: &[impl Display]) -> Reply {
    let items = items.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    respond(200, format!(r#"{{"metadata":{{"resourceVersion":"{version}"}},"items":[{items}]}}"#))
}

pub(crate) fn empty_list(version: u32) -> Reply {
    list(version, &[Value::Null; 0])
}

/// One line of the response to a watch.
pub(crate) fn event(kind: &str, object: impl Display) -> String {
    format!("{{\"type\":\"{kind}\",\"object\":{object}}}\n")
}

/// A response whose headers arrive immediately, and whose body arrives as `chunks` yields it.
pub(crate) fn streamed(chunks: impl Stream<Item = io::Result<String>> + Send + 'static) -> Reply {
    let frames = chunks.map_ok(|chunk| Frame::data(Bytes::from(chunk)));
    ready(Ok(Response::new(StreamBody::new(frames).boxed_unsync()))).boxed()
}

/// A watch that opens and delivers nothing.
pub(crate) fn idle_watch() -> Reply {
    streamed(futures::stream::pending())
}

/// The request never gets a response.
pub(crate) fn hang() -> Reply {
    pending().boxed()
}

pub(crate) fn connection_error(message: &'static str) -> Reply {
    ready(Err(io::Error::other(message))).boxed()
}

/// Holds `reply` back until `wait` completes.
pub(crate) fn after(wait: impl Future<Output = ()> + Send + 'static, reply: Reply) -> Reply {
    wait.then(|()| reply).boxed()
}
