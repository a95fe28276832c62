//! Parses one YAML document within the input limits, and says what is wrong with it.

use serde_json::Value;
use serde_saphyr::budget::BudgetBreach;
use serde_saphyr::{DuplicateKeyPolicy, Error, MessageFormatter as _, UserMessageFormatter};

use super::error::Problem;
use super::limits;

/// Parses one document. On failure, returns the zero-based line of the problem, and the problem.
pub(super) fn parse(text: &str) -> Result<Value, (usize, Problem)> {
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_depth: limits::DEPTH,
            max_nodes: limits::NODES,
            max_events: 2 * limits::NODES,
            max_aliases: limits::NODES,
            max_anchors: limits::NODES,
            max_merge_keys: limits::NODES,
            max_total_scalar_bytes: text.len() + limits::ALIAS_BYTES,
            enforce_alias_anchor_ratio: false,
        },
        duplicate_keys: DuplicateKeyPolicy::LastWins,
    };
    service_yaml::parse(text, options).map_err(|error| {
        let line = error.location().and_then(|location| usize::try_from(location.line()).ok()).unwrap_or(1);
        let line_offset = line.min(text.lines().count()).saturating_sub(1);
        let is_template = |line: &str| line.contains("{{") && line.contains("}}");
        match problem(&error) {
            Problem::Yaml(_) if text.lines().nth(line_offset).is_some_and(is_template) => {
                (line_offset, Problem::Template)
            }
            Problem::Yaml(cause) => {
                match text.lines().take(line_offset + 1).position(has_misplaced_no_break_space) {
                    Some(line_offset) => (
                        line_offset,
                        Problem::Yaml("found a no-break space (U+00A0); use a normal space".to_owned()),
                    ),
                    None => (line_offset, Problem::Yaml(cause)),
                }
            }
            problem => (line_offset, problem),
        }
    })
}

/// Whether a line has a no-break space in its indentation or after a key. This can happen when text is copied from a web page.
fn has_misplaced_no_break_space(line: &str) -> bool {
    line.trim_start_matches([' ', '-']).starts_with('\u{a0}')
        || line.split_once(':').is_some_and(|(_, value)| value.starts_with('\u{a0}'))
}

fn problem(error: &Error) -> Problem {
    match error {
        Error::AliasError { error, .. } => problem(error),
        Error::Budget { breach: BudgetBreach::Depth { .. }, .. } => Problem::TooDeep,
        Error::Budget {
            breach: BudgetBreach::ScalarBytes { .. } | BudgetBreach::RecordedAnchorBytes { .. },
            ..
        } => Problem::Aliases,
        Error::Budget { .. } | Error::AliasReplayLimitExceeded { .. } => Problem::TooManyNodes,
        _ => Problem::Yaml(UserMessageFormatter.format_message(error).into_owned()),
    }
}
