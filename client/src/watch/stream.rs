//! Follows a kind across all failures: kube's watcher, with a backoff after each error.
//!
//! Owns the retry policy of watches. It holds no objects.

use std::fmt::Debug;
use std::sync::{Arc, atomic::Ordering};
use std::task::Poll;
use std::time::Duration;

use futures::{FutureExt as _, Stream, StreamExt as _};
use kube::core::{ClusterResourceScope, Status};
use kube::runtime::watcher::{self, Event};
use kube::{Api, runtime};
use serde::Deserialize;
use tokio::time::sleep;

use super::bypass::{Batch, Item};
use super::guard::{Guard, WATCH};
use super::outage::Outage;
use crate::api::{RequestError, WatchError};
use crate::backoff::Backoff;
use crate::error::{in_a_line, with_causes};
use crate::objects::{Lenient, ObjectKind, Watched};
use crate::status::request_error_of;

/// Longest backoff while the server is unreachable. Such attempts cost it nothing, and recovery waits for the next one.
const UNREACHABLE: Duration = Duration::from_secs(3);
/// Longest backoff before a watch is reopened, or after 401.
const REOPEN: Duration = Duration::from_secs(6);
/// Longest backoff before a list, which is expensive.
const RELIST: Duration = Duration::from_secs(30);
/// How often to check whether a missing CRD was installed.
const MISSING_CRD: Duration = Duration::from_secs(5);
/// How often to check whether an upgrade added a built-in kind. Every node's proxy does this.
const MISSING_BUILT_IN: Duration = Duration::from_secs(30);

/// What a watch yields.
#[derive(Debug)]
pub enum WatchEvent<O> {
    /// A list begins.
    ListBegins,
    /// The server was put back to an earlier state: its versions start again from there. Comes within a list.
    Restored,
    /// An object as it is now.
    Seen(O),
    /// An object that is gone, as it last was.
    Gone(O),
    /// The list is complete.
    ListEnds,
}

/// Which objects of a kind to follow. The default is all of them.
#[derive(Clone, Debug, Default)]
pub struct Selectors {
    /// A label selector.
    pub labels: Option<String>,
    /// A field selector.
    pub fields: Option<String>,
}

fn config(kind: ObjectKind, selectors: &Selectors) -> watcher::Config {
    watcher::Config {
        label_selector: selectors.labels.clone(),
        field_selector: selectors.fields.clone(),
        page_size: Some(kind.page_size()),
        timeout: u32::try_from(WATCH.as_secs()).ok(),
        ..watcher::Config::default()
    }
}

/// What a watch can be of: an object that can always be decoded, whatever the server sends.
pub trait Followed:
    kube::Resource<DynamicType = (), Scope = ClusterResourceScope>
    + Clone
    + Debug
    + Send
    + for<'de> Deserialize<'de>
    + 'static
{
    /// Decodes its protobuf form. Without a decoder, lists and watches request JSON.
    const FROM_PROTOBUF: Option<FromProtobuf<Self>> = None;
}

/// Decodes an object that has no envelope. `partial` is true for a `PartialObjectMetadata`.
///
/// `None` means that only its JSON form can be decoded, and switches the watch to JSON.
pub type FromProtobuf<O> = fn(raw: &[u8], partial: bool) -> Option<O>;

impl<K: Watched> Followed for Lenient<K> {
    const FROM_PROTOBUF: Option<FromProtobuf<Self>> =
        if K::PROTOBUF.is_some() { Some(Self::of_protobuf_text) } else { None };
}

/// One backoff per class of failure, so that a long outage does not slow the retries of a server that is starting.
#[derive(Debug, Default)]
struct Waits {
    unreachable: Backoff,
    /// Error responses.
    rejected: Backoff,
    /// Responses that break off or cannot be decoded.
    broken: Backoff,
    /// Expired versions.
    relists: Backoff,
    /// Whether the next request is a list.
    listing: bool,
}

impl Waits {
    fn progress(&mut self, guard: &Guard) {
        let (answered, proven) = guard.take_progress();
        if answered {
            self.unreachable.reset();
        }
        // A successful list proves nothing about the watch: RBAC may allow one and deny the other.
        if proven {
            *self = Self { listing: self.listing, ..Self::default() };
        }
    }

    fn after(&mut self, kind: ObjectKind, error: &WatchError) -> Duration {
        if error.is_not_served(kind) {
            return if kind.group() == service_api::crds::GROUP { MISSING_CRD } else { MISSING_BUILT_IN };
        }
        let longest = if self.listing { RELIST } else { REOPEN };
        let unknown = RequestError::Unknown(String::new());
        match error {
            WatchError::Refused(error @ RequestError::Unreachable(_)) => {
                self.unreachable.after_at_most(error, UNREACHABLE)
            }
            WatchError::Refused(error @ RequestError::Rejected { code: 401, .. }) => {
                self.rejected.after_at_most(error, REOPEN)
            }
            WatchError::Refused(error) => self.rejected.after_at_most(error, longest),
            WatchError::Expired(_) | WatchError::Back { .. } => {
                self.rejected.reset();
                self.relists.after_at_most(&unknown, RELIST)
            }
            WatchError::Broken(_) | WatchError::Unreadable(_) => self.broken.after_at_most(&unknown, longest),
        }
    }
}

/// Lists and watches all objects of a kind, passing every event to `take`. Never returns.
///
/// A backoff for an unreachable server ends early when `outage` reports a response.
pub async fn follow<O: Followed>(
    client: &kube::Client,
    guard: &Arc<Guard>,
    outage: &Outage,
    take: impl FnMut(WatchEvent<O>),
) {
    follow_with(client, guard, outage, &Selectors::default(), take).await;
}

/// Like [`follow`], for the objects that match `selectors`.
pub async fn follow_with<O: Followed>(
    client: &kube::Client,
    guard: &Arc<Guard>,
    outage: &Outage,
    selectors: &Selectors,
    mut take: impl FnMut(WatchEvent<O>),
) {
    guard.protobuf.store(O::FROM_PROTOBUF.is_some(), Ordering::Relaxed);
    let start = || {
        runtime::watcher(Api::<Item<O>>::all(guard.around(client)), config(guard.kind(), selectors)).boxed()
    };
    let mut events = start();
    let mut waits = Waits::default();
    while let Some(event) = events.next().await {
        if event.is_err() {
            waits.progress(guard);
        }
        match event {
            Ok(event) => {
                waits.listing = matches!(event, Event::Init | Event::InitApply(_));
                let needs_json = resolve(guard, event, &mut |event| taken(guard, event, &mut take));
                if needs_json {
                    if !guard.protobuf.swap(false, Ordering::Relaxed) {
                        // The server ignores `Accept`.
                        sleep(RELIST).await;
                    }
                    events = start();
                }
            }
            // kube's watcher lists anew for the code alone: it is told so once more, in its words.
            Err(watcher::Error::WatchError(status)) if is_expired_without_code(&status) => {
                guard.expire(&status.message);
            }
            // Some object may be what cannot be read. It is found out when objects come as texts: of the list anew, or of a watch
            // from the last version that could be read.
            Err(error) if could_not_be_read(&error) && guard.hand_over_texts() => {
                if matches!(error, watcher::Error::WatchFailed(_)) {
                    guard.cut();
                }
                guard.observer().failed(guard.kind(), &reason(guard, error), Duration::ZERO);
            }
            Err(error) => {
                let error = reason(guard, error);
                let again = waits.after(guard.kind(), &error);
                if error.is_not_served(guard.kind()) {
                    // If the kind returns, it is a new collection and needs a list.
                    events = start();
                }
                let silent = matches!(error, WatchError::Refused(RequestError::Unreachable(_)));
                let unauthorized =
                    matches!(error, WatchError::Refused(RequestError::Rejected { code: 401, .. }));
                guard.observer().failed(guard.kind(), &error, again);
                if silent {
                    outage.unanswered();
                }
                if silent || unauthorized {
                    outage.wait(again).await;
                } else {
                    sleep(again).await;
                }
            }
        }
    }
}

/// [`follow_with`] as an endless stream. It reads from the server only when all earlier events were consumed.
pub fn events<O: Followed>(
    client: kube::Client,
    guard: Arc<Guard>,
    selectors: Selectors,
) -> impl Stream<Item = WatchEvent<O>> + Send + Unpin {
    let (sender, receiver) = std::sync::mpsc::channel();
    let mut following = async move {
        // The receiver lives as long as this future.
        let take = move |event: WatchEvent<O>| drop(sender.send(event));
        follow_with(&client, &guard, &Outage::default(), &selectors, take).await;
    }
    .boxed()
    .fuse();
    futures::stream::poll_fn(move |context| {
        let event = receiver.try_recv().or_else(|_| {
            let _ = following.poll_unpin(context);
            receiver.try_recv()
        });
        event.map_or(Poll::Pending, |event| Poll::Ready(Some(event)))
    })
}

/// Replaces a placeholder by the objects that it stands for. Stops and returns true at one that needs JSON.
fn resolve<O: Followed>(guard: &Guard, event: Event<Item<O>>, emit: &mut dyn FnMut(Event<O>)) -> bool {
    let (item, wrap): (_, fn(O) -> Event<O>) = match event {
        Event::Init => {
            emit(Event::Init);
            return false;
        }
        Event::InitDone => {
            emit(Event::InitDone);
            return false;
        }
        Event::InitApply(item) => (item, Event::InitApply),
        Event::Apply(item) => (item, Event::Apply),
        Event::Delete(item) => (item, Event::Delete),
    };
    if let Item::Object(object) = item {
        emit(wrap(object));
    } else if let Some(decode) = O::FROM_PROTOBUF {
        let Batch { objects, partial } = guard.bypass.pop();
        for raw in objects {
            let Some(object) = decode(&raw, partial) else { return true };
            emit(wrap(object));
        }
    }
    false
}

fn taken<O: Followed>(guard: &Guard, event: Event<O>, take: &mut impl FnMut(WatchEvent<O>)) {
    let version_of = |object: &O| object.meta().resource_version.clone().unwrap_or_default();
    let restored = |take: &mut dyn FnMut(WatchEvent<O>)| {
        if guard.take_restored() {
            take(WatchEvent::Restored);
        }
    };
    match event {
        Event::Init => {
            guard.set_listed(false);
            guard.observer().listed(guard.kind());
            take(WatchEvent::ListBegins);
        }
        Event::InitApply(object) => {
            restored(take);
            take(WatchEvent::Seen(object));
        }
        Event::InitDone => {
            restored(take);
            guard.set_listed(true);
            take(WatchEvent::ListEnds);
        }
        Event::Apply(_) | Event::Delete(_) if guard.is_cut() => {}
        Event::Apply(object) => {
            guard.works();
            let version = version_of(&object);
            take(WatchEvent::Seen(object));
            guard.saw(&version);
        }
        Event::Delete(object) => {
            guard.works();
            let version = version_of(&object);
            take(WatchEvent::Gone(object));
            guard.saw(&version);
        }
    }
}

/// Whether what came could not be decoded. A line that is no event is a `Status` without a code to kube.
fn could_not_be_read(error: &watcher::Error) -> bool {
    match error {
        watcher::Error::InitialListFailed(error) | watcher::Error::WatchFailed(error) => match error {
            kube::Error::SerdeError(_) => true,
            kube::Error::Api(status) => status.code == 0,
            _ => false,
        },
        _ => false,
    }
}

fn is_expired_without_code(status: &Status) -> bool {
    status.code == 0 && matches!(&*status.reason, "Expired" | "Gone")
}

/// What an error of kube's watcher means.
fn reason(guard: &Guard, error: watcher::Error) -> WatchError {
    match error {
        watcher::Error::WatchError(status) if status.code == 410 => match guard.take_back() {
            Some((from, to)) => WatchError::Back { from, to },
            None => WatchError::Expired(in_a_line(&status.message)),
        },
        watcher::Error::WatchError(status) => request_error_of(&kube::Error::Api(status)).into(),
        watcher::Error::InitialListFailed(error)
        | watcher::Error::WatchStartFailed(error)
        | watcher::Error::WatchFailed(error) => of_client(guard, error),
        error @ watcher::Error::NoResourceVersion => {
            guard.cut();
            WatchError::Unreadable(error.to_string())
        }
    }
}

fn of_client(guard: &Guard, error: kube::Error) -> WatchError {
    match error {
        kube::Error::Service(error) => match error.downcast::<WatchError>() {
            Ok(error) => *error,
            Err(error) => RequestError::Unreachable(with_causes(&*error)).into(),
        },
        kube::Error::ReadEvents(error) => WatchError::Broken(in_a_line(&with_causes(&error))),
        kube::Error::SerdeError(error) => {
            // The line may have been an event: the watch goes on from the last one that was read.
            guard.cut();
            WatchError::Unreadable(error.to_string())
        }
        // kube takes a line that is no event for a `Status`; one without a code is none either.
        kube::Error::Api(status) if status.code == 0 => {
            guard.cut();
            WatchError::Unreadable("not a watch event".to_owned())
        }
        kube::Error::Api(status) => request_error_of(&kube::Error::Api(status)).into(),
        error => RequestError::Unreachable(with_causes(&error)).into(),
    }
}
