//! One definition of an object in a file: the names by which other objects find it, and the names that it refers to.
//!
//! A "name" here is any lookup key, such as an object name, a label or a requested port. See `Name`.

use k8s_openapi::api::core::v1::Service;
use serde::Deserialize as _;
use serde_json::Value;
use service_allocators::pools;
use service_api::keys;
use service_client::objects::ObjectKind;

use super::file::{File, environment_in};
use crate::explain::kind::kind_named;
use crate::explain::pools::PoolObjects;
use crate::explain::profile::{Profile, Settings, text};
use crate::explain::related::{Key, ObjectId};
use crate::explain::{claims, name_words};
use crate::input::{references, strict, workload};

#[derive(Debug)]
pub(super) struct Definition {
    pub(crate) id: ObjectId,
    pub(crate) role: Role,
    /// The position of the definition's file in the list of files.
    pub(crate) file: usize,
    pub(crate) line: usize,
    pub(crate) is_stored: bool,
    pub(crate) omits_namespace: bool,
    pub(crate) json: Vec<u8>,
    /// A hash of the content, which is the same for identical definitions.
    pub(crate) digest: u64,
}

/// How an object takes part in findings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Service,
    Workload,
    /// A load balancer pool or an advertisement.
    Pool,
    /// Another kind of object that refers to objects or is referred to, such as an Ingress or a ConfigMap.
    Linked,
    /// An object that may affect other objects without any reference between them. Examples are a Namespace and an operator's custom
    /// resource.
    Global,
    Unrelated,
}

impl Role {
    pub(super) fn of(group: &str, kind: &str, object: &Value) -> Self {
        match kind_named(group, kind) {
            Some(ObjectKind::Services) => Self::Service,
            Some(ObjectKind::Pods) => Self::Workload,
            Some(ObjectKind::Nodes | ObjectKind::Events | ObjectKind::Addresses | ObjectKind::NodePorts) => {
                Self::Global
            }
            Some(_) => Self::Linked,
            None if workload::KINDS.contains(&kind) || workload::is_custom_workload(object) => Self::Workload,
            None if PoolObjects::reads(group, kind) => Self::Pool,
            None if kind == "ConfigMap" || references::can_read(group, kind) => Self::Linked,
            None if kind == "Namespace" || kind.ends_with("NetworkPolicy") || !strict::is_built_in(group) => {
                Self::Global
            }
            None => Self::Unrelated,
        }
    }
}

/// A key of the index. A label is written as `key=value`, and the empty label stands for any label.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Name {
    Service(Key),
    ConfigMap(Key),
    /// The Endpoints and EndpointSlices of a Service.
    Endpoints(Key),
    /// Workloads, by namespace and pod label.
    Pods(Key),
    /// Services, by namespace and the first label of their selector.
    Selectors(Key),
    /// NetworkPolicies, by namespace and the first label of their pod selector.
    Policies(Key),
    /// Workloads, by namespace and the words of their name.
    NamedWorkloads(Key),
    /// Services in any namespace, by name or label.
    AnyService(String),
    /// Workloads in any namespace, by pod label.
    AnyPods(String),
    /// The Services that request a node port or a cluster IP.
    Claim(pools::Value),
    /// Load balancer pools, and the Services that compete for their addresses.
    Balancers,
    /// ServiceCIDRs, NodePortRanges and ServicePools.
    Ranges,
}

#[derive(Debug, Default)]
pub(super) struct Links {
    pub(crate) names: Vec<Name>,
    pub(crate) references: Vec<Name>,
    /// Optional references. If a real reference is wrong, the checks use the objects found here to suggest the intended target. A few such
    /// objects are enough for that.
    pub(crate) hints: Vec<Name>,
    /// A workload's pod labels, or the labels that a Service or a NetworkPolicy selects. The empty label comes last.
    pub(crate) labels: Vec<String>,
}

/// Returns the labels in `map` as `key=value`, followed by the empty label. Labels that controllers add to pods are omitted, because no
/// template has them.
fn labels(map: &Value) -> Vec<String> {
    let is_generated =
        |key: &str| ["/pod-name", "/pod-index", "job-name"].iter().any(|end| key.ends_with(end));
    let pairs = map.as_object().into_iter().flatten().filter(|(key, _)| !is_generated(key));
    pairs.map(|(key, value)| format!("{key}={}", text(value))).chain([String::new()]).collect()
}

impl Definition {
    pub(super) fn value(&self) -> Value {
        strict::parse(&self.json).unwrap_or_default()
    }

    /// Returns an ID that is the same for this definition and for all alternative definitions of the object.
    ///
    /// For example, the workloads `web-dev` in `dev/` and `web-prod` in `prod/` are alternatives. They are not alternatives if
    /// their pod labels name the environment, because a selector can then tell them apart.
    pub(super) fn identity(&self, file: &File) -> ObjectId {
        let mut id = self.id.clone();
        if self.role == Role::Workload
            && let Some(environment) = environment_in(&id.key.1)
            && file.environment.as_deref() == Some(environment)
            && self.links().labels.iter().all(|label| environment_in(label).is_none())
        {
            let words = self.id.key.1.split('-').map(|word| environment_in(word).map_or(word, |_| "*"));
            id.key.1 = words.collect::<Vec<_>>().join("-");
        }
        id
    }

    fn key_in_namespace(&self, name: &str) -> Key {
        (self.id.key.0.clone(), name.to_owned())
    }

    fn workload_name_key(&self) -> Name {
        Name::NamedWorkloads(self.key_in_namespace(&name_words(&self.id.key.1).join("-")))
    }

    pub(super) fn links(&self) -> Links {
        let (object, mut links) = (self.value(), Links::default());
        match (self.role, self.id.kind.as_str()) {
            (Role::Global | Role::Unrelated, _) => {}
            (Role::Service, _) => self.link_service(&object, &mut links),
            (Role::Workload, _) => self.link_workload(&object, &mut links),
            (Role::Pool, _) => {
                links.add_mutual_reference(Name::Balancers);
                links.references.push(Name::Ranges);
            }
            (_, "ServiceCIDR" | "NodePortRange" | "ServicePool") => links.add_mutual_reference(Name::Ranges),
            (_, "ConfigMap") => {
                links.names.push(Name::ConfigMap(self.id.key.clone()));
                links.references.extend(
                    Settings::of_config_map(&object)
                        .values()
                        .flat_map(|settings| self.referenced_services(settings)),
                );
            }
            (_, "Endpoints" | "EndpointSlice") => {
                let service =
                    object["metadata"]["labels"][keys::SERVICE_NAME].as_str().unwrap_or(&self.id.key.1);
                links.names.extend([service, ""].map(|name| Name::Endpoints(self.key_in_namespace(name))));
                links.references.push(Name::Service(self.key_in_namespace(service)));
            }
            (_, "NetworkPolicy") => {
                links.labels = labels(&object["spec"]["podSelector"]["matchLabels"]);
                links.names.push(Name::Policies(self.key_in_namespace(&links.labels[0])));
                links.hints.extend([
                    Name::Pods(self.key_in_namespace(&links.labels[0])),
                    Name::AnyPods(String::new()),
                ]);
            }
            (_, "ServiceMonitor") => {
                let label = labels(&object["spec"]["selector"]["matchLabels"]).remove(0);
                links.references.push(Name::AnyService(label));
            }
            _ => {
                let backends = references::backends(&self.id, &object);
                links.references.extend(backends.into_iter().map(|backend| Name::Service(backend.service)));
            }
        }
        links
            .references
            .extend(links.labels.iter().map(|label| Name::Policies(self.key_in_namespace(label))));
        links
    }

    fn link_service(&self, object: &Value, links: &mut Links) {
        let (spec, key) = (&object["spec"], &self.id.key);
        links.add_mutual_reference(Name::Service(key.clone()));
        links.names.push(Name::AnyService(key.1.clone()));
        links.names.extend(labels(&object["metadata"]["labels"]).into_iter().map(Name::AnyService));
        links.references.extend([Name::Endpoints(key.clone()), Name::Ranges]);
        links.hints.push(self.workload_name_key());
        if spec["selector"].is_object() {
            links.labels = labels(&spec["selector"]);
            links.names.push(Name::Selectors(self.key_in_namespace(&links.labels[0])));
            links.references.push(Name::Pods(self.key_in_namespace(&links.labels[0])));
        } else {
            links.hints.push(Name::Endpoints(self.key_in_namespace("")));
        }
        for value in Service::deserialize(object).iter().flat_map(claims::values) {
            links.add_mutual_reference(Name::Claim(value));
        }
        if spec["type"] == "LoadBalancer" {
            links.add_mutual_reference(Name::Balancers);
        }
    }

    fn link_workload(&self, object: &Value, links: &mut Links) {
        let template = workload::template_path(&self.id.kind).iter().fold(object, |value, name| &value[name]);
        links.labels = labels(&template["metadata"]["labels"]);
        links.names.push(self.workload_name_key());
        for label in &links.labels {
            links.names.extend([Name::Pods(self.key_in_namespace(label)), Name::AnyPods(label.clone())]);
            links.hints.push(Name::Selectors(self.key_in_namespace(label)));
        }
        let service_name = object["spec"]["serviceName"].as_str();
        links.references.extend(service_name.map(|name| Name::Service(self.key_in_namespace(name))));
        let profile = Profile::read(&template["spec"]);
        for container in profile.containers.iter().chain(&profile.init_containers) {
            links.references.extend(self.referenced_services(&container.settings));
            let maps = container.config_maps.iter();
            links.references.extend(maps.map(|(name, _)| Name::ConfigMap(self.key_in_namespace(name))));
        }
    }

    fn referenced_services(&self, settings: &Settings) -> impl Iterator<Item = Name> {
        settings.services(&self.id.key.0).into_iter().map(Name::Service)
    }
}

impl Links {
    /// Gives the definition this name, and makes it refer to all other definitions that have the same name.
    fn add_mutual_reference(&mut self, name: Name) {
        self.names.push(name.clone());
        self.references.push(name);
    }
}
