//! Reads the ready addresses that the slices and the Endpoints of each namespace list.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use service_api::keys::{MANAGED_BY, SLICE_MANAGER};
use service_tests::servers::api_server::ApiServer;

use crate::faults::{ALL_ENDPOINTS, ALL_SLICES};
use crate::order::elements;

/// A ready address with one of its ports.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Address {
    /// Whether a slice lists the address. Otherwise, the Endpoints do.
    pub is_in_slice: bool,
    pub ip: String,
    /// The name and the number. A slice may have no ports, and DNS still answers with its addresses.
    pub port: Option<(String, u64)>,
}

#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct Published {
    pub ready: BTreeSet<Address>,
    /// The ready addresses that a user wrote. Only they have no `targetRef`.
    pub manual: BTreeSet<Address>,
    pub has_endpoints: bool,
    /// The slices of the EndpointSlice controller that are not being deleted, by their ready addresses.
    pub slices: BTreeMap<BTreeSet<Address>, Value>,
}

impl Published {
    /// Adds the ready endpoints of a slice or of a subset, and returns their addresses.
    fn add<'a>(
        &mut self,
        is_in_slice: bool,
        endpoints: impl Iterator<Item = &'a Value>,
        ports: &Value,
    ) -> BTreeSet<Address> {
        let ports = elements(ports).map(|port| Some((text(&port["name"]), port["port"].as_u64().unwrap())));
        let mut ports: Vec<_> = ports.collect();
        if ports.is_empty() {
            ports.push(None);
        }
        let mut added = BTreeSet::new();
        for endpoint in endpoints {
            let ip = text(if is_in_slice { &endpoint["addresses"][0] } else { &endpoint["ip"] });
            let addresses =
                ports.iter().map(|port| Address { is_in_slice, ip: ip.clone(), port: port.clone() });
            if endpoint["targetRef"].is_null() {
                self.manual.extend(addresses.clone());
            }
            added.extend(addresses);
        }
        self.ready.extend(added.clone());
        added
    }
}

pub(super) async fn by_namespace(server: &ApiServer) -> BTreeMap<String, Published> {
    let mut all = BTreeMap::<String, Published>::new();
    let slices = server.send("GET", ALL_SLICES, &Value::Null).await.unwrap();
    for slice in elements(&slices["items"]) {
        let metadata = &slice["metadata"];
        let published = all.entry(text(&metadata["namespace"])).or_default();
        let ready = elements(&slice["endpoints"]).filter(|endpoint| endpoint["conditions"]["ready"] != false);
        let addresses = published.add(true, ready, &slice["ports"]);
        if metadata["labels"][MANAGED_BY] == SLICE_MANAGER && metadata["deletionTimestamp"].is_null() {
            published.slices.insert(addresses, slice.clone());
        }
    }
    let list = server.send("GET", ALL_ENDPOINTS, &Value::Null).await.unwrap();
    for endpoints in elements(&list["items"]) {
        let published = all.entry(text(&endpoints["metadata"]["namespace"])).or_default();
        published.has_endpoints = true;
        for subset in elements(&endpoints["subsets"]) {
            published.add(false, elements(&subset["addresses"]), &subset["ports"]);
        }
    }
    all
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}
