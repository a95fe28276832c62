//! Simulates a user who runs kubectl commands against a lab and reads their output.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::missing_panics_doc,
    reason = "assertions for tests"
)]

use std::path::PathBuf;

use crate::{
    case::ServerOptions,
    cli::kubectl::{Kubectl, Output},
    servers::launch::{Launcher, Server},
};
use tempfile::TempDir;

/// A lab, and a kubectl that is configured for it.
pub struct LabUser {
    /// A kubectl that is configured for the lab.
    pub kubectl: Kubectl,
    /// The lab.
    pub server: Server,
    _dir: TempDir,
}

impl LabUser {
    /// Starts a lab with the additional arguments in `extra_flags`, and configures the kubectl at `program` to use that lab.
    pub async fn start(binary: &str, program: PathBuf, extra_flags: &[&str]) -> Self {
        Self::start_in(binary, program, &["10.96.0.0/12", "fd00:10:96::/112"], extra_flags).await
    }

    /// Like `start`, but with these Service CIDRs.
    pub async fn start_in(binary: &str, program: PathBuf, ranges: &[&str], extra_flags: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let kubeconfig = dir.path().join("kubeconfig");
        let launcher = Launcher::Binary(binary.into());
        let options = ServerOptions {
            service_cidrs: ranges.iter().map(|range| (*range).to_owned()).collect(),
            node_port_range: "30000-32767".into(),
        };
        let extra_flags = [extra_flags, &["--kubeconfig-out", kubeconfig.to_str().unwrap()]].concat();
        let server = launcher.start(&options, &extra_flags).await.unwrap_or_else(|error| panic!("{error}"));
        let kubectl = Kubectl { program, kubeconfig, cache: dir.path().join("cache") };
        Self { kubectl, server, _dir: dir }
    }

    /// Runs kubectl with the arguments in `line`, and with `input` as its standard input.
    pub async fn run(&self, line: &str, input: &str) -> Output {
        let words = words(line);
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        self.kubectl.run(&words, input).await.unwrap_or_else(|error| panic!("kubectl {line}: {error}"))
    }

    /// Runs kubectl with the arguments in `line`, asserts that it succeeds, and returns its standard output.
    pub async fn ok(&self, line: &str) -> String {
        self.ok_with(line, "").await
    }

    /// Like `ok`, but with a text as standard input.
    pub async fn ok_with(&self, line: &str, input: &str) -> String {
        let output = self.run(line, input).await;
        assert!(output.success, "kubectl {line}\n{}{}", output.out, output.err);
        output.out
    }

    /// Runs kubectl with the arguments in `line`, asserts that it fails, and returns its standard error.
    pub async fn refused(&self, line: &str, input: &str) -> String {
        let output = self.run(line, input).await;
        assert!(!output.success, "kubectl {line} succeeded unexpectedly\n{}", output.out);
        output.err
    }
}

/// Splits a command line into words. Spaces inside single quotes are kept.
fn words(line: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut quoted = false;
    for character in line.chars() {
        match character {
            '\'' => quoted = !quoted,
            ' ' if !quoted => words.push(String::new()),
            character => words.last_mut().expect("the list starts with one word").push(character),
        }
    }
    words.retain(|word| !word.is_empty());
    words
}

/// Asserts that a text contains all of `parts`.
pub fn has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}
