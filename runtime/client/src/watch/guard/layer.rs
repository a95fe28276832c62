//! Handles the list and watch requests of kube's watcher, and responds in JSON, because the watcher can parse only JSON.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, header};
use http_body_util::{BodyExt as _, Full};
use kube::client::Body;
use tokio::time::{Instant, sleep};
use tower::{BoxError, service_fn};

use super::body::{self, WatcherBody};
use super::paging::Measured;
use super::state::Phase;
use super::{Guard, WATCH, json};
use crate::api::{RequestError, WatchError};
use crate::backoff::Backoff;
use crate::protobuf::{ContentType, accept_both};
use crate::watch::bypass;
use crate::watch::request::{self, Page};

/// After this many expired continue tokens, a list is requested without pages. client-go does that after the first, but the whole response
/// needs several times the memory of our cache.
const MAX_EXPIRED_TOKENS: u32 = 2;

/// A request of the watcher.
struct WatcherRequest<'a> {
    client: &'a kube::Client,
    path: &'a str,
    query: &'a str,
    accept: &'a str,
}

impl WatcherRequest<'_> {
    fn parameter(&self, name: &str) -> Option<&str> {
        self.query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
    }

    fn uri(&self) -> String {
        format!("{}?{}", self.path, self.query.trim_start_matches('&'))
    }

    /// The URI with another limit, or with none.
    fn uri_with_limit(&self, limit: Option<usize>) -> String {
        let limit = limit.map(|limit| format!("limit={limit}"));
        let replace = |pair| if str::starts_with(pair, "limit=") { limit.as_deref() } else { Some(pair) };
        let pairs: Vec<&str> = self.query.split('&').filter_map(replace).collect();
        WatcherRequest { query: &pairs.join("&"), ..*self }.uri()
    }
}

impl Guard {
    /// The client for kube's watcher. Its requests fail with a [`WatchError`].
    pub(crate) fn client(self: &Arc<Self>, inner: &kube::Client) -> kube::Client {
        let (guard, client) = (Arc::clone(self), inner.clone());
        let service = service_fn(move |request| Arc::clone(&guard).handle(client.clone(), request));
        kube::Client::new(service, inner.default_namespace())
    }

    pub(crate) async fn handle(
        self: Arc<Self>,
        client: kube::Client,
        request: Request<Body>,
    ) -> Result<Response<WatcherBody>, WatchError> {
        let (parts, _) = request.into_parts();
        let accept = parts.headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
        let incoming = WatcherRequest {
            client: &client,
            path: parts.uri.path(),
            query: parts.uri.query().unwrap_or_default(),
            accept: accept.unwrap_or(request::JSON),
        };
        let body = match (incoming.parameter("watch"), incoming.parameter("resourceVersion")) {
            (Some("true"), Some(version)) => self.watch(&incoming, version).await?,
            _ => Full::new(self.list(&incoming).await?).map_err(BoxError::from).boxed_unsync(),
        };
        Ok(Response::new(body))
    }

    /// One page of a list.
    async fn list(&self, incoming: &WatcherRequest<'_>) -> Result<Bytes, WatchError> {
        self.state.lock().phase = Phase::Listing;
        let Page { body, bytes, wait, transfer } = match incoming.parameter("continue") {
            None => self.fetch_first_page(incoming).await?,
            Some(_) => self.fetch_later_page(incoming).await?,
        };
        self.responded();
        let mut state = self.state.lock();
        let encoding = ContentType::of(&body);
        state.paging.page_received(Measured { encoding, bytes, wait, transfer });
        state.format.listed_in_protobuf = encoding == ContentType::Protobuf;
        let page = if state.format.listed_in_protobuf {
            bypass::page(&body, &mut state.batch).map_err(request::unreadable)?
        } else if state.format.quoted {
            json::quote_items(&body).unwrap_or(body)
        } else {
            body
        };
        let version = request::list_version(&page)?;
        log_if_version_is_not_u64(&version);
        state.page_received(version);
        Ok(page)
    }

    /// Requests the first page. If continue tokens keep expiring, this requests the whole list, which an etcd compaction cannot interrupt.
    async fn fetch_first_page(&self, incoming: &WatcherRequest<'_>) -> Result<Page, WatchError> {
        let is_unpaged = self.state.lock().expired_tokens >= MAX_EXPIRED_TOKENS;
        let uri = if is_unpaged { incoming.uri_with_limit(None) } else { incoming.uri() };
        let result = request::page(incoming.client, &uri, &self.accept(incoming.accept), usize::MAX).await;
        // If an unpaged request was throttled, the next attempt is unpaged too. After any other failure, the next attempt uses pages again,
        // because the whole list may be too large for one response.
        let is_throttled =
            matches!(result, Err(WatchError::Request(RequestError::Busy { is_throttled: true, .. })));
        if is_throttled {
            self.state.lock().paging.throttled();
        } else if is_unpaged {
            self.state.lock().expired_tokens = 0;
        }
        result
    }

    /// Requests a later page. A page that is throttled or too large is retried here, because an error would make the watcher request the
    /// earlier pages again.
    async fn fetch_later_page(&self, incoming: &WatcherRequest<'_>) -> Result<Page, WatchError> {
        let (first_limit, accept) = (self.kind.page_size() as usize, self.accept(incoming.accept));
        let (mut backoff, mut ceiling) = (Backoff::default(), usize::MAX);
        loop {
            let paging = self.state.lock().paging;
            let limit = paging.next_limit(first_limit).min(ceiling);
            let max_bytes = if limit > first_limit { paging.max_bytes() } else { usize::MAX };
            let sent = Instant::now();
            match request::page(incoming.client, &incoming.uri_with_limit(Some(limit)), &accept, max_bytes)
                .await
            {
                Ok(page) if page.bytes > max_bytes => ceiling = (limit / 4).max(first_limit),
                Ok(page) => return Ok(page),
                Err(WatchError::Request(busy @ RequestError::Busy { is_throttled, .. })) => {
                    // A gateway responds with a 503 if the server is too slow, which a large page can cause.
                    if is_throttled {
                        self.state.lock().paging.throttled();
                    } else {
                        self.state.lock().paging.page_failed(limit, first_limit, sent.elapsed());
                    }
                    let wait = backoff.after(&busy);
                    self.observer.on_failure(self.kind, &busy.into(), wait);
                    sleep(wait).await;
                }
                Err(expired @ WatchError::Request(RequestError::Rejected { code: 410, .. })) => {
                    self.state.lock().expired_tokens += 1;
                    return Err(expired);
                }
                Err(error) => {
                    self.state.lock().paging.page_failed(limit, first_limit, sent.elapsed());
                    return Err(error);
                }
            }
        }
    }

    /// Opens a watch at `version`.
    async fn watch(
        self: &Arc<Self>,
        incoming: &WatcherRequest<'_>,
        version: &str,
    ) -> Result<WatcherBody, WatchError> {
        self.state.lock().close_watch(version)?;
        let (was_interrupted, is_retry) = {
            let mut state = self.state.lock();
            let was_interrupted = matches!(state.phase, Phase::Interrupted);
            state.reconnecting |= was_interrupted;
            (was_interrupted, state.failed_to_open)
        };
        if was_interrupted && !is_retry {
            self.check_restore(incoming, version).await?;
        }
        let accept = self.accept(incoming.accept);
        // As in client-go, each watch has a random timeout, so that processes that connected together do not reconnect together.
        let seconds = rand::random_range(WATCH.as_secs() / 2..=WATCH.as_secs());
        let timeout = |seconds| format!("timeoutSeconds={seconds}");
        let uri = incoming.uri().replacen(&timeout(WATCH.as_secs()), &timeout(seconds), 1);
        let response = request::open(incoming.client, &uri, &accept).await.inspect_err(|error| {
            let mut state = self.state.lock();
            state.phase = Phase::Interrupted;
            state.failed_to_open = true;
            state.reconnecting = true;
            state.lists_may_work = matches!(
                error,
                WatchError::Request(RequestError::Rejected { code: 403, .. } | RequestError::Unknown(_))
            );
        })?;
        // On a retry, the check for a restore from backup runs only after the watch has opened. Checking before each failing attempt would
        // double the number of requests.
        self.state.lock().failed_to_open = false;
        if was_interrupted && is_retry {
            self.check_restore(incoming, version).await?;
        }
        self.responded();
        self.state.lock().open_watch(version, Duration::from_secs(seconds));
        Ok(body::events(response, Arc::clone(self)))
    }

    /// Fails if the server was restored from a backup that is older than `version`.
    ///
    /// A restored server accepts a watch from a version that it has not reached, and then stays silent.
    async fn check_restore(&self, incoming: &WatcherRequest<'_>, version: &str) -> Result<(), WatchError> {
        let current =
            request::current_version(incoming.client, incoming.path, incoming.parameter("fieldSelector"))
                .await?;
        self.responded();
        self.state.lock().check_restore(version, &current)
    }

    fn accept(&self, json: &str) -> String {
        if self.state.lock().format.accepts_protobuf { accept_both(json) } else { json.to_owned() }
    }
}

/// The controllers store versions as 64-bit numbers, like etcd. Logs once if the server's versions are not such numbers.
fn log_if_version_is_not_u64(version: &str) {
    static LOGGED: AtomicBool = AtomicBool::new(false);
    if version.parse::<u64>().is_err() && !LOGGED.swap(true, Ordering::Relaxed) {
        tracing::error!(
            version,
            "the API server's resource versions are not 64-bit integers; the controllers do not support this storage backend"
        );
    }
}
