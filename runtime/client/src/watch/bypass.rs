//! Carries protobuf objects past kube's watcher, which parses only JSON.
//!
//! The watcher needs only event types, resource versions and continue tokens. It receives them as JSON, with a placeholder instead of the
//! objects of each event or page. The encoded objects are stored in the watch's state (`Guard`) until the watcher yields the placeholder.

use std::{borrow::Cow, fmt, marker::PhantomData};

use bytes::Bytes;
use kube::{
    Resource,
    core::{ClusterResourceScope, ObjectMeta},
};
use prost::Message as _;
use serde::{
    Deserialize, Deserializer,
    de::{
        self, MapAccess, SeqAccess, Visitor,
        value::{MapAccessDeserializer, SeqAccessDeserializer, StrDeserializer},
    },
};
use serde_json::json;

use super::line::Line;
use crate::{
    objects::IdentityWire,
    protobuf::{DecodeError, Envelope, Event, List},
    status::status_as_json,
};

/// The objects behind a placeholder.
pub(crate) type Batch = Vec<Bytes>;

/// Moves the items of a page to `batch`, and returns a JSON page with a placeholder for the watcher.
pub(super) fn page(body: &Bytes, batch: &mut Batch) -> Result<Bytes, DecodeError> {
    let envelope = Envelope::open(body)?;
    let List { metadata, items } = List::decode(envelope.raw)?;
    *batch = items;
    let metadata = json!({"resourceVersion": metadata.resource_version, "continue": metadata.r#continue});
    Ok(json!({"metadata": metadata, "items": [[""]]}).to_string().into())
}

/// Moves the object of an event to `batch`, and returns the event as JSON for the watcher.
pub(super) fn event(frame: Bytes, batch: &mut Batch) -> Result<Line, DecodeError> {
    let event = Event::decode(frame)?;
    let envelope = Envelope::open(&event.object.raw)?;
    let version = IdentityWire::salvage(&envelope.raw).resource_version;
    let (object, bookmark) = match event.r#type.as_str() {
        "ADDED" | "MODIFIED" | "DELETED" => {
            *batch = vec![envelope.raw];
            (json!([version]).to_string(), None)
        }
        "BOOKMARK" if !version.is_empty() => {
            let (api_version, kind) = (envelope.types.api_version, envelope.types.kind);
            let object =
                json!({"apiVersion": api_version, "kind": kind, "metadata": {"resourceVersion": version}});
            (object.to_string(), Some(version))
        }
        "ERROR" => (status_as_json(&event.object.raw)?, None),
        _ => return Err(DecodeError::NotAnEvent),
    };
    Ok(Line::new(&json!(event.r#type).to_string(), &object, bookmark))
}

/// What kube's watcher decodes.
#[derive(Clone, Debug)]
#[allow(
    clippy::large_enum_variant,
    reason = "`Object` also contains an `ObjectMeta`, so the variants are similar in size"
)]
pub(super) enum Item<O> {
    /// An object of a JSON response.
    Object(O),
    /// A placeholder for protobuf objects, written as `["RESOURCE_VERSION"]`.
    Placeholder(ObjectMeta),
}

impl<'de, O: Deserialize<'de>> Deserialize<'de> for Item<O> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ItemVisitor(PhantomData))
    }
}

struct ItemVisitor<O>(PhantomData<O>);

impl<'de, O: Deserialize<'de>> Visitor<'de> for ItemVisitor<O> {
    type Value = Item<O>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Item<O>, A::Error> {
        O::deserialize(MapAccessDeserializer::new(map)).map(Item::Object)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Item<O>, E> {
        O::deserialize(StrDeserializer::new(text)).map(Item::Object)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, sequence: A) -> Result<Item<O>, A::Error> {
        let [version] = <[String; 1]>::deserialize(SeqAccessDeserializer::new(sequence))?;
        Ok(Item::Placeholder(ObjectMeta { resource_version: Some(version), ..ObjectMeta::default() }))
    }
}

impl<O: Resource<DynamicType = ()>> Resource for Item<O> {
    type DynamicType = ();
    type Scope = ClusterResourceScope;

    fn kind((): &()) -> Cow<'_, str> {
        O::kind(&())
    }

    fn group((): &()) -> Cow<'_, str> {
        O::group(&())
    }

    fn version((): &()) -> Cow<'_, str> {
        O::version(&())
    }

    fn plural((): &()) -> Cow<'_, str> {
        O::plural(&())
    }

    fn metadata_api() -> bool {
        O::metadata_api()
    }

    fn meta(&self) -> &ObjectMeta {
        match self {
            Self::Object(object) => object.meta(),
            Self::Placeholder(meta) => meta,
        }
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        match self {
            Self::Object(object) => object.meta_mut(),
            Self::Placeholder(meta) => meta,
        }
    }
}
