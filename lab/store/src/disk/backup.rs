//! Backs up the files of the database (fjall) before it is opened.
//!
//! Opening can destroy data: fjall truncates a journal at the first unreadable entry, and removes files that it considers unused. If
//! loading then fails, for example because an acknowledged write is missing, the files are restored from the backup.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io::{self, Read, Write},
    path::{Path, PathBuf},
};

use super::directory::{private_directory, private_file, remove, rename, sync_directory};

/// The backup of one database. Journals are copied, because they are modified in place. All other files are written only once, so they are
/// hard-linked.
pub(super) struct Backup {
    database_path: PathBuf,
    backup_path: PathBuf,
}

const CHUNK_BYTES: usize = 1 << 20;

impl Backup {
    /// Backs up the files of `database_path` in `backup_path`, replacing any backup that an interrupted startup left there.
    pub(super) fn create(database_path: &Path, backup_path: &Path) -> io::Result<Self> {
        remove(backup_path)?;
        back_up(database_path, backup_path)?;
        Ok(Self { database_path: database_path.to_owned(), backup_path: backup_path.to_owned() })
    }

    /// Restores the files from the backup.
    pub(super) fn restore(&self) -> io::Result<()> {
        // The damaged database is moved aside under this name, and deleted once the backup is in place.
        let damaged = self.backup_path.with_extension("spoilt");
        remove(&damaged)?;
        sync_tree(&self.backup_path)?;
        rename(&self.database_path, &damaged)?;
        rename(&self.backup_path, &self.database_path)?;
        remove(&damaged)
    }

    /// Deletes the backup.
    pub(super) fn discard(&self) -> io::Result<()> {
        remove(&self.backup_path)
    }
}

fn sync_tree(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            sync_tree(&path)?;
        } else {
            private_file().open(&path)?.sync_all()?;
        }
    }
    sync_directory(directory)
}

/// Returns the journal files of an open database.
///
/// An open database always has a journal, but a new version of fjall could name it differently. This function fails if it finds no
/// journal, because a caller that syncs an empty list of files would wrongly report success.
pub(super) fn journals(database_path: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(database_path)? {
        let path = entry?.path();
        if is_journal(&path) {
            found.push(path);
        }
    }
    if found.is_empty() {
        return Err(io::Error::new(io::ErrorKind::NotFound, "the database has no journal (*.jnl)"));
    }
    Ok(found)
}

fn is_journal(path: &Path) -> bool {
    path.extension() == Some(OsStr::new("jnl"))
}

fn back_up(from: &Path, to: &Path) -> io::Result<()> {
    private_directory(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (path, target) = (entry.path(), to.join(entry.file_name()));
        if entry.file_type()?.is_dir() {
            back_up(&path, &target)?;
        } else if is_journal(&path) {
            copy_without_trailing_zeros(&path, &target)?;
        } else if fs::hard_link(&path, &target).is_err() {
            // Not every file system supports hard links.
            fs::copy(&path, &target)?;
        }
    }
    Ok(())
}

/// Skips whole blocks first, because an unoptimised build takes a second to read a journal byte by byte.
pub(super) fn length_without_trailing_zeros(mut bytes: &[u8]) -> usize {
    while let Some(rest) = bytes.strip_suffix(&[0; 4096]) {
        bytes = rest;
    }
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

/// Copies a file, leaving a hole in place of its trailing zeros. A new journal consists of 64 MiB of zeros.
fn copy_without_trailing_zeros(from: &Path, to: &Path) -> io::Result<()> {
    let mut source = File::open(from)?;
    let mut target = private_file().create(true).truncate(true).open(to)?;
    let mut buffer = vec![0; CHUNK_BYTES];
    let (mut length, mut pending_zeros) = (0, 0_u64);
    loop {
        let count = source.read(&mut buffer)?;
        if count == 0 {
            return target.set_len(length);
        }
        length += count as u64;
        let used = length_without_trailing_zeros(&buffer[..count]);
        if used == 0 {
            pending_zeros += count as u64;
            continue;
        }
        io::copy(&mut io::repeat(0).take(pending_zeros), &mut target)?;
        target.write_all(&buffer[..used])?;
        pending_zeros = (count - used) as u64;
    }
}
