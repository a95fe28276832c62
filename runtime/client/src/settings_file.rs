//! The limits on the files that configure the program, such as a kubeconfig. `docs/limits.md` lists them.

use std::io::{self, Read};

use serde_saphyr::budget::BudgetBreach;
use serde_saphyr::{Budget, Error};

/// Reads a text of at most `mebibytes` MiB.
pub fn read_limited(reader: impl Read, mebibytes: u64) -> io::Result<String> {
    let mut reader = reader.take((mebibytes << 20) + 1);
    let text = io::read_to_string(&mut reader);
    // The limit can split a character, so it takes precedence over an error of the encoding.
    if reader.limit() == 0 {
        Err(io::Error::other(format!("the file exceeds the limit of {mebibytes} MiB")))
    } else {
        text
    }
}

/// Describes the default limit of the YAML parser that caused `error`, if any. The parser's own message is in debug notation.
#[must_use]
pub fn exceeded_yaml_limit(error: &Error) -> Option<String> {
    let budget = Budget::default();
    let too_many_values = || format!("{} values once its YAML aliases are expanded", budget.max_nodes);
    let limit = match error.without_snippet() {
        Error::AliasError { error, .. } => return exceeded_yaml_limit(error),
        Error::Budget { breach, .. } => match breach {
            BudgetBreach::Depth { .. } => format!("{} levels of nesting", budget.max_depth),
            BudgetBreach::Documents { .. } => format!("{} documents", budget.max_documents),
            BudgetBreach::Aliases { .. } | BudgetBreach::Anchors { .. } => {
                format!("{} YAML aliases or anchors", budget.max_aliases)
            }
            BudgetBreach::MergeKeys { .. } => format!("{} YAML merge keys", budget.max_merge_keys),
            BudgetBreach::AliasAnchorRatio { .. } => {
                format!("{} YAML aliases per anchor", budget.alias_anchor_ratio_multiplier)
            }
            BudgetBreach::ScalarBytes { .. } | BudgetBreach::RecordedAnchorBytes { .. } => {
                format!("{} MiB once its YAML aliases are expanded", budget.max_total_scalar_bytes >> 20)
            }
            _ => too_many_values(),
        },
        Error::AliasReplayLimitExceeded { .. } | Error::AliasReplayStackDepthExceeded { .. } => {
            too_many_values()
        }
        _ => return None,
    };
    Some(format!("the file exceeds the limit of {limit}"))
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    /// Anchors that each repeat the previous one nine times.
    fn nested_aliases(value: &str) -> String {
        let level =
            |number: usize| format!("a{}: &a{0} [{}]\n", number + 1, format!("*a{number},").repeat(9));
        (0..12).map(level).fold(format!("a0: &a0 {value}\n"), |text, level| text + &level)
    }

    #[rstest]
    #[case::values(nested_aliases("x"), "250000 values once its YAML aliases are expanded")]
    #[case::bytes(nested_aliases(&"x".repeat(100_000)), "64 MiB once its YAML aliases are expanded")]
    #[case::depth("[".repeat(65) + &"]".repeat(65), "64 levels of nesting")]
    #[case::documents("---\na: 1\n".repeat(1025), "1024 documents")]
    #[case::ratio(format!("a: &a x\nb: [{}]", "*a,".repeat(100)), "10 YAML aliases per anchor")]
    fn an_exceeded_limit_is_named(#[case] text: String, #[case] limit: &str) {
        let error = serde_saphyr::from_multiple::<serde_json::Value>(&text).unwrap_err();
        assert_eq!(
            exceeded_yaml_limit(&error),
            Some(format!("the file exceeds the limit of {limit}")),
            "{error}"
        );
    }

    #[test]
    fn a_syntax_error_is_not_a_limit() {
        assert_eq!(
            exceeded_yaml_limit(&serde_saphyr::from_multiple::<serde_json::Value>("a: [").unwrap_err()),
            None
        );
    }

    #[test]
    fn a_text_is_read_up_to_the_limit() {
        let text = "é".repeat(1 << 19);
        assert_eq!(read_limited(text.as_bytes(), 1).unwrap(), text);
        assert_eq!(
            read_limited((text + "é").as_bytes(), 1).unwrap_err().to_string(),
            "the file exceeds the limit of 1 MiB"
        );
    }
}
