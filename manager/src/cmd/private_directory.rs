//! A temporary directory for credentials, and the cleanup of directories that a killed process left behind.
//!
//! A directory is in use while its lock is held. The lock is released when the process exits, even if it is killed.

use std::{
    fs::{DirBuilder, File, TryLockError},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

const PREFIX: &str = "service-lab-";
const LOCK: &str = "lock";

/// A directory that only this user can enter; removed when dropped.
#[derive(Debug)]
pub(super) struct PrivateDirectory {
    path: PathBuf,
    _lock: File,
}

impl PrivateDirectory {
    /// Creates a directory. It gets its final name only once it is locked, so that no other process mistakes it for an abandoned one.
    pub(super) fn new(parent: &Path) -> io::Result<Self> {
        let name = uuid::Uuid::new_v4();
        let (unlocked, path) =
            (parent.join(format!(".{PREFIX}{name}")), parent.join(format!("{PREFIX}{name}")));
        DirBuilder::new().mode(0o700).create(&unlocked)?;
        let lock = File::create_new(unlocked.join(LOCK))?;
        lock.lock()?;
        std::fs::rename(&unlocked, &path)?;
        Ok(Self { path, _lock: lock })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for PrivateDirectory {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.path) {
            tracing::debug!(%error, dir = %self.path.display(), "failed to remove the temporary directory");
        }
    }
}

/// Removes each private directory in `parent` if the process that created it has exited. Skips the directories of other users, and any
/// directory that cannot be removed.
pub(super) fn remove_abandoned(parent: &Path) {
    let Ok(entries) = std::fs::read_dir(parent) else { return };
    for entry in entries.filter_map(Result::ok) {
        let path = entry.path();
        let has_prefix = entry.file_name().to_string_lossy().starts_with(PREFIX);
        if !has_prefix || !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            continue;
        }
        // A directory without a lock file was not created by this module.
        let Ok(lock) = File::open(path.join(LOCK)) else { continue };
        match lock.try_lock() {
            Ok(()) => {
                let removed = std::fs::remove_dir_all(&path).is_ok();
                tracing::debug!(removed, dir = %path.display(), "removing a temporary directory left by a killed process");
            }
            Err(TryLockError::WouldBlock | TryLockError::Error(_)) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn abandoned_directories_are_removed_and_those_in_use_are_kept() {
        let parent = tempfile::tempdir().unwrap();
        let used = PrivateDirectory::new(parent.path()).unwrap();
        let mode = std::fs::metadata(used.path()).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o700);
        // This simulates the state after SIGKILL: the lock is released, but the files remain.
        let abandoned = parent.path().join("service-lab-abandoned");
        std::fs::create_dir(&abandoned).unwrap();
        std::fs::write(abandoned.join(LOCK), "").unwrap();
        std::fs::write(abandoned.join("kubeconfig"), "secret").unwrap();
        let without_lock_file = parent.path().join("service-lab-without-lock");
        std::fs::create_dir(&without_lock_file).unwrap();
        remove_abandoned(parent.path());
        assert!(!abandoned.exists() && used.path().exists() && without_lock_file.exists());
        let path = used.path().to_owned();
        drop(used);
        assert!(!path.exists());
    }
}
