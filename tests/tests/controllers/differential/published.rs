//! Reads the ready addresses that the slices and the Endpoints of each namespace list.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use service_controllers::keys::{MANAGED_BY, MIRROR_MANAGER};
use service_tests::servers::api_server::ApiServer;

use crate::faults::{ALL_ENDPOINTS, ALL_SLICES};
use crate::order::elements;

/// A ready address with one of its ports.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Address {
    /// Whether a slice lists the address. Otherwise, the Endpoints do.
    pub is_in_slice: bool,
    pub ip: String,
    pub port_name: String,
    pub port: u64,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Published {
    pub ready: BTreeSet<Address>,
    /// The ready addresses of the mirrored slices alone.
    pub mirrored: BTreeSet<Address>,
}

pub(super) async fn by_namespace(server: &ApiServer) -> BTreeMap<String, Published> {
    let mut all = BTreeMap::<String, Published>::new();
    let slices = server.send("GET", ALL_SLICES, &Value::Null).await.unwrap();
    for slice in elements(&slices["items"]) {
        let published = all.entry(text(&slice["metadata"]["namespace"])).or_default();
        let ready = elements(&slice["endpoints"]).filter(|endpoint| endpoint["conditions"]["ready"] != false);
        let addresses = with_ports(true, ready.map(|endpoint| &endpoint["addresses"][0]), &slice["ports"]);
        if slice["metadata"]["labels"][MANAGED_BY] == MIRROR_MANAGER {
            published.mirrored.extend(addresses.clone());
        }
        published.ready.extend(addresses);
    }
    let list = server.send("GET", ALL_ENDPOINTS, &Value::Null).await.unwrap();
    for endpoints in elements(&list["items"]) {
        let published = all.entry(text(&endpoints["metadata"]["namespace"])).or_default();
        for subset in elements(&endpoints["subsets"]) {
            let ips = elements(&subset["addresses"]).map(|address| &address["ip"]);
            published.ready.extend(with_ports(false, ips, &subset["ports"]));
        }
    }
    all
}

fn with_ports<'a>(is_in_slice: bool, ips: impl Iterator<Item = &'a Value>, ports: &Value) -> Vec<Address> {
    let address = |ip: &Value, port: &Value| Address {
        is_in_slice,
        ip: text(ip),
        port_name: text(&port["name"]),
        port: port["port"].as_u64().unwrap(),
    };
    ips.flat_map(|ip| elements(ports).map(move |port| address(ip, port))).collect()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}
