//! The "stored kinds": built-in kinds that this API server stores without the defaulting and validation of upstream Kubernetes.

use k8s_openapi::Resource;
use k8s_openapi::api::{
    admissionregistration, apps, autoscaling, batch, core, flowcontrol, networking, node, policy, rbac,
    scheduling, storage,
};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration;
use schemars::{JsonSchema, Schema, SchemaGenerator};

/// The names under which the API serves a stored kind.
#[derive(Debug, Clone)]
pub struct StoredKind {
    /// API group; empty for core.
    pub group: &'static str,
    /// Version inside the group.
    pub version: &'static str,
    /// The name of the kind, such as `Job`.
    pub kind: &'static str,
    /// Plural name in paths.
    pub resource: &'static str,
    /// Short names for kubectl.
    pub short_names: &'static [&'static str],
    /// Whether its objects are in namespaces.
    pub namespaced: bool,
    /// The name of the kind's OpenAPI definition.
    pub(super) id: String,
    /// Adds the kind's OpenAPI definition to a generator.
    pub(super) define: fn(&mut SchemaGenerator) -> Schema,
}

fn stored_kind<K: Resource<Scope: 'static> + JsonSchema>(short_names: &'static [&'static str]) -> StoredKind {
    use std::any::TypeId;
    StoredKind {
        group: K::GROUP,
        version: K::VERSION,
        kind: K::KIND,
        resource: K::URL_PATH_SEGMENT,
        short_names,
        namespaced: TypeId::of::<K::Scope>() == TypeId::of::<k8s_openapi::NamespaceResourceScope>(),
        id: K::schema_name().into_owned(),
        define: SchemaGenerator::subschema_for::<K>,
    }
}

/// All stored kinds. To serve another kind, add it here and to `hack/protobuf-messages`.
pub fn stored_kinds() -> Vec<StoredKind> {
    vec![
        stored_kind::<admissionregistration::v1::MutatingWebhookConfiguration>(&[]),
        stored_kind::<admissionregistration::v1::ValidatingAdmissionPolicy>(&[]),
        stored_kind::<admissionregistration::v1::ValidatingAdmissionPolicyBinding>(&[]),
        stored_kind::<admissionregistration::v1::ValidatingWebhookConfiguration>(&[]),
        stored_kind::<apiextensions::v1::CustomResourceDefinition>(&["crd", "crds"]),
        stored_kind::<apiregistration::v1::APIService>(&[]),
        stored_kind::<apps::v1::DaemonSet>(&["ds"]),
        stored_kind::<apps::v1::StatefulSet>(&["sts"]),
        stored_kind::<autoscaling::v2::HorizontalPodAutoscaler>(&["hpa"]),
        stored_kind::<batch::v1::CronJob>(&["cj"]),
        stored_kind::<batch::v1::Job>(&[]),
        stored_kind::<core::v1::LimitRange>(&["limits"]),
        stored_kind::<core::v1::PersistentVolume>(&["pv"]),
        stored_kind::<core::v1::PersistentVolumeClaim>(&["pvc"]),
        stored_kind::<core::v1::ReplicationController>(&["rc"]),
        stored_kind::<core::v1::ResourceQuota>(&["quota"]),
        stored_kind::<flowcontrol::v1::FlowSchema>(&[]),
        stored_kind::<flowcontrol::v1::PriorityLevelConfiguration>(&[]),
        stored_kind::<networking::v1::Ingress>(&["ing"]),
        stored_kind::<networking::v1::IngressClass>(&[]),
        stored_kind::<networking::v1::NetworkPolicy>(&["netpol"]),
        stored_kind::<node::v1::RuntimeClass>(&[]),
        stored_kind::<policy::v1::PodDisruptionBudget>(&["pdb"]),
        stored_kind::<rbac::v1::ClusterRole>(&[]),
        stored_kind::<rbac::v1::ClusterRoleBinding>(&[]),
        stored_kind::<rbac::v1::Role>(&[]),
        stored_kind::<rbac::v1::RoleBinding>(&[]),
        stored_kind::<scheduling::v1::PriorityClass>(&["pc"]),
        stored_kind::<storage::v1::CSIDriver>(&[]),
        stored_kind::<storage::v1::StorageClass>(&["sc"]),
    ]
}
