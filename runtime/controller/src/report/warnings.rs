//! Decides when a lasting problem gets a warning Event.
//!
//! Each reconcile states all the problems that it finds. A problem gets an Event when it begins, and another every [`REPEAT_WARNINGS`].
//! It ends when a reconcile no longer states it. Its cause is part of its identity, so a changed cause is a new problem.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};
use std::time::Duration;

use tokio::time::Instant;

use super::events::REPEAT_WARNINGS;

/// The problems of one key that have a recent Event, by the hash of their identity.
#[derive(Debug, Default)]
pub struct Warnings(BTreeMap<u64, Problem>);

#[derive(Debug)]
struct Problem {
    repeat_at: Instant,
    /// Whether the current reconcile has stated the problem.
    is_stated: bool,
    is_intermittent: bool,
}

impl Warnings {
    /// States a problem, and returns whether it needs an Event.
    pub fn state(&mut self, identity: impl Hash) -> bool {
        self.insert(identity, false)
    }

    /// Like [`state`](Self::state), for a problem that only some reconciles can notice. It lasts until its Event is due again.
    pub fn state_intermittent(&mut self, identity: impl Hash) -> bool {
        self.insert(identity, true)
    }

    fn insert(&mut self, identity: impl Hash, is_intermittent: bool) -> bool {
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(identity);
        let now = Instant::now();
        let scheduled = self.0.get(&hash).map(|problem| problem.repeat_at).filter(|at| *at > now);
        let repeat_at = scheduled.unwrap_or(now + REPEAT_WARNINGS);
        self.0.insert(hash, Problem { repeat_at, is_stated: true, is_intermittent });
        scheduled.is_none()
    }

    /// Forgets the problems that have ended, and returns the time until the next Event is due. An incomplete reconcile that stated no
    /// problem may not have looked for any, so it ends none.
    pub fn end_reconcile(&mut self, is_complete: bool) -> Option<Duration> {
        let now = Instant::now();
        let has_checked = is_complete || self.0.values().any(|problem| problem.is_stated);
        self.0.retain(|_, problem| {
            let may_last = problem.is_intermittent || !has_checked;
            std::mem::take(&mut problem.is_stated) || (may_last && problem.repeat_at > now)
        });
        self.0.values().map(|problem| problem.repeat_at.saturating_duration_since(now)).min()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// Each reconcile is a string with one letter for each problem. It is incomplete if it ends in `!`.
    #[rstest::rstest]
    #[case::lasting(&["a", "a", "aa"], "a")]
    #[case::changed_cause(&["a", "b", "a"], "aba")]
    #[case::second_problem(&["a", "ab", "b"], "ab")]
    #[case::recurring(&["a", "", "a"], "aa")]
    #[case::failure_before_the_plan(&["a", "!", "a"], "a")]
    #[case::failures_after_the_plan(&["a!", "a!", "b!", "a"], "aba")]
    fn a_problem_needs_an_event_when_it_begins(#[case] reconciles: &[&str], #[case] expected: &str) {
        let (mut warnings, mut emitted) = (Warnings::default(), String::new());
        for problems in reconciles {
            emitted.extend(problems.trim_end_matches('!').chars().filter(|problem| warnings.state(problem)));
            warnings.end_reconcile(!problems.ends_with('!'));
        }
        assert_eq!(emitted, expected);
    }

    #[tokio::test(start_paused = true)]
    async fn reconciles_in_between_do_not_postpone_the_repeat() {
        let mut warnings = Warnings::default();
        for (needs_event, minutes_left) in [(true, 30), (false, 20), (false, 10), (true, 30)] {
            assert_eq!(warnings.state("full"), needs_event);
            assert_eq!(warnings.end_reconcile(true), Some(Duration::from_mins(minutes_left)));
            advance(Duration::from_mins(10)).await;
        }
        assert_eq!(warnings.end_reconcile(true), None);
    }

    #[tokio::test(start_paused = true)]
    async fn an_intermittent_problem_lasts_until_its_event_is_due_again() {
        let mut warnings = Warnings::default();
        for needs_event in [true, false] {
            assert_eq!(warnings.state_intermittent("conflict"), needs_event);
            warnings.end_reconcile(true);
            warnings.end_reconcile(true);
        }
        advance(REPEAT_WARNINGS).await;
        assert_eq!(warnings.end_reconcile(true), None);
    }
}
