//! Uses the recent usage of a range to predict when it will be full. This module does no I/O.

use std::collections::VecDeque;
use std::time::Duration;

/// The interval between samples.
const SAMPLE_INTERVAL: Duration = Duration::from_mins(5);
/// How long samples are kept.
const RETENTION: Duration = Duration::from_hours(24);
/// There is no prediction until the oldest sample is this old.
const MIN_HISTORY: Duration = Duration::from_mins(30);

/// The samples of one range.
#[derive(Debug, Default)]
pub(crate) struct Trend {
    /// The time and the number of allocated addresses or ports, oldest first.
    counts: VecDeque<(Duration, u64)>,
}

impl Trend {
    /// Records that `used` addresses or ports are allocated at `now`, which is a monotonic time. Returns how long it will take to allocate
    /// `free` more at the rate of the last day. There is no prediction if usage is not growing, or during the first half hour.
    pub(crate) fn time_until_full(&mut self, now: Duration, used: u64, free: u64) -> Option<Duration> {
        while self.counts.front().is_some_and(|(when, _)| *when + RETENTION < now) {
            self.counts.pop_front();
        }
        if self.counts.back().is_none_or(|(when, _)| *when + SAMPLE_INTERVAL <= now) {
            self.counts.push_back((now, used));
        }
        let (first, _) = self.counts.front()?;
        if *first + MIN_HISTORY > now {
            return None;
        }
        let rate = self.rate(now, used).filter(|rate| *rate > 0.0)?;
        #[allow(clippy::cast_precision_loss)] // An estimate needs no exact count above 2^53.
        Duration::try_from_secs_f64(free as f64 / rate).ok()
    }

    /// Allocations per second, from a least-squares fit.
    #[allow(clippy::cast_precision_loss)]
    fn rate(&self, now: Duration, used: u64) -> Option<f64> {
        let counts = self.counts.iter().copied().filter(|(when, _)| *when < now).chain([(now, used)]);
        // The points are relative to the latest sample, so that large counts lose no precision.
        let points: Vec<(f64, f64)> = counts
            .map(|(when, count)| (-now.saturating_sub(when).as_secs_f64(), count as f64 - used as f64))
            .collect();
        let point_count = points.len() as f64;
        let mean = |of: fn(&(f64, f64)) -> f64| points.iter().map(of).sum::<f64>() / point_count;
        let (time, count) = (mean(|point| point.0), mean(|point| point.1));
        let covariance: f64 = points.iter().map(|point| (point.0 - time) * (point.1 - count)).sum();
        let variance: f64 = points.iter().map(|point| (point.0 - time).powi(2)).sum();
        (variance > 0.0).then(|| covariance / variance)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn minutes(minutes: u64) -> Duration {
        Duration::from_mins(minutes)
    }

    /// The estimate after these counts, which are a minute apart.
    fn estimate_after(counts: impl IntoIterator<Item = u64>, free: u64) -> Option<Duration> {
        let (mut trend, mut estimate) = (Trend::default(), None);
        for (minute, count) in (0..).zip(counts) {
            estimate = trend.time_until_full(minutes(minute), count, free);
            assert!(trend.counts.len() <= 24 * 12 + 1, "{}", trend.counts.len());
        }
        estimate
    }

    #[test]
    fn time_until_full_extrapolates_a_steady_rate() {
        // At two allocations a minute, the remaining 100 addresses last 50 minutes.
        let estimate = estimate_after((0..120).map(|minute| 1_000_000 + 2 * minute), 100).unwrap();
        assert!(estimate.abs_diff(minutes(50)) < Duration::from_secs(1), "{estimate:?}");
    }

    #[test]
    fn time_until_full_predicts_nothing_without_history_or_growth() {
        assert_eq!(estimate_after(0..29, 100), None);
        assert_eq!(estimate_after([7; 100], 100), None);
        assert_eq!(estimate_after((0..100).rev(), 100), None);
        assert_eq!(estimate_after([], 100), None);
    }

    #[test]
    fn time_until_full_ignores_samples_older_than_a_day() {
        let growing = (0..600).map(|minute| minute * 100);
        let steady = std::iter::repeat_n(60_000, 25 * 60);
        assert_eq!(estimate_after(growing.chain(steady), 100), None);
    }

    #[test]
    fn time_until_full_is_zero_for_a_full_range() {
        assert_eq!(estimate_after(0..60, 0), Some(Duration::ZERO));
    }
}
