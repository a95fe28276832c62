//! The flags that set the log level and format.

use clap::{ArgMatches, Args, Command, FromArgMatches, ValueEnum};

use crate::levels::{ControllerLevel, Level};

/// Logging flags.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoggingArgs {
    /// `-v`
    pub verbosity: u8,
    /// The per-controller levels from `--vmodule`. [`ControllerLevel`] can represent only the controllers of the first release, so newer
    /// controllers are omitted. To get all levels, read the clap argument `vmodule` as [`Level`]s.
    pub vmodule: Vec<ControllerLevel>,
    /// `--log-format`
    pub log_format: LogFormat,
}

/// Logging flags.
#[derive(Args)]
#[command(next_help_heading = "Logging")]
struct LoggingFlags {
    /// Log verbosity: 0 logs changes and problems, 4 adds decisions, 6 adds every request.
    #[arg(short, long = "v", env = "SCM_V", value_name = "LEVEL", default_value_t = 0)]
    verbosity: u8,
    /// Per-controller log levels, overriding `-v`.
    #[arg(long, env = "SCM_VMODULE", value_name = "CONTROLLER=LEVEL[,...]", value_delimiter = ',')]
    vmodule: Vec<Level>,
    /// Log format.
    #[arg(
        long,
        visible_alias = "logging-format",
        env = "SCM_LOG_FORMAT",
        value_name = "FORMAT",
        default_value = "text"
    )]
    log_format: LogFormat,
}

impl Args for LoggingArgs {
    fn augment_args(command: Command) -> Command {
        LoggingFlags::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        LoggingFlags::augment_args_for_update(command)
    }
}

impl FromArgMatches for LoggingArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let LoggingFlags { verbosity, vmodule, log_format } = LoggingFlags::from_arg_matches(matches)?;
        Ok(Self {
            verbosity,
            vmodule: vmodule.into_iter().filter_map(Level::to_first_release).collect(),
            log_format,
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Log format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
    /// `key=value` pairs.
    Logfmt,
}
