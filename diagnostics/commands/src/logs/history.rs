//! Collects the history that `--timeline` draws. A single pass over the log both finds the Service of `--object` and builds its timeline.

use std::collections::BTreeSet;
use std::net::IpAddr;

use jiff::Timestamp;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use service_client::terminal::printable;
use service_controller::controller::ControllerId;
use service_history::logs::{Line, ObjectName, ObjectNames};
use service_history::timeline::{Builder, LogLine, Present, Timeline};

use super::drawing::date_and_time;

/// The maximum number of Services that an error lists.
const MAX_CANDIDATES: usize = 8;

/// Why `--timeline` has nothing to draw.
#[derive(Debug, thiserror::Error)]
pub enum TimelineError {
    /// The log has no line about any Service.
    #[error(
        "the log has no line about a Service; only the replica that leads logs them, and only when they change, so pass its older logs too, or run `explain` for the current state"
    )]
    NoServices,
    /// No Service matches.
    #[error(
        "no Service in the log matches {object} (only changes are logged); the closest are: {candidates}"
    )]
    NoMatch {
        /// The value of `--object`.
        object: String,
        /// Other Services of the log.
        candidates: String,
    },
    /// Several Services match.
    #[error("several Services in the log match {object}; pass one of them to --object: {candidates}")]
    Ambiguous {
        /// The value of `--object`.
        object: String,
        /// The matching Services.
        candidates: String,
    },
    /// `--since` and `--until` exclude the whole history.
    #[error("the log covers {service} only from {start} to {end} UTC, which --since or --until excludes")]
    OutOfRange {
        /// The Service.
        service: String,
        /// The start of its history.
        start: String,
        /// The end of its history.
        end: String,
    },
}

/// The Services whose names are closest to the requested name, each with its edit distance.
#[derive(Debug, Default)]
struct Candidates {
    closest: BTreeSet<(usize, String)>,
    has_more: bool,
}

impl Candidates {
    fn add(&mut self, distance: usize, service: String) {
        if self.closest.iter().any(|(stored_distance, name)| *name == service && *stored_distance <= distance)
        {
            return;
        }
        self.closest.retain(|(_, name)| *name != service);
        self.closest.insert((distance, service));
        if self.closest.len() > MAX_CANDIDATES {
            self.closest.pop_last();
            self.has_more = true;
        }
    }

    fn list(&self) -> String {
        let names: Vec<_> = self.closest.iter().map(|(_, name)| printable(name)).collect();
        names.join(", ") + if self.has_more { " and more" } else { "" }
    }
}

/// The history of the Service that `--object` refers to.
pub(super) struct History {
    object: ObjectName,
    names: ObjectNames,
    address: Option<IpAddr>,
    namespace: Option<String>,
    /// Builds the timeline. Until a Service matches, the builder only records when the controllers were running.
    builder: Builder,
    /// The first Service that matched, as `NAMESPACE/NAME`.
    service: Option<String>,
    matches: Candidates,
    others: Candidates,
    /// The timeline, if it was compared with the Service's current slices.
    compared: Option<Timeline>,
}

impl History {
    pub(super) fn new(object: ObjectName, names: ObjectNames, namespace: Option<String>) -> Self {
        Self {
            address: object.address(),
            object,
            names,
            namespace,
            builder: Builder::new("", ""),
            service: None,
            matches: Candidates::default(),
            others: Candidates::default(),
            compared: None,
        }
    }

    /// Adds the next log line. `source` is the index of the input that the line came from. Returns whether the line matches `--object`.
    pub(super) fn push(&mut self, line: &Line, source: usize) -> bool {
        let is_match = self.record_service(line);
        self.builder.push(&LogLine::of(line, source));
        is_match
    }

    /// Records the line's Service as a match or as a candidate, and returns whether it matches.
    fn record_service(&mut self, line: &Line) -> bool {
        let (Some(namespace), Some(name)) = (line.field("namespace"), line.field("service")) else {
            return false;
        };
        let is_match = self.namespace.as_deref().is_none_or(|wanted| wanted == namespace)
            && (self.names.has_service(namespace, name)
                || self.address.is_some_and(|address| line.is_allocation_of(address)));
        if is_match {
            let service = format!("{namespace}/{name}");
            if self.service.is_none() {
                self.builder = self.builder.for_service(namespace, name);
                self.service = Some(service.clone());
            }
            self.matches.add(0, service);
        } else if self.service.is_none() {
            // If the user named a pod, a slice or a port, its Service is the best candidate.
            let distance =
                if self.names.are_in(line) { 0 } else { 1 + strsim::levenshtein(&self.object.name, name) };
            self.others.add(distance, format!("{namespace}/{name}"));
        }
        is_match
    }

    /// The namespace and the name of the Service that matched, or else of the one that the user named.
    pub(super) fn service(&self) -> Option<(&str, &str)> {
        match &self.service {
            Some(service) => service.split_once('/'),
            None => {
                Some((self.namespace.as_deref().or(self.object.namespace.as_deref())?, &self.object.name))
            }
        }
    }

    /// Extends the last known state until `now` if the Service's current slices confirm it. Call this after the last line.
    /// Otherwise returns a note with their state, because the log may lack a whole outage that is still going on.
    /// Unchanged slices prove nothing unless a controller is running, so `is_running` is required too.
    pub(super) fn confirm(
        &mut self,
        slices: &[EndpointSlice],
        now: Timestamp,
        is_running: bool,
    ) -> Option<String> {
        let timeline = self.builder.build_with_slices(slices, now.as_millisecond());
        let is_unchanged = timeline.present == Some(Present::Confirmed);
        self.compared = (is_running || !is_unchanged).then_some(timeline);
        if is_unchanged || slices.is_empty() {
            return None;
        }
        let endpoints = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
        let total = endpoints.clone().count();
        let unready =
            endpoints.filter_map(|endpoint| endpoint.conditions.as_ref()?.ready).filter(|ready| !ready);
        let ready = total - unready.count();
        let level = if ready == 0 { "warning" } else { "note" };
        let (namespace, name) = self.service()?;
        Some(format!(
            "{level}: {namespace}/{name} now has {ready} of {total} endpoints ready, which these logs do not show; run `explain`, \
            or pass the leader's older files from /var/log/pods"
        ))
    }

    /// Returns the Service's name and the part of its timeline between two times.
    pub(super) fn finish(
        self,
        since: Option<Timestamp>,
        until: Option<Timestamp>,
    ) -> Result<(String, Timeline), TimelineError> {
        let object = printable(&self.object.to_string()).into_owned();
        let service = match self.service {
            None if self.others.closest.is_empty() => return Err(TimelineError::NoServices),
            None => return Err(TimelineError::NoMatch { object, candidates: self.others.list() }),
            Some(_) if self.matches.closest.len() > 1 => {
                return Err(TimelineError::Ambiguous { object, candidates: self.matches.list() });
            }
            Some(service) => service,
        };
        let timeline = self.compared.unwrap_or_else(|| self.builder.build(None));
        let (since, until) = (since.map(Timestamp::as_millisecond), until.map(Timestamp::as_millisecond));
        let (start, end) = (timeline.start, timeline.end);
        // By default, the healthy time before the first change is left out, because it can last for days.
        let outages = timeline.outages.iter().chain(&timeline.kept).map(|outage| outage.start);
        let first_change = outages.chain(timeline.changes.first().map(|change| change.at)).min();
        let default_start = first_change.filter(|first| until.is_none_or(|until| *first <= until));
        let timeline = timeline.between(since.or(default_start), until);
        let is_excluded = since.is_some_and(|since| since > end) || until.is_some_and(|until| until < start);
        // An outage that had not ended by the last line matters for any later time.
        if is_excluded && timeline.outages.is_empty() && timeline.kept.is_empty() {
            let (start, end) = (date_and_time(start), date_and_time(end));
            return Err(TimelineError::OutOfRange { service: printable(&service).into_owned(), start, end });
        }
        Ok((service, timeline))
    }
}

/// Whether the line comes from a controller that writes or watches slices.
pub(super) fn is_about_slices(line: &Line) -> bool {
    [ControllerId::Slices, ControllerId::Mirrors]
        .iter()
        .any(|known| line.field("controller") == Some(known.name()))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};
    use service_api::keys::{MANAGED_BY, SLICE_MANAGER};

    use super::*;

    fn history() -> History {
        let object: ObjectName = "shop/db".parse().unwrap();
        History::new(object.clone(), std::iter::once(object).collect(), None)
    }

    #[test]
    fn unchanged_slices_confirm_the_present_only_while_the_controller_runs() {
        let line = r#"1970-01-01T00:00:01Z  INFO wrote slices controller="endpointslice-controller" namespace="shop" service="db" endpoints="0 of 0 ready" versions="new->7""#;
        let labels = json!({MANAGED_BY: SLICE_MANAGER});
        let slice = json!({"metadata": {"resourceVersion": "7", "labels": labels}, "addressType": "IPv4"});
        for (is_running, end) in [(true, 9000), (false, 1000)] {
            let mut history = history();
            history.push(&service_history::logs::find_lines(line).remove(0), 0);
            history.confirm(&[from_value(slice.clone()).unwrap()], Timestamp::constant(9, 0), is_running);
            assert_eq!(history.finish(None, None).unwrap().1.end, end);
        }
    }

    #[test]
    fn confirm_reports_a_current_outage_that_the_log_lacks() {
        let mut history = history();
        let endpoint = json!({"addresses": ["10.1.0.5"], "conditions": {"ready": false}});
        let slice = from_value(json!({"addressType": "IPv4", "endpoints": [endpoint]})).unwrap();
        let note = history.confirm(&[slice], Timestamp::UNIX_EPOCH, true).unwrap();
        assert!(note.starts_with("warning: shop/db now has 0 of 1 endpoints ready"), "{note}");
        assert_eq!(history.confirm(&[], Timestamp::UNIX_EPOCH, true), None);
    }
}
