//! Retries for the GET requests of one-off commands. Writes are never retried here, because the server may have stored them.

use std::{error::Error, io, time::Duration};

use http::{Method, Request, Response, StatusCode};
use kube::{
    Client,
    client::{Body, retry::RetryPolicy},
};
use tower::{BoxError, ServiceBuilder, retry::Policy, service_fn};

use crate::bounded::{bounded, exchange};

/// The time limit of a request with all its retries. kube-apiserver allows one attempt a minute.
const TIME_LIMIT: Duration = Duration::from_secs(90);
/// The maximum number of retries, as in client-go.
const MAX_RETRIES: u32 = 10;
/// The first delay. It doubles with each retry, up to `MAX_DELAY`.
const FIRST_DELAY: Duration = Duration::from_millis(200);
const MAX_DELAY: Duration = Duration::from_secs(1);

/// Wraps `client` so that a GET is retried after a lost connection, and after 429, 503 or 504. `Retry-After` is honoured.
///
/// A watch or a pod's log is retried only if its connection is lost before the response begins.
#[must_use]
pub fn retrying(client: &Client) -> Client {
    let namespace = client.default_namespace();
    let retried = |is_stream| {
        let statuses = RetryPolicy::new(FIRST_DELAY, MAX_DELAY, MAX_RETRIES, true).unwrap_or_default();
        let inner = client.clone();
        let service = ServiceBuilder::new().retry(Reads { statuses, is_stream }).service_fn(move |request| {
            let inner = inner.clone();
            async move {
                Ok(if is_stream {
                    inner.send(request).await?
                } else {
                    exchange(&inner, request).await?.map(Body::from)
                })
            }
        });
        Client::new(service, namespace)
    };
    let (writes, streams, reads) = (client.clone(), retried(true), bounded(&retried(false), TIME_LIMIT));
    let service = service_fn(move |request: Request<Body>| {
        let is_watch = request.uri().query().unwrap_or_default().split('&').any(|part| part == "watch=true");
        let client = match *request.method() {
            Method::GET if is_watch || is_pod_log(request.uri().path()) => streams.clone(),
            Method::GET => reads.clone(),
            _ => writes.clone(),
        };
        async move { client.send(request).await }
    });
    Client::new(service, namespace)
}

/// Extends kube's policy, which looks only at statuses, to lost connections.
#[derive(Clone)]
struct Reads {
    statuses: RetryPolicy,
    is_stream: bool,
}

impl Policy<Request<Body>, Response<Body>, BoxError> for Reads {
    type Future = tokio::time::Sleep;

    fn retry(
        &mut self,
        request: &mut Request<Body>,
        result: &mut Result<Response<Body>, BoxError>,
    ) -> Option<Self::Future> {
        match result {
            Err(error) if is_lost_connection(&**error) => {
                let unavailable = Response::builder().status(StatusCode::SERVICE_UNAVAILABLE).body(());
                self.statuses.retry(request, &mut Ok(unavailable.ok()?))
            }
            _ if self.is_stream => None,
            _ => self.statuses.retry(request, result),
        }
    }

    fn clone_request(&mut self, request: &Request<Body>) -> Option<Request<Body>> {
        Policy::<_, Response<Body>, _>::clone_request(&mut self.statuses, request)
    }
}

/// Whether the peer closed or reset the connection, or stopped replying to HTTP/2 pings. As in client-go, a refused connection and other
/// timeouts do not count.
fn is_lost_connection(error: &(dyn Error + 'static)) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    std::iter::successors(Some(error), |&error| error.source()).any(|error| {
        // An `io::Error` does not report another one that it wraps as its source.
        let io_errors =
            std::iter::successors(error.downcast_ref::<io::Error>(), |outer| outer.get_ref()?.downcast_ref());
        io_errors
            .map(io::Error::kind)
            .any(|kind| matches!(kind, BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof))
            || error.downcast_ref::<hyper::Error>().is_some_and(|error| {
                error.is_incomplete_message() || error.is_canceled() || error.is_timeout()
            })
            || error.downcast_ref::<h2::Error>().is_some_and(|error| error.is_io() || error.is_go_away())
    })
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

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::{net::TcpListener, time::Instant};

    use super::*;

    /// The server sends `sent` on its first `losses` connections and closes them. Later requests get a whole response.
    #[rstest::rstest]
    #[case::list(Method::GET, "/pods", "", 1, 2)]
    #[case::in_the_body(Method::GET, "/pods", "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nwh", 2, 3)]
    #[case::watch(Method::GET, "/pods?watch=true", "", 1, 2)]
    #[case::pod_log(Method::GET, "/namespaces/a/pods/b/log", "", 1, 2)]
    #[case::for_good(Method::GET, "/pods", "", 99, 11)]
    #[case::create(Method::POST, "/pods", "", 1, 1)]
    #[case::delete(Method::DELETE, "/pods", "", 1, 1)]
    #[tokio::test]
    async fn only_a_read_is_repeated_after_a_lost_connection(
        #[case] method: Method,
        #[case] path: &str,
        #[case] sent: &'static str,
        #[case] losses: u32,
        #[case] attempts: u32,
        #[values(false, true)] is_reset: bool,
    ) {
        let (listener, count) =
            (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::new(AtomicU32::new(0)));
        let (url, server_count) =
            (format!("http://{}{path}", listener.local_addr().unwrap()), Arc::clone(&count));
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n") {
                    head.push(stream.read_u8().await.unwrap());
                }
                let is_lost = server_count.fetch_add(1, Relaxed) < losses;
                let response =
                    if is_lost { sent } else { "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nwhole" };
                stream.write_all(response.as_bytes()).await.unwrap();
                if is_lost && is_reset {
                    stream.set_zero_linger().unwrap();
                }
            }
        });
        let http =
            hyper_util::client::legacy::Client::builder(hyper_util::rt::TokioExecutor::new()).build_http();
        let request = Request::builder().method(method).uri(url).body(Vec::new()).unwrap();
        let text = retrying(&Client::new(http, "default")).request_text(request).await;
        assert_eq!(
            (text.ok().as_deref(), count.load(Relaxed)),
            ((attempts > losses).then_some("whole"), attempts)
        );
    }

    /// A gateway that has forgotten the connection drops its packets, and only a ping reveals that.
    #[tokio::test]
    async fn a_read_is_repeated_after_a_ping_without_a_reply() {
        use hyper_util::{client::legacy, rt};

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/pods", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let _silent = listener.accept().await.unwrap();
            loop {
                let mut later = h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap();
                while let Some(Ok((_, mut sender))) = later.accept().await {
                    sender.send_response(Response::new(()), true).unwrap();
                }
            }
        });
        let http = legacy::Client::builder(rt::TokioExecutor::new())
            .timer(rt::TokioTimer::new())
            .http2_only(true)
            .http2_keep_alive_interval(Duration::from_millis(100))
            .http2_keep_alive_timeout(Duration::from_secs(1))
            .build_http();
        let request = Request::get(url).body(Vec::new()).unwrap();
        retrying(&Client::new(http, "default")).request_text(request).await.unwrap();
    }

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
