//! Previews how Services and pools would be affected by a change of `--service-cluster-ip-range` or `--service-node-port-range`.
//!
//! A preview puts the currently allocated cluster IPs or node ports into [`Allocations`] that have only the proposed range.

use ipnet::IpNet;
use service_api::service::spec_of;

use super::inventory::Inventory;
use super::{BandUsage, OutOfRangeValue, RangePreview, overlap};
use crate::families::ClusterFamilies;
use crate::ip::RangeState;
use crate::plan::Allocations;
use crate::pools::{Kind, Policy, Value};
use crate::port::references::other_parent;
use crate::port::{DEFAULT_RANGE, NodePortRange, PortLedger, PortSharing};
use crate::prefix::{Family, ServicePrefix};
use crate::service_key::ServiceKey;
use crate::spec;

/// A preview of each proposed CIDR, and then of the proposed node port range.
pub(super) fn previews(inventory: &Inventory<'_>) -> Vec<RangePreview> {
    let cidrs = inventory.options.if_cidrs.iter().map(|net| match ServicePrefix::new(*net) {
        Ok(prefix) if prefix.usable() > 0 => preview_cidr(inventory, prefix),
        Ok(_) => invalid_cidr(inventory, *net, "has no usable addresses".to_owned()),
        Err(error) => invalid_cidr(inventory, *net, error.to_string()),
    });
    cidrs.chain(inventory.options.if_node_ports.map(|range| preview_ports(inventory, range))).collect()
}

fn invalid_cidr(inventory: &Inventory<'_>, net: IpNet, reason: String) -> RangePreview {
    RangePreview {
        range: net.to_string(),
        fault: Some(reason),
        lower: BandUsage::default(),
        upper: BandUsage::default(),
        moves: inventory.truncated_list([]),
        clashes: overlap::of_cidr(net, inventory.objects),
    }
}

fn preview_cidr(inventory: &Inventory<'_>, prefix: ServicePrefix) -> RangePreview {
    let family = prefix.family();
    let no_ports = PortLedger::without_ranges(PortSharing::WithinService);
    let mut proposed = Allocations::new(ClusterFamilies::single(family), no_ports);
    // This cannot fail, because the CIDR is already a valid `ServicePrefix`.
    let _ = proposed.addresses.set_range(DEFAULT_RANGE, &[prefix.net()], RangeState::Ready);
    for address in inventory.address_holders.keys() {
        proposed.addresses.insert(*address);
    }
    let [lower, upper] =
        BandUsage::of(&Policy { ledger: &proposed, ..inventory.policy() }.availability_in_cidr(prefix));

    let out_of_range = inventory.objects.services.iter().flat_map(|service| {
        spec::held_addresses(spec_of(service))
            .into_iter()
            .filter(move |address| Family::of(*address) == family && prefix.offset(*address).is_none())
            .map(move |address| OutOfRangeValue {
                service: ServiceKey::of(service),
                value: Value::Address(address),
            })
    });
    let mut clashes = overlap::of_cidr(prefix.net(), inventory.objects);
    clashes.extend(pool_conflicts(inventory, Kind::of(family), &proposed));
    let moves = inventory.truncated_list(out_of_range);
    RangePreview { range: prefix.to_string(), fault: None, lower, upper, moves, clashes }
}

fn preview_ports(inventory: &Inventory<'_>, range: NodePortRange) -> RangePreview {
    let ports = PortLedger::new(range, PortSharing::WithinService);
    let mut proposed = Allocations::new(ClusterFamilies::single(Family::V4), ports);
    let mut out_of_range = Vec::new();
    for (port, holders) in inventory.allocations.ports.held() {
        for holder in holders {
            proposed.ports.hold(port, &holder.owner, holder.protocols);
            if !range.contains(port) && other_parent(&holder.owner).is_none() {
                out_of_range
                    .push(OutOfRangeValue { service: holder.owner.clone(), value: Value::Port(port) });
            }
        }
    }
    let [lower, upper] = BandUsage::of(
        &Policy { ledger: &proposed, ..inventory.policy() }
            .availability_in_port_range(DEFAULT_RANGE)
            .unwrap_or_default(),
    );

    let mut clashes = overlap::of_ports(range, inventory.options.ephemeral);
    clashes.extend(pool_conflicts(inventory, Kind::Port, &proposed));
    let moves = inventory.truncated_list(out_of_range);
    RangePreview { range: range.to_string(), fault: None, lower, upper, moves, clashes }
}

/// Finds the pool ranges and reservations that would lie outside the proposed range, and returns a message for each.
fn pool_conflicts(inventory: &Inventory<'_>, kind: Kind, proposed: &Allocations) -> Vec<String> {
    let outside = inventory.pools.describe_uncovered(kind, proposed);
    outside
        .iter()
        .map(|part| format!("does not contain {part}; change the pool before you recreate Services"))
        .collect()
}
