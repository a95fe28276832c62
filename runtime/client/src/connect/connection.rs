//! The outermost layer of a client: sets the user agent, counts requests, logs warnings, and reloads credentials and CA
//! certificates when authentication or TLS fails.

use std::{
    fmt,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll},
    time::Duration,
};

use futures::future::BoxFuture;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use kube::client::{Body, DynBody};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};
use tower::{BoxError, Service};

use super::{
    ClientHooks, ClusterError, tls, token_file::TokenFile, transport::Transport, warnings::Warnings,
};
use crate::metrics::RequestMetrics;

pub(super) const USER_AGENT: &str = concat!("service-controller-manager/", env!("CARGO_PKG_VERSION"));
/// The minimum time between two reloads. An earlier reload would probably return the same credentials.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

const RELOADED: &str = "reloaded the credentials and CA certificates";
const NOT_RELOADED: &str = "failed to reload the credentials and CA certificates";

/// Builds a session from the current credentials.
pub(super) type SessionBuilder = Box<dyn Fn() -> BoxFuture<'static, Result<Session, ClusterError>> + Send>;

/// Holds a transport that was built from one set of credentials. Also holds the token file, which is reread without rebuilding the
/// transport.
pub(super) struct Session {
    pub(super) transport: Transport,
    pub(super) token: Option<TokenFile>,
}

/// Reloads the credentials while the server rejects them, and keeps the new session until the connection switches to it.
struct CredentialRenewal {
    build_session: Mutex<SessionBuilder>,
    state: Mutex<State>,
    /// Notified when a new session is ready for the connection to use.
    renewed: Arc<Notify>,
    /// Whether the server has accepted the credentials since the last reload. If it has not, the next reload is logged only at debug level,
    /// so that repeated rejections do not fill the log.
    was_accepted: AtomicBool,
}

#[derive(Default)]
struct State {
    last_reload: Option<Instant>,
    in_flight: bool,
    pending_session: Option<Session>,
}

impl CredentialRenewal {
    /// Starts a reload as soon as `RELOAD_INTERVAL` has passed since the previous reload.
    fn start(self: &Arc<Self>) {
        let wait = {
            let mut state = self.state.lock();
            if std::mem::replace(&mut state.in_flight, true) {
                return;
            }
            state
                .last_reload
                .map_or(Duration::ZERO, |last_reload| RELOAD_INTERVAL.saturating_sub(last_reload.elapsed()))
        };
        let renewal = Arc::clone(self);
        tokio::spawn(async move {
            sleep(wait).await;
            renewal.state.lock().last_reload = Some(Instant::now());
            let reloading = (renewal.build_session.lock())();
            let result = reloading.await;
            renewal.log(result.as_ref().err());
            let mut state = renewal.state.lock();
            state.in_flight = false;
            if let Ok(session) = result {
                state.pending_session = Some(session);
                drop(state);
                renewal.renewed.notify_one();
            }
        });
    }

    fn log(&self, failure: Option<&ClusterError>) {
        let is_first_reload = self.was_accepted.swap(false, Relaxed);
        match failure {
            None if is_first_reload => tracing::info!("{RELOADED}"),
            None => tracing::debug!("{RELOADED}"),
            Some(error) if is_first_reload => tracing::warn!(%error, "{NOT_RELOADED}"),
            Some(error) => tracing::debug!(%error, "{NOT_RELOADED}"),
        }
    }
}

/// Starts reloads of a connection's credentials, without keeping the connection alive.
pub(super) struct Reloader(Weak<CredentialRenewal>);

impl Reloader {
    /// Whether the connection still exists.
    pub(super) fn is_connected(&self) -> bool {
        self.0.strong_count() > 0
    }

    pub(super) fn reload(&self) {
        if let Some(renewal) = self.0.upgrade() {
            renewal.start();
        }
    }
}

/// Sends requests through the current session, and replaces the session after a reload.
pub(super) struct Connection {
    session: Session,
    renewal: Arc<CredentialRenewal>,
    warnings: Arc<Warnings>,
    requests: RequestMetrics,
}

impl Connection {
    /// Creates a connection with an initial session. `build_session` builds the later sessions. `watched` holds the request metrics and
    /// the notifier for reloads.
    pub(super) fn new(session: Session, build_session: SessionBuilder, hooks: ClientHooks) -> Self {
        let ClientHooks { requests, renewed } = hooks;
        let renewal = CredentialRenewal {
            build_session: Mutex::new(build_session),
            state: Mutex::default(),
            renewed,
            was_accepted: AtomicBool::new(true),
        };
        Self { session, renewal: Arc::new(renewal), warnings: Arc::default(), requests }
    }

    pub(super) fn reloader(&self) -> Reloader {
        Reloader(Arc::downgrade(&self.renewal))
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Connection").field("token", &self.session.token).finish_non_exhaustive()
    }
}

impl Service<Request<Body>> for Connection {
    type Response = Response<Box<DynBody>>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    /// Switches to a new session if one is ready. Until then, the old session stays in use.
    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        if let Some(session) = self.renewal.state.lock().pending_session.take() {
            self.session = session;
        }
        self.session.transport.poll_ready(context)
    }

    /// Sets the user agent only if the request has none. A user agent in kube's configuration would be sent as a second header.
    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let headers = request.headers_mut();
        headers.entry(header::USER_AGENT).or_insert(HeaderValue::from_static(USER_AGENT));
        if let Some(token) = &self.session.token {
            headers.insert(header::AUTHORIZATION, token.authorization(std::time::Instant::now()));
        }
        let recorder = RequestRecorder::begin(self.requests.clone(), &request);
        let url = request.uri().clone();
        let warnings = Arc::clone(&self.warnings);
        let response = self.session.transport.call(request);
        let renewal = Arc::clone(&self.renewal);
        Box::pin(async move {
            let response = response.await;
            recorder.record_response(response.as_ref().ok().map(Response::status));
            // Errors other than TLS failures do not indicate a problem with the credentials.
            let response = response.inspect_err(|error| {
                if is_tls_failure(error) {
                    renewal.start();
                }
            })?;
            warnings.log(&url, response.headers());
            if response.status() == StatusCode::UNAUTHORIZED {
                renewal.start();
            } else {
                renewal.was_accepted.store(true, Relaxed);
            }
            Ok(recorder.count_body_bytes(response))
        })
    }
}

/// Records the metrics of one request.
struct RequestRecorder {
    requests: RequestMetrics,
    method: Method,
    started_at: Instant,
    is_watch: bool,
}

impl RequestRecorder {
    fn begin(requests: RequestMetrics, request: &Request<Body>) -> Self {
        let method = request.method().clone();
        requests.sent(&method, request.body().size_hint().lower());
        let query = request.uri().query().unwrap_or_default();
        let is_watch = query.split('&').any(|part| matches!(part, "watch=true" | "watch=1"));
        Self { requests, method, started_at: Instant::now(), is_watch }
    }

    fn record_response(&self, code: Option<StatusCode>) {
        self.requests.answered(&self.method, code, self.started_at.elapsed());
    }

    /// Wraps the response body so that it counts its bytes until it is dropped. The size of a watch response is not recorded.
    fn count_body_bytes(self, response: Response<Box<DynBody>>) -> Response<Box<DynBody>> {
        if self.is_watch {
            return response;
        }
        let mut received = ReceivedBytes { recorder: self, size: 0 };
        response.map(|body| -> Box<DynBody> {
            Box::new(body.map_frame(move |frame| {
                received.add(frame.data_ref().map_or(0, byte_count));
                frame
            }))
        })
    }
}

fn byte_count(data: &impl bytes::Buf) -> u64 {
    u64::try_from(data.remaining()).unwrap_or(u64::MAX)
}

/// The number of bytes received so far, which is recorded on drop.
struct ReceivedBytes {
    recorder: RequestRecorder,
    size: u64,
}

impl ReceivedBytes {
    const fn add(&mut self, size: u64) {
        self.size += size;
    }
}

impl Drop for ReceivedBytes {
    fn drop(&mut self) {
        self.recorder.requests.received(&self.recorder.method, self.size);
    }
}

/// Whether the client rejected the server's certificate, or the server sent a TLS alert, as it does to reject a client certificate.
fn is_tls_failure(error: &BoxError) -> bool {
    matches!(
        tls::cause(&**error),
        Some(rustls::Error::InvalidCertificate(_) | rustls::Error::AlertReceived(_))
    )
}

#[cfg(test)]
mod tests {
    use std::{io, sync::atomic::AtomicU16};

    use tower::{ServiceExt as _, service_fn, util::BoxService};

    use super::*;

    /// Returns a session whose server responds with the status code in `status`.
    fn session(status: Arc<AtomicU16>) -> Session {
        let transport = service_fn(move |_| {
            let status = status.load(Relaxed);
            let body: Box<DynBody> = Box::new(Body::empty().map_err(BoxError::from));
            async move { Ok(Response::builder().status(status).body(body)?) }
        });
        Session { transport: BoxService::new(transport), token: None }
    }

    #[rstest::rstest]
    #[case(rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer).into(), true)]
    #[case(rustls::Error::AlertReceived(rustls::AlertDescription::CertificateExpired).into(), true)]
    #[case(rustls::Error::DecryptError.into(), false)]
    #[case("a proxy's page about an invalid peer certificate".into(), false)]
    fn tls_failures_are_recognised_by_type(#[case] cause: BoxError, #[case] expected: bool) {
        let nested = kube::Error::Service(io::Error::other(io::Error::other(cause)).into());
        assert_eq!(is_tls_failure(&nested.into()), expected);
    }

    #[tokio::test(start_paused = true)]
    async fn credentials_that_stay_rejected_are_logged_once() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let log = tracing_subscriber::fmt().with_writer(Arc::new(file.reopen().unwrap())).finish();
        let _log = tracing::subscriber::set_default(log);
        let (status, sessions_created) = (Arc::new(AtomicU16::new(401)), Arc::new(AtomicU16::new(0)));
        let (shared_status, session_counter) = (Arc::clone(&status), Arc::clone(&sessions_created));
        let new_session: SessionBuilder = Box::new(move || {
            session_counter.fetch_add(1, Relaxed);
            let session = session(Arc::clone(&shared_status));
            Box::pin(async move { Ok(session) })
        });
        let mut connection =
            Connection::new(session(Arc::clone(&status)), new_session, ClientHooks::default());
        // In each pass, the server rejects requests for a minute and then accepts one. Each pass must log one line.
        for expected_lines in [1, 2] {
            for _ in 0..30 {
                let ready = connection.ready().await.unwrap();
                ready.call(Request::new(Body::empty())).await.unwrap();
                tokio::time::sleep(Duration::from_secs(2)).await;
            }
            let text = std::fs::read_to_string(file.path()).unwrap();
            assert_eq!(text.lines().count(), expected_lines, "{text}");
            status.store(200, Relaxed);
            connection.ready().await.unwrap().call(Request::new(Body::empty())).await.unwrap();
            status.store(401, Relaxed);
        }
        assert!(sessions_created.load(Relaxed) > 4, "reloads must continue even when they are not logged");
    }
}
