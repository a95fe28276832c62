//! The ID of a reconcile, and how long its parts took.
//!
//! The ID appears in the log line and in the Events of the reconcile, and is the ID of its trace. The requests of a traced reconcile carry
//! the ID in the header `traceparent` (W3C Trace Context), so the API server's spans become children of the reconcile's spans.

use std::fmt;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

/// A reconcile ID. The IDs of a process are unique and uniformly distributed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReconcileId(NonZeroU64);

impl ReconcileId {
    /// The ID as a number.
    #[must_use]
    pub const fn number(self) -> u64 {
        self.0.get()
    }

    /// Parses the log field `id`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        u64::from_str_radix(text, 16).ok().and_then(NonZeroU64::new).map(Self)
    }

    /// Whether one process generated both IDs. All processes use the same sequence of 2^64 IDs, but each starts at a random position.
    #[must_use]
    pub const fn is_from_same_process(self, other: Self) -> bool {
        const MAX_RECONCILES: u64 = 1 << 40;
        self.position().abs_diff(other.position()) < MAX_RECONCILES
    }

    /// Reverses the steps of [`ReconcileIds::next`]. The constants are the inverses of its constants, modulo 2^64.
    const fn position(self) -> u64 {
        let mut bits = self.0.get();
        bits = (bits ^ (bits >> 31) ^ (bits >> 62)).wrapping_mul(0x3196_42b2_d24d_8ec3);
        bits = (bits ^ (bits >> 27) ^ (bits >> 54)).wrapping_mul(0x96de_1b17_3f11_9089);
        (bits ^ (bits >> 30) ^ (bits >> 60)).wrapping_mul(0xf1de_83e1_9937_733d)
    }

    /// The ID of a span in this reconcile's trace. The root span has index 0, and the spans of writes start at index [`WRITES`].
    #[must_use]
    pub const fn span(self, span_index: u64) -> u64 {
        // 0 is not a valid span ID.
        match self.0.get().wrapping_add(span_index) {
            0 => u64::MAX,
            number => number,
        }
    }
}

/// The index of the first write's span. The lower indexes belong to the phases of the reconcile.
pub const WRITES: u64 = 16;

tokio::task_local! {
    /// The reconcile ID and the index of the current span, if the reconcile is traced.
    static SPAN: (ReconcileId, u64);
}

/// The `traceparent` header for a request of the current task, if its reconcile is traced.
#[must_use]
pub(crate) fn traceparent() -> Option<String> {
    let (id, span_index) = SPAN.try_with(|span| *span).ok()?;
    // The leading `00` is the format version, and the trailing `01` is the flag "sampled".
    Some(format!("00-{:032x}-{:016x}-01", id.number(), id.span(span_index)))
}

impl fmt::Display for ReconcileId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Generates reconcile IDs.
#[derive(Clone, Debug)]
pub struct ReconcileIds(Arc<AtomicU64>);

impl Default for ReconcileIds {
    /// Starts at a random value.
    fn default() -> Self {
        Self(Arc::new(AtomicU64::new(rand::random())))
    }
}

impl ReconcileIds {
    /// Generates the next ID with the `SplitMix64` algorithm
    /// (Steele, Lea, Flood, "Fast splittable pseudorandom number generators", 2014).
    #[must_use]
    pub fn next(&self) -> ReconcileId {
        const STEP: u64 = 0x9e37_79b9_7f4a_7c15;
        let mut bits = self.0.fetch_add(STEP, Ordering::Relaxed);
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        // One of the 2^64 values is 0, which is not a valid trace ID.
        ReconcileId(NonZeroU64::new(bits ^ (bits >> 31)).unwrap_or(NonZeroU64::MIN))
    }
}

/// The ID and the timing of a running reconcile.
#[derive(Clone, Copy, Debug)]
pub struct ReconcileClock {
    /// Its ID.
    pub id: ReconcileId,
    /// Whether it is traced.
    pub traced: bool,
    /// When it began.
    pub begun: Instant,
}

impl ReconcileClock {
    /// Runs `work`. If the reconcile is traced, the requests that `work` sends belong to the span with index `span_index`.
    pub(crate) async fn trace<F: Future>(&self, span_index: u64, work: F) -> F::Output {
        if self.traced { SPAN.scope((self.id, span_index), work).await } else { work.await }
    }
}

/// How long the phases of a reconcile took.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Times {
    /// From the first event until the key was due.
    pub batching: Duration,
    /// From when the key was due until the reconcile began.
    pub queued: Duration,
    /// From the start of the reconcile until the writes were planned.
    pub planning: Duration,
    /// From the end of planning until the last response.
    pub writing: Duration,
}

impl Times {
    /// From the first event to the last response.
    #[must_use]
    pub fn total(&self) -> Duration {
        self.batching + self.queued + self.planning + self.writing
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn ids_are_unique_and_uniformly_distributed() {
        let ids = ReconcileIds::default();
        let numbers: HashSet<u64> = (0..10_000).map(|_| ids.next().number()).collect();
        assert_eq!(numbers.len(), 10_000);
        let low = numbers.iter().filter(|number| **number < u64::MAX / 4).count();
        assert!((2_000..3_000).contains(&low), "{low} of 10000 in the lowest quarter");
    }

    #[test]
    fn an_id_is_printed_with_sixteen_digits() {
        assert_eq!(ReconcileId(NonZeroU64::MIN).to_string(), "0000000000000001");
    }

    #[tokio::test]
    async fn requests_of_a_traced_reconcile_name_their_span() {
        let id = ReconcileId(NonZeroU64::new(0x00c0_ffee).unwrap());
        let clock = |traced| ReconcileClock { id, traced, begun: Instant::now() };
        let header = |clock: ReconcileClock, span_index| async move {
            clock.trace(span_index, async { traceparent() }).await
        };
        assert_eq!(header(clock(false), 0).await, None);
        let root_span = "00-00000000000000000000000000c0ffee-0000000000c0ffee-01";
        assert_eq!(header(clock(true), 0).await.as_deref(), Some(root_span));
        let write = "00-00000000000000000000000000c0ffee-0000000000c0fffe-01";
        assert_eq!(header(clock(true), WRITES).await.as_deref(), Some(write));
        assert_eq!(traceparent(), None);
    }

    #[test]
    fn no_span_id_is_zero() {
        let last = ReconcileId(NonZeroU64::MAX);
        assert!((0..100).all(|span_index| last.span(span_index) != 0));
    }
}
