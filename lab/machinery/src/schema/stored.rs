//! The built-in kinds that the lab stores without reproducing upstream's defaults and validation.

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
    /// Kind.
    pub kind: &'static str,
    /// Plural name in paths.
    pub resource: &'static str,
    /// Short names for kubectl.
    pub short_names: &'static [&'static str],
    /// Whether its objects are in namespaces.
    pub namespaced: bool,
    pub(super) id: String,
    pub(super) define: fn(&mut SchemaGenerator) -> Schema,
}

fn of<K: Resource<Scope: 'static> + JsonSchema>(short_names: &'static [&'static str]) -> StoredKind {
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
        of::<admissionregistration::v1::MutatingWebhookConfiguration>(&[]),
        of::<admissionregistration::v1::ValidatingAdmissionPolicy>(&[]),
        of::<admissionregistration::v1::ValidatingAdmissionPolicyBinding>(&[]),
        of::<admissionregistration::v1::ValidatingWebhookConfiguration>(&[]),
        of::<apiextensions::v1::CustomResourceDefinition>(&["crd", "crds"]),
        of::<apiregistration::v1::APIService>(&[]),
        of::<apps::v1::DaemonSet>(&["ds"]),
        of::<apps::v1::StatefulSet>(&["sts"]),
        of::<autoscaling::v2::HorizontalPodAutoscaler>(&["hpa"]),
        of::<batch::v1::CronJob>(&["cj"]),
        of::<batch::v1::Job>(&[]),
        of::<core::v1::LimitRange>(&["limits"]),
        of::<core::v1::PersistentVolume>(&["pv"]),
        of::<core::v1::PersistentVolumeClaim>(&["pvc"]),
        of::<core::v1::ReplicationController>(&["rc"]),
        of::<core::v1::ResourceQuota>(&["quota"]),
        of::<flowcontrol::v1::FlowSchema>(&[]),
        of::<flowcontrol::v1::PriorityLevelConfiguration>(&[]),
        of::<networking::v1::Ingress>(&["ing"]),
        of::<networking::v1::IngressClass>(&[]),
        of::<networking::v1::NetworkPolicy>(&["netpol"]),
        of::<node::v1::RuntimeClass>(&[]),
        of::<policy::v1::PodDisruptionBudget>(&["pdb"]),
        of::<rbac::v1::ClusterRole>(&[]),
        of::<rbac::v1::ClusterRoleBinding>(&[]),
        of::<rbac::v1::Role>(&[]),
        of::<rbac::v1::RoleBinding>(&[]),
        of::<scheduling::v1::PriorityClass>(&["pc"]),
        of::<storage::v1::CSIDriver>(&[]),
        of::<storage::v1::StorageClass>(&["sc"]),
    ]
}
