//! An ordered parallel map with bounded queues: only a few jobs are in memory, whatever the size of the input.

use std::num::NonZeroUsize;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::{io, thread};

use parking_lot::Mutex;

/// One thread produces and one consumes, so more workers would only wait.
const MAX_WORKERS: usize = 8;
/// The YAML library recurses once per level of nesting, with large frames in a debug build.
const STACK_BYTES: usize = 16 << 20;

/// Submits a job; returns false once the consumer has failed.
pub(super) type Give<'a, T> = dyn FnMut(T) -> bool + 'a;

/// Runs `give` on one thread, `work` on several, and `take` on this one, in the order of the jobs.
/// Returns the results of `give` and `take`, or an error if a thread cannot start.
pub(super) fn in_order<T: Send, R: Send, G: Send, E>(
    give: impl FnOnce(&mut Give<'_, T>) -> G + Send,
    work: impl Fn(T) -> R + Sync,
    take: impl FnMut(R) -> Result<(), E>,
) -> io::Result<(G, Result<(), E>)> {
    let workers = thread::available_parallelism().map_or(1, NonZeroUsize::get).min(MAX_WORKERS);
    let (jobs, queue) = sync_channel::<(T, SyncSender<R>)>(workers);
    let (order, results) = sync_channel::<Receiver<R>>(2 * workers);
    let (queue, work) = (Mutex::new(queue), &work);
    thread::scope(|scope| {
        for _ in 0..workers {
            thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, || {
                loop {
                    // A separate statement, so that the lock is released before the work starts.
                    let job = queue.lock().recv();
                    let Ok((job, done)) = job else { return };
                    // The receiver is gone if the consumer has failed.
                    let _ = done.send(work(job));
                }
            })?;
        }
        let producer = thread::Builder::new().spawn_scoped(scope, move || {
            give(&mut |job| {
                let (done, result) = sync_channel(1);
                order.send(result).is_ok() && jobs.send((job, done)).is_ok()
            })
        })?;
        let taken = results.iter().map_while(|result| result.recv().ok()).try_for_each(take);
        drop(results);
        let given = producer.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        Ok((given, taken))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(give: &mut Give<'_, u32>) -> usize {
        (0..1000).take_while(|number| give(*number)).count()
    }

    #[test]
    fn results_keep_the_order_of_jobs() {
        let mut taken = Vec::new();
        let take = |result| {
            taken.push(result);
            Ok::<(), ()>(())
        };
        assert_eq!(in_order(all, |number| number * 2, take).unwrap(), (1000, Ok(())));
        assert_eq!(taken, (0..1000).map(|number| number * 2).collect::<Vec<_>>());
    }

    #[test]
    fn the_producer_stops_when_the_consumer_fails() {
        let (given, taken) =
            in_order(all, |number| number, |result| if result < 5 { Ok(()) } else { Err(result) }).unwrap();
        assert_eq!(taken, Err(5));
        assert!(given < 1000, "{given}");
    }
}
