//! The responses of the last few seconds, by the UID of their request, because the API server may repeat a request.
//!
//! The same UID with a different object is a new request: other webhooks have changed the object in between.

use std::collections::{BTreeSet, HashMap};

use service_allocators::pools::Seconds;

use super::review::Verdict;

/// The most responses that are kept. Beyond that, the oldest is dropped early.
const MAX_RESPONSES: usize = 16_384;

#[derive(Debug, Default)]
pub(super) struct Answers {
    of: HashMap<(String, u64), (Verdict, Seconds)>,
    until: BTreeSet<(Seconds, String, u64)>,
}

impl Answers {
    /// The response to this request, if it was received recently.
    pub(super) fn find(&self, uid: &str, about: u64) -> Option<Verdict> {
        self.of.get(&(uid.to_owned(), about)).map(|(verdict, _)| verdict.clone())
    }

    pub(super) fn remember(&mut self, uid: String, about: u64, verdict: Verdict, until: Seconds) {
        if self.of.len() >= MAX_RESPONSES
            && let Some((_, uid, about)) = self.until.pop_first()
        {
            self.of.remove(&(uid, about));
        }
        self.until.insert((until, uid.clone(), about));
        self.of.insert((uid, about), (verdict, until));
    }

    /// Drops the responses that have expired.
    pub(super) fn forget(&mut self, now: Seconds) {
        while let Some((until, _, _)) = self.until.first()
            && *until <= now
            && let Some((_, uid, about)) = self.until.pop_first()
        {
            self.of.remove(&(uid, about));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forget_drops_a_response_when_it_expires() {
        let mut answers = Answers::default();
        answers.remember("a".into(), 1, Verdict::Refuse("no".into()), 10);
        assert_eq!(answers.find("a", 2), None);
        answers.forget(9);
        assert_eq!(answers.find("a", 1), Some(Verdict::Refuse("no".into())));
        answers.forget(10);
        assert_eq!(answers.find("a", 1), None);
        assert!(answers.until.is_empty());
    }

    #[test]
    fn remember_drops_the_oldest_response_at_the_limit() {
        let mut answers = Answers::default();
        for i in 0..=MAX_RESPONSES {
            answers.remember(i.to_string(), 0, Verdict::LeaveAlone, i64::try_from(i).unwrap());
        }
        assert_eq!((answers.of.len(), answers.until.len()), (MAX_RESPONSES, MAX_RESPONSES));
        assert_eq!(answers.find("0", 0), None);
    }
}
