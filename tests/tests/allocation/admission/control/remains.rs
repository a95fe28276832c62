//! Reads what remains on a server after the Services have been deleted: allocations and Events.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value as Json, json};
use service_allocators::pools::Value;
use service_tests::servers::api_server::ApiServer;
use service_tests::servers::http::{Client, Target};
use service_tests::servers::lab::IP_ADDRESSES;
use service_tests::servers::tls;

use super::witness::Values;
use crate::admission::{PORTS, call_ok};

/// A cluster IP or node port that is allocated without a Service.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Leak {
    pub(super) value: Value,
    /// Whether our ledger (the controllers that audit allocations) made the allocation. Otherwise kube-apiserver made it.
    pub(super) is_ours: bool,
}

/// An Event of the type `Warning`.
#[derive(Debug)]
pub(super) struct Warning {
    pub(super) is_ours: bool,
    pub(super) reason: String,
    /// The name of the object.
    pub(super) object: String,
    pub(super) message: String,
}

impl Warning {
    /// The IP addresses and ports that the message names. An Event has no structured field for them.
    pub(super) fn values(&self) -> Values {
        self.message.split([' ', ',', ';']).filter_map(Value::parse).collect()
    }
}

/// Whether our ledger, and not kube-apiserver, created an object. The ledger uses kube-apiserver's component names and labels, so only the
/// field manager tells their objects apart.
fn is_ours(object: &Json) -> bool {
    object["metadata"]["managedFields"][0]["manager"] != "kube-apiserver"
}

async fn list(server: &ApiServer, path: &str) -> Vec<Json> {
    serde_json::from_value(call_ok(&server.client, "GET", path, &Json::Null).await["items"].take()).unwrap()
}

pub(super) async fn warnings(server: &ApiServer) -> Vec<Warning> {
    let text = |field: &Json| field.as_str().unwrap().to_owned();
    let warning = |event: &Json| Warning {
        is_ours: is_ours(event),
        reason: text(&event["reason"]),
        object: text(&event["involvedObject"]["name"]),
        message: text(&event["message"]),
    };
    list(server, "/api/v1/events?fieldSelector=type=Warning").await.iter().map(warning).collect()
}

pub(super) async fn leaks(server: &mut ApiServer) -> Vec<Leak> {
    let mut addresses = list(server, IP_ADDRESSES).await;
    addresses.retain(|address| address["spec"]["parentRef"]["name"] != "kubernetes");
    let addresses = addresses.iter().map(|address| Leak {
        value: Value::parse(address["metadata"]["name"].as_str().unwrap()).unwrap(),
        is_ours: is_ours(address),
    });
    let ports = allocated_ports(server).await.into_iter();
    addresses.chain(ports.map(|port| Leak { value: Value::Port(port), is_ours: false })).collect()
}

/// The envelope of an object in etcd.
#[derive(prost::Message)]
struct Envelope {
    #[prost(message, optional, tag = "2")]
    object: Option<RangeAllocation>,
}

#[derive(prost::Message)]
struct RangeAllocation {
    /// A big-endian number with one bit for each port.
    #[prost(bytes = "vec", tag = "3")]
    bitmap: Vec<u8>,
}

/// No API serves kube-apiserver's record of node ports, so this function reads that record from the test's etcd.
async fn allocated_ports(server: &mut ApiServer) -> Vec<u16> {
    let url = format!("http://{}", server.real_server().unwrap().etcd_address().unwrap());
    let etcd = Client::new(Target::new(&url, tls::trusting_any_server().unwrap(), None).unwrap());
    let key = json!({"key": STANDARD.encode("/registry/ranges/servicenodeports")});
    let response = call_ok(&etcd, "POST", "/v3/kv/range", &key).await;
    let stored = STANDARD.decode(response["kvs"][0]["value"].as_str().unwrap()).unwrap();
    let envelope: Envelope = prost::Message::decode(stored.strip_prefix(b"k8s\0").unwrap()).unwrap();
    let bytes = envelope.object.unwrap().bitmap.into_iter().rev();
    let bits = bytes.flat_map(|byte| (0..8).map(move |bit| byte & (1 << bit) != 0));
    let first: u16 = PORTS.split_once('-').unwrap().0.parse().unwrap();
    bits.zip(first..).filter_map(|(is_set, port)| is_set.then_some(port)).collect()
}
