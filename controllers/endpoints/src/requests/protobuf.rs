//! The protobuf bodies of slices and Endpoints. They carry the same fields as the JSON ones.
//!
//! The field numbers are those of Kubernetes' `generated.proto` files, as in [`service_client::objects::messages`].

use service_client::protobuf::Writer;

use super::Meta;
use crate::cache::{Endpoint, Owner, Port, RefBody, Slice};
use crate::subsets::{Subset, SubsetAddress};
use crate::text::Text;

pub(super) fn slice(meta: &Meta<'_>, slice: &Slice) -> Vec<u8> {
    Writer::body("discovery.k8s.io/v1", "EndpointSlice", |out| {
        out.message(1, |out| metadata(out, meta));
        for one in slice.endpoints.iter() {
            out.message(2, |out| endpoint(out, one, meta.namespace));
        }
        for port in slice.ports.iter() {
            out.message(3, |out| slice_port(out, port));
        }
        out.text(4, slice.family.name());
    })
}

fn endpoint(out: &mut Writer, endpoint: &Endpoint, namespace: &str) {
    for address in &endpoint.addresses {
        out.bytes(1, &address.spelling());
    }
    out.message(2, |conditions| {
        conditions.number(1, endpoint.ready);
        conditions.number(2, endpoint.serving);
        conditions.number(3, endpoint.terminating);
    });
    out.optional(3, endpoint.hostname.as_deref());
    if let Some(target) = &endpoint.target {
        out.message(4, |out| RefBody::new(target, namespace).write(out));
    }
    out.optional(6, endpoint.node.as_deref());
    out.optional(7, endpoint.zone.as_deref());
    if let Some(hints) = &endpoint.hints {
        out.message(8, |out| {
            named(out, 1, &hints.zones);
            named(out, 2, &hints.nodes);
        });
    }
}

fn named(out: &mut Writer, field: usize, names: &[Text]) {
    for name in names {
        out.message(field, |out| out.text(1, name));
    }
}

fn slice_port(out: &mut Writer, port: &Port) {
    out.text(1, &port.name);
    out.text(2, port.protocol.name());
    out.number(3, port.port);
    out.optional(4, port.app_protocol.as_deref());
}

pub(super) fn endpoints(meta: &Meta<'_>, subsets: &[Subset]) -> Vec<u8> {
    Writer::body("v1", "Endpoints", |out| {
        out.message(1, |out| metadata(out, meta));
        for one in subsets {
            out.message(2, |out| subset(out, one, meta.namespace));
        }
    })
}

fn subset(out: &mut Writer, subset: &Subset, namespace: &str) {
    for (field, addresses) in [(1, &subset.ready), (2, &subset.not_ready)] {
        for one in addresses {
            out.message(field, |out| address(out, one, namespace));
        }
    }
    for port in &subset.ports {
        out.message(3, |out| subset_port(out, port));
    }
}

fn address(out: &mut Writer, address: &SubsetAddress, namespace: &str) {
    out.bytes(1, &address.ip.spelling());
    if let Some(target) = &address.target {
        out.message(2, |out| RefBody::new(target, namespace).write(out));
    }
    out.optional(3, address.hostname.as_deref());
    out.optional(4, address.node.as_deref());
}

fn subset_port(out: &mut Writer, port: &Port) {
    out.text(1, &port.name);
    out.number(2, port.port);
    out.text(3, port.protocol.name());
    out.optional(4, port.app_protocol.as_deref());
}

fn metadata(out: &mut Writer, meta: &Meta<'_>) {
    let Meta {
        name,
        generate_name,
        namespace,
        resource_version,
        uid,
        labels,
        annotations,
        owner_references,
        finalizers,
    } = meta;
    out.text(1, name);
    out.optional(2, *generate_name);
    out.text(3, namespace);
    if let Some(uid) = uid {
        out.display(5, uid);
    }
    out.optional(6, resource_version.as_deref());
    for (field, map) in [(11, labels), (12, annotations)] {
        for (key, value) in map.iter() {
            out.message(field, |entry| {
                entry.text(1, key);
                entry.text(2, value);
            });
        }
    }
    for one in *owner_references {
        out.message(13, |out| owner(out, one));
    }
    for finalizer in *finalizers {
        out.text(14, finalizer);
    }
}

fn owner(out: &mut Writer, owner: &Owner) {
    out.text(1, &owner.kind);
    out.text(3, &owner.name);
    out.display(4, &owner.uid);
    out.text(5, &owner.api_version);
    out.number(6, owner.controller);
    out.number(7, owner.block);
}
