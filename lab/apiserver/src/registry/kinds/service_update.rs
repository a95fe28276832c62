//! Decides which node ports a Service keeps if an update omits them.
//!
//! The lab stands for kube-apiserver and the webhook together. Where the webhook chooses a Service's node ports, it keeps some that
//! kube-apiserver alone would replace.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Service;
use serde::de::DeserializeOwned;
use service_allocators::pools::Kind;
use service_allocators::port::{DEFAULT_RANGE, NodePortRange};
use service_api::{crds, service};

use crate::registry::Tx;
use crate::registry::strategy::Context;

/// Prepares an update of a Service whose namespace has the labels `namespace`.
pub(super) fn prepare(
    new: &mut Service,
    old: &Service,
    namespace: &BTreeMap<String, String>,
    tx: &Tx<'_>,
    ctx: &Context<'_>,
) {
    let mut keeping = new.clone();
    service::prepare_update_keeping_node_ports(&mut keeping, old);
    service::prepare_update(new, old);
    // The results rarely differ, so the search through the NodePorts is rarely needed.
    if keeping.spec != new.spec && webhook_chooses_ports(new, namespace, tx, ctx) {
        *new = keeping;
    }
}

/// Whether a pool, a user's NodePort or an added NodePortRange would make the webhook choose the Service's node ports.
fn webhook_chooses_ports(
    new: &Service,
    namespace: &BTreeMap<String, String>,
    tx: &Tx<'_>,
    ctx: &Context<'_>,
) -> bool {
    let live = &tx.index().services.live;
    let membership = live.pools.membership(&new.metadata.labels.clone().unwrap_or_default(), namespace);
    // The default NodePortRange stands for kube-apiserver's flag.
    let (default, added): (Vec<crds::NodePortRange>, Vec<_>) = list("nodeportranges", tx, ctx)
        .partition(|range: &crds::NodePortRange| range.metadata.name.as_deref() == Some(DEFAULT_RANGE));
    let server = default.first().and_then(port_range).unwrap_or_default();
    live.pools.restricts(membership.pool(Kind::Port), Kind::Port)
        || added.iter().any(|range| live.ledger.ports.server_might_choose_from(server, range))
        || list("nodeports", tx, ctx).any(|port: crds::NodePort| !port.spec.parent_ref.is_service())
}

/// Returns the ports of a NodePortRange object, unless they are invalid.
pub(crate) fn port_range(range: &crds::NodePortRange) -> Option<NodePortRange> {
    NodePortRange::new(range.spec.first_port.try_into().ok()?, range.spec.last_port.try_into().ok()?)
}

fn list<T: DeserializeOwned>(resource: &str, tx: &Tx<'_>, ctx: &Context<'_>) -> impl Iterator<Item = T> {
    let stored = ctx.registry.id(crds::GROUP, resource).map_or_default(|id| tx.list(id, None));
    stored.into_iter().filter_map(|stored| serde_json::from_slice(&stored.body).ok())
}
