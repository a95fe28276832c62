//! The history of one Service, computed from log lines, without I/O.
//!
//! ```text
//! LogLine --> terms  --+
//!         \-> record --+-> replay -> Timeline -> views (zooming and grouping)
//!                            \-> outages
//! ```
//!
//! A term is a period in which one process ran the endpoint controllers, so the terms are the periods that the log covers. A record is one
//! change of the Service, parsed from the log. `replay` applies the records in order.
//!
//! The command `logs` and the web UI both draw the result. The strings in the result come from the log, and are not escaped.

mod model;
mod older;
mod outages;
mod record;
mod replay;
mod report;
mod spans;
mod terms;
#[cfg(test)]
mod tests;
mod views;

use service_controllers_runtime::report::format::MORE_ENDPOINTS;

pub use self::model::{
    Change, ChangeKind, Count, Ending, LogLine, Millis, Outage, Period, ReadyCount, Row, Span, State,
    Timeline,
};
pub use self::outages::describe_length;
use self::{record::Record, terms::Terms};

/// Collects the changes of one Service. Its memory use grows with the number of those changes and with the number of times that the
/// controller started.
#[derive(Clone, Debug)]
pub struct Builder {
    namespace: String,
    service: String,
    terms: Terms,
    records: Vec<Record>,
}

impl Builder {
    /// Creates a builder for a Service.
    #[must_use]
    pub fn new(namespace: &str, service: &str) -> Self {
        let (namespace, service) = (namespace.to_owned(), service.to_owned());
        Self { namespace, service, terms: Terms::default(), records: Vec::new() }
    }

    /// Creates a builder for another Service, which has not appeared in the log yet. The new builder inherits the terms (the
    /// periods in which the controllers ran) that this builder has found so far.
    #[must_use]
    pub fn for_service(&self, namespace: &str, service: &str) -> Self {
        Self { terms: self.terms.clone(), ..Self::new(namespace, service) }
    }

    /// Reads the next line of a file or stream. Pass the lines about other objects too, because those lines show that the controller was
    /// running.
    pub fn push(&mut self, line: &LogLine<'_>) {
        let time = self.terms.observe(line);
        let is_about_service = line.field("service") == Some(self.service.as_str())
            && line.field("namespace") == Some(self.namespace.as_str());
        if !is_about_service {
            return;
        }
        if line.message != MORE_ENDPOINTS {
            self.records.extend(Record::read(line, time));
        } else if let Some(record) =
            self.records.iter_mut().rev().take(8).find(|record| record.is_continued_by(line))
        {
            // Other controllers can log a few lines about the Service between a line and its continuation, so the last few records are
            // searched.
            record.extend(line);
        }
    }

    /// Returns true until a line reports a change of the Service.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Computes the timeline. It ends at the log's last line, or at `now` if the caller knows that the last process is still running.
    #[must_use]
    pub fn build(&self, now: Option<Millis>) -> Timeline {
        let aligned = self.terms.clone().aligned();
        let mut records: Vec<(Millis, &Record)> =
            self.records.iter().map(|record| (aligned.resolve(record.time), record)).collect();
        records.sort_by_key(|(at, _)| *at);
        let terms = aligned.in_order(now);
        let ends = terms.iter().map(|term| term.end).chain(records.last().map(|(at, _)| *at));
        let end = ends.chain(self.terms.last_line()).chain(now).max().unwrap_or_default();
        replay::replay(&records, &terms, end)
    }
}
