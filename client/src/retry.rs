//! Retries for the GET requests of one-off commands. Watches and writes have their own policies.

use std::time::Duration;

use http::{Method, Request, Response};
use kube::{Client, client::Body};
use tokio::time::{Instant, sleep};
use tower::service_fn;

use crate::{bounded::bounded, status::retry_after};

/// Time limit of one attempt, including the response body. kube-apiserver has the same limit.
const ATTEMPT_TIMEOUT: Duration = Duration::from_mins(1);
/// All retries must start within this time after the first attempt.
const RETRY_TIME_LIMIT: Duration = Duration::from_secs(90);
/// The maximum number of retries when the server sends `Retry-After`.
const MAX_RETRIES_WITH_RETRY_AFTER: u32 = 10;
/// The maximum number of retries when the server sends no `Retry-After`.
const MAX_RETRIES: u32 = 5;
/// The first delay; it doubles with each retry.
const FIRST_DELAY: Duration = Duration::from_millis(200);

/// Wraps `client` so that a GET is retried after a connection error, a timeout, 429, 500, 502, 503 or 504.
///
/// `Retry-After` is honoured. Retrying stops after a limited number of attempts or after 90 s, and the last result is returned. Watches,
/// the logs of pods, and requests with other methods pass through unchanged.
#[must_use]
pub fn retrying(client: &Client) -> Client {
    let (unbounded, bounded) = (client.clone(), bounded(client, ATTEMPT_TIMEOUT));
    let service = service_fn(move |request: Request<Body>| {
        let (unbounded, bounded) = (unbounded.clone(), bounded.clone());
        async move {
            let is_watch =
                request.uri().query().unwrap_or_default().split('&').any(|part| part == "watch=true");
            if is_watch || is_pod_log(request.uri().path()) || request.method() != Method::GET {
                return unbounded.send(request).await;
            }
            let (head, _) = request.into_parts();
            let (start, mut retries) = (Instant::now(), 0);
            loop {
                let result = bounded.send(Request::from_parts(head.clone(), Body::empty())).await;
                let remaining = RETRY_TIME_LIMIT.saturating_sub(start.elapsed());
                let Some(delay) = delay(&result, retries).filter(|delay| *delay < remaining) else {
                    return result;
                };
                tracing::debug!(url = %head.uri, again = ?delay, "request failed; retrying");
                sleep(delay).await;
                retries += 1;
            }
        }
    });
    Client::new(service, client.default_namespace())
}

/// Whether a path ends in `/namespaces/NAMESPACE/pods/NAME/log`. Like a watch, the response is a stream that may never end.
fn is_pod_log(path: &str) -> bool {
    matches!(path.split('/').collect::<Vec<_>>()[..], [.., "namespaces", _, "pods", _, "log"])
}

/// The delay before the next attempt, or `None` if the result is final.
fn delay(result: &Result<Response<Body>, kube::Error>, retries: u32) -> Option<Duration> {
    let requested = match result {
        Ok(response) if matches!(response.status().as_u16(), 429 | 500 | 502..=504) => {
            retry_after(response.headers())
        }
        Ok(_) => return None,
        Err(_) => None,
    };
    match requested {
        Some(delay) => (retries < MAX_RETRIES_WITH_RETRY_AFTER).then_some(delay.max(FIRST_DELAY)),
        None => (retries < MAX_RETRIES).then(|| FIRST_DELAY * 2_u32.pow(retries)),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    };

    use super::*;

    #[rstest::rstest]
    #[case::backoff(Method::GET, 503, "", 6, 6)]
    #[case::retry_after(Method::GET, 429, "2", 11, 20)]
    #[case::delay_exceeds_the_time_limit(Method::GET, 429, "18446744073709551615", 1, 0)]
    #[case::forbidden(Method::GET, 403, "", 1, 0)]
    #[case::write(Method::POST, 503, "1", 1, 0)]
    #[tokio::test(start_paused = true)]
    async fn retries_are_bounded(
        #[case] method: Method,
        #[case] status: u16,
        #[case] retry_after_header: &'static str,
        #[case] attempts: u32,
        #[case] elapsed_seconds: u64,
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
        let response = retrying(&Client::new(server, "default")).send(request).await.unwrap();
        assert_eq!(response.status(), status);
        assert_eq!((count.load(Relaxed), start.elapsed().as_secs()), (attempts, elapsed_seconds));
    }
}
