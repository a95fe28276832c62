//! Carries protobuf objects past kube's watcher, which parses only JSON.
//!
//! The watcher needs nothing but event types, resource versions and continue tokens. It gets those as JSON, with a
//! placeholder for each event or page. The objects wait in a queue, still encoded, until their placeholder comes out.

use std::{borrow::Cow, collections::VecDeque, fmt, marker::PhantomData};

use bytes::Bytes;
use kube::{
    Resource,
    core::{ClusterResourceScope, ObjectMeta},
};
use parking_lot::Mutex;
use prost::Message as _;
use serde::{
    Deserialize, Deserializer,
    de::{
        self, MapAccess, SeqAccess, Visitor,
        value::{MapAccessDeserializer, SeqAccessDeserializer, StrDeserializer},
    },
};
use serde_json::json;

use crate::objects::messages::Identified;
use crate::{
    protobuf::{DecodeError, Envelope, Event, ListReader},
    status::status_as_json,
};

/// The objects behind one placeholder.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) objects: Vec<Bytes>,
    /// Whether they are `PartialObjectMetadata`.
    pub(super) partial: bool,
}

/// The queue of one watcher.
#[derive(Debug, Default)]
pub(super) struct Bypass(Mutex<VecDeque<Batch>>);

impl Bypass {
    /// Queues the items that have arrived. Returns the page for the watcher, with this continue token.
    pub(super) fn page(&self, reader: &mut ListReader, token: &str) -> Bytes {
        let objects = std::mem::take(&mut reader.list.items);
        self.0.lock().push_back(Batch { objects, partial: reader.envelope.is_partial() });
        let metadata = json!({"resourceVersion": reader.list.metadata.resource_version, "continue": token});
        json!({"metadata": metadata, "items": [[""]]}).to_string().into()
    }

    /// Queues the object of an event. Returns the line for the watcher.
    pub(super) fn event(&self, event: Bytes) -> Result<Bytes, DecodeError> {
        let event = Event::decode(event)?;
        let envelope = Envelope::open(&event.object.raw)?;
        let version = Identified::salvage(&envelope.raw).resource_version;
        let object = match event.r#type.as_str() {
            "ADDED" | "MODIFIED" | "DELETED" => {
                self.0
                    .lock()
                    .push_back(Batch { partial: envelope.is_partial(), objects: vec![envelope.raw] });
                serde_json::to_string(&[version]).unwrap_or_default()
            }
            "BOOKMARK" if !version.is_empty() => {
                let (api_version, kind) = (envelope.types.api_version, envelope.types.kind);
                json!({"apiVersion": api_version, "kind": kind, "metadata": {"resourceVersion": version}})
                    .to_string()
            }
            "ERROR" => status_as_json(&event.object.raw)?,
            _ => return Err(DecodeError::NotAnEvent),
        };
        Ok([r#"{"type":""#, &event.r#type, r#"","object":"#, &object, "}\n"].concat().into())
    }

    /// The objects of the oldest placeholder.
    pub(super) fn pop(&self) -> Batch {
        self.0.lock().pop_front().unwrap_or_default()
    }

    /// Drops what remains of a response that the watcher abandoned.
    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }
}

/// What kube's watcher decodes.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "an object holds metadata too")]
pub(super) enum Item<O> {
    /// An object of a JSON response.
    Object(O),
    /// Written as `["RESOURCE_VERSION"]`.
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
