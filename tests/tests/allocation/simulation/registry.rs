//! Models the order in which kube-apiserver allocates addresses and ports and stores a Service. The lab does both in one transaction, which
//! hides the states in between.
//!
//! ```text
//! create: mutate, allocate, validate, store             a failure undoes the allocation
//! update: mutate, allocate, validate, release, store    a conflict undoes nothing, and the update starts again
//! delete: store, release
//! ```
//!
//! Addresses are allocated as IPAddresses, and node ports in a bitmap that no watch shows. Unlike in kube-apiserver, a port stays
//! taken for as long as a stored Service has it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::seq::IteratorRandom as _;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::server::Server;

/// How long it takes until the repair loop frees a leaked port. The real repair loop takes minutes, which would only lengthen the run.
const PORT_REPAIR_DELAY: Duration = Duration::from_mins(1);
/// The time between two writes of one request. During this time, the code under test can react to the first write.
const WRITE_GAP: Duration = Duration::from_millis(50);

/// The address and the port that one attempt of a request has allocated.
#[derive(Default)]
pub(super) struct Allocated {
    address: Option<String>,
    port: Option<u64>,
}

/// The storage of single-stack Services with one port, in the namespace `default`.
#[derive(Clone)]
pub(super) struct Registry {
    server: Server,
    /// The allocated ports that no stored Service has, each with the time of its allocation.
    unstored_ports: Arc<Mutex<BTreeMap<u64, Instant>>>,
}

fn address_of(service: &Value) -> Option<&str> {
    service["spec"]["clusterIP"].as_str()
}

fn port_of(service: &Value) -> Option<u64> {
    service["spec"]["ports"][0]["nodePort"].as_u64()
}

fn key_of(service: &Value) -> String {
    format!("default/{}", service["metadata"]["name"].as_str().unwrap())
}

fn with_uid_and_creation_time(mut object: Value) -> Value {
    object["metadata"]["uid"] = format!("00000000-0000-4000-8000-{:012x}", rand::random::<u32>()).into();
    object["metadata"]["creationTimestamp"] = format!("{:.0}", jiff::Timestamp::now()).into();
    object
}

impl Registry {
    pub(super) fn new(server: Server) -> Self {
        Self { server, unstored_ports: Arc::default() }
    }

    /// Allocates the address and the node port that `new` needs and `old` lacks. Chooses them at random if `new` does not request them.
    pub(super) fn allocate(&self, old: Option<&Value>, new: &mut Value) -> Result<Allocated, Value> {
        // The status that admission returns is never stored.
        new["status"] = json!({});
        let mut allocated = Allocated::default();
        if new["spec"]["type"] != "ExternalName" && old.and_then(address_of).is_none() {
            allocated.address = Some(self.allocate_address(new)?);
        }
        if new["spec"]["type"] == "NodePort" && old.and_then(port_of).is_none() {
            allocated.port = Some(self.allocate_port(new).inspect_err(|_| self.undo(&allocated))?);
        }
        Ok(allocated)
    }

    fn allocate_address(&self, service: &mut Value) -> Result<String, Value> {
        let mut state = self.server.state();
        let is_free = |address: &String| state.objects.get("ipaddresses", address).is_none();
        // Skip addresses that are being released. A real range is so large that a random choice would hardly ever hit such an address.
        let is_unused = |address: &String| {
            state.objects.all("services").all(|(_, other)| address_of(other) != Some(address.as_str()))
        };
        let address = match address_of(service) {
            Some(requested) => Some(requested.to_owned()).filter(is_free),
            None => (2..31)
                .map(|host| format!("10.96.0.{host}"))
                .filter(is_free)
                .filter(is_unused)
                .choose(&mut rand::rng()),
        };
        let address = address.ok_or("the address is already allocated")?;
        let labels = json!({"ipaddress.kubernetes.io/managed-by": "ipallocator.k8s.io", "ipaddress.kubernetes.io/ip-family": "IPv4"});
        let parent = json!({"group": "", "resource": "services", "namespace": "default", "name": service["metadata"]["name"]});
        let record = json!({"apiVersion": "networking.k8s.io/v1", "kind": "IPAddress",
            "metadata": {"name": address, "labels": labels}, "spec": {"parentRef": parent}});
        state.put("ipaddresses", with_uid_and_creation_time(record));
        let spec = json!({"clusterIP": address, "clusterIPs": [address], "ipFamilies": ["IPv4"], "ipFamilyPolicy": "SingleStack"});
        json_patch::merge(&mut service["spec"], &spec);
        Ok(address)
    }

    fn allocate_port(&self, service: &mut Value) -> Result<u64, Value> {
        let state = self.server.state();
        let mut unstored = self.unstored_ports.lock();
        unstored.retain(|_, since| since.elapsed() < PORT_REPAIR_DELAY);
        let is_free = |port: &u64| {
            !unstored.contains_key(port)
                && state.objects.all("services").all(|(_, other)| port_of(other) != Some(*port))
        };
        let candidates = port_of(service).map_or(30000..=30019, |requested| requested..=requested);
        let port =
            candidates.filter(is_free).choose(&mut rand::rng()).ok_or("the port is already allocated")?;
        unstored.insert(port, Instant::now());
        service["spec"]["ports"][0]["nodePort"] = port.into();
        Ok(port)
    }

    pub(super) fn undo(&self, allocated: &Allocated) {
        self.release_address(allocated.address.as_deref());
        self.forget_port(allocated);
    }

    fn forget_port(&self, allocated: &Allocated) {
        self.unstored_ports.lock().retain(|port, _| Some(*port) != allocated.port);
    }

    /// Deletes the IPAddress object without checking its owner. Returns the address if that object existed.
    fn release_address<'a>(&self, address: Option<&'a str>) -> Option<&'a str> {
        let mut state = self.server.state();
        let address = address.filter(|address| state.objects.get("ipaddresses", address).is_some())?;
        state.delete("ipaddresses", address);
        Some(address)
    }

    fn stored(&self, service: &Value) -> Option<Arc<Value>> {
        self.server.state().objects.get("services", &key_of(service)).cloned()
    }

    pub(super) fn create(&self, new: Value, allocated: &Allocated) -> Result<(), Value> {
        if self.stored(&new).is_some() {
            self.undo(allocated);
            return Err("the Service already exists".into());
        }
        self.server.state().put("services", with_uid_and_creation_time(new));
        self.forget_port(allocated);
        Ok(())
    }

    /// Stores `new` and returns `true` if `old` is still the stored version. Otherwise this returns `false`, and the address and port in
    /// `allocated` leak: they stay allocated without a Service.
    pub(super) async fn update(&self, old: &Value, new: Value, allocated: &Allocated) -> bool {
        let released = self.release_address(address_of(old).filter(|_| address_of(&new).is_none()));
        sleep(WRITE_GAP).await;
        if self.stored(old).as_deref() != Some(old) {
            self.server.state().trace(format_args!("the update of {} meets a conflict", key_of(old)));
            return false;
        }
        let mut state = self.server.state();
        if let Some(address) = released {
            let last = state.history.changes.iter().rfind(|change| change.key == address);
            let is_recreated = last.is_some_and(|change| change.by_code_under_test && change.new.is_some());
            assert!(
                !is_recreated,
                "leak: a controller recreated the IPAddress {address}, which an update had just released"
            );
        }
        state.put("services", new);
        self.forget_port(allocated);
        true
    }

    pub(super) async fn delete(&self, service: &Value) {
        self.server.state().delete("services", &key_of(service));
        sleep(WRITE_GAP).await;
        self.release_address(address_of(service));
    }
}
