//! A container's root directory: a tmpfs in which the host's directories are mounted read-only.
//!
//! Images are not unpacked. Instead, every container gets the lab's own binary (as `/agnhost`), the applets of the host's busybox, and the
//! lab's `nslookup`. A container whose image is named `busybox` also gets the lab's `wget`. In such a container, `PATH` lists the applets,
//! `nslookup` and `wget` before the host's programs.

use std::{
    ffi::OsString,
    fs::{self, Permissions},
    io,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
    sync::OnceLock,
};

use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    unistd::pivot_root,
};

use super::mounts::{bind, make_read_only_below};
use crate::{agnhost, leftovers::LOCK_DIRECTORY, nslookup, program::name_of_image, upload::Uploads, wget};

const RESOLV_CONF: &str = "/etc/resolv.conf";
const BUSYBOX: &str = "busybox";
const PROGRAMS: &str = "lab-programs";
const UPLOADS: &str = "uploads";
/// Directories that are recreated for each container. Mounting them from the host would be unsafe: even through a read-only mount, a
/// container could write to the host's disks in `/dev` and to the sockets of the host's daemons in `/run`.
const PRIVATE_DIRECTORIES: [&str; 7] = ["dev", "dev/shm", "proc", "run", "tmp", PROGRAMS, UPLOADS];
const DEVICES: [&str; 5] = ["null", "zero", "full", "random", "urandom"];
const TMPFS_OPTIONS: &str = "size=256m,mode=755";
/// The kernel's limit for a chain of symbolic links.
const MAX_SYMLINKS: usize = 40;

/// Builds a root directory and returns its path. The calling thread must have its own mount namespace.
pub(super) fn assemble(image: &str) -> io::Result<PathBuf> {
    // Turn off mount propagation. Otherwise, a file system that the host mounts later would appear here, and be writable.
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
    let root = fs::canonicalize(LOCK_DIRECTORY)?;
    mount(Some("tmpfs"), &root, Some("tmpfs"), MsFlags::empty(), Some(TMPFS_OPTIONS))?;
    for name in PRIVATE_DIRECTORIES {
        fs::create_dir(root.join(name))?;
    }
    fs::set_permissions(root.join("tmp"), Permissions::from_mode(0o1777))?;
    add_devices(&root.join("dev"))?;
    add_programs(&root, image)?;
    add_host_directories(&root)?;
    make_read_only_below(&root)?;
    Ok(root)
}

/// Makes `root` the root of the mount namespace, and detaches the host's root. `resolver` is the content of the container's
/// `/etc/resolv.conf`. If it is `None`, the container gets a copy of the host's file.
pub(super) fn enter(root: &Path, resolver: Option<String>) -> io::Result<()> {
    let resolver = resolver.or_else(|| fs::read_to_string(RESOLV_CONF).ok());
    std::env::set_current_dir(root)?;
    pivot_root(".", ".")?;
    umount2(".", MntFlags::MNT_DETACH)?;
    std::env::set_current_dir("/")?;
    resolver.map_or(Ok(()), |text| write_resolv_conf(&text))
}

/// The `PATH` of a container.
pub(super) fn search_path(image: &str) -> io::Result<OsString> {
    let mut directories = host_path();
    let position = if name_of_image(image) == BUSYBOX { 0 } else { directories.len() };
    directories.insert(position, Path::new("/").join(PROGRAMS));
    std::env::join_paths(directories).map_err(io::Error::other)
}

/// Writes the pod's uploaded files to `/uploads`, unless they are already there. The calling thread must be in the sandbox.
pub(super) fn add_uploads(uploads: &Uploads) -> io::Result<()> {
    let directory = Path::new("/").join(UPLOADS);
    for (name, content) in uploads.all() {
        let path = directory.join(name);
        if !path_exists(&path) {
            fs::create_dir_all(&directory)?;
            fs::write(path, content)?;
        }
    }
    Ok(())
}

/// Returns the directories in the host's `PATH`. Symbolic links are resolved, because a link may lead through a directory that the
/// container does not get from the host, such as `/run` on NixOS.
fn host_path() -> Vec<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).filter_map(|directory| directory.canonicalize().ok()).collect()
}

/// Whether the path exists, even as a dangling link.
fn path_exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

fn add_host_directories(root: &Path) -> io::Result<()> {
    for entry in fs::read_dir("/")? {
        let entry = entry?;
        let (kind, target) = (entry.file_type()?, root.join(entry.file_name()));
        if path_exists(&target) {
            continue;
        }
        if kind.is_symlink() {
            symlink(fs::read_link(entry.path())?, target)?;
        } else if kind.is_dir() {
            fs::create_dir(&target)?;
            bind(&entry.path(), &target)?;
        }
    }
    Ok(())
}

fn bind_file(source: &Path, target: &Path) -> io::Result<()> {
    fs::write(target, "")?;
    bind(source, target)
}

fn add_devices(directory: &Path) -> io::Result<()> {
    for name in DEVICES {
        bind_file(&Path::new("/dev").join(name), &directory.join(name))?;
    }
    for (number, name) in ["stdin", "stdout", "stderr"].into_iter().enumerate() {
        symlink(format!("/proc/self/fd/{number}"), directory.join(name))?;
    }
    symlink("/proc/self/fd", directory.join("fd"))
}

fn add_programs(root: &Path, image: &str) -> io::Result<()> {
    static APPLETS: OnceLock<Option<(PathBuf, Vec<String>)>> = OnceLock::new();
    let executable = std::env::current_exe()?;
    // A rebuild deletes the executable of a running lab. The container should still be able to run the host's programs in that case.
    if executable.exists() {
        bind_file(&executable, &root.join(agnhost::NAME))?;
    }
    let lab_program = Path::new("/").join(agnhost::NAME);
    let link = |program: &Path, name: &str| {
        let path = root.join(PROGRAMS).join(name);
        if path_exists(&path) { Ok(()) } else { symlink(program, path) }
    };
    if name_of_image(image) == BUSYBOX {
        link(&lab_program, wget::NAME)?;
    }
    // The lab's `nslookup` replaces the busybox applet. Since version 1.29, the applet does not apply the search domains to a name with a
    // dot, such as `kubernetes.default`.
    link(&lab_program, nslookup::NAME)?;
    if let Some((busybox, names)) = APPLETS.get_or_init(find_busybox) {
        names.iter().try_for_each(|name| link(busybox, name))?;
    }
    Ok(())
}

/// The host's busybox and the names of its applets.
fn find_busybox() -> Option<(PathBuf, Vec<String>)> {
    let program = host_path().iter().map(|directory| directory.join(BUSYBOX)).find(|path| path.is_file())?;
    let listed = std::process::Command::new(&program).arg("--list").output().ok()?;
    let names = String::from_utf8_lossy(&listed.stdout).lines().map(str::to_owned).collect();
    Some((program, names))
}

/// Replaces `/etc/resolv.conf`. On many hosts it is a link into `/run`, which is empty in the container.
fn write_resolv_conf(text: &str) -> io::Result<()> {
    let mut path = PathBuf::from(RESOLV_CONF);
    for _ in 0..MAX_SYMLINKS {
        let Ok(target) = fs::read_link(&path) else { break };
        path.pop();
        path.push(target);
    }
    if path.exists() {
        let file = Path::new("/run/resolv.conf");
        fs::write(file, text)?;
        return bind(file, &path);
    }
    match path.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::write(&path, text)) {
        // The host has no such file, so there is nothing to mount over. Commands that use IP addresses instead of names still work.
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => Ok(()),
        written => written,
    }
}
