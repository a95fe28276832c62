//! Prints the rules that a node would get, based on objects from a cluster or from files. This changes nothing and needs no privileges.

use std::{collections::BTreeSet, fmt::Write as _};

use service_api::address::Family;
use service_client::objects::{NodeWire, Watched};

use crate::{
    agent::{SchedulerProblem, Settings},
    config::{Backend, NodeView},
    iptables,
    names::{self, TABLE},
    nft::{json, render},
    objects::{ServiceCidrWire, ServiceWire, SliceWire},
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

fn warn_about_duplicates<K: Watched>(objects: &[K]) {
    let mut seen = BTreeSet::new();
    if let Some(repeated) = objects.iter().map(K::identity).find(|object| !seen.insert(object.key())) {
        let (kind, name) = (K::KIND.name(), repeated.name);
        tracing::warn!(
            "some {kind}s, such as {name:?}, are defined more than once; only the last definition is used"
        );
    }
}

impl Objects {
    /// Logs each kind that has an object twice.
    pub fn warn_about_duplicates(&self) {
        warn_about_duplicates(&self.services);
        warn_about_duplicates(&self.slices);
        warn_about_duplicates(&self.nodes);
        warn_about_duplicates(&self.cidrs);
    }

    /// Adds an object in JSON, unless the rules do not depend on its kind.
    pub fn add(&mut self, group: &str, kind: &str, json: &[u8]) -> Result<(), serde_json::Error> {
        match (group, kind) {
            ("", "Service") => self.services.push(serde_json::from_slice(json)?),
            ("", "Node") => self.nodes.push(serde_json::from_slice(json)?),
            ("discovery.k8s.io", "EndpointSlice") => self.slices.push(serde_json::from_slice(json)?),
            ("networking.k8s.io", "ServiceCIDR") => self.cidrs.push(serde_json::from_slice(json)?),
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
