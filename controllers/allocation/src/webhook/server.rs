//! The webhook's HTTPS routes, `/mutate` and `/validate`, and their limits.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use axum::{
    Router,
    body::Bytes,
    extract::{DefaultBodyLimit, RawQuery, State},
    http::{StatusCode, header},
    response::{IntoResponse, Response},
    routing::post,
};
use parking_lot::Mutex;
use rustls::AlertDescription;
use service_tls::server::{self, Options};
use tokio::{
    net::TcpListener,
    sync::{Notify, watch},
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

use super::{Replica, ReviewError, Stage, tls::Certificate};

/// etcd stores at most 1.5 MiB of an object. A request may contain the object twice, and JSON is larger than protobuf.
const LARGEST_BODY: usize = 8 * 1024 * 1024;
/// An API server opens one connection for each concurrent request.
const MAX_CONNECTIONS: usize = 1024;
/// By default, the webhook keeps serving for this long after SIGTERM, so that every node can stop routing to the pod. The delay suffices
/// for a kube-proxy with a `minSyncPeriod` of 10 s. Requests in flight can still finish within the default grace period of 30 s.
pub const SHUTDOWN_DELAY: Duration = Duration::from_secs(15);

/// The minimum time between two warnings that a client distrusts the certificate.
const REMINDER_INTERVAL: Duration = Duration::from_mins(5);

/// Logs that a client distrusts the certificate. An API server reports that only in its own log.
#[derive(Debug, Default)]
struct CertificateRejectionLog(Mutex<Option<Instant>>);

impl CertificateRejectionLog {
    fn note(&self, error: &io::Error, client: SocketAddr) {
        let Some(alert) = certificate_rejection_alert(error) else { return };
        let mut last_logged = self.0.lock();
        if last_logged.is_none_or(|last_logged| last_logged.elapsed() >= REMINDER_INTERVAL) {
            *last_logged = Some(Instant::now());
            tracing::warn!(
                %client,
                alert = ?alert,
                "a client does not trust the webhook's certificate; if it is an API server, the webhook is down for it: see \
                 caBundle in the webhook configurations, and --tls-cert-file"
            );
        }
    }
}

/// Recognises the alert of a client that rejected the certificate.
fn certificate_rejection_alert(error: &io::Error) -> Option<AlertDescription> {
    let error = error.get_ref()?.downcast_ref::<rustls::Error>()?;
    let rustls::Error::AlertReceived(alert) = error else { return None };
    matches!(
        alert,
        AlertDescription::BadCertificate
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnknownCA
    )
    .then_some(*alert)
}

/// Serves until `shutdown` is cancelled, then completes the requests in flight.
pub async fn serve(
    listener: TcpListener,
    replica: Replica,
    certificate: watch::Receiver<Arc<Certificate>>,
    draining: CancellationToken,
    disconnect: Arc<Notify>,
    shutdown: CancellationToken,
) {
    let router = Router::new()
        .route("/mutate", post(mutate))
        .route("/validate", post(validate))
        .layer(DefaultBodyLimit::max(LARGEST_BODY))
        .with_state(replica);
    let rejection_log = CertificateRejectionLog::default();
    let on_error = Arc::new(move |error: &io::Error, client| rejection_log.note(error, client));
    let options =
        Options { max_connections: MAX_CONNECTIONS, draining, disconnect, on_error, ..Options::default() };
    server::serve(listener, move || Arc::clone(&certificate.borrow().config), router, options, shutdown)
        .await;
}

/// A token that is cancelled `delay` after `signal`.
pub fn after_delay(signal: CancellationToken, delay: Duration) -> CancellationToken {
    let shutdown = CancellationToken::new();
    let drained = shutdown.clone();
    tokio::spawn(async move {
        signal.cancelled().await;
        sleep(delay).await;
        drained.cancel();
    });
    shutdown
}

async fn mutate(State(replica): State<Replica>, RawQuery(query): RawQuery, body: Bytes) -> Response {
    respond(replica.review(Stage::Mutate, &body, timeout_from_query(query.as_deref())).await)
}

async fn validate(State(replica): State<Replica>, RawQuery(query): RawQuery, body: Bytes) -> Response {
    respond(replica.review(Stage::Validate, &body, timeout_from_query(query.as_deref())).await)
}

/// kube-apiserver passes `timeoutSeconds` (1 to 30, by default 10) as `?timeout=10s`.
fn timeout_from_query(query: Option<&str>) -> Duration {
    let mut pairs = query.unwrap_or_default().split('&');
    let seconds = pairs.find_map(|pair| pair.strip_circumfix("timeout=", 's')?.parse::<u64>().ok());
    Duration::from_secs(seconds.unwrap_or(10).clamp(1, 30))
}

fn respond(result: Result<Vec<u8>, ReviewError>) -> Response {
    match result {
        Ok(body) => ([(header::CONTENT_TYPE, "application/json")], body).into_response(),
        Err(ReviewError::Malformed(error)) => (StatusCode::BAD_REQUEST, format!("{error}\n")).into_response(),
        // kube-apiserver shows its client the body of a 500, but not that of a 503. It also reuses a connection until that is closed, so
        // it would keep calling this replica although another one may work.
        Err(error) => {
            (StatusCode::INTERNAL_SERVER_ERROR, [(header::CONNECTION, "close")], format!("{error}\n"))
                .into_response()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_is_down_returns_a_500_and_closes_the_connection() {
        let response = respond(Err(ReviewError::Stale("servicepools")));
        assert_eq!(response.status(), StatusCode::INTERNAL_SERVER_ERROR);
        assert_eq!(response.headers()[header::CONNECTION], "close");
    }
}
