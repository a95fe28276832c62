//! Chooses how many objects the next page of a list requests.
//!
//! Small pages save memory. But each page waits in the queue of API Priority and Fairness, and may be rejected there. So once a list has
//! met that queue, its pages are as large as memory and the link allow. `docs/decisions/0028-an-unwell-api-server.md` has the reasons.

use std::time::Duration;

use crate::protobuf::ContentType;

/// client-go's page size. JSON lists keep the smaller size of their first page, because they need more memory.
const PROTOBUF_LIMIT: usize = 500;
/// The most objects in a page. kube-apiserver reads no more from etcd at a time when it chooses the number itself.
const MAX_LIMIT: usize = 10_000;
/// A response whose headers take longer has waited in the server's queue.
const LONG_WAIT: Duration = Duration::from_secs(1);
/// The page after a body that took longer is not larger.
const SLOW_TRANSFER: Duration = Duration::from_secs(1);
/// The longest that a body should take. A page has a minute, which includes its wait in the queue.
const MAX_TRANSFER: Duration = Duration::from_secs(15);

/// What was measured of a page that has arrived.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Measured {
    pub(super) encoding: ContentType,
    pub(super) bytes: usize,
    /// The time until the headers arrived.
    pub(super) wait: Duration,
    /// The time from the headers to the end of the body.
    pub(super) transfer: Duration,
}

/// What is known about the pages of a list, including its failed attempts.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Paging {
    previous: Measured,
    /// The number of objects in the previous page.
    objects: usize,
    is_overloaded: bool,
    /// The most objects in a page since one has failed.
    ceiling: Option<usize>,
}

impl Paging {
    pub(super) fn page_received(&mut self, page: Measured) {
        self.is_overloaded |= page.wait > LONG_WAIT;
        (self.previous, self.objects) = (page, 0);
    }

    /// Counts an object of the last page. Counting them as they are consumed saves another pass over a JSON page.
    pub(crate) const fn object_received(&mut self) {
        self.objects += 1;
    }

    pub(super) const fn throttled(&mut self) {
        self.is_overloaded = true;
    }

    /// Records that a page timed out or broke off. If it was large or slow, it might do so in every attempt, so the pages shrink.
    pub(super) fn page_failed(&mut self, limit: usize, first_limit: usize, elapsed: Duration) {
        let usual_limit = self.usual_limit(first_limit);
        if limit > usual_limit {
            self.ceiling = Some(usual_limit);
        } else if elapsed > MAX_TRANSFER {
            self.ceiling = Some(first_limit);
        }
    }

    /// The size at which the next page is abandoned and requested with fewer objects. A JSON page is copied while it is decoded.
    pub(super) const fn max_bytes(&self) -> usize {
        match self.previous.encoding {
            ContentType::Protobuf => 32 << 20,
            ContentType::Json => 16 << 20,
        }
    }

    /// The number of objects to request next. It is never less than `first_limit`, that of the first page.
    pub(super) fn next_limit(&self, first_limit: usize) -> usize {
        let Measured { bytes, transfer, .. } = self.previous;
        let Some(object_size) = bytes.checked_div(self.objects) else { return self.usual_limit(first_limit) };
        let unhindered = if self.is_overloaded { MAX_LIMIT } else { self.usual_limit(first_limit) };
        let mut wanted = self.ceiling.unwrap_or(unhindered);
        if transfer > SLOW_TRANSFER {
            wanted = wanted.min(self.objects);
        }
        // A quarter is kept free, because the next objects may be larger.
        let fit_in_memory = self.max_bytes() / 4 * 3 / object_size.max(1);
        let arrive_in_time = self.objects as u128 * MAX_TRANSFER.as_millis() / transfer.as_millis().max(1);
        wanted.min(fit_in_memory).min(arrive_in_time.try_into().unwrap_or(usize::MAX)).max(first_limit)
    }

    const fn usual_limit(&self, first_limit: usize) -> usize {
        match self.previous.encoding {
            ContentType::Protobuf => PROTOBUF_LIMIT,
            ContentType::Json => first_limit,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protobuf::ContentType::{Json, Protobuf};

    #[rstest::rstest]
    #[case::idle(Protobuf, 200, 4096, 1000, 10, 500)]
    #[case::idle_json(Json, 200, 4096, 1000, 10, 200)]
    #[case::idle_with_large_objects(Protobuf, 200, 65_536, 0, 10, 384)]
    #[case::queued(Protobuf, 200, 4096, 1001, 10, 6144)]
    #[case::queued_json(Json, 200, 4096, 1001, 10, 3072)]
    #[case::small_objects(Protobuf, 200, 100, 5000, 0, 10_000)]
    #[case::huge_objects(Protobuf, 200, 1 << 20, 5000, 10, 200)]
    #[case::limited_by_the_link(Protobuf, 200, 4096, 5000, 1000, 3000)]
    #[case::slow_transfer(Protobuf, 200, 4096, 5000, 1001, 200)]
    #[case::slow_transfer_of_a_large_page(Protobuf, 3000, 4096, 5000, 10_000, 3000)]
    #[case::very_slow_transfer_of_a_large_page(Protobuf, 3000, 4096, 5000, 45_000, 1000)]
    #[case::empty_page(Protobuf, 0, 4096, 5000, 10, 500)]
    fn the_limit_follows_from_the_previous_page(
        #[case] encoding: ContentType,
        #[case] objects: usize,
        #[case] object_size: usize,
        #[case] wait_millis: u64,
        #[case] transfer_millis: u64,
        #[case] expected: usize,
    ) {
        let (wait, transfer) = (Duration::from_millis(wait_millis), Duration::from_millis(transfer_millis));
        let mut paging = Paging::default();
        paging.page_received(Measured { encoding, bytes: objects * object_size, wait, transfer });
        assert_eq!(Paging { objects, ..paging }.next_limit(200), expected);
    }
}
