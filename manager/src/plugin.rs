//! Lets the binary act as a kubectl plugin. Linked as `kubectl-svcplane`, it runs as `kubectl svcplane`. Linked as
//! `kubectl_complete-svcplane`, it provides that plugin's shell completions.
//!
//! This module interprets the name by which the binary was invoked. The command line is the same under every name.

use std::{
    ffi::{OsStr, OsString},
    fmt::Write as _,
    path::Path,
};

use clap::{Command, CommandFactory as _};

use crate::args::Cli;

/// The command by which users invoke the plugin.
pub(crate) const NAME: &str = "kubectl svcplane";
/// The completion directive that tells the shell not to add file names to the candidates.
const NO_FILES: u8 = 4;
/// The completion directive that tells the shell not to append a space.
const NO_SPACE: u8 = 2;

/// The name by which the binary was invoked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InvokedAs {
    /// Its own name, or any unrecognized one.
    Itself,
    /// The name of the kubectl plugin.
    Plugin,
    /// The name of that plugin's completion helper.
    Completion,
}

impl InvokedAs {
    /// Detects the name from the process's first argument.
    #[must_use]
    pub(crate) fn of(program: Option<&OsStr>) -> Self {
        match program.and_then(|program| Path::new(program).file_name()).and_then(OsStr::to_str) {
            Some("kubectl-svcplane") => Self::Plugin,
            Some("kubectl_complete-svcplane") => Self::Completion,
            _ => Self::Itself,
        }
    }

    /// Returns the command-line definition, with the program name that help and usage errors should show.
    #[must_use]
    pub(crate) fn command(self) -> Command {
        match self {
            Self::Itself => Cli::command(),
            Self::Plugin | Self::Completion => Cli::command().bin_name(NAME),
        }
    }
}

/// Returns the completions for the last of the typed words, in kubectl's format: one candidate per line with its description after a tab,
/// and then a line with the directive for the shell.
#[must_use]
pub(crate) fn complete(words: Vec<OsString>) -> String {
    let words: Vec<OsString> = std::iter::once(OsString::from(NAME)).chain(words).collect();
    let last = words.len() - 1;
    let working_dir = std::env::current_dir().ok();
    let found =
        clap_complete::engine::complete(&mut Cli::command(), words, last.max(1), working_dir.as_deref());
    let mut out = String::new();
    let mut directive = NO_FILES;
    for candidate in found.unwrap_or_default().iter().filter(|candidate| !candidate.is_hide_set()) {
        let value = candidate.get_value().to_string_lossy();
        if value.ends_with('/') {
            directive |= NO_SPACE;
        }
        let help = candidate.get_help().map_or_default(ToString::to_string);
        let help = help.lines().next().unwrap_or_default();
        // Writing to a string does not fail.
        let _ = if help.is_empty() { writeln!(out, "{value}") } else { writeln!(out, "{value}\t{help}") };
    }
    let _ = writeln!(out, ":{directive}");
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn completed(words: &[&str]) -> Vec<String> {
        let shown = complete(words.iter().map(OsString::from).collect());
        shown.lines().map(|line| line.split('\t').next().unwrap_or_default().to_owned()).collect()
    }

    #[test]
    fn the_program_name_selects_the_mode() {
        let of = |name: &str| InvokedAs::of(Some(OsStr::new(name)));
        assert_eq!(of("/usr/local/bin/service-controller-manager"), InvokedAs::Itself);
        assert_eq!(of("/home/a/.krew/bin/kubectl-svcplane"), InvokedAs::Plugin);
        assert_eq!(of("kubectl_complete-svcplane"), InvokedAs::Completion);
        assert_eq!(InvokedAs::of(None), InvokedAs::Itself);
    }

    #[test]
    fn commands_flags_and_values_are_completed() {
        assert_eq!(completed(&["ra"]), ["ranges", ":4"]);
        assert_eq!(completed(&["ranges", "--kubec"]), ["--kubeconfig", ":4"]);
        assert_eq!(completed(&["logs", "--level", "w"]), ["warn", ":4"]);
        assert!(completed(&[""]).contains(&"lab".to_owned()));
        assert_eq!(completed(&["no-such-command", "x"]), [":4"]);
    }
}
