//! Which IPAddress objects and Services refer to each address.
//!
//! The two kinds arrive through separate watches, in any order. An address therefore stays allocated until neither an IPAddress nor a
//! Service refers to it.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;

use crate::service_key::ServiceKey;

/// The references of IPAddress objects and Services to addresses.
#[derive(Debug, Clone, Default)]
pub(crate) struct AddressReferences {
    /// An entry for each address that has a reference.
    entries: HashMap<IpAddr, Entry>,
    /// If several Services have the same address, this map lists all of them. Older API servers stored such duplicates.
    duplicates: BTreeMap<IpAddr, Vec<ServiceKey>>,
}

/// The references to one address. There is an entry for every allocated address, so to save memory an entry stores only one Service.
#[derive(Debug, Clone, Default)]
struct Entry {
    /// Whether an IPAddress object exists for the address.
    has_object: bool,
    /// The Service that has the address, or the first of several.
    service: Option<ServiceKey>,
}

impl AddressReferences {
    /// Whether an IPAddress or a Service refers to `address`.
    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        self.entries.contains_key(&address)
    }

    /// The Services that have `address`, in the order in which they were added.
    pub(crate) fn services(&self, address: IpAddr) -> &[ServiceKey] {
        if let Some(services) = self.duplicates.get(&address) {
            return services;
        }
        self.entries.get(&address).map_or(&[], |entry| entry.service.as_slice())
    }

    /// Records whether the IPAddress object of `address` exists.
    pub(crate) fn set_object(&mut self, address: IpAddr, exists: bool) {
        self.update(address, |entry| entry.has_object = exists);
    }

    /// Records that `service` has `address`.
    pub(crate) fn add_service(&mut self, address: IpAddr, service: &ServiceKey) {
        let mut services = self.services(address).to_vec();
        services.push(service.clone());
        self.set_services(address, services);
    }

    /// Records that `service` no longer has `address`.
    pub(crate) fn remove_service(&mut self, address: IpAddr, service: &ServiceKey) {
        let remaining = self.services(address).iter().filter(|other| *other != service).cloned().collect();
        self.set_services(address, remaining);
    }

    fn set_services(&mut self, address: IpAddr, services: Vec<ServiceKey>) {
        self.update(address, |entry| entry.service = services.first().cloned());
        if services.len() > 1 {
            self.duplicates.insert(address, services);
        } else {
            self.duplicates.remove(&address);
        }
    }

    /// Changes the entry of `address`, and removes the entry if no reference is left.
    fn update(&mut self, address: IpAddr, change: impl FnOnce(&mut Entry)) {
        let entry = self.entries.entry(address).or_default();
        change(entry);
        if !entry.has_object && entry.service.is_none() {
            self.entries.remove(&address);
        }
    }
}
