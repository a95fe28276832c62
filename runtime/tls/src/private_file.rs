//! Writes a secret to a file that only the file's owner can read.

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::SystemTime;

/// Writes a file that only its owner can read (mode 0600). An existing file is replaced atomically.
///
/// # Errors
/// Fails if the file cannot be created, written or renamed.
pub fn write_private(path: &Path, text: &str) -> io::Result<()> {
    // The temporary file has a unique name, so that creating it never requires removing an existing file.
    let nanoseconds = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
    let mut temporary_path = path.as_os_str().to_owned();
    temporary_path.push(format!(".{}-{nanoseconds}.new", std::process::id()));
    let mut options = fs::OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let mut file = options.open(&temporary_path)?;
    let written = file
        .write_all(text.as_bytes())
        .and_then(|()| file.sync_all())
        .and_then(|()| fs::rename(&temporary_path, path));
    if written.is_err() {
        // Ignore a failure to remove the temporary file, because the caller needs the original error.
        let _ = fs::remove_file(&temporary_path);
    }
    written
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_private_replaces_the_file_and_sets_mode_0600() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("kubeconfig");
        for text in ["one", "two"] {
            write_private(&path, text).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), text);
        }
        #[cfg(unix)]
        {
            use std::os::unix::fs::PermissionsExt as _;
            assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        }
    }
}
