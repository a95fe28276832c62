//! The measurements of one cell (one case of the fault matrix). A cell runs two *sides*: our controllers and kube-controller-manager.
//!
//! The goal is that our controllers do about as well as kube-controller-manager. [`Miss`] lists the ways in which they can fall short.

use std::fmt;
use std::time::Duration;

use super::cell::Cell;

/// How much later than kube-controller-manager our controllers may publish a change.
const TOLERANCE: Duration = Duration::from_secs(1);

/// The header of the Markdown table whose rows are [`Outcome`]s.
pub const HEADER: &str = "\
| Cell | Side | Unready pod: slice, Endpoints | Added pod: slice, Endpoints | Deleted slice | Requests (affected) | Exits | Missed |
| --- | --- | --- | --- | --- | --- | --- | --- |";

/// The time until each change was published, or `None` if it never was.
///
/// During the fault, the benchmark makes one pod unready, adds another pod, and deletes a mirrored Endpoints object. The array has the
/// times until these effects are visible:
///
/// 1. The unready pod is no longer ready in the slice.
/// 2. The unready pod is no longer ready in the Endpoints object.
/// 3. The added pod appears in a slice.
/// 4. The added pod appears in the Endpoints object.
/// 5. The slice that mirrors the deleted Endpoints object is removed.
pub type Delays = [Option<Duration>; 5];

/// What one controller manager did, from the start of the fault until both sides had recovered.
#[derive(Clone, Debug)]
pub struct Measurement {
    /// The time until each change was published.
    pub delays: Delays,
    /// The number of requests that the controller manager sent, including the requests for its Lease.
    pub requests: usize,
    /// The number of requests and open watches that the fault affected.
    pub affected: usize,
    /// How often the controller manager's process exited.
    pub exits: usize,
}

/// A part of the goal that a cell misses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Miss {
    /// Our controllers published a change more than a second later than kube-controller-manager.
    Time,
    /// Our controllers sent more than 1.5 times as many requests as kube-controller-manager.
    Requests,
    /// Our process exited more often than kube-controller-manager.
    Exits,
}

/// The measurements of our controllers and of kube-controller-manager in one cell.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The cell.
    pub cell: Cell,
    /// Our controllers.
    pub ours: Measurement,
    /// kube-controller-manager.
    pub upstream: Measurement,
}

impl Outcome {
    /// Whether either side sent a request that the fault affects. If neither did, the cell's result is meaningless.
    pub const fn is_exercised(&self) -> bool {
        self.ours.affected + self.upstream.affected > 0
    }

    /// Returns the parts of the goal that our controllers miss in this cell.
    pub fn misses(&self) -> Vec<Miss> {
        let Self { ours, upstream, .. } = self;
        let is_late = ours.delays.into_iter().zip(upstream.delays).any(|(ours, upstream)| {
            upstream.is_some_and(|upstream| ours.is_none_or(|ours| ours > upstream + TOLERANCE))
        });
        let checks = [
            (Miss::Time, is_late),
            (Miss::Requests, 2 * ours.requests > 3 * upstream.requests),
            (Miss::Exits, ours.exits > upstream.exits),
        ];
        checks.into_iter().filter_map(|(miss, is_missed)| is_missed.then_some(miss)).collect()
    }
}

impl fmt::Display for Measurement {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [unready_slice, unready_endpoints, added_slice, added_endpoints, deleted] = self
            .delays
            .map(|delay| delay.map_or("never".to_owned(), |delay| format!("{:.2} s", delay.as_secs_f64())));
        let Self { requests, affected, exits, .. } = self;
        write!(formatter, "{unready_slice}, {unready_endpoints} | {added_slice}, {added_endpoints} | ")?;
        write!(formatter, "{deleted} | {requests} ({affected}) | {exits}")
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let misses: Vec<String> = self.misses().iter().map(|miss| format!("{miss:?}")).collect();
        writeln!(formatter, "| {} | ours | {} | {} |", self.cell, self.ours, misses.join(", "))?;
        write!(formatter, "| | upstream | {} | |", self.upstream)
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn measurement(last_delay_ms: Option<u64>, requests: usize, exits: usize) -> Measurement {
        let fast = Some(Duration::ZERO);
        Measurement {
            delays: [fast, fast, fast, fast, last_delay_ms.map(Duration::from_millis)],
            requests,
            affected: 1,
            exits,
        }
    }

    #[rstest]
    #[case(measurement(Some(3000), 15, 1), &[])]
    #[case(measurement(Some(3001), 15, 1), &[Miss::Time])]
    #[case(measurement(None, 16, 2), &[Miss::Time, Miss::Requests, Miss::Exits])]
    fn misses_lists_only_the_limits_that_are_exceeded(#[case] ours: Measurement, #[case] misses: &[Miss]) {
        let cell = Cell::all().unwrap().remove(0);
        assert_eq!(Outcome { cell, ours, upstream: measurement(Some(2000), 10, 1) }.misses(), misses);
    }
}
