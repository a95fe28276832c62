//! Reads Kubernetes objects from files. Progress and notes about the input are printed to standard error.

use std::path::PathBuf;

use service_client::source::{self, Sink};
pub(crate) use service_client::source::{DumpError, Summary};

use crate::progress::Progress;

/// Passes every object in the files to `sink`, and returns a summary of what was read. The path `-` means standard input.
pub(crate) fn read_all(paths: &[PathBuf], sink: &mut Sink<'_>) -> Result<Summary, DumpError> {
    let progress = Progress::new("objects read");
    let summary = source::read(paths, &mut |item| {
        progress.add(1);
        sink(item)
    })?;
    drop(progress);
    for note in summary.notes() {
        eprintln!("note: {note}");
    }
    Ok(summary)
}

/// Splits a comma-separated list into paths. If a file has exactly that name, including the commas, the list is not split.
pub(crate) fn split_paths(list: &std::path::Path) -> Vec<PathBuf> {
    match list.to_str() {
        Some(text) if !list.exists() => text.split(',').map(PathBuf::from).collect(),
        _ => vec![list.to_owned()],
    }
}
