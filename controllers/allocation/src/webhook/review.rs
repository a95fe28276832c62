//! The wire format of AdmissionReviews (`admission.k8s.io/v1`).

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::api::core::v1::Service;
use kube::core::admission::META_API_VERSION_V1 as API_VERSION;
use prometheus_client::encoding::EncodeLabelValue;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;
use service_allocators::ServiceKey;
use service_allocators::admission::{self, Enforcer};
use service_allocators::pools;
use service_api::address::{Family, parse_lenient};
use service_api::service::{cluster_ip, families, fill_cluster_ips};
use service_client::objects::stored;

use super::patch::{self, Operation, Withdrawn};
use crate::ledger::version_of;

/// Why a request body gets no response.
#[derive(Debug, thiserror::Error)]
pub enum Malformed {
    /// It is not JSON, or a field has the wrong type.
    #[error("the body is not a valid AdmissionReview: {0}")]
    Json(#[from] serde_json::Error),
    /// It has another API version.
    #[error("unsupported apiVersion {0:?}; expected {API_VERSION} (admissionReviewVersions: [\"v1\"])")]
    Version(String),
    /// It has no `request`.
    #[error("the AdmissionReview has no request")]
    NoRequest,
}

/// Which of the two webhooks receives a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
pub enum Stage {
    /// The mutating webhook.
    Mutate,
    /// The validating webhook.
    Validate,
}

/// A create or update of a Service.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts about the request")]
pub(super) struct Change {
    /// The name is empty if it is yet to be generated.
    pub(super) key: ServiceKey,
    /// The new Service, without the cluster IPs and node ports that an earlier invocation of the webhook chose (see `withdrawn`).
    pub(super) new: Service,
    pub(super) old: Option<Service>,
    pub(super) dry_run: bool,
    /// Whether it is a server-side apply.
    pub(super) is_apply: bool,
    pub(super) enforcer: Enforcer,
    /// Whether the Service is exempt. The webhook may need it to start.
    pub(super) is_system: bool,
    /// Whether it may allocate a cluster IP or a node port.
    pub(super) may_allocate: bool,
    pub(super) withdrawn: Withdrawn,
}

impl Change {
    /// The Service as the log names it. If its name is yet to be generated, the prefix stands for it.
    pub(super) fn logged_key(&self) -> ServiceKey {
        match self.new.metadata.generate_name.as_deref() {
            Some(prefix) if self.key.name().is_empty() => ServiceKey::new(self.key.namespace(), prefix),
            _ => self.key.clone(),
        }
    }

    /// For an update, the resource version of the Service that it changes.
    pub(super) fn base(&self) -> Option<u64> {
        self.old.as_ref().map(|old| version_of(&old.metadata))
    }

    /// Whether an update specifies a resource version that is not the Service's current one. The API server rejects such an update before
    /// allocating anything.
    pub(super) fn has_failed_precondition(&self) -> bool {
        let required = version_of(&self.new.metadata);
        !matches!(required, 0 | u64::MAX) && self.base().is_some_and(|base| base != required)
    }

    /// The cluster IPs and node ports that the request names, apart from those that the Service already has.
    pub(super) fn requested(&self) -> Vec<pools::Value> {
        admission::added(&self.new, self.old.as_ref())
    }
}

/// The outcome of an admission request.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) enum Verdict {
    /// Admit the Service unchanged.
    #[default]
    Admit,
    /// Admit it with this patch.
    Patch(Vec<Operation>),
    /// Reject it with this message.
    Reject(String),
    /// Reject it because a Service of this name exists, with the same 409 that the API server would return.
    AlreadyExists(String),
    /// The update is based on an outdated Service. If this was the API server's first attempt at the update, the server repeats it.
    /// Otherwise the client gets a 429, which client-go retries.
    Superseded,
}

/// What a review is about.
#[derive(Debug)]
pub(super) enum Subject {
    Change(Arc<Change>),
    /// A create or update whose Service the webhook cannot decode. kube-apiserver did decode the Service, and may store it.
    Undecodable {
        key: ServiceKey,
        is_system: bool,
        error: String,
    },
    /// Another resource, subresource or operation.
    Other,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Review<'a> {
    #[serde(default)]
    api_version: String,
    #[serde(borrow)]
    request: Option<ReviewRequest<'a>>,
}

/// The objects are kept as raw JSON, so that an undecodable object does not make the whole review unreadable.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ReviewRequest<'a> {
    uid: String,
    resource: Resource,
    sub_resource: Option<String>,
    namespace: Option<String>,
    name: Option<String>,
    operation: String,
    #[serde(borrow)]
    object: Option<&'a RawValue>,
    #[serde(borrow)]
    old_object: Option<&'a RawValue>,
    dry_run: Option<bool>,
    options: Option<Options>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Options {
    field_manager: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Resource {
    group: String,
    resource: String,
}

impl ReviewRequest<'_> {
    fn is_for_service(&self) -> bool {
        self.resource.group.is_empty()
            && self.resource.resource == "services"
            && self.sub_resource.as_deref().unwrap_or_default().is_empty()
    }

    /// Admission shows an apply that creates its Service as a create. Only the managed fields tell the two apart.
    fn is_apply(&self, new: &Service) -> bool {
        let manager = self.options.as_ref().and_then(|options| options.field_manager.as_ref());
        let mut entries = new.metadata.managed_fields.iter().flatten();
        entries.any(|entry| entry.operation.as_deref() == Some("Apply") && entry.manager.as_ref() == manager)
    }

    fn subject(&self, stage: Stage, own_namespace: &str) -> Subject {
        let (new, old) = match (&*self.operation, self.object, self.old_object) {
            _ if !self.is_for_service() => return Subject::Other,
            ("CREATE", Some(new), _) => (new, None),
            ("UPDATE", Some(new), Some(old)) => (new, Some(old)),
            _ => return Subject::Other,
        };
        let enforcer = Enforcer::Webhook { namespace: own_namespace.to_owned() };
        match self.change(stage, new, old, &enforcer) {
            Ok(change) => Subject::Change(Arc::new(change)),
            Err(error) => {
                let namespace = self.namespace.clone().unwrap_or_default();
                let name = self.name.clone().unwrap_or_default();
                let key = ServiceKey::new(namespace, name);
                Subject::Undecodable {
                    is_system: enforcer.exemption(&key).is_some(),
                    key,
                    error: error.to_string(),
                }
            }
        }
    }

    fn change(
        &self,
        stage: Stage,
        new: &RawValue,
        old: Option<&RawValue>,
        enforcer: &Enforcer,
    ) -> serde_json::Result<Change> {
        let decode = |raw: &RawValue| stored::from_slice::<Service>(raw.get().as_bytes());
        let mut new = decode(new)?;
        let old = old.map(decode).transpose()?.map(with_families);
        let namespace = new.metadata.namespace.get_or_insert(self.namespace.clone().unwrap_or_default());
        let name = new.metadata.name.get_or_insert(self.name.clone().unwrap_or_default());
        let key = ServiceKey::new(namespace.clone(), name.clone());
        let withdrawn = match stage {
            Stage::Mutate => patch::withdraw(&mut new),
            Stage::Validate => Withdrawn::default(),
        };
        Ok(Change {
            dry_run: self.dry_run.unwrap_or_default(),
            is_apply: self.is_apply(&new),
            is_system: enforcer.exemption(&key).is_some(),
            may_allocate: admission::may_allocate(&new, old.as_ref()),
            enforcer: enforcer.clone(),
            key,
            new,
            old,
            withdrawn,
        })
    }
}

/// Fills in the IP family fields of a Service that was stored before Kubernetes had dual stack. The API server does so too, but only
/// after admission.
fn with_families(mut service: Service) -> Service {
    if let Some(spec) = service.spec.as_mut().filter(|spec| families(spec).is_empty())
        && let Some(address) = parse_lenient(cluster_ip(spec))
    {
        fill_cluster_ips(spec);
        spec.ip_families = Some(vec![Family::of(address).to_string()]);
        spec.ip_family_policy.get_or_insert_with(|| "SingleStack".to_owned());
    }
    service
}

/// Decodes a review into its UID and its subject. `own_namespace` is the namespace of the webhook.
pub(super) fn read(stage: Stage, body: &[u8], own_namespace: &str) -> Result<(String, Subject), Malformed> {
    let review: Review<'_> = serde_json::from_slice(body)?;
    if review.api_version != API_VERSION {
        return Err(Malformed::Version(review.api_version));
    }
    let request = review.request.ok_or(Malformed::NoRequest)?;
    let subject = request.subject(stage, own_namespace);
    Ok((request.uid, subject))
}

/// Encodes the response. kube's type is not used because it writes `patch` as an array of numbers instead of base64.
pub(super) fn respond(uid: &str, verdict: &Verdict, warnings: &[String]) -> Vec<u8> {
    let mut response = json!({"uid": uid, "allowed": matches!(verdict, Verdict::Admit | Verdict::Patch(_))});
    if !warnings.is_empty() {
        response["warnings"] = warnings.into();
    }
    match verdict {
        Verdict::Admit => {}
        Verdict::Patch(operations) => {
            let patch = serde_json::to_vec(operations).unwrap_or_default();
            response["patchType"] = "JSONPatch".into();
            response["patch"] = STANDARD.encode(patch).into();
        }
        Verdict::AlreadyExists(name) => {
            response["status"] = json!({
                "status": "Failure", "message": format!("services \"{name}\" already exists"), "reason": "AlreadyExists",
                "details": {"name": name, "kind": "services"}, "code": 409,
            });
        }
        Verdict::Superseded => {
            response["status"] = json!({
                "status": "Failure", "message": "another client changed the Service during this update; please try again",
                "reason": "TooManyRequests", "details": {"retryAfterSeconds": 1}, "code": 429,
            });
        }
        Verdict::Reject(message) => {
            response["status"] =
                json!({"status": "Failure", "message": message, "reason": "Forbidden", "code": 403});
        }
    }
    json!({"apiVersion": API_VERSION, "kind": "AdmissionReview", "response": response})
        .to_string()
        .into_bytes()
}
