//! Manages the data directory: locks it, checks that it holds no other program's files, and provides the paths of the store's files.

use std::{
    fs::{self, DirBuilder, File, OpenOptions, TryLockError},
    io::{self, Read, Seek, SeekFrom, Write},
    path::{Path, PathBuf},
};

use crate::error::StoreError;

/// A data directory that this process has locked.
pub(super) struct Directory {
    pub(super) path: PathBuf,
    /// Held only for its file lock, which is released when the file is closed or the process is killed.
    _lock: File,
}

impl Directory {
    /// Creates the directory if necessary, and locks it.
    pub(super) fn claim(path: &Path) -> Result<Self, StoreError> {
        if path.exists() && !path.is_dir() {
            return Err(StoreError::NotADirectory { path: path.to_owned() });
        }
        if path.exists() {
            reject_foreign_files(path)?;
        }
        private_directory(path).map_err(|error| StoreError::io(path, "create", error))?;
        let lock_path = path.join("lock");
        let mut lock = private_file()
            .read(true)
            .create(true)
            .truncate(false)
            .open(&lock_path)
            .map_err(|error| StoreError::io(&lock_path, "open", error))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let mut owner = String::new();
                lock.read_to_string(&mut owner).map_err(|error| StoreError::io(&lock_path, "read", error))?;
                return Err(StoreError::Locked { path: path.to_owned(), owner: owner.trim().parse().ok() });
            }
            Err(TryLockError::Error(error)) => return Err(StoreError::io(&lock_path, "lock", error)),
        }
        lock.set_len(0)
            .and_then(|()| lock.seek(SeekFrom::Start(0)))
            .and_then(|_| writeln!(lock, "{}", std::process::id()))
            .map_err(|error| StoreError::io(&lock_path, "write", error))?;
        Ok(Self { path: path.to_owned(), _lock: lock })
    }

    /// The path of the head file, which records the revision that the store has reached.
    pub(super) fn head_path(&self) -> PathBuf {
        self.path.join("head")
    }

    /// The path of the database.
    pub(super) fn database_path(&self) -> PathBuf {
        self.path.join("objects")
    }

    /// The path of a new database that is being built to replace a failed database.
    pub(super) fn replacement_path(&self) -> PathBuf {
        self.path.join("objects.fresh")
    }

    /// The path where a failed database is kept until its replacement is in place.
    pub(super) fn failed_path(&self) -> PathBuf {
        self.path.join("objects.failed")
    }

    /// Cleans up after a database replacement that was interrupted by a crash.
    pub(super) fn finish_replacement(&self) -> Result<(), StoreError> {
        let (database, failed) = (self.database_path(), self.failed_path());
        for original in [&failed, &self.backup_path()] {
            if original.exists() && !database.exists() {
                rename(original, &database).map_err(|error| StoreError::io(original, "rename", error))?;
            }
        }
        for leftover in [failed, self.replacement_path()] {
            remove(&leftover).map_err(|error| StoreError::io(&leftover, "remove", error))?;
        }
        Ok(())
    }

    /// The path of the database's backup, which exists only while the database is being opened.
    pub(super) fn backup_path(&self) -> PathBuf {
        self.path.join("found")
    }
}

/// Makes the entries of a directory durable. This does nothing on Windows, which cannot open a directory to sync it.
pub(super) fn sync_directory(directory: &Path) -> io::Result<()> {
    if cfg!(unix) { File::open(directory)?.sync_all() } else { Ok(()) }
}

/// Renames within one directory. A rename survives a power loss only once that directory is synced.
pub(super) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    to.parent().map_or(Ok(()), sync_directory)
}

/// Removes a directory, if it exists.
pub(super) fn remove(directory: &Path) -> io::Result<()> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Creates a directory that only its owner can access, regardless of the umask. If the directory already exists, the permissions of
/// everyone else are removed.
pub(super) fn private_directory(path: &Path) -> io::Result<()> {
    let mut builder = DirBuilder::new();
    builder.recursive(true);
    #[cfg(unix)]
    {
        use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
        builder.mode(0o700).create(path)?;
        let mode = fs::metadata(path)?.permissions().mode();
        if mode & 0o077 != 0 {
            fs::set_permissions(path, fs::Permissions::from_mode(mode & !0o077 | 0o700))?;
        }
        Ok(())
    }
    #[cfg(not(unix))]
    builder.create(path)
}

/// Returns options that open a file for writing. If the file is created, only its owner can access it.
pub(super) fn private_file() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true);
    #[cfg(unix)]
    {
        use std::os::unix::fs::OpenOptionsExt as _;
        options.mode(0o600);
    }
    options
}

/// Makes all files below a directory accessible only to their owner. This is needed because the database creates its files with default
/// permissions.
pub(super) fn restrict_permissions(directory: &Path) -> io::Result<()> {
    #[cfg(unix)]
    for entry in fs::read_dir(directory)? {
        use std::os::unix::fs::PermissionsExt as _;
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            private_directory(&entry.path())?;
            restrict_permissions(&entry.path())?;
        } else if entry.metadata()?.permissions().mode() & 0o077 != 0 {
            fs::set_permissions(entry.path(), fs::Permissions::from_mode(0o600))?;
        }
    }
    Ok(())
}

/// Rejects a directory that has other programs' files. This check runs before the store changes anything in the directory.
fn reject_foreign_files(path: &Path) -> Result<(), StoreError> {
    // Other programs also have files named `lock`, so check the content. A store's lock file contains a process ID, or is empty while the
    // ID is being written.
    let has_lock = match fs::read(path.join("lock")) {
        Ok(owner) => owner.trim_ascii().iter().all(u8::is_ascii_digit),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::IsADirectory) => false,
        Err(error) => return Err(StoreError::io(&path.join("lock"), "read", error)),
    };
    if has_lock && path.join("head").is_file() {
        return Ok(());
    }
    let entries = fs::read_dir(path).map_err(|error| StoreError::io(path, "read", error))?;
    for entry in entries {
        let entry = entry.map_err(|error| StoreError::io(path, "read", error))?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let stem = name.split('.').next().unwrap_or_default();
        let belongs_to_store =
            has_lock && matches!(stem, "lock" | "head" | "objects" | "found" | "ca" | "kubeconfig");
        if !belongs_to_store && name != "lost+found" {
            return Err(StoreError::NotAStore { path: path.to_owned(), found: name });
        }
    }
    Ok(())
}
