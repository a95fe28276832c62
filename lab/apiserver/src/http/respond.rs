//! Builds the responses to successful requests: the status code, the media type, warnings, and the body in the requested format.

use std::fmt::Write as _;
use std::sync::Arc;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use futures::stream;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Response, StatusCode};
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::registry::object;
use crate::registry::resource_info::ResourceInfo;
use crate::registry::strategy::Strategy;
use crate::registry::table::Table;
use crate::registry::verbs::{Page, ResponseBody};
use crate::store::Stored;

use super::encode::{ListMeta, ListWriter, partial, put_item, put_value, stored_text, value_text};
use super::errors::status_value;
use super::negotiate::{Format, Rendering, Shape};
use super::table::{self, Include};

/// A list that is larger than this many bytes is sent in chunks of about this size.
const CHUNK_BYTES: usize = 128 * 1024;

/// The options for rendering an object or a list.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RenderOptions {
    /// The negotiated format and shape.
    pub(crate) rendering: Rendering,
    /// How much of the object a table row includes.
    pub(crate) include: Include,
    /// The current time, for the ages in tables.
    pub(crate) now: Timestamp,
    /// Converts a stored object into the served representation, if the two differ.
    pub(crate) show: Option<fn(&Value) -> Value>,
    /// The requested version of a custom resource.
    pub(crate) api_version: Option<&'static str>,
}

/// Converts a custom resource to another version by replacing its `apiVersion`, as the CRD conversion strategy `None` does.
pub(crate) fn in_version(mut object: Value, api_version: Option<&str>) -> Value {
    if let Some(api_version) = api_version {
        object["apiVersion"] = api_version.into();
    }
    object
}

impl RenderOptions {
    /// Whether objects are served exactly as they are stored.
    pub(crate) fn is_verbatim(&self) -> bool {
        self.show.is_none() && self.api_version.is_none()
    }

    /// Converts a stored object into the served representation.
    fn served_form(&self, object: Value) -> Value {
        match self.show {
            Some(show) => show(&object),
            None => in_version(object, self.api_version),
        }
    }

    /// Converts a stored object into the requested shape, which for a table is one row. The cells are read from the stored form,
    /// because the served form may rename its fields.
    fn item(&self, table: &Table, object: Value) -> Value {
        let version = self.rendering.meta_version();
        match self.rendering.shape {
            Shape::Object => self.served_form(object),
            Shape::Metadata | Shape::MetadataList => partial(&self.served_form(object), version),
            Shape::Table => {
                table::row((table.row)(&object, self.now), self.served_form(object), self.include, version)
            }
        }
    }

    /// Renders a stored object that is not part of a list. A table gets the object's resource version.
    pub(crate) fn single(&self, info: &ResourceInfo, object: Value, with_columns: bool) -> Value {
        if self.rendering.shape != Shape::Table {
            return self.item(info.table, object);
        }
        let version = object.pointer("/metadata/resourceVersion");
        let metadata = version.map_or_else(|| json!({}), |version| json!({ "resourceVersion": version }));
        let rows = [self.item(info.table, object)];
        table::table(info, &metadata, &rows, with_columns, self.rendering.meta_version())
    }
}

/// Returns a response with the given body.
pub(crate) fn text(code: StatusCode, content_type: &'static str, body: impl Into<Body>) -> Response<Body> {
    let mut response = Response::new(body.into());
    *response.status_mut() = code;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// Returns the response for a document, such as `/version`, that cannot be requested as a table or as metadata only.
pub(crate) fn document(value: &Value, rendering: Rendering) -> Response<Body> {
    let body = value_text(value, rendering.format, rendering.pretty);
    text(StatusCode::OK, rendering.format.content_type(), body)
}

/// Returns the response to a request for one object.
pub(crate) fn single(
    info: &ResourceInfo,
    response: &ResponseBody,
    code: StatusCode,
    render_options: RenderOptions,
) -> Response<Body> {
    let Rendering { format, pretty, shape, .. } = render_options.rendering;
    let render = |object: Value| value_text(&render_options.single(info, object, true), format, pretty);
    let body = match response {
        ResponseBody::Status(status) => value_text(&status_value(status), format, pretty),
        ResponseBody::Stored(stored) if shape == Shape::Object && render_options.is_verbatim() => {
            stored_text(&stored.body, format, pretty)
        }
        ResponseBody::Stored(stored) => render(object::parse(&stored.body)),
        ResponseBody::Value(value) => render(value.clone()),
    };
    text(code, format.content_type(), body)
}

/// Returns the response to a request for a collection. Each stored body starts with `prefix`.
pub(crate) fn list(
    info: &ResourceInfo,
    prefix: &str,
    page: Page,
    render_options: RenderOptions,
) -> Response<Body> {
    let meta =
        ListMeta { revision: page.revision, continue_token: page.continue_token, remaining: page.remaining };
    let Rendering { format, pretty, shape, .. } = render_options.rendering;
    let items = Items {
        strategy: Arc::clone(&info.strategy),
        table: info.table,
        prefix: prefix.to_owned(),
        as_stored: shape == Shape::Object && render_options.is_verbatim() && !info.strategy.decorates(),
        render_options,
    };
    let (mut head, items_field) = envelope(info, render_options.rendering, &meta);
    if format == Format::Json && !pretty {
        // Remove the closing brace of the envelope, so that the items can be appended.
        let mut text = head.to_string();
        text.pop();
        let _ = write!(text, ",\"{items_field}\":[");
        return streamed(&text, items, page.objects);
    }
    head[items_field] = page.objects.iter().map(|stored| items.value(stored)).collect();
    text(StatusCode::OK, format.content_type(), value_text(&head, format, pretty))
}

/// Returns a list without its items, and the name of the JSON field that the items belong in.
fn envelope(info: &ResourceInfo, rendering: Rendering, meta: &ListMeta) -> (Value, &'static str) {
    let meta = meta.value();
    let version = rendering.meta_version();
    match rendering.shape {
        Shape::Object => {
            let kind = format!("{}List", info.kind);
            (json!({ "kind": kind, "apiVersion": info.api_version(), "metadata": meta }), "items")
        }
        Shape::Metadata | Shape::MetadataList => {
            let kind = "PartialObjectMetadataList";
            (json!({ "kind": kind, "apiVersion": version, "metadata": meta }), "items")
        }
        Shape::Table => (
            json!({
                "kind": "Table", "apiVersion": version, "metadata": meta,
                "columnDefinitions": table::columns(info.table),
            }),
            "rows",
        ),
    }
}

/// How the items of a list are written.
struct Items {
    strategy: Arc<dyn Strategy>,
    table: &'static Table,
    /// The prefix of each stored body.
    prefix: String,
    /// Whether the stored bytes can be sent unchanged.
    as_stored: bool,
    render_options: RenderOptions,
}

impl Items {
    fn value(&self, stored: &Stored) -> Value {
        let mut object = object::parse(&stored.body);
        self.strategy.on_read(&mut object);
        let item = self.render_options.item(self.table, object);
        match self.render_options.rendering.shape {
            Shape::Object if self.render_options.api_version.is_none() => without_type_meta(item),
            _ => item,
        }
    }

    fn write_item(&self, stored: &Stored, out: &mut BytesMut) {
        if self.as_stored {
            put_item(out, &stored.body, &self.prefix);
        } else {
            put_value(out, &self.value(stored));
        }
    }
}

/// Removes `kind` and `apiVersion`, which list items do not have.
fn without_type_meta(mut object: Value) -> Value {
    if let Some(map) = object.as_object_mut() {
        map.remove("kind");
        map.remove("apiVersion");
    }
    object
}

/// Writes a list item by item, and streams it if it is long.
fn streamed(head: &str, items: Items, objects: Vec<Arc<Stored>>) -> Response<Body> {
    let size: usize = objects.iter().map(|stored| stored.body.len() + 1).sum();
    let mut writer = ListWriter::new(head, size.min(CHUNK_BYTES) + head.len() + 16);
    let content_type = Format::Json.content_type();
    if size <= CHUNK_BYTES {
        for stored in &objects {
            items.write_item(stored, writer.item());
        }
        return text(StatusCode::OK, content_type, writer.finish());
    }
    let mut rest = objects.into_iter();
    let mut writer = Some(writer);
    let chunks = std::iter::from_fn(move || {
        let current = writer.as_mut()?;
        for stored in rest.by_ref() {
            items.write_item(&stored, current.item());
            if current.pending() >= CHUNK_BYTES {
                return Some(current.take());
            }
        }
        writer.take().map(ListWriter::finish)
    });
    let chunks = stream::iter(chunks.map(Ok::<Bytes, !>));
    text(StatusCode::OK, content_type, Body::from_stream(chunks))
}
