//! The options of a delete, from the query or the body.

use serde_json::Value;
use service_api::errors::FieldErrors;

use crate::decode::Media;
use crate::registry::error::ApiError;
use crate::registry::options::{DeleteOptions, Preconditions, Propagation};

use super::body;
use super::params::{Query, reject_invalid, validate_dry_run, validate_propagation};

/// `DeleteOptions` as the client sent them, before validation.
#[derive(Debug, Default, serde::Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct RawDeleteOptions {
    kind: Option<String>,
    grace_period_seconds: Option<i64>,
    preconditions: Option<RawPreconditions>,
    orphan_dependents: Option<bool>,
    propagation_policy: Option<String>,
    dry_run: Option<Vec<String>>,
}

#[derive(Debug, Default, serde::Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RawPreconditions {
    uid: Option<String>,
    resource_version: Option<String>,
}

impl RawDeleteOptions {
    /// Reads the options from a query.
    pub(crate) fn from_query(query: &Query<'_>) -> Result<Self, ApiError> {
        Ok(Self {
            kind: None,
            grace_period_seconds: query.number("gracePeriodSeconds")?,
            preconditions: None,
            orphan_dependents: query.flag("orphanDependents"),
            propagation_policy: query.get("propagationPolicy").map(str::to_owned),
            dry_run: Some(query.all("dryRun")),
        })
    }

    /// Reads the options from a body.
    pub(crate) fn from_body(bytes: &[u8], media: Media) -> Result<Self, ApiError> {
        let value = body::value(bytes, media, "meta.k8s.io/v1", "DeleteOptions").map_err(|detail| {
            let shown = String::from_utf8_lossy(bytes);
            ApiError::bad_request(format!("{detail} ({})", shown.chars().take(64).collect::<String>()))
        })?;
        Self::from_value(value)
    }

    /// Reads the options from a parsed body, or from a field of a parsed body.
    pub(crate) fn from_value(value: Value) -> Result<Self, ApiError> {
        let raw: Self = match value {
            Value::Null => Ok(Self::default()),
            Value::Object(_) => serde_json::from_value(value).map_err(|error| error.to_string()),
            _ => Err("delete options must be an object".to_owned()),
        }
        .map_err(ApiError::bad_request)?;
        match raw.kind.as_deref() {
            None | Some("" | "DeleteOptions") => Ok(raw),
            Some(other) => Err(ApiError::bad_request(format!(
                "decoded object cannot be converted to DeleteOptions: it is of kind {other}"
            ))),
        }
    }

    /// Validates the options and their combination.
    pub(crate) fn check(self) -> Result<DeleteOptions, ApiError> {
        let mut field_errors = FieldErrors::new();
        validate_propagation(self.orphan_dependents, self.propagation_policy.as_deref(), &mut field_errors);
        let dry_run = self.dry_run.unwrap_or_default();
        validate_dry_run(&dry_run, &mut field_errors);
        reject_invalid("DeleteOptions", field_errors)?;
        let orphan = self
            .orphan_dependents
            .map(|orphan| if orphan { Propagation::Orphan } else { Propagation::Background });
        let preconditions = self.preconditions.unwrap_or_default();
        Ok(DeleteOptions {
            grace_seconds: self.grace_period_seconds,
            preconditions: Preconditions {
                uid: preconditions.uid,
                resource_version: preconditions.resource_version,
            },
            propagation: self.propagation_policy.as_deref().and_then(Propagation::parse).or(orphan),
            // With `orphanDependents=false`, a deletion that is not complete yet gets the status code 202.
            waits: self.orphan_dependents == Some(false),
            dry_run: !dry_run.is_empty(),
        })
    }
}
