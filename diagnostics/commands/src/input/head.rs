//! The `apiVersion` and `kind` of an object or list, read without parsing the rest.

use std::fmt;

use serde::de::{Error as _, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer as _};

/// The `apiVersion` and `kind` of an object. A field is empty if the object lacks it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) api_version: String,
    pub(super) kind: String,
}

impl Head {
    /// Reads until both fields are found or the text stops being a JSON object.
    pub(super) fn read(json: &[u8]) -> Self {
        let mut head = Self::default();
        // Syntax errors are reported when the object itself is parsed.
        let _ = serde_json::Deserializer::from_slice(json).deserialize_map(&mut head);
        head
    }

    pub(super) fn is_complete(&self) -> bool {
        !self.kind.is_empty() && !self.api_version.is_empty()
    }

    /// The API group, empty for the core group, and the version.
    pub(super) fn group_version(&self) -> (&str, &str) {
        self.api_version.rsplit_once('/').unwrap_or(("", &self.api_version))
    }

    /// The head of the items of a typed list such as `PodList`.
    pub(super) fn of_items(&self) -> Option<Self> {
        let kind = self.kind.strip_suffix("List").filter(|kind| !kind.is_empty())?;
        Some(Self { api_version: self.api_version.clone(), kind: kind.to_owned() })
    }
}

#[derive(Deserialize)]
#[serde(field_identifier, rename_all = "camelCase")]
enum Field {
    Kind,
    ApiVersion,
    #[serde(other)]
    Other,
}

impl<'de> Visitor<'de> for &mut Head {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(field) = map.next_key()? {
            match field {
                Field::Kind => self.kind = map.next_value()?,
                Field::ApiVersion => self.api_version = map.next_value()?,
                Field::Other => {
                    map.next_value::<IgnoredAny>()?;
                }
            }
            if self.is_complete() {
                // An error is the only way to stop the parser early.
                return Err(A::Error::custom("done"));
            }
        }
        Ok(())
    }
}
