//! Draws a Service's timeline as text of at most 80 columns: a chart, followed by its outages.

use std::{fmt::Write as _, ops::RangeInclusive};

use jiff::Timestamp;
use service_client::terminal::printable;
use service_controller::report::format::ServiceState;
use service_history::timeline::{
    ChangeKind, Count, Ending, Millis, Outage, Period, Present, ReadyCount, Span, State, Timeline,
    describe_length,
};

use crate::{
    paint::{Paint, Style},
    wrap::wrap,
};

pub(super) const WIDTH: usize = 80;
/// The width of the rows' labels.
const LABEL_WIDTH: usize = 24;
/// The number of columns of the chart. The last one shows the state at the end.
const COLUMNS: usize = WIDTH - LABEL_WIDTH - 1;
/// The maximum number of endpoint rows in the chart, and of entries in each list. Neither limit applies with `-o wide`.
const MAX_ROWS: usize = 16;
const MAX_ENTRIES: usize = 10;
/// If the highest ready count needs more than one digit, counts are drawn as bars whose height is relative to the highest count.
const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
const UNKNOWN: char = '?';
const KEPT: char = 'K';
const SECOND: Millis = 1000;
pub(super) const DAY: Millis = 24 * 60 * 60 * SECOND;

/// One character of the chart. If several states fall into the same column, the cell with the lowest rank is drawn, so that rounding never
/// hides an outage.
#[derive(Debug, Clone, Copy)]
struct Cell {
    rank: u64,
    symbol: char,
    style: Style,
}

impl Cell {
    /// Red means a fault, so a routine start is drawn without it.
    fn neutral_if(self, is_routine: bool) -> Self {
        if is_routine && self.style == Style::Red { Self { style: Style::Plain, ..self } } else { self }
    }
}

const EMPTY: Cell = Cell { rank: u64::MAX, symbol: ' ', style: Style::Plain };
/// The blank cell for a time when an endpoint or a Service did not exist. If it shares a column with a ready cell, the blank is drawn.
const ABSENT: Cell = Cell { rank: 1, ..EMPTY };

/// Draws the chart with its heading and its lists. Rows are grouped and names and lists are shortened, unless `is_wide` is set (`-o wide`).
/// The log may lack lines until `dropped_before`.
pub(super) fn draw(
    service: &str,
    timeline: Timeline,
    dropped_before: Option<Millis>,
    is_wide: bool,
    paint: Paint,
) -> String {
    let (timeline, limit) =
        if is_wide { (timeline, usize::MAX) } else { (timeline.grouped(MAX_ROWS), MAX_ENTRIES) };
    let (start, length) = (date_and_time(timeline.start), describe_length(timeline.end - timeline.start));
    let is_after_log = timeline.start == timeline.end && timeline.ready.is_empty() && has_open_end(&timeline);
    let mut sections = if is_after_log {
        vec![paragraph(
            &format!("{service}: the log ends before --since; its last known state follows"),
            Style::Bold,
            paint,
        )]
    } else {
        let heading = format!("{service}: {length} from {start} UTC");
        vec![paragraph(&heading, Style::Bold, paint), chart(&timeline, is_wide, paint)]
    };
    sections.extend(lists(&timeline, dropped_before < Some(timeline.start), limit, paint));
    let end = describe_end(&timeline, Timestamp::now().as_millisecond());
    sections.extend(end.map(|end| paragraph(&end, Style::Plain, paint)));
    sections.retain(|section| !section.is_empty());
    sections.join("\n")
}

/// Whether the log lacks the end of an outage, or of a period with kept endpoints.
fn has_open_end(timeline: &Timeline) -> bool {
    timeline
        .outages
        .iter()
        .chain(&timeline.kept)
        .any(|outage| matches!(outage.ending, Ending::Ongoing | Ending::Unknown))
}

/// Says how the end of the timeline relates to the present, if that is known or matters.
fn describe_end(timeline: &Timeline, now: Millis) -> Option<String> {
    let later = match timeline.present? {
        Present::Confirmed => {
            return Some("The Service's current slices confirm the last state until now.".to_owned());
        }
        Present::Changed => "the Service's current slices differ from those in the log, so run `explain`",
        Present::Unknown if has_open_end(timeline) => "what happened later is unknown",
        _ => return None,
    };
    Some(format!("The log ends at {} UTC{}; {later}.", date_and_time(timeline.end), ago(timeline.end, now)))
}

/// Says how old a time is, as in `, 21 s ago`. The clock of another host may be ahead, and then nothing is said.
pub(super) fn ago(at: Millis, now: Millis) -> String {
    match now - at {
        ..0 => String::new(),
        age if age < 2 * DAY => format!(", {} ago", describe_length(age)),
        age => format!(", {} days ago", age / DAY),
    }
}

/// Draws the time axis, the number of ready endpoints, a row that marks changes, the endpoints and the legend.
pub fn chart(timeline: &Timeline, is_wide: bool, paint: Paint) -> String {
    let mut out = format!("{:LABEL_WIDTH$} {}\n", "", paint.text(Style::Faint, &axis(timeline)));
    let mut legend = "█ ready  ░ not ready  ▒ terminating  ? unknown".to_owned();
    if !timeline.kept.is_empty() {
        let _ = write!(legend, "  {KEPT} kept");
    }
    let (starts, faults): (Vec<&Outage>, Vec<_>) =
        timeline.outages.iter().partition(|outage| outage.is_routine);
    // Endpoints can be ready during an outage, if their pods are dead or lack a port.
    let faults = faults
        .into_iter()
        .filter(|fault| matches!(fault.state, ServiceState::NoneServing | ServiceState::PortMismatch));
    for counts in &timeline.ready {
        let highest = counts.spans.iter().filter_map(|span| span.value).map(|count| count.ready).max();
        let highest = highest.unwrap_or_default();
        let mut cells = cells(timeline, &counts.spans, |span| {
            let is_start = starts.iter().any(|start| start.start <= span.start && span.end <= start.end);
            count_cell(span.value, highest).neutral_if(is_start)
        });
        for fault in faults.clone().filter(|fault| fault.family.is_none() || fault.family == counts.family) {
            columns(timeline, fault.start, fault.end).for_each(|column| cells[column].style = Style::Red);
        }
        out += &row(&count_label(counts, highest), &cells, paint);
    }
    let mut marks = [EMPTY; COLUMNS];
    for change in &timeline.changes {
        if let Some(mark) = mark(change.kind) {
            let column = *columns(timeline, change.at, change.at).start();
            overlay(&mut marks[column], mark);
        }
    }
    if marks.iter().any(|mark| mark.rank != EMPTY.rank) {
        out += &row("changes", &marks, paint);
        legend += "\nA allocation  S Service changed  ! problem";
    }
    for endpoint in &timeline.rows {
        let cells = cells(timeline, &endpoint.spans, |span| {
            state_cell(span.value).neutral_if(Some(span.end) <= endpoint.starting_until)
        });
        let mut label = endpoint.name.as_str();
        if is_wide && label.chars().count() > LABEL_WIDTH {
            let _ = writeln!(out, "{}", printable(label));
            label = "";
        }
        out += &row(label, &cells, paint);
    }
    if !timeline.rows.is_empty() {
        legend += "\nblank: not in the log";
    }
    for line in legend.lines() {
        let _ = writeln!(out, "{:LABEL_WIDTH$} {}", "", paint.text(Style::Faint, line));
    }
    out
}

/// The times of the first, the middle and the last column, each next to a tick.
fn axis(timeline: &Timeline) -> String {
    let length = timeline.end - timeline.start;
    let format = match length {
        length if length < 10 * SECOND => "%H:%M:%S.%3f",
        length if length < DAY => "%H:%M:%S",
        _ => "%b %d %H:%M",
    };
    let [first, middle, last] =
        [timeline.start, timeline.start + length / 2, timeline.end].map(|at| format_time(at, format));
    let (half, rest) = (COLUMNS / 2 - 1, COLUMNS - COLUMNS / 2 - 2 - middle.len());
    format!("|{first:half$}|{middle}{last:>rest$}|")
}

/// The columns that a period touches. The range has at least one column.
fn columns(timeline: &Timeline, start: Millis, end: Millis) -> RangeInclusive<usize> {
    let distance = |at: Millis| usize::try_from(at.min(timeline.end) - timeline.start).unwrap_or_default();
    let length = distance(timeline.end).max(1);
    let first = distance(start) * (COLUMNS - 1) / length;
    let after_last = (distance(end) * (COLUMNS - 1)).div_ceil(length);
    first..=after_last.saturating_sub(1).max(first)
}

fn cells<T>(timeline: &Timeline, spans: &[Span<T>], cell: impl Fn(&Span<T>) -> Cell) -> [Cell; COLUMNS] {
    let mut cells = [EMPTY; COLUMNS];
    for span in spans {
        for column in columns(timeline, span.start, span.end) {
            overlay(&mut cells[column], cell(span));
        }
    }
    for (span, next) in spans.iter().zip(spans.iter().skip(1)).filter(|(span, next)| span.end < next.start) {
        for column in columns(timeline, span.end, next.start) {
            overlay(&mut cells[column], ABSENT);
        }
    }
    if let Some(last) = spans.last().filter(|span| span.end >= timeline.end) {
        overlay(&mut cells[COLUMNS - 1], cell(last));
    }
    cells
}

fn overlay(cell: &mut Cell, other: Cell) {
    if other.rank < cell.rank || (other.rank == cell.rank && other.style == Style::Red) {
        *cell = other;
    }
}

fn count_cell(count: Option<Count>, highest: u32) -> Cell {
    match count.map(|count| count.ready) {
        _ if count.is_some_and(|count| count.kept) => state_cell(State::Kept),
        Some(0) => Cell { rank: 0, symbol: '0', style: Style::Red },
        None => Cell { rank: 1, symbol: UNKNOWN, style: Style::Faint },
        Some(ready) => {
            // The division rounds down, so only the highest count gets the full bar.
            let bar = usize::try_from(u64::from(ready) * 7 / u64::from(highest)).unwrap_or_default();
            let digit = char::from_digit(ready, 10).filter(|_| highest < 10);
            Cell { rank: 1 + u64::from(ready), symbol: digit.unwrap_or(BARS[bar]), style: Style::Plain }
        }
    }
}

const fn state_cell(state: State) -> Cell {
    match state {
        State::NotReady => Cell { rank: 0, symbol: '░', style: Style::Red },
        State::Terminating => Cell { rank: 1, symbol: '▒', style: Style::Yellow },
        State::Kept => Cell { rank: 1, symbol: KEPT, style: Style::Yellow },
        State::Ready => Cell { rank: 3, symbol: '█', style: Style::Green },
        State::Unknown => Cell { rank: 2, symbol: UNKNOWN, style: Style::Faint },
    }
}

/// The symbol that marks a change. A write of EndpointSlices has no symbol, because the endpoints' rows already show it.
const fn mark(kind: ChangeKind) -> Option<Cell> {
    match kind {
        ChangeKind::Rejection | ChangeKind::Warning => {
            Some(Cell { rank: 0, symbol: '!', style: Style::Yellow })
        }
        ChangeKind::Allocation => Some(Cell { rank: 1, symbol: 'A', style: Style::Bold }),
        ChangeKind::Service => Some(Cell { rank: 2, symbol: 'S', style: Style::Bold }),
        ChangeKind::Endpoints => None,
    }
}

fn count_label(counts: &ReadyCount, highest: u32) -> String {
    let family = counts.family.as_ref().map_or_default(|family| format!(" {family}"));
    if highest < 10 { format!("ready{family}") } else { format!("ready{family} (█ = {highest})") }
}

fn row(label: &str, cells: &[Cell], paint: Paint) -> String {
    let mut out = format!("{:LABEL_WIDTH$} ", shorten(label));
    for run in cells.chunk_by(|left, right| left.style == right.style) {
        out += &paint.text(run[0].style, &run.iter().map(|cell| cell.symbol).collect::<String>());
    }
    format!("{}\n", out.trim_end())
}

/// Shortens a label by cutting out its middle. The end is kept, because that is where pod names and addresses differ.
fn shorten(label: &str) -> String {
    let characters: Vec<char> = printable(label).chars().collect();
    if characters.len() <= LABEL_WIDTH {
        return characters.into_iter().collect();
    }
    let (head, tail) = (LABEL_WIDTH / 2, LABEL_WIDTH - LABEL_WIDTH / 2 - 1);
    characters[..head].iter().chain(&['…']).chain(&characters[characters.len() - tail..]).collect()
}

/// The sections below the chart: outages, kept endpoints, gaps in the log, unusual endpoints and marked changes.
fn lists(timeline: &Timeline, is_complete: bool, limit: usize, paint: Paint) -> [String; 5] {
    let first_day = timeline.start.div_euclid(DAY);
    let time = |at: Millis| {
        let is_one_day = [at, timeline.end].iter().all(|at| at.div_euclid(DAY) == first_day);
        format_time(at, if is_one_day { "%H:%M:%S" } else { "%b %d %H:%M:%S" })
    };
    let outage = |outage: &Outage, style: Style| {
        let (start, end) = (time(outage.start), time(outage.end));
        let (priority, period) = match outage.ending {
            Ending::Ongoing => (Millis::MAX, format!("since {start}")),
            Ending::Unknown => (outage.end - outage.start, format!("from {start}")),
            _ if outage.start == outage.end && !outage.start_is_known => {
                (Millis::MAX, format!("until {end}"))
            }
            _ => (outage.end - outage.start, format!("{start} to {end}")),
        };
        (
            priority,
            if outage.is_routine { Style::Plain } else { style },
            format!("{period}  {}", outage.description),
        )
    };
    let outages = if timeline.outages.is_empty() && timeline.kept.is_empty() {
        paragraph(describe_no_outage(timeline, is_complete), Style::Plain, paint)
    } else {
        list(
            timeline.outages.iter().map(|one| outage(one, Style::Red)).collect(),
            limit,
            "shorter outages",
            paint,
        )
    };
    let kept = timeline.kept.iter().map(|one| outage(one, Style::Yellow));
    let gap = |gap: &Period| {
        let (start, end, length) = (time(gap.start), time(gap.end), describe_length(gap.length()));
        (gap.length(), Style::Plain, format!("{start} to {end}  not covered by the log for {length}"))
    };
    let reasons = timeline.rows.iter().filter_map(|row| {
        let (name, reason, period) = (&row.name, row.reason.as_ref()?, row.reason_period?);
        let (start, length) = (time(period.start), describe_length(period.length()));
        Some(if row.reason_is_current {
            (1, Style::Red, format!("{name}  {reason}; since {start}"))
        } else {
            (0, Style::Plain, format!("{name}  {reason}; at {start} for {length}"))
        })
    });
    let changes = timeline.changes.iter().filter_map(|change| {
        let text = format!("{}  {} {}", time(change.at), mark(change.kind)?.symbol, change.summary);
        Some((change.at, Style::Plain, text))
    });
    [
        outages,
        list(kept.collect(), limit, "shorter periods", paint),
        list(timeline.unknown.iter().map(gap).collect(), limit, "shorter gaps", paint),
        list(reasons.collect(), limit, "other endpoints", paint),
        list(changes.collect(), limit, "earlier changes", paint),
    ]
}

/// Returns the message for a timeline without outages. Only a Service that was always up gets a denial.
fn describe_no_outage(timeline: &Timeline, is_complete: bool) -> &'static str {
    if !is_complete {
        "The log lacks lines from this period, so outages may be missing."
    } else if timeline.is_always_up() {
        "The log shows no period without a ready endpoint."
    } else if timeline.states.iter().any(|span| span.value == ServiceState::External) {
        "The Service has relied on an external name or on the slices of another manager, whose outages are not in the log."
    } else {
        "The log does not say whether the Service was up during all of this period."
    }
}

/// Formats the `limit` entries with the highest priority, in their original order. Each entry is a priority, a style and a text. A last line counts
/// the omitted entries, with `others` as its label.
fn list(entries: Vec<(i64, Style, String)>, limit: usize, others: &str, paint: Paint) -> String {
    let omitted = entries.len().saturating_sub(limit);
    let mut entries: Vec<_> = entries.into_iter().enumerate().collect();
    entries.sort_by_key(|(_, (priority, ..))| std::cmp::Reverse(*priority));
    entries.truncate(limit);
    entries.sort_by_key(|(index, _)| *index);
    let mut out: String =
        entries.iter().map(|(_, (_, style, text))| paragraph(text, *style, paint)).collect();
    if omitted > 0 {
        out += &paragraph(&format!("({others}: {omitted}; -o wide lists all)"), Style::Faint, paint);
    }
    out
}

pub fn paragraph(text: &str, style: Style, paint: Paint) -> String {
    const INDENT: &str = "    ";
    let text = printable(text);
    let rows = wrap(&text, "; ", WIDTH, WIDTH - INDENT.len());
    let rows: Vec<String> = rows.into_iter().map(|row| paint.text(style, row)).collect();
    rows.join(&format!("\n{INDENT}")) + "\n"
}

/// A time in UTC, in a form that `--since` and `--until` accept.
pub(super) fn date_and_time(at: Millis) -> String {
    format_time(at, "%Y-%m-%d %H:%M:%S")
}

pub(super) fn format_time(at: Millis, format: &str) -> String {
    Timestamp::from_millisecond(at).unwrap_or_default().strftime(format).to_string()
}

#[cfg(test)]
mod tests;
