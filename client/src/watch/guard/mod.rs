//! What kube's watcher does not see of a server: a layer around the client of each watch.
//!
//! kube's watcher lists, watches and restarts. It does not look at `Retry-After` and bookmarks, opens a watch again at once
//! however soon it ended, opens it again at a version that has expired, and takes a server that was put back to an
//! earlier state for one that is silent. This layer sees requests and answers and gives it what it can handle: errors
//! with their reason, and the event `410` where a list is needed. Owns no object and no decision about one.

mod body;
mod list;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, header};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use kube::client::Body;
use parking_lot::Mutex;
use tokio::time::Instant;
use tower::{BoxError, service_fn};

use self::body::WatchBody;
use self::list::{Listing, list_meta};
use super::bypass::Bypass;
use super::request::{self, JSON};
use crate::api::WatchError;
use crate::objects::ObjectKind;
use crate::protobuf::accept_both;
use crate::status::METADATA;

/// The server ends a watch after so long; another one continues where it ended.
pub const WATCH: Duration = Duration::from_secs(290);
/// A watch that ended sooner without an event is not begun again at once.
const SHORT: Duration = Duration::from_secs(1);

/// Who is told how a watch fares.
pub trait Observer: Send + Sync {
    /// The server answered.
    fn answered(&self, kind: ObjectKind);
    /// A list begins.
    fn listed(&self, kind: ObjectKind);
    /// The watch goes on as it should.
    fn works(&self, kind: ObjectKind);
    /// The watch failed and is tried again after a while.
    fn failed(&self, kind: ObjectKind, error: &WatchError, again: Duration);
}

/// Ignores everything.
impl Observer for () {
    fn answered(&self, _: ObjectKind) {}
    fn listed(&self, _: ObjectKind) {}
    fn works(&self, _: ObjectKind) {}
    fn failed(&self, _: ObjectKind, _: &WatchError, _: Duration) {}
}

/// What is known of the watch of a kind.
#[derive(Debug, Default)]
struct Known {
    /// The version that the last list was taken at, or the last watch went on from.
    version: String,
    /// When the last watch was opened, and at which version.
    opened: Option<(Instant, String)>,
    /// Whether it has to be asked how far the server has come before the next watch.
    check: bool,
    /// A line of the open watch was lost: what comes after it on the same watch does not count, for it comes again.
    lost: bool,
    /// The server says that the version to go on from is not kept any more, and what it says of that.
    expired: Option<String>,
    /// The server was put back: from which version to which.
    back: Option<(String, String)>,
    /// The list under way is the first of a server that was put back.
    restored: bool,
    /// The consumer has received the whole of the last list.
    listed: bool,
}

/// The state of one kind's watch, and who is told of it.
pub struct Guard {
    kind: ObjectKind,
    observer: Arc<dyn Observer>,
    /// Whether metadata will do in events.
    partial: Option<Arc<AtomicBool>>,
    known: Mutex<Known>,
    /// The watch that is open ends, and who is woken for it.
    cut: AtomicBool,
    waker: Mutex<Option<Waker>>,
    /// An object could not be read: from now on they are handed over as texts, so that one does no harm to others.
    texts: AtomicBool,
    /// The server answered as it should, and the watch has lasted for a while, since somebody asked.
    answered: AtomicBool,
    proven: AtomicBool,
    /// Whether requests accept protobuf. Its objects must then be taken from `bypass`.
    pub(super) protobuf: AtomicBool,
    pub(super) bypass: Bypass,
    listing: Mutex<Listing>,
}

impl std::fmt::Debug for Guard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Guard").field("kind", &self.kind).finish_non_exhaustive()
    }
}

/// Whether a version was given out before another.
fn is_before(now: &str, version: &str) -> bool {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    (now.len(), now) < (version.len(), version) && is_number(now) && is_number(version)
}

impl Guard {
    /// A guard of the watch of a kind. While `partial` is true, events of it come as metadata alone; lists never do.
    #[must_use]
    pub fn new(kind: ObjectKind, observer: Arc<dyn Observer>, partial: Option<Arc<AtomicBool>>) -> Arc<Self> {
        Arc::new(Self {
            kind,
            observer,
            partial,
            known: Mutex::default(),
            cut: AtomicBool::new(false),
            waker: Mutex::default(),
            texts: AtomicBool::new(false),
            answered: AtomicBool::new(false),
            proven: AtomicBool::new(false),
            protobuf: AtomicBool::new(false),
            bypass: Bypass::default(),
            listing: Mutex::default(),
        })
    }

    /// The resource version that the consumer's cache has reached, or `None` while a list is incomplete.
    ///
    /// It is the list's version from the delivery of [`ListEnds`](super::stream::WatchEvent::ListEnds) on. An event or a
    /// bookmark counts once the consumer has processed it and all earlier events.
    #[must_use]
    pub fn resource_version(&self) -> Option<u64> {
        let known = self.known.lock();
        known.version.parse().ok().filter(|_| known.listed)
    }

    pub(super) fn set_listed(&self, listed: bool) {
        self.known.lock().listed = listed;
    }

    /// The client for the watch: `client` with this layer around it.
    #[must_use]
    pub fn around(self: &Arc<Self>, client: &kube::Client) -> kube::Client {
        let (guard, inner) = (Arc::clone(self), client.clone());
        let service = service_fn(move |request: Request<Body>| {
            let (guard, inner) = (Arc::clone(&guard), inner.clone());
            async move { guard.call(&inner, request).await }
        });
        kube::Client::new(service, client.default_namespace())
    }

    /// The kind that is watched.
    #[must_use]
    pub fn kind(&self) -> ObjectKind {
        self.kind
    }

    /// Who is told how the watch fares.
    #[must_use]
    pub fn observer(&self) -> &dyn Observer {
        &*self.observer
    }

    /// An event of this version came. One older than those before means that the server was put back: the watch ends then,
    /// and a list follows.
    pub fn saw(&self, version: &str) {
        let mut known = self.known.lock();
        if is_before(version, &known.version) {
            known.back = Some((known.version.clone(), version.to_owned()));
            // The client ends this watch, so it does not count as one that closed immediately.
            known.opened = None;
            self.cut.store(true, Ordering::Relaxed);
        } else if !version.is_empty() {
            version.clone_into(&mut known.version);
        }
    }

    /// A line of the watch that is open could not be read, which may have been an event. The watch ends, and is opened again at
    /// the last version that came.
    pub fn cut(&self) {
        let mut known = self.known.lock();
        (known.opened, known.check, known.lost) = (None, true, true);
        self.cut.store(true, Ordering::Relaxed);
    }

    /// Something could not be read: from now on objects are handed over as texts. Says whether that is new.
    #[must_use]
    pub fn hand_over_texts(&self) -> bool {
        !self.texts.swap(true, Ordering::Relaxed)
    }

    /// Whether what the watch brings does not count, for a line before it was lost.
    #[must_use]
    pub fn is_cut(&self) -> bool {
        self.known.lock().lost
    }

    /// The watch that is open ends, and a list follows: its version has expired, for this reason.
    pub fn expire(&self, message: &str) {
        self.known.lock().expired = Some(message.to_owned());
        self.cut();
    }

    /// The watch that is open is opened again at the last version that came, though nothing is wrong with it: whether
    /// metadata will do has changed.
    pub fn reopen(&self) {
        self.known.lock().opened = None;
        self.cut.store(true, Ordering::Relaxed);
        if let Some(waker) = self.waker.lock().take() {
            waker.wake();
        }
    }

    /// Whether the list under way is the first of a server that was put back; said once.
    #[must_use]
    pub fn take_restored(&self) -> bool {
        std::mem::take(&mut self.known.lock().restored)
    }

    /// From and to which version the server was put back, if that was just found out.
    #[must_use]
    pub fn take_back(&self) -> Option<(String, String)> {
        self.known.lock().back.take()
    }

    /// Whether the server has answered as it should, and whether a watch has lasted for a while, since the last time.
    #[must_use]
    pub fn take_progress(&self) -> (bool, bool) {
        (self.answered.swap(false, Ordering::Relaxed), self.proven.swap(false, Ordering::Relaxed))
    }

    /// A watch has lasted for a while, or brought something.
    pub fn works(&self) {
        if !self.proven.swap(true, Ordering::Relaxed) {
            self.observer.works(self.kind);
        }
    }

    fn answered(&self) {
        self.answered.store(true, Ordering::Relaxed);
        self.observer.answered(self.kind);
    }

    fn accept(&self, json: &str) -> String {
        if self.protobuf.load(Ordering::Relaxed) { accept_both(json) } else { json.to_owned() }
    }

    async fn call(
        self: Arc<Self>,
        client: &kube::Client,
        request: Request<Body>,
    ) -> Result<Response<Answer>, WatchError> {
        self.bypass.clear();
        let (parts, _) = request.into_parts();
        let (path, query) = (parts.uri.path().to_owned(), parts.uri.query().unwrap_or_default().to_owned());
        let accept = parts.headers.get(header::ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or(JSON);
        match query.split('&').find_map(|part| part.strip_prefix("resourceVersion=")) {
            Some(version) if query.split('&').any(|part| part == "watch=true") => {
                let (asked, version) = (version, self.resume_version(version));
                let query = query.replacen(
                    &format!("resourceVersion={asked}"),
                    &format!("resourceVersion={version}"),
                    1,
                );
                self.watch(client, &path, &query, accept, &version).await
            }
            _ => self.list(client, &path, &query, accept).await.map(whole).map(Response::new),
        }
    }

    /// Corrects the version at which kube's watcher resumes: back to before a lost event, or forward past skipped ones.
    fn resume_version(&self, version: &str) -> String {
        let mut known = self.known.lock();
        let lost = std::mem::take(&mut known.lost);
        if (lost || is_before(version, &known.version)) && known.expired.is_none() {
            return known.version.clone();
        }
        version.to_owned()
    }

    async fn watch(
        self: &Arc<Self>,
        client: &kube::Client,
        path: &str,
        query: &str,
        accept: &str,
        version: &str,
    ) -> Result<Response<Answer>, WatchError> {
        if self.ended_at_once(version) {
            return Err(WatchError::Broken("the watch closed immediately".to_owned()));
        }
        let (is_back, expired, check) = {
            let mut known = self.known.lock();
            (known.back.is_some(), known.expired.take(), known.check)
        };
        if let Some(message) = expired {
            return Ok(gone(&message));
        }
        if is_back {
            return Ok(gone("the server was restored to an earlier state"));
        }
        if check {
            let now = list_meta(&request::probe(client, path, query, JSON).await?)?.resource_version;
            self.answered();
            let mut known = self.known.lock();
            known.check = false;
            if is_before(&now, version) {
                known.back = Some((version.to_owned(), now));
                return Ok(gone("the server was restored to an earlier state"));
            }
        }
        let only_metadata = self.partial.as_ref().is_some_and(|partial| partial.load(Ordering::Relaxed));
        let accept = if only_metadata { METADATA } else { accept };
        let uri = format!("{path}?{}", query.trim_start_matches('&'));
        let response = match request::open(client, &uri, &self.accept(accept)).await {
            Err(WatchError::Expired(message)) => return Ok(gone(&message)),
            // The server may come back from a backup.
            response => response.inspect_err(|_| self.known.lock().check = true)?,
        };
        self.answered();
        self.cut.store(false, Ordering::Relaxed);
        let now = Instant::now();
        {
            let mut known = self.known.lock();
            version.clone_into(&mut known.version);
            known.opened = Some((now, version.to_owned()));
        }
        Ok(Response::new(Answer::new(WatchBody::new(response, Arc::clone(self), now))))
    }

    /// Whether the watch before ended as soon as it began, without having brought anything. Takes note of what has to be
    /// asked before the next one: a watch that ended early may have ended with its server, and one that was put back to an
    /// earlier state takes a version that it has not reached without a word.
    fn ended_at_once(&self, version: &str) -> bool {
        let mut known = self.known.lock();
        let Some((at, from)) = known.opened.take() else { return false };
        let lasted = at.elapsed();
        known.check |= lasted + SHORT < WATCH;
        lasted <= SHORT && from == version
    }
}

/// What kube's client is given.
type Answer = UnsyncBoxBody<Bytes, BoxError>;

fn whole(body: Bytes) -> Answer {
    Answer::new(Full::new(body).map_err(|never| match never {}))
}

/// The answer to a watch whose version has expired, in the one form in which kube's watcher lists anew.
fn gone(message: &str) -> Response<Answer> {
    let status = serde_json::json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
        "code": 410, "reason": "Expired", "message": message,
    });
    // The type has to come first.
    let line = format!("{{\"type\":\"ERROR\",\"object\":{status}}}\n");
    Response::new(whole(line.into()))
}
