//! Loads the objects of `proxy --dry-run` from a cluster or from files.

use std::path::PathBuf;

use kube::Client;
use service_client::objects::ObjectKind;
use service_commands::input::{self, FetchError, Fetched, Query, Summary};
use service_proxy::dump::Objects;

/// Why the objects cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InputError {
    /// The input cannot be read.
    #[error(transparent)]
    Read(#[from] input::DumpError),
    /// A list request failed.
    #[error(transparent)]
    List(#[from] FetchError),
    /// The server denied a list request, with this message.
    #[error("{0}")]
    Forbidden(String),
    /// The server lacks a required resource.
    #[error("the server does not serve {0}")]
    NotServed(String),
}

/// Lists the objects, in pages.
pub(super) async fn fetch(client: Client) -> Result<Objects, InputError> {
    let mut objects = Objects::default();
    let kinds = [ObjectKind::Services, ObjectKind::Slices, ObjectKind::Nodes, ObjectKind::Cidrs];
    let queries = kinds.map(|kind| Query::of(kind, None));
    let outcomes =
        input::fetch_all(&client, &queries, |item| objects.add(item.group, item.kind, item.json)).await;
    for (kind, fetched) in kinds.into_iter().zip(outcomes) {
        match fetched? {
            // A server before 1.33 has no ServiceCIDRs.
            Fetched::NotFound if kind != ObjectKind::Cidrs => {
                return Err(InputError::NotServed(kind.path()));
            }
            Fetched::Whole | Fetched::NotFound => {}
            Fetched::Refused(message) => return Err(InputError::Forbidden(message)),
        }
    }
    Ok(objects)
}

/// Reads the objects from files, directories and archives; `-` is standard input. Logs skipped input and missing kinds.
pub(super) fn read(paths: &[PathBuf]) -> Result<Objects, InputError> {
    let mut objects = Objects::default();
    let summary = input::read(paths, &mut |item| objects.add(item.group, item.kind, item.json));
    warn_about_input(&summary?);
    objects.warn_about_duplicates();
    Ok(objects)
}

fn warn_about_input(summary: &Summary) {
    for note in summary.notes() {
        tracing::warn!("{note}");
    }
    for (group, kind, effect) in [
        ("", "Service", "there are no Service rules"),
        ("discovery.k8s.io", "EndpointSlice", "the rules reject all Service traffic"),
        (
            "networking.k8s.io",
            "ServiceCIDR",
            "no rule drops traffic to unallocated cluster IPs in mode nftables",
        ),
    ] {
        if !summary.has(group, kind) {
            tracing::warn!("the input has no {kind}s, so {effect}");
        }
    }
}

/// Splits a comma-separated list into paths. If a file has exactly that name, including the commas, the list is not split.
pub(super) fn split_paths(list: &std::path::Path) -> Vec<PathBuf> {
    match list.to_str() {
        Some(text) if !list.exists() => text.split(',').map(PathBuf::from).collect(),
        _ => vec![list.to_owned()],
    }
}
