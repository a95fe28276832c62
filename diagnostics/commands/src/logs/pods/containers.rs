//! Finds the containers of this project's components whose logs a kubelet still has.

use std::{collections::BTreeSet, fmt};

use futures::future::try_join_all;
use k8s_openapi::api::core::v1::{ContainerState, Pod};
use k8s_openapi::api::rbac::v1::ClusterRoleBinding;
use kube::{Client, ResourceExt as _};
use service_client::objects::ObjectKind;

use super::{PodLogError, list, read};
use crate::components::{
    CONTROLLERS, Component, ENDPOINT_HEALTH, LEDGER, LOAD_BALANCER, SHADOW, STATIC_POD_NAMESPACE, WEBHOOK,
};
use crate::input::Query;

/// The components that log about Services and do not run on every Node.
const COMPONENTS: [Component; 6] = [CONTROLLERS, SHADOW, WEBHOOK, LEDGER, LOAD_BALANCER, ENDPOINT_HEALTH];

/// One run of a pod's main container. The runs of a pod are ordered by time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Container {
    pub(super) namespace: String,
    pub(super) pod: String,
    pub(super) name: &'static str,
    pub(super) is_current: bool,
    pub(super) is_running: bool,
    /// How often the pod's container has restarted so far.
    pub(super) restarts: i32,
}

impl Container {
    /// The pod, as `NAMESPACE/NAME`.
    pub(super) fn pod_key(&self) -> String {
        format!("{}/{}", self.namespace, self.pod)
    }
}

impl fmt::Display for Container {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let log = if self.is_current { "log" } else { "previous log" };
        write!(f, "the {log} of pod {}", self.pod_key())
    }
}

/// Searches the namespaces of the installation. A tenant can give a pod our labels, but cannot bind our ClusterRoles to its namespace. If
/// the user may not read the bindings, the context's namespace replaces theirs.
pub(super) async fn find(client: &Client) -> Result<BTreeSet<Container>, PodLogError> {
    let mut namespaces = match read::<ClusterRoleBinding>(client, &Query::all::<ClusterRoleBinding>()).await {
        Err(PodLogError::Denied(_)) => BTreeSet::from([client.default_namespace().to_owned()]),
        bindings => bindings?
            .into_iter()
            .filter(|binding| COMPONENTS.iter().any(|component| component.name == binding.role_ref.name))
            .flat_map(|binding| binding.subjects.unwrap_or_default())
            .filter_map(|subject| subject.namespace)
            .collect(),
    };
    namespaces.insert(STATIC_POD_NAMESPACE.to_owned());
    let (mut found, mut denied) = (BTreeSet::new(), None);
    for namespace in &namespaces {
        match find_in(client, namespace).await {
            Err(error @ PodLogError::Denied(_)) => denied = Some(error),
            result => found.extend(result?),
        }
    }
    denied.filter(|_| found.is_empty()).map_or(Ok(found), Err)
}

pub(super) async fn find_in(client: &Client, namespace: &str) -> Result<BTreeSet<Container>, PodLogError> {
    let mut lists = Vec::new();
    for component in COMPONENTS {
        for selector in component.selectors {
            lists.push(async move {
                let pods: Vec<Pod> = list(client, ObjectKind::Pods, Some(namespace), selector).await?;
                Ok::<Vec<_>, PodLogError>(
                    pods.iter().flat_map(|pod| runs(pod, component.container)).collect(),
                )
            });
        }
    }
    Ok(try_join_all(lists).await?.into_iter().flatten().collect())
}

/// The runs of the container `name` that have a log.
fn runs(pod: &Pod, name: &'static str) -> Vec<Container> {
    let mut statuses = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
    let Some(status) = statuses.find(|status| status.name == name) else { return Vec::new() };
    let exit = |state: Option<&ContainerState>| state?.terminated.clone();
    let previous_exit = exit(status.last_state.as_ref());
    // Until a container has restarted, the kubelet serves the same log as the current and as the previous one.
    let has_current = status.state.as_ref().is_none_or(|state| state.waiting.is_none());
    let has_previous = previous_exit.is_some() && previous_exit != exit(status.state.as_ref());
    let run = |is_current| Container {
        namespace: pod.namespace().unwrap_or_default(),
        pod: pod.name_any(),
        name,
        is_current,
        is_running: is_current && status.state.as_ref().is_some_and(|state| state.running.is_some()),
        restarts: status.restart_count,
    };
    [has_previous.then(|| run(false)), has_current.then(|| run(true))].into_iter().flatten().collect()
}

/// Says in one line which logs are read.
pub(super) fn describe(containers: &[Container]) -> String {
    let pods: BTreeSet<_> =
        containers.iter().map(|container| (container.name, container.pod_key())).collect();
    let namespaces: BTreeSet<&str> = containers.iter().map(|pod| pod.namespace.as_str()).collect();
    let counts = COMPONENTS.iter().filter_map(|component| {
        let count = pods.iter().filter(|(name, _)| *name == component.container).count();
        (count > 0).then(|| format!("{count} of {}", component.name))
    });
    let previous = match containers.iter().filter(|container| !container.is_current).count() {
        0 => String::new(),
        1 => ", with 1 previous container".to_owned(),
        count => format!(", with {count} previous containers"),
    };
    let namespaces = namespaces.into_iter().collect::<Vec<_>>().join(" and ");
    format!("note: reading pods in {namespaces}: {}{previous}", counts.collect::<Vec<_>>().join(", "))
}
