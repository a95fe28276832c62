//! `explain`: reads objects from a cluster or from files, passes them to `service_findings::explain`, and prints the explanation.
//!
//! The subject is the object or set of objects that the user asks about.

pub mod args;
pub(super) mod load;
mod text;
mod web;

use serde::Serialize;
use service_client::objects::ObjectKind;
use service_findings::explain::{self, Settings, Snapshot, Subject};

pub use self::web::ClusterExplainer;
use crate::explain::args::{ExplainArgs, SubjectError};
use crate::flags::OutputFormat;
use crate::input::{DumpError, FetchError, Item, Query, fetch};
use crate::output::{format_output, to_stdout};
use crate::paint::Paint;
use service_client::connect::{self, ClientHooks};

/// Why `explain` failed.
#[derive(Debug, thiserror::Error)]
pub enum ExplainError {
    /// The arguments do not name a subject.
    #[error(transparent)]
    Subject(#[from] SubjectError),
    /// A file cannot be read.
    #[error(transparent)]
    Dump(#[from] DumpError),
    /// A request to the API server failed.
    #[error(transparent)]
    Fetch(#[from] FetchError),
    /// `-A` was given with a name or with another kind. It works only as `explain services -A`.
    #[error("--all-namespaces works only for services without a name: `explain services -A`")]
    AllNamespaces,
    /// The object does not exist.
    #[error("{what} not found{}", suggestion(what, near))]
    NotFound {
        /// Its kind and name.
        what: String,
        /// Similar names.
        near: Vec<String>,
    },
    /// No object matches the selector.
    #[error("no matching {kind}s found in {namespace}; check --namespace and --selector")]
    NoneSelected {
        /// The kind.
        kind: &'static str,
        /// The namespace.
        namespace: String,
    },
    /// It is unknown whether the object exists, because objects of its kind cannot be read.
    #[error("cannot explain {what}: {why}")]
    Unknown {
        /// Its kind and name.
        what: String,
        /// The reason why objects of this kind cannot be read.
        why: String,
    },
    /// The API server cannot be used.
    #[error("{}", crate::cluster::with_next_step(.0))]
    Cluster(#[from] service_client::connect::ClusterError),
    /// Standard output cannot be written.
    #[error("cannot write to standard output: {0}")]
    Output(std::io::Error),
}

fn suggestion(object: &str, similar_names: &[String]) -> String {
    match similar_names {
        [] if object.contains('/') => "; check the name and the namespace".to_owned(),
        [] => "; check the name".to_owned(),
        _ => format!("; did you mean {}?", service_client::terminal::printable(&similar_names.join(" or "))),
    }
}

/// Loads the objects that the subject needs, and prints the explanation.
pub async fn run(args: ExplainArgs) -> Result<(), ExplainError> {
    let subject = |namespace: &str| {
        if args.all_namespaces {
            args.all_services().then_some(Subject::All).ok_or(ExplainError::AllNamespaces)
        } else {
            Ok(args.subject(namespace)?)
        }
    };
    // Invalid arguments are reported before any connection is made.
    let mut file_snapshot = Snapshot::new(subject("default")?);
    let mut server = None;
    let mut input = if args.dump.is_empty() {
        let client =
            &*server.insert(connect::connect_as_kubectl(&args.cluster, ClientHooks::default()).await?);
        load::from_server(client, subject(client.default_namespace())?).await.map_err(ExplainError::from)?
    } else {
        file_snapshot.keep_service_details();
        let namespace =
            file_snapshot.subject().namespace().or(args.namespace.as_deref()).unwrap_or("default").to_owned();
        load::from_files(file_snapshot, &namespace, &args.dump).map_err(ExplainError::from)?
    };
    input.snapshot().index.options = args.endpoints.options();
    input.set_node_port_range(args.service_node_port_range);
    let snapshot = input.finish(jiff::Timestamp::now().as_second());
    let mut text = render(&args, &snapshot);
    if let (Err(ExplainError::NotFound { near, .. }), Some(client)) = (&mut text, &server) {
        near.extend(in_other_namespaces(client, snapshot.subject()).await);
    }
    to_stdout(&text?).map_err(ExplainError::Output)
}

/// Objects with the subject's name in any namespace, as `namespace/name`.
async fn in_other_namespaces(client: &kube::Client, subject: &Subject) -> Vec<String> {
    const MAX_SUGGESTIONS: usize = 5;
    let (kind, name) = match subject {
        Subject::Service { name, .. } => (ObjectKind::Services, name),
        Subject::Pod { name, .. } => (ObjectKind::Pods, name),
        Subject::Slice { name, .. } => (ObjectKind::Slices, name),
        _ => return Vec::new(),
    };
    let request = Query::of(kind, None)
        .selected("fieldSelector", &format!("metadata.name={name}"))
        .metadata()
        .first(MAX_SUGGESTIONS);
    let mut found = Vec::new();
    // The error is ignored, because a failed search only means that no suggestion is shown.
    let _ = fetch(client, &request, &mut |item: Item<'_>| {
        let object: serde_json::Value = serde_json::from_slice(item.json)?;
        found.extend(object["metadata"]["namespace"].as_str().map(|namespace| format!("{namespace}/{name}")));
        Ok(())
    })
    .await;
    found
}

/// Converts the explanation of an address or port to JSON. The field `holding` is the allocation state, such as `Free`. If `certain` is
/// false, that field is set to `Unknown`.
fn with_certainty(explanation: &impl Serialize, certain: bool) -> serde_json::Value {
    let mut value = serde_json::to_value(explanation).unwrap_or_default();
    if !certain {
        value["holding"] = "Unknown".into();
    }
    value
}

fn render(args: &ExplainArgs, snapshot: &Snapshot) -> Result<String, ExplainError> {
    let settings = Settings {
        max_endpoints_per_slice: args.max_endpoints_per_slice.get(),
        now: jiff::Timestamp::now().as_second(),
    };
    let paint = Paint::of(args.color);
    let (show, can_probe) = (args.show.get(), snapshot.may_run_pods());
    let (format, subject) = (args.output, snapshot.subject());
    let not_found = |kind, name: String| {
        missing_object_error(snapshot, kind, &name, explain::near_names(snapshot, subject))
    };
    Ok(match subject {
        Subject::Service { namespace, name } => {
            let explanation = explain::service(snapshot, namespace, name, &settings)
                .ok_or_else(|| not_found(ObjectKind::Services, format!("{namespace}/{name}")))?;
            format_output(format, &explanation, || text::service(&explanation, can_probe, paint, show))
        }
        Subject::Pod { namespace, name } => {
            let explanation = explain::pod(snapshot, namespace, name, &settings)
                .ok_or_else(|| not_found(ObjectKind::Pods, format!("{namespace}/{name}")))?;
            format_output(format, &explanation, || text::pod(&explanation, paint, show))
        }
        Subject::Slice { namespace, name } => {
            let explanation = explain::slice(snapshot, namespace, name, &settings)
                .ok_or_else(|| not_found(ObjectKind::Slices, format!("{namespace}/{name}")))?;
            format_output(format, &explanation, || text::slice(&explanation, paint, show))
        }
        Subject::Address(ip) => {
            let explanation = explain::address(snapshot, *ip);
            format_output(
                format,
                &with_certainty(&explanation, explanation.holding.is_certain(&explanation.unknown)),
                || text::address(&explanation, paint, show),
            )
        }
        Subject::NodePort(port) => {
            let explanation = explain::node_port(snapshot, *port);
            format_output(
                format,
                &with_certainty(&explanation, explanation.holding.is_certain(&explanation.unknown)),
                || text::node_port(&explanation, paint, show),
            )
        }
        Subject::Cidr(name) => {
            let explanation = explain::cidr(snapshot, name, &settings)
                .ok_or_else(|| not_found(ObjectKind::Cidrs, name.clone()))?;
            format_output(format, &explanation, || text::cidr(&explanation, paint, show))
        }
        Subject::Range { kind, name } => {
            let explanation = explain::range(snapshot, *kind, name, &settings)
                .ok_or_else(|| not_found(*kind, name.clone()))?;
            format_output(format, &explanation, || text::range(*kind, &explanation, paint, show))
        }
        Subject::Selected { kind: ObjectKind::Services, .. } | Subject::All => {
            let explanation =
                explain::services(snapshot, &args.selector.clone().unwrap_or_default(), &settings);
            let explanation = non_empty(snapshot, ObjectKind::Services, explanation)?;
            list(format, "ServiceExplanationList", &explanation, &|explanation| {
                text::service(explanation, can_probe, paint, show)
            })
        }
        Subject::Selected { namespace, .. } => {
            let explain = |name: &String| explain::pod(snapshot, namespace, name, &settings);
            let explanation = non_empty(
                snapshot,
                ObjectKind::Pods,
                snapshot.selected().iter().filter_map(explain).collect(),
            )?;
            list(format, "PodExplanationList", &explanation, &|explanation| {
                text::pod(explanation, paint, show)
            })
        }
    })
}

fn non_empty<T>(snapshot: &Snapshot, kind: ObjectKind, found: Vec<T>) -> Result<Vec<T>, ExplainError> {
    if !found.is_empty() {
        return Ok(found);
    }
    let namespace =
        snapshot.subject().namespace().map_or("any namespace".to_owned(), |name| format!("namespace {name}"));
    Err(match snapshot.missing().find(|(missing, _)| *missing == kind) {
        Some((_, why)) => ExplainError::Unknown { what: kind.resource().to_owned(), why: why.to_owned() },
        None => ExplainError::NoneSelected { kind: kind.name(), namespace },
    })
}

/// Formats several explanations: concatenated as text, or as a list object in JSON and YAML.
fn list<T: Serialize>(
    format: OutputFormat,
    kind: &'static str,
    items: &[T],
    text: &dyn Fn(&T) -> String,
) -> String {
    let list = ExplanationList { api_version: explain::report::API_VERSION, kind, items };
    format_output(format, &list, || items.iter().map(text).collect::<Vec<_>>().join("\n"))
}

/// Several explanations in JSON or YAML.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ExplanationList<'a, T> {
    api_version: &'static str,
    kind: &'static str,
    items: &'a [T],
}

/// The error for an object that is missing from the snapshot. Either the object does not exist, or its kind could not be read.
fn missing_object_error(
    snapshot: &Snapshot,
    kind: ObjectKind,
    name: &str,
    near: Vec<String>,
) -> ExplainError {
    let what = format!("{} {name}", kind.name());
    let unknown = snapshot.missing().find(|(missing, _)| *missing == kind);
    match unknown {
        Some((_, why)) => ExplainError::Unknown { what, why: why.to_owned() },
        None => ExplainError::NotFound { what, near },
    }
}
