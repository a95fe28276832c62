//! Terminal colours and tables.
//!
//! This module decides when colours are used and how columns are aligned.

use std::io::IsTerminal as _;

use service_client::source::printable;
use service_controllers::explain::report::Severity;

use crate::args::ColorMode;

/// The style of a piece of text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Style {
    /// Unstyled text.
    Plain,
    /// A heading.
    Bold,
    /// A healthy state.
    Green,
    /// A warning.
    Yellow,
    /// A problem.
    Red,
    /// Secondary information.
    Faint,
}

impl From<Severity> for Style {
    fn from(severity: Severity) -> Self {
        match severity {
            Severity::Problem => Self::Red,
            Severity::Warning => Self::Yellow,
            Severity::Note => Self::Plain,
        }
    }
}

/// Whether output is coloured.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Paint(bool);

impl Paint {
    /// Applies `--color`. With `auto`, colours are used if standard output is a terminal and `NO_COLOR` (no-color.org) is unset or empty.
    pub(crate) fn of(mode: ColorMode) -> Self {
        let off = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        Self(match mode {
            ColorMode::Always => true,
            ColorMode::Never => false,
            ColorMode::Auto => !off && std::io::stdout().is_terminal(),
        })
    }

    /// Without colours.
    #[cfg(test)]
    pub(crate) fn plain() -> Self {
        Self(false)
    }

    /// Styles one line of text, and escapes its control characters.
    pub(crate) fn text(self, style: Style, text: &str) -> String {
        let text = printable(text);
        let code = match style {
            Style::Bold => "1",
            Style::Green => "32",
            Style::Yellow => "33",
            Style::Red => "31",
            Style::Faint => "2",
            Style::Plain => return text.into_owned(),
        };
        if self.0 && !text.is_empty() { format!("\u{1b}[{code}m{text}\u{1b}[0m") } else { text.into_owned() }
    }

    /// Formats rows as an indented table. Each column is as wide as its widest cell, and the last one is not padded.
    pub(crate) fn table(self, rows: &[Vec<(Style, String)>]) -> String {
        let columns = rows.iter().map(Vec::len).max().unwrap_or_default();
        let width = |column: usize| {
            let cells = rows.iter().filter_map(|row| row.get(column));
            cells.map(|(_, text)| printable(text).chars().count()).max().unwrap_or_default()
        };
        let widths: Vec<usize> = (0..columns).map(width).collect();
        let mut out = String::new();
        for row in rows {
            out += " ";
            for (column, (style, text)) in row.iter().enumerate() {
                out += " ";
                out += &self.text(*style, text);
                if column + 1 < row.len() {
                    out += &" ".repeat(widths[column] - printable(text).chars().count() + 1);
                }
            }
            out.truncate(out.trim_end().len());
            out += "\n";
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colours_do_not_shift_columns() {
        let rows = [
            vec![
                (Style::Green, "a".to_owned()),
                (Style::Plain, "long".to_owned()),
                (Style::Plain, "x".to_owned()),
            ],
            vec![
                (Style::Red, "bbb".to_owned()),
                (Style::Plain, "s".to_owned()),
                (Style::Plain, "y".to_owned()),
            ],
        ];
        assert_eq!(Paint(false).table(&rows), "  a    long  x\n  bbb  s     y\n");
        assert_eq!(Paint(true).text(Style::Red, "no"), "\u{1b}[31mno\u{1b}[0m");
    }
}
