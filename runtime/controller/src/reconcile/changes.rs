//! Carries the changes of a cache to kube's `Controller`.
//!
//! A watch first applies each event to the cache, and then publishes a small record of the change. Several controllers can therefore share
//! one cache, and a replica that is not the leader keeps its cache current without a subscriber.

use std::borrow::Cow;
use std::fmt::Debug;

use futures::StreamExt as _;
use futures::channel::mpsc::{UnboundedSender, unbounded};
use futures::stream::BoxStream;
use kube::Resource;
use kube::core::{DynamicResourceScope, ObjectMeta};
use kube::runtime::watcher::Error as WatchError;
use parking_lot::Mutex;
use serde::de::{Deserialize, Deserializer, Error as _};

/// The source of one sort of change.
#[derive(Debug)]
pub struct Feed<T>(Mutex<Vec<UnboundedSender<T>>>);

/// The changes that a [`Feed`] publishes after the subscription.
pub type Changes<T> = BoxStream<'static, Result<Change<T>, WatchError>>;

impl<T> Default for Feed<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Clone + Debug + Send + 'static> Feed<T> {
    /// Returns the stream for `Controller::watches_stream` or for [`WorkQueue::track`](super::WorkQueue::track).
    pub fn subscribe(&self) -> Changes<T> {
        let (sender, receiver) = unbounded();
        self.0.lock().push(sender);
        let metadata = || ObjectMeta { name: Some(String::new()), ..ObjectMeta::default() };
        receiver.map(move |record| Ok(Change { metadata: metadata(), record })).boxed()
    }

    /// Sends a change to every subscriber.
    pub fn publish(&self, record: &T) {
        self.0.lock().retain(|subscriber| subscriber.unbounded_send(record.clone()).is_ok());
    }
}

/// The record of a change. kube's streams must carry resources, so this is one, with an empty name.
#[derive(Clone, Debug)]
pub struct Change<T> {
    metadata: ObjectMeta,
    /// What has changed.
    pub record: T,
}

impl<T> Resource for Change<T> {
    type DynamicType = ();
    type Scope = DynamicResourceScope;

    fn kind((): &()) -> Cow<'_, str> {
        "Change".into()
    }

    fn group((): &()) -> Cow<'_, str> {
        "".into()
    }

    fn version((): &()) -> Cow<'_, str> {
        "".into()
    }

    fn plural((): &()) -> Cow<'_, str> {
        "changes".into()
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

/// `watches_stream` requires this trait, but never uses it.
impl<'de, T> Deserialize<'de> for Change<T> {
    fn deserialize<D: Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
        Err(D::Error::custom("a change of a cache cannot be decoded"))
    }
}
