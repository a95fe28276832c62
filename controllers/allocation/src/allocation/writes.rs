//! The requests of the ledger's controllers. Each write has the version on which it was planned as a precondition.

use std::net::IpAddr;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::{IPAddress, IPAddressSpec, ParentReference};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use kube::{Api, Client};
use serde_json::{Value, json};
use service_allocators::ServiceKey;
use service_allocators::pools::Seconds;
use service_api::crds::NodePort;
use service_controllers_runtime::reconcile::{Attempt, WriteTarget};

use super::draft::Draft;
use crate::api::{Answer, RequestError, Resource, Verb};
use crate::client::request_error_of;
use crate::keys;
use crate::ledger::{Entry, EntryKind, IN_USE, Known, LAST_CLAIM, Ledger, MANAGED_BY, MANAGER, SERVICE_UID};
use crate::objects::Stored;
use crate::text::Uid;

/// The field manager of these writes.
const FIELD_MANAGER: &str = "service-allocation-controller";

/// The API server, with the requests that the ledger's controllers send.
#[derive(Clone)]
pub(crate) struct Server {
    client: Client,
    addresses: Api<Stored<IPAddress>>,
    ports: Api<Stored<NodePort>>,
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Server").finish_non_exhaustive()
    }
}

#[allow(clippy::needless_pass_by_value)] // as `map_err` gives it
fn failed(error: kube::Error) -> RequestError {
    request_error_of(&error)
}

impl Server {
    /// Reads and writes both go through `client`.
    #[must_use]
    pub(crate) fn new(client: Client) -> Self {
        Self { addresses: Api::all(client.clone()), ports: Api::all(client.clone()), client }
    }

    fn services(&self, namespace: &str) -> Api<Stored<Service>> {
        Api::namespaced(self.client.clone(), namespace)
    }

    /// Reads an entry; `None` when there is none of that name.
    pub(crate) async fn entry(&self, kind: EntryKind, name: &str) -> Answer<Option<Entry>> {
        match kind {
            EntryKind::Address => self
                .addresses
                .get_opt(name)
                .await
                .map(|found| found.map(|Stored(object)| Entry::of_address(&object))),
            EntryKind::Port => self
                .ports
                .get_opt(name)
                .await
                .map(|found| found.map(|Stored(object)| Entry::of_port(&object))),
        }
        .map_err(failed)
    }

    /// Reads a Service; `None` when there is none of that name.
    pub(crate) async fn service(&self, key: &ServiceKey) -> Answer<Option<Service>> {
        let found = self.services(key.namespace()).get_opt(key.name()).await.map_err(failed)?;
        Ok(found.map(|Stored(service)| service))
    }

    /// Reads an entry into the ledger. Also returns whether the ledger took it; otherwise its watch will deliver it.
    pub(crate) async fn refresh_entry(
        &self,
        ledger: &Ledger,
        kind: EntryKind,
        name: &str,
    ) -> Answer<(Option<Entry>, bool)> {
        let mark = ledger.with(|known| known.mark_of_entry(kind, name));
        let found = self.entry(kind, name).await?;
        let is_current = ledger.with(|known| match &found {
            Some(entry) => known.answer_entry(entry.clone(), now()),
            None => known.entry_not_found(kind, name, &mark, now()),
        });
        Ok((found, is_current))
    }

    /// Reads a Service into the ledger. Returns whether the ledger took it; otherwise its watch will deliver it.
    pub(crate) async fn refresh_service(&self, ledger: &Ledger, key: &ServiceKey) -> Answer<bool> {
        let mark = ledger.with(|known| known.mark_of_service(key));
        let found = self.service(key).await?;
        Ok(ledger.with(|known| match found {
            Some(service) => known.answer_service(&service, now()),
            None => known.service_not_found(key, &mark, now()),
        }))
    }

    /// Creates an entry. It fails with [`RequestError::Exists`] if the value is taken.
    pub(crate) async fn create(&self, attempt: &Attempt, draft: &Draft) -> Answer<Entry> {
        let params = PostParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PostParams::default() };
        let request = async {
            if let Some(spec) = &draft.port {
                let object = NodePort { metadata: metadata(draft), spec: (**spec).clone() };
                return self
                    .ports
                    .create(&params, &Stored(object))
                    .await
                    .map(|Stored(stored)| Entry::of_port(&stored));
            }
            let object = IPAddress { metadata: metadata(draft), spec: address_spec(draft) };
            self.addresses
                .create(&params, &Stored(object))
                .await
                .map(|Stored(stored)| Entry::of_address(&stored))
        };
        write_entry(attempt, WriteTarget::new(Verb::Create, resource(draft.kind), &draft.name, None), request)
            .await
    }

    /// Gives an existing entry to the Service of `draft`.
    pub(crate) async fn claim(&self, attempt: &Attempt, entry: &Entry, draft: &Draft) -> Answer<Entry> {
        let mut patch = json!({"metadata": {
            "uid": entry.uid, "resourceVersion": entry.version.to_string(),
            "annotations": {SERVICE_UID: draft.parent_uid, LAST_CLAIM: Timestamp::now().to_string()},
        }});
        let request = async {
            let Some(spec) = &draft.port else {
                let stored = self.addresses.patch(&draft.name, &patch_params(), &Patch::Merge(&patch)).await;
                return stored.map(|Stored(stored)| Entry::of_address(&stored));
            };
            patch["spec"] = json!(spec);
            // A merge patch keeps a field that it omits.
            patch["spec"]["portNames"] = json!(spec.port_names);
            patch["metadata"]["labels"] = json!({MANAGED_BY: MANAGER});
            let stored = self.ports.patch(&draft.name, &patch_params(), &Patch::Merge(&patch)).await;
            stored.map(|Stored(stored)| Entry::of_port(&stored))
        };
        write_entry(attempt, target(Verb::Merge, entry), request).await
    }

    /// Adds the finalizer to an IPAddress, or removes it.
    pub(crate) async fn set_finalizer(
        &self,
        attempt: &Attempt,
        entry: &Entry,
        present: bool,
    ) -> Answer<Entry> {
        let mut patch = json!({"metadata": {"uid": entry.uid, "resourceVersion": entry.version.to_string()}});
        let field = if present { "finalizers" } else { "$deleteFromPrimitiveList/finalizers" };
        patch["metadata"][field] = json!([IN_USE]);
        let request = async {
            let stored = self.addresses.patch(&entry.name, &patch_params(), &Patch::Strategic(&patch)).await;
            stored.map(|Stored(stored)| Entry::of_address(&stored))
        };
        write_entry(attempt, target(Verb::Merge, entry), request).await
    }

    /// Deletes an entry. Returns whether it is gone: it stays if it has the finalizer, or if another client has claimed it.
    pub(crate) async fn release(&self, attempt: &Attempt, entry: &Entry) -> Answer<bool> {
        let preconditions = Preconditions {
            uid: Some(entry.uid.to_string()),
            resource_version: Some(entry.version.to_string()),
        };
        let params = DeleteParams { preconditions: Some(preconditions), ..DeleteParams::default() };
        let request = async {
            let deleted = match entry.kind {
                EntryKind::Address => self.addresses.delete(&entry.name, &params).await.map(drop),
                EntryKind::Port => self.ports.delete(&entry.name, &params).await.map(drop),
            };
            match deleted.map_err(failed) {
                Err(RequestError::NotFound(_)) => Ok(()),
                deleted => deleted,
            }
        };
        let deleted =
            unless_overtaken(attempt.write(target(Verb::Delete, entry), request, |(), _| {}).await)?;
        Ok(deleted.is_some() && !entry.guarded)
    }

    /// Patches a Service that has the version and the UID of `basis`.
    pub(crate) async fn patch(
        &self,
        attempt: &Attempt,
        key: &ServiceKey,
        basis: &(u64, Uid),
        patch: &Value,
    ) -> Answer<Service> {
        let mut patch = patch.clone();
        patch["metadata"]["resourceVersion"] = json!(basis.0.to_string());
        patch["metadata"]["uid"] = json!(basis.1);
        let request = async {
            self.services(key.namespace())
                .patch(key.name(), &patch_params(), &Patch::Merge(&patch))
                .await
                .map(|Stored(service)| service)
                .map_err(failed)
        };
        let target = WriteTarget::new(Verb::Merge, Resource::Services, key.name(), Some(basis.0));
        attempt.write(target, request, |stored, written| written.after = version(&stored.metadata)).await
    }
}

async fn write_entry(
    attempt: &Attempt,
    target: WriteTarget<'_>,
    request: impl Future<Output = Result<Entry, kube::Error>>,
) -> Answer<Entry> {
    attempt
        .write(target, async { request.await.map_err(failed) }, |stored, written| {
            written.after = Some(stored.version);
        })
        .await
}

fn target(verb: Verb, entry: &Entry) -> WriteTarget<'_> {
    WriteTarget::new(verb, resource(entry.kind), &entry.name, Some(entry.version))
}

const fn resource(kind: EntryKind) -> Resource {
    match kind {
        EntryKind::Address => Resource::Addresses,
        EntryKind::Port => Resource::NodePorts,
    }
}

fn patch_params() -> PatchParams {
    PatchParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PatchParams::default() }
}

/// The resource version of an object.
fn version(metadata: &ObjectMeta) -> Option<u64> {
    metadata.resource_version.as_deref()?.parse().ok()
}

/// Turns a write that another client overtook into `None`. The watch delivers that change and enqueues the key again.
pub(crate) fn unless_overtaken<T>(response: Answer<T>) -> Answer<Option<T>> {
    match response {
        Err(RequestError::Conflict(_) | RequestError::NotFound(_) | RequestError::Exists(_)) => Ok(None),
        response => response.map(Some),
    }
}

/// Removes an entry from the ledger, unless the ledger has a later version of it.
pub(crate) fn forget(known: &mut Known, entry: &Entry) {
    known.entry_not_found(entry.kind, &entry.name, &Some((entry.uid.clone(), entry.version)), now());
}

fn metadata(draft: &Draft) -> ObjectMeta {
    let labels = match draft.kind {
        EntryKind::Address => {
            let is_v6 = draft.name.parse::<IpAddr>().is_ok_and(|ip| ip.is_ipv6());
            let family = if is_v6 { "IPv6" } else { "IPv4" };
            vec![(keys::IPADDRESS_MANAGED_BY, keys::IPADDRESS_MANAGER), (keys::IP_FAMILY, family)]
        }
        EntryKind::Port => vec![(MANAGED_BY, MANAGER)],
    };
    let labels = labels.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned()));
    ObjectMeta {
        name: Some(draft.name.to_string()),
        labels: Some(labels.collect()),
        annotations: Some([(SERVICE_UID.to_owned(), draft.parent_uid.to_string())].into()),
        ..ObjectMeta::default()
    }
}

fn address_spec(draft: &Draft) -> IPAddressSpec {
    IPAddressSpec {
        parent_ref: ParentReference {
            group: Some(String::new()),
            resource: "services".to_owned(),
            namespace: Some(draft.parent.namespace().to_owned()),
            name: draft.parent.name().to_owned(),
        },
    }
}

/// The current time, in seconds since 1970.
#[must_use]
pub(crate) fn now() -> Seconds {
    Timestamp::now().as_second()
}
