//! Reads the objects from which a probe is planned.

use crate::input::{self, Fetched, Item, Query};
use k8s_openapi::api::core::v1::{Event, Namespace};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::{Client, ResourceExt as _};
use serde::de::DeserializeOwned;
use service_api::keys::SERVICE_NAME;
use service_client::objects::ObjectKind;
use service_findings::probe::Objects;

use super::ProbeError;

/// The maximum number of pods that are read to find their nodes.
const MAX_PODS: usize = 50;

/// Loads the objects for a probe. Returns `None` if the Service does not exist.
pub(super) async fn load(
    client: &Client,
    namespace: &str,
    name: &str,
    selector: Option<String>,
) -> Result<Option<Objects>, ProbeError> {
    let Some(service) =
        read(client, Query::one(&ObjectKind::Services.path_in(Some(namespace)), name)).await?.pop()
    else {
        return Ok(None);
    };
    let slices = slices(client, namespace, name).await?;
    let nodes = none_if_forbidden(read(client, Query::list(ObjectKind::Nodes.path())).await)?;
    let mut pods = Vec::new();
    if let (None, Some(selector)) = (&nodes, selector) {
        let selected = Query::list(ObjectKind::Pods.path_in(Some(namespace)))
            .selected("labelSelector", &selector)
            .first(MAX_PODS);
        pods = none_if_forbidden(read(client, selected).await)?.unwrap_or_default();
    }
    Ok(Some(Objects { service, slices, nodes, pods }))
}

pub(super) async fn slices(
    client: &Client,
    namespace: &str,
    name: &str,
) -> Result<Vec<EndpointSlice>, ProbeError> {
    let all = Query::list(ObjectKind::Slices.path_in(Some(namespace)));
    read(client, all.selected("labelSelector", &format!("{SERVICE_NAME}={name}"))).await
}

/// Whether OpenShift has given the namespace a range of user IDs.
pub(crate) async fn assigns_user_ids(client: &Client, namespace: &str) -> bool {
    let found =
        read::<Namespace>(client, Query::one("/api/v1/namespaces", namespace)).await.unwrap_or_default();
    found.iter().any(|namespace| namespace.annotations().contains_key("openshift.io/sa.scc.uid-range"))
}

/// The message of a pod's latest warning Event, if it can be read.
pub(super) async fn last_warning(client: &Client, namespace: &str, pod: &str) -> Option<String> {
    let all = Query::list(ObjectKind::Events.path_in(Some(namespace)));
    let warnings = all.selected("fieldSelector", &format!("type=Warning,involvedObject.name={pod}"));
    read::<Event>(client, warnings).await.ok()?.pop()?.message
}

async fn read<T: DeserializeOwned>(client: &Client, query: Query) -> Result<Vec<T>, ProbeError> {
    let mut found = Vec::new();
    let mut keep = |item: Item<'_>| {
        service_client::objects::stored::from_slice(item.json).map(|object| found.push(object))
    };
    match input::fetch(client, &query, &mut keep).await? {
        Fetched::Refused(reason) => Err(ProbeError::Forbidden(reason)),
        Fetched::Whole | Fetched::NotFound => Ok(found),
    }
}

fn none_if_forbidden<T>(result: Result<T, ProbeError>) -> Result<Option<T>, ProbeError> {
    match result {
        Err(ProbeError::Forbidden(_)) => Ok(None),
        other => other.map(Some),
    }
}
