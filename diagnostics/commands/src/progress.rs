//! Shows a task's progress as one line on standard error. The line appears after a second, and only if standard error is a terminal.
//!
//! The line is erased when the task finishes, so it leaves nothing in the output.

use std::{
    io::{self, IsTerminal as _},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

/// The delay before progress is first shown.
const INITIAL_DELAY: Duration = Duration::from_secs(1);
/// The interval at which the line is redrawn.
const REFRESH_INTERVAL: Duration = Duration::from_millis(200);

/// The progress indicator of a running task. Dropping it erases the line.
#[derive(Debug)]
pub struct Progress {
    state: Arc<State>,
    display_thread: Option<thread::JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct State {
    done: AtomicU64,
    ended: AtomicBool,
}

impl Progress {
    /// Starts an indicator. `what` describes the items that are counted, such as `objects read`.
    #[must_use]
    pub fn new(what: &'static str) -> Self {
        let state = Arc::new(State::default());
        let display_thread = io::stderr().is_terminal().then(|| {
            let state = Arc::clone(&state);
            thread::spawn(move || show(&state, what, &mut io::stderr()))
        });
        Self { state, display_thread }
    }

    /// Sets the count.
    pub fn set(&self, done: u64) {
        self.state.done.store(done, Ordering::Relaxed);
    }

    /// Adds to the count.
    pub fn add(&self, more: u64) {
        self.state.done.fetch_add(more, Ordering::Relaxed);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.state.ended.store(true, Ordering::Relaxed);
        if let Some(thread) = self.display_thread.take() {
            thread.thread().unpark();
            let _ = thread.join();
        }
    }
}

/// Redraws the progress line until the task finishes, and then erases it. Write errors are ignored.
fn show(state: &State, what: &str, out: &mut impl io::Write) {
    let started_at = Instant::now();
    let mut shown = false;
    while !state.ended.load(Ordering::Relaxed) {
        let elapsed = started_at.elapsed();
        if elapsed >= INITIAL_DELAY {
            let _ = write!(out, "\r\u{1b}[K{}", text(state.done.load(Ordering::Relaxed), what, elapsed));
            let _ = out.flush();
            shown = true;
        }
        thread::park_timeout(if elapsed < INITIAL_DELAY {
            INITIAL_DELAY.saturating_sub(elapsed)
        } else {
            REFRESH_INTERVAL
        });
    }
    if shown {
        let _ = write!(out, "\r\u{1b}[K");
        let _ = out.flush();
    }
}

fn text(done: u64, what: &str, elapsed: Duration) -> String {
    format!("{done} {what}, {} s", elapsed.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_that_finishes_within_a_second_shows_no_progress() {
        let (state, mut out) = (State::default(), Vec::new());
        state.ended.store(true, Ordering::Relaxed);
        show(&state, "objects", &mut out);
        assert!(out.is_empty());
    }

    #[test]
    fn progress_shows_the_count_and_the_elapsed_time() {
        assert_eq!(text(512, "objects listed", Duration::from_millis(2300)), "512 objects listed, 2 s");
    }
}
