//! A plain-HTTP proxy in front of a server. It counts the successful writes and records the attributes of all requests. It forwards
//! requests unchanged except for adding the token, and generates its own response only if the server is unreachable. A test can hold back
//! the events of a watch.

use std::{
    collections::BTreeSet,
    convert::Infallible,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Instant,
};

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Either, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    body::{Frame, Incoming},
    client::conn::http1::SendRequest,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use tokio::{
    net::TcpListener,
    sync::{Mutex as AsyncMutex, watch},
    task::JoinSet,
};

use crate::{
    case::Writes,
    servers::{
        error_responses::expired_event,
        http::{HttpError, Target},
        permissions::RequestAttributes,
    },
};

/// Writes to these resources are not counted, because they are not a controller's actual work.
const UNCOUNTED_RESOURCES: [&str; 2] = ["events", "leases"];
const UNCOUNTED_USER_AGENT: &str = "garbage-collector";

/// The statistics of the forwarded requests, and the time of the last write.
#[derive(Debug)]
struct Statistics {
    writes: Writes,
    last_write: Instant,
    requests: BTreeSet<RequestAttributes>,
    list_requests: usize,
}

/// What happens to the events of watches.
#[derive(Clone, Copy, Debug)]
pub enum Flow {
    /// All events are forwarded.
    Open,
    /// The events of this resource wait until the flow changes.
    Held(&'static str),
    /// The held events of this resource are lost, and their watch ends with "410 Expired".
    Expired(&'static str),
}

/// A running proxy. Dropping it stops it.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    statistics: Arc<Mutex<Statistics>>,
    flow: watch::Sender<Flow>,
    task: tokio::task::JoinHandle<()>,
}

impl Proxy {
    /// Listens on a free port of the loopback interface.
    pub async fn start(target: Target) -> Result<Self, HttpError> {
        let failed = |error| HttpError::Connect("127.0.0.1:0".to_owned(), error);
        let listener = TcpListener::bind("127.0.0.1:0").await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let statistics = Arc::new(Mutex::new(Statistics {
            writes: Writes::new(),
            last_write: Instant::now(),
            requests: BTreeSet::new(),
            list_requests: 0,
        }));
        let flow = watch::Sender::new(Flow::Open);
        let task = tokio::spawn(serve(listener, target, Arc::clone(&statistics), flow.subscribe()));
        Ok(Self { address, statistics, flow, task })
    }

    /// Holds back or releases the events of watches.
    pub fn set_flow(&self, flow: Flow) {
        self.flow.send_replace(flow);
    }

    /// The URL at which clients reach the proxy.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Returns the time of the last successful write, or the time at which the proxy started if there was no write.
    pub fn last_write(&self) -> Instant {
        lock(&self.statistics).last_write
    }

    /// Returns the attributes of all requests since the start.
    pub fn requests(&self) -> BTreeSet<RequestAttributes> {
        lock(&self.statistics).requests.clone()
    }

    /// The number of list requests since the start.
    pub fn lists(&self) -> usize {
        lock(&self.statistics).list_requests
    }

    /// Returns the counts of the writes since the last call, and resets them.
    pub fn take(&self) -> Writes {
        std::mem::take(&mut lock(&self.statistics).writes)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn lock(statistics: &Mutex<Statistics>) -> MutexGuard<'_, Statistics> {
    statistics.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn serve(
    listener: TcpListener,
    target: Target,
    statistics: Arc<Mutex<Statistics>>,
    flow: watch::Receiver<Flow>,
) {
    // Aborting this task drops the set, which closes every connection.
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        let relay = Arc::new(Relay {
            target: target.clone(),
            idle_connection: AsyncMutex::new(None),
            statistics: Arc::clone(&statistics),
            flow: flow.clone(),
        });
        connections.spawn(async move {
            let service = service_fn(move |request| {
                let relay = Arc::clone(&relay);
                async move { Ok::<_, Infallible>(relay.respond(request).await) }
            });
            // A client that disconnects is not an error.
            let _ = hyper::server::conn::http1::Builder::new()
                .serve_connection(TokioIo::new(stream), service)
                .await;
        });
        while connections.try_join_next().is_some() {}
    }
}

type Body = Either<Incoming, UnsyncBoxBody<Bytes, hyper::Error>>;

/// Forwards the requests of one client connection. Each relay has its own connection to the server.
struct Relay {
    target: Target,
    idle_connection: AsyncMutex<Option<SendRequest<Full<Bytes>>>>,
    statistics: Arc<Mutex<Statistics>>,
    flow: watch::Receiver<Flow>,
}

impl Relay {
    async fn respond(&self, request: Request<Incoming>) -> Response<Body> {
        let write = counted_write(&request);
        let mut watched = None;
        if let Some(attributes) = RequestAttributes::of(request.method(), request.uri()) {
            watched = (attributes.verb == "watch").then(|| attributes.resource.clone());
            let mut statistics = lock(&self.statistics);
            statistics.list_requests += usize::from(attributes.verb == "list");
            statistics.requests.insert(attributes);
        }
        match self.forward(request).await {
            Ok(response) => {
                if let Some((resource, verb)) = write
                    && response.status().is_success()
                {
                    let mut statistics = lock(&self.statistics);
                    *statistics.writes.entry(resource).or_default().entry(verb.to_owned()).or_default() += 1;
                    statistics.last_write = Instant::now();
                }
                match watched {
                    Some(resource) => self.control(response, resource),
                    None => response.map(Either::Left),
                }
            }
            Err(error) => {
                let body = Full::from(error.to_string()).map_err(|never| match never {});
                let mut response = Response::new(Either::Right(body.boxed_unsync()));
                *response.status_mut() = StatusCode::BAD_GATEWAY;
                response
            }
        }
    }

    /// Applies the [`Flow`] to the response of a watch.
    fn control(&self, response: Response<Incoming>, resource: String) -> Response<Body> {
        let content_type = response.headers().get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let expired = expired_event(content_type.unwrap_or_default());
        let (parts, body) = response.into_parts();
        let frames =
            futures::stream::unfold(Some((body, self.flow.clone(), resource, expired)), async |state| {
                let (mut body, mut flow, resource, expired) = state?;
                let frame = body.frame().await?;
                let is_held = |flow: &Flow| matches!(flow, Flow::Held(held) if *held == resource);
                let was_held = is_held(&flow.borrow());
                let current = *flow.wait_for(|flow| !is_held(flow)).await.ok()?;
                if was_held && matches!(current, Flow::Expired(lost) if lost == resource) {
                    return Some((Ok(Frame::data(expired)), None));
                }
                Some((frame, Some((body, flow, resource, expired))))
            });
        Response::from_parts(parts, Either::Right(StreamBody::new(frames).boxed_unsync()))
    }

    async fn forward(&self, request: Request<Incoming>) -> Result<Response<Incoming>, HttpError> {
        let (mut parts, body) = request.into_parts();
        let body = Full::new(body.collect().await?.to_bytes());
        let value = |text: &str| HeaderValue::from_str(text).map_err(http::Error::from);
        parts.headers.insert(header::HOST, value(&self.target.authority)?);
        if let Some(token) = &self.target.token {
            parts.headers.insert(header::AUTHORIZATION, value(&format!("Bearer {token}"))?);
        }
        parts.headers.remove(header::TRANSFER_ENCODING);
        let mut idle_connection = self.idle_connection.lock().await;
        let mut sender = self.target.reconnect(idle_connection.take()).await?;
        let response = sender.send_request(Request::from_parts(parts, body)).await?;
        *idle_connection = Some(sender);
        Ok(response)
    }
}

/// Returns the resource (with its subresource) and the verb of a request, if it is a write that is counted.
fn counted_write(request: &Request<Incoming>) -> Option<(String, &'static str)> {
    let agent =
        request.headers().get(header::USER_AGENT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if agent.contains(UNCOUNTED_USER_AGENT) {
        return None;
    }
    let attributes = RequestAttributes::of(request.method(), request.uri())?;
    let verb = match *request.method() {
        // A `deletecollection` also counts as one delete, however many objects it removes.
        Method::DELETE => "delete",
        Method::GET => return None,
        _ => attributes.verb,
    };
    (!UNCOUNTED_RESOURCES.contains(&attributes.resource.as_str())).then_some((attributes.resource, verb))
}
