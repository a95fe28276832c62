//! An ordered parallel map with bounded queues: only a few jobs are in memory, whatever the size of the input.

use std::num::NonZeroUsize;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::{io, thread};

use parking_lot::Mutex;

/// Additional workers would be idle, because a single thread produces the jobs and a single thread consumes the results.
const MAX_WORKERS: usize = 8;
/// The YAML library recurses once per level of nesting, with large frames in a debug build.
const STACK_BYTES: usize = 16 << 20;

/// Submits a job; returns false once the consumer has failed.
pub(super) type Submit<'a, T> = dyn FnMut(T) -> bool + 'a;

/// Runs `produce` on one thread, `work` on several, and `consume` on the calling thread. `consume` gets the results in job order.
/// Returns the results of `produce` and `consume`, or an error if a thread cannot start.
pub(super) fn in_order<T: Send, R: Send, G: Send, E>(
    produce: impl FnOnce(&mut Submit<'_, T>) -> G + Send,
    work: impl Fn(T) -> R + Sync,
    consume: impl FnMut(R) -> Result<(), E>,
) -> io::Result<(G, Result<(), E>)> {
    let workers = thread::available_parallelism().map_or(1, NonZeroUsize::get).min(MAX_WORKERS);
    let (job_sender, queue) = sync_channel::<(T, SyncSender<R>)>(workers);
    // Each job has its own result channel. The receivers are queued in job order, so the results are consumed in that order.
    let (pending_sender, pending_results) = sync_channel::<Receiver<R>>(2 * workers);
    let (queue, work) = (Mutex::new(queue), &work);
    thread::scope(|scope| {
        for _ in 0..workers {
            thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, || {
                loop {
                    // A separate statement, so that the lock is released before the work starts.
                    let job = queue.lock().recv();
                    let Ok((job, result_sender)) = job else { return };
                    // The receiver is gone if the consumer has failed.
                    let _ = result_sender.send(work(job));
                }
            })?;
        }
        let producer = thread::Builder::new().spawn_scoped(scope, move || {
            produce(&mut |job| {
                let (result_sender, result_receiver) = sync_channel(1);
                pending_sender.send(result_receiver).is_ok() && job_sender.send((job, result_sender)).is_ok()
            })
        })?;
        let consumed =
            pending_results.iter().map_while(|receiver| receiver.recv().ok()).try_for_each(consume);
        drop(pending_results);
        let output = producer.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        Ok((output, consumed))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn submit_all(submit: &mut Submit<'_, u32>) -> usize {
        (0..1000).take_while(|number| submit(*number)).count()
    }

    #[test]
    fn results_keep_the_order_of_jobs() {
        let mut consumed = Vec::new();
        let consume = |result| {
            consumed.push(result);
            Ok::<(), ()>(())
        };
        assert_eq!(in_order(submit_all, |number| number * 2, consume).unwrap(), (1000, Ok(())));
        assert_eq!(consumed, (0..1000).map(|number| number * 2).collect::<Vec<_>>());
    }

    #[test]
    fn the_producer_stops_when_the_consumer_fails() {
        let (output, consumed) =
            in_order(submit_all, |number| number, |result| if result < 5 { Ok(()) } else { Err(result) })
                .unwrap();
        assert_eq!(consumed, Err(5));
        assert!(output < 1000, "{output}");
    }
}
