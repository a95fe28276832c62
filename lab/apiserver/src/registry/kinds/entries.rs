//! The table of kinds, in the order in which API discovery lists them.

use std::sync::{Arc, LazyLock};

use serde_json::Value;
use service_api::crds;

use super::crd::Crd;
use super::event::{from_events_v1, to_events_v1};
use super::generic::Generic;
use super::pod_owner::PodOwner;
use super::workload::{apply_scale, scale_of};
use super::{
    configmap::ConfigMap, deployment::Deployment, endpoints::Endpoints, endpointslice::EndpointSlice,
    event::Event, ipaddress::IPAddress, lease::Lease, namespace::Namespace, node::Node, nodeport::NodePort,
    nodeportrange::NodePortRange, pod::Pod, replicaset::ReplicaSet, secret::Secret, service::Service,
    serviceaccount::ServiceAccount, servicecidr::ServiceCIDR, servicepool::ServicePool,
};
use crate::registry::resource_info::{
    Representation, ResourceInfo, Review, Scope, SelectableField, SubresourceInfo, Verb,
};
use crate::registry::strategy::{Plain, Strategy, Subresource};
use crate::registry::table::table_of;
use crate::schema::{self, StoredKind};

/// Returns all kinds. The index of an entry is its `ResourceId`.
pub(crate) fn entries() -> Vec<ResourceInfo> {
    let mut entries = stored_kinds();
    entries.extend(reviews());
    entries.extend(GENERIC_KINDS.iter().map(|(kind, singular)| generic(kind, singular)));
    entries
}

/// The kinds in the OpenAPI documents. LoadBalancerPool is served through its CRD, but its schema is built in.
pub(crate) fn documented() -> Vec<ResourceInfo> {
    let project_group = Group { group: crds::GROUP, version: crds::VERSION };
    let strategy = Generic { namespaced: false, has_status: true };
    let pool = project_group.kind("LoadBalancerPool", "loadbalancerpools", "loadbalancerpool", strategy);
    let mut entries = entries();
    entries.push(pool.cluster_scoped().subresources(&[SubresourceInfo::STATUS]));
    entries
}

/// The kinds that use the generic strategy, each with its singular name.
static GENERIC_KINDS: LazyLock<Vec<(StoredKind, String)>> = LazyLock::new(|| {
    schema::stored_kinds().iter().map(|kind| (kind.clone(), kind.kind.to_lowercase())).collect()
});

fn generic(stored: &StoredKind, singular: &'static str) -> ResourceInfo {
    let StoredKind { group, version, kind, resource, short_names, namespaced, .. } = *stored;
    let has_status =
        schema::find(group, version, kind).is_some_and(|schema| schema.root().field("status").is_some());
    let info = Group { group, version }
        .kind(kind, resource, singular, Generic { namespaced, has_status })
        .with_short_names(short_names)
        .subresources(if has_status { &[SubresourceInfo::STATUS] } else { &[] });
    let info = if namespaced { info } else { info.cluster_scoped() };
    match kind {
        "StatefulSet" => info
            .with_strategy(PodOwner::StatefulSet)
            .in_category_all()
            .subresources(&[SCALE, SubresourceInfo::STATUS]),
        "DaemonSet" => info.with_strategy(PodOwner::DaemonSet).in_category_all(),
        "Job" => info.with_strategy(PodOwner::Job).in_category_all(),
        "CronJob" | "HorizontalPodAutoscaler" | "ReplicationController" => info.in_category_all(),
        "CustomResourceDefinition" => info.with_strategy(Crd),
        _ => info,
    }
}

/// The review kinds, which are evaluated and not stored.
fn reviews() -> [ResourceInfo; 6] {
    let authentication = Group { group: "authentication.k8s.io", version: "v1" };
    let authorization = Group { group: "authorization.k8s.io", version: "v1" };
    [
        authentication
            .kind("SelfSubjectReview", "selfsubjectreviews", "selfsubjectreview", Plain)
            .cluster_scoped()
            .review(Review::SelfSubject),
        authentication
            .kind("TokenReview", "tokenreviews", "tokenreview", Plain)
            .cluster_scoped()
            .review(Review::Token),
        authorization
            .kind("LocalSubjectAccessReview", "localsubjectaccessreviews", "localsubjectaccessreview", Plain)
            .review(Review::LocalSubjectAccess),
        authorization
            .kind("SelfSubjectAccessReview", "selfsubjectaccessreviews", "selfsubjectaccessreview", Plain)
            .cluster_scoped()
            .review(Review::SelfSubjectAccess),
        authorization
            .kind("SelfSubjectRulesReview", "selfsubjectrulesreviews", "selfsubjectrulesreview", Plain)
            .cluster_scoped()
            .review(Review::SelfSubjectRules),
        authorization
            .kind("SubjectAccessReview", "subjectaccessreviews", "subjectaccessreview", Plain)
            .cluster_scoped()
            .review(Review::SubjectAccess),
    ]
}

fn stored_kinds() -> Vec<ResourceInfo> {
    let core = Group { group: "", version: "v1" };
    let apps = Group { group: "apps", version: "v1" };
    let networking = Group { group: "networking.k8s.io", version: "v1" };
    let project_group = Group { group: crds::GROUP, version: crds::VERSION };
    vec![
        core.kind("ConfigMap", "configmaps", "configmap", ConfigMap).with_short_names(&["cm"]),
        core.kind("Endpoints", "endpoints", "endpoints", Endpoints).with_short_names(&["ep"]),
        core.kind("Event", "events", "event", Event).with_short_names(&["ev"]).fields(EVENT_FIELDS),
        core.kind("Namespace", "namespaces", "namespace", Namespace)
            .with_short_names(&["ns"])
            .cluster_scoped()
            .verbs(Verb::NO_DELETE_COLLECTION)
            .subresources(&[FINALIZE, SubresourceInfo::STATUS])
            .fields(NAMESPACE_FIELDS),
        core.kind("Node", "nodes", "node", Node)
            .with_short_names(&["no"])
            .cluster_scoped()
            .subresources(&[SubresourceInfo::STATUS])
            .fields(NODE_FIELDS),
        core.kind("Pod", "pods", "pod", Pod)
            .with_short_names(&["po"])
            .in_category_all()
            .subresources(&[BINDING, EPHEMERAL, EVICTION, RESIZE, SubresourceInfo::STATUS])
            .fields(POD_FIELDS),
        core.kind("Secret", "secrets", "secret", Secret).fields(SECRET_FIELDS),
        core.kind("Service", "services", "service", Service)
            .with_short_names(&["svc"])
            .in_category_all()
            .subresources(&[SubresourceInfo::STATUS])
            .fields(SERVICE_FIELDS),
        core.kind("ServiceAccount", "serviceaccounts", "serviceaccount", ServiceAccount)
            .with_short_names(&["sa"]),
        apps.kind("Deployment", "deployments", "deployment", Deployment)
            .with_short_names(&["deploy"])
            .in_category_all()
            .subresources(&[SCALE, SubresourceInfo::STATUS]),
        apps.kind("ReplicaSet", "replicasets", "replicaset", ReplicaSet)
            .with_short_names(&["rs"])
            .in_category_all()
            .subresources(&[SCALE, SubresourceInfo::STATUS])
            .fields(REPLICA_SET_FIELDS),
        Group { group: "coordination.k8s.io", version: "v1" }.kind("Lease", "leases", "lease", Lease),
        Group { group: "discovery.k8s.io", version: "v1" }.kind(
            "EndpointSlice",
            "endpointslices",
            "endpointslice",
            EndpointSlice,
        ),
        Group { group: "events.k8s.io", version: "v1" }
            .kind("Event", "events", "event", Event)
            .with_short_names(&["ev"])
            .view_of(("", "events", &CORE_EVENTS)),
        networking
            .kind("IPAddress", "ipaddresses", "ipaddress", IPAddress)
            .with_short_names(&["ip"])
            .cluster_scoped(),
        networking
            .kind("ServiceCIDR", "servicecidrs", "servicecidr", ServiceCIDR)
            .cluster_scoped()
            .subresources(&[SubresourceInfo::STATUS]),
        project_group
            .kind("NodePort", "nodeports", "nodeport", NodePort)
            .with_short_names(&["np"])
            .cluster_scoped(),
        project_group
            .kind("NodePortRange", "nodeportranges", "nodeportrange", NodePortRange)
            .with_short_names(&["npr"])
            .cluster_scoped()
            .subresources(&[SubresourceInfo::STATUS]),
        project_group
            .kind("ServicePool", "servicepools", "servicepool", ServicePool)
            .with_short_names(&["spool"])
            .cluster_scoped()
            .subresources(&[SubresourceInfo::STATUS]),
    ]
}

#[derive(Clone, Copy)]
struct Group {
    group: &'static str,
    version: &'static str,
}

impl Group {
    fn kind(
        self,
        kind: &'static str,
        resource: &'static str,
        singular: &'static str,
        strategy: impl Strategy + 'static,
    ) -> ResourceInfo {
        ResourceInfo {
            group: self.group,
            version: self.version,
            kind,
            resource,
            singular,
            short_names: &[],
            categories: &[],
            scope: Scope::Namespaced,
            verbs: Verb::ALL,
            subresources: &[],
            fields: &[],
            table: table_of(kind),
            strategy: Arc::new(strategy),
            view_of: None,
            review: None,
        }
    }
}

impl ResourceInfo {
    fn with_strategy(self, strategy: impl Strategy + 'static) -> Self {
        Self { strategy: Arc::new(strategy), ..self }
    }

    fn with_short_names(self, short_names: &'static [&'static str]) -> Self {
        Self { short_names, ..self }
    }

    fn in_category_all(self) -> Self {
        Self { categories: &["all"], ..self }
    }

    fn cluster_scoped(self) -> Self {
        Self { scope: Scope::Cluster, ..self }
    }

    fn verbs(self, verbs: &'static [Verb]) -> Self {
        Self { verbs, ..self }
    }

    fn subresources(self, subresources: &'static [SubresourceInfo]) -> Self {
        Self { subresources, ..self }
    }

    /// Serves the objects of another resource, given by its group and plural name, in a different representation.
    fn view_of(self, view_of: (&'static str, &'static str, &'static Representation)) -> Self {
        Self { view_of: Some(view_of), ..self }
    }

    fn review(self, review: Review) -> Self {
        Self { review: Some(review), verbs: &[Verb::Create], ..self }
    }

    fn fields(self, fields: &'static [SelectableField]) -> Self {
        Self { fields, ..self }
    }
}

const BINDING: SubresourceInfo = SubresourceInfo {
    name: "binding",
    part: Subresource::Binding,
    kind: Some(("", "v1", "Binding")),
    verbs: &[Verb::Create],
    form: None,
};
const FINALIZE: SubresourceInfo = SubresourceInfo {
    name: "finalize",
    part: Subresource::Finalize,
    kind: None,
    verbs: &[Verb::Update],
    form: None,
};
const GET_PATCH_UPDATE: &[Verb] = &[Verb::Get, Verb::Patch, Verb::Update];
const EPHEMERAL: SubresourceInfo = SubresourceInfo {
    name: "ephemeralcontainers",
    part: Subresource::EphemeralContainers,
    kind: None,
    verbs: GET_PATCH_UPDATE,
    form: None,
};
const EVICTION: SubresourceInfo = SubresourceInfo {
    name: "eviction",
    part: Subresource::Eviction,
    kind: Some(("policy", "v1", "Eviction")),
    verbs: &[Verb::Create],
    form: None,
};
const RESIZE: SubresourceInfo = SubresourceInfo {
    name: "resize",
    part: Subresource::Resize,
    kind: None,
    verbs: GET_PATCH_UPDATE,
    form: None,
};
const SCALE: SubresourceInfo = SubresourceInfo {
    name: "scale",
    part: Subresource::Scale,
    kind: Some(("autoscaling", "v1", "Scale")),
    verbs: &[Verb::Get, Verb::Patch, Verb::Update],
    form: Some(&SCALE_REPRESENTATION),
};
const SCALE_REPRESENTATION: Representation = Representation {
    kind: ("autoscaling", "v1", "Scale"),
    show: scale_of,
    take: |live, scale| {
        let mut object = live.cloned().unwrap_or_default();
        apply_scale(&mut object, &scale);
        object
    },
};
const CORE_EVENTS: Representation = Representation {
    kind: ("events.k8s.io", "v1", "Event"),
    show: |event| to_events_v1(event.clone()),
    take: |_, event| from_events_v1(event),
};

fn text(object: &Value, pointer: &str) -> String {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned()
}

fn flag(object: &Value, pointer: &str) -> String {
    object.pointer(pointer).and_then(Value::as_bool).unwrap_or_default().to_string()
}

const NAMESPACE_FIELDS: &[SelectableField] = &[
    SelectableField { label: "name", value: |o| text(o, "/metadata/name") },
    SelectableField { label: "status.phase", value: |o| text(o, "/status/phase") },
];

const NODE_FIELDS: &[SelectableField] =
    &[SelectableField { label: "spec.unschedulable", value: |o| flag(o, "/spec/unschedulable") }];

const POD_FIELDS: &[SelectableField] = &[
    SelectableField { label: "spec.nodeName", value: |o| text(o, "/spec/nodeName") },
    SelectableField { label: "spec.restartPolicy", value: |o| text(o, "/spec/restartPolicy") },
    SelectableField { label: "spec.schedulerName", value: |o| text(o, "/spec/schedulerName") },
    SelectableField { label: "spec.serviceAccountName", value: |o| text(o, "/spec/serviceAccountName") },
    SelectableField { label: "spec.hostNetwork", value: |o| flag(o, "/spec/hostNetwork") },
    SelectableField { label: "status.phase", value: |o| text(o, "/status/phase") },
    SelectableField { label: "status.podIP", value: |o| text(o, "/status/podIP") },
    SelectableField { label: "status.nominatedNodeName", value: |o| text(o, "/status/nominatedNodeName") },
];

const SECRET_FIELDS: &[SelectableField] = &[SelectableField { label: "type", value: |o| text(o, "/type") }];

const SERVICE_FIELDS: &[SelectableField] = &[
    SelectableField { label: "spec.clusterIP", value: |o| text(o, "/spec/clusterIP") },
    SelectableField { label: "spec.type", value: |o| text(o, "/spec/type") },
];

const REPLICA_SET_FIELDS: &[SelectableField] = &[SelectableField {
    label: "status.replicas",
    value: |o| o.pointer("/status/replicas").and_then(Value::as_i64).unwrap_or_default().to_string(),
}];

const EVENT_FIELDS: &[SelectableField] = &[
    SelectableField { label: "involvedObject.kind", value: |o| text(o, "/involvedObject/kind") },
    SelectableField { label: "involvedObject.namespace", value: |o| text(o, "/involvedObject/namespace") },
    SelectableField { label: "involvedObject.name", value: |o| text(o, "/involvedObject/name") },
    SelectableField { label: "involvedObject.uid", value: |o| text(o, "/involvedObject/uid") },
    SelectableField { label: "involvedObject.apiVersion", value: |o| text(o, "/involvedObject/apiVersion") },
    SelectableField {
        label: "involvedObject.resourceVersion",
        value: |o| text(o, "/involvedObject/resourceVersion"),
    },
    SelectableField { label: "involvedObject.fieldPath", value: |o| text(o, "/involvedObject/fieldPath") },
    SelectableField { label: "reason", value: |o| text(o, "/reason") },
    SelectableField { label: "reportingComponent", value: |o| text(o, "/reportingComponent") },
    SelectableField { label: "source", value: event_source },
    SelectableField { label: "type", value: |o| text(o, "/type") },
];

fn event_source(event: &Value) -> String {
    match text(event, "/source/component") {
        component if component.is_empty() => text(event, "/reportingComponent"),
        component => component,
    }
}
