//! Probes one endpoint periodically, and enqueues its Service when the result matters.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use http::{Request, header};
use http_body_util::Empty;
use hyper::body::Bytes;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use prometheus_client::metrics::{counter::Counter, family::Family, gauge::Gauge};
use prometheus_client::registry::Registry;
use rustix::io::Errno;
use service_client::keys::USER_AGENT;
use service_controllers_runtime::controller::ObjectName;
use service_controllers_runtime::reconcile::{WorkItem, WorkQueue, pacing::Urgency};
use service_controllers_runtime::report::trigger::Event;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::annotation::{HealthCheck, HttpRequest};
use crate::plan::{Failure, Health};

/// The largest response head. The body is never read.
const MAX_HEAD: usize = 16 * 1024;

/// The metrics of endpoint-health-controller. Only the leader has series.
#[derive(Clone, Debug, Default)]
pub struct HealthMetrics {
    probes: Family<[(&'static str, &'static str); 1], Counter>,
    pub(crate) unhealthy: Family<Vec<(&'static str, String)>, Gauge>,
}

impl HealthMetrics {
    /// Registers them.
    pub fn register(registry: &mut Registry) -> Self {
        let new = Self::default();
        registry.register("service_endpoint_health_probes", "Probes, by result", new.probes.clone());
        registry.register(
            "service_endpoint_health_unhealthy",
            "An endpoint that fails its check, and why",
            new.unhealthy.clone(),
        );
        new
    }
}

/// A running probe. Dropping it stops the task.
#[derive(Debug)]
pub(crate) struct Prober {
    pub(crate) check: Arc<HealthCheck>,
    pub(crate) health: Arc<Mutex<Health>>,
    _stop: DropGuard,
}

impl Prober {
    pub(crate) fn start(
        (service, target): (ObjectName, SocketAddr),
        (check, health): (Arc<HealthCheck>, Health),
        queue: Arc<WorkQueue>,
        metrics: HealthMetrics,
    ) -> Self {
        let (health, stop) = (Arc::new(Mutex::new(health)), CancellationToken::new());
        let prober =
            Self { check: Arc::clone(&check), health: Arc::clone(&health), _stop: stop.clone().drop_guard() };
        tokio::spawn(stop.run_until_cancelled_owned(async move {
            sleep(check.initial_delay).await;
            let mut due = first_turn(&service, check.period);
            loop {
                sleep_until(due).await;
                let result = probe(target, &check).await;
                let label =
                    result.map_or("local_error", |result| if result.is_ok() { "success" } else { "failure" });
                metrics.probes.get_or_create(&[("result", label)]).inc();
                if let Some(result) = result
                    && health.lock().record(result, &check)
                {
                    // Otherwise the other results of this round could still change the decision.
                    let is_certain = result.is_err() && check.failure_threshold > 1;
                    let urgency = if is_certain { Urgency::Out } else { Urgency::Settle };
                    queue.enqueue(WorkItem::new(service.clone(), urgency, Event::Time));
                }
                // A probe that outlasts its period is followed by the next one at once.
                due += check.period;
                while due + check.period <= Instant::now() {
                    due += check.period;
                }
            }
        }));
        prober
    }
}

/// The endpoints of one Service are probed together, and different Services are spread over the period.
fn first_turn(service: &ObjectName, period: Duration) -> Instant {
    static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);
    let offset = u128::from(BuildHasherDefault::<DefaultHasher>::default().hash_one(service));
    let elapsed = (EPOCH.elapsed().as_nanos() + offset) % period.as_nanos();
    Instant::now() + period.saturating_sub(Duration::from_nanos_u128(elapsed))
}

/// `None` if this machine lacks a resource, which says nothing about the endpoint.
async fn probe(target: SocketAddr, check: &HealthCheck) -> Option<Result<(), Failure>> {
    let exchange = async {
        Some(match (TcpStream::connect(target).await, &check.http) {
            (Ok(_), None) => Ok(()),
            // Boxed, because the task of every endpoint would otherwise have room for a TLS connection.
            (Ok(stream), Some(request)) => match Box::pin(status(stream, target, request)).await {
                Some(200..400) => Ok(()),
                Some(code) => Err(Failure::Status(code)),
                None => Err(Failure::InvalidResponse),
            },
            (Err(error), _) => Err(classify(&error)?),
        })
    };
    timeout(check.timeout, exchange).await.unwrap_or(Some(Err(Failure::Timeout)))
}

fn classify(error: &io::Error) -> Option<Failure> {
    match Errno::from_io_error(error) {
        Some(
            Errno::MFILE
            | Errno::NFILE
            | Errno::NOBUFS
            | Errno::NOMEM
            | Errno::ADDRNOTAVAIL
            | Errno::AFNOSUPPORT,
        ) => None,
        Some(Errno::CONNREFUSED | Errno::CONNRESET) => Some(Failure::Refused),
        Some(Errno::TIMEDOUT) => Some(Failure::Timeout),
        _ => Some(Failure::Unreachable),
    }
}

/// The status code of one request. A redirect is not followed.
async fn status(stream: TcpStream, target: SocketAddr, request: &HttpRequest) -> Option<u16> {
    let stream = service_tls::unverified::connection(stream, target.ip(), request.uses_tls).await.ok()?;
    let handshake =
        hyper::client::conn::http1::Builder::new().max_buf_size(MAX_HEAD).handshake(TokioIo::new(stream));
    let (mut sender, connection) = handshake.await.ok()?;
    let request = Request::get(&request.path)
        .header(header::HOST, request.host.clone().unwrap_or_else(|| target.to_string()))
        .header(header::USER_AGENT, USER_AGENT)
        .header(header::CONNECTION, "close")
        .body(Empty::<Bytes>::new());
    let mut response = std::pin::pin!(sender.send_request(request.ok()?));
    // The connection may end in the same moment in which it delivers the response.
    let response = tokio::select! {
        response = &mut response => response,
        _ = connection => response.await,
    };
    Some(response.ok()?.status().as_u16())
}
