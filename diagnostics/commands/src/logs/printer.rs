//! Writes the selected entries to standard output, in the requested format.

use std::{
    io::{self, BufWriter, IsTerminal as _, Stdout, Write as _},
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use service_history::logs::{Entry, Form, render, unreadable};

use super::{repeats::Repeats, story::HumanFormatter};
use crate::flags::ColorMode;
use crate::logs::args::LinesFormat;
use crate::paint::Paint;
use crate::wrap::terminal_width;

/// How often held entries are checked while the input is silent.
const RELEASE_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct Printer {
    out: BufWriter<Stdout>,
    form: Form,
    /// The formatter of the default output. If it is set, it formats the recognized lines instead of `form`, and repeats are dropped.
    formatter: Option<HumanFormatter>,
    repeats: Repeats,
    prefix: &'static str,
}

impl Printer {
    pub(super) fn new(output: LinesFormat) -> Self {
        let form = match output {
            LinesFormat::Text | LinesFormat::Wide => Form::Text { colours: io::stdout().is_terminal() },
            LinesFormat::Json | LinesFormat::Yaml => Form::Json,
            LinesFormat::Logfmt => Form::Logfmt,
        };
        let formatter = (output == LinesFormat::Text)
            .then(|| HumanFormatter::new(Paint::of(ColorMode::Auto), terminal_width()));
        let prefix = output.json_prefix().unwrap_or_default();
        Self { out: BufWriter::new(io::stdout()), form, formatter, repeats: Repeats::default(), prefix }
    }

    /// Lends the printer to `read`. That function may block on its input, so another thread prints the entries that have been held too long.
    pub(super) fn run<T>(self, read: impl FnOnce(&Mutex<Self>) -> io::Result<T>) -> io::Result<T> {
        let printer = &Mutex::new(self);
        let result = thread::scope(|scope| {
            let (_until_read_returns, stopped) = mpsc::channel::<()>();
            scope.spawn(move || {
                while stopped.recv_timeout(RELEASE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    // The reading thread gets the same error from its next write.
                    let _ = printer.lock().flush(Some(Instant::now()));
                }
            });
            read(printer)
        })?;
        printer.lock().flush(None)?;
        Ok(result)
    }

    pub(super) fn print(&mut self, entries: impl IntoIterator<Item = Entry>) -> io::Result<()> {
        for entry in entries {
            if self.formatter.is_some() {
                let now = Instant::now();
                self.repeats.push(entry, now);
                self.release(Some(now))?;
            } else {
                self.write(&entry)?;
            }
        }
        Ok(())
    }

    /// Writes out all entries that need not wait. `now` is `None` at the end of the input.
    pub(super) fn flush(&mut self, now: Option<Instant>) -> io::Result<()> {
        self.release(now)?;
        self.out.flush()
    }

    fn release(&mut self, now: Option<Instant>) -> io::Result<()> {
        while let Some(entry) = self.repeats.pop(now) {
            self.write(&entry)?;
        }
        Ok(())
    }

    fn write(&mut self, entry: &Entry) -> io::Result<()> {
        let text = match (entry, &mut self.formatter) {
            (Ok(line), Some(formatter)) => formatter.render(line).into_bytes(),
            (Ok(line), None) => render(line, self.form).into_bytes(),
            (Err(record), _) => unreadable(&record.bytes, self.form),
        };
        self.out.write_all(self.prefix.as_bytes())?;
        self.out.write_all(&text)
    }
}
