//! `logs`: merges this program's logs from files, a stream, a cluster or the lab. It prints the selected lines as they arrive,
//! draws a timeline, or lists the outages.

pub mod args;
pub mod drawing;
mod filter;
mod findings;
mod history;
mod lab;
mod merge;
mod outages;
mod pods;
mod printer;
mod repeats;
mod start;
mod story;
mod summary;

use std::{
    collections::BTreeSet,
    io::{self, Write as _},
    path::PathBuf,
    time::Instant,
};

use jiff::Timestamp;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::Client;
use parking_lot::Mutex;
use serde::Deserialize;
use service_api::keys;
use service_client::connect::{self, ClientHooks};
use service_client::objects::ObjectKind;
use service_client::terminal::printable;
use service_history::logs::{Entry, ObjectName, ObjectNames, Selection};
use service_telemetry::args::{LogFormat, LoggingArgs};
use service_telemetry::trace;
use tokio::runtime::Handle;
use tracing::Level;

use self::{
    filter::{Filter, Interruptions, Match},
    history::{History, TimelineError, is_about_slices},
    merge::{Merge, Source},
    outages::{Outages, OutagesError, Scope},
    pods::PodLogError,
    printer::Printer,
    summary::Summary,
};
use crate::cluster;
use crate::flags::ColorMode;
use crate::input::{FetchError, Fetched, Item, Query, fetch};
use crate::logs::args::{LineLevel, LinesFormat, LogsArgs};
use crate::output::to_stdout;
use crate::paint::Paint;
use crate::progress::Progress;

/// A log that cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("cannot read {}: {source}{}", .file.display(), self.hint())]
pub struct ReadError {
    file: PathBuf,
    source: io::Error,
}

impl ReadError {
    /// A user of kubectl may name the object where a file is expected.
    fn hint(&self) -> String {
        let name = self.file.to_string_lossy();
        let may_be_object = self.source.kind() == io::ErrorKind::NotFound
            && self
                .file
                .extension()
                .is_none_or(|extension| ["log", "gz", "json", "txt"].iter().all(|known| extension != *known))
            && !name.starts_with('.')
            && name.parse::<ObjectName>().is_ok();
        if may_be_object {
            format!("; to select a Service or a pod, use --object {name}")
        } else {
            String::new()
        }
    }
}

/// Why the pods' logs, the objects of `--selector` or the Service of `--timeline` cannot be found.
#[derive(Debug, thiserror::Error)]
pub enum LogsError {
    /// No object matches.
    #[error("no Services or pods in namespace {namespace} match the selector {selector}")]
    None {
        /// The namespace.
        namespace: String,
        /// The selector.
        selector: String,
    },
    /// The user may not list the Services or pods.
    #[error("cannot list {kind} to resolve --selector: {why}")]
    Refused {
        /// The resource.
        kind: &'static str,
        /// The server's message.
        why: String,
    },
    /// The request failed.
    #[error(transparent)]
    Fetch(#[from] FetchError),
    /// `--timeline` has nothing to draw.
    #[error(transparent)]
    Timeline(#[from] TimelineError),
    /// `--outages` has nothing to go by.
    #[error(transparent)]
    Outages(#[from] OutagesError),
    /// No log can be read from the cluster.
    #[error(transparent)]
    Pods(#[from] PodLogError),
    /// The API server cannot be used.
    #[error("{}", crate::cluster::with_next_step(.0))]
    Cluster(#[from] service_client::connect::ClusterError),
    /// Standard output cannot be written.
    #[error("cannot write to standard output: {0}")]
    Output(std::io::Error),
    /// A log cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// Prints the selected lines, the timeline or the outages. Afterwards, prints any notes about the input.
pub async fn run(args: LogsArgs) -> Result<(), LogsError> {
    let needs_client = args.from_cluster || args.selector.is_some();
    let client = if needs_client { Some(connect(&args).await?) } else { None };
    let (namespace, objects) = match client.as_ref().filter(|_| args.selector.is_some()) {
        Some(client) => {
            let (namespace, objects) = resolve_selector(client, &args).await?;
            (Some(namespace), Some(objects))
        }
        None => (args.namespace.clone(), args.object.clone().map(|object| [object].into_iter().collect())),
    };
    let now = Timestamp::now();
    let since = args.since.map(|since| since.at(now));
    let is_wide = args.output == LinesFormat::Wide;
    let until = args.until.map(|until| until.at(now));
    let cluster = client.filter(|_| args.from_cluster);
    let mut sources = match &cluster {
        Some(client) => Some(open_cluster(client, args.follow).await.map_err(LogsError::from)?),
        None => None,
    };
    // Reads block, and the runtime's only thread has to keep receiving the pods' logs.
    let reading = tokio::task::spawn_blocking(move || {
        let mut merge = sources.as_deref_mut().map_or_else(|| Merge::open(&args.files), Merge::of);
        match (args.object.clone(), objects) {
            (Some(object), Some(names)) if args.timeline => draw(
                &mut merge,
                History::new(object, names, namespace),
                cluster.as_ref(),
                since,
                until,
                is_wide,
            ),
            (object, objects) if args.outages => {
                let [since, until] = [since, until].map(|time| time.map(Timestamp::as_millisecond));
                let scope = Scope {
                    namespace,
                    objects,
                    address: object.and_then(|object| object.address()),
                    since,
                    until,
                };
                list_outages(
                    &mut merge,
                    Outages::new(scope, args.output.json_prefix(), is_wide, io::stdout()),
                    cluster.as_ref(),
                    &args,
                    now,
                )
            }
            (object, objects) => {
                let address = object.and_then(|object| object.address());
                let filter = Filter::new(selection(&args, namespace, objects, since), until, address);
                print(&mut merge, filter, Printer::new(args.output), &args)
            }
        }
    });
    match reading.await.map_err(|error| LogsError::Output(error.into()))? {
        // A reader such as `head` has exited.
        Err(LogsError::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result,
    }
}

async fn connect(args: &LogsArgs) -> Result<Client, LogsError> {
    // The client logs warnings about the kubeconfig. This command has no logging flags, so it ignores an invalid filter.
    let logging = LoggingArgs { verbosity: 0, vmodule: Vec::new(), log_format: LogFormat::Text };
    let _ = trace::start(&logging, true, None);
    match connect::connect_as_kubectl(&args.cluster, ClientHooks::default()).await {
        Err(error) if cluster::lacks_kubeconfig(&error) && args.selector.is_none() => {
            Err(LogsError::from(PodLogError::NoKubeconfig))
        }
        result => Ok(result?),
    }
}

/// Opens the logs of our pods. If there are none, the server may be a lab, which serves its own log.
async fn open_cluster(client: &Client, follows: bool) -> Result<Vec<Source>, PodLogError> {
    match pods::open(client, follows).await {
        Err(error @ (PodLogError::NoPods | PodLogError::Unreadable(_))) => {
            Ok(vec![lab::open(client, follows).await?.ok_or(error)?])
        }
        result => result,
    }
}

/// Prints the selected lines and the notes.
fn print(
    merge: &mut Merge<'_>,
    mut filter: Filter,
    printer: Printer,
    args: &LogsArgs,
) -> Result<(), LogsError> {
    let summary =
        printer.run(|printer| print_lines(merge, &mut filter, printer, args)).map_err(LogsError::Output)?;
    check_inputs(merge)?;
    let notes = summary.notes(filter.selection.has_subject());
    print_notes(notes.into_iter().chain(summary.no_match_note(args)));
    Ok(())
}

/// Prints the selected lines of all files. Unrecognized lines, such as a panic message, are printed too, unless the flags select a subject:
/// an object, a namespace, a controller or a reconcile ID.
fn print_lines<'a>(
    merge: &mut Merge<'a>,
    filter: &mut Filter,
    printer: &Mutex<Printer>,
    args: &LogsArgs,
) -> io::Result<Summary<'a>> {
    let mut summary = Summary::default();
    let progress = (!args.follow).then(|| Progress::new("lines read"));
    let has_subject = filter.selection.has_subject();
    // Interruptions are lines about the controllers' restarts and failures. Only text output includes them, because a program that parses
    // the output expects only the lines that it selected.
    let shows_interruptions =
        matches!(args.output, LinesFormat::Text | LinesFormat::Wide) && filter.selection.id.is_none();
    let mut interruptions = Interruptions::default();
    loop {
        let mut flushed = Ok(());
        let next = merge.next_entry(|| flushed = printer.lock().flush(Some(Instant::now())));
        flushed?;
        let Some((_, file, entry)) = next else { break };
        let found = entry.as_ref().map_or(Match::Excluded, |line| filter.check(line));
        summary.count(file, &entry, found == Match::Selected);
        if let Some(progress) = &progress {
            progress.set(summary.read);
        }
        match (entry, found) {
            (Ok(line), Match::Selected) => {
                let lines = interruptions.take_deferred().into_iter().chain(filter.narrow(line));
                printer.lock().print(lines.map(Ok))?;
            }
            (Ok(line), Match::OtherSubject) if shows_interruptions => {
                // With `--follow`, the pods share one input.
                let log = (args.from_cluster && !args.follow).then_some(file);
                printer.lock().print(interruptions.print_now_or_defer(line, log).map(Ok))?;
            }
            (Err(record), _) if !has_subject => printer.lock().print([Err(record)])?,
            _ => {}
        }
    }
    let (last, omitted) = interruptions.finish();
    printer.lock().print(last.into_iter().map(Ok))?;
    summary.omitted_interruptions = omitted;
    Ok(summary)
}

/// Passes every entry and the index of its log to `push`, which returns whether the line matches the flags. Also returns whether the
/// process that logged the last line about slices is known to be running.
fn read_all<'a>(
    merge: &mut Merge<'a>,
    mut push: impl FnMut(&Entry, usize) -> io::Result<bool>,
) -> Result<(Summary<'a>, bool), LogsError> {
    let (mut summary, progress, mut last_log) = (Summary::default(), Progress::new("lines read"), None);
    while let Some((log, file, entry)) = merge.next_entry(|| ()) {
        let is_match = push(&entry, log).map_err(LogsError::Output)?;
        if entry.as_ref().is_ok_and(is_about_slices) {
            last_log = Some(log);
        }
        summary.count(file, &entry, is_match);
        progress.set(summary.read);
    }
    drop(progress);
    let is_running = last_log.is_some_and(|log| merge.running.contains(&log));
    if last_log.is_some() && merge.is_from_cluster && !is_running {
        let warning = "warning: the controller that logged last no longer runs, so the time since its last line is unknown";
        print_notes([warning.to_owned()]);
    }
    Ok((summary, is_running))
}

/// Reads all files to their end, and draws the timeline of one Service.
fn draw(
    merge: &mut Merge<'_>,
    mut history: History,
    cluster: Option<&Client>,
    since: Option<Timestamp>,
    until: Option<Timestamp>,
    is_wide: bool,
) -> Result<(), LogsError> {
    let (summary, is_running) =
        read_all(merge, |entry, log| Ok(entry.as_ref().is_ok_and(|line| history.push(line, log))))?;
    let present_note =
        cluster.and_then(|client| Handle::current().block_on(confirm(client, &mut history, is_running)));
    let found = history.finish(since, until);
    let text = found.map(|(service, timeline)| {
        drawing::draw(&service, timeline, merge.dropped_before, is_wide, Paint::of(ColorMode::Auto))
    });
    if let Ok(text) = &text {
        io::stdout().write_all(text.as_bytes()).map_err(LogsError::Output)?;
    }
    print_notes(present_note);
    // If the Service was not found, the likely reason is an input that is unreadable or from another program. Such inputs are reported
    // first.
    check_inputs(merge)?;
    print_notes(summary.notes(true));
    text.map(drop).map_err(LogsError::from)
}

/// Reads all files to their end, and lists the outages of the selected Services.
fn list_outages(
    merge: &mut Merge<'_>,
    mut outages: Outages<io::Stdout>,
    cluster: Option<&Client>,
    args: &LogsArgs,
    now: Timestamp,
) -> Result<(), LogsError> {
    let (summary, is_running) = read_all(merge, |entry, log| outages.push(entry, log))?;
    let mut failure = None;
    let diagnose = |namespaces: &BTreeSet<&str>| {
        let found = cluster.map(|client| Handle::current().block_on(findings::read(client, namespaces)));
        found.transpose().map_err(|error| failure = Some(error)).ok().flatten().unwrap_or_default()
    };
    let report = outages
        .finish(now.as_millisecond(), is_running, merge.dropped_before, diagnose)
        .map_err(LogsError::Output)?;
    if let Ok(report) = &report {
        if args.output.json_prefix().is_some() {
            print_notes(report.notes());
        } else {
            to_stdout(&report.text(Paint::of(ColorMode::Auto))).map_err(LogsError::Output)?;
        }
        print_notes(failure.map(|error| format!("note: the list has no findings of `check`: {error}")));
        print_notes(report.next_step().filter(|_| cluster.is_none()));
    }
    check_inputs(merge)?;
    print_notes(summary.notes(true));
    report.map_err(LogsError::from)?;
    print_notes(summary.no_match_note(args).filter(|_| args.object.is_some() || args.namespace.is_some()));
    Ok(())
}

/// Gives the history the Service's current slices, which show whether its last logged state still holds. May return a note.
async fn confirm(client: &Client, history: &mut History, is_running: bool) -> Option<String> {
    let (namespace, name) = history.service()?;
    let (selector, now) = (format!("{}={name}", keys::SERVICE_NAME), Timestamp::now());
    let listed = pods::list::<EndpointSlice>(client, ObjectKind::Slices, Some(namespace), &selector).await;
    let cause = match listed {
        Ok(slices) => return history.confirm(&slices, now, is_running),
        Err(PodLogError::Denied(message)) => message,
        Err(error) => error.to_string(),
    };
    Some(format!("warning: cannot check whether the last logged state still holds: {cause}"))
}

/// Fails if an input could not be read. If several inputs failed, the last error is returned and the others are printed.
fn check_inputs(merge: &mut Merge<'_>) -> Result<(), ReadError> {
    let Some(last) = merge.errors.pop() else { return Ok(()) };
    print_notes(merge.errors.iter().map(|error| format!("error: {error}")));
    Err(last)
}

#[allow(clippy::print_stderr)]
fn print_notes(notes: impl IntoIterator<Item = String>) {
    for note in notes {
        eprintln!("{}", printable(&note));
    }
}

/// The namespace, and the Services and pods in it that match `--selector`.
async fn resolve_selector(client: &Client, args: &LogsArgs) -> Result<(String, ObjectNames), LogsError> {
    let namespace = args.namespace.clone().unwrap_or_else(|| client.default_namespace().to_owned());
    let selector = args.selector.as_deref().unwrap_or_default();
    let mut names = Vec::new();
    for kind in [ObjectKind::Services, ObjectKind::Pods] {
        let request = Query::of(kind, Some(&namespace)).selected("labelSelector", selector).metadata();
        let mut sink = |item: Item<'_>| {
            let object: NameOnly = serde_json::from_slice(item.json)?;
            names.push(ObjectName { namespace: Some(namespace.clone()), name: object.metadata.name });
            Ok(())
        };
        if let Fetched::Refused(why) = fetch(client, &request, &mut sink).await.map_err(LogsError::from)? {
            return Err(LogsError::Refused { kind: kind.resource(), why });
        }
    }
    if names.is_empty() {
        return Err(LogsError::None { namespace, selector: selector.to_owned() });
    }
    Ok((namespace, names.into_iter().collect()))
}

/// The part of an object that holds its name.
#[derive(Debug, Deserialize)]
struct NameOnly {
    metadata: NameOnlyMetadata,
}

#[derive(Debug, Deserialize)]
struct NameOnlyMetadata {
    name: String,
}

fn selection(
    args: &LogsArgs,
    namespace: Option<String>,
    objects: Option<ObjectNames>,
    since: Option<Timestamp>,
) -> Selection {
    let level = args.level.map(|level| match level {
        LineLevel::Error => Level::ERROR,
        LineLevel::Warn => Level::WARN,
        LineLevel::Info => Level::INFO,
        LineLevel::Debug => Level::DEBUG,
        LineLevel::Trace => Level::TRACE,
    });
    let (controller, id) = (args.controller.clone(), args.id.clone());
    Selection { objects, namespace, controller, since, level, id }
}
