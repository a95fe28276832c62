//! Named network namespaces, compatible with `ip netns`.

use std::{
    fs::{self, File},
    io,
    os::fd::{AsFd as _, AsRawFd as _, RawFd},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
};

use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    sched::{CloneFlags, setns, unshare},
};

use crate::error::NetworkError;

/// The directory of named network namespaces.
const NETNS_DIRECTORY: &str = "/run/netns";

/// A network namespace. It is removed by [`Namespace::remove`], not by being dropped.
#[derive(Debug, Clone)]
pub struct Namespace {
    name: Arc<str>,
    file: Arc<File>,
}

impl Namespace {
    /// Creates a namespace. Its loopback interface is down.
    pub(crate) fn create(name: &str) -> Result<Self, NetworkError> {
        let namespace_error = |source| NetworkError::Namespace { name: name.to_owned(), source };
        let path = path_of(name);
        fs::create_dir_all(NETNS_DIRECTORY).map_err(namespace_error)?;
        File::create_new(&path).map_err(namespace_error)?;
        // Use a separate thread, so that all other threads stay in their namespace.
        let created = thread::scope(|scope| {
            let path = path.as_path();
            join(scope.spawn(move || -> io::Result<()> {
                unshare(CloneFlags::CLONE_NEWNET)?;
                let thread_namespace = Some("/proc/thread-self/ns/net");
                mount(thread_namespace, path, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
                Ok(())
            }))
        });
        let opened = created.and_then(|()| File::open(&path));
        match opened {
            Ok(file) => Ok(Self { name: name.into(), file: Arc::new(file) }),
            Err(source) => {
                let _ = remove(&path);
                Err(namespace_error(source))
            }
        }
    }

    /// Returns the name, as used with `ip netns exec`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the file descriptor of the namespace.
    pub(crate) fn fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }

    /// Moves the calling thread into the namespace permanently. Only dedicated threads should call this.
    pub fn enter(&self) -> io::Result<()> {
        Ok(setns(self.file.as_fd(), CloneFlags::CLONE_NEWNET)?)
    }

    /// Runs `work` on a new thread in the namespace, and waits for it.
    pub fn within<T: Send>(&self, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        thread::scope(|scope| {
            join(scope.spawn(|| {
                self.enter()?;
                work()
            }))
        })
    }

    /// Removes the namespace's name from `/run/netns`. The kernel destroys the namespace when its last user is gone.
    pub(crate) fn remove(&self) -> Result<(), NetworkError> {
        remove(&path_of(&self.name))
            .map_err(|source| NetworkError::Namespace { name: self.name.to_string(), source })
    }
}

fn join<T>(thread: thread::ScopedJoinHandle<'_, io::Result<T>>) -> io::Result<T> {
    thread.join().unwrap_or_else(|_| Err(io::Error::other("the namespace thread exited")))
}

fn path_of(name: &str) -> PathBuf {
    Path::new(NETNS_DIRECTORY).join(name)
}

fn remove(path: &Path) -> io::Result<()> {
    // The file is not a mount point if its creation or removal was interrupted.
    let _ = umount2(path, MntFlags::MNT_DETACH);
    fs::remove_file(path)
}

/// Removes all namespaces whose names start with `prefix`, and returns how many were removed.
pub(crate) fn remove_all(prefix: &str) -> usize {
    let entries = fs::read_dir(NETNS_DIRECTORY).into_iter().flatten().flatten();
    let named = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix));
    named.filter(|entry| remove(&entry.path()).is_ok()).count()
}
