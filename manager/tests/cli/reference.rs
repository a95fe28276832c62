//! Generates the command-line reference, `docs/reference/cli.md`, from the flag definitions.

use std::fmt::Write as _;

use clap::{Arg, Command, CommandFactory as _};
use service_controller_manager::args::Cli;

const HEAD: &str = "\
# Command line

<!-- Generated from manager/src/args by `UPDATE_DOCS=1 cargo test -p service-controller-manager --test cli` -->

Every flag has an environment variable. If both are set, the flag takes precedence.
";

/// Returns the command-line reference in Markdown.
pub(crate) fn reference() -> String {
    let mut page = HEAD.to_owned();
    let mut root = Cli::command();
    root.build();
    for command in root.get_subcommands().filter(|command| command.get_name() != "help") {
        write_section(&mut page, command);
    }
    page
}

fn write_section(page: &mut String, command: &Command) {
    // Writing to a string does not fail.
    let _ = writeln!(page, "\n## `service-controller-manager {}`\n", command.get_name());
    if let Some(about) = command.get_about() {
        let _ = writeln!(page, "{about}\n");
    }
    page.push_str("| Flag | Default | Variable | Description |\n| --- | --- | --- | --- |\n");
    for flag in command.get_arguments().filter(|flag| flag.get_id() != "help" && flag.get_id() != "version") {
        write_row(page, flag);
    }
    if let Some(examples) = command.get_after_help() {
        let _ = writeln!(page, "\n```text\n{examples}\n```");
    }
}

fn write_row(page: &mut String, flag: &Arg) {
    let takes_value = flag.get_action().takes_values();
    let names = flag.get_value_names().filter(|_| takes_value).unwrap_or_default();
    let usage =
        [flag.get_short().map(|short| format!("-{short}")), flag.get_long().map(|long| format!("--{long}"))];
    let usage: Vec<String> = usage.into_iter().flatten().collect();
    let usage = [usage.join(", "), names.join(" ")];
    let usage: Vec<&str> = usage.iter().map(String::as_str).filter(|part| !part.is_empty()).collect();
    let defaults: Vec<String> = flag
        .get_default_values()
        .iter()
        .filter(|_| takes_value)
        .map(|value| format!("`{}`", value.to_string_lossy()))
        .collect();
    let possible: Vec<String> = flag
        .get_possible_values()
        .iter()
        .filter(|value| !value.is_hide_set())
        .filter(|_| takes_value)
        .map(|value| format!("`{}`", value.get_name()))
        .collect();
    let mut help = flag.get_help().map_or_default(ToString::to_string);
    if !possible.is_empty() {
        let _ = write!(help, " (values: {})", possible.join(", "));
    }
    let env = flag.get_env().map_or_default(|env| env.to_string_lossy().into_owned());
    let _ = writeln!(
        page,
        "| `{}` | {} | {} | {} |",
        usage.join(" "),
        defaults.join(" "),
        if env.is_empty() { env } else { format!("`{env}`") },
        help.replace('|', "\\|")
    );
}
