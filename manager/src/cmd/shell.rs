//! `completion` and `man`, whose output is generated from the command-line definition.

use std::{
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use clap::{Arg, ArgAction, Command, CommandFactory as _, ValueHint};

use super::CommandError;
use crate::{
    args::{Cli, CompletionArgs, ManArgs},
    generated,
};

/// The manual pages cannot be written.
#[derive(Debug, thiserror::Error)]
#[error("cannot write manual pages to {}: {source}; choose another directory with --dir", dir.display())]
pub(crate) struct ManError {
    dir: PathBuf,
    source: io::Error,
}

/// Prints the completion script for a shell.
pub(super) fn completion(args: CompletionArgs) -> Result<(), CommandError> {
    let (mut script, mut command) = (Vec::new(), for_completion(Cli::command()));
    let name = command.get_name().to_owned();
    clap_complete::aot::generate(args.shell, &mut command, name, &mut script);
    match io::stdout().lock().write_all(&script) {
        // The reader, such as `head`, has closed the pipe.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written.map_err(CommandError::Output),
    }
}

/// Adapts the commands to completion. Without a hint, zsh completes a value with files, or even with the names of programs.
fn for_completion(root: Command) -> Command {
    const KINDS: [&str; 8] =
        ["service", "pod", "endpointslice", "ip", "node-port", "servicecidr", "nodeportrange", "servicepool"];
    let kind = |target: Arg| target.num_args(1).action(ArgAction::Set).value_parser(KINDS);
    let with_hint = |arg: Arg| {
        let lacks_hint = arg.get_action().takes_values() && arg.get_value_hint() == ValueHint::Unknown;
        let is_file = arg.get_value_names().is_some_and(|names| names == ["FILE"]);
        if lacks_hint {
            arg.value_hint(if is_file { ValueHint::FilePath } else { ValueHint::Other })
        } else {
            arg
        }
    };
    root.mut_subcommand("explain", |explain| explain.mut_arg("target", kind).arg(Arg::new("name")))
        .mut_subcommands(|command| command.mut_args(with_hint))
}

/// Writes the manual pages.
pub(super) fn man(args: &ManArgs) -> Result<(), CommandError> {
    pages(&args.dir).map_err(|source| ManError { dir: args.dir.clone(), source }.into())
}

fn pages(dir: &Path) -> io::Result<()> {
    std::fs::create_dir_all(dir)?;
    let root = Cli::command().disable_help_subcommand(true);
    let program = root.get_name();
    let subcommands = root.get_subcommands().map(|command| format!("{program}-{}", command.get_name()));
    for page in subcommands.chain([program.to_owned()]) {
        // Every generated page starts by defining a string for the apostrophe.
        let is_generated =
            |text: &str| text.starts_with(r".ie \n(.g .ds Aq") && text.contains(&format!("\n.TH {page} "));
        generated::check_replaceable(&dir.join(format!("{page}.1")), is_generated)?;
    }
    clap_mangen::generate_to(root, dir)
}
