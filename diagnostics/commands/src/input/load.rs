//! Loads the objects of a command from several files or with several queries.

use std::path::PathBuf;

use futures::future::join_all;
use kube::Client;
use parking_lot::Mutex;

use super::collect::{Item, Sink};
use super::error::DumpError;
use super::files::read;
use super::live::{FetchError, Fetched, Query, fetch};
use super::summary::Summary;
use crate::progress::Progress;

/// Like [`read`], but prints the progress and the notes about the input to standard error.
pub(crate) fn read_all(paths: &[PathBuf], sink: &mut Sink<'_>) -> Result<Summary, DumpError> {
    let progress = Progress::new("objects read");
    let summary = read(paths, &mut |item| {
        progress.add(1);
        sink(item)
    })?;
    drop(progress);
    for note in summary.notes() {
        eprintln!("note: {note}");
    }
    Ok(summary)
}

/// Sends the queries concurrently, and passes their objects to `sink`. Returns the outcomes in the order of the queries.
pub async fn fetch_all(
    client: &Client,
    queries: &[Query],
    sink: impl FnMut(Item<'_>) -> Result<(), serde_json::Error>,
) -> Vec<Result<Fetched, FetchError>> {
    let sink = &Mutex::new(sink);
    let mut requests = Vec::new();
    for query in queries {
        requests.push(async move { fetch(client, query, &mut |item: Item<'_>| sink.lock()(item)).await });
    }
    join_all(requests).await
}
