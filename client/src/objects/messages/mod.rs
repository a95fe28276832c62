//! The messages of Kubernetes' `generated.proto` files, reduced to the fields that are read or written.
//!
//! An object has the same value whether it is decoded from protobuf or from JSON. Parts that have the same shape in both encodings are
//! declared once, in [`crate::objects`].
#![allow(missing_docs, reason = "messages and fields are named after those of the Kubernetes API")]

mod containers;
mod endpoints;
mod meta;
mod pod;
mod service;

pub use endpoints::{EndpointPort, EndpointSlice, EndpointSubset, Endpoints};
pub use meta::{Entry, ObjectMeta, Time};
pub(crate) use meta::{Identified, PartialObjectMetadata, Status};
pub use pod::PodDetails;
pub(crate) use pod::{Node, PodParts, pod};
pub use service::{IpAddress, Service};

fn convert<A, B: From<A>>(items: Vec<A>) -> Vec<B> {
    items.into_iter().map(B::from).collect()
}
