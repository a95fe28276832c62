//! The requests of the ledger's controllers. Each patch and delete has a precondition: the resource version that the plan was based on.
//!
//! The *ledger* is the cache of allocated cluster IPs and node ports.
//! A *record* is the IPAddress or NodePort object that marks a cluster IP or node port as allocated.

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
use service_api::keys;
use service_client::api::{RequestError, RequestResult, Verb};
use service_client::objects::{ObjectKind, Stored};
use service_client::status::request_error_of;
use service_client::text::Uid;
use service_controller::reconcile::{Attempt, WriteTarget};

use crate::desired::DesiredRecord;
use crate::ledger::{IN_USE, LAST_CLAIM, Ledger, MANAGED_BY, MANAGER, Record, RecordKind, SERVICE_UID};

/// The field manager of these writes. The lab recognizes this name, and then omits the allocated fields of a Service from `managedFields`.
const FIELD_MANAGER: &str = "service-allocation-controller";

/// The API server, with the requests that the ledger's controllers send.
#[derive(Clone)]
pub(crate) struct Server {
    client: Client,
    addresses: Api<Stored<IPAddress>>,
    ports: Api<Stored<NodePort>>,
}

/// The result of reading a record into the cache.
#[derive(Debug)]
pub(crate) struct Refreshed {
    /// The record, or `None` if it does not exist.
    pub(crate) record: Option<Record>,
    /// Whether the cache was updated. Otherwise the watch will update it.
    pub(crate) is_cache_current: bool,
}

#[allow(clippy::needless_pass_by_value)] // `map_err` passes it by value
fn request_error(error: kube::Error) -> RequestError {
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

    /// Reads a record. Returns `None` if it does not exist.
    pub(crate) async fn record(&self, kind: RecordKind, name: &str) -> RequestResult<Option<Record>> {
        match kind {
            RecordKind::Address => self
                .addresses
                .get_opt(name)
                .await
                .map(|found| found.map(|Stored(object)| Record::of_address(&object))),
            RecordKind::Port => self
                .ports
                .get_opt(name)
                .await
                .map(|found| found.map(|Stored(object)| Record::of_port(&object))),
        }
        .map_err(request_error)
    }

    /// Reads a Service. Returns `None` if it does not exist.
    pub(crate) async fn service(&self, key: &ServiceKey) -> RequestResult<Option<Service>> {
        let found = self.services(key.namespace()).get_opt(key.name()).await.map_err(request_error)?;
        Ok(found.map(|Stored(service)| service))
    }

    /// Reads a record into the cache.
    pub(crate) async fn refresh_record(
        &self,
        ledger: &Ledger,
        kind: RecordKind,
        name: &str,
    ) -> RequestResult<Refreshed> {
        let before = ledger.with(|cache| cache.record_version(kind, name));
        let found = self.record(kind, name).await?;
        let is_cache_current = ledger.with(|cache| match &found {
            Some(record) => cache.apply_record_response(record.clone(), now()),
            None => cache.record_not_found(kind, name, &before, now()),
        });
        Ok(Refreshed { record: found, is_cache_current })
    }

    /// Reads a Service into the cache. Returns whether the cache was updated; otherwise the watch will update it.
    pub(crate) async fn refresh_service(&self, ledger: &Ledger, key: &ServiceKey) -> RequestResult<bool> {
        let before = ledger.with(|cache| cache.service_version(key));
        let found = self.service(key).await?;
        Ok(ledger.with(|cache| match found {
            Some(service) => cache.apply_service_response(&service, now()),
            None => cache.service_not_found(key, &before, now()),
        }))
    }

    /// Creates a record. It fails with [`RequestError::Exists`] if the address or port is already allocated.
    pub(crate) async fn create(&self, attempt: &Attempt, desired: &DesiredRecord) -> RequestResult<Record> {
        let params = PostParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PostParams::default() };
        let request = async {
            if let Some(spec) = &desired.port {
                let object = NodePort { metadata: metadata(desired), spec: (**spec).clone() };
                return self
                    .ports
                    .create(&params, &Stored(object))
                    .await
                    .map(|Stored(stored)| Record::of_port(&stored));
            }
            let object = IPAddress { metadata: metadata(desired), spec: address_spec(desired) };
            self.addresses
                .create(&params, &Stored(object))
                .await
                .map(|Stored(stored)| Record::of_address(&stored))
        };
        write_record(
            attempt,
            WriteTarget::new(Verb::Create, resource(desired.kind), &desired.name, None),
            request,
        )
        .await
    }

    /// Patches an existing record so that it matches `desired` and stays with that Service. The patch writes the current time into an
    /// annotation, so the record always gets a new resource version.
    pub(crate) async fn reclaim(
        &self,
        attempt: &Attempt,
        record: &Record,
        desired: &DesiredRecord,
    ) -> RequestResult<Record> {
        let mut patch = json!({"metadata": {
            "uid": record.uid, "resourceVersion": record.version.to_string(),
            "annotations": {SERVICE_UID: desired.parent_uid, LAST_CLAIM: Timestamp::now().to_string()},
        }});
        let request = async {
            let Some(spec) = &desired.port else {
                let stored =
                    self.addresses.patch(&desired.name, &patch_params(), &Patch::Merge(&patch)).await;
                return stored.map(|Stored(stored)| Record::of_address(&stored));
            };
            patch["spec"] = json!(spec);
            // Serialization omits an empty `portNames`, and a merge patch would then keep the old names.
            patch["spec"]["portNames"] = json!(spec.port_names);
            patch["metadata"]["labels"] = json!({MANAGED_BY: MANAGER});
            let stored = self.ports.patch(&desired.name, &patch_params(), &Patch::Merge(&patch)).await;
            stored.map(|Stored(stored)| Record::of_port(&stored))
        };
        write_record(attempt, target(Verb::Merge, record), request).await
    }

    /// Adds the finalizer to an IPAddress, or removes it.
    pub(crate) async fn set_finalizer(
        &self,
        attempt: &Attempt,
        record: &Record,
        present: bool,
    ) -> RequestResult<Record> {
        let mut patch =
            json!({"metadata": {"uid": record.uid, "resourceVersion": record.version.to_string()}});
        let field = if present { "finalizers" } else { "$deleteFromPrimitiveList/finalizers" };
        patch["metadata"][field] = json!([IN_USE]);
        let request = async {
            let stored = self.addresses.patch(&record.name, &patch_params(), &Patch::Strategic(&patch)).await;
            stored.map(|Stored(stored)| Record::of_address(&stored))
        };
        write_record(attempt, target(Verb::Merge, record), request).await
    }

    /// Deletes a record. Returns whether it is gone: it stays if it has the finalizer, or if another client has changed it.
    pub(crate) async fn release(&self, attempt: &Attempt, record: &Record) -> RequestResult<bool> {
        let preconditions = Preconditions {
            uid: Some(record.uid.to_string()),
            resource_version: Some(record.version.to_string()),
        };
        let params = DeleteParams { preconditions: Some(preconditions), ..DeleteParams::default() };
        let request = async {
            let deleted = match record.kind {
                RecordKind::Address => self.addresses.delete(&record.name, &params).await.map(drop),
                RecordKind::Port => self.ports.delete(&record.name, &params).await.map(drop),
            };
            match deleted.map_err(request_error) {
                Err(RequestError::NotFound(_)) => Ok(()),
                deleted => deleted,
            }
        };
        let deleted =
            ignore_conflict(attempt.write(target(Verb::Delete, record), request, |(), _| {}).await)?;
        Ok(deleted.is_some() && !record.has_finalizer)
    }

    /// Patches a Service, on the condition that it still has this UID and resource version.
    pub(crate) async fn patch_service(
        &self,
        attempt: &Attempt,
        key: &ServiceKey,
        (uid, version): &(Uid, u64),
        patch: &Value,
    ) -> RequestResult<Service> {
        let mut patch = patch.clone();
        patch["metadata"]["resourceVersion"] = json!(version.to_string());
        patch["metadata"]["uid"] = json!(uid);
        let request = async {
            self.services(key.namespace())
                .patch(key.name(), &patch_params(), &Patch::Merge(&patch))
                .await
                .map(|Stored(service)| service)
                .map_err(request_error)
        };
        let target = WriteTarget::new(Verb::Merge, ObjectKind::Services, key.name(), Some(*version));
        attempt
            .write(target, request, |stored, written| written.after = resource_version(&stored.metadata))
            .await
    }
}

async fn write_record(
    attempt: &Attempt,
    target: WriteTarget<'_>,
    request: impl Future<Output = Result<Record, kube::Error>>,
) -> RequestResult<Record> {
    attempt
        .write(target, async { request.await.map_err(request_error) }, |stored, written| {
            written.after = Some(stored.version);
        })
        .await
}

fn target(verb: Verb, record: &Record) -> WriteTarget<'_> {
    WriteTarget::new(verb, resource(record.kind), &record.name, Some(record.version))
}

const fn resource(kind: RecordKind) -> ObjectKind {
    match kind {
        RecordKind::Address => ObjectKind::Addresses,
        RecordKind::Port => ObjectKind::NodePorts,
    }
}

fn patch_params() -> PatchParams {
    PatchParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PatchParams::default() }
}

/// The resource version of an object.
fn resource_version(metadata: &ObjectMeta) -> Option<u64> {
    metadata.resource_version.as_deref()?.parse().ok()
}

/// Returns `None` if another client changed the object first. The watch delivers that change and enqueues the key again.
pub(crate) fn ignore_conflict<T>(response: RequestResult<T>) -> RequestResult<Option<T>> {
    match response {
        Err(RequestError::Conflict(_) | RequestError::NotFound(_) | RequestError::Exists(_)) => Ok(None),
        response => response.map(Some),
    }
}

fn metadata(desired: &DesiredRecord) -> ObjectMeta {
    let labels = match desired.kind {
        RecordKind::Address => {
            let is_v6 = desired.name.parse::<IpAddr>().is_ok_and(|ip| ip.is_ipv6());
            let family = if is_v6 { "IPv6" } else { "IPv4" };
            vec![(keys::IPADDRESS_MANAGED_BY, keys::IPADDRESS_MANAGER), (keys::IP_FAMILY, family)]
        }
        RecordKind::Port => vec![(MANAGED_BY, MANAGER)],
    };
    let labels = labels.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned()));
    ObjectMeta {
        name: Some(desired.name.to_string()),
        labels: Some(labels.collect()),
        annotations: Some([(SERVICE_UID.to_owned(), desired.parent_uid.to_string())].into()),
        ..ObjectMeta::default()
    }
}

fn address_spec(desired: &DesiredRecord) -> IPAddressSpec {
    IPAddressSpec {
        parent_ref: ParentReference {
            group: Some(String::new()),
            resource: "services".to_owned(),
            namespace: Some(desired.parent.namespace().to_owned()),
            name: desired.parent.name().to_owned(),
        },
    }
}

/// The current time, in seconds since 1970.
#[must_use]
pub(crate) fn now() -> Seconds {
    Timestamp::now().as_second()
}
