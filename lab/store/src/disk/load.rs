//! Loads all objects at startup, and verifies that none is missing.
//!
//! The objects are checked against:
//!
//! - The summary: a database record with the count and checksum of all objects.
//! - The head: a separate file with the last committed revision.

use std::{
    panic::{self, AssertUnwindSafe},
    path::Path,
    sync::mpsc::{SyncSender, sync_channel},
    thread,
};

use fjall::{Database, Keyspace};

use super::{
    head::{self, Head, Phase},
    opening::{self, corrupted, panic_text},
    record::{self, Summary},
};
use crate::{backend::Loaded, error::StoreError, types::ResourceId};

/// The number of records in each chunk that the reading thread sends to the parsing thread.
const CHUNK: usize = 256;

/// An open database that was verified to be complete.
pub(super) struct Contents {
    pub(super) database: Database,
    pub(super) objects: Keyspace,
    pub(super) summary: Summary,
}

/// Opens the database, passes every object to `accept_object`, and checks the loaded objects against the summary and the head.
pub(super) fn load(
    path: &Path,
    resource_names: &[String],
    head: Head,
    accept_object: &mut dyn FnMut(Loaded) -> Result<(), String>,
) -> Result<Contents, StoreError> {
    let (database, objects) = opening::open(path)?;
    let (stored_summary, computed) = read_all(path, &objects, resource_names, accept_object)?;
    let summary = match stored_summary {
        Some(summary) => summary,
        None if computed.count == 0 => Summary::default(),
        None => return Err(corrupted(path, "the summary record is missing".to_owned())),
    };
    if (summary.count, summary.digest) != (computed.count, computed.digest) {
        let what = format!(
            "checksum mismatch: found {} objects, and the summary of revision {} counts {} objects",
            computed.count, summary.revision, summary.count
        );
        return Err(corrupted(path, what));
    }
    check_head(path, head, summary)?;
    Ok(Contents { database, objects, summary })
}

/// Reads all records. Returns the stored summary, and the summary that was computed from the records.
fn read_all(
    path: &Path,
    objects: &Keyspace,
    resource_names: &[String],
    accept_object: &mut dyn FnMut(Loaded) -> Result<(), String>,
) -> Result<(Option<Summary>, Summary), StoreError> {
    let mut computed = Summary::default();
    thread::scope(|scope| {
        let (sender, chunks) = sync_channel(8);
        let computed = &mut computed;
        let reader = scope.spawn(move || {
            panic::catch_unwind(AssertUnwindSafe(|| {
                read_records(path, objects, resource_names, computed, &sender)
            }))
            .unwrap_or_else(|cause| Err(corrupted(path, panic_text(&*cause))))
        });
        for loaded in chunks.into_iter().flatten() {
            let record_name =
                [&resource_names[usize::from(loaded.resource.0)], &*loaded.namespace, &*loaded.name]
                    .join("/");
            accept_object(loaded).map_err(|what| corrupted(path, format!("record {record_name}: {what}")))?;
        }
        reader.join().unwrap_or_else(|cause| Err(corrupted(path, panic_text(&*cause))))
    })
    .map(|stored_summary| (stored_summary, computed))
}

fn read_records(
    path: &Path,
    objects: &Keyspace,
    resource_names: &[String],
    computed: &mut Summary,
    sender: &SyncSender<Vec<Loaded>>,
) -> Result<Option<Summary>, StoreError> {
    let mut stored_summary = None;
    let mut chunk = Vec::with_capacity(CHUNK);
    for guard in objects.iter() {
        let (key, value) = guard.into_inner().map_err(|error| StoreError::database(path, "read", error))?;
        if &*key == record::SUMMARY_KEY {
            let summary = Summary::decode(&value).map_err(|what| corrupted(path, what.to_owned()))?;
            stored_summary = Some(summary);
            continue;
        }
        let record = record::decode(&key, &value)
            .map_err(|what| corrupted(path, format!("record {}: {what}", key.escape_ascii())))?;
        computed.add(record.checksum);
        let (resource, namespace, name) = record::split_key(&key)
            .ok_or_else(|| corrupted(path, format!("record {}: invalid object key", key.escape_ascii())))?;
        let unknown = || StoreError::UnknownResource { path: path.to_owned(), resource: resource.to_owned() };
        let at = resource_names.iter().position(|served| served == resource).ok_or_else(unknown)?;
        chunk.push(Loaded {
            resource: u16::try_from(at).map(ResourceId).map_err(|_| unknown())?,
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            revision: record.revision,
            created_revision: record.created_revision,
            body: record.body,
        });
        if chunk.len() == CHUNK && sender.send(std::mem::take(&mut chunk)).is_err() {
            // The parsing thread has found an error, and reports it itself.
            return Ok(stored_summary);
        }
    }
    // As above, this send fails only if the parsing thread has found an error, which that thread reports.
    sender.send(chunk).ok();
    Ok(stored_summary)
}

/// Checks that the database has every acknowledged write. There is one exception: if the machine went down, the writes after the last
/// sync may be missing.
fn check_head(path: &Path, head: Head, summary: Summary) -> Result<(), StoreError> {
    if head.phase == Phase::Creating || summary.revision > head.committed {
        return Ok(());
    }
    if summary.revision == head.committed {
        if summary.digest == head.digest {
            return Ok(());
        }
        let what = format!("the objects at revision {} do not match the recorded checksum", head.committed);
        return Err(corrupted(path, what));
    }
    let same_boot = head.boot.is_some() && head.boot == head::boot_id();
    if head.phase == Phase::Closed || same_boot || summary.revision < head.synced {
        // `answered` is the last revision that was acknowledged to a client.
        return Err(StoreError::LostWrites {
            path: path.to_owned(),
            found: summary.revision,
            answered: head.committed,
        });
    }
    tracing::warn!(
        found = summary.revision,
        answered = head.committed,
        "unsynced writes were lost in a system crash or power failure"
    );
    Ok(())
}
