//! A plain-HTTP proxy between one controller manager and kube-apiserver. It injects the fault of one *cell*, which is a case of the fault
//! matrix benchmark. It also counts and logs the requests.
//!
//! The proxy also confines that controller manager to one namespace, so that many managers can share a kube-apiserver without seeing each
//! other's objects.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, Uri, header};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::cell::{ANY_VERB, Cell, Fault};
use crate::servers::error_responses::{expired_event, expired_watch, rejection};
use crate::servers::http::{Client, HttpError, Target};
use crate::servers::permissions::RequestAttributes;
use crate::servers::relay::{Body, Closed, Handler, Relay, with_boxed_body};

/// The label that assigns a ServiceCIDR to a namespace.
pub(super) const NAMESPACE_LABEL: &str = "matrix-namespace";
/// The length of [`Fault::Delay`]. Two delayed requests fit into the Lease's renew deadline, but three do not.
const DELAY: Duration = Duration::from_secs(4);

/// A running proxy. Dropping it closes its connections.
pub(super) struct Injector {
    relay: Relay,
    state: Arc<ProxyState>,
}

struct ProxyState {
    cell: Cell,
    namespace: String,
    /// This token is cancelled when the fault begins. It serves only as a signal, so no work is cancelled.
    fault_began: CancellationToken,
    /// This token is cancelled when the fault ends.
    fault_ended: CancellationToken,
    /// The number of requests since the fault began.
    requests: AtomicUsize,
    /// The number of requests and open watches that the fault has affected.
    affected: AtomicUsize,
    log: File,
    created: Instant,
}

impl Injector {
    pub(super) async fn start(server: &Target, cell: &Cell, namespace: &str, log: &Path) -> io::Result<Self> {
        let state = Arc::new(ProxyState {
            cell: cell.clone(),
            namespace: namespace.to_owned(),
            fault_began: CancellationToken::new(),
            fault_ended: CancellationToken::new(),
            requests: AtomicUsize::new(0),
            affected: AtomicUsize::new(0),
            log: File::create(log)?,
            created: Instant::now(),
        });
        Ok(Self { relay: Relay::start(server.clone(), Arc::clone(&state)).await?, state })
    }

    pub(super) fn url(&self) -> &str {
        &self.relay.url
    }

    pub(super) fn begin_fault(&self) {
        self.state.log(format_args!("the fault begins"));
        self.state.fault_began.cancel();
    }

    pub(super) fn end_fault(&self) {
        self.state.log(format_args!("the fault ends"));
        self.state.fault_ended.cancel();
    }

    pub(super) fn requests(&self) -> usize {
        self.state.requests.load(Relaxed)
    }

    pub(super) fn affected(&self) -> usize {
        self.state.affected.load(Relaxed)
    }
}

impl Handler for ProxyState {
    async fn handle(
        self: Arc<Self>,
        server: &Client,
        request: Request<Bytes>,
    ) -> Result<Response<Body>, Closed> {
        let (mut parts, body) = request.into_parts();
        let attributes = RequestAttributes::of(&parts.method, &parts.uri);
        let is_affected = self.is_fault_active()
            && attributes.as_ref().is_some_and(|attributes| self.cell.affects(attributes));
        let fault = is_affected.then_some(self.cell.fault);
        self.requests.fetch_add(self.fault_began.is_cancelled().into(), Relaxed);
        self.affected.fetch_add(is_affected.into(), Relaxed);
        self.log(format_args!("{} {}{}", parts.method, parts.uri, if is_affected { " (fault)" } else { "" }));

        if let Some(attributes) = &attributes {
            parts.uri =
                restrict_to_namespace(&parts.uri, attributes, &self.namespace).map_err(HttpError::from)?;
        }
        let request = Request::from_parts(parts, body);
        let watched_resource =
            attributes.filter(|attributes| attributes.verb == "watch").map(|attributes| attributes.resource);
        match fault {
            Some(Fault::Status(410)) if watched_resource.is_some() => {
                return Ok(with_boxed_body(expired_watch()));
            }
            Some(Fault::Status(code)) => return Ok(with_boxed_body(rejection(code))),
            Some(Fault::Silence) => {
                self.fault_ended.cancelled().await;
                return Err(Closed::Injected);
            }
            Some(Fault::Delay) => sleep(DELAY).await,
            Some(Fault::LostResponse) | None => {}
        }
        let response = match watched_resource {
            Some(resource) => self.relay_watch(server.open(request).await?, &resource),
            None => server.forward(request).await?.map(Body::new),
        };
        if fault == Some(Fault::LostResponse) { Err(Closed::Injected) } else { Ok(response) }
    }
}

impl ProxyState {
    fn log(&self, line: std::fmt::Arguments<'_>) {
        // The log is only an aid, so a failure to write it must not change the measurement.
        let _ = (&self.log)
            .write_all(format!("{:7.3} {line}\n", self.created.elapsed().as_secs_f64()).as_bytes());
    }

    fn is_fault_active(&self) -> bool {
        self.fault_began.is_cancelled() && !self.fault_ended.is_cancelled()
    }

    /// Forwards the events of a watch to the client. Each event is sent at the time that [`Self::read_watch`] has set for it.
    fn relay_watch(self: Arc<Self>, response: Response<Incoming>, resource: &str) -> Response<Body> {
        let (sender, receiver) = mpsc::unbounded_channel();
        let (parts, body) = response.into_parts();
        let watches_faulty_resource = resource == self.cell.resource;
        let content_type = parts.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let expired = expired_event(content_type.unwrap_or_default());
        tokio::spawn(async move {
            let was_open_before = !self.fault_began.is_cancelled();
            tokio::select! {
                () = sender.closed() => {}
                () = self.read_watch(body, watches_faulty_resource, &sender) => {}
                is_expired = self.wait_for_interruption(), if watches_faulty_resource && was_open_before => {
                    if is_expired {
                        let _ = sender.send((Instant::now(), expired));
                    }
                }
            }
        });
        let frames = futures::stream::unfold(receiver, async |mut receiver| {
            let (due, data) = receiver.recv().await?;
            if due > Instant::now() {
                sleep_until(due).await;
            }
            Some((Ok(Frame::data(data)), receiver))
        });
        Response::from_parts(parts, StreamBody::new(frames).boxed_unsync())
    }

    /// Reads the events of a watch, and queues each event with the time at which the client should get it.
    async fn read_watch(
        &self,
        mut body: Incoming,
        watches_faulty_resource: bool,
        sender: &mpsc::UnboundedSender<(Instant, Bytes)>,
    ) {
        let is_affected = watches_faulty_resource && matches!(&*self.cell.verb, "watch" | ANY_VERB);
        while let Some(Ok(frame)) = body.frame().await {
            let delay = match (is_affected && self.is_fault_active()).then_some(self.cell.fault) {
                Some(Fault::Silence) => return std::future::pending().await,
                Some(Fault::Delay) => DELAY,
                _ => Duration::ZERO,
            };
            let _ = sender.send((Instant::now() + delay, frame.into_data().unwrap_or_default()));
        }
    }

    /// Waits until the fault must close a watch. Call this only if the watch is for the cell's resource and is older than the fault.
    /// Returns whether the watch should end with an "expired" error, which makes the client relist.
    async fn wait_for_interruption(&self) -> bool {
        self.fault_began.cancelled().await;
        match &*self.cell.verb {
            "list" | ANY_VERB => return true,
            "watch" => self.affected.fetch_add(1, Relaxed),
            _ => std::future::pending().await,
        };
        match self.cell.fault {
            Fault::Delay => std::future::pending().await,
            Fault::Silence => self.fault_ended.cancelled().await,
            Fault::Status(_) | Fault::LostResponse => {}
        }
        self.cell.fault == Fault::Status(410)
    }
}

/// Restricts a cluster-wide list or watch to one namespace. Nodes and IPAddresses are shared, since no manager writes them.
fn restrict_to_namespace(
    uri: &Uri,
    attributes: &RequestAttributes,
    namespace: &str,
) -> Result<Uri, http::Error> {
    if attributes.namespace.is_some() || !matches!(attributes.verb, "list" | "watch") {
        return Ok(uri.clone());
    }
    let query = uri.query().unwrap_or_default();
    let group = uri.path().trim_end_matches(&attributes.resource);
    let confined = match &*attributes.resource {
        "nodes" | "ipaddresses" => return Ok(uri.clone()),
        "servicecidrs" => {
            format!("{group}servicecidrs?{query}&labelSelector={NAMESPACE_LABEL}%3D{namespace}")
        }
        resource => format!("{group}namespaces/{namespace}/{resource}?{query}"),
    };
    Ok(confined.parse()?)
}
