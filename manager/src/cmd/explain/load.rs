//! Loads the objects for `check`, `explain`, `simulate` and the web UI, from files or from a server.
//!
//! Each kind is listed once, and only in one namespace if possible. A kind that the user may not list is recorded as unknown.
//!
//! The objects are collected in an `Input`, which contains a `Snapshot`. The subject is the object or set of objects to explain.

use std::collections::BTreeSet;
use std::path::PathBuf;

use futures::future::{join_all, try_join_all};
use kube::Client;
use parking_lot::Mutex;
use service_client::source::{self, Query};
use service_controllers_diagnostics::explain::{Kind, Snapshot, Subject, pools, range};
use service_controllers_diagnostics::input::{Input, Object};
use service_controllers_diagnostics::installed;

use crate::objects::Item;
use crate::objects::dump::{self, DumpError, Summary};
use crate::objects::live::{FetchError, Fetched, ObjectRequest, fetch};
use crate::progress::Progress;

/// If a selector matches no pod in its own namespace, other namespaces are searched. One search fetches at most this many pods.
const MAX_PODS_IN_OTHER_NAMESPACES: usize = 200;
/// The maximum number of selectors that are tried in other namespaces.
const MAX_SEARCHES: usize = 20;
const NAMESPACES: &str = "/api/v1/namespaces";
/// The field selectors of the Events that name causes. The kubelet's `Killing` Event, which names a failed probe, is not a warning.
const CAUSE_EVENTS: [&str; 2] = ["type=Warning", "type=Normal,reason=Killing"];

/// API group, kind and resource.
type Resource = (&'static str, &'static str, &'static str);

const RELATED_RESOURCES: [Resource; 9] = [
    ("apps", "Deployment", "deployments"),
    ("apps", "StatefulSet", "statefulsets"),
    ("apps", "DaemonSet", "daemonsets"),
    ("networking.k8s.io", "Ingress", "ingresses"),
    ("networking.k8s.io", "NetworkPolicy", "networkpolicies"),
    ("gateway.networking.k8s.io", "HTTPRoute", "httproutes"),
    ("gateway.networking.k8s.io", "GRPCRoute", "grpcroutes"),
    ("route.openshift.io", "Route", "routes"),
    ("monitoring.coreos.com", "ServiceMonitor", "servicemonitors"),
];

/// Cluster-scoped kinds that refer to Services. They are read only when the command covers all namespaces.
const CLUSTER_SCOPED_REFERRERS: [Resource; 3] = [
    ("admissionregistration.k8s.io", "ValidatingWebhookConfiguration", "validatingwebhookconfigurations"),
    ("admissionregistration.k8s.io", "MutatingWebhookConfiguration", "mutatingwebhookconfigurations"),
    ("apiregistration.k8s.io", "APIService", "apiservices"),
];

type AddResult = Result<(), serde_json::Error>;

/// The destination of loaded objects.
pub(in crate::cmd) trait Target {
    fn input(&mut self) -> &mut Input;
    fn put(&mut self, object: Object<'_>) -> AddResult;
}

impl Target for Input {
    fn input(&mut self) -> &mut Input {
        self
    }

    fn put(&mut self, object: Object<'_>) -> AddResult {
        self.add(object)
    }
}

/// Passes each object of the files to `sink`, with its location.
pub(in crate::cmd) fn read(
    files: &[PathBuf],
    sink: &mut dyn FnMut(Object<'_>) -> AddResult,
) -> Result<Summary, DumpError> {
    dump::read_all(files, &mut |item| with_location(item, sink))
}

/// Passes an object of a file to `sink`, with its location.
pub(in crate::cmd) fn with_location(
    item: Item<'_>,
    sink: &mut dyn FnMut(Object<'_>) -> AddResult,
) -> AddResult {
    sink(
        Object::new(item.group, item.kind, item.json)
            .at(item.file, item.line, &|field| item.line_of(field))
            .merged_at(item.merged_at()),
    )
}

/// Reads files that represent a whole cluster.
pub(in crate::cmd) fn from_files(
    snapshot: Snapshot,
    namespace: &str,
    files: &[PathBuf],
) -> Result<Input, DumpError> {
    let mut input = Input::new(snapshot, namespace);
    add_files(&mut input, files)?;
    Ok(input)
}

pub(in crate::cmd) fn add_files(target: &mut dyn Target, files: &[PathBuf]) -> Result<(), DumpError> {
    let summary = read(files, &mut |object| target.put(object))?;
    record_covered_kinds(target.input(), &summary);
    Ok(())
}

/// Records which kinds the files cover. A kind is covered if the files show all of the cluster's objects of that kind.
pub(in crate::cmd) fn record_covered_kinds(input: &mut Input, summary: &Summary) {
    for kind in Kind::ALL {
        // Even an empty list in a dump covers its kind, because it shows that the cluster has no such objects. A manifest does not cover
        // its kind, because it gives no information about the cluster.
        if summary.has(kind.group(), kind.name()) && !input.has_manifest(kind) {
            input.snapshot().mark_known(kind);
        } else if is_relevant(input.snapshot().subject(), kind) {
            input.snapshot().mark_missing(kind, format!("the input has no {}", kind.resource()));
        }
    }
}

/// Whether objects of a kind are relevant to the subject.
fn is_relevant(subject: &Subject, kind: Kind) -> bool {
    match subject {
        Subject::Service { .. } | Subject::Selected { kind: Kind::Service, .. } => true,
        Subject::Pod { .. } | Subject::Slice { .. } | Subject::Selected { .. } => matches!(
            kind,
            Kind::Service | Kind::Pod | Kind::Node | Kind::EndpointSlice | Kind::Endpoints | Kind::Event
        ),
        Subject::Address(_) => matches!(
            kind,
            Kind::Service | Kind::Pod | Kind::IpAddress | Kind::ServiceCidr | Kind::ServicePool
        ),
        Subject::NodePort(_) => {
            matches!(kind, Kind::Service | Kind::NodePort | Kind::NodePortRange | Kind::ServicePool)
        }
        Subject::Cidr(_) => {
            matches!(kind, Kind::Service | Kind::Node | Kind::IpAddress | Kind::ServiceCidr | Kind::Event)
        }
        Subject::Range { .. } => range::USAGE_KINDS.contains(&kind),
        Subject::All => kind != Kind::Event,
    }
}

/// Loads what an explanation of `subject` needs.
pub(in crate::cmd) async fn from_server(client: &Client, subject: Subject) -> Result<Input, FetchError> {
    let mut input = Input::new(Snapshot::of_server(subject.clone()), "default");
    input.snapshot().keep_service_details();
    let loader = Loader::new(client, &mut input);
    loader.load(initial_requests(&subject)).await?;
    if is_relevant(&subject, Kind::NodePortRange) {
        loader.load_installed_range().await;
    }
    if !matches!(
        subject,
        Subject::Address(_) | Subject::NodePort(_) | Subject::Cidr(_) | Subject::Range { .. }
    ) {
        loader.load_node_events().await;
    }
    if matches!(subject, Subject::Address(_)) {
        use service_client::keys::{MANAGED_BY, SLICE_MANAGER};
        // The EndpointSlice controller's slices are skipped, because they list only pods, and the matching pods are already loaded.
        let custom_slices = format!("{MANAGED_BY}!={SLICE_MANAGER}");
        loader
            .load_optional(vec![
                ObjectRequest::all(Kind::EndpointSlice, None).selected("labelSelector", &custom_slices),
            ])
            .await;
    }
    if matches!(
        subject,
        Subject::Service { .. }
            | Subject::Selected { kind: Kind::Service, .. }
            | Subject::Address(_)
            | Subject::All
    ) {
        loader.load_pools().await;
    }
    if matches!(
        subject,
        Subject::Service { .. } | Subject::Selected { kind: Kind::Service, .. } | Subject::All
    ) {
        loader.load_related(subject.namespace()).await?;
        if let Subject::Service { namespace, .. } = &subject
            && let Ok(Fetched::Whole) =
                loader.fetch(&ObjectRequest::all(Kind::Service, Some(namespace))).await
        {
            loader.target.lock().input().snapshot().mark_other_services_known();
        }
        let (required, optional) = loader.with_indexed_snapshot(follow_up_requests);
        loader.load(required).await?;
        loader.load_optional(optional).await;
        if let Some(namespace) = subject.namespace() {
            loader
                .load_optional(
                    loader.with_indexed_snapshot(|snapshot| other_namespace_requests(snapshot, namespace)),
                )
                .await;
        }
    }
    drop(loader);
    Ok(input)
}

pub(in crate::cmd) async fn whole_cluster(
    client: &Client,
    target: &mut dyn Target,
) -> Result<(), FetchError> {
    let loader = Loader::new(client, target);
    loader.load(initial_requests(&Subject::All)).await?;
    loader.load_node_events().await;
    loader.load_pools().await;
    loader.load_related(None).await
}

pub(in crate::cmd) async fn one_namespace(
    client: &Client,
    input: &mut Input,
    namespace: &str,
) -> Result<(), FetchError> {
    let loader = Loader::new(client, input);
    loader.load([cluster_scoped_requests(), namespaced_requests(Some(namespace))].concat()).await?;
    loader.load_installed_range().await;
    loader.load_node_events().await;
    loader.load_pools().await;
    loader.load_related(Some(namespace)).await?;
    loader
        .load_optional(loader.with_indexed_snapshot(|snapshot| other_namespace_requests(snapshot, namespace)))
        .await;
    Ok(())
}

/// Loads the cluster's objects in the namespaces that the manifests in `input` affect, and returns those namespaces. Services are loaded
/// from all namespaces, because the manifests may collide with or refer to any Service.
pub(in crate::cmd) async fn context_of_manifests(
    client: &Client,
    input: &mut Input,
) -> Result<BTreeSet<String>, FetchError> {
    let loader = Loader::new(client, input);
    loader.load(cluster_scoped_requests()).await?;
    loader.load_installed_range().await;
    loader.load_node_events().await;
    loader.load_pools().await;
    if let Fetched::Refused(reason) = loader.fetch(&ObjectRequest::all(Kind::Service, None)).await? {
        loader.target.lock().input().mark_related_missing("Services of other namespaces", reason);
    }
    if loader.target.lock().input().snapshot().has_policy_manifests() {
        // If the Namespaces' labels cannot be read, the report states that pool membership was not checked.
        let mut put = |item: Item<'_>| loader.put("", "Namespace", item);
        source::fetch(client, &Query::list(NAMESPACES), &mut put).await?;
    }
    let namespaces = loader.target.lock().input().namespaces();
    for namespace in &namespaces {
        loader.load(namespaced_requests(Some(namespace))).await?;
        loader.load_related(Some(namespace)).await?;
    }
    Ok(namespaces)
}

/// Passes the Deployments that show the installed node port range to `sink`. Few users may list them, and the range can be assumed, so a
/// failed request is not an error.
pub(in crate::cmd) async fn installed_range(client: &Client, mut sink: impl FnMut(&[u8])) {
    for (name, _) in installed::DEPLOYMENTS {
        let query = Query::list("/apis/apps/v1/deployments")
            .selected("fieldSelector", &format!("metadata.name={name}"));
        let mut add = |item: Item<'_>| {
            sink(item.json);
            Ok(())
        };
        match source::fetch(client, &query, &mut add).await {
            Ok(Fetched::Whole) => {}
            Ok(Fetched::NotFound | Fetched::Refused(_)) => return,
            Err(error) => return tracing::debug!(%error, "skipped an optional request"),
        }
    }
}

struct Loader<'a> {
    client: &'a Client,
    target: Mutex<&'a mut dyn Target>,
    progress: Progress,
}

impl<'a> Loader<'a> {
    fn new(client: &'a Client, target: &'a mut dyn Target) -> Self {
        Self { client, target: Mutex::new(target), progress: Progress::new("objects listed") }
    }

    fn put(&self, group: &str, kind: &str, item: Item<'_>) -> AddResult {
        self.progress.add(1);
        self.target.lock().put(Object::new(group, kind, item.json))
    }

    /// Indexes the snapshot's pods, and then calls `read` with the snapshot.
    fn with_indexed_snapshot<T>(&self, read: impl FnOnce(&Snapshot) -> T) -> T {
        let mut target = self.target.lock();
        target.input().snapshot().settle();
        read(target.input().snapshot())
    }

    async fn fetch(&self, query: &ObjectRequest) -> Result<Fetched, FetchError> {
        fetch(self.client, query, &mut |item| self.put(query.kind.group(), query.kind.name(), item)).await
    }

    async fn load(&self, queries: Vec<ObjectRequest>) -> Result<(), FetchError> {
        let results = try_join_all(queries.iter().map(|query| self.fetch(query))).await?;
        let mut target = self.target.lock();
        let snapshot = target.input().snapshot();
        for (query, fetched) in queries.iter().zip(results) {
            match fetched {
                Fetched::Whole => snapshot.mark_known(query.kind),
                Fetched::NotFound if query.is_one() => snapshot.mark_known(query.kind),
                Fetched::NotFound => snapshot.mark_missing(query.kind, Snapshot::NOT_SERVED),
                Fetched::Refused(reason) => snapshot.mark_missing(query.kind, reason),
            }
        }
        Ok(())
    }

    /// Loads objects that are needed only to improve a message. A failed request is not an error.
    async fn load_optional(&self, queries: Vec<ObjectRequest>) {
        for query in queries {
            if let Err(error) = self.fetch(&query).await {
                tracing::debug!(%error, "skipped an optional request");
            }
        }
    }

    async fn load_installed_range(&self) {
        installed_range(self.client, |json| self.target.lock().input().add_installed_range(json)).await;
    }

    /// Loads the Events that say which Nodes are silent.
    async fn load_node_events(&self) {
        let events = ObjectRequest::all(Kind::Event, Some("default"));
        self.load_optional(vec![events.selected("fieldSelector", "involvedObject.kind=Node")]).await;
    }

    /// Whether the server serves an API group. A 403 for a list does not prove that the group exists, because the server checks
    /// permissions before it looks up the group.
    async fn serves(&self, group: &str) -> bool {
        let query = Query::one("/apis", group);
        !matches!(source::fetch(self.client, &query, &mut |_: Item<'_>| Ok(())).await, Ok(Fetched::NotFound))
    }

    /// Loads the load balancer pools. It is common that a pool's CRD is missing or that the user may not list it, so neither is an error.
    async fn load_pools(&self) {
        let requests = pools::KINDS.map(|[group, version, kind, resource]| async move {
            let query = Query::list(format!("/apis/{group}/{version}/{resource}"));
            match source::fetch(self.client, &query, &mut |item: Item<'_>| self.put(group, kind, item)).await
            {
                Ok(Fetched::Whole | Fetched::NotFound) => {}
                Ok(Fetched::Refused(_)) if !self.serves(group).await => {}
                _ => self.target.lock().input().mark_pools_incomplete(),
            }
        });
        join_all(requests).await;
        self.look_for_announcers().await;
    }

    /// If any Service has the condition `Announced=True`, checks that an announcer pod exists. Announcers answer ARP and NDP for load
    /// balancer addresses.
    async fn look_for_announcers(&self) {
        if !self.target.lock().input().snapshot().expects_announcers() {
            return;
        }
        let query =
            ObjectRequest::all(Kind::Pod, None).selected("labelSelector", pools::ANNOUNCER_LABEL).names(1);
        let mut exists = false;
        let fetched = fetch(self.client, &query, &mut |_| {
            exists = true;
            Ok(())
        })
        .await;
        if matches!(fetched, Ok(Fetched::Whole)) && !exists {
            self.target.lock().input().mark_announcers_absent();
        }
    }

    /// Loads workloads, NetworkPolicies, the objects that refer to Services, the Namespace, and the Events of health checks.
    async fn load_related(&self, namespace: Option<&str>) -> Result<(), FetchError> {
        let namespace_path =
            namespace.map(|namespace| format!("/namespaces/{namespace}")).unwrap_or_default();
        let lists = RELATED_RESOURCES
            .into_iter()
            .chain(CLUSTER_SCOPED_REFERRERS.into_iter().filter(|_| namespace.is_none()))
            .map(|(group, kind, resource)| {
                (group, kind, Query::list(format!("/apis/{group}/v1{namespace_path}/{resource}")))
            });
        let namespaces =
            namespace.map_or_else(|| Query::list(NAMESPACES), |name| Query::one(NAMESPACES, name));
        let requests = lists.chain([("", "Namespace", namespaces)]).map(|(group, kind, query)| async move {
            let fetched =
                source::fetch(self.client, &query, &mut |item: Item<'_>| self.put(group, kind, item)).await;
            let is_extension = !matches!(group, "" | "apps" | "networking.k8s.io");
            let reason = match fetched {
                // A forbidden list of Namespaces is not recorded here. Only pools need Namespaces, and the snapshot itself reports when a
                // pool needs their labels.
                Ok(Fetched::Refused(reason))
                    if kind != "Namespace" && (!is_extension || self.serves(group).await) =>
                {
                    reason
                }
                // The server or the conversion webhook of an API extension may be down. The command must still work in that case.
                Err(error) if is_extension => error.to_string(),
                other => return other.map(drop),
            };
            self.target.lock().input().mark_related_missing(kind, reason);
            Ok(())
        });
        try_join_all(requests).await?;
        if self.target.lock().input().snapshot().has_health_checks() {
            let events = ObjectRequest::all(Kind::Event, namespace);
            self.load_optional(vec![events.selected("fieldSelector", "involvedObject.kind=EndpointSlice")])
                .await;
        }
        Ok(())
    }
}

fn cluster_scoped_requests() -> Vec<ObjectRequest> {
    let kinds = [
        Kind::Node,
        Kind::ServiceCidr,
        Kind::IpAddress,
        Kind::NodePort,
        Kind::NodePortRange,
        Kind::ServicePool,
    ];
    kinds.map(|kind| ObjectRequest::all(kind, None)).into()
}

fn namespaced_requests(namespace: Option<&str>) -> Vec<ObjectRequest> {
    let kinds = [Kind::Service, Kind::Pod, Kind::EndpointSlice, Kind::Endpoints];
    let events = CAUSE_EVENTS
        .map(|fields| ObjectRequest::all(Kind::Event, namespace).selected("fieldSelector", fields));
    kinds.into_iter().map(|kind| ObjectRequest::all(kind, namespace)).chain(events).collect()
}

/// Finds the Service selectors that match no pod in `namespace`. For each, returns a request that searches all namespaces for such pods.
fn other_namespace_requests(snapshot: &Snapshot, namespace: &str) -> Vec<ObjectRequest> {
    let namespace_index = snapshot.index.namespace(namespace).filter(|_| snapshot.knows(Kind::Pod));
    let names = namespace_index.into_iter().flat_map(|namespace_index| namespace_index.services.keys());
    let unmatched = names.filter(|name| snapshot.index.pods_of(namespace, name) == 0);
    let selectors: BTreeSet<String> =
        unmatched.filter_map(|name| snapshot.selector_of(namespace, name)).collect();
    let search = |selector: &String| {
        ObjectRequest::all(Kind::Pod, None)
            .selected("labelSelector", selector)
            .names(MAX_PODS_IN_OTHER_NAMESPACES)
    };
    selectors.iter().take(MAX_SEARCHES).map(search).collect()
}

/// The first requests for a subject, which are sent concurrently.
fn initial_requests(subject: &Subject) -> Vec<ObjectRequest> {
    let events_about =
        |kind: &str, name: &str| format!("involvedObject.kind={kind},involvedObject.name={name}");
    let range_requests = || [Kind::ServiceCidr, Kind::ServicePool].map(|kind| ObjectRequest::all(kind, None));
    match subject {
        Subject::Service { namespace, name } => {
            let in_namespace = Some(namespace.as_str());
            let label = format!("{}={name}", service_client::keys::SERVICE_NAME);
            let mut queries = vec![
                ObjectRequest::one(Kind::Service, in_namespace, name),
                ObjectRequest::all(Kind::Pod, in_namespace),
                ObjectRequest::all(Kind::EndpointSlice, in_namespace).selected("labelSelector", &label),
                ObjectRequest::one(Kind::Endpoints, in_namespace, name),
                ObjectRequest::all(Kind::Node, None),
                ObjectRequest::all(Kind::Event, in_namespace)
                    .selected("fieldSelector", &format!("involvedObject.name={name}")),
                ObjectRequest::all(Kind::NodePortRange, None),
            ];
            queries.extend(range_requests());
            queries
        }
        Subject::Selected { kind: Kind::Service, namespace, .. } => {
            let in_namespace = Some(namespace.as_str());
            let namespaced_kinds =
                [Kind::Service, Kind::Pod, Kind::EndpointSlice, Kind::Endpoints, Kind::Event];
            let mut queries: Vec<ObjectRequest> =
                namespaced_kinds.map(|kind| ObjectRequest::all(kind, in_namespace)).into();
            let cluster_scoped_kinds = [Kind::Node, Kind::NodePortRange, Kind::IpAddress, Kind::NodePort];
            queries.extend(cluster_scoped_kinds.map(|kind| ObjectRequest::all(kind, None)));
            queries.extend(range_requests());
            queries
        }
        Subject::Selected { namespace, .. } => {
            let namespaced_kinds = [Kind::Service, Kind::Pod, Kind::EndpointSlice, Kind::Event];
            let mut queries: Vec<ObjectRequest> =
                namespaced_kinds.map(|kind| ObjectRequest::all(kind, Some(namespace))).into();
            queries.push(ObjectRequest::all(Kind::Node, None));
            queries
        }
        Subject::Pod { namespace, name } => {
            let in_namespace = Some(namespace.as_str());
            vec![
                ObjectRequest::all(Kind::Service, in_namespace),
                ObjectRequest::all(Kind::Pod, in_namespace),
                ObjectRequest::all(Kind::EndpointSlice, in_namespace),
                ObjectRequest::all(Kind::Node, None),
                ObjectRequest::all(Kind::Event, in_namespace)
                    .selected("fieldSelector", &events_about("Pod", name)),
            ]
        }
        Subject::Slice { namespace, name } => {
            let in_namespace = Some(namespace.as_str());
            vec![
                ObjectRequest::all(Kind::Service, in_namespace),
                ObjectRequest::all(Kind::Pod, in_namespace),
                ObjectRequest::all(Kind::EndpointSlice, in_namespace),
                ObjectRequest::all(Kind::Endpoints, in_namespace),
                ObjectRequest::all(Kind::Node, None),
                ObjectRequest::all(Kind::Event, in_namespace)
                    .selected("fieldSelector", &events_about("EndpointSlice", name)),
            ]
        }
        Subject::Address(ip) => {
            let mut queries = vec![
                ObjectRequest::one(Kind::IpAddress, None, &ip.to_string()),
                ObjectRequest::all(Kind::Service, None),
                ObjectRequest::all(Kind::Pod, None).selected("fieldSelector", &format!("status.podIP={ip}")),
                ObjectRequest::all(Kind::Node, None),
            ];
            queries.extend(range_requests());
            queries
        }
        Subject::NodePort(_) => [Kind::Service, Kind::NodePort, Kind::NodePortRange, Kind::ServicePool]
            .map(|kind| ObjectRequest::all(kind, None))
            .into(),
        Subject::Cidr(name) => vec![
            ObjectRequest::all(Kind::ServiceCidr, None),
            ObjectRequest::all(Kind::IpAddress, None),
            ObjectRequest::all(Kind::Service, None),
            ObjectRequest::all(Kind::Node, None),
            ObjectRequest::all(Kind::Event, None)
                .selected("fieldSelector", &events_about("ServiceCIDR", name)),
        ],
        Subject::Range { .. } => range::USAGE_KINDS.map(|kind| ObjectRequest::all(kind, None)).into(),
        Subject::All => [cluster_scoped_requests(), namespaced_requests(None)].concat(),
    }
}

/// Returns the requests that can be built only once the Service is loaded. The first list has the required requests, for IPAddress and
/// NodePort objects. The second list has the optional requests, such as the request for the warning Events of the Service's pods.
fn follow_up_requests(snapshot: &Snapshot) -> (Vec<ObjectRequest>, Vec<ObjectRequest>) {
    let (mut required, mut optional) = (Vec::new(), Vec::new());
    let Subject::Service { namespace, name } = snapshot.subject() else { return (required, optional) };
    if snapshot.is_pending(namespace, name) {
        // Only the allocations of the whole cluster show whether a range is full.
        required.extend([Kind::IpAddress, Kind::NodePort].map(|kind| ObjectRequest::all(kind, None)));
        optional.push(ObjectRequest::all(Kind::Service, None));
    } else {
        let (addresses, ports) = snapshot.values_of(namespace, name);
        required
            .extend(addresses.iter().map(|ip| ObjectRequest::one(Kind::IpAddress, None, &ip.to_string())));
        required.extend(ports.iter().map(|port| ObjectRequest::one(Kind::NodePort, None, &port.to_string())));
    }
    let namespace_index = snapshot.index.namespace(namespace);
    if namespace_index.is_some_and(|namespace_index| namespace_index.pods.pods_of(name).any(|pod| !pod.ready))
    {
        optional.extend(CAUSE_EVENTS.map(|fields| {
            ObjectRequest::all(Kind::Event, Some(namespace))
                .selected("fieldSelector", &format!("involvedObject.kind=Pod,{fields}"))
        }));
    }
    if snapshot.selector_of(namespace, name).is_some() && snapshot.index.pods_of(namespace, name) == 0 {
        let events = ObjectRequest::all(Kind::Event, Some(namespace));
        optional.push(events.selected("fieldSelector", "reason=FailedCreate"));
    }
    (required, optional)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use http::{Request, Response};
    use kube::client::Body;
    use serde_json::{Value, json};
    use service_controllers_diagnostics::explain::{Settings, service};
    use tower::service_fn;

    use super::*;

    type RequestLog = Arc<Mutex<Vec<String>>>;

    /// A fake server with one Service and two pods. It denies access to Nodes and does not have this project's CRDs.
    fn respond(path: &str) -> (u16, Value) {
        let pod = |name: &str, tier: &str| {
            json!({"metadata": {"name": name, "namespace": "demo", "labels": {"app": "web", "tier": tier}},
                "spec": {"nodeName": "n1"}, "status": {"podIPs": [{"ip": "10.1.0.1"}], "conditions": [{"type": "Ready", "status": "True"}]}})
        };
        let list = |kind: &str, items: Value| json!({"kind": kind, "apiVersion": "v1", "metadata": {}, "items": items});
        match path {
            "/api/v1/namespaces/demo/services/web" => (
                200,
                json!({"kind": "Service", "apiVersion": "v1", "metadata": {"name": "web", "namespace": "demo"}, "spec": {
                    "clusterIP": "10.96.0.9", "clusterIPs": ["10.96.0.9"], "ipFamilies": ["IPv4"],
                    "selector": {"app": "web", "tier": "x"}, "ports": [{"port": 80}]}}),
            ),
            "/api/v1/namespaces/demo/services" => {
                (200, list("ServiceList", json!([respond("/api/v1/namespaces/demo/services/web").1])))
            }
            "/api/v1/namespaces/demo/pods" => (200, list("PodList", json!([pod("a", "x"), pod("b", "y")]))),
            "/api/v1/nodes" => (403, json!({"kind": "Status", "message": "nodes is forbidden"})),
            path if path.contains("service-control-plane.io") || path.contains("/services/") => {
                (404, json!({"kind": "Status", "message": "not found"}))
            }
            _ => (200, list("List", json!([]))),
        }
    }

    fn client(requested: &RequestLog) -> Client {
        let requested = Arc::clone(requested);
        let server = service_fn(move |request: Request<Body>| {
            let path = request.uri().path().to_owned();
            let (code, body) = respond(&path);
            // Each of our Deployments is requested by its name.
            let name =
                request.uri().query().filter(|query| query.contains("name%3Dservice%2D")).unwrap_or_default();
            requested.lock().push(path + name);
            let response = Response::builder().status(code).body(Body::from(body.to_string().into_bytes()));
            async move { response }
        });
        Client::new(server, "default")
    }

    fn subject(name: &str) -> Subject {
        Subject::Service { namespace: "demo".into(), name: name.into() }
    }

    #[tokio::test]
    async fn each_kind_is_requested_once_and_forbidden_kinds_are_reported() {
        let requested = RequestLog::default();
        let snapshot = from_server(&client(&requested), subject("web")).await.unwrap().finish(0);
        let found = service(&snapshot, "demo", "web", &Settings::default()).unwrap();
        let pods: Vec<(&str, String)> =
            found.pods.iter().map(|pod| (pod.name.as_str(), pod.reason.to_string())).collect();
        assert_eq!(pods, [("a", "Ready".to_owned())]);
        assert_eq!(found.near_misses[0].pods.first, ["b"]);
        let unknown: Vec<(&str, &str)> = found.unknown.iter().map(|u| (u.kind, u.why.as_str())).collect();
        assert!(unknown.contains(&("Node", "nodes is forbidden")), "{unknown:?}");
        assert!(unknown.contains(&("ServicePool", "the server does not have this kind")), "{unknown:?}");
        let mut requested = requested.lock().clone();
        let request_count = requested.len();
        requested.sort();
        requested.dedup();
        assert_eq!(requested.len(), request_count, "{requested:?}");
        assert!(requested.contains(&"/apis/networking.k8s.io/v1/ipaddresses/10.96.0.9".to_owned()));
        assert!(!requested.iter().any(|path| path == "/api/v1/pods"), "{requested:?}");
    }

    #[tokio::test]
    async fn each_kind_is_requested_once_for_a_label_selector() {
        for kind in [Kind::Service, Kind::Pod] {
            let requested = RequestLog::default();
            let selector = service_api::labels::Selector::parse("app=web").unwrap();
            let subject = Subject::Selected { kind, namespace: "demo".into(), selector };
            let snapshot = from_server(&client(&requested), subject).await.unwrap().finish(0);
            let expected = if kind == Kind::Pod { ["a", "b"].as_slice() } else { &[] };
            assert_eq!(snapshot.selected(), expected);
            let mut requested = requested.lock().clone();
            let request_count = requested.len();
            requested.sort();
            requested.dedup();
            assert_eq!(requested.len(), request_count, "{requested:?}");
        }
    }

    #[tokio::test]
    async fn similar_names_are_loaded_for_a_missing_service() {
        let snapshot = from_server(&client(&RequestLog::default()), subject("wbe")).await.unwrap().finish(0);
        assert_eq!(
            service_controllers_diagnostics::explain::near_names(&snapshot, snapshot.subject()),
            ["web"]
        );
    }
}
