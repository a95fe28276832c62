//! The flags of `logs`, which select log lines and their output format.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use super::{GoDuration, PlaceArgs, selector};
use crate::logs::ObjectName;

/// Arguments of `logs`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct LogsArgs {
    /// Logs to merge by time, in any log format and optionally gzipped; `-` is standard input.
    #[arg(value_name = "FILE", default_value = "-")]
    pub files: Vec<PathBuf>,
    /// Show only lines about this object, address or node port, such as `shop/web`, `node/a`, `servicepool/gold`, `10.1.0.5:80` or
    /// `30080`. A name alone matches in every namespace.
    #[arg(long, env = "SCM_OBJECT", value_name = "[NAMESPACE/]NAME")]
    pub object: Option<ObjectName>,
    /// Show only lines about Services and pods that match this label selector. Queries the API server.
    #[arg(short = 'l', long, env = "SCM_SELECTOR", value_name = "SELECTOR", value_parser = spelt, conflicts_with = "object")]
    pub selector: Option<String>,
    /// Show only lines about objects in this namespace.
    #[arg(short, long, env = "SCM_NAMESPACE", value_name = "NAMESPACE")]
    pub namespace: Option<String>,
    /// The API server, for labels.
    #[command(flatten)]
    pub place: PlaceArgs,
    /// Show only lines from this controller; the suffix `-controller` is optional.
    #[arg(long, env = "SCM_CONTROLLER", value_name = "NAME")]
    pub controller: Option<String>,
    /// Show only lines newer than this duration.
    #[arg(long, env = "SCM_SINCE", value_name = "DURATION")]
    pub since: Option<GoDuration>,
    /// Show only lines of this severity or higher.
    #[arg(long, env = "SCM_LEVEL", value_name = "LEVEL")]
    pub level: Option<LineLevel>,
    /// Show only lines with this reconcile ID, taken from an Event's annotation or a trace.
    #[arg(long, env = "SCM_ID", value_name = "ID")]
    pub id: Option<String>,
    /// Output format.
    #[arg(long, short, env = "SCM_OUTPUT", value_name = "FORMAT", default_value = "text")]
    pub output: LinesFormat,
}

/// How grave a line is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LineLevel {
    /// Errors only.
    Error,
    /// Also warnings.
    Warn,
    /// Also changes.
    Info,
    /// Also the steps that led to changes.
    Debug,
    /// Everything.
    Trace,
}

/// How lines are shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LinesFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
    /// `key=value` pairs.
    Logfmt,
}

/// Validates a label selector, and returns its text unchanged.
fn spelt(text: &str) -> Result<String, String> {
    selector(text).map(|_| text.to_owned())
}
