//! Loads the objects that `ranges` needs, from files or from an API server. It also records which kinds of objects could not be read.

use std::collections::BTreeMap;
use std::path::PathBuf;

use k8s_openapi::api::core::v1::Namespace;
use kube::{Client, Resource, ResourceExt as _};
use service_api::crds;
use service_client::objects::ObjectKind;
use service_client::terminal::printable;
use service_findings::explain::pools::PoolObjects;
use service_findings::input::misspelled_custom_kind;
use service_findings::ranges::Input;

use crate::explain::load::pool_requests;
use crate::input::{DumpError, FetchError, Fetched, Item, Query, fetch, fetch_all, read_all};
use crate::progress::Progress;

/// Why the objects of a cluster cannot be listed.
#[derive(Debug, thiserror::Error)]
pub enum ListError {
    /// A request failed.
    #[error(transparent)]
    Fetch(#[from] FetchError),
    /// The user may not list a required kind. The string is the server's message.
    #[error("{0}")]
    Denied(String),
}

pub(super) fn from_files(paths: &[PathBuf]) -> Result<Input, DumpError> {
    let mut input = Input::default();
    let summary = read_all(paths, &mut |item| add(&mut input, item))?;
    Ok(input.finish(|group, kind| summary.has(group, kind)))
}

pub(super) async fn from_server(client: &Client) -> Result<Input, ListError> {
    use ObjectKind::{Addresses, Cidrs, NodePortRanges, NodePorts, Nodes, Pools, Services};
    let (mut input, mut listed, progress) = (Input::default(), Vec::new(), Progress::new("objects listed"));
    let kinds = [Services, Cidrs, Addresses, Nodes, NodePorts, NodePortRanges, Pools];
    let count_and_add = |item: Item<'_>| {
        progress.add(1);
        add(&mut input, item)
    };
    let outcomes = fetch_all(client, &kinds.map(|kind| Query::of(kind, None)), count_and_add).await;
    for (kind, fetched) in kinds.into_iter().zip(outcomes) {
        match fetched? {
            Fetched::Whole => listed.push(kind.name()),
            Fetched::NotFound => {}
            // These kinds are needed only for additional checks.
            Fetched::Refused(message) if matches!(kind, Nodes | NodePorts) => input.notes.push(message),
            Fetched::Refused(message) => return Err(ListError::Denied(message)),
        }
    }
    if !input.objects.pools.is_empty() {
        match fetch(client, &Query::all::<Namespace>(), &mut |item: Item<'_>| add(&mut input, item)).await? {
            Fetched::Whole => listed.push("Namespace"),
            Fetched::NotFound => {}
            Fetched::Refused(message) => input.notes.push(message),
        }
    }
    // It is common that the CRD of a load balancer pool is missing or that the user may not list it, so neither case is reported.
    let outcomes = fetch_all(client, &pool_requests(), |item| add(&mut input, item)).await;
    input.notes.extend(outcomes.into_iter().filter_map(|fetched| Some(fetched.err()?.to_string())));
    crate::installation::find_node_port_range(client, &mut input.published_range).await;
    Ok(input.finish(|_, kind| listed.contains(&kind)))
}

/// Reads only the Services, so that a backup may have any other kind in any API version.
pub(super) fn services_from_files(paths: &[PathBuf]) -> Result<Input, DumpError> {
    let mut input = Input::default();
    read_all(paths, &mut |item| match (item.group, item.kind) {
        ("", "Service") => add(&mut input, item),
        _ => Ok(()),
    })?;
    Ok(input)
}

/// Lists only the Services, so that the user needs no other permission.
pub(super) async fn services_from_server(
    client: &Client,
    namespace: Option<&str>,
) -> Result<Input, ListError> {
    let mut input = Input::default();
    match fetch(client, &Query::of(ObjectKind::Services, namespace), &mut |item: Item<'_>| {
        add(&mut input, item)
    })
    .await?
    {
        Fetched::Whole | Fetched::NotFound => Ok(input),
        Fetched::Refused(message) => Err(ListError::Denied(message)),
    }
}

fn add(input: &mut Input, item: Item<'_>) -> Result<(), serde_json::Error> {
    use service_client::objects::stored::from_slice;
    let objects = &mut input.objects;
    match (item.group, item.kind) {
        ("", "Service") => objects.services.push(from_slice(item.json)?),
        ("", "Node") => {
            objects.nodes.push(from_slice(item.json)?);
            input.pools.add_node(item.json);
        }
        ("", "Namespace") => input.namespaces.push(from_slice(item.json)?),
        (_, "CustomResourceDefinition") => input.published_range.add(item.kind, item.json),
        ("networking.k8s.io", "ServiceCIDR") => objects.cidrs.push(from_slice(item.json)?),
        ("networking.k8s.io", "IPAddress") => {
            objects.addresses.get_or_insert_default().push(from_slice(item.json)?);
        }
        (crds::GROUP, "NodePort") => match from_slice(item.json) {
            Ok(port) => input.node_ports.push(port),
            Err(error) => input.notes.push(format!("an invalid NodePort is left out: {error}")),
        },
        (crds::GROUP, "NodePortRange") => objects.port_ranges.push(from_slice(item.json)?),
        (crds::GROUP, "ServicePool") => objects.pools.push(from_slice(item.json)?),
        (group, kind) if PoolObjects::reads(group, kind) => {
            if let Err(error) = input.pools.add(kind, item.json) {
                input.notes.push(format!("an invalid {kind} is left out: {error}"));
            }
        }
        (group, kind) => {
            if let Some(reason) = misspelled_custom_kind(group, kind) {
                let note = format!("the object at {}:{} is left out. {reason}", item.file, item.line);
                input.notes.push(printable(&note).into_owned());
            }
        }
    }
    Ok(())
}

/// Puts the Services that have no namespace into `namespace`, and keeps only the last copy of each object. Returns a note for
/// each kind whose copies differ.
pub(super) fn normalize(input: &mut Input, namespace: &str) -> Vec<String> {
    let (objects, mut notes) = (&mut input.objects, Vec::new());
    for service in &mut objects.services {
        service.metadata.namespace.get_or_insert_with(|| namespace.to_owned());
    }
    keep_last(&mut objects.services, &mut notes);
    keep_last(&mut objects.nodes, &mut notes);
    keep_last(&mut objects.cidrs, &mut notes);
    keep_last(&mut objects.port_ranges, &mut notes);
    keep_last(&mut objects.pools, &mut notes);
    notes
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
