//! Decodes an object's metadata without parsing the rest of the object.
//!
//! The API server sends the metadata near the start of an object. The metadata is enough to decide whether an event or a response is
//! relevant, so an EndpointSlice of a hundred endpoints can be dropped without parsing the endpoints. This module only stops the parser
//! early. The caller decides what is relevant.

mod pod;

pub use self::pod::pod_if;

use std::cell::RefCell;
use std::fmt;
use std::marker::PhantomData;

use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, Visitor};

/// The metadata of the object in `json`; the default if it has none.
///
/// # Errors
/// Fails if the metadata, or the text before it, cannot be decoded.
pub fn metadata<M: Default + for<'de> Deserialize<'de>>(json: &[u8]) -> Result<M, serde_json::Error> {
    let found = RefCell::new(None);
    let seed = MetadataSeed { found: &found, marker: PhantomData };
    let parse_result = seed.deserialize(&mut serde_json::Deserializer::from_slice(json));
    match (found.into_inner(), parse_result) {
        (Some(metadata), _) => Ok(metadata),
        (None, Ok(())) => Ok(M::default()),
        (None, Err(error)) => Err(error),
    }
}

struct MetadataSeed<'a, M> {
    found: &'a RefCell<Option<M>>,
    marker: PhantomData<M>,
}

impl<'de, M: Deserialize<'de>> DeserializeSeed<'de> for MetadataSeed<'_, M> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_map(self)
    }
}

impl<'de, M: Deserialize<'de>> Visitor<'de> for MetadataSeed<'_, M> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(key) = map.next_key::<Key>()? {
            if key.is_metadata {
                *self.found.borrow_mut() = Some(map.next_value()?);
                // An error is the only way to stop the parser early.
                return Err(A::Error::custom("the remaining fields are not needed"));
            }
            map.next_value::<IgnoredAny>()?;
        }
        Ok(())
    }
}

/// A key of the object; the text itself is not kept.
struct Key {
    is_metadata: bool,
}

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct KeyVisitor;
        impl Visitor<'_> for KeyVisitor {
            type Value = Key;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a key")
            }
            fn visit_str<E>(self, key: &str) -> Result<Key, E> {
                Ok(Key { is_metadata: key == "metadata" })
            }
        }
        deserializer.deserialize_str(KeyVisitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::MetaWire;

    #[test]
    fn the_text_after_the_metadata_is_not_parsed() {
        let json = br#"{"kind":"X","metadata":{"name":"a","resourceVersion":"7"},"endpoints":[ broken"#;
        let meta: MetaWire = metadata(json).unwrap();
        assert_eq!((meta.name.as_str(), meta.resource_version.as_str()), ("a", "7"));
    }

    #[test]
    fn metadata_may_be_last_or_missing() {
        let last: MetaWire =
            metadata(br#"{"endpoints":[{"metadata":{"name":"no"}}],"metadata":{"name":"a"}}"#).unwrap();
        assert_eq!(last.name, "a");
        assert_eq!(metadata::<MetaWire>(b"{}").unwrap().name, "");
        assert!(metadata::<MetaWire>(b"[]").is_err());
        assert!(metadata::<MetaWire>(br#"{"metadata":3}"#).is_err());
        assert!(metadata::<MetaWire>(br#"{"kind":"#).is_err());
    }
}
