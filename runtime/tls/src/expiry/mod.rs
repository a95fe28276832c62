//! Warns when a user-supplied certificate or token is about to expire. See `docs/decisions/0052-expiry.md`.
//!
//! The code that loads credentials keeps them in a [`Monitor`], which logs the warnings. The metrics get the credentials from
//! [`monitored`].

mod credential;
mod reminder;

use std::sync::{Arc, Weak};

use jiff::Timestamp;
use parking_lot::Mutex;

pub use credential::{Credential, Renewal, Usage};
use reminder::{Notice, Reminder};

/// The monitors of this process. An entry is dead once its monitor has been dropped.
static MONITORS: Mutex<Vec<Weak<Mutex<Vec<Reminder>>>>> = Mutex::new(Vec::new());

/// The credentials that one client or server uses.
#[derive(Debug)]
pub struct Monitor(Arc<Mutex<Vec<Reminder>>>);

impl Default for Monitor {
    fn default() -> Self {
        let reminders = Arc::default();
        let mut monitors = MONITORS.lock();
        monitors.retain(|monitor| monitor.strong_count() > 0);
        monitors.push(Arc::downgrade(&reminders));
        Self(reminders)
    }
}

impl Monitor {
    /// Replaces the credentials in use.
    pub fn set(&self, credentials: impl IntoIterator<Item = Credential>) {
        let mut reminders = self.0.lock();
        *reminders =
            credentials.into_iter().map(|credential| Reminder::new(credential, &reminders)).collect();
    }

    /// Logs each credential that has expired or expires soon, once a day.
    ///
    /// Call this method every minute instead of setting one long timer, because timers stop while the machine is suspended.
    pub fn log(&self, now: Timestamp) {
        for reminder in self.0.lock().iter_mut() {
            let Some(notice) = reminder.take_notice(now) else { continue };
            let Credential { usage, file, validity, .. } = &reminder.credential;
            let not_after = validity.not_after;
            match notice {
                Notice::ExpiresSoon => tracing::warn!(file, %not_after, "the {usage} expires soon; renew it"),
                Notice::Expired => tracing::error!(file, %not_after, "the {usage} has expired; renew it"),
            }
        }
    }
}

/// The credentials of all monitors of this process, with one entry for each usage and file.
#[must_use]
pub fn monitored() -> Vec<Credential> {
    let mut all = Vec::new();
    for monitor in MONITORS.lock().iter().filter_map(Weak::upgrade) {
        all.extend(monitor.lock().iter().map(|reminder| reminder.credential.clone()));
    }
    all.sort_by_cached_key(|credential| {
        (credential.usage, credential.file.clone(), credential.validity.not_after)
    });
    all.dedup_by(|later, first| later.has_same_source(first));
    all
}

#[cfg(test)]
mod tests;
