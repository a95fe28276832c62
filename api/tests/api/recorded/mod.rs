//! Tests the rules of this crate against the recorded cases, which are requests with the responses that kube-apiserver gave.

mod creates;
mod statuses;
mod updates;

use std::path::Path;

use serde_json::Value;

/// Returns the recorded cases with their file paths, sorted by path.
fn cases() -> Vec<(String, Value)> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/conformance/api");
    let mut paths: Vec<_> = std::fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|e| e == "json"))
        .collect();
    paths.sort();
    let read = |path: &Path| serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
    paths.iter().map(|path| (path.display().to_string(), read(path))).collect()
}
