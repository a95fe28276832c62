//! Runs expensive requests on blocking threads, and limits how many run concurrently.
//!
//! Most requests take less than a millisecond and are handled on the thread that read them, because moving them to another thread
//! would cost more than handling them. A request with a 1 MB body takes a thousand times as long, and would delay all other
//! connections that its thread serves.

use std::sync::Arc;

use tokio::sync::Semaphore;

use crate::registry::error::ApiError;

/// A request is heavy if it reads and writes more than this many bytes in total.
pub(crate) const MAX_LIGHT_BYTES: usize = 32 << 10;

/// The number of bytes that one semaphore permit represents.
const BYTES_PER_PERMIT: usize = 32 << 10;

/// The maximum total size of the heavy requests in flight, which is twice the size limit of a request body. A request's memory use is a
/// multiple of its size (see `docs/decisions/0007-bounded-work.md`), so this limit also bounds the memory that heavy requests use.
const MAX_BYTES_IN_FLIGHT: usize = 6 << 20;

/// Limits the total size of the heavy requests in flight.
#[derive(Clone, Debug)]
pub(crate) struct HeavyRequests(Arc<Semaphore>);

impl Default for HeavyRequests {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_BYTES_IN_FLIGHT / BYTES_PER_PERMIT)))
    }
}

impl HeavyRequests {
    /// Waits until there is capacity for `bytes`, then runs `work` on a blocking thread.
    ///
    /// # Errors
    /// 500 if `work` panics.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        bytes: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        let permits = u32::try_from(bytes.min(MAX_BYTES_IN_FLIGHT).div_ceil(BYTES_PER_PERMIT)).unwrap_or(1);
        let failed = |error: &dyn std::fmt::Display| {
            ApiError::internal(&format!("failed to process a large request: {error}"))
        };
        let reservation = Arc::clone(&self.0).acquire_many_owned(permits).await.map_err(|e| failed(&e))?;
        let done = tokio::task::spawn_blocking(move || {
            let done = work();
            drop(reservation);
            done
        });
        done.await.map_err(|error| failed(&error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn heavy_work_runs_on_another_thread_with_limited_concurrency() {
        let heavy = HeavyRequests::default();
        let test_thread = std::thread::current().id();
        let heavy_thread = heavy.run(MAX_LIGHT_BYTES + 1, || std::thread::current().id()).await.unwrap();
        assert_ne!(test_thread, heavy_thread);

        // The first request takes all the capacity, so the second waits until it is done.
        let (finish_sender, finish_receiver) = std::sync::mpsc::channel::<()>();
        let first = tokio::spawn({
            let heavy = heavy.clone();
            async move { heavy.run(usize::MAX, move || finish_receiver.recv().is_ok()).await.unwrap() }
        });
        let start = std::time::Instant::now();
        while heavy.0.available_permits() > 0 {
            assert!(start.elapsed() < std::time::Duration::from_mins(2), "the first request does not start");
            tokio::task::yield_now().await;
        }
        let mut second = Box::pin(heavy.run(1, || ()));
        assert!(futures::poll!(&mut second).is_pending());
        finish_sender.send(()).unwrap();
        assert!(first.await.unwrap());
        second.await.unwrap();
    }

    #[tokio::test]
    async fn a_panic_returns_an_error_and_releases_its_permits() {
        let heavy = HeavyRequests::default();
        let fails = || -> () { std::panic::resume_unwind(Box::new("on purpose")) };
        assert_eq!(heavy.run(usize::MAX, fails).await.unwrap_err().code(), 500);
        heavy.run(usize::MAX, || ()).await.unwrap();
    }
}
