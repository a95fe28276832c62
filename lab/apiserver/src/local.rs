//! An in-process client that calls the API's verbs without HTTP, for the simulated nodes, the workloads and the demo.
//!
//! Every request takes the same steps as a network request, including validation and managed fields. The client never bypasses
//! the verbs to write to the store.

use std::sync::Arc;

use jiff::Timestamp;
use serde_json::Value;

use crate::decode;
use crate::registry::error::ApiError;
use crate::registry::object;
use crate::registry::options::{DeleteOptions, Preconditions, Propagation, WriteOptions};
use crate::registry::resource_info::ResourceInfo;
use crate::registry::verbs::{self, Api, Computed, ResponseBody, Rules, WriteOutcome};
use crate::registry::{LabIndex, Target};
use crate::store::{ResourceId, Stored, Watch};

/// An in-process client of the lab. All its writes use the same field manager.
#[derive(Clone)]
pub struct Local {
    api: Arc<Api>,
    manager: &'static str,
}

/// Group and plural of a kind.
pub type GroupResource = (&'static str, &'static str);

/// Pods.
pub const PODS: GroupResource = ("", "pods");
/// Services.
pub const SERVICES: GroupResource = ("", "services");
/// Nodes.
pub const NODES: GroupResource = ("", "nodes");
/// Namespaces.
pub(crate) const NAMESPACES: GroupResource = ("", "namespaces");
/// ServiceAccounts.
pub const SERVICE_ACCOUNTS: GroupResource = ("", "serviceaccounts");
/// ConfigMaps.
pub const CONFIG_MAPS: GroupResource = ("", "configmaps");
/// Events, in their stored form.
pub const EVENTS: GroupResource = ("", "events");
/// Deployments.
pub const DEPLOYMENTS: GroupResource = ("apps", "deployments");
/// ReplicaSets.
pub const REPLICA_SETS: GroupResource = ("apps", "replicasets");

impl Local {
    /// Creates a client that writes as the field manager `manager`.
    pub fn new(api: Arc<Api>, manager: &'static str) -> Self {
        Self { api, manager }
    }

    fn target(&self, kind: GroupResource, namespace: &str, name: &str) -> Result<Target, ApiError> {
        let id = self.id(kind)?;
        Ok(Target::object(id, namespace, name))
    }

    fn id(&self, (group, resource): GroupResource) -> Result<ResourceId, ApiError> {
        self.api
            .registry
            .id(group, resource)
            .ok_or_else(|| ApiError::internal(&format!("the lab does not serve {resource}.{group}")))
    }

    fn options(&self) -> WriteOptions {
        WriteOptions { manager: self.manager.to_owned(), ..WriteOptions::default() }
    }

    /// Returns the object, if it exists.
    pub fn get(&self, kind: GroupResource, namespace: &str, name: &str) -> Option<Value> {
        let target = self.target(kind, namespace, name).ok()?;
        let stored = self.api.store.read(|view| view.get(target.id, namespace, name).cloned())?;
        Some(object::parse(&stored.body))
    }

    /// Returns the objects in one namespace, or in all namespaces if `namespace` is `None`.
    pub fn list(&self, kind: GroupResource, namespace: Option<&str>) -> Vec<Value> {
        let Ok(id) = self.id(kind) else { return Vec::new() };
        let stored: Vec<Arc<Stored>> =
            self.api.store.read(|view| view.list(id, namespace, None).cloned().collect());
        stored.iter().map(|stored| object::parse(&stored.body)).collect()
    }

    /// Returns the objects of a kind that have `uid` as an owner. It uses the owner index, so it does not scan other objects.
    pub fn owned(&self, kind: GroupResource, uid: &str) -> Vec<Value> {
        let Ok(id) = self.id(kind) else { return Vec::new() };
        let stored: Vec<Arc<Stored>> = self.api.store.read(|view| {
            let keys = view.index().owners.dependents(uid).filter(|key| key.resource == id);
            keys.filter_map(|key| view.get(id, &key.namespace, &key.name).cloned()).collect()
        });
        stored.iter().map(|stored| object::parse(&stored.body)).collect()
    }

    /// Returns all objects of a kind, and a watch of the later changes.
    ///
    /// # Errors
    /// When the lab does not serve the kind.
    pub fn list_and_watch(
        &self,
        kind: GroupResource,
    ) -> Result<(Vec<Arc<Stored>>, Watch<LabIndex>), ApiError> {
        let (objects, _, watch) = self.api.store.list_and_watch(self.id(kind)?, None);
        Ok((objects, watch))
    }

    /// Creates an object. `apiVersion` and `kind` are optional.
    ///
    /// # Errors
    /// The same as for a POST.
    pub fn create(&self, kind: GroupResource, namespace: &str, object: &Value) -> Result<Value, ApiError> {
        let target = self.target(kind, namespace, "")?;
        let object = self.with_defaults(&target, object)?;
        response_body(verbs::create(&self.api, &target, object, &self.options(), Timestamp::now())?)
    }

    /// Updates an object in one transaction. Nothing is written if the object is unchanged.
    ///
    /// # Errors
    /// The same as for a PUT, and 404 if the object does not exist.
    pub fn update(
        &self,
        kind: GroupResource,
        (namespace, name): (&str, &str),
        change: impl FnOnce(&mut Value),
    ) -> Result<Value, ApiError> {
        let target = self.target(kind, namespace, name)?;
        self.change(&target, change)
    }

    /// Updates the status of an object in one transaction.
    ///
    /// # Errors
    /// The same as for a PUT of the subresource.
    pub fn update_status(
        &self,
        kind: GroupResource,
        (namespace, name): (&str, &str),
        change: impl FnOnce(&mut Value),
    ) -> Result<Value, ApiError> {
        let mut target = self.target(kind, namespace, name)?;
        target.sub = self.info(&target).subresource("status");
        self.change(&target, change)
    }

    fn change(&self, target: &Target, change: impl FnOnce(&mut Value)) -> Result<Value, ApiError> {
        let rules = Rules::default();
        let compute = |old: Option<&Value>| {
            let mut new = old.cloned().unwrap_or_default();
            change(&mut new);
            Ok(Computed { object: self.with_defaults(target, &new)?, warnings: Vec::new(), tracked: false })
        };
        response_body(verbs::change(&self.api, target, &self.options(), Timestamp::now(), rules, compute)?)
    }

    /// Binds a pod to a node.
    ///
    /// # Errors
    /// If the pod does not exist, is already bound, or is being deleted.
    pub fn bind(&self, namespace: &str, pod: &str, node: &str) -> Result<(), ApiError> {
        let target = self.target(PODS, namespace, pod)?;
        let binding = serde_json::json!({
            "metadata": {"name": pod, "namespace": namespace}, "target": {"kind": "Node", "name": node},
        });
        verbs::bind(&self.api, &target, &binding, &self.options(), Timestamp::now())?;
        Ok(())
    }

    /// Deletes an object. `grace` is the grace period in seconds. `uid` is a precondition that protects a newer object of the same name.
    ///
    /// # Errors
    /// 404 if the object does not exist, and 409 if it has another UID.
    pub fn delete(
        &self,
        kind: GroupResource,
        (namespace, name): (&str, &str),
        grace: Option<i64>,
        uid: Option<&str>,
    ) -> Result<(), ApiError> {
        let target = self.target(kind, namespace, name)?;
        let options = DeleteOptions {
            grace_seconds: grace,
            preconditions: Preconditions { uid: uid.map(str::to_owned), resource_version: None },
            propagation: Some(Propagation::Background),
            ..DeleteOptions::default()
        };
        verbs::delete(&self.api, &target, &options, Timestamp::now())?;
        Ok(())
    }

    fn info(&self, target: &Target) -> &ResourceInfo {
        self.api.info(target)
    }

    /// Normalizes an object and applies the defaults of its kind.
    fn with_defaults(&self, target: &Target, object: &Value) -> Result<Value, ApiError> {
        let schema = self.api.registry.schema(target.id);
        let mut object = decode::normalise(schema, object).map_err(ApiError::bad_request)?;
        self.info(target).strategy.default(&mut object);
        Ok(object)
    }
}

/// Ignores the error for an object that has been deleted in the meantime.
pub fn ignore_not_found<T>(result: Result<T, ApiError>) -> Result<(), ApiError> {
    match result {
        Err(error) if error.code() == 404 => Ok(()),
        result => result.map(|_| ()),
    }
}

fn response_body(outcome: WriteOutcome) -> Result<Value, ApiError> {
    match outcome.response {
        ResponseBody::Stored(stored) => Ok(object::parse(&stored.body)),
        ResponseBody::Value(value) => Ok(value),
        ResponseBody::Status(status) => {
            serde_json::to_value(status).map_err(|error| ApiError::internal(&error.to_string()))
        }
    }
}
