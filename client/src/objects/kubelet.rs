//! The parts of a Node's status that say where its kubelet listens. They are decoded from both JSON and protobuf.

use std::net::{IpAddr, SocketAddr};

use serde::Deserialize;

#[derive(Deserialize, prost::Message)]
#[serde(default)]
pub(super) struct NodeAddress {
    #[prost(string, tag = 1)]
    r#type: String,
    #[prost(string, tag = 2)]
    address: String,
}

#[derive(Deserialize, prost::Message)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct DaemonEndpoints {
    #[prost(message, optional, tag = 1)]
    kubelet_endpoint: Option<DaemonEndpoint>,
}

#[derive(Deserialize, prost::Message)]
#[serde(rename_all = "PascalCase", default)]
struct DaemonEndpoint {
    #[prost(int32, tag = 1)]
    port: i32,
}

pub(super) fn kubelet_address(
    addresses: &[NodeAddress],
    daemons: Option<&DaemonEndpoints>,
) -> Option<SocketAddr> {
    let ip: IpAddr = addresses.iter().find(|address| address.r#type == "InternalIP")?.address.parse().ok()?;
    let port = u16::try_from(daemons?.kubelet_endpoint.as_ref()?.port).ok().filter(|port| *port > 0)?;
    Some(SocketAddr::new(ip, port))
}
