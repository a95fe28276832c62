//! The disk backend: a log-structured database (fjall) for the objects, and a head file that detects writes which the database would lose
//! silently.
//!
//! ```text
//! DIR/lock      locked while a process uses the directory; contains its process ID
//! DIR/head      the last committed revision, and the checksum of all objects (see `head`)
//! DIR/objects/  the database: one record per object and one summary, written in one atomic batch per transaction
//! DIR/found/    a backup of the database, only while it is being opened
//! DIR/objects.fresh/, DIR/objects.failed/   only while a failed database is being replaced (see `recover`)
//! ```
//!
//! Every transaction is passed to the operating system before it is acknowledged, so a process crash loses nothing. A background thread
//! syncs the data about once a second, which makes it durable against a power loss.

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
    options::Sync,
    pending::Pending,
    types::{EventType, Stored},
};

/// The number of revisions that are skipped after a power loss, so that an acknowledged but lost revision is never reused.
const LOST_REVISIONS: u64 = 1_000_000;

/// The size of the database's cache. It is small, because each block is read only once, at startup.
const CACHE_BYTES: u64 = 1 << 20;

/// The size of one write buffer of the database. While the disk is slow, the database holds up to four buffers.
const MEMTABLE_BYTES: u64 = 8 << 20;

/// The limit on the total size of the journals. This is the smallest value that the database accepts.
const JOURNAL_BYTES: u64 = 64 << 20;

/// The open data directory.
pub(super) struct Disk {
    names: Arc<[String]>,
    /// `None` once closed.
    database: Option<(Database, Keyspace)>,
    summary: Summary,
    head: Arc<Mutex<HeadFile>>,
    sync: Sync,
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
        sync: Sync,
        first_revision: u64,
        failure_state: &Arc<FailureState>,
        accept_object: &mut dyn FnMut(Loaded) -> Result<(), String>,
    ) -> Result<Opened, StoreError> {
        check_names(names)?;
        let directory = Directory::claim(path)?;
        directory.finish_replacement()?;
        let head = match HeadFile::open(&directory.head())? {
            Some(head) if head.head.phase != Phase::Creating => head,
            unfinished => create(&directory, unfinished.is_some())?,
        };
        let names: Arc<[String]> = names.into();
        let backup = Backup::create(&directory.objects(), &directory.backup_path())
            .map_err(|error| StoreError::io(&directory.backup_path(), "write", error))?;
        let contents = match load::load(&directory.objects(), &names, head.head, accept_object) {
            Ok(contents) => contents,
            Err(error) => {
                backup.restore().map_err(|error| StoreError::io(&directory.objects(), "restore", error))?;
                return Err(error);
            }
        };
        backup.discard().map_err(|error| StoreError::io(&directory.backup_path(), "remove", error))?;
        let (head, summary) = finish_opening(&directory, &contents, head, first_revision)?;
        let head = Arc::new(Mutex::new(head));
        restrict_permissions(path).map_err(|error| StoreError::io(path, "restrict permissions of", error))?;
        let syncer = Syncer::start(directory.objects(), Arc::clone(&head), Arc::clone(failure_state))?;
        let Contents { database, objects, .. } = contents;
        let database = Some((database, objects));
        let failure_state = Arc::clone(failure_state);
        let disk = Self { names, database, summary, head, sync, syncer, failure_state, directory };
        Ok(Opened { revision: summary.revision, disk })
    }
}

/// Finishes opening after a successful load: determines the revision to continue at, and records on disk that the store is open.
fn finish_opening(
    directory: &Directory,
    contents: &Contents,
    mut head: HeadFile,
    first_revision: u64,
) -> Result<(HeadFile, Summary), StoreError> {
    let boot = head::boot_id();
    let power_lost = head.head.phase == Phase::Open && (boot.is_none() || boot != head.head.boot);
    let mut summary = contents.summary;
    summary.revision = match (summary.revision.max(head.head.committed), power_lost) {
        (0, _) => first_revision,
        (reached, true) => reached + LOST_REVISIONS,
        (reached, false) => reached,
    };
    let mut batch = contents.database.batch().durability(Some(PersistMode::SyncAll));
    batch.insert(&contents.objects, record::SUMMARY_KEY, summary.encode());
    batch.commit().map_err(|error| StoreError::database(&directory.objects(), "write", error))?;
    head.head = Head {
        phase: Phase::Open,
        boot,
        committed: summary.revision,
        synced: summary.revision,
        digest: summary.digest,
    };
    head.write()?;
    head.sync()?;
    Ok((head, summary))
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
        if self.sync == Sync::Always {
            batch = batch.durability(Some(PersistMode::SyncData));
        }
        for Pending { event, superseded, .. } in changes {
            let object = &event.object;
            let name = &self.names[usize::from(object.resource.0)];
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
        let mut head = self.head.lock();
        head.head.phase = Phase::Closed;
        head.head.synced = head.head.committed;
        head.write()?;
        head.sync()
    }
}

impl Disk {
    /// Records the committed revision in the head file. The transaction is already on disk and must not be undone, so a failure to write
    /// the head is only logged.
    fn record_committed(&mut self) {
        let mut head = self.head.lock();
        head.head.committed = self.summary.revision;
        head.head.digest = self.summary.digest;
        if self.sync == Sync::Always {
            head.head.synced = self.summary.revision;
        }
        if let Err(error) = head.write() {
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

/// Initializes a new data directory, or one whose creation was interrupted.
fn create(directory: &Directory, unfinished: bool) -> Result<HeadFile, StoreError> {
    let objects = directory.objects();
    if objects.exists() {
        if !unfinished {
            return Err(StoreError::Corrupted {
                path: directory.head(),
                what: "the file is missing, but there are objects".to_owned(),
            });
        }
        std::fs::remove_dir_all(&objects).map_err(|error| StoreError::io(&objects, "remove", error))?;
    }
    let head = Head { phase: Phase::Creating, boot: head::boot_id(), committed: 0, synced: 0, digest: 0 };
    let head = HeadFile::create(&directory.head(), head)?;
    directory::private_directory(&objects)
        .and_then(|()| directory::sync_directory(&directory.path))
        .map_err(|error| StoreError::io(&objects, "create", error))?;
    Ok(head)
}

fn check_names(names: &[String]) -> Result<(), StoreError> {
    for (at, name) in names.iter().enumerate() {
        if name.is_empty() || name.contains('\0') || name.len() > 255 || names[..at].contains(name) {
            return Err(StoreError::Options(format!("invalid or duplicate resource name {name:?}")));
        }
    }
    Ok(())
}

/// Opens the database with small buffers, because it is written constantly but read only once.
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
