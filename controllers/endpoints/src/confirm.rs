//! Compares the cached inputs of a reconcile with consistent lists, while `takeover.rs` distrusts their caches.
//!
//! Inputs that differ postpone the write until the watch catches up or the kind is relisted. Inputs that cannot be read do not
//! hold up a change of pods that is newer than the stored objects, and hold up other changes only for a while.

use std::collections::BTreeSet;
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use service_client::api::{Answer, RequestError};
use service_client::objects::{IdentityWire, ObjectKind, PodWire, ServiceWire, SliceWire, list};
use service_client::text::Text;
use service_controllers_runtime::cache::{self, Pod, Service};
use service_controllers_runtime::controller::{Controller, Key};
use service_controllers_runtime::index::{Index, Namespace};
use service_controllers_runtime::reconcile::{Attempt, Error};
use tokio::time::{Instant, timeout};

use crate::context::Context;
use crate::state::keeper;
use crate::takeover::PATIENCE;

/// The first mismatches may be changes that are still on their way. The lag is logged from this retry on.
const RETRIES_BEFORE_WARNING: u32 = 4;
/// How long a write waits for a read that it can do without.
pub(crate) const OPTIONAL_READ: Duration = Duration::from_millis(500);
/// A request costs the API server about as much as reading this many objects.
const REQUEST_COST: usize = 50;
/// client-go's page size.
const PAGE_SIZE: usize = 500;

/// One page of a list.
#[derive(Deserialize)]
#[serde(bound = "T: Deserialize<'de>")]
pub(crate) struct Page<T> {
    metadata: PageMeta,
    #[serde(default, deserialize_with = "list")]
    pub(crate) items: Vec<T>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PageMeta {
    resource_version: String,
    r#continue: String,
}

#[derive(Deserialize)]
struct Versioned {
    metadata: IdentityWire,
}

/// The kinds from which a controller plans. A precondition protects an Endpoints object and each slice, but not the distribution
/// of endpoints over slices.
const fn inputs(controller: Controller) -> &'static [ObjectKind] {
    use ObjectKind::{Endpoints, Nodes, Pods, Services, Slices};
    match controller {
        Controller::Slices => &[Services, Pods, Nodes, Slices],
        Controller::Endpoints => &[Services, Pods, Nodes],
        _ => &[Services, Endpoints, Slices],
    }
}

impl Context {
    /// Whether a key's inputs have to be confirmed before it is written.
    pub(crate) fn is_unconfirmed(&self, key: &Key) -> bool {
        inputs(key.controller).iter().any(|kind| self.takeover.is_unconfirmed(*kind, key))
    }

    /// Succeeds if a key may be written. The caller must plan again, because the cache may have changed.
    pub(crate) async fn confirm_inputs(&self, attempt: &Attempt) -> Result<(), Error> {
        let key = attempt.key();
        let mut confirmed = Vec::new();
        for &kind in inputs(key.controller) {
            let is_optional = self.has_newer_source(key) || self.takeover.is_out_of_patience(kind);
            if is_optional && self.takeover.is_unreadable(kind) {
                continue;
            }
            let began = Instant::now();
            let limit = if is_optional { OPTIONAL_READ } else { PATIENCE };
            let result = timeout(limit, self.is_current(attempt, kind)).await;
            if matches!(result, Ok(Ok(true))) {
                confirmed.push(kind);
                continue;
            }
            self.takeover.mark(kind, key, false);
            if matches!(result, Ok(Ok(false))) {
                attempt.metrics().watches().lagged(kind, attempt.retries() >= RETRIES_BEFORE_WARNING);
                self.takeover.differed(kind);
                return Err(Error::Postponed);
            }
            self.takeover.was_unreadable(kind, began);
            if !is_optional {
                return Err(result.ok().and_then(Result::err).map_or(Error::Postponed, Error::Request));
            }
        }
        // An event during the reads may have been from the past.
        let is_revoked = confirmed.into_iter().any(|kind| self.takeover.is_unconfirmed(kind, key));
        if is_revoked { Err(Error::Postponed) } else { Ok(()) }
    }

    /// Whether the cache from which a key's endpoints come is newer than its stored objects. Then they cannot go back in time.
    fn has_newer_source(&self, key: &Key) -> bool {
        let state = self.state.lock();
        let stored = match key.controller {
            Controller::Endpoints => state.endpoints(key).map(|object| object.version),
            _ => state.slices(key).iter().map(|slice| slice.version).max(),
        };
        drop(state);
        let source =
            if key.controller == Controller::Mirrors { ObjectKind::Endpoints } else { ObjectKind::Pods };
        self.takeover.is_newer_than(source, stored.unwrap_or(0))
    }

    /// Whether the cache has the current objects of a kind for the reconciled key.
    async fn is_current(&self, attempt: &Attempt, kind: ObjectKind) -> Answer<bool> {
        let key = attempt.key();
        if matches!(kind, ObjectKind::Services | ObjectKind::Pods) {
            self.confirm_all_if_cheaper(attempt, kind).await;
        }
        if !self.takeover.is_unconfirmed(kind, key) {
            return Ok(true);
        }
        self.takeover.mark(kind, key, true);
        match kind {
            ObjectKind::Services => self.service_is_current(attempt).await,
            ObjectKind::Pods => self.pods_are_current(attempt).await,
            ObjectKind::Nodes => self.nodes_are_current(attempt).await,
            ObjectKind::Endpoints => self.endpoints_are_current(attempt).await,
            _ => self.slices_are_current(attempt).await,
        }
    }

    /// Compares all Services or all pods, once the reads for single keys have cost as much. The watch of a quiet kind never
    /// reaches the API server's version, so those reads would otherwise go on. If this fails, they do.
    async fn confirm_all_if_cheaper(&self, attempt: &Attempt, kind: ObjectKind) {
        let key = attempt.key();
        if !self.takeover.is_unconfirmed(kind, key) {
            return;
        }
        let _comparing = self.takeover.comparing.lock().await;
        let (in_namespace, in_all) = {
            let index = &self.state.lock().index;
            (
                index.namespace(&key.namespace).map_or(0, |objects| count(objects, kind)),
                count_all(index, kind),
            )
        };
        // A label selector makes the API server read the whole namespace.
        let scanned = if kind == ObjectKind::Pods { in_namespace } else { 0 };
        if !self.takeover.is_unconfirmed(kind, key)
            || !self.takeover.prefers_all(kind, REQUEST_COST + scanned, in_all)
        {
            return;
        }
        let matches = match kind {
            ObjectKind::Pods => self.all_match(attempt, kind, is_cached_pod).await,
            _ => self.all_match(attempt, kind, is_cached_service).await,
        };
        if matches == Ok(true) {
            self.takeover.confirm_all(kind);
        }
    }

    async fn all_match<T: DeserializeOwned>(
        &self,
        attempt: &Attempt,
        kind: ObjectKind,
        is_cached: fn(&mut Index, &T) -> bool,
    ) -> Answer<bool> {
        let mut query = format!("limit={PAGE_SIZE}");
        let mut listed = 0;
        loop {
            let page = self.list::<T>(attempt, kind, None, &query).await?;
            listed += page.items.len();
            let index = &mut self.state.lock().index;
            if !page.items.iter().all(|object| is_cached(index, object)) {
                return Ok(false);
            }
            if page.metadata.r#continue.is_empty() {
                return Ok(listed == count_all(index, kind));
            }
            let token = utf8_percent_encode(&page.metadata.r#continue, NON_ALPHANUMERIC);
            query = format!("limit={PAGE_SIZE}&continue={token}");
        }
    }

    pub(crate) async fn service_is_current(&self, attempt: &Attempt) -> Answer<bool> {
        let Key { namespace, name, .. } = attempt.key();
        let current =
            self.list::<ServiceWire>(attempt, ObjectKind::Services, Some(namespace), &named(name)).await?;
        let index = &mut self.state.lock().index;
        Ok(match current.items.first() {
            Some(service) => is_cached_service(index, service),
            None => index.service(namespace, name).is_none(),
        })
    }

    async fn pods_are_current(&self, attempt: &Attempt) -> Answer<bool> {
        let Key { namespace, name, .. } = attempt.key();
        let service =
            self.state.lock().index.service(namespace, name).filter(|service| service.has_slices()).cloned();
        let Some(selector) = service.and_then(|service| service.selector.clone()) else { return Ok(true) };
        let terms: Vec<String> = selector.iter().map(|(key, value)| format!("{key}%3D{value}")).collect();
        let query = format!("labelSelector={}", terms.join("%2C"));
        let current = self.list::<PodWire>(attempt, ObjectKind::Pods, Some(namespace), &query).await?.items;
        let index = &mut self.state.lock().index;
        let cached = index.namespace(namespace).map_or(0, |objects| objects.pods.count(name));
        Ok(current.len() == cached && current.iter().all(|pod| is_cached_pod(index, pod)))
    }

    /// Whether the Nodes that the cache lacks for this Service's pods are really gone.
    async fn nodes_are_current(&self, attempt: &Attempt) -> Answer<bool> {
        let Key { namespace, name, .. } = attempt.key();
        let missing: BTreeSet<Text> = {
            let state = self.state.lock();
            let pods =
                state.index.namespace(namespace).into_iter().flat_map(|objects| objects.pods.pods_of(name));
            pods.filter_map(|pod| pod.node.clone()).filter(|node| !state.may_have_node(node)).collect()
        };
        for node in missing {
            let found = self.list::<IgnoredAny>(attempt, ObjectKind::Nodes, None, &named(&node)).await?;
            if !found.items.is_empty() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn endpoints_are_current(&self, attempt: &Attempt) -> Answer<bool> {
        let Key { namespace, name, .. } = attempt.key();
        let found =
            self.list::<Versioned>(attempt, ObjectKind::Endpoints, Some(namespace), &named(name)).await?;
        let current = found.items.first().and_then(|object| object.metadata.resource_version.parse().ok());
        Ok(current == self.state.lock().index.endpoints(namespace, name).map(|object| object.version))
    }

    /// If the slices differ, the next reconcile reads them into the overlay, and so need not wait for the watch.
    async fn slices_are_current(&self, attempt: &Attempt) -> Answer<bool> {
        let key = attempt.key();
        let found = self
            .list::<SliceWire>(attempt, ObjectKind::Slices, Some(&key.namespace), &of_service(&key.name))
            .await?;
        let managed = found.items.iter().filter(|slice| cache::keeper(&slice.metadata) == Some(keeper(key)));
        let current: BTreeSet<u64> = managed.map(|slice| cache::version(&slice.metadata)).collect();
        let mut state = self.state.lock();
        let is_current = current == state.slices(key).iter().map(|slice| slice.version).collect();
        if !is_current {
            state.of(key).slices.invalidate();
        }
        Ok(is_current)
    }

    /// A consistent list. The controllers' role allows `list`, but not `get`, on their inputs.
    pub(crate) async fn list<T: DeserializeOwned>(
        &self,
        attempt: &Attempt,
        kind: ObjectKind,
        namespace: Option<&Text>,
        query: &str,
    ) -> Answer<Page<T>> {
        let resource = kind.resource();
        let scope = namespace.map(|namespace| format!("namespaces/{namespace}/")).unwrap_or_default();
        let path = format!("{}{scope}{resource}?{query}", kind.path().trim_end_matches(resource));
        let body = attempt.read("list", resource, self.api.get(path)).await?;
        let page: Page<T> = serde_json::from_slice(&body)
            .map_err(|error| RequestError::Unknown(format!("invalid response: {error}")))?;
        self.takeover.was_read(kind, page.metadata.resource_version.parse().unwrap_or(0));
        Ok(page)
    }
}

fn is_cached_service(index: &mut Index, service: &ServiceWire) -> bool {
    let current = Service::read(service, &mut index.shared);
    index.service(&current.namespace, &current.name).is_some_and(|cached| **cached == current)
}

fn is_cached_pod(index: &mut Index, pod: &PodWire) -> bool {
    let (current, labels) = Pod::read(pod, &mut index.shared);
    let cached = index.namespace(&pod.metadata.namespace).and_then(|objects| objects.pods.get(&current.name));
    cached.is_some_and(|(cached, cached_labels)| **cached == current && *cached_labels == labels)
}

/// The number of cached pods or Services.
fn count(objects: &Namespace, kind: ObjectKind) -> usize {
    if kind == ObjectKind::Pods {
        objects.pods.by_labels().map(|(_, pods)| pods.len()).sum()
    } else {
        objects.services.len()
    }
}

fn count_all(index: &Index, kind: ObjectKind) -> usize {
    index.namespaces.values().map(|objects| count(objects, kind)).sum()
}

/// The query for the object of this name.
pub(crate) fn named(name: &str) -> String {
    format!("fieldSelector=metadata.name%3D{name}")
}

/// The query for the slices of a Service.
pub(crate) fn of_service(name: &str) -> String {
    format!("labelSelector=kubernetes.io%2Fservice-name%3D{name}")
}
