//! `logs`: merges this program's logs from files or a stream, and prints the selected lines as they arrive.

mod merge;
mod summary;

use std::{
    io::{self, BufWriter, IsTerminal as _, Write as _},
    path::PathBuf,
};

use jiff::Timestamp;
use serde::Deserialize;
use service_client::source::printable;
use service_controllers::explain::Kind;
use tracing::Level;

use self::{merge::Merge, summary::Summary};
use super::CommandError;
use crate::{
    args::{LineLevel, LinesFormat, LogFormat, LoggingArgs, LogsArgs},
    cluster::{self, Watched},
    logs::{Form, ObjectName, ObjectNames, Selection, render, unreadable},
    objects::{
        Item,
        live::{FetchError, Fetched, Want, fetch},
    },
    progress::Progress,
    trace,
};

/// The namespaced kinds that may precede the name in `--object`, as in kubectl.
const KINDS: [&str; 10] =
    ["svc", "service", "services", "po", "pod", "pods", "ep", "endpoints", "endpointslice", "endpointslices"];

/// A log that cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("cannot read {}: {source}", .file.display())]
pub struct ReadError {
    file: PathBuf,
    source: io::Error,
}

/// Why `--selector` cannot be resolved.
#[derive(Debug, thiserror::Error)]
pub enum SelectError {
    /// No object matches.
    #[error("no Services or pods in namespace {namespace} match the selector {selector}")]
    None {
        /// The namespace.
        namespace: String,
        /// The selector.
        selector: String,
    },
    /// The list is forbidden.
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
}

/// Prints the selected lines, and then notes about the input.
#[allow(clippy::print_stderr)]
pub(super) async fn run(args: &LogsArgs, yaml: bool) -> Result<(), CommandError> {
    let (namespace, objects) = match &args.selector {
        Some(_) => {
            let (namespace, objects) = selected(args).await?;
            (Some(namespace), Some(objects))
        }
        None => (args.namespace.clone(), named(args)),
    };
    let (selection, form) = (selection(args, namespace, objects, Timestamp::now()), form(args.output));
    // A JSON object is a YAML document.
    let prefix = if yaml { "--- " } else { "" };
    let mut merge = Merge::open(&args.files);
    let summary = match print(&mut merge, &selection, form, prefix) {
        Ok(summary) => summary,
        // A reader such as `head` has exited.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(()),
        Err(error) => return Err(CommandError::Output(error)),
    };
    if let Some(last) = merge.errors.pop() {
        for error in &merge.errors {
            eprintln!("error: {}", printable(&error.to_string()));
        }
        return Err(last.into());
    }
    for note in summary.notes(args, &selection) {
        eprintln!("{}", printable(&note));
    }
    Ok(())
}

/// Prints the selected lines of all files. Unrecognized ones, such as a panic, are included unless a subject is selected.
fn print<'a>(
    merge: &mut Merge<'a>,
    selection: &Selection,
    form: Form,
    prefix: &str,
) -> io::Result<Summary<'a>> {
    let mut out = BufWriter::new(io::stdout().lock());
    let (mut summary, progress) = (Summary::default(), Progress::new("lines read"));
    loop {
        let mut flushed = Ok(());
        let next = merge.next_entry(|| flushed = out.flush());
        flushed?;
        let Some((file, entry)) = next else { break };
        let text = match &entry {
            Ok(line) => selection.takes(line).then(|| render(line, form).into_bytes()),
            Err(record) => (!selection.is_about_something()).then(|| unreadable(record, form)),
        };
        summary.count(file, &entry, text.is_some());
        progress.set(summary.read);
        if let Some(text) = text {
            out.write_all(prefix.as_bytes())?;
            out.write_all(&text)?;
        }
    }
    out.flush()?;
    Ok(summary)
}

/// The objects that `--object` may refer to.
fn named(args: &LogsArgs) -> Option<ObjectNames> {
    let object = args.object.clone()?;
    // `svc/web` may also be an object in the namespace `svc`, so both readings match.
    let is_kind = object.namespace.as_deref().is_some_and(|prefix| {
        // `kubectl get -o name` appends the API group.
        let prefix = prefix.trim_end_matches(".discovery.k8s.io");
        KINDS.iter().any(|kind| prefix.eq_ignore_ascii_case(kind))
    });
    let namespace = Some(args.namespace.as_deref().unwrap_or("default").to_owned());
    let by_kind = is_kind.then(|| ObjectName { namespace, name: object.name.clone() });
    Some(by_kind.into_iter().chain([object]).collect())
}

/// The namespace, and the Services and pods in it that match `--selector`.
async fn selected(args: &LogsArgs) -> Result<(String, ObjectNames), CommandError> {
    // The client logs its warnings about the kubeconfig. A program that embeds this command may already have a log.
    let logging = LoggingArgs { verbosity: 0, vmodule: Vec::new(), log_format: LogFormat::Text };
    let _ = trace::start(&logging, true, None);
    let client = cluster::connect_as_kubectl(&args.place, Watched::default()).await?;
    let namespace = args.namespace.clone().unwrap_or_else(|| client.default_namespace().to_owned());
    let selector = args.selector.as_deref().unwrap_or_default();
    let mut names = Vec::new();
    for kind in [Kind::Service, Kind::Pod] {
        let want = Want::all(kind, Some(&namespace)).selected("labelSelector", selector).metadata();
        let mut sink = |item: Item<'_>| {
            let object: Named = serde_json::from_slice(item.json)?;
            names.push(ObjectName { namespace: Some(namespace.clone()), name: object.metadata.name });
            Ok(())
        };
        if let Fetched::Refused(why) = fetch(&client, &want, &mut sink).await.map_err(SelectError::from)? {
            return Err(SelectError::Refused { kind: kind.resource(), why }.into());
        }
    }
    if names.is_empty() {
        return Err(SelectError::None { namespace, selector: selector.to_owned() }.into());
    }
    Ok((namespace, names.into_iter().collect()))
}

/// An object of which only the name is read.
#[derive(Debug, Deserialize)]
struct Named {
    metadata: NamedMeta,
}

#[derive(Debug, Deserialize)]
struct NamedMeta {
    name: String,
}

fn selection(
    args: &LogsArgs,
    namespace: Option<String>,
    objects: Option<ObjectNames>,
    now: Timestamp,
) -> Selection {
    let since = args.since.map(|since| now.checked_sub(since.0).unwrap_or(Timestamp::MIN));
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

fn form(output: LinesFormat) -> Form {
    match output {
        LinesFormat::Text => Form::Text { colours: io::stdout().is_terminal() },
        LinesFormat::Json => Form::Json,
        LinesFormat::Logfmt => Form::Logfmt,
    }
}
