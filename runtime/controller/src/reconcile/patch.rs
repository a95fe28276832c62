//! Sends merge patches with a precondition: a patch applies only if the object has not changed since the controller read it.

use kube::api::{Patch, PatchParams};
use kube::core::Request;
use serde::Deserialize;
use serde_json::{Value, json};
use service_client::api::{RequestError, RequestResult, Verb};
use service_client::objects::{IdentityWire, ObjectKind};
use service_client::status::request_error_of;

use super::attempt::{Attempt, WriteTarget};

/// Sends the patches of a controller, with the controller's name as the field manager.
#[derive(Clone)]
pub struct Patcher(pub(crate) kube::Client);

#[derive(Deserialize)]
struct Stored {
    metadata: IdentityWire,
}

impl Patcher {
    /// Patches an object or its `subresource`, and records the write. `resource` names the kind in the log.
    ///
    /// It is not an error if the object has changed or was deleted, because the watch delivers that change and triggers another reconcile.
    /// Returns whether the patch was stored.
    pub async fn merge<O: kube::Resource<DynamicType = ()>>(
        &self,
        attempt: &Attempt,
        target: (ObjectKind, &O),
        subresource: Option<&str>,
        patch: Value,
    ) -> RequestResult<bool> {
        self.send(attempt, target, subresource, patch, Patch::Merge).await
    }

    /// Like [`merge`](Self::merge), but lists such as conditions are merged by their key. Custom resources do not support strategic merge
    /// patches.
    pub async fn strategic_merge<O: kube::Resource<DynamicType = ()>>(
        &self,
        attempt: &Attempt,
        target: (ObjectKind, &O),
        subresource: Option<&str>,
        patch: Value,
    ) -> RequestResult<bool> {
        self.send(attempt, target, subresource, patch, Patch::Strategic).await
    }

    async fn send<O: kube::Resource<DynamicType = ()>>(
        &self,
        attempt: &Attempt,
        (resource, object): (ObjectKind, &O),
        subresource: Option<&str>,
        mut patch: Value,
        kind: fn(Value) -> Patch<Value>,
    ) -> RequestResult<bool> {
        let meta = object.meta();
        patch["metadata"]["uid"] = json!(meta.uid);
        patch["metadata"]["resourceVersion"] = json!(meta.resource_version);
        let (name, patch) = (meta.name.as_deref().unwrap_or_default(), kind(patch));
        let params = PatchParams::apply(attempt.key().controller.name());
        let collection = Request::new(O::url_path(&(), meta.namespace.as_deref()));
        let request = match subresource {
            Some(subresource) => collection.patch_subresource(subresource, name, &params, &patch),
            None => collection.patch(name, &params, &patch),
        };
        let send = async {
            let request = request.map_err(|error| RequestError::Unencodable(error.to_string()))?;
            self.0.request::<Stored>(request).await.map_err(|error| request_error_of(&error))
        };
        let version = meta.resource_version.as_deref().and_then(|version| version.parse().ok());
        let response =
            attempt.write(WriteTarget::new(Verb::Merge, resource, name, version), send, |stored, written| {
                written.after = stored.metadata.resource_version.parse().ok();
            });
        // A restore of etcd can undo the write before the watch delivers it. No event would follow, so request another reconcile.
        attempt.request_recheck();
        match response.await {
            Ok(_) => Ok(true),
            Err(RequestError::Conflict(_) | RequestError::NotFound(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }
}
