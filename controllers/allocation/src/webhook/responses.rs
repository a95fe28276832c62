//! The responses of the last few seconds, by the UID of their request, because the API server may repeat a request.
//!
//! The same UID with a different object is a new request: other webhooks have changed the object in between. So the key of
//! a response also has a *fingerprint*, which is a hash of the request.

use std::collections::{BTreeSet, HashMap};

use service_allocators::pools::Seconds;

use super::review::Verdict;

/// At most this many responses are kept. Beyond that, the oldest response is dropped early.
const MAX_RESPONSES: usize = 16_384;

#[derive(Debug, Default)]
pub(super) struct RecentResponses {
    by_request: HashMap<(String, u64), (Verdict, Seconds)>,
    by_expiry: BTreeSet<(Seconds, String, u64)>,
}

impl RecentResponses {
    /// The earlier response, if the same request arrived recently.
    pub(super) fn find(&self, uid: &str, fingerprint: u64) -> Option<Verdict> {
        self.by_request.get(&(uid.to_owned(), fingerprint)).map(|(verdict, _)| verdict.clone())
    }

    pub(super) fn remember(&mut self, uid: String, fingerprint: u64, verdict: Verdict, until: Seconds) {
        if self.by_request.len() >= MAX_RESPONSES
            && let Some((_, uid, fingerprint)) = self.by_expiry.pop_first()
        {
            self.by_request.remove(&(uid, fingerprint));
        }
        self.by_expiry.insert((until, uid.clone(), fingerprint));
        self.by_request.insert((uid, fingerprint), (verdict, until));
    }

    /// Drops the responses that have expired.
    pub(super) fn drop_expired(&mut self, now: Seconds) {
        while let Some((until, _, _)) = self.by_expiry.first()
            && *until <= now
            && let Some((_, uid, fingerprint)) = self.by_expiry.pop_first()
        {
            self.by_request.remove(&(uid, fingerprint));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drop_expired_keeps_a_response_until_its_expiry() {
        let mut responses = RecentResponses::default();
        responses.remember("a".into(), 1, Verdict::Reject("no".into()), 10);
        assert_eq!(responses.find("a", 2), None);
        responses.drop_expired(9);
        assert_eq!(responses.find("a", 1), Some(Verdict::Reject("no".into())));
        responses.drop_expired(10);
        assert_eq!(responses.find("a", 1), None);
        assert!(responses.by_expiry.is_empty());
    }

    #[test]
    fn remember_drops_the_oldest_response_at_the_limit() {
        let mut responses = RecentResponses::default();
        for i in 0..=MAX_RESPONSES {
            responses.remember(i.to_string(), 0, Verdict::Admit, i64::try_from(i).unwrap());
        }
        assert_eq!((responses.by_request.len(), responses.by_expiry.len()), (MAX_RESPONSES, MAX_RESPONSES));
        assert_eq!(responses.find("0", 0), None);
    }
}
