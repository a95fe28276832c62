//! IPAddress objects. Each records an allocated address and the object that the address belongs to.
//!
//! Creating an IPAddress allocates the address, and deleting the IPAddress releases the address. The ledger (the allocator's index of
//! allocated addresses and ports) is derived from these objects. See KEP-1880 and the API reference of IPAddress.

use std::net::IpAddr;

use jiff::Timestamp;
use serde_json::{Value, json};
use service_allocators::ServiceKey;
use service_api::address::Family;
use service_api::ipaddress;
use service_api::keys::IP_FAMILY;
use service_api::keys::IPADDRESS_MANAGED_BY;
pub(crate) use service_api::keys::IPADDRESS_MANAGER as MANAGER;

use super::typed;
use crate::registry::Tx;
use crate::registry::error::ApiError;
use crate::registry::fields::text;
use crate::registry::ledger_index::Allocation;
use crate::registry::strategy::{Context, Findings, Strategy, Subresource};

pub(crate) const GROUP: &str = "networking.k8s.io";
pub(crate) const RESOURCE: &str = "ipaddresses";

/// The rules of IPAddress.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct IPAddress;

impl Strategy for IPAddress {
    fn default(&self, obj: &mut Value) {
        typed::edit(obj, ipaddress::default);
    }

    fn check_create(&self, obj: &mut Value) -> Findings {
        typed::check_create(obj, ipaddress::prepare_create, |new| {
            Findings::new(ipaddress::validate_create(new), Vec::new)
        })
    }

    fn generate_name(&self, base: &str, _suffix: &str) -> String {
        ipaddress::generated_name(base)
    }

    fn check_update(&self, new: &mut Value, old: &Value, _sub: Subresource) -> Findings {
        typed::check_update(new, old, ipaddress::prepare_update, |new, old| {
            Findings::new(ipaddress::validate_update(new, old), Vec::new)
        })
    }

    /// Recreates a deleted IPAddress if a Service still uses the address. This happens in the transaction that deletes the IPAddress, so
    /// no other client can allocate the address in between.
    fn restore(&self, old: &Value, tx: &mut Tx<'_>, ctx: &Context<'_>) -> Result<(), ApiError> {
        match text(old, "/metadata/name").parse() {
            Ok(address) => transfer_address(address, None, tx, ctx),
            Err(_) => Ok(()),
        }
    }
}

/// Recreates the IPAddress of `address` if a Service other than `released_by` still uses the address.
pub(crate) fn transfer_address(
    address: IpAddr,
    released_by: Option<&ServiceKey>,
    tx: &mut Tx<'_>,
    ctx: &Context<'_>,
) -> Result<(), ApiError> {
    if tx.index().services.allocation == Allocation::Reconcile {
        return Ok(());
    }
    let ids = (ctx.registry.id(GROUP, RESOURCE), ctx.registry.id("", "services"));
    let (Some(addresses), Some(services)) = ids else { return Ok(()) };
    let exists = |service: &&ServiceKey| {
        Some(*service) != released_by && tx.get(services, service.namespace(), service.name()).is_some()
    };
    let Some(service) = tx.index().services.services_with(address).iter().find(exists) else {
        return Ok(());
    };
    tx.put(addresses, object(address, Family::of(address), service.namespace(), service.name(), ctx.now))?;
    Ok(())
}

/// The IPAddress object of a Service's address.
pub(crate) fn object(address: IpAddr, family: Family, namespace: &str, name: &str, now: Timestamp) -> Value {
    let now = now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "IPAddress",
        "metadata": {
            "name": address.to_string(),
            "uid": uuid::Uuid::new_v4().to_string(),
            "creationTimestamp": now,
            "labels": {IP_FAMILY: family.as_str(), IPADDRESS_MANAGED_BY: MANAGER},
            "managedFields": [{
                "manager": "kube-apiserver", "operation": "Update", "apiVersion": "networking.k8s.io/v1", "time": now,
                "fieldsType": "FieldsV1",
                "fieldsV1": {
                    "f:metadata": {"f:labels": {
                        ".": {}, format!("f:{IP_FAMILY}"): {}, format!("f:{IPADDRESS_MANAGED_BY}"): {},
                    }},
                    "f:spec": {"f:parentRef": {".": {}, "f:name": {}, "f:namespace": {}, "f:resource": {}}},
                },
            }],
        },
        "spec": {"parentRef": {"resource": "services", "namespace": namespace, "name": name}},
    })
}

/// Whether the parent of the IPAddress is the Service `namespace/name`.
pub(crate) fn belongs_to(address: &Value, namespace: &str, name: &str) -> bool {
    has_service_parent(address)
        && text(address, "/spec/parentRef/namespace") == namespace
        && text(address, "/spec/parentRef/name") == name
}

/// Whether the parent of the IPAddress is a Service.
pub(crate) fn has_service_parent(address: &Value) -> bool {
    text(address, "/spec/parentRef/group").is_empty()
        && text(address, "/spec/parentRef/resource") == "services"
}

/// Whether the IPAddress was created by the allocator for a Service, and not by a user.
pub(crate) fn is_managed(address: &Value) -> bool {
    address
        .pointer("/metadata/labels")
        .and_then(|labels| labels.get(IPADDRESS_MANAGED_BY))
        .is_some_and(|by| by == MANAGER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_object_names_its_service_as_parent() {
        let object = object("fd00::9".parse().unwrap(), Family::V6, "shop", "web", Timestamp::UNIX_EPOCH);
        assert_eq!(object["metadata"]["name"], json!("fd00::9"));
        assert_eq!(object["metadata"]["labels"][IP_FAMILY], json!("IPv6"));
        assert!(belongs_to(&object, "shop", "web") && is_managed(&object));
        assert!(!belongs_to(&object, "shop", "other"));
    }

    #[test]
    fn an_address_with_a_parent_in_another_group_belongs_to_no_service() {
        let object = json!({"spec": {"parentRef": {"group": "example.com", "resource": "services", "namespace": "a", "name": "b"}}});
        assert!(!belongs_to(&object, "a", "b"));
        assert!(!is_managed(&object));
    }
}
