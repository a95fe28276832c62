//! Sets up logging once, and changes the log levels at runtime.

use std::io::{self, IsTerminal as _};
use std::sync::Arc;

use parking_lot::Mutex;
use service_controller::controller::ControllerId;
use tracing_subscriber::filter::ParseError;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::reload::{self, Handle};
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer, Registry, fmt};

use crate::args::{LogFormat, LoggingArgs};
use crate::levels::Levels;
use crate::logfmt::Logfmt;

/// The environment variable that overrides the log levels with a filter such as `service_lab=debug`.
const FILTER_VARIABLE: &str = "SCM_LOG";

/// Why logging cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum TraceError {
    /// The filter is invalid.
    #[error("{FILTER_VARIABLE}: {0}")]
    Filter(#[from] ParseError),
    /// Logging has been set up already.
    #[error("logging is already initialised")]
    Twice,
}

/// A handle for reading and changing the log levels while the process runs.
#[derive(Debug, Clone, Default)]
pub struct Verbosity(Option<Arc<Inner>>);

#[derive(Debug)]
struct Inner {
    handle: Handle<EnvFilter, Registry>,
    levels: Mutex<Levels>,
}

/// Why the log level cannot be changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VerbosityError {
    /// Logging has not been set up.
    #[error("logging is not initialised")]
    NoLog,
    /// The filter cannot be replaced.
    #[error("failed to change the log level: {0}")]
    Reload(#[from] tracing_subscriber::reload::Error),
}

impl Verbosity {
    /// Sets the level of the process, as `--v` does. Controllers with a level of their own keep it.
    pub(crate) fn set(&self, verbosity: u8) -> Result<(), VerbosityError> {
        self.change(|levels| levels.global = verbosity)
    }

    /// Gives a controller a level of its own, or removes that level if `level` is `None`.
    pub(crate) fn set_level(
        &self,
        controller: ControllerId,
        level: Option<u8>,
    ) -> Result<(), VerbosityError> {
        self.change(|levels| match level {
            Some(level) => {
                levels.by_controller.insert(controller, level);
            }
            None => {
                levels.by_controller.remove(&controller);
            }
        })
    }

    pub(crate) fn levels(&self) -> Levels {
        self.0.as_ref().map_or_default(|inner| inner.levels.lock().clone())
    }

    fn change(&self, change: impl FnOnce(&mut Levels)) -> Result<(), VerbosityError> {
        let inner = self.0.as_ref().ok_or(VerbosityError::NoLog)?;
        let mut levels = inner.levels.lock();
        let mut changed = levels.clone();
        change(&mut changed);
        inner.handle.reload(EnvFilter::new(changed.filter(false)))?;
        *levels = changed;
        Ok(())
    }
}

/// Starts logging to standard error. With `quiet`, level 0 logs only problems. The layer `extra` receives lines regardless of
/// the log level.
pub fn start(
    logging: &LoggingArgs,
    quiet: bool,
    extra: Option<Box<dyn Layer<Registry> + Send + Sync>>,
) -> Result<Verbosity, TraceError> {
    let by_controller = logging.vmodule.iter().map(|entry| (entry.controller, entry.level)).collect();
    let levels = Levels { global: logging.verbosity, by_controller };
    let filter = match std::env::var(FILTER_VARIABLE) {
        Ok(text) => EnvFilter::try_new(text)?,
        Err(_) => EnvFilter::try_new(levels.filter(quiet))?,
    };
    let (filter, handle) = reload::Layer::new(filter);
    let layer = fmt::layer().with_writer(|| crate::stderr::Stderr);
    let layer = match logging.log_format {
        LogFormat::Text => layer.with_ansi(io::stderr().is_terminal()).with_target(false).boxed(),
        LogFormat::Json => layer.json().boxed(),
        LogFormat::Logfmt => layer.with_ansi(false).event_format(Logfmt).fmt_fields(Logfmt).boxed(),
    };
    // A list logs at the highest level of its layers, whereas `and_then` would use only the level of `extra`.
    let layers: Vec<_> = [layer.with_filter(filter).boxed()].into_iter().chain(extra).collect();
    tracing_subscriber::registry().with(layers).try_init().map_err(|_| TraceError::Twice)?;
    Ok(Verbosity(Some(Arc::new(Inner { handle, levels: Mutex::new(levels) }))))
}
