//! `check`: reads a cluster or files, and prints the findings of `service_findings::check`.

pub mod args;

mod kustomize;
mod sarif;
mod sources;
pub(super) mod text;

use jiff::Timestamp;
use kube::Client;
use service_client::connect::{self, ClientHooks, ClusterError};
use service_client::objects::ObjectKind;
use service_findings::check::{CheckReport, Scope, check};
use service_findings::explain::Settings;
use service_findings::explain::report::Severity;
use service_findings::input::Input;
use service_findings::words::counted;

use self::kustomize::KustomizeError;
use self::sources::Sources;
use crate::check::args::{CheckArgs, CheckFormat};
use crate::cluster;
use crate::explain::load;
use crate::flags::OutputFormat;
use crate::input::{DumpError, FetchError};
use crate::output::{format_output, to_stdout};
use crate::paint::Paint;

/// Why the check could not run, or is incomplete.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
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
    #[error(
        "nothing to check: no Services found, and some input was not read; render charts with `helm template`, or pass --allow-empty"
    )]
    NoServicesAndUnreadInput,
    #[error(
        "cannot tell whether the restore is complete: that needs a valid export, and permission to list the Services of all namespaces; \
         pass the export, and no Service, with --from-server -f FILE"
    )]
    NoRestore,
    #[error("cannot list Services: {0}")]
    Forbidden(String),
    #[error("nothing to check: no Services found{0}; {1}, or pass --allow-empty")]
    NoServices(String, &'static str),
    #[error("cannot write to standard output: {0}")]
    Output(#[from] std::io::Error),
}

/// Prints the findings and returns whether the check passed.
pub async fn run(args: &CheckArgs) -> Result<bool, CheckError> {
    let client = if args.from_server || !args.has_manifests() {
        Some(connect::connect_as_kubectl(&args.cluster, ClientHooks::default()).await?)
    } else {
        None
    };
    let context_namespace = client.as_ref().map_or("default", Client::default_namespace);
    let namespace = args.namespace.as_deref().unwrap_or(context_namespace).to_owned();
    let mut sources = Sources::new(args, &namespace);
    let batches = sources.read().await?;

    let mut run = Run {
        args,
        client,
        report: CheckReport::default(),
        failed_paths: 0,
        has_services: false,
        has_pools: false,
        has_input_without_pools: false,
    };
    let is_only_input = batches.len() == 1;
    let mut reports = Vec::new();
    for batch in batches {
        reports.push(run.check(sources.input(batch), &namespace, is_only_input).await?);
    }
    run.report.merge_sets(reports, &|file| sources.is_rendered(file));
    if run.has_pools && run.has_input_without_pools {
        run.report.add_unknown_pools();
    }
    let mut unread = sources.unread;
    // A file that is meant for another tool gives an error for each of its documents. Only the first error is kept.
    unread.dedup_by(|next, first| next.file == first.file && next.line.is_some());
    for unread in unread {
        run.failed_paths += usize::from(unread.is_failure);
        run.report.add_unread(unread.file, unread.line, unread.message);
    }
    run.finish()
}

/// The combined results of one `check` command, which may check several inputs separately.
struct Run<'a> {
    args: &'a CheckArgs,
    client: Option<Client>,
    report: CheckReport,
    /// The number of unread paths that make the check incomplete.
    failed_paths: usize,
    /// Whether any input has Services, in scope or not.
    has_services: bool,
    /// Whether any input has load balancer pools.
    has_pools: bool,
    /// Whether any input has LoadBalancer Services and no pool.
    has_input_without_pools: bool,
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

    async fn check(
        &mut self,
        mut input: Input,
        namespace: &str,
        is_only_input: bool,
    ) -> Result<CheckReport, CheckError> {
        let args = self.args;
        let mut scope = Scope {
            namespace: self.namespace().map(ToOwned::to_owned),
            selector: args.selector.clone(),
            ignore: args.ignore.clone(),
            advice: args.advice,
            ..Scope::default()
        };
        if let Some(client) = &self.client {
            add_cluster(args, client, namespace, &mut input, &mut scope).await?;
        }
        input.snapshot().index.options = args.endpoints.options();
        input.set_node_port_range(args.service_node_port_range);
        input.set_health_check_cidrs(args.health_check_cidrs());
        let settings = Settings {
            max_endpoints_per_slice: args.max_endpoints_per_slice.get(),
            now: Timestamp::now().as_second(),
        };
        let snapshot = input.finish(settings.now);
        let report = check(&snapshot, &scope, &settings);
        self.has_services |= snapshot.index.namespaces.values().any(|contents| !contents.services.is_empty());
        self.has_pools |= snapshot.has_load_balancer_pools();
        self.has_input_without_pools |= snapshot.has_load_balancers() && !snapshot.has_load_balancer_pools();
        if is_only_input {
            // The process is about to exit, and freeing a large snapshot takes a noticeable share of the run.
            std::mem::forget(snapshot);
        }
        Ok(report)
    }

    fn finish(self) -> Result<bool, CheckError> {
        let (args, report) = (self.args, &self.report);
        let has_problems = report.findings.iter().any(|finding| finding.severity == Severity::Problem);
        let is_empty = report.services == 0 && !has_problems && report.restore.is_none();
        let has_failed = if args.restored {
            report.restore.as_ref().is_some_and(|restore| !restore.is_complete())
        } else {
            args.fail_on.is_met(report)
        };
        let outcome = if has_failed {
            Ok(false)
        } else if self.failed_paths > 0 {
            Err(CheckError::Incomplete(self.failed_paths))
        } else if args.restored && report.restore.is_none() {
            Err(CheckError::NoRestore)
        } else if is_empty && !args.allow_empty && !report.unread.is_empty() {
            Err(CheckError::NoServicesAndUnreadInput)
        } else if is_empty && !args.allow_empty {
            Err(self.no_services())
        } else {
            Ok(true)
        };
        if outcome.is_ok() || !report.findings.is_empty() || !report.unread.is_empty() {
            to_stdout(&match args.output {
                CheckFormat::Text => text::report(report, &self.describe_scope(), Paint::of(args.color)),
                CheckFormat::Json => format_output(OutputFormat::Json, report, String::new),
                CheckFormat::Yaml => format_output(OutputFormat::Yaml, report, String::new),
                CheckFormat::Sarif => format_output(
                    OutputFormat::Json,
                    &sarif::log(report, outcome.is_ok() && report.unread.is_empty()),
                    String::new,
                ),
            })?;
        }
        outcome
    }

    /// Describes what the run covered and what it left out. For each part that was left out, the text names the relevant flag or command.
    fn describe_scope(&self) -> String {
        let args = self.args;
        let (source, omitted) = match (&self.client, args.has_manifests()) {
            (None, _) => ("the files", Some("a live cluster (--from-server)")),
            (Some(_), false) => ("the cluster", None),
            (Some(_), true) => (
                "the files as a change to the cluster",
                (!args.all_namespaces).then_some("unaffected Services (-A)"),
            ),
        };
        let namespace = self.namespace().map_or_default(|name| format!(", namespace {name}"));
        let omitted = [
            self.namespace().filter(|_| self.client.is_some()).map(|_| "other namespaces (-A)"),
            args.selector.as_ref().map(|_| "Services that --selector does not match"),
            omitted,
            Some("traffic (`probe`)"),
        ];
        let omitted: Vec<&str> = omitted.into_iter().flatten().collect();
        format!("Scope: {source}{namespace}. Not covered: {}.", omitted.join(", "))
    }

    fn no_services(&self) -> CheckError {
        let args = self.args;
        let may_have_others = self.has_services || self.client.is_some();
        let namespace = self.namespace().filter(|_| may_have_others);
        let mut qualifier = namespace.map_or_default(|namespace| format!(" in namespace {namespace}"));
        let next_step = if args.selector.is_some() && may_have_others {
            qualifier += " that match the selector";
            "check --selector, which matches the Services' own labels"
        } else if namespace.is_some() {
            "choose another namespace with -n, or all with -A"
        } else if self.client.is_none() {
            "add their manifests with -f, or the cluster's Services with --from-server"
        } else if args.has_manifests() && !args.all_namespaces {
            qualifier += " that the manifests define or affect";
            "check all Services with -A"
        } else {
            "choose another cluster with --context"
        };
        CheckError::NoServices(qualifier, next_step)
    }
}

/// Adds the cluster's objects to `input`, which may already contain manifests.
async fn add_cluster(
    args: &CheckArgs,
    client: &Client,
    namespace: &str,
    input: &mut Input,
    scope: &mut Scope,
) -> Result<(), CheckError> {
    if args.all_namespaces {
        load::whole_cluster(client, input).await?;
    } else if args.has_manifests() {
        scope.only_changed = true;
        scope.namespaces_read = Some(load::context_of_manifests(client, input).await?);
    } else {
        load::one_namespace(client, input, namespace).await?;
    }
    if input.depends_on_enforcer(args.all_namespaces) {
        crate::installation::find_enforcer(client, input).await?;
    }
    match input.snapshot().missing().find(|(kind, _)| *kind == ObjectKind::Services) {
        Some((_, reason)) => Err(CheckError::Forbidden(reason.to_owned())),
        None => Ok(()),
    }
}
