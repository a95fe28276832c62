//! Matches the selectors of a list, watch or collection delete against stored objects.
//!
//! `service_api` defines the grammar and the fields of each kind. This module parses an object only if a selector needs its body.

use std::borrow::Cow;
use std::cell::OnceCell;

use serde_json::Value;
use service_api::{fields, labels};

use crate::store::Stored;

use super::error::ApiError;
use super::object;
use super::resource_info::ResourceInfo;

/// The label selector and the field selector of a request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Selection {
    labels: labels::Selector,
    fields: fields::Selector,
}

impl Selection {
    /// Parses both selectors for a kind. Returns a 400 for a syntax error or an unsupported field.
    pub(crate) fn parse(info: &ResourceInfo, labels: &str, fields: &str) -> Result<Self, ApiError> {
        let mut out = Self::read(labels, fields)?;
        if info.group == "events.k8s.io" {
            // Selectors are matched against the stored Event, which has the field names of core/v1.
            for term in &mut out.fields.terms {
                if let Some(field) = term.field.strip_prefix("regarding.") {
                    term.field = format!("involvedObject.{field}");
                } else if term.field == "reportingController" {
                    "reportingComponent".clone_into(&mut term.field);
                }
            }
        }
        out.fields.check(info.kind).map_err(|e| ApiError::bad_request(e.to_string()))?;
        Ok(out)
    }

    /// Parses both selectors without checking their fields. Returns a 400 for a syntax error.
    pub(crate) fn read(labels: &str, fields: &str) -> Result<Self, ApiError> {
        let labels = labels::Selector::parse(labels).map_err(|e| ApiError::bad_request(e.to_string()))?;
        let fields = fields::Selector::parse(fields).map_err(|e| ApiError::bad_request(e.to_string()))?;
        Ok(Self { labels, fields })
    }

    /// Whether every object matches.
    pub(crate) fn is_everything(&self) -> bool {
        self.labels.is_empty() && self.fields.is_empty()
    }

    /// How many terms each object is compared with.
    pub(crate) fn terms(&self) -> usize {
        self.labels.requirements.len() + self.fields.terms.len()
    }

    /// Returns the object name if the field selector requires an exact name, so that a single read can replace a scan.
    pub(crate) fn single_name(&self) -> Option<&str> {
        self.fields.exact("metadata.name")
    }

    /// Whether the object matches. Its body is parsed only for fields other than the name and the namespace.
    pub(crate) fn matches(&self, info: &ResourceInfo, object: &Stored) -> bool {
        let label = |key: &str| {
            let found = object.labels.iter().find(|(k, _)| k.as_ref() == key);
            found.map(|(_, value)| value.as_ref())
        };
        if !self.labels.requirements.iter().all(|requirement| requirement.holds(label(&requirement.key))) {
            return false;
        }
        let body: OnceCell<Value> = OnceCell::new();
        self.fields.matches(|field| match field {
            "metadata.name" => Cow::Borrowed(&*object.name),
            "metadata.namespace" => Cow::Borrowed(&*object.namespace),
            other => {
                let selectable = info.fields.iter().find(|selectable| selectable.label == other);
                let body = body.get_or_init(|| object::parse(&object.body));
                selectable.map_or(Cow::Borrowed(""), |selectable| Cow::Owned((selectable.value)(body)))
            }
        })
    }
}
