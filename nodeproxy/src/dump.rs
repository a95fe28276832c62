//! Prints the rules that a node would get, based on objects from a cluster or from files. This changes nothing and needs no privileges.

use std::{collections::BTreeSet, fmt::Write as _, path::PathBuf};

use kube::{Client, Resource, ResourceExt as _};
use service_api::address::Family;
use service_client::source::{self, FetchError, Fetched, Item, Query, Summary};

use crate::{
    agent::{SchedulerProblem, Settings},
    config::{Backend, NodeView},
    iptables,
    names::{self, TABLE},
    nft::{json, render},
    objects::{NodeWire, ServiceCidrWire, ServiceWire, SliceWire},
    plan::RuleLayout,
    sync::PlanInputs,
    track::WatchEvent,
};

/// The format in which the rules are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutputFormat {
    /// Input for `nft -f`.
    Nft,
    /// Input for `iptables-restore`, with one section for each family, under a comment that names the program to run.
    Iptables,
    /// Input for `nft -j -f`.
    Json,
}

/// Why the rules cannot be printed.
#[derive(Debug, thiserror::Error)]
pub enum DumpError {
    /// The input cannot be read.
    #[error(transparent)]
    Read(#[from] source::DumpError),
    /// A list request failed.
    #[error(transparent)]
    List(#[from] FetchError),
    /// The server denied a list request, with this message.
    #[error("{0}")]
    Forbidden(String),
    /// The server lacks a required resource.
    #[error("the server does not serve {0}")]
    NotServed(&'static str),
    /// JSON was requested for the shared layout.
    #[error("--rule-layout=shared has no JSON output; use -o nft")]
    SharedLayoutAsJson,
    /// No Node has this name.
    #[error("Node {0:?} not found; select a node with --hostname-override")]
    Node(String),
}

/// The objects from which the rules are built.
#[derive(Debug, Default)]
pub struct Objects {
    services: Vec<ServiceWire>,
    slices: Vec<SliceWire>,
    nodes: Vec<NodeWire>,
    cidrs: Vec<ServiceCidrWire>,
}

/// Lists the objects, in pages.
pub async fn fetch(client: Client) -> Result<Objects, DumpError> {
    let mut objects = Objects::default();
    // A server before 1.33 has no ServiceCIDRs.
    for (path, optional) in [
        ("/api/v1/services", false),
        ("/apis/discovery.k8s.io/v1/endpointslices", false),
        ("/api/v1/nodes", false),
        ("/apis/networking.k8s.io/v1/servicecidrs", true),
    ] {
        match source::fetch(&client, &Query::list(path), &mut |item: Item<'_>| objects.add(item)).await? {
            Fetched::NotFound if !optional => return Err(DumpError::NotServed(path)),
            Fetched::Whole | Fetched::NotFound => {}
            Fetched::Refused(message) => return Err(DumpError::Forbidden(message)),
        }
    }
    Ok(objects)
}

/// Reads the objects from files, directories and archives; `-` is standard input. Logs skipped input and missing kinds.
pub fn read(paths: &[PathBuf]) -> Result<Objects, DumpError> {
    let mut objects = Objects::default();
    let summary = source::read(paths, &mut |item| objects.add(item));
    warn_about_input(&summary?);
    warn_about_duplicates(&objects.services);
    warn_about_duplicates(&objects.slices);
    warn_about_duplicates(&objects.nodes);
    warn_about_duplicates(&objects.cidrs);
    Ok(objects)
}

fn warn_about_input(summary: &Summary) {
    for note in summary.notes() {
        tracing::warn!("{note}");
    }
    for (group, kind, effect) in [
        ("", "Service", "there are no Service rules"),
        ("discovery.k8s.io", "EndpointSlice", "the rules reject all Service traffic"),
        (
            "networking.k8s.io",
            "ServiceCIDR",
            "no rule drops traffic to unallocated cluster IPs in mode nftables",
        ),
    ] {
        if !summary.has(group, kind) {
            tracing::warn!("the input has no {kind}s, so {effect}");
        }
    }
}

fn warn_about_duplicates<K: Resource<DynamicType = ()>>(objects: &[K]) {
    let mut seen = BTreeSet::new();
    if let Some(repeated) =
        objects.iter().find(|object| !seen.insert((object.namespace(), object.name_any())))
    {
        let (kind, name) = (K::kind(&()), repeated.name_any());
        tracing::warn!(
            "some {kind}s, such as {name:?}, are defined more than once; only the last definition is used"
        );
    }
}

impl Objects {
    fn add(&mut self, item: Item<'_>) -> Result<(), serde_json::Error> {
        match (item.group, item.kind) {
            ("", "Service") => self.services.push(serde_json::from_slice(item.json)?),
            ("", "Node") => self.nodes.push(serde_json::from_slice(item.json)?),
            ("discovery.k8s.io", "EndpointSlice") => self.slices.push(serde_json::from_slice(item.json)?),
            ("networking.k8s.io", "ServiceCIDR") => self.cidrs.push(serde_json::from_slice(item.json)?),
            _ => {}
        }
        Ok(())
    }
}

/// Renders the rules of the node that `settings` names.
pub fn rules(objects: &Objects, settings: &Settings, format: OutputFormat) -> Result<String, DumpError> {
    if format == OutputFormat::Json && settings.layout == RuleLayout::Shared {
        return Err(DumpError::SharedLayoutAsJson);
    }
    let localhost = settings.sysctls.route_localnet;
    let variant = iptables::Variant {
        localhost_node_ports: localhost,
        forward_invalid: settings.sysctls.tcp_be_liberal,
        routes_loopback: localhost,
    };
    let mut cluster = settings.empty_cluster();
    for node in &objects.nodes {
        cluster.on_node(WatchEvent::Object(node.clone()));
    }
    for cidr in objects.cidrs.iter().filter(|_| settings.proxy_name.is_none()) {
        cluster.on_cidr(WatchEvent::Object(cidr.clone()));
    }
    for service in &objects.services {
        cluster.on_service(settings.drop_ignored_fields(WatchEvent::Object(service.clone())));
    }
    for slice in &objects.slices {
        cluster.on_slice(WatchEvent::Object(slice.clone()));
    }
    let backend = if format == OutputFormat::Iptables { Backend::Iptables } else { Backend::Nftables };
    for (key, _) in cluster.services() {
        if let Some(problem) = SchedulerProblem::of(&cluster, key, backend) {
            tracing::warn!(service = %key, "{problem}");
        }
    }
    let Some(mut info) = cluster.node().cloned() else {
        return Err(DumpError::Node(settings.node_name.clone()));
    };
    info.addresses.splice(0..0, settings.node_ip);
    let rules = settings.rules_on(&info);
    // The interfaces of another machine are unknown, so the addresses in its Node object are used instead.
    let node = NodeView { interfaces: info.addresses.clone(), info };
    let inputs = PlanInputs { cluster: &cluster, node: &node, settings: &rules };
    let mut text = String::new();
    let mut tables = Vec::new();
    for family in [Family::V4, Family::V6] {
        if format == OutputFormat::Iptables {
            let program = if family == Family::V4 { "iptables-restore" } else { "ip6tables-restore" };
            let _ = writeln!(text, "# for {program} --noflush");
            text.push_str(&iptables::render(inputs, family, variant, &BTreeSet::new()));
        } else {
            tables.push((family, inputs.table(settings.layout, settings.nat_order(), family)));
        }
    }
    match format {
        OutputFormat::Iptables => {}
        OutputFormat::Nft => {
            for (family, table) in &tables {
                text.push_str(&render::table(table, *family));
            }
        }
        OutputFormat::Json => text = json::tables(&tables),
    }
    let Some(name) = settings.proxy_name.as_deref() else { return Ok(text) };
    let table = names::table(Some(name));
    Ok(match format {
        OutputFormat::Iptables => iptables::Prefix::of(name).apply(&text),
        OutputFormat::Nft => text.replace(&format!(" {TABLE} {{"), &format!(" {table} {{")),
        OutputFormat::Json => text.replace(&format!("\"{TABLE}\""), &format!("\"{table}\"")),
    })
}
