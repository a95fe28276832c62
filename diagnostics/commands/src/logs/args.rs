//! The flags of `logs`, which select log lines and their output format.

use std::{
    io::{self, IsTerminal as _},
    path::PathBuf,
    str::FromStr,
};

use clap::{Args, ValueEnum, error::ErrorKind};
use jiff::{Timestamp, civil::DateTime, tz::TimeZone};
use service_api::duration::DurationError;
use service_api::duration::GoDuration;
use service_history::logs::ObjectName;

use crate::flags::{ClusterArgs, selector};

/// Arguments of `logs`.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "flags")]
pub struct LogsArgs {
    /// Logs to merge by time, in any log format and optionally gzipped; `-` is standard input. If no file is named and standard input
    /// is a terminal, the logs are read from the cluster or the lab.
    #[arg(value_name = "FILE", default_value = "-")]
    pub(crate) files: Vec<PathBuf>,
    /// Show only lines about this object, address or node port, such as `shop/web`, `web.shop.svc`, `pod/web-1`, `node/a`,
    /// `servicepool/gold`, `10.1.0.5:80` or `30080`. A name without a namespace matches in every namespace.
    #[arg(long, env = "SCM_OBJECT", value_name = "[NAMESPACE/]NAME")]
    pub(crate) object: Option<ObjectName>,
    /// Show only lines about Services and pods that match this label selector. Queries the API server.
    #[arg(short = 'l', long, env = "SCM_SELECTOR", value_name = "SELECTOR", value_parser = valid_selector, conflicts_with = "object")]
    pub(crate) selector: Option<String>,
    /// Show only lines about objects in this namespace.
    #[arg(short, long, env = "SCM_NAMESPACE", value_name = "NAMESPACE")]
    pub(crate) namespace: Option<String>,
    /// The API server for `--from-cluster` and `--selector`.
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// Show only lines from this controller; the suffix `-controller` is optional.
    #[arg(long, env = "SCM_CONTROLLER", value_name = "NAME")]
    pub(crate) controller: Option<String>,
    /// Show only lines of this severity or higher.
    #[arg(long, env = "SCM_LEVEL", value_name = "LEVEL")]
    pub(crate) level: Option<LineLevel>,
    /// Show only lines with this reconcile ID, taken from an Event's annotation or a trace.
    #[arg(long, env = "SCM_ID", value_name = "ID")]
    pub(crate) id: Option<String>,
    /// Show only lines up to this time, in the same forms as --since.
    #[arg(long, env = "SCM_UNTIL", value_name = "TIME")]
    pub(crate) until: Option<Moment>,
    /// Draw the endpoints of the Service in --object over time, and list its outages. With -o wide, each endpoint
    /// gets its own row.
    #[arg(long, env = "SCM_TIMELINE")]
    pub(crate) timeline: bool,
    /// List the outages of all Services, with their lengths and causes. -o wide prints every row and name, and -o json each outage.
    #[arg(long, env = "SCM_OUTAGES")]
    pub(crate) outages: bool,
    /// Read the logs of our pods, or of the lab, even if standard input is not a terminal.
    #[arg(long, env = "SCM_FROM_CLUSTER")]
    pub(crate) from_cluster: bool,
    /// Keep printing new lines, also from restarted and new pods. Implies --from-cluster.
    #[arg(short, long, env = "SCM_FOLLOW")]
    pub(crate) follow: bool,
    /// Show only lines from this time on: a duration before now, such as `10m`, or a time in UTC, such as `2026-12-28T10:35`.
    #[arg(long, env = "SCM_SINCE", value_name = "TIME")]
    pub(crate) since: Option<Moment>,
    /// Output format.
    #[arg(long, short, env = "SCM_OUTPUT", value_name = "FORMAT", default_value = "text")]
    pub(crate) output: LinesFormat,
}

fn conflict(message: &str) -> Result<(), clap::Error> {
    Err(clap::Error::raw(ErrorKind::ArgumentConflict, message))
}

impl LogsArgs {
    /// Decides whether the logs come from the cluster. `has_files` is whether the user named any file, including `-`.
    pub fn choose_source(&mut self, has_files: bool) -> Result<(), clap::Error> {
        if !has_files {
            self.from_cluster |= self.follow || io::stdin().is_terminal();
        } else if self.from_cluster {
            return conflict("--from-cluster cannot be used with files");
        } else if self.follow {
            return conflict(
                "--follow reads the cluster; name a file without this flag, or pipe it from `tail -F`",
            );
        }
        Ok(())
    }

    /// Rejects flags that contradict each other. clap's conflict rules would also apply when SCM_TIMELINE=false is set.
    pub fn check_conflicts(&self) -> Result<(), clap::Error> {
        if self.follow && (self.timeline || self.outages || self.until.is_some()) {
            return conflict(
                "--follow never ends, so it cannot be used with --timeline, --outages or --until",
            );
        }
        let now = Timestamp::now();
        if self.since.zip(self.until).is_some_and(|(since, until)| since.at(now) > until.at(now)) {
            return conflict("--since is later than --until, so no line can match");
        }
        let (view, formats) = match (self.timeline, self.outages) {
            (false, false) => return Ok(()),
            (true, true) => {
                return conflict("--timeline draws one Service, so it cannot be used with --outages");
            }
            (true, false) => ("--timeline", &["text", "wide"][..]),
            (false, true) => ("--outages", &["text", "wide", "json", "yaml"][..]),
        };
        let filters = [
            ("selector", self.selector.is_some()),
            ("controller", self.controller.is_some()),
            ("level", self.level.is_some()),
            ("id", self.id.is_some()),
        ];
        if let Some((flag, _)) = filters.into_iter().find(|(_, is_given)| *is_given) {
            return conflict(&format!(
                "{view} needs all lines of a Service, so it cannot be used with --{flag}"
            ));
        }
        if let Some(format) =
            self.output.to_possible_value().filter(|format| !formats.contains(&format.get_name()))
        {
            let (format, formats) = (format.get_name(), formats.join(" or "));
            return conflict(&format!("{view} cannot be used with -o {format}; use {formats}"));
        }
        if self.timeline && self.object.is_none() {
            return conflict(
                "--timeline needs a Service, as in --object shop/web; --outages lists those that were down",
            );
        }
        Ok(())
    }
}

/// The value of `--since` or `--until`.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Moment {
    Ago(GoDuration),
    At(Timestamp),
}

impl Moment {
    /// Converts the value to a point in time. A duration is counted back from `now`.
    pub(crate) fn at(self, now: Timestamp) -> Timestamp {
        match self {
            Self::Ago(duration) => now.checked_sub(duration.0).unwrap_or(Timestamp::MIN),
            Self::At(time) => time,
        }
    }
}

impl FromStr for Moment {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // The log's times are in UTC, so a time without an offset is also read as UTC.
        let in_utc = || TimeZone::UTC.to_timestamp(text.parse::<DateTime>().ok()?).ok();
        if let Some(time) = text.parse::<Timestamp>().ok().or_else(in_utc) {
            return Ok(Self::At(time));
        }
        text.parse().map(Self::Ago).map_err(|error| match error {
            DurationError::Form => format!("{error}, or a date and time such as 2026-12-28T10:35"),
            error => error.to_string(),
        })
    }
}

/// The severity of a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum LineLevel {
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

/// The output format of `logs`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum LinesFormat {
    /// The decision, its cause and the pods.
    Text,
    /// One JSON object per line.
    Json,
    /// `key=value` pairs.
    Logfmt,
    /// Text with every field, such as timings and IDs.
    Wide,
    /// The same as json, in YAML.
    Yaml,
}

impl LinesFormat {
    /// The text before each JSON object, if the format prints JSON. A JSON object is also a YAML document.
    pub(crate) const fn json_prefix(self) -> Option<&'static str> {
        match self {
            Self::Json => Some(""),
            Self::Yaml => Some("--- "),
            Self::Text | Self::Logfmt | Self::Wide => None,
        }
    }
}

/// Validates a label selector, and returns its text unchanged.
fn valid_selector(text: &str) -> Result<String, String> {
    selector(text).map(|_| text.to_owned())
}
