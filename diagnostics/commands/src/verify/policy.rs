//! Recognises that one of the cluster's own policies denied a request. `verify` does not treat such a denial as a fault of the cluster.
//! The functions match on the API server's message, because nothing else shows who denied the request.

pub(super) fn is_quota(message: &str) -> bool {
    ["exceeded quota", "failed quota", "status unknown for quota"].iter().any(|part| message.contains(part))
}

/// Returns advice for the user if the request was denied by a quota, an admission policy or another project's webhook.
pub(super) fn remedy(message: &str) -> Option<&'static str> {
    let webhook = message.strip_prefix("admission webhook \"").and_then(|rest| rest.split_once('"'));
    let is_other_webhook = webhook.is_some_and(|(name, _)| !name.ends_with(".service-control-plane.io"));
    if is_other_webhook || message.contains("ValidatingAdmissionPolicy") {
        Some(
            "pass any labels that the policy requires with --labels, or exempt the namespaces service-verify-* from the policy",
        )
    } else if is_quota(message) {
        Some("raise the quota of the namespaces service-verify-*, or leave out the step with --skip")
    } else {
        None
    }
}
