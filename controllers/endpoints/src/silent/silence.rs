//! Decides whether one Node is silent, from the renewals of its Lease, the answers of its kubelet's port and a clock. This module does no I/O.
//!
//! 1. After each renewal, the Node is not silent. It is checked, to learn whether this process can reach it at all.
//! 2. Whenever a renewal is overdue, a Node that answered in step 1 is checked again. Without an answer, it becomes silent.
//! 3. An accepted connection ends that. A refusal does not, because a rebooted host answers before its pods run.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

/// A Lease with a longer duration must be a mistake.
const MAX_LEASE_SECONDS: u64 = 3600;
/// A kubelet renews after a quarter of the duration, with a jitter of 4 %. A renewal is overdue after 1.1 quarters.
const OVERDUE_MILLIS_PER_SECOND: u64 = 275;

/// The result of a TCP connection to a kubelet's port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Accepted,
    Refused,
    /// The connection timed out, or the host is unreachable.
    None,
    /// The check proves nothing, because this process lacks sockets or may have missed a renewal.
    Undecided,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Silence {
    pub(super) is_silent: bool,
    /// Whether the Node is silent although its host has refused the last check.
    pub(super) is_refusing: bool,
    /// When the Node has to be checked.
    pub(super) next_check: Option<Instant>,
    /// When the next renewal is overdue, and the time between checks from then on.
    overdue: Option<(Instant, Duration)>,
    /// The address that answered after the last renewal.
    answered: Option<SocketAddr>,
    /// After how many renewals in a row the Node did not answer.
    pub(super) unanswered_renewals: u32,
}

impl Silence {
    /// Records a renewal of a Lease with this duration.
    pub(super) fn renewed(&mut self, now: Instant, lease_seconds: Option<i64>) {
        let seconds = lease_seconds.and_then(|seconds| u64::try_from(seconds).ok());
        let seconds = seconds.filter(|seconds| (1..=MAX_LEASE_SECONDS).contains(seconds));
        let interval = seconds.map(|seconds| Duration::from_millis(seconds * OVERDUE_MILLIS_PER_SECOND));
        let overdue = interval.map(|interval| (now + interval, interval));
        *self = Self {
            next_check: overdue.map(|_| now),
            overdue,
            unanswered_renewals: self.unanswered_renewals,
            ..Self::default()
        };
    }

    /// Records the check that was due. `address` is `None` if the Node has none that may be checked.
    pub(super) fn checked(&mut self, now: Instant, address: Option<SocketAddr>, answer: Answer) {
        let (Some((overdue_at, interval)), Some(address)) = (self.overdue, address) else {
            return *self = Self::default();
        };
        match (self.answered, answer) {
            (None, Answer::Accepted | Answer::Refused) => {
                (self.answered, self.next_check, self.unanswered_renewals) =
                    (Some(address), Some(overdue_at), 0);
            }
            (None, _) => {
                self.next_check = None;
                self.unanswered_renewals =
                    self.unanswered_renewals.saturating_add((answer == Answer::None).into());
            }
            (Some(answered), _) if answered != address => *self = Self::default(),
            (Some(_), _) => {
                self.is_silent = answer == Answer::None || (self.is_silent && answer != Answer::Accepted);
                if answer != Answer::Undecided {
                    self.is_refusing = self.is_silent && answer == Answer::Refused;
                }
                self.next_check = self.next_check.map(|due| now.max(due + interval));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In `events`, `L` is a renewal, and `M` a move to another address. The others answer the next check: `a` accepted, `r` refused,
    /// `-` none, `?` undecided. The result has `S` after each event if the Node is silent, `R` if it also refuses, `.` if not, and `_` if no check is due either.
    #[rstest::rstest]
    #[case::loss_of_power(Some(40), "La--L", "..SS.")]
    #[case::stopped_kubelet(Some(40), "Larr", "....")]
    #[case::never_reachable(Some(40), "L-L-", "._._")]
    #[case::hidden_after_its_last_renewal(Some(40), "LaL-", "..._")]
    #[case::reboot(Some(40), "Lr-ra", "..SR.")]
    #[case::outage_of_a_stopped_kubelet(Some(40), "Lar-r?-rL", "...SRRSR.")]
    #[case::shortage(Some(40), "L?La?-?", "._...SS")]
    #[case::moved(Some(40), "La-M-", "..SS_")]
    #[case::no_duration(None, "L", "_")]
    #[case::zero(Some(0), "L", "_")]
    #[case::negative(Some(-40), "L", "_")]
    #[case::absurd(Some(i64::MAX), "L", "_")]
    fn a_node_is_silent_only_if_it_answered_and_then_stopped(
        #[case] seconds: Option<i64>,
        #[case] events: &str,
        #[case] expected: &str,
    ) {
        let (mut silence, mut now, mut port) = (Silence::default(), Instant::now(), 10250);
        let states = events.chars().map(|event| {
            let answers = [
                ('a', Answer::Accepted),
                ('r', Answer::Refused),
                ('-', Answer::None),
                ('?', Answer::Undecided),
            ];
            if let Some((_, answer)) = answers.into_iter().find(|(letter, _)| *letter == event) {
                now = silence.next_check.unwrap();
                silence.checked(now, Some(([192, 0, 2, 1], port).into()), answer);
            } else if event == 'L' {
                silence.renewed(now, seconds);
            } else {
                port += 1;
            }
            match silence {
                Silence { is_refusing: true, .. } => 'R',
                Silence { is_silent: true, .. } => 'S',
                Silence { next_check, .. } => next_check.map_or('_', |_| '.'),
            }
        });
        assert_eq!(states.collect::<String>(), expected);
    }

    #[test]
    fn a_node_is_checked_after_a_renewal_and_then_every_eleven_seconds() {
        let (mut silence, start) = (Silence::default(), Instant::now());
        silence.renewed(start, Some(40));
        let due = [Answer::Accepted, Answer::None, Answer::None].map(|answer| {
            let due = silence.next_check.unwrap();
            silence.checked(due + Duration::from_secs(2), Some(([192, 0, 2, 1], 10250).into()), answer);
            (due - start).as_secs()
        });
        assert_eq!(due, [0, 11, 22]);
    }
}
