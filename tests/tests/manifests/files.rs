//! Reads the repository's manifests and runs tools on them.

use std::process::Command;

use serde_json::Value;

pub(crate) const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

pub(crate) fn read(path: &str) -> String {
    std::fs::read_to_string(format!("{ROOT}/{path}")).expect(path)
}

pub(crate) fn objects(yaml: &str) -> Vec<Value> {
    yaml.split("\n---\n").map(|text| serde_saphyr::from_str(text).unwrap()).collect()
}

/// Runs a script in the repository's root. Returns standard output on success, and standard error on failure.
pub(crate) fn sh(script: &str) -> Result<String, String> {
    let output =
        Command::new("bash").args(["-euo", "pipefail", "-c", script]).current_dir(ROOT).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

pub(crate) fn kustomize(folder: &str) -> Vec<Value> {
    objects(&sh(&format!("kubectl kustomize manifests/{folder}")).unwrap())
}
