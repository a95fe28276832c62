//! Usage errors in one line.

/// The cause of a clap error and its suggestions; the usage text is left to `--help`.
pub fn one_line(error: &clap::Error) -> String {
    let text = error.to_string();
    let (cause, rest) = text.split_once("\n\n").unwrap_or((&text, ""));
    let cause = cause.strip_prefix("error: ").unwrap_or(cause);
    let mut line = cause.lines().map(str::trim).filter(|line| !line.is_empty()).collect::<Vec<_>>().join(" ");
    if let Some(tip) = rest.lines().find_map(|line| line.trim().strip_prefix("tip: ")) {
        line.extend(["; ", tip]);
    }
    line
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use rstest::rstest;

    #[rstest]
    #[case("scm explian", "'explain'")]
    #[case("scm lab --dmeo", "'--demo'")]
    #[case("scm run --log-format jsn", "'json'")]
    fn a_typo_gets_a_suggestion(#[case] words: &str, #[case] suggestion: &str) {
        let line = super::one_line(&crate::args::Cli::try_parse_from(words.split(' ')).unwrap_err());
        assert!(line.contains("similar") && line.contains(suggestion) && !line.contains('\n'), "{line}");
    }
}
