//! An open path is a URL path that needs no authorization. Open paths apply to the secure port of the `run` command.

use std::str::FromStr;

/// A path that needs no authorization. It matches exactly, or as a prefix if it ends with `*`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenPath {
    text: String,
    is_prefix: bool,
}

/// An invalid open path.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid path: it must start with `/` and may have one `*`, at the end")]
pub struct OpenPathError(String);

impl FromStr for OpenPath {
    type Err = OpenPathError;

    fn from_str(text: &str) -> Result<Self, OpenPathError> {
        let bare = text.trim_suffix('*');
        if bare.contains('*') || !text.starts_with('/') {
            return Err(OpenPathError(text.to_owned()));
        }
        Ok(Self { text: bare.to_owned(), is_prefix: bare.len() < text.len() })
    }
}

impl OpenPath {
    /// Whether `path` matches this open path.
    pub(crate) fn includes(&self, path: &str) -> bool {
        if self.is_prefix { path.starts_with(&self.text) } else { path == self.text }
    }
}
