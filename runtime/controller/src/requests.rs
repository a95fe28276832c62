//! The layer that the controllers' requests pass through. It applies the rate limit and the timeout, adds the `traceparent` header, and
//! blocks writes unless this replica holds the Lease.
//!
//! Watches and requests for the Lease do not pass through this layer. The layer retries nothing, because retrying a create could create
//! the object twice.

use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use http::{Extensions, HeaderValue, Method, Request, Response, StatusCode};
use kube::client::Body;
use parking_lot::Mutex;
use service_client::api::{RequestError, RequestResult};
use service_client::bounded::{REQUEST, exchange};
use service_client::connect::Essential;
use service_client::error::with_causes;
use service_client::leadership::{Leadership, NotLeading};
use service_client::metrics::RequestMetrics;
use service_client::status::{retry_after, wait_after_server_error};
use tokio::time::{Instant, timeout};

use crate::clock;
use crate::last_logged::LastLogged;

/// The header that names the trace and the span of a request (W3C Trace Context).
const TRACEPARENT: &str = "traceparent";
/// A wait for the rate limit is logged if it is at least this long, as in client-go.
const LONG_WAIT: Duration = Duration::from_secs(1);
/// How often such waits are logged.
const LONG_WAIT_LOG_INTERVAL: Duration = Duration::from_mins(5);

/// Sends the controllers' requests. Clones share the rate limit.
#[derive(Clone)]
pub(crate) struct RequestLayer {
    pub(crate) client: kube::Client,
    pub(crate) metrics: RequestMetrics,
    /// Set only in shadow mode, in which writes are recorded instead of sent. It holds the HTTP extensions of the first response. That
    /// response belongs to the initial list of a watch, so the field is set before the first write.
    pub(crate) shadow: Arc<OnceLock<Extensions>>,
    limit: Option<Arc<RateLimit>>,
    leadership: Leadership,
}

impl RequestLayer {
    /// There is no rate limit unless `qps` is positive.
    pub(crate) fn new(client: kube::Client, qps: f64, burst: u32, leadership: Leadership) -> Self {
        let limit = (qps > 0.0).then(|| RateLimit::new(qps, burst).into());
        Self { client, metrics: RequestMetrics::default(), shadow: Arc::default(), limit, leadership }
    }

    /// Sends a request, and returns its complete response, even if the response has an error status.
    pub(crate) async fn send(&self, mut request: Request<Body>) -> RequestResult<Response<Bytes>> {
        let is_write = request.method() != Method::GET;
        let is_withheld = is_write && self.shadow.get().is_some();
        if !is_withheld && let Some(limit) = &self.limit {
            self.metrics.limited(request.method(), limit.wait().await);
        }
        if let Some(parent) = clock::traceparent().and_then(|parent| HeaderValue::try_from(parent).ok()) {
            request.headers_mut().insert(TRACEPARENT, parent);
        }
        // A write that hangs shows a component without a Lease that its server has lost etcd.
        if is_write && !request.uri().path().split('/').any(|segment| segment == "events") {
            request.extensions_mut().insert(Essential);
        }
        // This future is several kilobytes large. Pinning it here avoids a copy in each future that wraps it.
        let exchange = pin!(exchange(&self.client, request));
        let response = tokio::select! {
            // The Lease is checked first, so a write that waited past the end of this replica's leadership is never sent.
            biased;
            () = self.leadership.lost(), if is_write => return Err(NotLeading.into()),
            response = timeout(REQUEST, exchange) => response,
        };
        let response = response
            .map_err(|_| RequestError::Unreachable(format!("timed out after {REQUEST:?}")))?
            .map_err(|error| RequestError::Unreachable(with_causes(&error)))?;
        // Callers treat a 410 as a conflict, which is right for a list. After a delete, however, a conflict makes them assume that the
        // object no longer exists. A 410 on a write is therefore reported as a rejection.
        if is_write && response.status() == StatusCode::GONE {
            return Err(RequestError::Rejected { code: 410, message: "Gone".to_owned() });
        }
        wait_after_server_error(response.status(), retry_after(response.headers())).await;
        Ok(response)
    }
}

/// A token bucket.
#[derive(Debug)]
struct RateLimit {
    qps: f64,
    burst: f64,
    /// The number of tokens, and the time at which that number was computed. The number is negative while requests are waiting.
    state: Mutex<(f64, Instant)>,
    logged: LastLogged,
}

impl RateLimit {
    fn new(qps: f64, burst: u32) -> Self {
        let burst = f64::from(burst.max(1));
        Self { qps, burst, state: (burst, Instant::now()).into(), logged: LastLogged::default() }
    }

    /// Waits for a token, and returns how long that took.
    async fn wait(&self) -> Duration {
        let wait = self.take(Instant::now());
        if wait >= LONG_WAIT && self.logged.is_due(LONG_WAIT_LOG_INTERVAL) {
            tracing::warn!(
                "requests wait {wait:.1?} for the client's rate limit, which delays every controller; raise --kube-api-qps"
            );
        }
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
        wait
    }

    /// Takes a token, and returns the time until it is available.
    fn take(&self, now: Instant) -> Duration {
        let mut state = self.state.lock();
        let (tokens, updated_at) = *state;
        let refilled = tokens + now.saturating_duration_since(updated_at).as_secs_f64() * self.qps;
        let tokens = refilled.min(self.burst) - 1.0;
        *state = (tokens, now);
        if tokens >= 0.0 { Duration::ZERO } else { Duration::from_secs_f64(-tokens / self.qps) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[rstest::rstest]
    #[case(500, 3)]
    #[case(504, 3)]
    #[case::a_503_is_left_to_the_backoff_of_the_work_queue(503, 0)]
    #[tokio::test(start_paused = true)]
    async fn a_server_error_waits_for_retry_after(#[case] code: u16, #[case] virtual_seconds: u64) {
        let server = tower::service_fn(move |_: Request<Body>| {
            std::future::ready(
                Response::builder().status(code).header("retry-after", "3").body(Body::empty()),
            )
        });
        let layer =
            RequestLayer::new(kube::Client::new(server, "default"), 0.0, 0, Leadership::without_election());
        let start = Instant::now();
        assert_eq!(layer.send(Request::new(Body::empty())).await.unwrap().status(), code);
        assert_eq!(start.elapsed().as_secs(), virtual_seconds);
    }

    #[test]
    fn a_burst_passes_and_later_requests_wait() {
        let limit = RateLimit::new(10.0, 3);
        let now = Instant::now();
        let waits: Vec<u128> = (0..5).map(|_| limit.take(now).as_millis()).collect();
        assert_eq!(waits, [0, 0, 0, 100, 200]);
        assert_eq!(limit.take(now + Duration::from_secs(9)), Duration::ZERO);
    }
}
