//! Authentication for browsers. A single-use link is exchanged for a session, which maps to the bearer token of the link's creator.
//!
//! The module does no I/O and takes the current time as an argument. It stores only links and sessions. The token itself is authorized
//! elsewhere, on every request and while a stream is open.

pub(crate) mod request;

use std::{
    collections::HashMap,
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

use uuid::Uuid;

/// An unused link expires after this time.
const LINK_LIFETIME: Duration = Duration::from_hours(24);
/// A session expires after being idle for this time.
const SESSION_IDLE_TIMEOUT: Duration = Duration::from_hours(12);
/// The maximum number of links, and of sessions. The oldest are evicted first.
const MAX_SECRETS: usize = 64;

/// Links and sessions.
#[derive(Default)]
pub(crate) struct Sessions {
    links: HashMap<String, Secret>,
    sessions: HashMap<String, Secret>,
}

/// What is stored for a link or session: its bearer token, and the time of its creation or last use.
struct Secret {
    token: Arc<str>,
    last_used: Instant,
}

impl fmt::Debug for Sessions {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (links, sessions) = (self.links.len(), self.sessions.len());
        formatter.debug_struct("Sessions").field("links", &links).field("sessions", &sessions).finish()
    }
}

impl Sessions {
    /// Creates a link for a token and returns its key.
    pub(crate) fn create_link(&mut self, token: &str, now: Instant) -> String {
        insert_secret(&mut self.links, LINK_LIFETIME, token.into(), now)
    }

    /// Exchanges a link's key for a new session. Returns `None` if the link is unknown, used or expired.
    pub(crate) fn redeem(&mut self, key: &str, now: Instant) -> Option<String> {
        remove_expired(&mut self.links, LINK_LIFETIME, now);
        let token = self.links.remove(key)?.token;
        Some(insert_secret(&mut self.sessions, SESSION_IDLE_TIMEOUT, token, now))
    }

    /// Creates a session for a token.
    pub(crate) fn begin_session(&mut self, token: &str, now: Instant) -> String {
        insert_secret(&mut self.sessions, SESSION_IDLE_TIMEOUT, token.into(), now)
    }

    /// Returns a session's token and resets its idle time.
    pub(crate) fn token(&mut self, session: &str, now: Instant) -> Option<Arc<str>> {
        remove_expired(&mut self.sessions, SESSION_IDLE_TIMEOUT, now);
        let session = self.sessions.get_mut(session)?;
        session.last_used = now;
        Some(Arc::clone(&session.token))
    }

    /// Ends a session.
    pub(crate) fn end_session(&mut self, session: &str) {
        self.sessions.remove(session);
    }
}

fn insert_secret(
    secrets: &mut HashMap<String, Secret>,
    lifetime: Duration,
    token: Arc<str>,
    now: Instant,
) -> String {
    remove_expired(secrets, lifetime, now);
    while secrets.len() >= MAX_SECRETS
        && let Some(oldest) =
            secrets.iter().min_by_key(|(_, secret)| secret.last_used).map(|(name, _)| name.clone())
    {
        secrets.remove(&oldest);
    }
    let name = random_secret();
    secrets.insert(name.clone(), Secret { token, last_used: now });
    name
}

fn remove_expired(secrets: &mut HashMap<String, Secret>, lifetime: Duration, now: Instant) {
    secrets.retain(|_, secret| now.duration_since(secret.last_used) < lifetime);
}

/// Returns an unguessable string with 244 random bits.
fn random_secret() -> String {
    format!("{}{}", Uuid::new_v4().simple(), Uuid::new_v4().simple())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_works_once_and_its_session_maps_to_the_token() {
        let (mut sessions, now) = (Sessions::default(), Instant::now());
        let key = sessions.create_link("token", now);
        assert_eq!(sessions.redeem("another", now), None);
        let session = sessions.redeem(&key, now).unwrap();
        assert_eq!(sessions.redeem(&key, now), None, "the link was used");
        assert_eq!(sessions.token(&session, now).as_deref(), Some("token"));
        assert_eq!(sessions.token(&key, now), None, "a link is not a session");
        sessions.end_session(&session);
        assert_eq!(sessions.token(&session, now), None);
    }

    #[test]
    fn links_and_sessions_expire() {
        let (mut sessions, now) = (Sessions::default(), Instant::now());
        let key = sessions.create_link("token", now);
        let session = sessions.begin_session("token", now);
        let used = now + SESSION_IDLE_TIMEOUT / 2;
        assert!(sessions.token(&session, used).is_some());
        assert!(
            sessions.token(&session, used + SESSION_IDLE_TIMEOUT / 2 + SESSION_IDLE_TIMEOUT / 4).is_some(),
            "using the session should reset its idle time"
        );
        assert_eq!(sessions.token(&session, used + SESSION_IDLE_TIMEOUT * 3), None);
        assert_eq!(sessions.redeem(&key, now + LINK_LIFETIME), None);
    }

    #[test]
    fn the_oldest_link_is_evicted_at_the_limit() {
        let (mut sessions, now) = (Sessions::default(), Instant::now());
        let first = sessions.create_link("token", now);
        let last = (1..=MAX_SECRETS as u64)
            .map(|n| sessions.create_link("token", now + Duration::from_secs(n)))
            .last()
            .unwrap();
        assert_eq!(sessions.redeem(&first, now), None);
        assert!(sessions.redeem(&last, now + Duration::from_secs(MAX_SECRETS as u64)).is_some());
        assert!(!format!("{sessions:?}").contains("token\""));
    }
}
