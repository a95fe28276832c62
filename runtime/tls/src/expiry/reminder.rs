//! Decides when to log that a credential expires soon or has expired. This module does no I/O.

use jiff::{SignedDuration, Timestamp};

use super::credential::{Credential, NOTICE_PERIOD, Renewal};

/// How often a notice is repeated.
const REPEAT_INTERVAL: SignedDuration = SignedDuration::from_hours(24);
/// A credential with at most this lifetime is assumed to be renewed automatically, because it is too short-lived to be renewed by hand.
const AUTOMATIC_LIFETIME: SignedDuration = SignedDuration::from_hours(48);

/// What is logged about a credential.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Notice {
    ExpiresSoon,
    Expired,
}

/// A credential, and what has been logged about it.
#[derive(Debug, Clone)]
pub(super) struct Reminder {
    pub(super) credential: Credential,
    /// Whether a renewal is expected, because the credential was renewed before, is very short-lived, or comes from a plugin. If so, the
    /// warnings start only when the renewal is overdue.
    expects_renewal: bool,
    last_notice: Option<(Notice, Timestamp)>,
}

impl Reminder {
    /// Creates the reminder for a newly loaded credential. `previous` holds the reminders of the credentials that were in use until now.
    pub(super) fn new(credential: Credential, previous: &[Self]) -> Self {
        let expects_renewal = match previous.iter().find(|old| old.credential.has_same_source(&credential)) {
            Some(old) if old.credential == credential => return old.clone(),
            Some(old) if old.credential.validity.not_after < credential.validity.not_after => true,
            _ => match credential.renewal {
                Renewal::Manual => false,
                Renewal::Unknown => credential.lifetime() <= AUTOMATIC_LIFETIME,
                Renewal::Plugin => true,
            },
        };
        Self { credential, expects_renewal, last_notice: None }
    }

    /// Returns the notice to log at `now`, unless the same notice was returned within the last day.
    pub(super) fn take_notice(&mut self, now: Timestamp) -> Option<Notice> {
        let notice = self.notice(now)?;
        // The absolute difference is used, because the clock may have been set back since the last notice.
        let is_repetition = self
            .last_notice
            .is_some_and(|(last, at)| last == notice && now.duration_since(at).abs() < REPEAT_INTERVAL);
        if is_repetition {
            return None;
        }
        self.last_notice = Some((notice, now));
        Some(notice)
    }

    fn notice(&self, now: Timestamp) -> Option<Notice> {
        let credential = &self.credential;
        if now > credential.validity.not_after {
            return Some(Notice::Expired);
        }
        let first_warning = if self.expects_renewal {
            credential.renewal_due()
        } else {
            credential.before_expiry(NOTICE_PERIOD)
        };
        (now > first_warning).then_some(Notice::ExpiresSoon)
    }
}
