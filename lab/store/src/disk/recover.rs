//! Recovers from a disk failure by replacing the failed database with a new one that is written from memory.
//!
//! The contents of a failed database are unknown, and parts of a rejected transaction may still reach the disk. Memory holds exactly the
//! committed writes, so nothing of the old database is reused.

use std::{path::Path, sync::Arc};

use fjall::PersistMode;

use super::{
    Disk,
    directory::{private_directory, remove, rename, restrict_permissions},
    opening,
    record::{self, Summary},
    sync::Syncer,
};
use crate::{error::StoreError, types::Stored};

/// Objects are written in batches of about this many bytes.
const BATCH_BYTES: usize = 4 << 20;

impl Disk {
    /// Replaces the database with one that holds exactly these objects. It is safe to retry after an error.
    pub(super) fn replace_database(
        &mut self,
        objects: &[Arc<Stored>],
        revision: u64,
    ) -> Result<(), StoreError> {
        self.syncer.stop();
        if let Some(database) = self.database.take() {
            opening::close_with_timeout(database);
        }
        let replacement = self.directory.replacement_path();
        let summary = match write_replacement(&replacement, &self.resource_names, objects, revision) {
            Ok(summary) => summary,
            Err(error) => {
                // Remove the partial database, because the disk may be short of space.
                let _ = remove(&replacement);
                return Err(error);
            }
        };
        self.swap(&replacement)?;
        let path = self.directory.database_path();
        let database = opening::open(&path)?;
        {
            let mut head_file = self.head_file.lock();
            head_file.head.committed = revision;
            head_file.head.synced = revision;
            head_file.head.digest = summary.digest;
            head_file.write()?;
            head_file.sync()?;
        }
        self.summary = summary;
        self.syncer = Syncer::start(path, Arc::clone(&self.head_file), Arc::clone(&self.failure_state))?;
        self.database = Some(database);
        Ok(())
    }

    /// Moves the new database into the place of the failed database. If the process crashes at any point, the next startup finds either the
    /// new database or the failed database.
    fn swap(&self, replacement: &Path) -> Result<(), StoreError> {
        let (path, failed) = (self.directory.database_path(), self.directory.failed_path());
        let io_error = |action| {
            let path = path.clone();
            move |error| StoreError::io(&path, action, error)
        };
        if path.exists() {
            remove(&failed).map_err(io_error("remove the failed copy of"))?;
            rename(&path, &failed).map_err(io_error("rename"))?;
        }
        rename(replacement, &path).map_err(io_error("replace"))?;
        remove(&failed).map_err(io_error("remove the failed copy of"))
    }
}

/// Writes a database with these objects, syncs it, and closes it.
fn write_replacement(
    path: &Path,
    resource_names: &[String],
    objects: &[Arc<Stored>],
    revision: u64,
) -> Result<Summary, StoreError> {
    let io_error = |error| StoreError::io(path, "write", error);
    remove(path).map_err(io_error)?;
    private_directory(path).map_err(io_error)?;
    let (database, keyspace) = opening::open(path)?;
    let written = (|| {
        let mut summary = Summary { revision, ..Summary::default() };
        let (mut batch, mut bytes) = (database.batch(), 0);
        for object in objects {
            let name = &resource_names[usize::from(object.resource.0)];
            let key = record::key(name, &object.namespace, &object.name);
            let checksum = record::checksum_of(&key, object);
            summary.add(checksum);
            bytes += object.body.len();
            batch.insert(&keyspace, key, record::encode(object, checksum));
            if bytes > BATCH_BYTES {
                std::mem::replace(&mut batch, database.batch()).commit()?;
                bytes = 0;
            }
        }
        batch.insert(&keyspace, record::SUMMARY_KEY, summary.encode());
        batch.commit()?;
        database.persist(PersistMode::SyncAll)?;
        Ok(summary)
    })();
    opening::close_with_timeout((database, keyspace));
    let summary = written.map_err(|error| StoreError::database(path, "write", error))?;
    restrict_permissions(path).map_err(io_error)?;
    Ok(summary)
}
