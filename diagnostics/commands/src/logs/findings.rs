//! Asks the rules of `check` why Services are down now. It reads the cluster with the credentials of whoever reads the log.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::future::try_join_all;
use jiff::Timestamp;
use kube::Client;
use service_client::objects::ObjectKind;
use service_findings::{
    check::{OutageCause, Scope, check},
    explain::{Settings, Snapshot, Subject},
    input::Input,
};
use tokio::time::timeout;

use crate::{explain::load, input::FetchError};

/// With more namespaces, the whole cluster is read once.
const MAX_NAMESPACES: usize = 3;
/// The list waits this long for the objects.
const TIMEOUT: Duration = Duration::from_secs(8);
/// Without any of these kinds, a finding could name the wrong cause.
const REQUIRED_KINDS: [&str; 6] = ["Service", "Pod", "Event", "Deployment", "StatefulSet", "DaemonSet"];

/// The finding of each Service, by `NAMESPACE/NAME`.
pub(super) type Findings = BTreeMap<String, OutageCause>;

/// Why there are no findings.
#[derive(Debug, thiserror::Error)]
pub(super) enum FindingsError {
    #[error("reading the cluster took more than {} s", TIMEOUT.as_secs())]
    Slow,
    #[error("{0}")]
    Forbidden(String),
    #[error(transparent)]
    Fetch(#[from] FetchError),
}

/// Returns the findings for at least the Services of these namespaces.
pub(super) async fn read(client: &Client, namespaces: &BTreeSet<&str>) -> Result<Findings, FindingsError> {
    let scopes = if namespaces.len() > MAX_NAMESPACES {
        vec![None]
    } else {
        namespaces.iter().copied().map(Some).collect()
    };
    let checks = try_join_all(scopes.into_iter().map(|namespace| check_scope(client, namespace)));
    let found = timeout(TIMEOUT, checks).await.map_err(|_| FindingsError::Slow)??;
    Ok(found.into_iter().flatten().collect())
}

async fn check_scope(client: &Client, namespace: Option<&str>) -> Result<Findings, FindingsError> {
    let mut input = Input::new(Snapshot::of_server(Subject::All), "default");
    match namespace {
        Some(namespace) => load::one_namespace(client, &mut input, namespace).await?,
        None => load::whole_cluster(client, &mut input).await?,
    }
    let scope = Scope { namespace: namespace.map(str::to_owned), ..Scope::default() };
    let settings = Settings { now: Timestamp::now().as_second(), ..Settings::default() };
    let snapshot = input.finish(settings.now);
    let report = check(&snapshot, &scope, &settings);
    let related = report.unknown.iter().filter(|gap| gap.kind != ObjectKind::Pods.name());
    let mut gaps = (snapshot.missing().map(|(kind, why)| (kind.name(), why)))
        .chain(related.map(|gap| (gap.kind, gap.why.as_str())));
    match gaps.find(|(kind, why)| REQUIRED_KINDS.contains(kind) && *why != Snapshot::NOT_SERVED) {
        Some((_, why)) => Err(FindingsError::Forbidden(why.to_owned())),
        None => Ok(report.outage_causes()),
    }
}
