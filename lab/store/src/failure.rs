//! Tracks whether the store is writable, and notifies the recovery thread.
//!
//! This module does no disk I/O.

use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// The reason why the store is not writable, if there is one.
#[derive(Default)]
pub(super) struct FailureState {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    cause: Option<String>,
    closed: bool,
}

impl FailureState {
    /// Records a failure. If a failure is already recorded, the earlier failure is kept.
    pub(super) fn record_failure(&self, cause: &str) {
        let mut state = self.state.lock();
        if state.cause.is_none() {
            tracing::error!(cause, "the store is not writable; serving reads and retrying");
            state.cause = Some(cause.to_owned());
            self.changed.notify_all();
        }
    }

    /// Records that the store is writable again.
    pub(super) fn record_recovery(&self) {
        if self.state.lock().cause.take().is_some() {
            tracing::info!("the store is writable again");
        }
    }

    /// Returns the cause of the current failure, if there is one.
    pub(super) fn cause(&self) -> Option<String> {
        self.state.lock().cause.clone()
    }

    /// Records that the store is closing, which ends all waits.
    pub(super) fn close(&self) {
        self.state.lock().closed = true;
        self.changed.notify_all();
    }

    /// Waits for a failure. Returns `false` once the store is closed.
    pub(super) fn wait_for_failure(&self) -> bool {
        let mut state = self.state.lock();
        while state.cause.is_none() && !state.closed {
            self.changed.wait(&mut state);
        }
        !state.closed
    }

    /// Waits for up to `time`. Returns `false` once the store is closed.
    pub(super) fn sleep_unless_closed(&self, time: Duration) -> bool {
        let mut state = self.state.lock();
        if !state.closed {
            self.changed.wait_for(&mut state, time);
        }
        !state.closed
    }
}
