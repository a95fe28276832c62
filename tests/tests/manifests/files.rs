//! Reads the repository's manifests and runs tools on them.

use std::process::Command;

use clap::{CommandFactory as _, FromArgMatches as _};
use serde_json::Value;
use service_controller_manager::args::{self, Cli};

pub(crate) const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

pub(crate) fn read(path: &str) -> String {
    std::fs::read_to_string(format!("{ROOT}/{path}")).expect(path)
}

pub(crate) fn objects(yaml: &str) -> Vec<Value> {
    yaml.split("\n---\n").map(|text| serde_saphyr::from_str(text).unwrap()).collect()
}

/// Parses the program's arguments, and ignores the developer's `SCM_*` variables.
pub(crate) fn parse(arguments: impl IntoIterator<Item = String>) -> args::Command {
    let cli = Cli::command().mut_subcommands(|command| command.mut_args(|flag| flag.env(None::<&str>)));
    let matches = cli.no_binary_name(true).try_get_matches_from(arguments).unwrap();
    Cli::from_arg_matches(&matches).unwrap().command
}

/// Runs a script in the repository's root. Returns standard output on success, and standard error on failure.
pub(crate) fn sh(script: &str) -> Result<String, String> {
    run_script(&mut Command::new("bash"), script)
}

pub(crate) fn run_script(bash: &mut Command, script: &str) -> Result<String, String> {
    let output = bash.args(["-euo", "pipefail", "-c", script]).current_dir(ROOT).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

pub(crate) fn kustomize(folder: &str) -> Vec<Value> {
    objects(&sh(&format!("kubectl kustomize manifests/{folder}")).unwrap())
}
