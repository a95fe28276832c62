//! Decodes the query of a request, and reads the options of each verb from it. The checks and error messages are the same as upstream's.
//!
//! The rules follow the `ListOptions`, `CreateOptions`, `UpdateOptions`, `PatchOptions` and `DeleteOptions` of
//! <https://kubernetes.io/docs/reference/kubernetes-api/common-parameters/common-parameters/>.

use std::borrow::Cow;

use service_api::errors::{self, BadValue, FieldError, FieldErrors};
use service_api::meta::validate_field_manager;

use crate::decode::FieldValidation;
use crate::managed_fields::manager_name;
use crate::registry::error::ApiError;
use crate::registry::options::{Propagation, WriteOptions};
use crate::registry::selectors::Selection;

/// The decoded pairs of a query string, in order.
#[derive(Debug, Default)]
pub(crate) struct Query<'a>(Vec<(Cow<'a, str>, Cow<'a, str>)>);

impl<'a> Query<'a> {
    /// Splits and decodes a query. Invalid escapes are kept unchanged.
    pub(crate) fn parse(query: &'a str) -> Self {
        let pairs = query.split('&').filter(|pair| !pair.is_empty());
        Self(
            pairs
                .map(|pair| {
                    let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
                    (decode(key, true), decode(value, true))
                })
                .collect(),
        )
    }

    /// Returns the first value of the parameter `name`.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_ref())
    }

    /// Returns the first value of the parameter `name`, or an empty string if the parameter is absent.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.get(name).unwrap_or_default()
    }

    /// Returns all values of the parameter `name`.
    pub(crate) fn all(&self, name: &str) -> Vec<String> {
        self.0.iter().filter(|(key, _)| key == name).map(|(_, value)| value.to_string()).collect()
    }

    /// Reads a boolean as Kubernetes does: any value other than `0` and `false` is true.
    pub(crate) fn flag(&self, name: &str) -> Option<bool> {
        self.get(name).map(|value| !(value == "0" || value.eq_ignore_ascii_case("false")))
    }

    /// Reads an integer. An invalid integer results in a 400 with Go's error message.
    pub(crate) fn number(&self, name: &str) -> Result<Option<i64>, ApiError> {
        match self.get(name) {
            None => Ok(None),
            Some(text) => text.parse().map(Some).map_err(|_| ApiError::bad_request(go_parse_int_error(text))),
        }
    }
}

fn go_parse_int_error(text: &str) -> String {
    let digits = text.trim_prefix(['-', '+']);
    let numeric = !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit());
    let detail = if numeric { "value out of range" } else { "invalid syntax" };
    format!("strconv.ParseInt: parsing {text:?}: {detail}")
}

/// Percent-decodes text, and replaces invalid UTF-8. If `plus_is_space` is set, `+` becomes a space, as in a query.
pub(crate) fn decode(text: &str, plus_is_space: bool) -> Cow<'_, str> {
    if !text.bytes().any(|b| b == b'%' || (plus_is_space && b == b'+')) {
        return Cow::Borrowed(text);
    }
    let bytes = text.as_bytes();
    let mut out = Vec::with_capacity(bytes.len());
    let mut at = 0;
    while let Some(&byte) = bytes.get(at) {
        let hex = |i: usize| bytes.get(at + i).and_then(|b| (*b as char).to_digit(16));
        match (byte, hex(1), hex(2)) {
            (b'%', Some(high), Some(low)) => {
                out.push(u8::try_from(high * 16 + low).unwrap_or(b'?'));
                at += 3;
                continue;
            }
            (b'+', _, _) if plus_is_space => out.push(b' '),
            _ => out.push(byte),
        }
        at += 1;
    }
    Cow::Owned(String::from_utf8_lossy_owned(out))
}

/// Options of get, list and watch.
#[derive(Clone, Debug, Default)]
pub(crate) struct ListOptions {
    /// `labelSelector`.
    pub(crate) label_selector: String,
    /// `fieldSelector`.
    pub(crate) field_selector: String,
    /// `allowWatchBookmarks`.
    pub(crate) bookmarks: bool,
    /// `sendInitialEvents`.
    pub(crate) send_initial_events: Option<bool>,
    /// `resourceVersion`, unparsed.
    pub(crate) resource_version: String,
    /// `resourceVersionMatch`, unparsed.
    pub(crate) resource_version_match: String,
    /// `timeoutSeconds`.
    pub(crate) timeout_seconds: Option<i64>,
    /// `limit`, where 0 means unlimited.
    pub(crate) limit: usize,
    /// `continue`.
    pub(crate) continue_token: String,
}

impl ListOptions {
    /// Parses and validates the options of a watch or a list.
    pub(crate) fn parse(query: &Query<'_>, watch: bool) -> Result<Self, ApiError> {
        let limit = query.number("limit")?.unwrap_or(0);
        let mut out = Self {
            label_selector: query.text("labelSelector").to_owned(),
            field_selector: query.text("fieldSelector").to_owned(),
            bookmarks: query.flag("allowWatchBookmarks").unwrap_or(false),
            send_initial_events: query.flag("sendInitialEvents"),
            resource_version: query.text("resourceVersion").to_owned(),
            resource_version_match: query.text("resourceVersionMatch").to_owned(),
            timeout_seconds: query.number("timeoutSeconds")?,
            limit: usize::try_from(limit).unwrap_or(0),
            continue_token: query.text("continue").to_owned(),
        };
        let field_errors = if watch { out.watch_errors() } else { out.list_errors() };
        if !field_errors.is_empty() {
            // Invalid selectors are reported before invalid combinations of options.
            Selection::read(&out.label_selector, &out.field_selector)?;
        }
        reject_invalid("ListOptions", field_errors)?;
        if out.resource_version == "0" && out.continue_token.is_empty() {
            // A list at resource version 0 ignores the limit.
            out.limit = 0;
        }
        Ok(out)
    }

    fn list_errors(&self) -> FieldErrors {
        let mut field_errors = FieldErrors::new();
        let version_match = self.resource_version_match.as_str();
        let mut forbid = |detail: &str| field_errors.push(errors::forbidden("resourceVersionMatch", detail));
        if !version_match.is_empty() {
            if self.resource_version.is_empty() {
                forbid("resourceVersionMatch is forbidden unless resourceVersion is provided");
            }
            if !self.continue_token.is_empty() {
                forbid("resourceVersionMatch is forbidden when continue is provided");
            }
            if version_match != "Exact" && version_match != "NotOlderThan" {
                field_errors.push(errors::not_supported(
                    "resourceVersionMatch",
                    version_match,
                    &["Exact", "NotOlderThan", ""],
                ));
            }
            if version_match == "Exact" && self.resource_version == "0" {
                let detail = "resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"";
                field_errors.push(errors::forbidden("resourceVersionMatch", detail));
            }
        }
        if self.send_initial_events.is_some() {
            field_errors
                .push(errors::forbidden("sendInitialEvents", "sendInitialEvents is forbidden for list"));
        }
        field_errors
    }

    fn watch_errors(&self) -> FieldErrors {
        let mut field_errors = FieldErrors::new();
        let version_match = self.resource_version_match.as_str();
        let mut forbid = |detail: &str| field_errors.push(errors::forbidden("resourceVersionMatch", detail));
        // A watch without a resource version starts with the existing objects, as if it had set `sendInitialEvents`.
        let starts_with_existing =
            self.send_initial_events.is_none() && matches!(self.resource_version.as_str(), "" | "0");
        if starts_with_existing && version_match.is_empty() && !self.continue_token.is_empty() {
            forbid("resourceVersionMatch is forbidden when continue is provided");
        }
        if self.send_initial_events.is_some() && version_match != "NotOlderThan" {
            forbid("sendInitialEvents requires setting resourceVersionMatch to NotOlderThan");
        }
        if !version_match.is_empty() {
            if self.send_initial_events.is_none() {
                forbid("resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided");
            }
            if version_match != "NotOlderThan" {
                field_errors.push(errors::not_supported(
                    "resourceVersionMatch",
                    version_match,
                    &["NotOlderThan"],
                ));
            }
            if !self.continue_token.is_empty() {
                let detail = "resourceVersionMatch is forbidden when continue is provided";
                field_errors.push(errors::forbidden("resourceVersionMatch", detail));
            }
        }
        field_errors
    }
}

/// The verb whose options are validated. Error messages name the verb's options type, such as `CreateOptions`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteVerb {
    /// POST.
    Create,
    /// PUT.
    Update,
    /// PATCH, including server-side apply.
    Patch {
        /// Whether the patch is a server-side apply.
        apply: bool,
    },
}

/// Reads and checks the options of a create, update or patch. If the query has no `fieldManager`, the field manager is derived from
/// `user_agent`.
pub(crate) fn write_options(
    query: &Query<'_>,
    verb: WriteVerb,
    user_agent: &str,
) -> Result<WriteOptions, ApiError> {
    let manager = query.text("fieldManager");
    let dry_run = query.all("dryRun");
    let validation = query.text("fieldValidation");
    let force = query.flag("force");
    let mut field_errors = FieldErrors::new();
    if let WriteVerb::Patch { apply } = verb {
        if apply && manager.is_empty() {
            field_errors.push(errors::required("fieldManager", "is required for apply patch"));
        }
        if !apply && force.is_some() {
            field_errors.push(errors::forbidden("force", "may not be specified for non-apply patch"));
        }
    }
    field_errors.extend(validate_field_manager(manager, &errors::Path::root("fieldManager")));
    validate_dry_run(&dry_run, &mut field_errors);
    let field_validation = match validation {
        "Strict" => FieldValidation::Strict,
        "" | "Warn" => FieldValidation::Warn,
        "Ignore" => FieldValidation::Ignore,
        other => {
            field_errors.push(errors::not_supported(
                "fieldValidation",
                other,
                &["", "Ignore", "Strict", "Warn"],
            ));
            FieldValidation::Warn
        }
    };
    let kind = match verb {
        WriteVerb::Create => "CreateOptions",
        WriteVerb::Update => "UpdateOptions",
        WriteVerb::Patch { .. } => "PatchOptions",
    };
    reject_invalid(kind, field_errors)?;
    Ok(WriteOptions {
        manager: manager_name(manager, user_agent),
        field_validation,
        dry_run: !dry_run.is_empty(),
        force: force.unwrap_or(false),
    })
}

/// Validates the values of `dryRun`.
pub(crate) fn validate_dry_run(values: &[String], field_errors: &mut FieldErrors) {
    if values.iter().any(|value| value != "All") {
        field_errors.push(FieldError {
            field: "dryRun".to_owned(),
            kind: errors::ErrorKind::NotSupported,
            bad: BadValue::from(values),
            detail: "supported values: \"All\"".to_owned(),
        });
    }
}

/// Validates `orphanDependents` and `propagationPolicy`.
pub(crate) fn validate_propagation(
    orphan: Option<bool>,
    policy: Option<&str>,
    field_errors: &mut FieldErrors,
) {
    let Some(policy) = policy else { return };
    if orphan.is_some() {
        let detail = "orphanDependents and deletionPropagation cannot be both set";
        field_errors.push(errors::invalid("propagationPolicy", policy, detail));
    }
    if Propagation::parse(policy).is_none() {
        field_errors.push(errors::not_supported(
            "propagationPolicy",
            policy,
            &["Foreground", "Background", "Orphan", "nil"],
        ));
    }
}

/// Returns a 422 for the request's options if there are any errors.
pub(crate) fn reject_invalid(kind: &str, field_errors: FieldErrors) -> Result<(), ApiError> {
    field_errors.is_empty().ok_or_else(|| ApiError::invalid_options(kind, field_errors))
}
