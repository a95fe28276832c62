//! Compares the cached inputs of a reconcile with consistent reads, while a cache may be behind after a takeover or a relist.

use std::collections::BTreeSet;

use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use service_client::api::{Answer, RequestError};
use service_client::objects::{IdentityWire, ObjectKind, PodWire, ServiceWire, list};
use service_client::text::Text;
use service_controllers_runtime::cache::{Pod, Service};
use service_controllers_runtime::controller::{Controller, Key};
use service_controllers_runtime::reconcile::{Attempt, Error};

use crate::context::Context;

/// The first mismatches may be changes that are still on their way. The lag is logged from this retry on.
const RETRIES_BEFORE_WARNING: u32 = 4;

#[derive(Deserialize)]
#[serde(bound = "T: Deserialize<'de>")]
struct List<T> {
    metadata: IdentityWire,
    #[serde(default, deserialize_with = "list")]
    items: Vec<T>,
}

impl Context {
    /// Succeeds if the cached inputs of a key are current. The caller must plan again, because the cache may have changed.
    pub(crate) async fn confirm_inputs(&self, attempt: &Attempt) -> Result<(), Error> {
        let key = attempt.key();
        for kind in self.takeover.kinds_without_target() {
            let current = self.list::<IgnoredAny>(attempt, kind, None, "limit=1").await?;
            self.takeover.set_target(kind, current.metadata.resource_version.parse().unwrap_or(0));
        }
        let stale = self.first_stale_kind(attempt, self.takeover.begin_confirmation(key)).await;
        if !matches!(stale, Ok(None)) {
            self.takeover.revoke(key);
        }
        if let Some(kind) = stale? {
            attempt.metrics().watches().lagged(kind, attempt.retries() >= RETRIES_BEFORE_WARNING);
        }
        if self.takeover.is_unconfirmed(key) { Err(Error::Postponed) } else { Ok(()) }
    }

    async fn first_stale_kind(
        &self,
        attempt: &Attempt,
        behind: Vec<ObjectKind>,
    ) -> Answer<Option<ObjectKind>> {
        let key = attempt.key();
        for kind in behind {
            let is_current = match (kind, key.controller) {
                (ObjectKind::Services, _) => self.service_is_current(attempt).await?,
                (ObjectKind::Pods, Controller::Slices | Controller::Endpoints) => {
                    self.pods_are_current(attempt).await?
                }
                (ObjectKind::Nodes, Controller::Slices | Controller::Endpoints) => {
                    self.nodes_are_current(attempt).await?
                }
                (ObjectKind::Endpoints, Controller::Mirrors) => {
                    let current = self.read_endpoints(attempt).await?.map(|object| object.version);
                    current
                        == self
                            .state
                            .lock()
                            .index
                            .endpoints(&key.namespace, &key.name)
                            .map(|object| object.version)
                }
                // A precondition protects each slice, but not the distribution of endpoints over them.
                (ObjectKind::Slices, Controller::Slices | Controller::Mirrors) => {
                    self.state.lock().of(key).slices.invalidate();
                    self.refresh_slices(attempt).await.map(|()| true)?
                }
                _ => true,
            };
            if !is_current {
                return Ok(Some(kind));
            }
        }
        Ok(None)
    }

    pub(crate) async fn service_is_current(&self, attempt: &Attempt) -> Answer<bool> {
        let Key { namespace, name, .. } = attempt.key();
        let current =
            self.list::<ServiceWire>(attempt, ObjectKind::Services, Some(namespace), &named(name)).await?;
        let index = &mut self.state.lock().index;
        let current = current.items.first().map(|service| Service::read(service, &mut index.shared));
        Ok(current.as_ref() == index.service(namespace, name).map(AsRef::as_ref))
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
        let current: Vec<Pod> = current.iter().map(|pod| Pod::read(pod, &mut index.shared).0).collect();
        let Some(cached) = index.namespace(namespace).map(|namespace| &namespace.pods) else {
            return Ok(false);
        };
        let is_cached = |pod: &Pod| cached.pod_of(name, &pod.name).is_some_and(|cached| **cached == *pod);
        Ok(current.len() == cached.count(name) && current.iter().all(is_cached))
    }

    /// Whether the Nodes that the cache lacks for this Service's pods are really gone.
    async fn nodes_are_current(&self, attempt: &Attempt) -> Answer<bool> {
        let Key { namespace, name, .. } = attempt.key();
        let missing: BTreeSet<Text> = {
            let index = &self.state.lock().index;
            let pods =
                index.namespace(namespace).into_iter().flat_map(|namespace| namespace.pods.pods_of(name));
            pods.filter_map(|pod| pod.node.clone()).filter(|node| !index.nodes.contains_key(node)).collect()
        };
        for node in missing {
            if !self
                .list::<IgnoredAny>(attempt, ObjectKind::Nodes, None, &named(&node))
                .await?
                .items
                .is_empty()
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// A consistent list. The controllers' role allows `list`, but not `get`, on their inputs.
    async fn list<T: DeserializeOwned>(
        &self,
        attempt: &Attempt,
        kind: ObjectKind,
        namespace: Option<&Text>,
        query: &str,
    ) -> Answer<List<T>> {
        let path = match namespace {
            Some(namespace) => format!("/api/v1/namespaces/{namespace}/{}?{query}", kind.resource()),
            None => format!("{}?{query}", kind.path()),
        };
        let body = attempt.read("list", kind.resource(), self.api.get(path)).await?;
        serde_json::from_slice(&body)
            .map_err(|error| RequestError::Unknown(format!("invalid response: {error}")))
    }
}

fn named(name: &str) -> String {
    format!("fieldSelector=metadata.name%3D{name}")
}
