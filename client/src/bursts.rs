//! Fewer wake-ups while responses arrive in quick succession.
//!
//! kube-apiserver sends a list in pieces of about one object, and waking for each costs more than decoding it. The same
//! holds for the responses to a backlog of writes. A timer would not help, because epoll still wakes the thread for each
//! packet. So during a burst, an idle runtime sleeps before it polls its sockets.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::Builder;

/// The longest sleep, and the longest time between two wake-ups that lengthens a burst.
const LONGEST: Duration = Duration::from_millis(4);
/// Wake-ups in a row that make a burst: more than the responses and watch events of one change.
const BURST: u32 = 8;
/// The sleep grows by this much with each further wake-up, so that short bursts are hardly delayed.
const STEP: Duration = Duration::from_micros(250);
/// The sleeps begin above this much credit.
const FREE: Duration = STEP.saturating_mul(BURST);
/// No burst outlasts a further wait of this length. A shorter one, as for a commit in etcd, does not end a long burst.
const MOST_CREDIT: Duration = Duration::from_millis(20);

struct Burst {
    /// Grows with each prompt wake-up, and shrinks by the time that one is late.
    credit: Duration,
    /// The next wake-up is late after this.
    due: Instant,
}

impl Burst {
    /// How long a runtime that becomes idle `now` sleeps.
    fn pause(&mut self, now: Instant) -> Duration {
        self.credit = match now.checked_duration_since(self.due) {
            None => (self.credit + STEP).min(MOST_CREDIT),
            Some(late) => self.credit.saturating_sub(late),
        };
        let pause = self.credit.saturating_sub(FREE).min(LONGEST);
        self.due = now + pause + LONGEST;
        pause
    }
}

/// Makes a current-thread runtime sleep for up to 4 ms between polls during bursts.
pub fn coalesce(runtime: &mut Builder) -> &mut Builder {
    let burst = Mutex::new(Burst { credit: Duration::ZERO, due: Instant::now() });
    runtime.on_thread_park(move || {
        let pause = burst.lock().pause(Instant::now());
        if !pause.is_zero() {
            std::thread::sleep(pause);
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pause that follows each of these waits, in microseconds.
    fn pauses(waits: impl IntoIterator<Item = u64>) -> Vec<u128> {
        let mut now = Instant::now();
        let mut burst = Burst { credit: Duration::ZERO, due: now };
        let after = |wait| {
            now += Duration::from_micros(wait);
            let pause = burst.pause(now);
            now += pause;
            pause.as_micros()
        };
        waits.into_iter().map(after).collect()
    }

    #[test]
    fn the_pause_starts_late_and_grows_to_its_limit() {
        let pauses = pauses([2000; 100]);
        assert_eq!(pauses[..9], [0; 9]);
        assert_eq!([pauses[9], pauses[99]], [250, 4000]);
    }

    #[test]
    fn a_long_burst_survives_a_short_wait_but_not_a_long_one() {
        let pauses = pauses([2000; 100].into_iter().chain([10_000, 24_000, 0]));
        assert_eq!(pauses[100..], [4000, 0, 0]);
    }

    #[test]
    fn separate_changes_are_not_delayed() {
        // A pod event, then two responses and their watch events, fifty times a second.
        let change = [11_000, 6000, 1000, 1000, 1000];
        assert_eq!(pauses(change.repeat(100)), [0; 500]);
    }
}
