//! The head file: a small file that is overwritten after every commit and records the revision that the store has reached. At startup,
//! the database (fjall) is checked against this file. Without that check, a truncated journal would look complete.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read, Seek, SeekFrom, Write},
    path::{Path, PathBuf},
};

use xxhash_rust::xxh3::xxh3_64;

use super::directory::{private_file, rename};
use crate::error::StoreError;

/// The format version of everything in the data directory. Increase it, and add a migration, whenever an older program could not read the
/// directory. That includes every major upgrade of fjall.
pub(super) const FORMAT: u32 = 1;

const MAGIC: &[u8; 8] = b"SCMSTORE";
const LENGTH: usize = 64;

/// Identifies the current boot of the machine. `None` if the operating system provides no boot ID.
pub(super) type BootId = Option<[u8; 16]>;

/// The lifecycle phase of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The directory is being created, and no write has been acknowledged yet.
    Creating,
    /// The directory is in use, or the process that used it was killed.
    Open,
    /// The directory was closed cleanly, and all data is synced.
    Closed,
}

/// The contents of the head file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) phase: Phase,
    pub(super) boot: BootId,
    /// The last revision that may have been acknowledged.
    pub(super) committed: u64,
    /// The last revision that is known to be durable against a power loss.
    pub(super) synced: u64,
    /// The value of [`super::record::Summary::digest`] at the revision `committed`.
    pub(super) digest: u64,
}

impl Head {
    fn encode(&self) -> [u8; LENGTH] {
        let phase: u32 = match self.phase {
            Phase::Creating => 0,
            Phase::Open => 1,
            Phase::Closed => 2,
        };
        let mut bytes = [0; LENGTH];
        let parts: [&[u8]; 7] = [
            MAGIC,
            &FORMAT.to_le_bytes(),
            &phase.to_le_bytes(),
            &self.boot.unwrap_or_default(),
            &self.committed.to_le_bytes(),
            &self.synced.to_le_bytes(),
            &self.digest.to_le_bytes(),
        ];
        let mut at = 0;
        for part in parts {
            bytes[at..at + part.len()].copy_from_slice(part);
            at += part.len();
        }
        let checksum = xxh3_64(&bytes[..at]).to_le_bytes();
        bytes[at..].copy_from_slice(&checksum);
        bytes
    }

    fn decode(path: &Path, bytes: &[u8]) -> Result<Self, StoreError> {
        let corrupted = |what: &str| StoreError::Corrupted { path: path.to_owned(), what: what.to_owned() };
        let u32_at = |at: usize| bytes.get(at..at + 4)?.try_into().ok().map(u32::from_le_bytes);
        if bytes.get(..8) != Some(MAGIC) {
            return Err(corrupted("this is not the head file of a data directory"));
        }
        let format = u32_at(8).ok_or_else(|| corrupted("the file is too short"))?;
        if format > FORMAT {
            return Err(StoreError::NewerFormat { path: path.to_owned(), found: format, known: FORMAT });
        }
        let Ok(bytes) = <&[u8; LENGTH]>::try_from(bytes) else {
            return Err(corrupted("the file has the wrong length"));
        };
        let u64_at = |at: usize| u64::from_le_bytes(std::array::from_fn(|n| bytes[at + n]));
        if u64_at(56) != xxh3_64(&bytes[..56]) {
            return Err(corrupted("the checksum does not match"));
        }
        let phase = match u32_at(12) {
            Some(0) => Phase::Creating,
            Some(1) => Phase::Open,
            Some(2) => Phase::Closed,
            _ => return Err(corrupted("the phase is unknown")),
        };
        let boot: [u8; 16] = std::array::from_fn(|n| bytes[16 + n]);
        let boot = (boot != [0; 16]).then_some(boot);
        Ok(Self { phase, boot, committed: u64_at(32), synced: u64_at(40), digest: u64_at(48) })
    }
}

/// The open head file.
pub(super) struct HeadFile {
    path: PathBuf,
    file: File,
    pub(super) head: Head,
}

impl HeadFile {
    /// Opens the head file. Returns `None` if the file does not exist.
    pub(super) fn open(path: &Path) -> Result<Option<Self>, StoreError> {
        let mut file = match OpenOptions::new().read(true).write(true).open(path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(StoreError::io(path, "open", error)),
        };
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).map_err(|error| StoreError::io(path, "read", error))?;
        let head = Head::decode(path, &bytes)?;
        Ok(Some(Self { path: path.to_owned(), file, head }))
    }

    /// Creates the head file atomically and durably.
    pub(super) fn create(path: &Path, head: Head) -> Result<Self, StoreError> {
        let failed = |error| StoreError::io(path, "create", error);
        let temporary = path.with_extension("new");
        let mut file = private_file().create(true).truncate(true).open(&temporary).map_err(failed)?;
        file.write_all(&head.encode()).and_then(|()| file.sync_all()).map_err(failed)?;
        rename(&temporary, path).map_err(failed)?;
        Ok(Self { path: path.to_owned(), file, head })
    }

    /// Overwrites the file with `self.head`. When this returns, the operating system has the data, but has not necessarily synced it.
    pub(super) fn write(&mut self) -> Result<(), StoreError> {
        self.file
            .seek(SeekFrom::Start(0))
            .and_then(|_| self.file.write_all(&self.head.encode()))
            .map_err(|error| StoreError::io(&self.path, "write", error))
    }

    /// Makes the written head durable against a power loss.
    pub(super) fn sync(&self) -> Result<(), StoreError> {
        self.file.sync_data().map_err(|error| StoreError::io(&self.path, "sync", error))
    }

    /// Returns a second handle to the file, so that the caller can call [`File::sync_data`] without holding a lock.
    pub(super) fn handle(&self) -> Result<File, StoreError> {
        self.file.try_clone().map_err(|error| StoreError::io(&self.path, "open", error))
    }
}

/// Reads the boot ID on Linux. Returns `None` on other systems.
pub(super) fn boot_id() -> BootId {
    let text = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    uuid::Uuid::try_parse(text.trim()).ok().map(uuid::Uuid::into_bytes)
}
