//! Reads a bearer token from a file, such as a projected service account token, and picks up a new token when the file changes.
//!
//! This module reads the file and builds the header value. It knows nothing about requests.

use std::{
    fmt,
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use http::{HeaderValue, header::InvalidHeaderValue};
use parking_lot::Mutex;

/// How long a token is cached. The kubelet rotates a projected token long before it expires, but a token that is replaced by hand is
/// usually needed immediately.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum length of the file. No server accepts a longer header (`DefaultMaxHeaderBytes` of Go's net/http).
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Why a file provides no token.
#[derive(Debug, thiserror::Error)]
pub enum TokenFileError {
    /// The file cannot be read.
    #[error("{file}: {source}")]
    Read {
        /// The file.
        file: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The file is empty.
    #[error("{0} is empty")]
    Empty(PathBuf),
    /// The path is not a regular file, so it cannot be read repeatedly.
    #[error("{0} is not a regular file")]
    NoFile(PathBuf),
    /// The file is too long for a request header.
    #[error("{0} does not contain a valid token: it is longer than {MAX_FILE_BYTES} bytes")]
    TooLong(PathBuf),
    /// The file's content is not a valid header value.
    #[error("{file} does not contain a valid token: {source}")]
    Unusable {
        /// The file.
        file: PathBuf,
        /// The underlying error.
        source: InvalidHeaderValue,
    },
}

/// A token file, and the token that was last read from it.
pub(super) struct TokenFile {
    path: PathBuf,
    last: Mutex<CachedToken>,
}

struct CachedToken {
    header: HeaderValue,
    read_at: Instant,
}

impl TokenFile {
    /// Reads the file for the first time. Fails if it has no valid token, because there is no earlier token to fall back on.
    pub(super) fn open(path: impl Into<PathBuf>, now: Instant) -> Result<Self, TokenFileError> {
        let path = path.into();
        let header = read(&path)?;
        Ok(Self { path, last: Mutex::new(CachedToken { header, read_at: now }) })
    }

    /// Returns the value of the `Authorization` header. If the file can no longer be read, the previous token is kept. client-go does the
    /// same, to support files that are deliberately removed after startup.
    pub(super) fn authorization(&self, now: Instant) -> HeaderValue {
        let mut last = self.last.lock();
        if now.saturating_duration_since(last.read_at) >= RELOAD_INTERVAL {
            last.read_at = now;
            match read(&self.path) {
                Ok(header) => last.header = header,
                Err(error) => {
                    tracing::debug!(%error, "cannot reload the token file; keeping the previous token");
                }
            }
        }
        last.header.clone()
    }
}

impl fmt::Debug for TokenFile {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("TokenFile").field("path", &self.path).finish_non_exhaustive()
    }
}

/// Reads the token, without the whitespace around it, such as the line ending of a file that was written by hand.
pub(super) fn read(path: &Path) -> Result<HeaderValue, TokenFileError> {
    let file = || path.to_owned();
    let failed = |source| TokenFileError::Read { file: file(), source };
    // Reading a pipe would block all requests.
    if !std::fs::metadata(path).map_err(failed)?.is_file() {
        return Err(TokenFileError::NoFile(file()));
    }
    let mut text = String::new();
    let opened = File::open(path).map_err(failed)?;
    opened.take(MAX_FILE_BYTES + 1).read_to_string(&mut text).map_err(failed)?;
    if text.len() as u64 > MAX_FILE_BYTES {
        return Err(TokenFileError::TooLong(file()));
    }
    let token = text.trim();
    if token.is_empty() {
        return Err(TokenFileError::Empty(file()));
    }
    let mut header = HeaderValue::try_from(format!("Bearer {token}"))
        .map_err(|source| TokenFileError::Unusable { file: file(), source })?;
    header.set_sensitive(true);
    Ok(header)
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[test]
    fn a_replaced_token_is_reloaded_and_a_removed_one_is_kept() {
        let (dir, start) = (tempfile::tempdir().unwrap(), Instant::now());
        let path = dir.path().join("token");
        std::fs::write(&path, "one\n").unwrap();
        let file = TokenFile::open(&path, start).unwrap();
        let at = |seconds| file.authorization(start + Duration::from_secs(seconds));
        assert_eq!(at(0), "Bearer one");
        std::fs::write(&path, "  two\r\n").unwrap();
        assert_eq!(at(9), "Bearer one", "a file is not read for each request");
        assert_eq!(at(10), "Bearer two");
        std::fs::remove_file(&path).unwrap();
        assert_eq!(at(30), "Bearer two");
        std::fs::write(&path, "three").unwrap();
        assert_eq!(at(39), "Bearer two");
        assert_eq!(at(40), "Bearer three");
        assert!(at(41).is_sensitive());
        for invalid_content in [String::new(), "x".repeat(2 << 20)] {
            std::fs::write(&path, invalid_content).unwrap();
            assert_eq!(at(60), "Bearer three");
        }
    }

    #[rstest]
    #[case::directory("/tmp")]
    #[case::endless("/dev/zero")]
    #[case::nothing("/dev/null")]
    fn only_a_regular_file_is_read(#[case] path: &str) {
        let error = TokenFile::open(path, Instant::now()).unwrap_err().to_string();
        assert_eq!(error, format!("{path} is not a regular file"));
    }

    #[rstest]
    #[case::missing(None, "No such file")]
    #[case::empty(Some(" \n"), "is empty")]
    #[case::several_lines(Some("one\ntwo"), "does not contain a valid token")]
    #[case::huge(Some(&*"x".repeat((1 << 20) + 1)), "longer than 1048576 bytes")]
    fn a_file_without_a_valid_token_is_reported(#[case] content: Option<&str>, #[case] part: &str) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        if let Some(content) = content {
            std::fs::write(&path, content).unwrap();
        }
        let error = TokenFile::open(&path, Instant::now()).unwrap_err().to_string();
        assert!(error.contains(part) && error.contains("token"), "{error}");
    }
}
