//! Selects the log lines to print. Whether a line is selected can depend on earlier lines.

use std::{net::IpAddr, path::Path};

use jiff::Timestamp;
use service_controller::report::format::{LEADING, LINES_DROPPED};
use service_history::logs::{Line, Selection};
use tracing::Level;

/// What a line says about the process that logged it, rather than about an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProcessEvent {
    Started,
    Leading,
    Stopped,
    Failed,
    /// A watch or the Lease fails, so changes are not published.
    Impaired,
    Recovered,
    DroppedLines,
}

impl ProcessEvent {
    fn of(line: &Line) -> Option<Self> {
        let has = |names: &[&str]| names.iter().any(|name| line.field(name).is_some());
        if has(&["namespace", "object", "node"]) || line.object().is_some() {
            return None;
        }
        match (line.level, line.message.as_str()) {
            (Level::ERROR, _) => Some(Self::Failed),
            (Level::WARN, LINES_DROPPED) => Some(Self::DroppedLines),
            (Level::WARN, _) if has(&["watch", "lease"]) => Some(Self::Impaired),
            (Level::INFO, _) if has(&["watch", "lease"]) && has(&["lasted"]) => Some(Self::Recovered),
            (Level::INFO, "caches are filled") => Some(Self::Started),
            (Level::INFO, LEADING) => Some(Self::Leading),
            (Level::INFO, "stopping") => Some(Self::Stopped),
            _ => None,
        }
    }
}

/// Chooses the lines that show when the controllers were not working. They are printed among the lines about the selected object.
///
/// Between two lines about the object, each kind of event is printed at most twice, so a crash loop shows only its start and its end.
/// Nothing is printed until the first line about the object arrives.
#[derive(Debug, Default)]
pub(super) struct Interruptions {
    /// Whether a line about the object has arrived.
    has_matched: bool,
    /// The events that were printed since the object's last line.
    printed: Vec<ProcessEvent>,
    /// The latest unprinted line for each kind of event, oldest first.
    deferred: Vec<(ProcessEvent, Line)>,
    /// The number of deferred lines that were dropped, because a later line for the same kind of event replaced them.
    omitted: u64,
}

impl Interruptions {
    /// Takes a line that is not about the object, and returns it if it is to be printed now. If `log` is given, it is added to the line,
    /// because the components log the same messages.
    pub(super) fn print_now_or_defer(&mut self, mut line: Line, log: Option<&Path>) -> Option<Line> {
        let event = ProcessEvent::of(&line)?;
        line.fields.extend(log.map(|log| ("in".to_owned(), log.display().to_string())));
        if self.has_matched && self.deferred.is_empty() && !self.printed.contains(&event) {
            self.printed.push(event);
            return Some(line);
        }
        // A new leader of one component must not hide that of another.
        let is_replaced = |(kind, earlier): &(ProcessEvent, Line)| {
            *kind == event
                && (event != ProcessEvent::Leading || earlier.field("lease") == line.field("lease"))
        };
        if let Some(index) = self.deferred.iter().position(is_replaced) {
            self.deferred.remove(index);
            self.omitted += u64::from(self.has_matched);
        }
        self.deferred.push((event, line));
        None
    }

    /// Records that a line about the object has arrived, and returns the deferred lines to print before that line.
    pub(super) fn take_deferred(&mut self) -> Vec<Line> {
        self.has_matched = true;
        self.printed.clear();
        self.deferred.drain(..).map(|(_, line)| line).collect()
    }

    /// Returns the lines to print at the end of the input, and the number of lines that were omitted.
    pub(super) fn finish(mut self) -> (Vec<Line>, u64) {
        (if self.has_matched { self.take_deferred() } else { Vec::new() }, self.omitted)
    }
}

/// How a line relates to the flags.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Match {
    Selected,
    /// The line has the requested time and level, but another flag such as `--object` or `--controller` does not match it.
    OtherSubject,
    Excluded,
}

/// A [`Selection`] with an end time. If the user selected an address, the filter also selects the lines about the Service to which that
/// address was allocated.
pub(super) struct Filter {
    pub(super) selection: Selection,
    until: Option<Timestamp>,
    /// The conditions on the time and the level.
    time_and_level: Selection,
    /// The same conditions as in `selection`, except for `--object`.
    without_object: Selection,
    address: Option<IpAddr>,
    /// The last Service that had `address`. The Service's lines are still selected after it has released the address, because a client
    /// may keep using the old address.
    holder: Option<String>,
}

impl Filter {
    pub(super) fn new(selection: Selection, until: Option<Timestamp>, address: Option<IpAddr>) -> Self {
        let time_and_level =
            Selection { since: selection.since, level: selection.level, ..Selection::default() };
        let without_object = Selection { objects: None, ..selection.clone() };
        Self { selection, until, time_and_level, without_object, address, holder: None }
    }

    /// Classifies the next line of the log.
    pub(super) fn check(&mut self, line: &Line) -> Match {
        if self.address.is_some_and(|address| line.is_allocation_of(address)) {
            self.holder = line.object();
        }
        let conditions = if self.is_about_holder(line) { &self.without_object } else { &self.selection };
        if self.until.is_some_and(|until| line.time > until) || !self.time_and_level.matches(line) {
            Match::Excluded
        } else if conditions.matches(line) {
            Match::Selected
        } else {
            Match::OtherSubject
        }
    }

    /// Removes what a selected line says about other pods.
    pub(super) fn narrow(&self, line: Line) -> Option<Line> {
        match &self.selection.objects {
            Some(objects) if !self.is_about_holder(&line) => objects.narrow(line),
            _ => Some(line),
        }
    }

    fn is_about_holder(&self, line: &Line) -> bool {
        self.holder.is_some() && self.holder == line.object()
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;
    use service_history::logs::{ObjectName, find_lines};

    fn line(text: &str) -> Line {
        find_lines(&format!("2026-01-01T00:00:00Z {text}")).remove(0)
    }

    #[rstest]
    #[case("ERROR the lease a/b was lost", Some(ProcessEvent::Failed))]
    #[case(r#"INFO leading lease="b""#, Some(ProcessEvent::Leading))]
    #[case(r#"WARN a request failed watch="pods" why="refused""#, Some(ProcessEvent::Impaired))]
    #[case(r#"INFO requests succeed again watch="pods" lasted=5s"#, Some(ProcessEvent::Recovered))]
    #[case(r#"ERROR skipping an object kind="pods" object="a/b""#, None)]
    #[case(r#"ERROR a write failed namespace="a" service="other""#, None)]
    #[case("WARN a flag has no effect", None)]
    fn only_lines_about_the_process_are_events(#[case] text: &str, #[case] expected: Option<ProcessEvent>) {
        assert_eq!(ProcessEvent::of(&line(text)), expected);
    }

    #[test]
    fn only_the_first_and_last_lines_of_a_crash_loop_are_printed() {
        let mut interruptions = Interruptions::default();
        let mut printed = interruptions.take_deferred();
        for attempt in 1..=100 {
            printed.extend(interruptions.print_now_or_defer(line(&format!("ERROR failure {attempt}")), None));
            printed.extend(interruptions.print_now_or_defer(line("INFO leading"), None));
        }
        let (last, omitted) = interruptions.finish();
        let messages: Vec<&str> = printed.iter().chain(&last).map(|line| line.message.as_str()).collect();
        assert_eq!((messages, omitted), (vec!["failure 1", "leading", "failure 100", "leading"], 196));
    }

    #[test]
    fn the_last_leader_of_each_component_is_printed_with_its_log() {
        let mut interruptions = Interruptions::default();
        for (lease, log) in [("controllers", "a"), ("controllers", "b"), ("ledger", "c")] {
            interruptions
                .print_now_or_defer(line(&format!("INFO leading lease={lease:?}")), Some(Path::new(log)));
        }
        let printed = interruptions.take_deferred();
        assert_eq!(printed.iter().filter_map(|line| line.field("in")).collect::<Vec<_>>(), ["b", "c"]);
    }

    #[test]
    fn an_address_selects_the_service_that_last_had_it() {
        let object: ObjectName = "10.96.0.5:80".parse().unwrap();
        let address = object.address();
        let selection = Selection { objects: Some([object].into_iter().collect()), ..Selection::default() };
        let mut filter = Filter::new(selection, None, address);
        for (fields, expected) in [
            (r#"service="a""#, Match::OtherSubject),
            (r#"service="a" objects="ipaddresses/10.96.0.5""#, Match::Selected),
            (r#"service="b" joined="10.96.0.5""#, Match::Selected),
            (r#"service="b""#, Match::OtherSubject),
            (r#"service="a""#, Match::Selected),
            (
                r#"service="b" controller="load-balancer-controller" decision="assigned 10.96.0.5""#,
                Match::Selected,
            ),
            (r#"service="a""#, Match::OtherSubject),
            (r#"service="b""#, Match::Selected),
        ] {
            assert_eq!(
                filter.check(&line(&format!(r#"INFO wrote namespace="n" {fields}"#))),
                expected,
                "{fields}"
            );
        }
    }
}
