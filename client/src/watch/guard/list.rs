//! The pages of a list, in the form that kube's watcher reads.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use kube::client::Body;
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::time::sleep;

use super::{Guard, is_before};
use crate::api::{RequestError, WatchError};
use crate::backoff::Backoff;
use crate::objects::partial;
use crate::protobuf::ListReader;
use crate::watch::request::{self, Page};

/// A protobuf response reaches the watcher in pages of this many bytes.
const PART: usize = 256 << 10;
/// The continue token between those pages. It never reaches the server.
const SAME_RESPONSE: &str = "same-response";
/// client-go's page size. It replaces the small ones that bound the memory of JSON pages.
const PROTOBUF_LIMIT: &str = "limit=500";

/// What one page passes on to the next.
#[derive(Default)]
pub(super) enum Listing {
    /// Nothing: the list has not begun, or is in JSON.
    #[default]
    Plain,
    /// The last response was protobuf.
    Protobuf,
    /// A protobuf response is partly read.
    Reading(Body, Box<ListReader>),
}

impl Guard {
    /// Whether the server's last response to a list request was protobuf.
    pub fn listed_in_protobuf(&self) -> bool {
        matches!(*self.listing.lock(), Listing::Protobuf | Listing::Reading(..))
    }

    /// The next page for the watcher.
    pub(super) async fn list(
        &self,
        client: &kube::Client,
        path: &str,
        query: &str,
        accept: &str,
    ) -> Result<Bytes, WatchError> {
        let body = self.next_page(client, path, query, &self.accept(accept)).await?;
        self.answered();
        let ListMeta { resource_version, r#continue } = list_meta(&body)?;
        check_width(&resource_version);
        let mut known = self.known.lock();
        if is_before(&resource_version, &known.version) {
            known.restored = true;
            known.version.clear();
        }
        if r#continue.is_none_or(|token| token.is_empty()) {
            (known.version, known.opened, known.check) = (resource_version, None, false);
            known.lost = false;
        }
        Ok(body)
    }

    async fn next_page(
        &self,
        client: &kube::Client,
        path: &str,
        query: &str,
        accept: &str,
    ) -> Result<Bytes, WatchError> {
        let continues = query.split('&').any(|part| part.starts_with("continue="));
        let larger =
            || query.replacen(&format!("&limit={}", self.kind.page_size()), &format!("&{PROTOBUF_LIMIT}"), 1);
        let listing = std::mem::take(&mut *self.listing.lock());
        let query = match listing {
            Listing::Reading(body, reader) if continues => return self.next_part(body, reader).await,
            Listing::Protobuf if continues => larger(),
            _ => query.to_owned(),
        };
        let (uri, mut backoff) = (format!("{path}?{}", query.trim_start_matches('&')), Backoff::default());
        loop {
            match request::page(client, &uri, accept).await {
                Ok(Page::Protobuf(body)) => return self.next_part(body, Box::default()).await,
                Ok(Page::Json(body)) if self.texts.load(Ordering::Relaxed) => {
                    return Ok(of_texts(&body).unwrap_or(body));
                }
                Ok(Page::Json(body)) => return Ok(body),
                // An error would make the watcher request the earlier pages again.
                Err(WatchError::Refused(busy @ RequestError::Busy { .. })) if continues => {
                    let wait = backoff.after(&busy);
                    self.observer.failed(self.kind, &busy.into(), wait);
                    sleep(wait).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn next_part(&self, mut body: Body, mut reader: Box<ListReader>) -> Result<Bytes, WatchError> {
        let more = request::read_part(&mut body, PART, |data| reader.push(data).map_err(unreadable)).await?;
        let token = if more {
            SAME_RESPONSE.to_owned()
        } else {
            reader.finish().map_err(unreadable)?;
            reader.list.metadata.r#continue.clone()
        };
        let page = self.bypass.page(&mut reader, &token);
        *self.listing.lock() = if more { Listing::Reading(body, reader) } else { Listing::Protobuf };
        Ok(page)
    }
}

fn unreadable(error: impl std::fmt::Display) -> WatchError {
    WatchError::Unreadable(error.to_string())
}

/// The metadata of a list.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct ListMeta {
    pub(super) resource_version: String,
    r#continue: Option<String>,
}

/// Rejects a body without a version: as an empty list, it would make all objects count as deleted.
pub(super) fn list_meta(body: &[u8]) -> Result<ListMeta, WatchError> {
    let meta: ListMeta = partial::metadata(body).map_err(unreadable)?;
    if meta.resource_version.is_empty() {
        return Err(WatchError::Unreadable("the list has no resourceVersion".to_owned()));
    }
    Ok(meta)
}

/// The list with each object as a JSON string, if it is a list.
fn of_texts(body: &[u8]) -> Option<Bytes> {
    #[derive(Deserialize)]
    struct Objects<'a> {
        #[serde(borrow)]
        metadata: &'a RawValue,
        #[serde(borrow)]
        items: Vec<&'a RawValue>,
    }
    let list: Objects<'_> = serde_json::from_slice(body).ok()?;
    let items: Vec<&str> = list.items.iter().map(|item| item.get()).collect();
    serde_json::to_vec(&serde_json::json!({"metadata": list.metadata, "items": items})).ok().map(Bytes::from)
}

/// The controllers store versions as 64-bit numbers, like etcd. Logs once if the server's do not fit.
fn check_width(version: &str) {
    static LOGGED: AtomicBool = AtomicBool::new(false);
    if version.parse::<u64>().is_err() && !LOGGED.swap(true, Ordering::Relaxed) {
        tracing::error!(
            version,
            "the API server's resource versions are not 64-bit integers; the controllers do not support this storage backend"
        );
    }
}
