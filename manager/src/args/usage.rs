//! Formats each usage error as a single line.

use std::{
    error::Error,
    ffi::OsString,
    num::{IntErrorKind, ParseIntError},
};

use clap::{
    Command,
    error::{ContextKind, ErrorKind},
};

use super::upstream;

/// Formats the cause of a clap error and clap's suggestions as one line. The usage text is omitted, because `--help` shows it.
fn one_line(error: &clap::Error) -> String {
    let text = error.to_string();
    let (cause, rest) = text.split_once("\n\n").unwrap_or((&text, ""));
    let cause = cause.trim_prefix("error: ");
    let mut line = cause.lines().map(str::trim).filter(|line| !line.is_empty()).collect::<Vec<_>>().join(" ");
    if let Some(tip) = rest.lines().find_map(|line| line.trim().strip_prefix("tip: ")) {
        line.extend(["; ", tip]);
    }
    line
}

/// Like [`one_line`], but also tells the user what to do next: it adds a correction that clap does not offer, or else refers to the
/// command's help.
pub(crate) fn usage_error(error: &clap::Error, root: &Command, arguments: &[OsString]) -> String {
    if let Some(correction) = upstream::correction(root, arguments) {
        return correction;
    }
    let line = one_line(error);
    if let Some(cause) = error.source() {
        let start = line.strip_suffix(&cause.to_string());
        return start.map_or_else(|| line.clone(), |start| start.to_owned() + &reword_integer_error(cause));
    }
    let words: Vec<&str> = arguments.iter().skip(1).filter_map(|word| word.to_str()).collect();
    let subcommand = words.first().and_then(|word| root.find_subcommand(word));
    let next_step = correction(error, subcommand.unwrap_or(root), &words).unwrap_or_else(|| {
        let name = subcommand.map_or_default(|command| format!(" {}", command.get_name()));
        format!("see '{}{name} --help'", root.get_bin_name().unwrap_or(root.get_name()))
    });
    format!("{line}; {next_step}")
}

/// Rewords the errors of integer parsers, which use Rust's terms for types and ranges.
fn reword_integer_error(cause: &(dyn Error + 'static)) -> String {
    match cause.downcast_ref::<ParseIntError>().map(ParseIntError::kind) {
        Some(IntErrorKind::Zero) => "must be at least 1".to_owned(),
        Some(IntErrorKind::PosOverflow) => "the number is too large".to_owned(),
        Some(_) => "expected a non-negative integer".to_owned(),
        None => {
            let text = cause.to_string();
            let bounds = text.split_once(" is not in ").and_then(|(_, range)| range.split_once("..="));
            bounds
                .map_or_else(|| text.clone(), |(min, max)| format!("expected an integer from {min} to {max}"))
        }
    }
}

/// Suggests a correction for these mistakes: a long flag with too few dashes, a flag before its command, a file without `-f`, and a Service
/// name that is passed to `check`.
fn correction(error: &clap::Error, command: &Command, words: &[&str]) -> Option<String> {
    let unexpected = match error.kind() {
        ErrorKind::UnknownArgument => error.get(ContextKind::InvalidArg)?.to_string(),
        ErrorKind::InvalidSubcommand => error.get(ContextKind::InvalidSubcommand)?.to_string(),
        _ => return None,
    };
    // For `-demo`, clap reports `-d`.
    let word = words.iter().find(|word| word.starts_with(&unexpected))?;
    let name = word.trim_prefix('-').split('=').next()?;
    if command.get_arguments().any(|flag| flag.get_long() == Some(name)) {
        Some(format!("did you mean '--{name}'?"))
    } else if word.starts_with('-') {
        let misplaced = words.iter().find_map(|word| command.find_subcommand(word))?;
        Some(format!("put flags after '{}'", misplaced.get_name()))
    } else if command.get_name() == "check" && looks_like_service_name(word) {
        Some("for one Service, use 'explain service NAME'; to read a file, pass it with -f".to_owned())
    } else if words
        .windows(3)
        .any(|window| matches!(window[0], "-f" | "--filename" | "--dump") && window[2] == *word)
    {
        Some("-f takes one value: pass the folder, or separate the files with commas".to_owned())
    } else {
        let reads_files = command.get_arguments().any(|flag| flag.get_short() == Some('f'));
        reads_files.then(|| "to read a file, pass it with -f".to_owned())
    }
}

/// Whether an argument looks like `web`, `svc` or `svc/web` rather than a path.
fn looks_like_service_name(word: &str) -> bool {
    !word.contains('.')
        && word.split_once('/').is_none_or(|(kind, _)| matches!(kind, "svc" | "service" | "services"))
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    #[rstest]
    #[case("scm explian", "'explain'")]
    #[case("scm lab --dmeo", "'--demo'")]
    #[case("scm run --log-format jsn", "'json'")]
    fn a_typo_gets_a_suggestion(#[case] words: &str, #[case] suggestion: &str) {
        let line =
            super::one_line(&crate::args::tests::parse::<crate::args::Cli>(words.split(' ')).unwrap_err());
        assert!(line.contains("similar") && line.contains(suggestion) && !line.contains('\n'), "{line}");
    }
}
