//! The flags of `logs`, which select log lines and their output format.

use std::{
    io::{self, IsTerminal as _},
    path::PathBuf,
    str::FromStr,
};

use clap::{
    ArgMatches, Args, Command, FromArgMatches as _, ValueEnum, error::ErrorKind, parser::ValueSource,
};
use jiff::{Timestamp, civil::DateTime, tz::TimeZone};

use super::{DurationError, GoDuration, PlaceArgs, output, selector};
use crate::logs::ObjectName;

/// Arguments of `logs`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct LogsArgs {
    /// Logs to merge by time, in any log format and optionally gzipped; `-` is standard input. If no file is named and standard input
    /// is a terminal, the logs are read from the cluster or the lab.
    #[arg(value_name = "FILE", default_value = "-")]
    pub files: Vec<PathBuf>,
    /// Show only lines about this object, address or node port, such as `shop/web`, `web.shop.svc`, `node/a`, `servicepool/gold`,
    /// `10.1.0.5:80` or `30080`. A name alone matches in every namespace.
    #[arg(long, env = "SCM_OBJECT", value_name = "[NAMESPACE/]NAME")]
    pub object: Option<ObjectName>,
    /// Show only lines about Services and pods that match this label selector. Queries the API server.
    #[arg(short = 'l', long, env = "SCM_SELECTOR", value_name = "SELECTOR", value_parser = valid_selector, conflicts_with = "object")]
    pub selector: Option<String>,
    /// Show only lines about objects in this namespace.
    #[arg(short, long, env = "SCM_NAMESPACE", value_name = "NAMESPACE")]
    pub namespace: Option<String>,
    /// The API server for `--from-cluster` and `--selector`.
    #[command(flatten)]
    pub place: PlaceArgs,
    /// Show only lines from this controller; the suffix `-controller` is optional.
    #[arg(long, env = "SCM_CONTROLLER", value_name = "NAME")]
    pub controller: Option<String>,
    /// Show only lines from this time on: a duration before now, such as `10m`, or a time in UTC, such as `2026-12-28T10:35`.
    #[arg(long, env = "SCM_SINCE", value_name = "TIME")]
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

// The flags that cannot be added to `LogsArgs`, because that struct is part of the released public API. This is not a doc comment, because
// clap would use a doc comment as the command's description.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct LogsFlags {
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
    /// The value of `--since`, which is a duration or a point in time. `LogsArgs::since` can hold only a duration.
    #[arg(skip)]
    pub(crate) since: Option<Moment>,
    #[arg(skip)]
    pub(crate) wide: bool,
    #[command(flatten)]
    pub(crate) source: SourceFlags,
}

#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct SourceFlags {
    /// Read the logs of our pods, or of the lab, even if standard input is not a terminal.
    #[arg(long, env = "SCM_FROM_CLUSTER")]
    pub(crate) from_cluster: bool,
    /// Keep printing new lines, also from restarted and new pods. Implies --from-cluster.
    #[arg(short, long, env = "SCM_FOLLOW")]
    pub(crate) follow: bool,
}

impl LogsFlags {
    pub(super) fn declare(command: Command) -> Command {
        // If `--since` is a point in time, `LogsArgs::since` gets a zero duration as a placeholder. `read` parses the flag's text again.
        let duration = |text: &str| {
            text.parse::<Moment>().map(|moment| match moment {
                Moment::Ago(duration) => duration,
                Moment::At(_) => GoDuration(std::time::Duration::ZERO),
            })
        };
        let command = Self::augment_args(command).mut_arg("since", |flag| flag.value_parser(duration));
        output::add_formats::<LinesFormat>(command, &[output::WIDE, output::YAML])
    }

    pub(super) fn read(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let given = |id: &str| matches.get_raw(id)?.next()?.to_str();
        let conflict = |message: &str| Err(clap::Error::raw(ErrorKind::ArgumentConflict, message));
        let since = given("since").and_then(|text| text.parse().ok());
        let mut flags =
            Self { since, wide: given("output") == Some("wide"), ..Self::from_arg_matches(matches)? };
        let SourceFlags { from_cluster, follow } = flags.source;
        if matches.value_source("files") == Some(ValueSource::DefaultValue) {
            flags.source.from_cluster |= follow || io::stdin().is_terminal();
        } else if from_cluster {
            return conflict("--from-cluster cannot be used with files");
        } else if follow {
            return conflict(
                "--follow reads the cluster; name a file without this flag, or pipe it from `tail -F`",
            );
        }
        if follow && (flags.timeline || flags.outages || flags.until.is_some()) {
            return conflict(
                "--follow never ends, so it cannot be used with --timeline, --outages or --until",
            );
        }
        let now = Timestamp::now();
        if flags.since.zip(flags.until).is_some_and(|(since, until)| since.at(now) > until.at(now)) {
            return conflict("--since is later than --until, so no line can match");
        }
        // The conflicts are checked here, because clap's conflict rules would also apply when SCM_TIMELINE=false is set.
        let (view, formats) = match (flags.timeline, flags.outages) {
            (false, false) => return Ok(flags),
            (true, true) => {
                return conflict("--timeline draws one Service, so it cannot be used with --outages");
            }
            (true, false) => ("--timeline", &["text", "wide"][..]),
            (false, true) => ("--outages", &["text", "wide", "json", "yaml"][..]),
        };
        if let Some(flag) =
            ["selector", "controller", "level", "id"].into_iter().find(|id| given(id).is_some())
        {
            return conflict(&format!(
                "{view} needs all lines of a Service, so it cannot be used with --{flag}"
            ));
        }
        if let Some(format) = given("output").filter(|format| !formats.contains(format)) {
            return conflict(&format!(
                "{view} cannot be used with -o {format}; use {}",
                formats.join(" or ")
            ));
        }
        if flags.timeline && given("object").is_none() {
            return conflict(
                "--timeline needs a Service, as in --object shop/web; --outages lists those that were down",
            );
        }
        Ok(flags)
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

/// The output format of `logs`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LinesFormat {
    /// The decision, its cause and the pods.
    Text,
    /// One JSON object per line.
    Json,
    /// `key=value` pairs.
    Logfmt,
}

/// Validates a label selector, and returns its text unchanged.
fn valid_selector(text: &str) -> Result<String, String> {
    selector(text).map(|_| text.to_owned())
}
