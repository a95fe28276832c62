//! Writes to standard error, so that a log that nobody reads cannot stop a daemon.
//!
//! A daemon's lines wait in a queue for another thread. If the queue is full, lines are dropped until it is empty again, and one line then
//! reports the gap. Other commands write directly, so that their output stays complete and in order.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use service_controller::report::format::LINES_DROPPED;
use service_controller::shutdown::BEFORE_EXIT;
use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder};

/// The capacity of the queue. A line about a write has about 500 bytes.
const MAX_LINES: usize = 10_000;
/// How long an exit waits for the reader of the log.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

static QUEUE: Mutex<Option<Queue>> = Mutex::new(None);
static EMPTIED: Condvar = Condvar::new();

struct Queue {
    sender: NonBlocking,
    /// The number of lines that have not been written yet.
    length: usize,
    /// Since when lines are being dropped, and how many so far.
    gap: Option<(Instant, u64)>,
}

/// Sends all further lines, and the messages of panics, through the queue. Call [`flush`] before the process exits.
pub fn start_queue() {
    let (sender, guard) =
        NonBlockingBuilder::default().buffered_lines_limit(MAX_LINES).thread_name("log").finish(Output);
    // If the queue is full, dropping the guard prints to standard output, which may be the same unread pipe.
    std::mem::forget(guard);
    *QUEUE.lock() = Some(Queue { sender, length: 0, gap: None });
    BEFORE_EXIT.get_or_init(|| flush);
    std::panic::set_hook(Box::new(|panic| {
        let backtrace =
            Some(Backtrace::capture()).filter(|trace| trace.status() == BacktraceStatus::Captured);
        print(&format!("{panic}\n{}", backtrace.map_or_default(|trace| trace.to_string())));
        flush();
    }));
}

/// Waits until all lines have been written, but not for long.
pub fn flush() {
    let has_lines = |queue: &mut Option<Queue>| queue.as_ref().is_some_and(|queue| queue.length > 0);
    EMPTIED.wait_while_for(&mut QUEUE.lock(), has_lines, FLUSH_TIMEOUT);
}

/// Writes a text after the lines that were logged so far.
pub fn print(text: &str) {
    // There is no other place to report a failure.
    let _ = Stderr.write_all(text.as_bytes());
}

/// Takes one whole line in each write.
pub(crate) struct Stderr;

impl Write for Stderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match &mut *QUEUE.lock() {
            None => io::stderr().write_all(line)?,
            Some(queue) if queue.gap.is_some() || queue.length == MAX_LINES => {
                queue.gap.get_or_insert((Instant::now(), 0)).1 += 1;
            }
            Some(queue) => {
                queue.length += 1;
                queue.sender.write_all(line)?;
            }
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes the queue's lines, on the queue's thread.
struct Output;

impl Write for Output {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let _ = io::stderr().write_all(line);
        let gap = QUEUE.lock().as_mut().filter(|queue| queue.length == 1).and_then(|queue| queue.gap.take());
        if let Some((since, dropped)) = gap {
            tracing::warn!(dropped, unconfirmed_ms = since.elapsed().as_millis() + 1, "{LINES_DROPPED}");
        }
        if let Some(queue) = &mut *QUEUE.lock() {
            queue.length -= 1;
            if queue.length == 0 {
                EMPTIED.notify_all();
            }
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// The queue and the hook belong to the process, so the test runs itself in a child.
    #[test]
    fn a_panic_is_printed_after_all_earlier_lines() {
        let lines = "a line\n".repeat(100);
        if std::env::var_os("IS_CHILD").is_some() {
            start_queue();
            lines.split_inclusive('\n').for_each(print);
            panic!("the end");
        }
        let mut child = Command::new(std::env::current_exe().unwrap());
        let output =
            child.arg("a_panic_is_printed_after_all_earlier_lines").env("IS_CHILD", "1").output().unwrap();
        let log = String::from_utf8(output.stderr).unwrap();
        assert!(log.strip_prefix(&lines).is_some_and(|rest| rest.contains("the end")), "{log}");
    }
}
