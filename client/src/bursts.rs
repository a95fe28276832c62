//! Fewer wake-ups while responses arrive in quick succession.
//!
//! kube-apiserver sends a list in pieces of about one object, and waking for each costs more than decoding it. The same
//! holds for the responses to a backlog of writes. A timer would not help, because epoll still wakes the thread for each
//! packet. So during a burst, an idle runtime sleeps before it polls its sockets.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::Builder;

/// The longest sleep, and the longest time between two wake-ups that continues a burst.
const LONGEST: Duration = Duration::from_millis(4);
/// Wake-ups in a row that make a burst: more than the responses and watch events of one change.
const BURST: u32 = 8;
/// The sleep grows by this much with each further wake-up, so that short bursts are hardly delayed.
const STEP: Duration = Duration::from_micros(250);

struct Burst {
    length: u32,
    /// It ends unless the runtime is idle again by then.
    ends: Instant,
}

impl Burst {
    /// How long a runtime that becomes idle `now` sleeps.
    fn pause(&mut self, now: Instant) -> Duration {
        self.length = if now < self.ends { self.length.saturating_add(1) } else { 0 };
        let pause = (STEP * self.length.saturating_sub(BURST)).min(LONGEST);
        self.ends = now + pause + LONGEST;
        pause
    }
}

/// Makes a current-thread runtime sleep for up to 4 ms between polls during bursts.
pub fn coalesce(runtime: &mut Builder) -> &mut Builder {
    let burst = Mutex::new(Burst { length: 0, ends: Instant::now() });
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

    #[test]
    fn the_pause_starts_late_grows_to_its_limit_and_ends_with_a_long_wait() {
        let mut now = Instant::now();
        let mut burst = Burst { length: 0, ends: now };
        let mut after = |wait| {
            now += wait;
            let pause = burst.pause(now);
            now += pause;
            pause
        };
        let pauses: Vec<_> = (0..100).map(|_| after(LONGEST / 2)).collect();
        assert_eq!(pauses[..9], [Duration::ZERO; 9]);
        assert_eq!([pauses[9], pauses[99]], [STEP, LONGEST]);
        assert_eq!([after(LONGEST), after(Duration::ZERO)], [Duration::ZERO; 2]);
    }
}
