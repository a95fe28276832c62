//! `-o yaml` for `ranges` and `logs`, `-o wide` for `logs`, and `-o` for `diff`.
//!
//! Their argument types are public and exhaustive, so the binary adds these values and reads them from the matches.

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser as _};
use clap::{Arg, ArgMatches, Command, ValueEnum};

use super::ExplainFormat;

const ID: &str = "output";

pub(super) fn add_flag(command: Command) -> Command {
    let flag = Arg::new(ID).long(ID).short('o').env("SCM_OUTPUT").value_name("FORMAT").help("Output format");
    command.arg(flag.default_value("text").value_parser(["text", "json", "yaml"]))
}

/// A format that a released enum lacks.
pub(super) struct AddedFormat {
    name: &'static str,
    help: &'static str,
    /// The value that the released field gets in its place.
    released: &'static str,
}

pub(super) const YAML: AddedFormat =
    AddedFormat { name: "yaml", help: "The same as json, in YAML", released: "json" };
pub(super) const WIDE: AddedFormat =
    AddedFormat { name: "wide", help: "Text with every field, such as timings and IDs", released: "text" };

/// Makes `-o`, whose field has the type `T`, accept more formats.
pub(super) fn add_formats<T: ValueEnum + Send + Sync + 'static>(
    command: Command,
    added: &'static [AddedFormat],
) -> Command {
    let released = T::value_variants().iter().filter_map(T::to_possible_value);
    let values = released.chain(added.iter().map(|format| PossibleValue::new(format.name).help(format.help)));
    let parser = PossibleValuesParser::new(values).try_map(move |name| {
        let format = added.iter().find(|format| format.name == name);
        T::from_str(format.map_or(name.as_str(), |format| format.released), false)
    });
    command.mut_arg(ID, |flag| flag.value_parser(parser))
}

/// The `-o` of the subcommand, if it is `text`, `json` or `yaml`.
pub(super) fn requested(matches: &ArgMatches) -> Option<ExplainFormat> {
    let name = matches.subcommand()?.1.try_get_raw(ID).ok()??.next()?;
    ExplainFormat::from_str(name.to_str()?, false).ok()
}
