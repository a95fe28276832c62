//! Creates bind mounts, and makes a tree of mounts read-only.

use std::{
    ffi::OsString,
    fs, io,
    os::unix::ffi::OsStringExt as _,
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    mount::{MsFlags, mount},
};

/// Mounts `source` and all mounts below it at `target`.
pub(super) fn bind(source: &Path, target: &Path) -> io::Result<()> {
    mount(Some(source), target, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REC, None::<&str>)
        .map_err(|error| io::Error::other(format!("failed to mount {}: {error}", source.display())))
}

/// Makes every mount below `root` read-only. A remount is not recursive, so each mount is remounted separately.
pub(super) fn make_read_only_below(root: &Path) -> io::Result<()> {
    let table = fs::read("/proc/thread-self/mountinfo")?;
    let mounts = table.split(|byte| *byte == b'\n').filter_map(parse);
    for (path, restrictions) in mounts.filter(|(path, _)| path.starts_with(root) && path != root) {
        let flags = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY | restrictions;
        match mount(None::<&str>, &path, None::<&str>, flags, None::<&str>) {
            // These errors mean that the mount is hidden by another mount, or is inside a user's FUSE mount. They are harmless, because the
            // container cannot reach such a mount either.
            Ok(()) | Err(Errno::ENOENT | Errno::ENOTDIR | Errno::EINVAL | Errno::EACCES) => {}
            Err(error) => {
                let path = path.strip_prefix(root).unwrap_or(&path).display();
                return Err(io::Error::other(format!("failed to make /{path} read-only: {error}")));
            }
        }
    }
    Ok(())
}

/// Parses a line of `mountinfo`. Returns the mount point, and the restrictions (such as `nosuid`) that a remount must specify again.
fn parse(line: &[u8]) -> Option<(PathBuf, MsFlags)> {
    let mut fields = line.split(|byte| *byte == b' ').skip(4);
    let path = unescape(fields.next()?);
    let restrictions = fields.next()?.split(|byte| *byte == b',').map(|option| match option {
        b"nosuid" => MsFlags::MS_NOSUID,
        b"nodev" => MsFlags::MS_NODEV,
        b"noexec" => MsFlags::MS_NOEXEC,
        _ => MsFlags::empty(),
    });
    Some((path, restrictions.collect()))
}

/// Decodes a path in `mountinfo`, where the kernel writes white space and backslashes as a backslash and three octal digits.
fn unescape(field: &[u8]) -> PathBuf {
    let mut parts = field.split(|byte| *byte == b'\\');
    let mut path = parts.next().unwrap_or_default().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at(part.len().min(3));
        path.extend(u8::from_str_radix(&String::from_utf8_lossy(digits), 8));
        path.extend_from_slice(rest);
    }
    OsString::from_vec(path).into()
}
