//! The values that JSON and protobuf represent differently: times, string maps and nulls.

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::ops::{Deref, DerefMut};

use bytes::{Buf, BufMut};
use jiff::Timestamp;
use prost::encoding::{self, DecodeContext, WireType};
use prost::{DecodeError, Message};
use serde::de::value::MapAccessDeserializer;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

/// Deserializes a value that may be `null`, which stands for the default.
pub fn nullable<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

/// Deserializes a list that the API may omit or set to `null`.
pub fn list<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Vec<T>, D::Error> {
    nullable(deserializer)
}

/// Deserializes a struct only from an object. A derived `Deserialize` also accepts an array, so `spec: []` would look like a Service that
/// has released its values.
pub(super) fn object<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<T, D::Error> {
    struct ObjectVisitor<T>(PhantomData<T>);
    impl<'de, T: Deserialize<'de>> Visitor<'de> for ObjectVisitor<T> {
        type Value = T;
        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object")
        }
        fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<T, A::Error> {
            T::deserialize(MapAccessDeserializer::new(map))
        }
    }
    deserializer.deserialize_map(ObjectVisitor(PhantomData))
}

/// A time in whole seconds. It may be absent, which is `null` in JSON and an empty message in protobuf. An invalid time counts as absent.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Time {
    #[prost(int64, optional, tag = 1)]
    seconds: Option<i64>,
}

impl Time {
    /// The time, unless it is absent.
    #[must_use]
    pub fn timestamp(self) -> Option<Timestamp> {
        Timestamp::from_second(self.seconds?).ok()
    }

    /// The seconds since 1970, unless the time is absent.
    #[must_use]
    pub fn unix_seconds(self) -> Option<i64> {
        self.timestamp().map(Timestamp::as_second)
    }
}

/// Parses RFC 3339.
impl From<&str> for Time {
    fn from(text: &str) -> Self {
        Self { seconds: text.parse().ok().map(Timestamp::as_second) }
    }
}

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Option::<String>::deserialize(deserializer)?.as_deref().map_or_default(Self::from))
    }
}

/// A key and its value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Pair(pub String, pub String);

/// This is not derived, because the value of an annotation need not be UTF-8.
impl Message for Pair {
    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        ctx: DecodeContext,
    ) -> Result<(), DecodeError> {
        match tag {
            1 => encoding::string::merge(wire_type, &mut self.0, buf, ctx),
            2 => {
                let mut value = Vec::new();
                encoding::bytes::merge(wire_type, &mut value, buf, ctx)?;
                self.1 = to_string_lossy(value);
                Ok(())
            }
            _ => encoding::skip_field(wire_type, tag, buf, ctx),
        }
    }

    fn encode_raw(&self, buf: &mut impl BufMut) {
        encoding::string::encode(1, &self.0, buf);
        encoding::string::encode(2, &self.1, buf);
    }

    fn encoded_len(&self) -> usize {
        encoding::string::encoded_len(1, &self.0) + encoding::string::encoded_len(2, &self.1)
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

/// Replaces each byte that is not valid UTF-8 with U+FFFD, as Go's JSON encoder does.
pub(super) fn to_string_lossy(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).unwrap_or_else(|error| {
        let chunks = error.as_bytes().utf8_chunks();
        chunks
            .flat_map(|chunk| {
                chunk.valid().chars().chain(chunk.invalid().iter().map(|_| char::REPLACEMENT_CHARACTER))
            })
            .collect()
    })
}

/// Labels, annotations or a selector. JSON is sorted by key while it is decoded, and the API server sends protobuf in that order.
///
/// It dereferences to a `Vec`, which makes it a repeated field for prost.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pairs(pub Vec<Pair>);

impl Pairs {
    /// The value of `key`.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&str> {
        self.iter().find(|pair| pair.0 == key).map(|pair| pair.1.as_str())
    }

    /// The pairs as a map.
    #[must_use]
    pub fn into_map(self) -> BTreeMap<String, String> {
        self.0.into_iter().map(|Pair(key, value)| (key, value)).collect()
    }
}

impl Deref for Pairs {
    type Target = Vec<Pair>;

    fn deref(&self) -> &Vec<Pair> {
        &self.0
    }
}

impl DerefMut for Pairs {
    fn deref_mut(&mut self) -> &mut Vec<Pair> {
        &mut self.0
    }
}

impl<'a> IntoIterator for &'a Pairs {
    type Item = &'a Pair;
    type IntoIter = std::slice::Iter<'a, Pair>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.iter()
    }
}

impl<'de> Deserialize<'de> for Pairs {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct PairsVisitor;
        impl<'de> Visitor<'de> for PairsVisitor {
            type Value = Pairs;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a map of strings")
            }
            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Pairs, A::Error> {
                let mut pairs = Vec::with_capacity(map.size_hint().unwrap_or(8));
                while let Some((key, value)) = map.next_entry::<String, Option<String>>()? {
                    pairs.push(Pair(key, value.unwrap_or_default()));
                }
                pairs.sort();
                Ok(Pairs(pairs))
            }
            fn visit_unit<E>(self) -> Result<Pairs, E> {
                Ok(Pairs::default())
            }
        }
        deserializer.deserialize_any(PairsVisitor)
    }
}
