//! Turns an edit into steps. An edit of a Service or a ServiceCIDR becomes a manifest, as if it came from `--with`.

use k8s_openapi::api::core::v1::Service;
use serde::Deserialize as _;
use serde_json::{Value, json};
use service_api::keys;
use service_client::objects::NodeWire;
use service_client::objects::ObjectKind;
use service_client::text::Text;

use super::edit::{Edit, ServiceEdit};
use super::world::World;
use crate::explain::Snapshot;
use crate::input::apply::Manifests;
use crate::input::strict::{drop_nulls, unknown_fields};
use crate::input::workload::node;
use crate::words::counted;

/// The CPU of a new node in millicores, if the CPU of the other nodes is unknown.
const DEFAULT_CPU: i64 = 4000;

/// Runs the steps of an edit, or returns the reason why the edit is invalid.
pub(super) fn run(edit: &Edit, world: &mut World<'_>) -> Result<(), String> {
    let snapshot = &mut world.snapshot;
    if let Edit::Drain(node) | Edit::NodeGone(node) | Edit::NodeZone { node, .. } = edit
        && !snapshot.index.nodes.contains_key(node.as_str())
    {
        return Err(format!("Node {node} not found"));
    }
    let mut manifests = Manifests { is_edit: true, ..Manifests::default() };
    let step = match edit {
        Edit::MaxEndpointsPerSlice(max) => {
            world.max_per_slice = *max;
            format!("at most {max} endpoints per slice")
        }
        Edit::Zone { name, nodes } => {
            let added = add_nodes(snapshot, name, *nodes).map_err(|error| error.to_string())?;
            world.scheduler.start_pods_on_new_nodes(snapshot, &added);
            format!("zone {name} with {}", counted(*nodes, "node"))
        }
        Edit::Drain(name) => {
            world.scheduler.drained.insert(name.as_str().into());
            let evicted = world.scheduler.evict(snapshot, name, false);
            world.step(&format!("node {name} drained: its pods terminate"), Manifests::default());
            world.scheduler.replace(&mut world.snapshot, evicted);
            format!("node {name} drained: its pods are rescheduled")
        }
        Edit::NodeGone(name) => {
            let evicted = world.scheduler.evict(snapshot, name, true);
            snapshot.index.delete_node(name);
            snapshot.related.pools.nodes.remove(name);
            world.scheduler.drained.remove(name.as_str());
            world.scheduler.replace(snapshot, evicted);
            format!("node {name} lost: its pods are rescheduled")
        }
        Edit::NodeZone { node, zone } => {
            move_node(snapshot, node, zone);
            format!("node {node} in zone {zone}")
        }
        Edit::Cidr { name, cidrs } => {
            let cidrs: Vec<String> = cidrs.iter().map(ToString::to_string).collect();
            let object = json!({"metadata": {"name": name}, "spec": {"cidrs": cidrs}});
            manifests.objects.push((ObjectKind::Cidrs, object.to_string().into_bytes()));
            format!("ServiceCIDR {name} is {}", cidrs.join(","))
        }
        Edit::Service { namespace, name, change } => {
            let key = (namespace.clone(), name.clone());
            let old = snapshot.services.get(&key).ok_or(format!("Service {namespace}/{name} not found"))?;
            let (summary, new) = edited_service(old, change)?;
            manifests.services.push((key, new));
            format!("Service {namespace}/{name}: {summary}")
        }
    };
    world.step(&step, manifests);
    Ok(())
}

fn add_nodes(snapshot: &mut Snapshot, zone: &str, count: usize) -> serde_json::Result<Vec<Text>> {
    let nodes = &snapshot.index.nodes;
    let cpu = nodes.values().map(|node| node.cpu).max().filter(|cpu| *cpu > 0).unwrap_or(DEFAULT_CPU);
    let names = (0..nodes.len() + count).map(|number| Text::from(format!("{zone}-{number}")));
    let names: Vec<Text> = names.filter(|name| !nodes.contains_key(name)).take(count).collect();
    for name in &names {
        snapshot.add(ObjectKind::Nodes, node(name, zone, cpu).to_string().as_bytes())?;
    }
    Ok(names)
}

fn move_node(snapshot: &mut Snapshot, name: &str, zone: &str) {
    let old = &snapshot.index.nodes[name];
    let mut object = node(name, zone, old.cpu);
    if let Some(stored) = snapshot.related.pools.nodes.get_mut(name) {
        stored.metadata.labels.insert(keys::ZONE.to_owned(), zone.to_owned());
        object["metadata"]["labels"] = json!(stored.metadata.labels);
    }
    if !old.ready {
        object["status"]["conditions"] = json!([]);
    }
    snapshot.index.apply_node(&NodeWire::deserialize(&object).unwrap_or_default());
}

/// Returns a summary of the change, and the changed Service.
fn edited_service(old: &Service, change: &ServiceEdit) -> Result<(String, Service), String> {
    let mut object = json!(old);
    let summary = match change {
        ServiceEdit::DualStack => {
            object["spec"]["ipFamilyPolicy"] = "RequireDualStack".into();
            "dual-stack".to_owned()
        }
        ServiceEdit::ExternalName(host) => {
            object["spec"]["type"] = "ExternalName".into();
            object["spec"]["externalName"] = host.as_str().into();
            format!("external name {host}")
        }
        ServiceEdit::Field { path, .. } if *path == ["metadata", "name"] => {
            return Err("metadata.name: field is immutable".to_owned());
        }
        ServiceEdit::Field { path, value } => {
            let mut field = &mut object;
            for name in path {
                field = match field {
                    Value::Array(items) => name.parse().ok().and_then(|index: usize| items.get_mut(index)),
                    Value::Object(_) | Value::Null => Some(&mut field[name.as_str()]),
                    _ => None,
                }
                .ok_or_else(|| format!("{}: there is no field or index {name}", path.join(".")))?;
            }
            field.clone_from(value);
            drop_nulls(&mut object);
            format!("{} = {value}", path.join("."))
        }
    };
    let new = serde_json::from_value(object.clone()).map_err(|error| format!("{summary}: {error}"))?;
    if let Some(path) = unknown_fields(&object, &json!(new)).first() {
        return Err(format!("unknown field \"{path}\""));
    }
    Ok((summary, new))
}
