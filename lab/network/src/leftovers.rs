//! Lock files that mark running labs, and the cleanup after labs that were killed.
//!
//! Each lab holds a lock on a file that is named after the lab's ID. An unlocked file belongs to a lab that has died, so that lab's
//! namespaces, its bridge and the file are removed.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use crate::{error::NetworkError, layout, links::Links, namespace};

/// The directory of the lock files.
pub(crate) const LOCK_DIRECTORY: &str = "/run/service-controller-manager-lab";

/// The lock file of this lab. Dropping it removes the file.
#[derive(Debug)]
pub(crate) struct LockFile {
    path: PathBuf,
    _locked: File,
}

impl LockFile {
    /// Marks the lab with this ID as running.
    pub(crate) fn acquire(id: &str) -> Result<Self, NetworkError> {
        let path = Path::new(LOCK_DIRECTORY).join(id);
        let create_and_lock = || -> io::Result<File> {
            fs::create_dir_all(LOCK_DIRECTORY)?;
            let file = File::create(&path)?;
            file.lock()?;
            Ok(file)
        };
        match create_and_lock() {
            Ok(locked) => Ok(Self { path, _locked: locked }),
            Err(source) => Err(NetworkError::Mark { path, source }),
        }
    }
}

impl Drop for LockFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// Removes the networks of labs that did not exit cleanly.
pub(crate) async fn remove(links: &Links) {
    for entry in fs::read_dir(LOCK_DIRECTORY).into_iter().flatten().flatten() {
        let id = entry.file_name().to_string_lossy().into_owned();
        let is_unlocked = File::open(entry.path()).is_ok_and(|file| file.try_lock().is_ok());
        if !is_unlocked {
            continue;
        }
        let namespaces = namespace::remove_all(&layout::prefix(&id));
        let had_bridge = links.delete(&layout::bridge(&id)).await.is_ok();
        let _ = fs::remove_file(entry.path());
        if namespaces > 0 || had_bridge {
            tracing::warn!(lab = id, namespaces, "removed the network of a lab that did not exit cleanly");
        }
    }
}
