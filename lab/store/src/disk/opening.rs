//! Opens and closes a database that may be damaged.

use std::{ffi::OsStr, fs, io, panic, path::Path, sync::mpsc::channel, thread, time::Duration};

use fjall::{Database, Keyspace};
use xxhash_rust::xxh3::xxh3_128;

use super::open_database;
use crate::error::StoreError;

/// How long to wait for the database to stop its threads.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The on-disk format version that fjall 3 writes.
const FJALL_FORMAT: u8 = 3;

/// Opens a database. If fjall panics, the database counts as corrupted.
pub(super) fn open(path: &Path) -> Result<(Database, Keyspace), StoreError> {
    if let Some(error) = unsupported_format(path) {
        return Err(error);
    }
    verify_keyspaces(&path.join("keyspaces"))?;
    panic::catch_unwind(|| open_database(path))
        .map_err(|cause| corrupted(path, panic_text(&*cause)))?
        .map_err(|error| StoreError::database(path, "open", error))
}

/// Validates the directory name and the manifest of each keyspace, because fjall reads both without validating them.
///
/// If either is damaged, fjall panics while it holds a lock. Its destructor needs the same lock, so the process aborts.
fn verify_keyspaces(keyspaces: &Path) -> Result<(), StoreError> {
    // Read errors are ignored here: a new database has no keyspaces yet, and fjall itself reports a directory that cannot be read.
    for entry in fs::read_dir(keyspaces).into_iter().flatten().flatten() {
        let keyspace = entry.path();
        if !keyspace.is_dir() {
            continue;
        }
        if keyspace.file_name().and_then(OsStr::to_str).is_none_or(|id| id.parse::<u64>().is_err()) {
            return Err(corrupted(&keyspace, "this directory does not belong to the database".to_owned()));
        }
        verify_manifest(&keyspace)?;
    }
    Ok(())
}

/// Verifies the checksum of a keyspace's manifest. The file `current` holds the manifest's number, followed by the manifest's checksum.
fn verify_manifest(keyspace: &Path) -> Result<(), StoreError> {
    let read = |path: &Path| fs::read(path).map_err(|error| StoreError::database(path, "read", error.into()));
    let path = keyspace.join("current");
    if !path.exists() {
        // The process died while it created the keyspace. fjall removes the incomplete keyspace.
        return Ok(());
    }
    let current = read(&path)?;
    let Some((number, checksum)) =
        current.split_first_chunk().and_then(|(number, rest)| Some((*number, *rest.first_chunk()?)))
    else {
        return Err(corrupted(&path, "the file is truncated".to_owned()));
    };
    let manifest = keyspace.join(format!("v{}", u64::from_le_bytes(number)));
    if xxh3_128(&read(&manifest)?) != u128::from_le_bytes(checksum) {
        return Err(corrupted(&manifest, "checksum mismatch".to_owned()));
    }
    Ok(())
}

/// Returns an error if the database's version marker is intact but names another format. This check is needed because fjall reports the
/// same error for a future format and for a damaged marker.
fn unsupported_format(path: &Path) -> Option<StoreError> {
    let marker = fs::read(path.join("version")).ok()?;
    let [b'F', b'J', b'L', format @ 1..=u8::MAX, ..] = marker[..] else { return None };
    if format == FJALL_FORMAT {
        return None;
    }
    let message =
        format!("unsupported database format {format}; use the version of this program that wrote it");
    Some(StoreError::io(path, "open", io::Error::new(io::ErrorKind::Unsupported, message)))
}

/// Closes a failed database. Its threads may never stop, so the wait has a timeout.
pub(super) fn close_with_timeout(database: (Database, Keyspace)) {
    let (closed_sender, closed_receiver) = channel();
    let dropping = thread::Builder::new().name("store-drop".to_owned()).spawn(move || {
        drop(database);
        let _ = closed_sender.send(());
    });
    if dropping.is_ok() && closed_receiver.recv_timeout(CLOSE_TIMEOUT).is_err() {
        tracing::warn!("timed out closing the failed database; its files remain open");
    }
}

pub(super) fn corrupted(path: &Path, what: String) -> StoreError {
    StoreError::Corrupted { path: path.to_owned(), what }
}

pub(super) fn panic_text(cause: &(dyn std::any::Any + Send)) -> String {
    let text = cause.downcast_ref::<&str>().map(|text| (*text).to_owned());
    let text = text.or_else(|| cause.downcast_ref::<String>().cloned());
    format!("the database panicked: {}", text.unwrap_or_default())
}
