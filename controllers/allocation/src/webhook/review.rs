//! The wire format of AdmissionReviews (`admission.k8s.io/v1`).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::api::core::v1::Service;
use kube::core::admission::{self, AdmissionRequest, AdmissionReview, META_API_VERSION_V1 as API_VERSION};
use serde_json::{Value, json};
use service_allocators::ServiceKey;
use service_allocators::pools::{self, values_of};

use super::patch::{Operation, Withdrawn};

/// A body that cannot be answered.
#[derive(Debug, thiserror::Error)]
pub enum Malformed {
    /// No JSON, or not what it should be.
    #[error("the body is not a valid AdmissionReview: {0}")]
    Json(#[from] serde_json::Error),
    /// Another version.
    #[error("unsupported apiVersion {0:?}; expected {API_VERSION} (admissionReviewVersions: [\"v1\"])")]
    Version(String),
    /// An answer, or nothing.
    #[error("the AdmissionReview has no request")]
    NoRequest,
}

/// A create or update of a Service.
#[derive(Debug)]
pub(super) struct Change {
    /// The name is empty if it is yet to be generated.
    pub(super) key: ServiceKey,
    /// Without the withdrawn values.
    pub(super) new: Service,
    pub(super) old: Option<Service>,
    pub(super) dry_run: bool,
    pub(super) withdrawn: Withdrawn,
}

impl Change {
    fn of(request: AdmissionRequest<Service>) -> Option<Self> {
        let resource = (
            &*request.resource.group,
            &*request.resource.resource,
            request.sub_resource.as_deref().unwrap_or_default(),
        );
        let old = match (resource, request.operation) {
            (("", "services", ""), admission::Operation::Create) => None,
            (("", "services", ""), admission::Operation::Update) => Some(request.old_object?),
            _ => return None,
        };
        let mut new = request.object?;
        let namespace = new.metadata.namespace.get_or_insert(request.namespace.unwrap_or_default()).clone();
        let key = ServiceKey::new(namespace, new.metadata.name.get_or_insert(request.name).clone());
        Some(Self { key, new, old, dry_run: request.dry_run, withdrawn: Withdrawn::default() })
    }

    /// The values of `service` that the Service did not have before the change.
    pub(super) fn added(&self, service: &Service) -> Vec<pools::Value> {
        let held = self.old.as_ref().map(values_of).unwrap_or_default();
        values_of(service).into_iter().filter(|value| !held.contains(value)).collect()
    }
}

/// The answer.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) enum Verdict {
    /// Nothing to say.
    #[default]
    LeaveAlone,
    /// These fields.
    Set(Vec<Operation>),
    /// No, and why.
    Refuse(String),
    /// A Service of this name exists: the 409 that the API server would return.
    Exists(String),
}

/// Decodes a review into its uid and its change. There is no change for other resources, or for an undecodable Service,
/// which is for the API server to reject.
pub(super) fn read(body: &[u8]) -> Result<(String, Option<Change>), Malformed> {
    if let Ok(AdmissionReview::<Service> { types, request: Some(request), .. }) = serde_json::from_slice(body)
        && types.api_version == API_VERSION
    {
        return Ok((request.uid.clone(), Change::of(request)));
    }
    let mut review: Value = serde_json::from_slice(body)?;
    if review["apiVersion"] != API_VERSION {
        return Err(Malformed::Version(review["apiVersion"].as_str().unwrap_or_default().to_owned()));
    }
    let Value::Object(mut request) = review["request"].take() else { return Err(Malformed::NoRequest) };
    // kube requires these fields, but they are not used here, so callers may omit them.
    request.insert("kind".into(), json!({"group": "", "version": "v1", "kind": "Service"}));
    request.insert("userInfo".into(), json!({}));
    if let Some(Value::Object(resource)) = request.get_mut("resource") {
        for field in ["group", "version"] {
            resource.entry(field).or_insert_with(|| "".into());
        }
    }
    let uid = request.get("uid").and_then(Value::as_str).unwrap_or_default().to_owned();
    Ok((uid, serde_json::from_value(request.into()).ok().and_then(Change::of)))
}

/// Encodes the response. kube's type is not used because it writes `patch` as an array of numbers instead of base64.
pub(super) fn respond(uid: &str, verdict: &Verdict, warnings: &[String]) -> Vec<u8> {
    let mut response =
        json!({"uid": uid, "allowed": !matches!(verdict, Verdict::Refuse(_) | Verdict::Exists(_))});
    if !warnings.is_empty() {
        response["warnings"] = warnings.into();
    }
    match verdict {
        Verdict::LeaveAlone => {}
        Verdict::Set(operations) => {
            let patch = serde_json::to_vec(operations).unwrap_or_default();
            response["patchType"] = "JSONPatch".into();
            response["patch"] = STANDARD.encode(patch).into();
        }
        Verdict::Exists(name) => {
            response["status"] = json!({
                "status": "Failure", "message": format!("services \"{name}\" already exists"), "reason": "AlreadyExists",
                "details": {"name": name, "kind": "services"}, "code": 409,
            });
        }
        Verdict::Refuse(message) => {
            response["status"] =
                json!({"status": "Failure", "message": message, "reason": "Forbidden", "code": 403});
        }
    }
    json!({"apiVersion": API_VERSION, "kind": "AdmissionReview", "response": response})
        .to_string()
        .into_bytes()
}
