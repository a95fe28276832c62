//! Decodes the rest of a pod only if its metadata passes a filter.

use std::cell::RefCell;
use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, Error, IgnoredAny, MapAccess, Visitor};

use crate::objects::{PodMetaWire, PodWire};

/// Decodes the pod in `json`, and also returns whether `wanted` accepts its metadata. For an unwanted pod, only the metadata is decoded.
///
/// # Errors
/// Fails if a part that has to be decoded is invalid.
pub fn pod_if(
    json: &[u8],
    wanted: impl Fn(&PodMetaWire) -> bool,
) -> Result<(PodWire, bool), serde_json::Error> {
    let found = RefCell::new((PodWire::default(), true));
    let mut deserializer = serde_json::Deserializer::from_slice(json);
    let parse_result = deserializer
        .deserialize_map(PodVisitor { found: &found, wanted: &wanted })
        .and_then(|()| deserializer.end());
    let (pod, is_wanted) = found.into_inner();
    match parse_result {
        Err(error) if is_wanted => Err(error),
        _ => Ok((pod, is_wanted)),
    }
}

struct PodVisitor<'a, W> {
    /// Receives the decoded pod, and whether `wanted` accepted it.
    found: &'a RefCell<(PodWire, bool)>,
    wanted: &'a W,
}

impl<'de, W: Fn(&PodMetaWire) -> bool> Visitor<'de> for PodVisitor<'_, W> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a pod")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let (mut pod, mut has_metadata) = (PodWire::default(), false);
        while let Some(field) = map.next_key::<Field>()? {
            match field {
                Field::Metadata => {
                    pod.metadata = map.next_value()?;
                    has_metadata = true;
                    if !(self.wanted)(&pod.metadata) {
                        *self.found.borrow_mut() = (pod, false);
                        // An error is the only way to stop the parser early.
                        return Err(A::Error::custom("the remaining fields are not needed"));
                    }
                }
                Field::Spec => pod.spec = map.next_value()?,
                Field::Status => pod.status = map.next_value()?,
                Field::Other => {
                    map.next_value::<IgnoredAny>()?;
                }
            }
        }
        // If the pod had metadata, the filter has already accepted it.
        let is_wanted = has_metadata || (self.wanted)(&pod.metadata);
        *self.found.borrow_mut() = (pod, is_wanted);
        Ok(())
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
enum Field {
    Metadata,
    Spec,
    Status,
    #[serde(other)]
    Other,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(json: &str) -> Result<(PodWire, bool), serde_json::Error> {
        pod_if(json.as_bytes(), |metadata| metadata.namespace == "demo")
    }

    #[test]
    fn a_wanted_pod_is_decoded_fully_in_any_field_order() {
        let metadata_first = r#"{"kind":"Pod","metadata":{"namespace":"demo"},"spec":{"nodeName":"n"},"status":{"phase":"Running"}}"#;
        let metadata_last =
            r#"{"spec":{"nodeName":"n"},"status":{"phase":"Running"},"metadata":{"namespace":"demo"}}"#;
        for json in [metadata_first, metadata_last] {
            let (pod, wanted) = read(json).unwrap();
            assert_eq!(
                (pod.spec.node_name.as_str(), pod.status.phase.as_str(), wanted),
                ("n", "Running", true)
            );
        }
        assert!(!read("{}").unwrap().1);
    }

    #[test]
    fn only_the_metadata_of_an_unwanted_pod_is_decoded() {
        let (pod, wanted) = read(r#"{"metadata":{"namespace":"other","name":"a"},"spec": broken"#).unwrap();
        assert_eq!((pod.metadata.name.as_str(), wanted), ("a", false));
    }

    #[test]
    fn errors_in_a_wanted_pod_are_returned() {
        for json in [
            r#"{"metadata":{"namespace":"demo"},"spec": broken"#,
            r#"{"metadata":{"namespace":"demo"},"spec":{"nodeName":7}}"#,
            r#"{"metadata":{"namespace":"demo"}} {}"#,
            r#"{"metadata":7}"#,
            "[]",
        ] {
            assert!(read(json).is_err(), "{json}");
        }
    }
}
