//! The outline of one file: the objects that it defines, and where it says that other files are applied.

use std::path::{Component, Path};

use serde_json::Value;

use crate::explain::pools::{PoolObjects, has_placeholder};
use crate::explain::profile::items;
use crate::explain::related::ObjectId;
use crate::input::{Object, Stamp, references, workload};
use crate::objects::partial;

/// A folder that Argo CD or Flux applies, and its namespace.
pub(super) type Destination = (Vec<String>, String);

#[derive(Debug)]
pub(super) struct File {
    pub name: String,
    pub path: Vec<String>,
    pub is_rendered: bool,
    pub definitions: Vec<Definition>,
    pub destinations: Vec<Destination>,
    /// Whether any manifest has no namespace.
    pub omits_namespace: bool,
}

/// A manifest that findings depend on.
#[derive(Debug)]
pub(super) struct Definition {
    pub id: ObjectId,
    pub line: usize,
    pub omits_namespace: bool,
    /// Whether it is a Service or a workload.
    pub is_central: bool,
    /// A Service's selector or a workload's pod labels, in JSON.
    pub labels: String,
    /// The `spec` or `data` of any other kind, in JSON.
    pub content: String,
    pub node_ports: Vec<u64>,
    pub service_type: String,
}

/// The sources of an Argo CD Application.
pub(super) fn sources(spec: &Value) -> impl Iterator<Item = &Value> {
    items(&spec["sources"]).iter().chain(spec.get("source"))
}

pub(super) fn components(path: &str) -> Vec<String> {
    let parts = Path::new(path).components().filter(|part| *part != Component::CurDir);
    parts.map(|part| part.as_os_str().to_string_lossy().into_owned()).collect()
}

impl File {
    pub(super) fn new(name: &str, is_rendered: bool) -> Self {
        Self {
            name: name.to_owned(),
            path: components(name),
            is_rendered,
            definitions: Vec::new(),
            destinations: Vec::new(),
            omits_namespace: false,
        }
    }

    /// Adds an object, and returns whether it is a stored one. Those come from one cluster, so they never conflict.
    pub(super) fn add(&mut self, object: Object<'_>) -> bool {
        let stamp: Stamp = partial::metadata(object.json).unwrap_or_default();
        if stamp.uid.is_some() {
            return true;
        }
        let Object { group, kind, .. } = object;
        let namespace = stamp.namespace.unwrap_or_default();
        let omits_namespace = namespace.is_empty() && !references::is_cluster_scoped(kind);
        self.omits_namespace |= omits_namespace;
        let is_service = (group, kind) == ("", "Service");
        let is_central = is_service || workload::KINDS.contains(&kind) || matches!(kind, "Pod" | "Rollout");
        let is_used = references::is_read(group, kind)
            || PoolObjects::reads(group, kind)
            || matches!(kind, "ConfigMap" | "Endpoints" | "EndpointSlice" | "ServicePool" | "NodePortRange");
        if !is_central && !is_used && !matches!(kind, "Application" | "Kustomization") {
            return false;
        }
        let value: Value = serde_json::from_slice(object.json).unwrap_or_default();
        let spec = &value["spec"];
        if !is_central && !is_used {
            self.add_destinations(spec);
        } else if let Some(name) = value["metadata"]["name"].as_str() {
            let template = workload::template_path(kind).iter().fold(&value, |value, name| &value[name]);
            let labels = if is_service { &spec["selector"] } else { &template["metadata"]["labels"] };
            let content = ["spec", "data", "subsets", "endpoints"].iter().find_map(|field| value.get(field));
            self.definitions.push(Definition {
                id: ObjectId::new(kind, &namespace, name),
                line: object.line,
                omits_namespace,
                is_central,
                labels: labels.to_string(),
                content: content.filter(|_| !is_central).map(Value::to_string).unwrap_or_default(),
                service_type: spec["type"].as_str().unwrap_or_default().to_owned(),
                node_ports: items(&spec["ports"])
                    .iter()
                    .filter_map(|port| port["nodePort"].as_u64())
                    .collect(),
            });
        }
        false
    }

    /// Reads an Argo CD Application or a Flux Kustomization.
    fn add_destinations(&mut self, spec: &Value) {
        let namespace = spec["destination"]["namespace"].as_str().or(spec["targetNamespace"].as_str());
        let Some(namespace) = namespace.filter(|name| !name.is_empty() && !has_placeholder(name)) else {
            return;
        };
        let paths = sources(spec).chain([spec]).filter_map(|source| source["path"].as_str());
        self.destinations
            .extend(paths.map(|path| (components(path.trim_matches('/')), namespace.to_owned())));
    }

    /// The namespaces that its Services and workloads name.
    pub(super) fn named_namespaces(&self) -> impl Iterator<Item = &String> {
        let naming = self.definitions.iter().filter(|own| own.is_central && !own.omits_namespace);
        naming.map(|own| &own.id.key.0)
    }

    /// Puts the objects without a namespace into one.
    pub(super) fn place(&mut self, namespace: &str) {
        for definition in self.definitions.iter_mut().filter(|own| own.omits_namespace) {
            namespace.clone_into(&mut definition.id.key.0);
        }
    }
}
