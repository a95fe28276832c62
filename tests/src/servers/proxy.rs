//! A plain-HTTP proxy in front of a server. It counts the successful writes and records the attributes of all requests. It forwards
//! requests unchanged except for adding the token, and generates its own response only if the server is unreachable. A test can hold back
//! the events of a watch.

use std::{collections::BTreeSet, sync::Arc, time::Instant};

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{
    case::Writes,
    servers::{
        error_responses::expired_event,
        http::{Client, HttpError, Target},
        permissions::RequestAttributes,
        relay::{Body, Closed, Handler, Relay, with_boxed_body},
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
    relay: Relay,
    state: Arc<ProxyState>,
}

#[derive(Debug)]
struct ProxyState {
    statistics: Mutex<Statistics>,
    flow: watch::Sender<Flow>,
}

impl Proxy {
    /// Listens on a free port of the loopback interface.
    pub async fn start(target: Target) -> Result<Self, HttpError> {
        let statistics = Mutex::new(Statistics {
            writes: Writes::new(),
            last_write: Instant::now(),
            requests: BTreeSet::new(),
            list_requests: 0,
        });
        let state = Arc::new(ProxyState { statistics, flow: watch::Sender::new(Flow::Open) });
        let failed = |error| HttpError::Connect("127.0.0.1:0".to_owned(), error);
        Ok(Self { relay: Relay::start(target, Arc::clone(&state)).await.map_err(failed)?, state })
    }

    /// Holds back or releases the events of watches.
    pub fn set_flow(&self, flow: Flow) {
        self.state.flow.send_replace(flow);
    }

    /// The URL at which clients reach the proxy.
    pub fn url(&self) -> String {
        self.relay.url.clone()
    }

    /// Returns the time of the last successful write, or the time at which the proxy started if there was no write.
    pub fn last_write(&self) -> Instant {
        self.state.statistics.lock().last_write
    }

    /// Returns the attributes of all requests since the start.
    pub fn requests(&self) -> BTreeSet<RequestAttributes> {
        self.state.statistics.lock().requests.clone()
    }

    /// The number of list requests since the start.
    pub fn lists(&self) -> usize {
        self.state.statistics.lock().list_requests
    }

    /// Returns the counts of the writes since the last call, and resets them.
    pub fn take(&self) -> Writes {
        std::mem::take(&mut self.state.statistics.lock().writes)
    }
}

impl Handler for ProxyState {
    async fn handle(
        self: Arc<Self>,
        server: &Client,
        request: Request<Bytes>,
    ) -> Result<Response<Body>, Closed> {
        let write = counted_write(&request);
        let mut watched = None;
        if let Some(attributes) = RequestAttributes::of(request.method(), request.uri()) {
            watched = (attributes.verb == "watch").then(|| attributes.resource.clone());
            let mut statistics = self.statistics.lock();
            statistics.list_requests += usize::from(attributes.verb == "list");
            statistics.requests.insert(attributes);
        }
        let response = match server.forward(request).await {
            Ok(response) => response,
            Err(error) => {
                let mut response = Response::new(Bytes::from(error.to_string()));
                *response.status_mut() = StatusCode::BAD_GATEWAY;
                return Ok(with_boxed_body(response));
            }
        };
        if let Some((resource, verb)) = write
            && response.status().is_success()
        {
            let mut statistics = self.statistics.lock();
            *statistics.writes.entry(resource).or_default().entry(verb.to_owned()).or_default() += 1;
            statistics.last_write = Instant::now();
        }
        Ok(match watched {
            Some(resource) => self.control(response, resource),
            None => response.map(Body::new),
        })
    }
}

impl ProxyState {
    /// Applies the [`Flow`] to the response of a watch.
    fn control(&self, response: Response<Incoming>, resource: String) -> Response<Body> {
        let content_type = response.headers().get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let expired = expired_event(content_type.unwrap_or_default());
        let (parts, body) = response.into_parts();
        let frames =
            futures::stream::unfold(Some((body, self.flow.subscribe(), resource, expired)), async |state| {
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
        Response::from_parts(parts, StreamBody::new(frames).boxed_unsync())
    }
}

/// Returns the resource (with its subresource) and the verb of a request, if it is a write that is counted.
fn counted_write(request: &Request<Bytes>) -> Option<(String, &'static str)> {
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
