//! Loads the objects that `ranges` needs, from files or from an API server. It also records which kinds of objects could not be read.

use std::collections::BTreeMap;
use std::path::PathBuf;

use k8s_openapi::api::core::v1::{Namespace, Node, Service};
use k8s_openapi::api::networking::v1::{IPAddress, ServiceCIDR};
use kube::{Client, Resource, ResourceExt as _};
use service_allocators::pools::values_of;
use service_allocators::port::DEFAULT_RANGE;
use service_allocators::ranges::Objects;
use service_api::crds::{self, NodePort, NodePortRange, ServicePool};
use service_client::source::{DumpError, FetchError, Fetched, Item, Query, fetch, printable};
use service_controllers_diagnostics::explain::pools::{self, PoolObjects};
use service_controllers_diagnostics::input::misspelled_custom_kind;
use service_controllers_diagnostics::installed::{InstalledRange, assumed_range};

use crate::cmd::explain::load::installed_range;
use crate::objects::dump;
use crate::progress::Progress;

/// Why the objects of a cluster cannot be listed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ListError {
    /// A request failed.
    #[error(transparent)]
    Fetch(#[from] FetchError),
    /// The user may not list a required kind. The string is the server's message.
    #[error("{0}")]
    Denied(String),
}

#[derive(Debug, Default)]
pub(super) struct Input {
    pub(super) objects: Objects,
    pub(super) node_ports: Vec<NodePort>,
    pub(super) pools: PoolObjects,
    pub(super) namespaces: Vec<Namespace>,
    /// Whether the input shows which Services exist. An empty list of Services counts.
    pub(super) knows_services: bool,
    pub(super) notes: Vec<String>,
    pub(super) installed: InstalledRange,
}

pub(super) fn from_files(paths: &[PathBuf]) -> Result<Input, DumpError> {
    let mut input = Input::default();
    let summary = dump::read_all(paths, &mut |item| input.add(item))?;
    Ok(input.finish(|group, kind| summary.has(group, kind)))
}

pub(super) async fn from_server(client: &Client) -> Result<Input, ListError> {
    let (mut input, mut listed, progress) = (Input::default(), Vec::new(), Progress::new("objects listed"));
    for (kind, query) in [
        ("Service", Query::all::<Service>()),
        ("ServiceCIDR", Query::all::<ServiceCIDR>()),
        ("IPAddress", Query::all::<IPAddress>()),
        ("Node", Query::all::<Node>()),
        ("NodePort", Query::all::<NodePort>()),
        ("NodePortRange", Query::all::<NodePortRange>()),
        ("ServicePool", Query::all::<ServicePool>()),
        ("Namespace", Query::all::<Namespace>()),
    ] {
        if kind == "Namespace" && input.objects.pools.is_empty() {
            continue;
        }
        let mut sink = |item: Item<'_>| {
            progress.add(1);
            input.add(item)
        };
        match fetch(client, &query, &mut sink).await? {
            Fetched::Whole => listed.push(kind),
            Fetched::NotFound => {}
            // These kinds are needed only for additional checks.
            Fetched::Refused(message) if matches!(kind, "Node" | "NodePort" | "Namespace") => {
                input.notes.push(message);
            }
            Fetched::Refused(message) => return Err(ListError::Denied(message)),
        }
    }
    // It is common that the CRD of a load balancer pool is missing or that the user may not list it, so neither case is reported.
    for [group, version, _, resource] in pools::KINDS {
        let query = Query::list(format!("/apis/{group}/{version}/{resource}"));
        if let Err(error) = fetch(client, &query, &mut |item: Item<'_>| input.add(item)).await {
            input.notes.push(error.to_string());
        }
    }
    installed_range(client, |json| input.installed.add_deployment(json)).await;
    Ok(input.finish(|_, kind| listed.contains(&kind)))
}

impl Input {
    fn add(&mut self, item: Item<'_>) -> Result<(), serde_json::Error> {
        use service_client::objects::stored::from_slice;
        let objects = &mut self.objects;
        match (item.group, item.kind) {
            ("", "Service") => objects.services.push(from_slice(item.json)?),
            ("", "Node") => {
                objects.nodes.push(from_slice(item.json)?);
                self.pools.add_node(item.json);
            }
            ("", "Namespace") => self.namespaces.push(from_slice(item.json)?),
            ("apps", "Deployment") => self.installed.add_deployment(item.json),
            ("networking.k8s.io", "ServiceCIDR") => objects.cidrs.push(from_slice(item.json)?),
            ("networking.k8s.io", "IPAddress") => {
                objects.addresses.get_or_insert_default().push(from_slice(item.json)?);
            }
            (crds::GROUP, "NodePort") => match from_slice(item.json) {
                Ok(port) => self.node_ports.push(port),
                Err(error) => self.notes.push(format!("an invalid NodePort is left out: {error}")),
            },
            (crds::GROUP, "NodePortRange") => objects.port_ranges.push(from_slice(item.json)?),
            (crds::GROUP, "ServicePool") => objects.pools.push(from_slice(item.json)?),
            (group, kind) if PoolObjects::reads(group, kind) => {
                if let Err(error) = self.pools.add(kind, item.json) {
                    self.notes.push(format!("an invalid {kind} is left out: {error}"));
                }
            }
            (group, kind) => {
                if let Some(reason) = misspelled_custom_kind(group, kind) {
                    let note = format!("the object at {}:{} is left out. {reason}", item.file, item.line);
                    self.notes.push(printable(&note).into_owned());
                }
            }
        }
        Ok(())
    }

    /// The API server's node port range, if the user has not specified it. A note says where it comes from, unless it is the default.
    pub(super) fn find_node_port_range(&mut self) -> service_allocators::NodePortRange {
        let in_use = self.objects.services.iter().flat_map(values_of);
        let range = self.installed.range().unwrap_or_else(|| assumed_range(in_use, &self.objects.pools));
        let is_replaced = self.objects.port_ranges.iter().any(|object| object.name_any() == DEFAULT_RANGE);
        if !is_replaced && range != service_allocators::NodePortRange::default() {
            self.notes.push(match self.installed.deployment() {
                Some(name) => format!("the node port range is taken from Deployment {name}"),
                None => "the node port range is unknown, so the default is widened to the ports in use; set --service-node-port-range".to_owned(),
            });
        }
        range
    }

    /// Puts the Services that have no namespace into `namespace`, and keeps only the last copy of each object.
    pub(super) fn normalize(&mut self, namespace: &str) {
        let objects = &mut self.objects;
        for service in &mut objects.services {
            service.metadata.namespace.get_or_insert_with(|| namespace.to_owned());
        }
        keep_last(&mut objects.services, &mut self.notes);
        keep_last(&mut objects.nodes, &mut self.notes);
        keep_last(&mut objects.cidrs, &mut self.notes);
        keep_last(&mut objects.port_ranges, &mut self.notes);
        keep_last(&mut objects.pools, &mut self.notes);
    }

    /// Adds notes about missing information. `covers(group, kind)` returns whether the input shows the objects of that kind.
    fn finish(mut self, covers: impl Fn(&str, &str) -> bool) -> Self {
        if covers("networking.k8s.io", "IPAddress") {
            self.objects.addresses.get_or_insert_default();
        }
        self.knows_services = covers("", "Service");
        if !self.knows_services {
            self.notes.push("the input has no Services: their addresses and ports are unknown".to_owned());
        }
        if !self.objects.pools.is_empty() && !covers("", "Namespace") {
            self.notes.push("no Namespaces found: pools that select namespaces are not checked".to_owned());
        }
        let specs = self.objects.services.iter().filter_map(|service| service.spec.as_ref());
        let addresses =
            specs.filter_map(|spec| spec.cluster_ip.as_deref()).filter(|ip| !matches!(*ip, "" | "None"));
        let unreadable = addresses.filter(|ip| ip.parse::<std::net::IpAddr>().is_err()).count();
        if unreadable > 0 {
            self.knows_services = false;
            self.notes.push(format!(
                "cluster IPs are redacted or invalid ({unreadable} found): the addresses in use are unknown"
            ));
        }
        self
    }
}

fn keep_last<K: Resource<DynamicType = ()> + PartialEq>(objects: &mut Vec<K>, notes: &mut Vec<String>) {
    let (mut unique, mut replaced) = (BTreeMap::new(), None);
    for object in objects.drain(..) {
        let key = (object.namespace(), object.meta().name.clone());
        if unique.get(&key).is_some_and(|earlier| *earlier != object) {
            replaced.get_or_insert_with(|| object.name_any());
        }
        unique.insert(key, object);
    }
    if let Some(name) = replaced {
        let kind = K::kind(&());
        notes.push(format!(
            "some {kind}s, such as {name:?}, are defined more than once; only the last definition is used"
        ));
    }
    objects.extend(unique.into_values());
}
