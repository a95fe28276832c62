//! Reads the sentence in the field `trigger`, for releases up to 0.6.0, which lack the fields `event` and `changed`. The strings in this file
//! match the output of those releases, so they must not change.

use service_controller::report::format::event;

use super::model::LogLine;

/// The fields `event` and `changed`.
pub(super) fn event_and_change<'a>(line: &LogLine<'a>) -> (&'static str, Option<&'a str>) {
    let trigger = line.field("trigger").unwrap_or_default();
    let events = [
        ("start of the controller", event::START),
        ("service added", event::SERVICE_ADDED),
        ("service changed", event::SERVICE_CHANGED),
        ("endpoints ", event::ENDPOINTS),
    ];
    let event = events.into_iter().find(|(start, _)| trigger.starts_with(start));
    let change = trigger.split_once(" (").and_then(|(_, rest)| rest.rsplit_once(')'));
    (event.map_or(event::OTHER, |(_, event)| event), change.map(|(change, _)| change))
}

/// The trigger of a write that replaced a deleted slice. The deletion had no line of its own.
pub(super) fn slice_deletion<'a>(line: &LogLine<'a>) -> Option<&'a str> {
    line.field("trigger")
        .filter(|trigger| line.field("event").is_none() && trigger.contains(" deleted by another client"))
}
