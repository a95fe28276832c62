//! Adds `-o yaml` to `ranges` and `logs`, `-o wide` to `logs`, and the `-o` flag to `diff`.
//!
//! The argument types of these commands are public and exhaustive, so extending them would break callers. Instead, the binary adds the
//! formats to clap's command definition and reads them from clap's `ArgMatches`.

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser as _};
use clap::{Arg, ArgMatches, Command, ValueEnum};

use super::ExplainFormat;

const ID: &str = "output";

pub(super) fn add_flag(command: Command) -> Command {
    let flag = Arg::new(ID).long(ID).short('o').env("SCM_OUTPUT").value_name("FORMAT").help("Output format");
    command.arg(flag.default_value("text").value_parser(["text", "json", "yaml"]))
}

/// An output format that is missing from the command's public enum of formats.
pub(super) struct AddedFormat {
    name: &'static str,
    help: &'static str,
    /// The existing variant that is stored in the public `output` field when this format is requested.
    stored_as: &'static str,
}

pub(super) const YAML: AddedFormat =
    AddedFormat { name: "yaml", help: "The same as json, in YAML", stored_as: "json" };
pub(super) const WIDE: AddedFormat =
    AddedFormat { name: "wide", help: "Text with every field, such as timings and IDs", stored_as: "text" };

/// Adds formats to the `-o` flag. `T` is the enum of the flag's existing formats.
pub(super) fn add_formats<T: ValueEnum + Send + Sync + 'static>(
    command: Command,
    added: &'static [AddedFormat],
) -> Command {
    let existing = T::value_variants().iter().filter_map(T::to_possible_value);
    let values = existing.chain(added.iter().map(|format| PossibleValue::new(format.name).help(format.help)));
    let parser = PossibleValuesParser::new(values).try_map(move |name| {
        let format = added.iter().find(|format| format.name == name);
        T::from_str(format.map_or(name.as_str(), |format| format.stored_as), false)
    });
    command.mut_arg(ID, |flag| flag.value_parser(parser))
}

/// The value of the subcommand's `-o` flag, if that value is `text`, `json` or `yaml`.
pub(super) fn requested(matches: &ArgMatches) -> Option<ExplainFormat> {
    let name = matches.subcommand()?.1.try_get_raw(ID).ok()??.next()?;
    ExplainFormat::from_str(name.to_str()?, false).ok()
}
