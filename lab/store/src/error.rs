//! The errors of the store. If the user can fix an error, its message says how.

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use thiserror::Error;

/// The reason why the store cannot be opened or written.
#[derive(Debug, Error)]
pub enum StoreError {
    /// The options are invalid.
    #[error("store options: {0}")]
    Options(String),
    /// Another process uses the data directory.
    #[error("data directory {path} is in use by {}; stop it or choose another directory", owner_text(*owner))]
    Locked {
        /// The data directory.
        path: PathBuf,
        /// The ID of that process, if the lock file contains one.
        owner: Option<u32>,
    },
    /// The path of the data directory refers to a file.
    #[error("data directory {path} is not a directory")]
    NotADirectory {
        /// The given path.
        path: PathBuf,
    },
    /// The directory contains files that do not belong to a store.
    #[error("{path} is not a data directory: it contains {found:?}; choose an empty directory")]
    NotAStore {
        /// The given path.
        path: PathBuf,
        /// The name of the first foreign entry.
        found: String,
    },
    /// The directory, or something in it, cannot be written by this process.
    #[error("data directory: {path} cannot be written ({source}); it must be writable for this user")]
    ReadOnly {
        /// The path that cannot be written.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// There is no space left.
    #[error("data directory: no space left for {path} ({source}); free some disk space")]
    Full {
        /// The path that cannot be written.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// A newer version of the program wrote the directory.
    #[error("{path} has format {found}, but this version supports up to {known}; use a newer version")]
    NewerFormat {
        /// The file that records the format.
        path: PathBuf,
        /// The format of the directory.
        found: u32,
        /// The newest format this program reads.
        known: u32,
    },
    /// The directory's contents differ from what was written. The directory is left unchanged.
    #[error("{path} is corrupted: {what}; restore it from a copy, or start with an empty directory")]
    Corrupted {
        /// The file or database.
        path: PathBuf,
        /// A description of the damage.
        what: String,
    },
    /// Acknowledged writes are missing. The directory is left unchanged.
    #[error(
        "{path} is corrupted: it ends at revision {found}, but writes up to revision {answered} were acknowledged; restore it \
         from a copy, or start with an empty directory"
    )]
    LostWrites {
        /// The database.
        path: PathBuf,
        /// The last revision in the database.
        found: u64,
        /// The last acknowledged revision.
        answered: u64,
    },
    /// The directory has objects of a resource that this program does not serve. Those objects are kept.
    #[error("{path} has objects of the unknown resource {resource:?}; use the program that wrote them")]
    UnknownResource {
        /// The database.
        path: PathBuf,
        /// The resource's on-disk name.
        resource: String,
    },
    /// Any other I/O error.
    #[error("data directory: cannot {action} {path}: {source}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operation that failed.
        action: &'static str,
        /// The operating system's error.
        source: io::Error,
    },
    /// The disk failed. Acknowledged writes are safe, and new writes are accepted as soon as the disk recovers.
    #[error("writes are rejected until the disk recovers: {cause}")]
    Failed {
        /// The failure.
        cause: String,
    },
    /// The wait for an earlier disk write timed out.
    #[error("timed out waiting for a disk write")]
    Slow,
    /// The store has been closed.
    #[error("the store is closed")]
    Closed,
}

impl StoreError {
    /// Classifies an I/O error for `path` by what the user can do about it.
    pub(super) fn io(path: &Path, action: &'static str, source: io::Error) -> Self {
        let path = path.to_owned();
        match source.kind() {
            ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => Self::ReadOnly { path, source },
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Self::Full { path, source },
            ErrorKind::NotADirectory => Self::NotADirectory { path },
            _ => Self::Io { path, action, source },
        }
    }

    /// Classifies an error of the database in `path` by what the user can do about it.
    pub(super) fn database(path: &Path, action: &'static str, error: fjall::Error) -> Self {
        use fjall::{Error, LsmError};
        match error {
            Error::Io(source) | Error::Storage(LsmError::Io(source)) if !is_damage(source.kind()) => {
                Self::io(path, action, source)
            }
            Error::InvalidVersion(_) => {
                Self::Corrupted { path: path.to_owned(), what: "invalid database version marker".to_owned() }
            }
            other => Self::Corrupted { path: path.to_owned(), what: other.to_string() },
        }
    }
}

/// Whether an I/O error means that the files are accessible but damaged.
fn is_damage(kind: ErrorKind) -> bool {
    use ErrorKind::{
        AlreadyExists, InvalidData, InvalidInput, IsADirectory, NotADirectory, NotFound, UnexpectedEof,
    };
    matches!(
        kind,
        AlreadyExists | InvalidData | InvalidInput | IsADirectory | NotADirectory | NotFound | UnexpectedEof
    )
}

fn owner_text(owner: Option<u32>) -> String {
    owner.map_or_else(|| "another process".to_owned(), |pid| format!("process {pid}"))
}

/// The reason why a transaction cannot put or delete an object.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ObjectError {
    /// The value is not a JSON object, or has no `metadata` object.
    #[error("not an object with metadata")]
    NoMetadata,
    /// `metadata.name` is missing, empty or not a string.
    #[error("metadata.name is missing")]
    NoName,
    /// The namespace or name contains a NUL byte, or is too long for a key.
    #[error("metadata.{field} cannot be a key: {reason}")]
    BadKey {
        /// `name` or `namespace`.
        field: &'static str,
        /// What is wrong with it.
        reason: &'static str,
    },
    /// The resource is not among the resources that the store was opened with.
    #[error("unknown resource number {0}")]
    UnknownResource(u16),
    /// The object to delete does not exist.
    #[error("{namespace}/{name} does not exist")]
    NotFound {
        /// The requested namespace.
        namespace: String,
        /// The requested name.
        name: String,
    },
    /// The value cannot be written as JSON.
    #[error("cannot be encoded as JSON: {0}")]
    Json(String),
}

/// Why a transaction failed. In every case, none of its changes is visible and no revision was consumed.
#[derive(Debug, Error)]
pub enum WriteError<E> {
    /// The transaction's closure returned an error.
    #[error(transparent)]
    Aborted(E),
    /// The store could not write the transaction.
    #[error(transparent)]
    Storage(StoreError),
}

/// Some events after `requested` are no longer available. The client must relist and watch from the new revision (HTTP 410, `Expired`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("too old resource version: {requested} ({oldest})")]
pub struct Gone {
    /// The requested revision.
    pub(crate) requested: u64,
    /// The oldest revision a watch can start from.
    pub(crate) oldest: u64,
}
