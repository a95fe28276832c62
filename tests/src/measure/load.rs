//! A cheap load generator. It uses keep-alive connections, builds the bodies before the measurement starts, and stores latencies as
//! numbers. It shares the machine with the server that it measures, so it parses only what it needs.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{HeaderValue, Request, header};
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::SendRequest;
use tokio::task::JoinSet;

use crate::servers::http::{HttpError, Target};

/// One request of a load, ready to be sent.
#[derive(Debug, Clone)]
pub struct LoadRequest {
    /// POST, DELETE or PATCH (a merge patch).
    pub method: http::Method,
    /// Path and query.
    pub path: String,
    /// The body, which is empty if the request has no body.
    pub body: Bytes,
}

impl LoadRequest {
    /// A request with a JSON body.
    pub fn json(method: http::Method, path: &str, body: &serde_json::Value) -> Self {
        Self { method, path: path.to_owned(), body: body.to_string().into() }
    }
}

/// A failure while generating load.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// A request got no response.
    #[error(transparent)]
    Http(#[from] HttpError),
    /// The server returned an error.
    #[error("{method} {path}: {code} {body}")]
    Rejected {
        /// Method of the request.
        method: http::Method,
        /// Path of the request.
        path: String,
        /// Status code.
        code: u16,
        /// The body of the response.
        body: String,
    },
    /// A task of the load panicked.
    #[error("a load task panicked: {0}")]
    Panicked(#[from] tokio::task::JoinError),
}

/// A keep-alive connection to the server, which sends one request at a time.
pub struct LoadConnection {
    sender: SendRequest<Full<Bytes>>,
    authorization: HeaderValue,
    host: HeaderValue,
}

impl LoadConnection {
    /// Opens a connection to `target`.
    pub async fn connect(target: &Target) -> Result<Self, LoadError> {
        let value = |text: &str| {
            HeaderValue::from_str(text).map_err(|error| HttpError::Request(http::Error::from(error)))
        };
        let token = target.token.as_deref().unwrap_or_default();
        Ok(Self {
            sender: target.connect().await?,
            authorization: value(&format!("Bearer {token}"))?,
            host: value(&target.authority)?,
        })
    }

    /// Sends one request and waits for its success.
    pub async fn send(&mut self, load_request: &LoadRequest) -> Result<(), LoadError> {
        let is_patch = load_request.method == http::Method::PATCH;
        let content_type = if is_patch { "application/merge-patch+json" } else { "application/json" };
        let request = Request::builder()
            .method(load_request.method.clone())
            .uri(load_request.path.as_str())
            .header(header::HOST, self.host.clone())
            .header(header::AUTHORIZATION, self.authorization.clone())
            .header(header::CONTENT_TYPE, content_type)
            .body(Full::new(load_request.body.clone()))
            .map_err(HttpError::from)?;
        self.sender.ready().await.map_err(HttpError::from)?;
        let response = self.sender.send_request(request).await.map_err(HttpError::from)?;
        let status = response.status();
        let body = response.into_body().collect().await.map_err(HttpError::from)?.to_bytes();
        if status.is_success() {
            return Ok(());
        }
        Err(LoadError::Rejected {
            method: load_request.method.clone(),
            path: load_request.path.clone(),
            code: status.as_u16(),
            body: String::from_utf8_lossy(&body).into_owned(),
        })
    }
}

/// The timing of a batch of requests.
#[derive(Debug, Clone)]
pub struct Timings {
    /// The time from the first request to the last response.
    pub elapsed: Duration,
    /// The latency of every request, sorted.
    pub latencies: Vec<Duration>,
}

impl Timings {
    /// Returns the number of requests per second.
    pub fn rate(&self) -> f64 {
        to_f64(self.latencies.len()) / self.elapsed.as_secs_f64()
    }

    /// Returns the latency at a quantile from 0 to 1. For example, 0.99 gives the 99th percentile.
    pub fn percentile(&self, quantile: f64) -> Duration {
        percentile(&self.latencies, quantile)
    }
}

/// Returns the value at a quantile from 0 to 1, such as 0.99 for the 99th percentile. Returns zero if there are no values.
pub fn percentile(sorted: &[Duration], quantile: f64) -> Duration {
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "an index into a list in memory"
    )]
    let index = (to_f64(sorted.len()) * quantile).ceil() as usize;
    sorted.get(index.saturating_sub(1)).copied().unwrap_or_default()
}

#[expect(clippy::cast_precision_loss, reason = "counts of requests are small")]
pub(crate) const fn to_f64(number: usize) -> f64 {
    number as f64
}

/// Sends all requests over several connections, as fast as the server responds.
pub async fn send_all(
    target: &Target,
    requests: Vec<LoadRequest>,
    connections: usize,
) -> Result<Timings, LoadError> {
    let mut senders = Vec::new();
    for _ in 0..connections {
        senders.push(LoadConnection::connect(target).await?);
    }
    let (requests, next) = (Arc::new(requests), Arc::new(AtomicUsize::new(0)));
    let mut running = JoinSet::new();
    let started = Instant::now();
    for mut connection in senders {
        let (requests, next) = (Arc::clone(&requests), Arc::clone(&next));
        running.spawn(async move {
            let mut latencies = Vec::new();
            while let Some(request) = requests.get(next.fetch_add(1, Ordering::Relaxed)) {
                let sent = Instant::now();
                connection.send(request).await?;
                latencies.push(sent.elapsed());
            }
            Ok::<_, LoadError>(latencies)
        });
    }
    let mut latencies = Vec::new();
    while let Some(done) = running.join_next().await {
        latencies.extend(done??);
    }
    let elapsed = started.elapsed();
    latencies.sort_unstable();
    Ok(Timings { elapsed, latencies })
}

/// Sends all requests over several connections at a fixed rate.
pub async fn send_paced(
    target: &Target,
    requests: Vec<LoadRequest>,
    connections: usize,
    per_second: u32,
) -> Result<(), LoadError> {
    let (requests, start, mut tasks) = (Arc::new(requests), Instant::now(), JoinSet::new());
    for offset in 0..connections {
        let (mut connection, requests) = (LoadConnection::connect(target).await?, Arc::clone(&requests));
        tasks.spawn(async move {
            for number in (offset..requests.len()).step_by(connections) {
                let due = start + Duration::from_secs(number as u64) / per_second;
                tokio::time::sleep_until(due.into()).await;
                connection.send(&requests[number]).await?;
            }
            Ok(())
        });
    }
    tasks.join_all().await.into_iter().collect()
}

/// Returns one request for each of `numbers`. Each request creates a Service that is named `{name}-{number}`.
pub fn creations(namespace: &str, name: &str, numbers: std::ops::Range<usize>) -> Vec<LoadRequest> {
    let path = format!("/api/v1/namespaces/{namespace}/services");
    numbers
        .map(|number| LoadRequest {
            method: http::Method::POST,
            path: path.clone(),
            body: service(name, number),
        })
        .collect()
}

/// Like [`creations`], but the requests delete the Services.
pub fn deletions(namespace: &str, name: &str, numbers: std::ops::Range<usize>) -> Vec<LoadRequest> {
    numbers
        .map(|number| LoadRequest {
            method: http::Method::DELETE,
            path: format!("/api/v1/namespaces/{namespace}/services/{name}-{number}"),
            body: Bytes::new(),
        })
        .collect()
}

fn service(name: &str, number: usize) -> Bytes {
    let body = serde_json::json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": format!("{name}-{number}"), "labels": {"app": name}},
        "spec": {"selector": {"app": name}, "ports": [{"name": "http", "port": 80, "targetPort": 8080}]},
    });
    Bytes::from(body.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_not_interpolated() {
        let millis: Vec<Duration> = (1..=100).map(Duration::from_millis).collect();
        for (quantile, expected) in [(0.5, 50), (0.99, 99), (1.0, 100), (0.0, 1)] {
            assert_eq!(percentile(&millis, quantile), Duration::from_millis(expected));
        }
        assert_eq!(percentile(&[], 0.5), Duration::ZERO);
    }
}
