//! Terminal colours and tables.
//!
//! This module decides when colours are used, and how text is fitted to the terminal. Text for a pipe or a file is never wrapped.

use std::collections::BTreeMap;
use std::io::IsTerminal as _;

use service_client::terminal::printable;
use service_findings::explain::report::Severity;

use crate::flags::ColorMode;
use crate::wrap::{terminal_width, wrap};

/// The style of a piece of text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Style {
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

/// The cells of one row of a table.
pub type Row = Vec<(Style, String)>;

/// Whether output is coloured, and how wide it may be.
#[derive(Debug, Clone, Copy)]
pub struct Paint {
    has_colours: bool,
    width: usize,
}

impl Paint {
    /// Applies `--color`. With `auto`, colours are used if standard output is a terminal and `NO_COLOR` (no-color.org) is unset or empty.
    pub fn of(mode: ColorMode) -> Self {
        let off = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let has_colours = match mode {
            ColorMode::Always => true,
            ColorMode::Never => false,
            ColorMode::Auto => !off && std::io::stdout().is_terminal(),
        };
        Self { has_colours, width: terminal_width().unwrap_or(usize::MAX) }
    }

    /// Without colours.
    #[cfg(test)]
    pub fn plain() -> Self {
        Self { has_colours: false, width: usize::MAX }
    }

    /// Styles one line of text, and escapes its control characters.
    pub fn text(self, style: Style, text: &str) -> String {
        let text = printable(text);
        let code = match style {
            Style::Bold => "1",
            Style::Green => "32",
            Style::Yellow => "33",
            Style::Red => "31",
            Style::Faint => "2",
            Style::Plain => return text.into_owned(),
        };
        if self.has_colours && !text.is_empty() {
            format!("\u{1b}[{code}m{text}\u{1b}[0m")
        } else {
            text.into_owned()
        }
    }

    /// Styles and wraps a line that starts after `column` characters. Further rows are indented by two more.
    pub fn wrapped(self, style: Style, column: usize, text: &str) -> String {
        let text = printable(text);
        let room = self.width.saturating_sub(column + 2);
        // The terminal's own wrapping keeps a long name or address in one piece for copying.
        if text.split(' ').any(|word| word.chars().count() > room) {
            return self.text(style, &text);
        }
        let rows: Vec<String> =
            wrap(&text, "; ", room + 2, room).iter().map(|row| self.text(style, row)).collect();
        rows.join(&format!("\n{:column$}  ", ""))
    }

    /// Formats a table whose first row is the header. The cells of a column that does not fit are listed below their rows.
    pub fn table(self, indent: &str, rows: &[Row]) -> String {
        let Some(header) = rows.first() else { return String::new() };
        let columns = fitting_columns(rows, self.width.saturating_sub(indent.len()));
        let mut lines = Vec::new();
        for (number, row) in rows.iter().enumerate() {
            let (mut line, mut below) = (indent.to_owned(), Vec::new());
            for (column, ((style, text), (_, name))) in row.iter().zip(header).enumerate() {
                if let Some(width) = columns.get(&column) {
                    line += &self.text(*style, text);
                    line += &" ".repeat(width - printable(text).chars().count());
                } else if number > 0 && !is_blank(text) {
                    let text = format!("{}: {text}", name.to_lowercase());
                    below.push(format!("{indent}  {}", self.wrapped(*style, indent.len() + 2, &text)));
                }
            }
            lines.push(line.trim_end().to_owned());
            lines.append(&mut below);
        }
        lines.join("\n") + "\n"
    }
}

fn is_blank(cell: &str) -> bool {
    matches!(cell, "" | "-")
}

/// Chooses the columns that fit into `room`, and returns each one's width, including the gap after it. The first column always stays.
fn fitting_columns(rows: &[Row], room: usize) -> BTreeMap<usize, usize> {
    const GAP: usize = 2;
    let cells = |column: usize| rows.iter().filter_map(move |row| Some(row.get(column)?.1.as_str()));
    let width = |column| cells(column).map(|text| printable(text).chars().count() + GAP).max();
    let mut columns: BTreeMap<_, _> = (0..).map_while(width).enumerate().collect();
    while let excess @ 1.. = columns.values().sum::<usize>().saturating_sub(room.saturating_add(GAP)) {
        // Blank columns go first, then the last column that makes enough room, or else the widest.
        let rank = |column: &usize| (cells(*column).skip(1).all(is_blank), columns[column].min(excess));
        let Some(column) = columns.keys().copied().skip(1).max_by_key(rank) else { break };
        columns.remove(&column);
    }
    columns
}

#[cfg(test)]
mod tests {
    use super::*;

    #[rstest::rstest]
    #[case::fits(33, "NAME  NOTE  ADDRESS         STATE\nweb   -     192.168.10.200  Ready\n")]
    #[case::empty_column(32, "NAME  ADDRESS         STATE\nweb   192.168.10.200  Ready\n")]
    #[case::last_column(26, "NAME  ADDRESS\nweb   192.168.10.200\n  state: Ready\n")]
    #[case::widest_column(19, "NAME  STATE\nweb   Ready\n  address:\n    192.168.10.200\n")]
    #[case::nothing_fits(1, "NAME\nweb\n  address: 192.168.10.200\n  state: Ready\n")]
    fn a_table_fits_the_terminal_and_keeps_every_cell_whole(#[case] width: usize, #[case] expected: &str) {
        let rows: [Row; 2] = ["NAME NOTE ADDRESS STATE", "web - 192.168.10.200 Ready"]
            .map(|row| row.split(' ').map(|cell| (Style::Plain, cell.to_owned())).collect());
        assert_eq!(Paint { has_colours: false, width }.table("", &rows), expected);
    }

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
        assert_eq!(Paint::plain().table("  ", &rows), "  a    long  x\n  bbb  s     y\n");
        assert_eq!(Paint { has_colours: true, width: 80 }.text(Style::Red, "no"), "\u{1b}[31mno\u{1b}[0m");
    }
}
