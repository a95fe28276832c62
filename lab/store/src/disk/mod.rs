//! The disk backend. A log-structured database (fjall) holds the objects. A separate head file holds the last committed revision, so that
//! startup can detect whether the database has lost writes.
//!
//! ```text
//! DIR/lock      locked while a process uses the directory; contains its process ID
//! DIR/head      the last committed revision, and the checksum of all objects (see `head`)
//! DIR/objects/  the database: one record per object and one summary, written in one atomic batch per transaction
//! DIR/found/    a backup of the database, only while it is being opened
//! DIR/objects.fresh/, DIR/objects.failed/   only while a failed database is being replaced (see `recover`)
//! ```
//!
//! A commit passes the transaction to the operating system, so a process crash loses nothing. A background thread makes the data durable
//! against a power loss (see `sync`).

mod backup;
mod directory;
mod head;
mod load;
mod opening;
mod record;
mod recover;
mod sync;

#[cfg(test)]
mod tests;

use std::{path::Path, sync::Arc};

use fjall::{
    Database, Keyspace, KeyspaceCreateOptions, PersistMode,
    config::{CompressionPolicy, FilterPolicy, FilterPolicyEntry},
};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use self::{
    backup::Backup,
    directory::{Directory, restrict_permissions},
    head::{Head, HeadFile, Phase},
    load::Contents,
    record::Summary,
    sync::Syncer,
};
use super::{
    backend::{Backend, Loaded},
    error::StoreError,
    failure::FailureState,
    pending::Pending,
    types::{EventType, Stored},
};

/// The number of revisions that are skipped after a power loss. A power loss can destroy writes that clients have already seen, and their
/// revisions must never be reused.
const REVISIONS_SKIPPED_AFTER_POWER_LOSS: u64 = 1_000_000;

/// The size of the database's cache. It is small, because each block is read only once, at startup.
const CACHE_BYTES: u64 = 1 << 20;

/// The size of one write buffer of the database. While the disk is slow, the database holds up to four buffers.
const MEMTABLE_BYTES: u64 = 8 << 20;

/// The limit on the total size of the journals. This is the smallest value that the database accepts.
const JOURNAL_BYTES: u64 = 64 << 20;

/// The open data directory.
pub(super) struct Disk {
    resource_names: Arc<[String]>,
    /// `None` once closed.
    database: Option<(Database, Keyspace)>,
    summary: Summary,
    head_file: Arc<Mutex<HeadFile>>,
    syncer: Syncer,
    failure_state: Arc<FailureState>,
    /// This field is declared last, so that the lock is released after everything else is closed.
    directory: Directory,
}

/// The result of opening a data directory.
pub(super) struct Opened {
    pub(super) disk: Disk,
    /// The revision at which the store continues.
    pub(super) revision: u64,
}

impl Disk {
    /// Opens `path` and passes every object to `accept_object`, which can reject the object with a message. `first_revision` is the
    /// revision of a new store.
    pub(super) fn open(
        path: &Path,
        names: &[String],
        first_revision: u64,
        failure_state: &Arc<FailureState>,
        accept_object: &mut dyn FnMut(Loaded) -> Result<(), String>,
    ) -> Result<Opened, StoreError> {
        check_names(names)?;
        let directory = Directory::claim(path)?;
        directory.finish_replacement()?;
        let head_file = match HeadFile::open(&directory.head_path())? {
            Some(head_file) if head_file.head.phase != Phase::Creating => head_file,
            unfinished => create(&directory, unfinished.is_some())?,
        };
        let names: Arc<[String]> = names.into();
        let backup = Backup::create(&directory.database_path(), &directory.backup_path())
            .map_err(|error| StoreError::io(&directory.backup_path(), "write", error))?;
        let contents = match load::load(&directory.database_path(), &names, head_file.head, accept_object) {
            Ok(contents) => contents,
            Err(error) => {
                backup
                    .restore()
                    .map_err(|error| StoreError::io(&directory.database_path(), "restore", error))?;
                return Err(error);
            }
        };
        backup.discard().map_err(|error| StoreError::io(&directory.backup_path(), "remove", error))?;
        let (head_file, summary) = finish_opening(&directory, &contents, head_file, first_revision)?;
        let head_file = Arc::new(Mutex::new(head_file));
        restrict_permissions(path).map_err(|error| StoreError::io(path, "restrict permissions of", error))?;
        let syncer =
            Syncer::start(directory.database_path(), Arc::clone(&head_file), Arc::clone(failure_state))?;
        let Contents { database, objects, .. } = contents;
        let database = Some((database, objects));
        let failure_state = Arc::clone(failure_state);
        let disk =
            Self { resource_names: names, database, summary, head_file, syncer, failure_state, directory };
        Ok(Opened { revision: summary.revision, disk })
    }
}

/// Finishes opening after a successful load: determines the revision to continue at, and records on disk that the store is open.
fn finish_opening(
    directory: &Directory,
    contents: &Contents,
    mut head_file: HeadFile,
    first_revision: u64,
) -> Result<(HeadFile, Summary), StoreError> {
    let boot = head::boot_id();
    let power_lost = head_file.head.phase == Phase::Open && (boot.is_none() || boot != head_file.head.boot);
    let mut summary = contents.summary;
    summary.revision = match (summary.revision.max(head_file.head.committed), power_lost) {
        (0, _) => first_revision,
        (last_revision, true) => last_revision + REVISIONS_SKIPPED_AFTER_POWER_LOSS,
        (last_revision, false) => last_revision,
    };
    let mut batch = contents.database.batch().durability(Some(PersistMode::SyncAll));
    batch.insert(&contents.objects, record::SUMMARY_KEY, summary.encode());
    batch.commit().map_err(|error| StoreError::database(&directory.database_path(), "write", error))?;
    head_file.head = Head {
        phase: Phase::Open,
        boot,
        committed: summary.revision,
        synced: summary.revision,
        digest: summary.digest,
    };
    head_file.write()?;
    head_file.sync()?;
    Ok((head_file, summary))
}

impl Backend for Disk {
    fn commit(&mut self, changes: &[Pending], revision: u64) -> Result<(), StoreError> {
        if let Some(failure) = self.syncer.failure() {
            return Err(failure);
        }
        let Some((database, objects)) = &self.database else {
            return Err(StoreError::Failed { cause: self.failure_state.cause().unwrap_or_default() });
        };
        let mut summary = self.summary;
        summary.revision = revision;
        let mut batch = database.batch();
        for Pending { event, superseded, .. } in changes {
            let object = &event.object;
            let name = &self.resource_names[usize::from(object.resource.0)];
            let key = record::key(name, &object.namespace, &object.name);
            if let Some(previous) = &event.previous {
                summary.remove(record::checksum_of(&key, previous));
            }
            let deleted = event.ty == EventType::Deleted;
            let checksum = if deleted { 0 } else { record::checksum_of(&key, object) };
            if !deleted {
                summary.add(checksum);
            }
            match (superseded, deleted) {
                (true, _) => {}
                (false, true) => batch.remove(objects, key),
                (false, false) => batch.insert(objects, key, record::encode(object, checksum)),
            }
        }
        batch.insert(objects, record::SUMMARY_KEY, summary.encode());
        batch.commit().map_err(|error| self.syncer.fail("write", error))?;
        self.summary = summary;
        self.record_committed();
        Ok(())
    }

    fn sync(&self) -> oneshot::Receiver<()> {
        self.syncer.request()
    }

    fn recover(&mut self, objects: &[Arc<Stored>], revision: u64) -> Result<(), StoreError> {
        self.replace_database(objects, revision)
    }

    fn close(&mut self) -> Result<(), StoreError> {
        self.syncer.stop();
        let Some(database) = self.database.take() else { return Ok(()) };
        if let Some(failure) = self.syncer.failure() {
            // Skip the destructor, so that data which a failed write left in the database's buffer never reaches the disk.
            std::mem::forget(database);
            return Err(failure);
        }
        database.0.persist(PersistMode::SyncAll).map_err(|error| self.syncer.fail("sync", error))?;
        drop(database);
        let mut head_file = self.head_file.lock();
        head_file.head.phase = Phase::Closed;
        head_file.head.synced = head_file.head.committed;
        head_file.write()?;
        head_file.sync()
    }
}

impl Disk {
    /// Records the committed revision in the head file. The transaction is already on disk and must not be undone, so a failure to write
    /// the head is only logged.
    fn record_committed(&mut self) {
        let mut head_file = self.head_file.lock();
        head_file.head.committed = self.summary.revision;
        head_file.head.digest = self.summary.digest;
        if let Err(error) = head_file.write() {
            tracing::error!(%error, "failed to update the head file; loss of later writes would go undetected");
        }
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if let Err(error) = self.close() {
            tracing::error!(%error, "failed to close the data directory");
        }
    }
}

/// Initializes a data directory. `unfinished` is true if an earlier attempt to create the directory was interrupted.
fn create(directory: &Directory, unfinished: bool) -> Result<HeadFile, StoreError> {
    let database_path = directory.database_path();
    if database_path.exists() {
        if !unfinished {
            return Err(StoreError::Corrupted {
                path: directory.head_path(),
                what: "the file is missing, but the database exists".to_owned(),
            });
        }
        std::fs::remove_dir_all(&database_path)
            .map_err(|error| StoreError::io(&database_path, "remove", error))?;
    }
    let head = Head { phase: Phase::Creating, boot: head::boot_id(), committed: 0, synced: 0, digest: 0 };
    let head_file = HeadFile::create(&directory.head_path(), head)?;
    directory::private_directory(&database_path)
        .and_then(|()| directory::sync_directory(&directory.path))
        .map_err(|error| StoreError::io(&database_path, "create", error))?;
    Ok(head_file)
}

fn check_names(names: &[String]) -> Result<(), StoreError> {
    for (at, name) in names.iter().enumerate() {
        if name.is_empty() || name.contains('\0') || name.len() > 255 || names[..at].contains(name) {
            return Err(StoreError::Options(format!("invalid or duplicate resource name {name:?}")));
        }
    }
    Ok(())
}

/// Opens the database with small buffers. Large buffers are not needed, because the database is read only once, at startup.
fn open_database(path: &Path) -> fjall::Result<(Database, Keyspace)> {
    let database = Database::builder(path)
        .cache_size(CACHE_BYTES)
        .max_journaling_size(JOURNAL_BYTES)
        .max_cached_files(Some(64))
        .worker_threads(1)
        .open()?;
    let objects = database.keyspace("objects", || {
        KeyspaceCreateOptions::default()
            .max_memtable_size(MEMTABLE_BYTES)
            .filter_policy(FilterPolicy::all(FilterPolicyEntry::None))
            .data_block_compression_policy(CompressionPolicy::all(fjall::CompressionType::Lz4))
    })?;
    Ok((database, objects))
}
