//! The parts of a Node's status that say where its kubelet listens. They are decoded from both JSON and protobuf.

use std::net::{IpAddr, SocketAddr};

use serde::Deserialize;

use super::NodeStatusWire;

#[derive(Clone, Deserialize, prost::Message)]
#[serde(default)]
pub(super) struct NodeAddress {
    #[prost(string, tag = 1)]
    r#type: String,
    #[prost(string, tag = 2)]
    address: String,
}

#[derive(Clone, Deserialize, prost::Message)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct DaemonEndpoints {
    #[prost(message, optional, tag = 1)]
    kubelet_endpoint: Option<DaemonEndpoint>,
}

#[derive(Clone, Deserialize, prost::Message)]
#[serde(rename_all = "PascalCase", default)]
struct DaemonEndpoint {
    #[prost(int32, tag = 1)]
    port: i32,
}

impl NodeStatusWire {
    /// The first `InternalIP` and the kubelet's port, if both are valid.
    #[must_use]
    pub fn kubelet_address(&self) -> Option<SocketAddr> {
        let internal = self.addresses.iter().find(|address| address.r#type == "InternalIP")?;
        let ip: IpAddr = internal.address.parse().ok()?;
        let port = self.daemon_endpoints.as_ref()?.kubelet_endpoint.as_ref()?.port;
        Some(SocketAddr::new(ip, u16::try_from(port).ok().filter(|port| *port > 0)?))
    }
}
