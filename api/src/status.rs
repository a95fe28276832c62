//! The `metav1.Status` responses of the API, with upstream's messages, reasons, details and codes.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ListMeta, Status, StatusCause, StatusDetails};

use crate::bad_value::go_quote;
use crate::cut::{cut, cut_to};
use crate::errors::{self, FieldError, FieldErrors};

/// The maximum length of a message, in bytes.
pub const MAX_MESSAGE: usize = 32 << 10;

/// Builds the Status of a failed request. A message longer than [`MAX_MESSAGE`] is truncated.
fn failure(
    code: i32,
    reason: Option<&str>,
    message: impl Into<String>,
    details: Option<StatusDetails>,
) -> Status {
    let message = message.into();
    let message =
        if message.len() > MAX_MESSAGE { cut_to(&message, MAX_MESSAGE).into_owned() } else { message };
    Status {
        code: Some(code),
        details,
        message: Some(message),
        metadata: ListMeta::default(),
        reason: reason.map(str::to_owned),
        status: Some("Failure".to_owned()),
    }
}

/// `resource.group`, or the resource alone in the core group.
pub fn qualified(group: &str, resource: &str) -> String {
    if group.is_empty() { resource.to_owned() } else { format!("{resource}.{group}") }
}

fn details(group: &str, kind: &str, name: &str) -> StatusDetails {
    StatusDetails {
        group: non_empty(group),
        kind: non_empty(kind),
        name: non_empty(name),
        ..StatusDetails::default()
    }
}

fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

fn cause(error: FieldError) -> StatusCause {
    StatusCause {
        message: Some(error.body()),
        reason: Some(error.kind.reason().to_owned()),
        field: Some(error.field).filter(|f| !f.is_empty()),
    }
}

/// 422: the object `name` of `kind` failed validation with `errors`.
pub fn invalid(group: &str, kind: &str, name: &str, errors: impl Into<FieldErrors>) -> Status {
    let errors = errors.into();
    let subject = format!("{} {}", qualified(group, kind), go_quote(&cut(name)));
    let message = if errors.is_empty() {
        format!("{subject} is invalid")
    } else {
        format!("{subject} is invalid: {}", errors::aggregate(&errors))
    };
    let notice = errors
        .is_cut()
        .then(|| StatusCause { message: Some(errors::truncation_notice()), ..StatusCause::default() });
    let listed = errors.into_iter().take(errors::MAX_ERRORS).map(cause);
    let causes: Vec<_> = listed.chain(notice).collect();
    let details =
        StatusDetails { causes: (!causes.is_empty()).then_some(causes), ..details(group, kind, name) };
    failure(422, Some("Invalid"), message, Some(details))
}

/// 404: there is no object of that name.
pub fn not_found(group: &str, resource: &str, name: &str) -> Status {
    let message = format!("{} {} not found", qualified(group, resource), go_quote(name));
    failure(404, Some("NotFound"), message, Some(details(group, resource, name)))
}

/// 404: the server serves no resource at this path.
pub fn no_such_resource() -> Status {
    failure(
        404,
        Some("NotFound"),
        "the server could not find the requested resource",
        Some(StatusDetails::default()),
    )
}

/// 409: an object of that name exists.
pub fn already_exists(group: &str, resource: &str, name: &str) -> Status {
    let message = format!("{} {} already exists", qualified(group, resource), go_quote(name));
    failure(409, Some("AlreadyExists"), message, Some(details(group, resource, name)))
}

/// 409: the write is based on an outdated state. `message` describes the precondition that failed.
pub fn conflict(group: &str, resource: &str, name: &str, message: &str) -> Status {
    let message = format!(
        "Operation cannot be fulfilled on {} {}: {message}",
        qualified(group, resource),
        go_quote(name)
    );
    failure(409, Some("Conflict"), message, Some(details(group, resource, name)))
}

/// The message of a conflict over the resource version.
pub const STALE: &str =
    "the object has been modified; please apply your changes to the latest version and try again";

/// 409: a server-side apply would change fields that other managers own.
///
/// `conflicts` are `(manager, field)` pairs such as `("\"tool-a\"", ".spec.selector")`. The manager is printed as given, and the fields of
/// one manager are grouped. A long list is truncated.
pub fn apply_conflict(conflicts: &[(String, String)]) -> Status {
    let notice = (conflicts.len() > errors::MAX_ERRORS).then(|| StatusCause {
        message: Some(format!(
            "there are more conflicts, of which only the first {} are listed",
            errors::MAX_ERRORS
        )),
        ..StatusCause::default()
    });
    let causes: Vec<StatusCause> = conflicts
        .iter()
        .take(errors::MAX_ERRORS)
        .map(|(manager, field)| StatusCause {
            field: Some(field.clone()),
            message: Some(format!("conflict with {manager}")),
            reason: Some("FieldManagerConflict".to_owned()),
        })
        .chain(notice)
        .collect();
    failure(
        409,
        Some("Conflict"),
        apply_conflict_message(conflicts),
        Some(StatusDetails { causes: Some(causes), ..StatusDetails::default() }),
    )
}

fn apply_conflict_message(conflicts: &[(String, String)]) -> String {
    if let [(manager, field)] = conflicts {
        return format!("Apply failed with 1 conflict: conflict with {manager}: {field}");
    }
    let mut by_manager: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (manager, field) in conflicts.iter().take(errors::MAX_ERRORS) {
        by_manager.entry(manager).or_default().push(field);
    }
    let mut lines = Vec::new();
    for (manager, fields) in by_manager {
        lines.push(format!("conflicts with {manager}:"));
        lines.extend(fields.into_iter().map(|f| format!("- {f}")));
    }
    if conflicts.len() > errors::MAX_ERRORS {
        lines.push(format!("of which the first {} are listed", errors::MAX_ERRORS));
    }
    format!("Apply failed with {} conflicts: {}", conflicts.len(), lines.join("\n"))
}

/// 400: the request is malformed. `message` gives the reason.
pub fn bad_request(message: impl Into<String>) -> Status {
    failure(400, Some("BadRequest"), message, None)
}

/// 401: the request carries no valid credentials.
pub fn unauthorized() -> Status {
    failure(401, Some("Unauthorized"), "Unauthorized", None)
}

/// 403: the action on that object is not allowed. `message` gives the reason.
pub fn forbidden(group: &str, resource: &str, name: &str, message: &str) -> Status {
    let qualified_resource = qualified(group, resource);
    let message = match (qualified_resource.is_empty(), name.is_empty()) {
        (true, _) => format!("forbidden: {message}"),
        (false, true) => format!("{qualified_resource} is forbidden: {message}"),
        (false, false) => format!("{qualified_resource} {} is forbidden: {message}", go_quote(name)),
    };
    failure(403, Some("Forbidden"), message, Some(details(group, resource, name)))
}

/// 501: this server does not implement the action. `message` gives the reason.
pub fn not_implemented(resource: &str, name: &str, message: &str) -> Status {
    let message = format!("{resource} {}: {message}", go_quote(name));
    failure(501, Some("NotImplemented"), message, Some(details("", resource, name)))
}

/// 405: the resource does not support this verb.
pub fn method_not_allowed() -> Status {
    failure(
        405,
        Some("MethodNotAllowed"),
        "the server does not allow this method on the requested resource",
        Some(StatusDetails::default()),
    )
}

/// 406: the server cannot produce any of the media types that the client accepts.
pub fn not_acceptable(available: &[&str]) -> Status {
    let message = if available.is_empty() {
        "406: Not Acceptable".to_owned()
    } else {
        format!("406: Not Acceptable\n\nAvailable representations: {}", available.join(", "))
    };
    failure(406, Some("NotAcceptable"), message, Some(StatusDetails::default()))
}

/// 406: the object cannot be converted to the representation that the client requests, such as a Table.
/// As in upstream, the message names the object's Go type.
pub fn other_shape(wanted: &str, group: &str, kind: &str) -> Status {
    let package = group.split('.').next().filter(|group| !group.is_empty()).unwrap_or("core");
    failure(406, Some("NotAcceptable"), format!("you requested {wanted} (*{package}.{kind})"), None)
}

/// 415: the server cannot read the media type of the request's body.
pub fn unsupported_media_type(accepted: &[&str]) -> Status {
    failure(
        415,
        Some("UnsupportedMediaType"),
        format!(
            "the body of the request was in an unknown format - accepted media types include: {}",
            accepted.join(", ")
        ),
        None,
    )
}

/// 415: the media type does not name a supported kind of patch.
pub fn unsupported_patch_type() -> Status {
    failure(415, Some("UnsupportedMediaType"), "415: Unsupported Media Type", Some(StatusDetails::default()))
}

/// 422: the request is well-formed but cannot be carried out, for example a JSON patch whose `test` operation fails.
pub fn rejected_request() -> Status {
    failure(
        422,
        Some("Invalid"),
        "the server rejected our request due to an error in our request",
        Some(StatusDetails::default()),
    )
}

/// 413: the body is larger than `limit` bytes.
pub fn request_entity_too_large(limit: usize) -> Status {
    failure(413, Some("RequestEntityTooLarge"), format!("Request entity too large: limit is {limit}"), None)
}

/// 410: the requested resource version or continue token is too old.
pub fn gone(message: impl Into<String>) -> Status {
    failure(410, Some("Expired"), message, None)
}

/// 504: the requested resource version has not been reached yet.
pub fn too_large_resource_version(requested: u64, current: u64) -> Status {
    let cause = StatusCause {
        message: Some("Too large resource version".to_owned()),
        reason: Some("ResourceVersionTooLarge".to_owned()),
        field: None,
    };
    failure(
        504,
        Some("Timeout"),
        format!("Timeout: Too large resource version: {requested}, current: {current}"),
        Some(StatusDetails {
            causes: Some(vec![cause]),
            retry_after_seconds: Some(1),
            ..StatusDetails::default()
        }),
    )
}

/// 503: writes are currently impossible because of `cause`. Reads still work.
pub fn store_unavailable(cause: &str) -> Status {
    failure(
        503,
        Some("ServiceUnavailable"),
        format!("the store cannot be written: {cause}"),
        Some(StatusDetails { retry_after_seconds: Some(1), ..StatusDetails::default() }),
    )
}

/// 500: an internal server error, with its cause.
pub fn internal_error(cause: &str) -> Status {
    failure(
        500,
        Some("InternalError"),
        format!("Internal error occurred: {cause}"),
        Some(StatusDetails {
            causes: Some(vec![StatusCause { message: Some(cause.to_owned()), ..StatusCause::default() }]),
            ..StatusDetails::default()
        }),
    )
}

/// 500: an error without a `reason` field. Upstream returns this for a plain Go error that has no Status of its own.
pub fn plain_500(message: impl Into<String>) -> Status {
    failure(500, None, message, None)
}

/// 200: the action was carried out. `details` identifies the object.
pub fn success(details: StatusDetails) -> Status {
    Status { details: Some(details), status: Some("Success".to_owned()), ..Status::default() }
}

/// The details of a [`success`] for a removed object.
pub fn removed(group: &str, resource: &str, name: &str, uid: &str) -> StatusDetails {
    StatusDetails { uid: non_empty(uid), ..details(group, resource, name) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::errors::required;

    fn message(status: &Status) -> &str {
        status.message.as_deref().unwrap_or_default()
    }

    #[test]
    fn invalid_qualifies_the_kind_with_its_group() {
        let status = invalid("discovery.k8s.io", "EndpointSlice", "a", required("x", ""));
        assert_eq!(message(&status), "EndpointSlice.discovery.k8s.io \"a\" is invalid: x: Required value");
        let causes = status.details.and_then(|d| d.causes).unwrap();
        assert_eq!(causes.len(), 1);
        assert_eq!(causes[0].reason.as_deref(), Some("FieldValueRequired"));
    }

    #[test]
    fn several_apply_conflicts_are_listed_by_manager() {
        let conflict_entry = |m: &str, f: &str| (format!("\"{m}\""), f.to_owned());
        let one = apply_conflict(&[conflict_entry("a", ".spec.x")]);
        assert_eq!(message(&one), "Apply failed with 1 conflict: conflict with \"a\": .spec.x");
        let two = apply_conflict(&[conflict_entry("a", ".spec.x"), conflict_entry("a", ".spec.y")]);
        assert_eq!(
            message(&two),
            "Apply failed with 2 conflicts: conflicts with \"a\":\n- .spec.x\n- .spec.y"
        );
    }

    #[test]
    fn other_shape_names_the_go_type() {
        let message_for = |group| message(&other_shape("A, but this is a list", group, "XList")).to_owned();
        assert_eq!(message_for(""), "you requested A, but this is a list (*core.XList)");
        assert_eq!(message_for("discovery.k8s.io"), "you requested A, but this is a list (*discovery.XList)");
    }

    #[test]
    fn an_internal_error_repeats_its_cause() {
        let status = internal_error("range is full");
        assert_eq!(message(&status), "Internal error occurred: range is full");
        assert_eq!(status.code, Some(500));
    }
}
