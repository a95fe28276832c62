//! Lists the outages of all Services in one pass over a log. Its memory grows with the Services, and not with the lines.

use std::collections::BTreeMap;

use service_controllers_runtime::report::format::{STARTED, WATCHING};

use super::model::{LogLine, Millis, Outage, Period, Present};
use super::record::Effect;
use super::terms::{TermTime, Terms};
use super::verdicts::Verdicts;
use super::{older, spans};

/// An outage of a Service, or a period in which its endpoints were kept.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServiceOutage {
    /// The Service's namespace.
    pub namespace: String,
    /// The Service's name.
    pub service: String,
    /// What happened.
    pub outage: Outage,
}

/// The time that a log covers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Coverage {
    /// From the first line of the endpoint controllers to their last, or `None` if they logged nothing.
    pub period: Option<Period>,
    /// The times in between that the log does not cover.
    pub gaps: Vec<Period>,
    /// Whether any line is about slices, or about the start of their controller. Otherwise the log says nothing about outages.
    pub has_slices: bool,
}

/// Reads the lines about all Services.
#[derive(Clone, Debug, Default)]
pub struct OutageLog {
    terms: Terms,
    /// The verdicts of each Service, and the time of its last line.
    services: BTreeMap<(String, String), (Verdicts, TermTime)>,
    has_slices: bool,
}

impl OutageLog {
    /// Reads the next line, and returns the outages that it ends. Pass the lines about other objects too.
    pub fn push(&mut self, line: &LogLine<'_>) -> Vec<ServiceOutage> {
        let time = self.terms.observe(line);
        self.has_slices |= matches!(line.message, STARTED | WATCHING);
        let effect = Effect::read(line);
        let (Effect::Slices(report) | Effect::Deleted(report), Some(namespace), Some(service)) =
            (&effect, line.field("namespace"), line.field("service"))
        else {
            return Vec::new();
        };
        self.has_slices = true;
        let name = (namespace.to_owned(), service.to_owned());
        let (verdicts, last) = self.services.entry(name.clone()).or_insert((Verdicts::default(), time));
        if let Some(gap) = self.terms.gap_between(std::mem::replace(last, time), Some(time)) {
            verdicts.doubt(gap);
        }
        let at = self.terms.resolve(time);
        if matches!(effect, Effect::Deleted(_)) {
            verdicts.delete(at, report);
        } else {
            let transitions = older::transitions(report);
            let before = (report.state.is_none() && !verdicts.is_known())
                .then(|| report.readiness_before(&transitions))
                .flatten();
            if let Some(before) = before.and_then(|before| older::verdict(&before)) {
                verdicts.infer(at, before);
            }
            verdicts.apply(at, report, &transitions);
        }
        take_outages(&name, verdicts, &self.terms.clock_steps(time), Present::Unknown)
    }

    /// Returns the outages that no line has ended. `now` is given if the last process is known to be still running.
    #[must_use]
    pub fn finish(self, now: Option<Millis>) -> (Vec<ServiceOutage>, Coverage) {
        let terms = self.terms.in_order(now);
        let covered =
            spans::join(terms.iter().map(|term| Period { start: term.start, end: term.end }).collect());
        let period = covered
            .first()
            .zip(covered.last())
            .map(|(first, last)| Period { start: first.start, end: last.end });
        let gaps = covered.windows(2).map(|pair| Period { start: pair[0].end, end: pair[1].start }).collect();
        let is_running = now.is_some() && terms.last().is_some_and(|term| !term.is_interrupted);
        let present = if is_running { Present::Running } else { Present::Unknown };
        let mut outages = Vec::new();
        for (name, (mut verdicts, last)) in self.services {
            if let Some(gap) = self.terms.gap_between(last, None) {
                verdicts.doubt(gap);
            }
            verdicts.finish(period.map_or(0, |period| period.end), false);
            outages.extend(take_outages(&name, &mut verdicts, &self.terms.clock_steps(last), present));
        }
        (outages, Coverage { period, gaps, has_slices: self.has_slices })
    }
}

fn take_outages(
    (namespace, service): &(String, String),
    verdicts: &mut Verdicts,
    clock_steps: &[Millis],
    present: Present,
) -> Vec<ServiceOutage> {
    let outages = std::mem::take(&mut verdicts.ended)
        .into_iter()
        .filter_map(|stretch| stretch.describe(clock_steps, present));
    outages
        .map(|outage| ServiceOutage { namespace: namespace.clone(), service: service.clone(), outage })
        .collect()
}
