//! `check`: reads a cluster or files, and prints the findings of `service_controllers::check`.

mod sarif;
mod sources;
pub(super) mod text;

use jiff::Timestamp;
use kube::Client;
use service_client::source::{Kustomization, UnreadCause};
use service_controllers::check::{CheckReport, Scope, check};
use service_controllers::explain::report::Severity;
use service_controllers::explain::{Kind, Question, Snapshot, Subject};
use service_controllers::input::Input;
use service_controllers::words::counted;

use self::sources::{KustomizeError, Source};
use super::explain::load;
use crate::args::{CheckArgs, CheckFormat, ExplainFormat};
use crate::cluster::{self, ClusterError, Watched};
use crate::objects::dump::{DumpError, Summary};
use crate::objects::live::FetchError;
use crate::output::{printed, to_stdout};
use crate::paint::Paint;
use crate::trace::{self, TraceError};

/// Why nothing, or not everything, was checked.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CheckError {
    #[error(transparent)]
    Trace(#[from] TraceError),
    #[error("{}", cluster::with_next_step(.0))]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Dump(#[from] DumpError),
    #[error(transparent)]
    Fetch(#[from] FetchError),
    #[error(transparent)]
    Kustomize(#[from] KustomizeError),
    #[error("the check is incomplete: see \"Not read\" for {}; use --exclude to leave a path out", counted(*.0, "path"))]
    Incomplete(usize),
    #[error("cannot list Services: {0}")]
    Forbidden(String),
    #[error("nothing to check: no Services found{0}; {1}, or pass --allow-empty")]
    NoServices(String, &'static str),
    #[error("cannot write to standard output: {0}")]
    Output(#[from] std::io::Error),
}

/// Prints the findings and returns whether the check passed.
pub(crate) async fn run(args: &CheckArgs) -> Result<bool, CheckError> {
    trace::start(&args.logging, true, None)?;
    let kustomizations = sources::kustomizations(args)?;
    let client = if args.from_server || !args.has_manifests() {
        Some(cluster::connect_as_kubectl(&args.place, Watched::default()).await?)
    } else {
        None
    };
    let mut run = Run { args, client, report: CheckReport::default(), failures: 0, has_services: false };
    if !args.filename.is_empty() || kustomizations.is_empty() {
        let report = run.check(&Source::Files).await?;
        run.report.merge(report);
    }
    for kustomization in &kustomizations {
        run.check_kustomization(kustomization).await?;
    }
    run.finish()
}

/// The results of the inputs that are checked separately.
struct Run<'a> {
    args: &'a CheckArgs,
    client: Option<Client>,
    report: CheckReport,
    /// The unread paths that make the check incomplete. A chart does not, because no flag would read it.
    failures: usize,
    /// Whether any input has Services, in scope or not.
    has_services: bool,
}

impl Run<'_> {
    /// The namespace to which the check is limited.
    fn namespace(&self) -> Option<&str> {
        let given = self.args.namespace.as_deref();
        match &self.client {
            _ if self.args.all_namespaces => None,
            Some(_) if self.args.has_manifests() => None,
            Some(client) => given.or(Some(client.default_namespace())),
            None => given,
        }
    }

    async fn check(&mut self, source: &Source) -> Result<CheckReport, CheckError> {
        let args = self.args;
        let mut scope = Scope::default();
        scope.namespace = self.namespace().map(ToOwned::to_owned);
        scope.selector.clone_from(&args.selector);
        scope.ignore.clone_from(&args.ignore);
        scope.advice = args.advice;
        let (mut input, summary) = match &self.client {
            Some(client) => from_server(args, client, source, &mut scope).await?,
            None => from_files(args, source)?,
        };
        input.set_node_port_range(args.service_node_port_range);
        input.set_health_check_cidrs(args.health_check_cidrs());
        let question = Question {
            max_endpoints_per_slice: args.max_endpoints_per_slice.get(),
            now: Timestamp::now().as_second(),
        };
        let snapshot = input.finish(question.now);
        let mut report = check(&snapshot, &scope, &question);
        self.has_services |= snapshot.index.namespaces.values().any(|space| !space.services.is_empty());
        if args.kustomize.is_empty() {
            // The process is about to exit, and freeing a large snapshot takes a noticeable share of the run.
            std::mem::forget(snapshot);
        }
        for unread in summary.unread {
            self.failures += usize::from(unread.cause != UnreadCause::Chart);
            report.add_unread(unread.file, unread.line, unread.message);
        }
        Ok(report)
    }

    async fn check_kustomization(&mut self, kustomization: &Kustomization) -> Result<(), CheckError> {
        let file = sources::name_of(kustomization.file());
        let checked = match sources::render(kustomization).await? {
            Ok(source) => match self.check(&source).await {
                Err(CheckError::Dump(error)) => Err(error.to_string()),
                checked => Ok(checked?),
            },
            Err(why) => Err(why),
        };
        match checked {
            Ok(mut report) => {
                // Lines of the rendered text would not help the reader.
                for finding in report.findings.iter_mut().filter(|finding| finding.file.is_some()) {
                    (finding.file, finding.line) = (Some(file.clone()), None);
                }
                self.report.merge(report);
            }
            Err(why) => {
                self.failures += 1;
                self.report.add_unread(file, None, why);
            }
        }
        Ok(())
    }

    fn finish(self) -> Result<bool, CheckError> {
        let (args, report) = (self.args, &self.report);
        let has_problems = report.findings.iter().any(|finding| finding.severity == Severity::Problem);
        let is_empty = report.services == 0 && !has_problems;
        let outcome = if args.fail_on.is_met(report) {
            Ok(false)
        } else if self.failures > 0 || (is_empty && !report.unread.is_empty()) {
            Err(CheckError::Incomplete(report.unread.len()))
        } else if is_empty && !args.allow_empty {
            Err(self.no_services())
        } else {
            Ok(true)
        };
        if outcome.is_ok() || !report.findings.is_empty() || !report.unread.is_empty() {
            to_stdout(&match args.output {
                CheckFormat::Text => text::report(report, Paint::of(args.color)),
                CheckFormat::Json => printed(ExplainFormat::Json, report, String::new),
                CheckFormat::Yaml => printed(ExplainFormat::Yaml, report, String::new),
                CheckFormat::Sarif => printed(
                    ExplainFormat::Json,
                    &sarif::log(report, outcome.is_ok() && report.unread.is_empty()),
                    String::new,
                ),
            })?;
        }
        outcome
    }

    fn no_services(&self) -> CheckError {
        let args = self.args;
        let may_have_others = self.has_services || self.client.is_some();
        let namespace = self.namespace().filter(|_| may_have_others);
        let mut which = namespace.map(|namespace| format!(" in namespace {namespace}")).unwrap_or_default();
        let next = if args.selector.is_some() && may_have_others {
            which += " that match the selector";
            "check --selector, which matches the Services' own labels"
        } else if namespace.is_some() {
            "choose another namespace with -n, or all with -A"
        } else if self.client.is_none() {
            "add their manifests with -f, or the cluster's Services with --from-server"
        } else if args.has_manifests() && !args.all_namespaces {
            which += " that the manifests define or affect";
            "check all Services with -A"
        } else {
            "choose another cluster with --context"
        };
        CheckError::NoServices(which, next)
    }
}

fn from_files(args: &CheckArgs, source: &Source) -> Result<(Input, Summary), CheckError> {
    let mut input = Input::new(Snapshot::new(Subject::All), args.namespace.as_deref().unwrap_or("default"));
    let summary = source.read(args, &mut |item| load::located(item, &mut |object| input.add(object)))?;
    load::cover(&mut input, &summary);
    Ok((input, summary))
}

async fn from_server(
    args: &CheckArgs,
    client: &Client,
    source: &Source,
    scope: &mut Scope,
) -> Result<(Input, Summary), CheckError> {
    let namespace = args.namespace.as_deref().unwrap_or(client.default_namespace());
    let mut input = Input::new(Snapshot::of_server(Subject::All), namespace);
    let summary =
        source.read(args, &mut |item| load::located(item, &mut |object| input.add_change(object)))?;
    if args.all_namespaces {
        load::whole_cluster(client, &mut input).await?;
    } else if args.has_manifests() {
        scope.only_changed = true;
        scope.namespaces_read = Some(load::around_manifests(client, &mut input).await?);
    } else {
        load::one_namespace(client, &mut input, namespace).await?;
    }
    if let Some((_, why)) = input.snapshot().missing().find(|(kind, _)| *kind == Kind::Service) {
        return Err(CheckError::Forbidden(why.to_owned()));
    }
    Ok((input, summary))
}
