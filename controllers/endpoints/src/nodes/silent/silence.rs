//! Decides whether one Node is silent, from the renewals of its Lease, the answers of its kubelet's port and a clock. This module does no I/O.
//!
//! 1. After each renewal, the Node is not silent. It is checked, to learn whether this process can reach it at all. Without an
//!    answer, that check is repeated until the next renewal is overdue.
//! 2. Whenever a renewal is overdue, a Node that answered in step 1 is checked again. Without an answer, it becomes silent.
//! 3. An accepted connection ends that. A refusal does not, because a rebooted host answers before its pods run. Nor does the
//!    deletion of the Node.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

/// A Lease with a longer duration must be a mistake.
const MAX_LEASE_SECONDS: u64 = 3600;
/// A kubelet renews after a quarter of the duration, with a jitter of 4 %. A renewal is overdue after 1.1 quarters.
const OVERDUE_MILLIS_PER_SECOND: u64 = 275;
/// The time between the checks of step 1.
const REPEAT_INTERVAL: Duration = Duration::from_secs(2);

/// The result of a TCP connection to a kubelet's port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CheckResult {
    Accepted,
    Refused,
    /// The connection timed out, or the host is unreachable.
    None,
    /// The check proves nothing, because this process cannot send it or may be cut off itself.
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
    /// Whether the Node renews but did not accept its last check. A refusal may come from a firewall, which would also answer for a dead Node.
    pub(super) is_unprotected: bool,
    /// How many renewals in a row were not followed by an accepted check.
    pub(super) unaccepted_renewals: u32,
}

impl Silence {
    /// Records a renewal of a Lease with this duration.
    pub(super) fn renewed(&mut self, now: Instant, lease_seconds: Option<i64>) {
        let seconds = lease_seconds.and_then(|seconds| u64::try_from(seconds).ok());
        let seconds = seconds.filter(|seconds| (1..=MAX_LEASE_SECONDS).contains(seconds));
        let Some(seconds) = seconds else { return *self = Self::default() };
        let interval = Duration::from_millis(seconds * OVERDUE_MILLIS_PER_SECOND);
        *self = Self {
            next_check: Some(now),
            overdue: Some((now + interval, interval)),
            is_unprotected: self.unaccepted_renewals > 0,
            unaccepted_renewals: self.unaccepted_renewals.saturating_add(1),
            ..Self::default()
        };
    }

    /// Whether pods are withdrawn if the next check gets no answer.
    pub(super) const fn can_withdraw(&self) -> bool {
        self.answered.is_some() && (!self.is_silent || self.is_refusing)
    }

    /// Records the check that was due. `address` is `None` if the Node was deleted, or has no address that may be checked.
    pub(super) fn checked(&mut self, now: Instant, address: Option<SocketAddr>, answer: CheckResult) {
        let (Some((overdue_at, interval)), Some(due)) = (self.overdue, self.next_check) else { return };
        if self.answered.is_none() {
            if matches!(answer, CheckResult::Accepted | CheckResult::Refused) {
                self.answered = address;
                self.next_check = Some(overdue_at);
            } else {
                self.next_check = (now < overdue_at).then(|| (due + REPEAT_INTERVAL).clamp(now, overdue_at));
            }
            self.is_unprotected = answer != CheckResult::Accepted && self.next_check.is_some();
        } else if address == self.answered || (address.is_none() && self.is_silent) {
            self.is_silent =
                answer == CheckResult::None || (self.is_silent && answer != CheckResult::Accepted);
            if answer != CheckResult::Undecided {
                self.is_refusing = self.is_silent && answer == CheckResult::Refused;
            }
            self.is_unprotected = false;
            self.next_check = Some(now.max(due + interval));
        } else {
            *self = Self::default();
        }
        if !self.is_unprotected {
            self.unaccepted_renewals = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In `events`, `L` is a renewal, `M` a move to another address, and `D` the loss of the address. The others answer the next check:
    /// `a` accepted, `r` refused, `-` none, `?` undecided. After each event, the result has `S` if the Node is silent, `R` if it also
    /// refuses, `U` if it is unprotected, `_` if no check is due, and otherwise `.`.
    #[rstest::rstest]
    #[case::loss_of_power(Some(40), "La--L", "..SS.")]
    #[case::stopped_kubelet(Some(40), "Larr", "....")]
    #[case::never_reachable(Some(40), "L-L-La", ".UUUU.")]
    #[case::rejected_by_a_policy(Some(40), "LrLrr", ".UUU.")]
    #[case::without_an_address(Some(40), "DL?L", "_.UU")]
    #[case::hidden_after_its_last_renewal(Some(40), "LaL-------L", "...UUUUUU_.")]
    #[case::lost_check(Some(40), "L-a-", ".U.S")]
    #[case::reboot(Some(40), "Lr-ra", ".USR.")]
    #[case::outage_of_a_stopped_kubelet(Some(40), "Lar-r?-rL", "...SRRSR.")]
    #[case::shortage(Some(40), "L?La?-?", ".UU..SS")]
    #[case::moved(Some(40), "La-M-", "..SS_")]
    #[case::deleted_while_silent(Some(40), "La-D??L", "..SSSS.")]
    #[case::deleted_while_alive(Some(40), "LaD?", "..._")]
    #[case::no_duration(None, "L", "_")]
    #[case::zero(Some(0), "L", "_")]
    #[case::negative(Some(-40), "L", "_")]
    #[case::absurd(Some(i64::MAX), "L", "_")]
    fn a_node_is_silent_only_if_it_answered_and_then_stopped(
        #[case] seconds: Option<i64>,
        #[case] events: &str,
        #[case] expected: &str,
    ) {
        let (mut silence, mut now, mut port) = (Silence::default(), Instant::now(), Some(10250));
        let states = events.chars().map(|event| {
            let answers = [
                ('a', CheckResult::Accepted),
                ('r', CheckResult::Refused),
                ('-', CheckResult::None),
                ('?', CheckResult::Undecided),
            ];
            if let Some((_, answer)) = answers.into_iter().find(|(letter, _)| *letter == event) {
                now = silence.next_check.unwrap();
                silence.checked(now, port.map(|port| ([192, 0, 2, 1], port).into()), answer);
            } else if event == 'L' {
                silence.renewed(now, seconds);
            } else {
                port = (event == 'M').then_some(10251);
            }
            match silence {
                Silence { is_refusing: true, .. } => 'R',
                Silence { is_silent: true, .. } => 'S',
                Silence { is_unprotected: true, .. } => 'U',
                Silence { next_check, .. } => next_check.map_or('_', |_| '.'),
            }
        });
        assert_eq!(states.collect::<String>(), expected);
    }

    #[test]
    fn a_node_is_checked_until_it_answers_and_then_every_eleven_seconds() {
        let (mut silence, start) = (Silence::default(), Instant::now());
        silence.renewed(start, Some(40));
        let due =
            [CheckResult::None, CheckResult::Accepted, CheckResult::None, CheckResult::None].map(|answer| {
                let due = silence.next_check.unwrap();
                silence.checked(due + Duration::from_secs(1), Some(([192, 0, 2, 1], 10250).into()), answer);
                (due - start).as_secs()
            });
        assert_eq!(due, [0, 2, 11, 22]);
    }
}
