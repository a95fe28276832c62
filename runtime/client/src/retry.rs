//! Retries for the GET requests of one-off commands. Watches and writes have their own policies.

use std::time::Duration;

use http::{Method, Request};
use kube::{
    Client,
    client::{Body, retry::RetryPolicy},
};
use tower::{BoxError, ServiceBuilder, service_fn};

use crate::bounded::bounded;

/// The time limit of a request with all its retries. kube-apiserver allows one attempt a minute.
const TIME_LIMIT: Duration = Duration::from_secs(90);
/// The maximum number of retries, as in client-go.
const MAX_RETRIES: u32 = 10;
/// The first delay. It doubles with each retry, up to `MAX_DELAY`.
const FIRST_DELAY: Duration = Duration::from_millis(200);
const MAX_DELAY: Duration = Duration::from_secs(1);

/// Wraps `client` so that a GET is retried after 429, 503 or 504, and `Retry-After` is honoured.
///
/// Watches, the logs of pods, and requests with other methods pass through unchanged.
#[must_use]
pub fn retrying(client: &Client) -> Client {
    let (namespace, inner) = (client.default_namespace(), client.clone());
    let policy = RetryPolicy::new(FIRST_DELAY, MAX_DELAY, MAX_RETRIES, true).unwrap_or_default();
    let retried = ServiceBuilder::new().retry(policy).service_fn(move |request: Request<Body>| {
        let inner = inner.clone();
        async move { inner.send(request).await.map_err(BoxError::from) }
    });
    let (plain, retried) = (client.clone(), bounded(&Client::new(retried, namespace), TIME_LIMIT));
    let service = service_fn(move |request: Request<Body>| {
        let is_watch = request.uri().query().unwrap_or_default().split('&').any(|part| part == "watch=true");
        let is_stream = is_watch || is_pod_log(request.uri().path());
        let client = if is_stream || request.method() != Method::GET { &plain } else { &retried }.clone();
        async move { client.send(request).await }
    });
    Client::new(service, namespace)
}

/// Whether a path ends in `/namespaces/NAMESPACE/pods/NAME/log`. Like a watch, the response is a stream that may never end.
fn is_pod_log(path: &str) -> bool {
    matches!(path.split('/').collect::<Vec<_>>()[..], [.., "namespaces", _, "pods", _, "log"])
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    };

    use http::Response;
    use tokio::time::Instant;

    use super::*;

    /// `outcome` is the last status code, or `None` if the time limit ends the request.
    #[rstest::rstest]
    #[case::backoff(Method::GET, 503, "", 11, 8..=10, Some(503))]
    #[case::retry_after(Method::GET, 429, "2", 11, 20..=20, Some(429))]
    #[case::delay_exceeds_the_time_limit(Method::GET, 429, "3600", 1, 90..=90, None)]
    #[case::delay_overflows(Method::GET, 429, "18446744073709551615", 11, 8..=10, Some(429))]
    #[case::forbidden(Method::GET, 403, "", 1, 0..=0, Some(403))]
    #[case::write(Method::POST, 503, "1", 1, 0..=0, Some(503))]
    #[tokio::test(start_paused = true)]
    async fn retries_are_bounded(
        #[case] method: Method,
        #[case] status: u16,
        #[case] retry_after_header: &'static str,
        #[case] attempts: u32,
        #[case] paused_seconds: std::ops::RangeInclusive<u64>,
        #[case] outcome: Option<u16>,
    ) {
        let (count, start) = (Arc::new(AtomicU32::new(0)), Instant::now());
        let server_count = Arc::clone(&count);
        let server = service_fn(move |_: Request<Body>| {
            server_count.fetch_add(1, Relaxed);
            std::future::ready(
                Response::builder()
                    .status(status)
                    .header("retry-after", retry_after_header)
                    .body(Body::empty()),
            )
        });
        let request = Request::builder().method(method).body(Body::empty()).unwrap();
        let response = retrying(&Client::new(server, "default")).send(request).await;
        assert_eq!(response.ok().map(|response| response.status().as_u16()), outcome);
        assert_eq!(count.load(Relaxed), attempts);
        assert!(paused_seconds.contains(&start.elapsed().as_secs()), "{:?}", start.elapsed());
    }
}
