//! Recognises denials by the cluster's own policies, which are not faults. Only the API server's message shows who denied a request.

pub(super) fn is_quota(message: &str) -> bool {
    ["exceeded quota", "failed quota", "status unknown for quota"].iter().any(|part| message.contains(part))
}

/// What the user can do, if a quota, an admission policy or another project's webhook denied the request.
pub(super) fn remedy(message: &str) -> Option<&'static str> {
    let webhook = message.strip_prefix("admission webhook \"").and_then(|rest| rest.split_once('"'));
    let is_other_webhook = webhook.is_some_and(|(name, _)| !name.ends_with(".service-control-plane.io"));
    if is_other_webhook || message.contains("ValidatingAdmissionPolicy") {
        Some(
            "pass any labels that the policy requires with --labels, or exempt the namespaces service-verify-* from it",
        )
    } else if is_quota(message) {
        Some("raise the quota of the namespaces service-verify-*, or leave out the step with --skip")
    } else {
        None
    }
}
