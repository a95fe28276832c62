//! `-o yaml` for `ranges` and `logs`, and `-o` for `diff`.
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

/// Also accepts `yaml`, which a field of type `T` sees as `json`.
pub(super) fn add_yaml<T: ValueEnum + Send + Sync + 'static>(command: Command) -> Command {
    let yaml = PossibleValue::new("yaml").help("The same as json, in YAML");
    let values = T::value_variants().iter().filter_map(T::to_possible_value).chain([yaml]);
    let parser =
        PossibleValuesParser::new(values).try_map(|name| T::from_str(&name.replace("yaml", "json"), false));
    command.mut_arg(ID, |flag| flag.value_parser(parser))
}

/// The `-o` of the subcommand, if it is `text`, `json` or `yaml`.
pub(super) fn requested(matches: &ArgMatches) -> Option<ExplainFormat> {
    let name = matches.subcommand()?.1.try_get_raw(ID).ok()??.next()?;
    ExplainFormat::from_str(name.to_str()?, false).ok()
}
