//! The flags that set the log level and format.

use clap::{Args, ValueEnum};

use crate::levels::Level;

/// Logging flags.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[command(next_help_heading = "Logging")]
pub struct LoggingArgs {
    /// Log verbosity: 0 logs changes and problems, 4 adds decisions, 6 adds every request.
    #[arg(short, long = "v", env = "SCM_V", value_name = "LEVEL", default_value_t = 0)]
    pub verbosity: u8,
    /// Per-controller log levels, overriding `-v`.
    #[arg(long, env = "SCM_VMODULE", value_name = "CONTROLLER=LEVEL[,...]", value_delimiter = ',')]
    pub vmodule: Vec<Level>,
    /// Log format.
    #[arg(
        long,
        visible_alias = "logging-format",
        env = "SCM_LOG_FORMAT",
        value_name = "FORMAT",
        default_value = "text"
    )]
    pub log_format: LogFormat,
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
