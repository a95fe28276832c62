//! The protobuf bodies of slices and Endpoints. They carry the same fields as the JSON bodies.

use service_client::objects::{
    AddressWire, EndpointConditionsWire, EndpointWire, EndpointsWire, HintsWire, MetaWire, NamedWire,
    OwnerWire, Pair, Pairs, PortWire, RefWire, SliceWire, SubsetPortWire, SubsetWire,
};
use service_client::protobuf::{encode, non_zero};
use service_client::text::{Labels, Text, Uid};

use super::Meta;
use crate::objects::subsets::{Subset, SubsetAddress};
use crate::objects::{Endpoint, Owner, Port, Slice, Target};

pub(super) fn slice(meta: &Meta<'_>, slice: &Slice) -> Vec<u8> {
    let message = SliceWire {
        metadata: metadata(meta),
        endpoints: slice.endpoints.iter().map(|item| endpoint(item, meta.namespace)).collect(),
        ports: slice.ports.iter().map(slice_port).collect(),
        address_type: slice.family.name().to_owned(),
    };
    encode("discovery.k8s.io/v1", "EndpointSlice", &message)
}

fn endpoint(endpoint: &Endpoint, namespace: &str) -> EndpointWire {
    let named = |names: &[Text]| names.iter().map(|name| NamedWire { name: name.to_string() }).collect();
    EndpointWire {
        addresses: endpoint.addresses.iter().map(ToString::to_string).collect(),
        conditions: EndpointConditionsWire {
            ready: endpoint.ready,
            serving: endpoint.serving,
            terminating: endpoint.terminating,
        },
        hostname: endpoint.hostname.as_deref().map(str::to_owned),
        target_ref: endpoint.target.as_ref().map(|target| reference(target, namespace)),
        node_name: endpoint.node.as_deref().map(str::to_owned),
        zone: endpoint.zone.as_deref().map(str::to_owned),
        hints: endpoint
            .hints
            .as_ref()
            .map(|hints| HintsWire { for_zones: named(&hints.zones), for_nodes: named(&hints.nodes) }),
    }
}

fn slice_port(port: &Port) -> PortWire {
    PortWire {
        name: Some(port.name.to_string()),
        protocol: Some(port.protocol.name().to_owned()),
        port: port.port,
        app_protocol: port.app_protocol.as_deref().map(str::to_owned),
    }
}

pub(super) fn endpoints(meta: &Meta<'_>, subsets: &[Subset]) -> Vec<u8> {
    let addresses = |all: &[SubsetAddress]| all.iter().map(|item| address(item, meta.namespace)).collect();
    let subset = |subset: &Subset| SubsetWire {
        addresses: addresses(&subset.ready),
        not_ready_addresses: addresses(&subset.not_ready),
        ports: subset.ports.iter().map(subset_port).collect(),
    };
    encode(
        "v1",
        "Endpoints",
        &EndpointsWire { metadata: metadata(meta), subsets: subsets.iter().map(subset).collect() },
    )
}

fn address(address: &SubsetAddress, namespace: &str) -> AddressWire {
    AddressWire {
        ip: address.ip.to_string(),
        hostname: address.hostname.as_deref().unwrap_or_default().to_owned(),
        node_name: address.node.as_deref().map(str::to_owned),
        target_ref: address.target.as_ref().map(|target| reference(target, namespace)),
    }
}

fn subset_port(port: &Port) -> SubsetPortWire {
    SubsetPortWire {
        name: port.name.to_string(),
        port: port.port,
        protocol: Some(port.protocol.name().to_owned()),
        app_protocol: port.app_protocol.as_deref().map(str::to_owned),
    }
}

fn reference(target: &Target, namespace: &str) -> RefWire {
    let pod = |name: &str, uid: &Uid, version: Option<&str>| RefWire {
        kind: Some("Pod".to_owned()),
        namespace: Some(namespace.to_owned()),
        name: Some(name.to_owned()),
        uid: non_zero(uid.to_string()),
        resource_version: version.map(str::to_owned),
        ..RefWire::default()
    };
    match target {
        Target::Pod { name, uid } => pod(name, uid, None),
        Target::PodAt(versioned) => pod(&versioned.name, &versioned.uid, Some(&versioned.version)),
        Target::Other(other) => RefWire::clone(other),
    }
}

fn metadata(meta: &Meta<'_>) -> MetaWire {
    let entries = |map: &Labels| {
        Pairs(map.iter().map(|(key, value)| Pair(key.to_string(), value.to_string())).collect())
    };
    MetaWire {
        name: meta.name.to_owned(),
        generate_name: meta.generate_name.unwrap_or_default().to_owned(),
        namespace: meta.namespace.to_owned(),
        uid: meta.uid.map_or_default(ToString::to_string),
        resource_version: meta.resource_version.clone().unwrap_or_default(),
        labels: entries(meta.labels),
        annotations: entries(meta.annotations),
        owner_references: meta.owner_references.iter().map(owner).collect(),
        finalizers: meta.finalizers.iter().map(ToString::to_string).collect(),
        ..MetaWire::default()
    }
}

fn owner(owner: &Owner) -> OwnerWire {
    OwnerWire {
        api_version: owner.api_version.to_string(),
        kind: owner.kind.to_string(),
        name: owner.name.to_string(),
        uid: owner.uid.to_string(),
        controller: owner.controller,
        block_owner_deletion: owner.block,
    }
}
