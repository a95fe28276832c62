//! Loads the objects for `check`, `explain`, `simulate` and the web UI, from files or from a server.
//!
//! Each kind is listed once, and only in one namespace if possible. A kind that the user may not list is recorded as unknown.
//!
//! The objects are collected in an `Input`, which contains a `Snapshot`. The subject is the object or set of objects to explain.

use std::collections::BTreeSet;
use std::path::PathBuf;

use kube::Client;
use service_api::keys::{MANAGED_BY, SERVICE_NAME, SLICE_MANAGER};
use service_client::objects::ObjectKind;
use service_findings::explain::{Snapshot, Subject, kind::KINDS, pools, range};
use service_findings::input::{Input, OTHER_SERVICES, Object};

use crate::input::{DumpError, FetchError, Fetched, Item, Query, Summary, fetch, fetch_all, read_all};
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
pub(crate) trait Target {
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
pub(crate) fn read(
    files: &[PathBuf],
    sink: &mut dyn FnMut(Object<'_>) -> AddResult,
) -> Result<Summary, DumpError> {
    read_all(files, &mut |item| with_location(item, sink))
}

/// Passes an object of a file to `sink`, with its location.
pub(crate) fn with_location(item: Item<'_>, sink: &mut dyn FnMut(Object<'_>) -> AddResult) -> AddResult {
    sink(
        Object::new(item.group, item.kind, item.json)
            .at(item.file, item.line, &|field| item.line_of(field))
            .merged_at(item.merged_at()),
    )
}

/// Reads files that represent a whole cluster.
pub(crate) fn from_files(snapshot: Snapshot, namespace: &str, files: &[PathBuf]) -> Result<Input, DumpError> {
    let mut input = Input::new(snapshot, namespace);
    add_files(&mut input, files)?;
    Ok(input)
}

pub(crate) fn add_files(target: &mut dyn Target, files: &[PathBuf]) -> Result<(), DumpError> {
    let summary = read(files, &mut |object| target.put(object))?;
    record_covered_kinds(target.input(), &summary);
    Ok(())
}

/// Records which kinds the files cover. A kind is covered if the files show all of the cluster's objects of that kind.
pub(crate) fn record_covered_kinds(input: &mut Input, summary: &Summary) {
    for kind in KINDS {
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
fn is_relevant(subject: &Subject, kind: ObjectKind) -> bool {
    match subject {
        Subject::Service { .. } | Subject::Selected { kind: ObjectKind::Services, .. } => true,
        Subject::Pod { .. } | Subject::Slice { .. } | Subject::Selected { .. } => matches!(
            kind,
            ObjectKind::Services
                | ObjectKind::Pods
                | ObjectKind::Nodes
                | ObjectKind::Slices
                | ObjectKind::Endpoints
                | ObjectKind::Events
        ),
        Subject::Address(_) => matches!(
            kind,
            ObjectKind::Services
                | ObjectKind::Pods
                | ObjectKind::Addresses
                | ObjectKind::Cidrs
                | ObjectKind::Pools
        ),
        Subject::NodePort(_) => {
            matches!(
                kind,
                ObjectKind::Services | ObjectKind::NodePorts | ObjectKind::NodePortRanges | ObjectKind::Pools
            )
        }
        Subject::Cidr(_) => {
            matches!(
                kind,
                ObjectKind::Services
                    | ObjectKind::Nodes
                    | ObjectKind::Addresses
                    | ObjectKind::Cidrs
                    | ObjectKind::Events
            )
        }
        Subject::Range { .. } => range::USAGE_KINDS.contains(&kind),
        Subject::All => kind != ObjectKind::Events,
    }
}

/// Loads what an explanation of `subject` needs.
pub(crate) async fn from_server(client: &Client, subject: Subject) -> Result<Input, FetchError> {
    let mut input = Input::new(Snapshot::of_server(subject.clone()), "default");
    input.snapshot().keep_service_details();
    let mut loader = Loader::new(client, &mut input);
    let is_about_services = matches!(
        subject,
        Subject::Service { .. } | Subject::Selected { kind: ObjectKind::Services, .. } | Subject::All
    );
    loader.load(&initial_requests(&subject)).await?;
    if is_relevant(&subject, ObjectKind::NodePortRanges) {
        loader.load_published_range().await;
    }
    match subject {
        Subject::Address(_) => {
            // The EndpointSlice controller's slices are skipped, because they list only pods, and the matching pods are already loaded.
            let custom = format!("{MANAGED_BY}!={SLICE_MANAGER}");
            loader
                .load_optional([Query::of(ObjectKind::Slices, None).selected("labelSelector", &custom)])
                .await;
            loader.load_pools().await;
        }
        Subject::NodePort(_) | Subject::Cidr(_) | Subject::Range { .. } => {}
        _ => loader.load_node_events().await,
    }
    if is_about_services {
        loader.load_pools().await;
        loader.load_related(subject.namespace()).await?;
        if let Subject::Service { namespace, .. } = &subject
            && let Ok(Fetched::Whole) = loader.fetch(&Query::of(ObjectKind::Services, Some(namespace))).await
        {
            loader.snapshot().mark_other_services_known();
        }
        let (required, optional) = follow_up_requests(loader.indexed_snapshot());
        loader.load(&required).await?;
        loader.load_optional(optional).await;
        if let Some(namespace) = subject.namespace() {
            loader.search_other_namespaces(namespace).await;
        }
    }
    Ok(input)
}

pub(crate) async fn whole_cluster(client: &Client, target: &mut dyn Target) -> Result<(), FetchError> {
    let mut loader = Loader::new(client, target);
    loader.load(&initial_requests(&Subject::All)).await?;
    loader.load_published_range().await;
    loader.load_node_events().await;
    loader.load_pools().await;
    loader.load_related(None).await
}

pub(crate) async fn one_namespace(
    client: &Client,
    input: &mut Input,
    namespace: &str,
) -> Result<(), FetchError> {
    let mut loader = Loader::new(client, input);
    loader.load(&[cluster_scoped_requests(), namespaced_requests(Some(namespace))].concat()).await?;
    loader.load_published_range().await;
    loader.load_node_events().await;
    loader.load_pools().await;
    loader.load_related(Some(namespace)).await?;
    loader.search_other_namespaces(namespace).await;
    Ok(())
}

/// Loads the cluster's objects in the namespaces that the manifests in `input` affect, and returns those namespaces. Services are loaded
/// from all namespaces, because the manifests may collide with or refer to any Service.
pub(crate) async fn context_of_manifests(
    client: &Client,
    input: &mut Input,
) -> Result<BTreeSet<String>, FetchError> {
    let mut loader = Loader::new(client, input);
    loader.load(&cluster_scoped_requests()).await?;
    loader.load_published_range().await;
    loader.load_node_events().await;
    loader.load_pools().await;
    if let Fetched::Refused(reason) = loader.fetch(&Query::of(ObjectKind::Services, None)).await? {
        loader.target.input().mark_related_missing(OTHER_SERVICES, reason);
    }
    if loader.snapshot().has_policy_manifests() {
        // If the Namespaces' labels cannot be read, the report states that pool membership was not checked.
        loader.fetch(&Query::list(NAMESPACES)).await?;
    }
    let namespaces = loader.target.input().namespaces();
    for namespace in &namespaces {
        loader.load(&namespaced_requests(Some(namespace))).await?;
        loader.load_related(Some(namespace)).await?;
    }
    Ok(namespaces)
}

/// The requests for the kinds of [`pools::KINDS`], in that order.
pub(crate) fn pool_requests() -> [Query; pools::KINDS.len()] {
    pools::KINDS
        .map(|[group, version, _, resource]| Query::list(format!("/apis/{group}/{version}/{resource}")))
}

struct Loader<'a> {
    client: &'a Client,
    target: &'a mut dyn Target,
    progress: Progress,
}

impl<'a> Loader<'a> {
    fn new(client: &'a Client, target: &'a mut dyn Target) -> Self {
        Self { client, target, progress: Progress::new("objects listed") }
    }

    fn snapshot(&mut self) -> &mut Snapshot {
        self.target.input().snapshot()
    }

    /// Indexes the snapshot's pods, and returns the snapshot.
    fn indexed_snapshot(&mut self) -> &Snapshot {
        self.snapshot().settle();
        self.snapshot()
    }

    fn put(&mut self, item: Item<'_>) -> AddResult {
        self.progress.add(1);
        self.target.put(Object::new(item.group, item.kind, item.json))
    }

    async fn fetch(&mut self, query: &Query) -> Result<Fetched, FetchError> {
        fetch(self.client, query, &mut |item: Item<'_>| self.put(item)).await
    }

    async fn fetch_all(&mut self, queries: &[Query]) -> Vec<Result<Fetched, FetchError>> {
        fetch_all(self.client, queries, |item| self.put(item)).await
    }

    /// Loads objects, and records whether their kinds are known.
    async fn load(&mut self, queries: &[Query]) -> Result<(), FetchError> {
        for (query, fetched) in queries.iter().zip(self.fetch_all(queries).await) {
            let (Some(kind), fetched) = (query.kind(), fetched?) else { continue };
            match fetched {
                Fetched::Whole => self.snapshot().mark_known(kind),
                Fetched::NotFound if query.is_one() => self.snapshot().mark_known(kind),
                Fetched::NotFound => self.snapshot().mark_missing(kind, Snapshot::NOT_SERVED),
                Fetched::Refused(reason) => self.snapshot().mark_missing(kind, reason),
            }
        }
        Ok(())
    }

    /// Loads objects that are needed only to improve a message. A failed request is not an error.
    async fn load_optional(&mut self, queries: impl IntoIterator<Item = Query>) {
        for query in queries {
            if let Err(error) = self.fetch(&query).await {
                tracing::debug!(%error, "skipped an optional request");
            }
        }
    }

    async fn load_published_range(&mut self) {
        crate::installation::find_node_port_range(self.client, self.target.input().published_range()).await;
    }

    /// Loads the Events that say which Nodes are silent.
    async fn load_node_events(&mut self) {
        self.load_optional([events(Some("default"), "involvedObject.kind=Node")]).await;
    }

    /// Finds the Service selectors that match no pod in `namespace`, and searches all namespaces for such pods.
    async fn search_other_namespaces(&mut self, namespace: &str) {
        let snapshot = self.indexed_snapshot();
        let namespace_index =
            snapshot.index.namespace(namespace).filter(|_| snapshot.knows(ObjectKind::Pods));
        let names = namespace_index.into_iter().flat_map(|namespace_index| namespace_index.services.keys());
        let unmatched = names.filter(|name| snapshot.index.pods_of(namespace, name) == 0);
        let selectors: BTreeSet<String> =
            unmatched.filter_map(|name| snapshot.selector_of(namespace, name)).collect();
        let search = |selector: String| pod_names(&selector, MAX_PODS_IN_OTHER_NAMESPACES);
        self.load_optional(selectors.into_iter().take(MAX_SEARCHES).map(search)).await;
        // A pod that was found may have a Service of its own.
        let others = self.indexed_snapshot().index.namespaces.keys().filter(|other| ***other != *namespace);
        let services = match others.collect::<Vec<_>>()[..] {
            [] => None,
            [only] => Some(Query::of(ObjectKind::Services, Some(only))),
            _ => Some(Query::of(ObjectKind::Services, None)),
        };
        self.load_optional(services).await;
    }

    /// Whether the server serves an API group. A 403 for a list does not prove that the group exists, because the server checks
    /// permissions before it looks up the group.
    async fn serves(&self, group: &str) -> bool {
        let query = Query::one("/apis", group);
        !matches!(fetch(self.client, &query, &mut |_: Item<'_>| Ok(())).await, Ok(Fetched::NotFound))
    }

    /// Loads the load balancer pools. It is common that a pool's CRD is missing or that the user may not list it, so neither is an error.
    async fn load_pools(&mut self) {
        for ([group, ..], fetched) in pools::KINDS.into_iter().zip(self.fetch_all(&pool_requests()).await) {
            match fetched {
                Ok(Fetched::Whole | Fetched::NotFound) => {}
                Ok(Fetched::Refused(_)) if !self.serves(group).await => {}
                _ => self.target.input().mark_pools_incomplete(),
            }
        }
        self.look_for_announcers().await;
    }

    /// If any Service has the condition `Announced=True`, checks that an announcer pod exists. Announcers answer ARP and NDP for load
    /// balancer addresses.
    async fn look_for_announcers(&mut self) {
        if !self.snapshot().expects_announcers() {
            return;
        }
        let mut exists = false;
        let mut record = |_: Item<'_>| {
            exists = true;
            Ok(())
        };
        let fetched = fetch(self.client, &pod_names(pools::ANNOUNCER_LABEL, 1), &mut record).await;
        if matches!(fetched, Ok(Fetched::Whole)) && !exists {
            self.target.input().mark_announcers_absent();
        }
    }

    /// Loads workloads, NetworkPolicies, the objects that refer to Services, the Namespace, and the Events of health checks.
    async fn load_related(&mut self, namespace: Option<&str>) -> Result<(), FetchError> {
        let namespace_path = namespace.map_or_default(|namespace| format!("/namespaces/{namespace}"));
        let namespaces =
            namespace.map_or_else(|| Query::list(NAMESPACES), |name| Query::one(NAMESPACES, name));
        let (kinds, queries): (Vec<_>, Vec<_>) = RELATED_RESOURCES
            .into_iter()
            .chain(CLUSTER_SCOPED_REFERRERS.into_iter().filter(|_| namespace.is_none()))
            .map(|(group, kind, resource)| {
                ((group, kind), Query::list(format!("/apis/{group}/v1{namespace_path}/{resource}")))
            })
            .chain([(("", "Namespace"), namespaces)])
            .unzip();
        for ((group, kind), fetched) in kinds.into_iter().zip(self.fetch_all(&queries).await) {
            let is_extension = !matches!(group, "" | "apps" | "networking.k8s.io");
            let reason = match fetched {
                // A forbidden list of Namespaces is not recorded here. Only pools need Namespaces, and the snapshot itself reports when a
                // pool needs their labels.
                Ok(Fetched::Refused(reason))
                    if kind != "Namespace" && (!is_extension || self.serves(group).await) =>
                {
                    reason
                }
                Ok(_) => continue,
                // The server or the conversion webhook of an API extension may be down. The command must still work in that case.
                Err(error) if is_extension => error.to_string(),
                Err(error) => return Err(error),
            };
            self.target.input().mark_related_missing(kind, reason);
        }
        if self.snapshot().has_health_checks() {
            self.load_optional([events(namespace, "involvedObject.kind=EndpointSlice")]).await;
        }
        Ok(())
    }
}

/// One list request for each kind.
fn lists(kinds: &[ObjectKind], namespace: Option<&str>) -> Vec<Query> {
    kinds.iter().map(|kind| Query::of(*kind, namespace)).collect()
}

fn events(namespace: Option<&str>, fields: &str) -> Query {
    Query::of(ObjectKind::Events, namespace).selected("fieldSelector", fields)
}

/// Requests the metadata of at most `limit` pods, from all namespaces.
fn pod_names(selector: &str, limit: usize) -> Query {
    Query::of(ObjectKind::Pods, None).selected("labelSelector", selector).metadata().first(limit)
}

fn cluster_scoped_requests() -> Vec<Query> {
    use ObjectKind::{Addresses, Cidrs, NodePortRanges, NodePorts, Nodes, Pools};
    lists(&[Nodes, Cidrs, Addresses, NodePorts, NodePortRanges, Pools], None)
}

fn namespaced_requests(namespace: Option<&str>) -> Vec<Query> {
    let mut queries = lists(
        &[ObjectKind::Services, ObjectKind::Pods, ObjectKind::Slices, ObjectKind::Endpoints],
        namespace,
    );
    queries.extend(CAUSE_EVENTS.map(|fields| events(namespace, fields)));
    queries
}

/// The first requests for a subject, which are sent concurrently.
fn initial_requests(subject: &Subject) -> Vec<Query> {
    use ObjectKind::{
        Addresses, Cidrs, Endpoints, Events, NodePortRanges, NodePorts, Nodes, Pods, Pools, Services, Slices,
    };
    let namespace = subject.namespace();
    let (in_namespace, in_cluster) = (|kinds| lists(kinds, namespace), |kinds| lists(kinds, None));
    let events_about = |kind: &str, name: &str| {
        vec![events(namespace, &format!("involvedObject.kind={kind},involvedObject.name={name}"))]
    };
    match subject {
        Subject::Service { name, .. } => {
            let own = vec![
                Query::named(Services, namespace, name),
                Query::of(Pods, namespace),
                Query::of(Slices, namespace).selected("labelSelector", &format!("{SERVICE_NAME}={name}")),
                Query::named(Endpoints, namespace, name),
                events(namespace, &format!("involvedObject.name={name}")),
            ];
            [own, in_cluster(&[Nodes, NodePortRanges, Cidrs, Pools])].concat()
        }
        Subject::Selected { kind: Services, .. } => {
            [in_namespace(&[Services, Pods, Slices, Endpoints, Events]), cluster_scoped_requests()].concat()
        }
        Subject::Selected { .. } => {
            [in_namespace(&[Services, Pods, Slices, Events]), in_cluster(&[Nodes])].concat()
        }
        Subject::Pod { name, .. } => {
            [in_namespace(&[Services, Pods, Slices]), in_cluster(&[Nodes]), events_about("Pod", name)]
                .concat()
        }
        Subject::Slice { name, .. } => {
            let objects = in_namespace(&[Services, Pods, Slices, Endpoints]);
            [objects, in_cluster(&[Nodes]), events_about("EndpointSlice", name)].concat()
        }
        Subject::Address(ip) => {
            let own = vec![
                Query::named(Addresses, None, &ip.to_string()),
                Query::of(Pods, None).selected("fieldSelector", &format!("status.podIP={ip}")),
            ];
            [own, in_cluster(&[Services, Nodes, Cidrs, Pools])].concat()
        }
        Subject::NodePort(_) => in_cluster(&[Services, NodePorts, NodePortRanges, Pools]),
        Subject::Cidr(name) => {
            [in_cluster(&[Cidrs, Addresses, Services, Nodes]), events_about("ServiceCIDR", name)].concat()
        }
        Subject::Range { .. } => in_cluster(&range::USAGE_KINDS),
        Subject::All => [cluster_scoped_requests(), namespaced_requests(None)].concat(),
    }
}

/// Returns the requests that can be built only once the Service is loaded. The first list has the required requests, for IPAddress and
/// NodePort objects. The second list has the optional requests, such as the request for the warning Events of the Service's pods.
fn follow_up_requests(snapshot: &Snapshot) -> (Vec<Query>, Vec<Query>) {
    let (mut required, mut optional) = (Vec::new(), Vec::new());
    let Subject::Service { namespace, name } = snapshot.subject() else { return (required, optional) };
    if snapshot.is_pending(namespace, name) {
        // Only the allocations of the whole cluster show whether a range is full.
        required.extend(lists(&[ObjectKind::Addresses, ObjectKind::NodePorts], None));
        optional.push(Query::of(ObjectKind::Services, None));
    } else {
        let (addresses, ports) = snapshot.values_of(namespace, name);
        required
            .extend(addresses.iter().map(|ip| Query::named(ObjectKind::Addresses, None, &ip.to_string())));
        required
            .extend(ports.iter().map(|port| Query::named(ObjectKind::NodePorts, None, &port.to_string())));
    }
    let namespace_index = snapshot.index.namespace(namespace);
    if namespace_index.is_some_and(|namespace_index| namespace_index.pods.pods_of(name).any(|pod| !pod.ready))
    {
        optional.extend(
            CAUSE_EVENTS.map(|fields| events(Some(namespace), &format!("involvedObject.kind=Pod,{fields}"))),
        );
    }
    if snapshot.selector_of(namespace, name).is_some() && snapshot.index.pods_of(namespace, name) == 0 {
        optional.push(events(Some(namespace), "reason=FailedCreate"));
    }
    (required, optional)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use http::{Request, Response};
    use kube::client::Body;
    use parking_lot::Mutex;
    use serde_json::{Value, json};
    use service_findings::explain::{Settings, service};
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
        for kind in [ObjectKind::Services, ObjectKind::Pods] {
            let requested = RequestLog::default();
            let selector = service_api::labels::Selector::parse("app=web").unwrap();
            let subject = Subject::Selected { kind, namespace: "demo".into(), selector };
            let snapshot = from_server(&client(&requested), subject).await.unwrap().finish(0);
            let expected = if kind == ObjectKind::Pods { ["a", "b"].as_slice() } else { &[] };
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
        assert_eq!(service_findings::explain::near_names(&snapshot, snapshot.subject()), ["web"]);
    }
}
