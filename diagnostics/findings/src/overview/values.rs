//! The addresses and node ports that are in use or withheld, each with its holders and problems.

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use serde::Serialize;
use service_allocators::load_balancer::ingress;
use service_allocators::pools::{Pools, Value};
use service_api::crds::loadbalancerpool::AddressReservation;
use service_api::crds::nodeport::port_of;
use service_api::service::spec_of;
use service_client::objects::metadata::rfc3339;

use crate::explain::nodes::Node;
use crate::explain::origin::Origins;
use crate::explain::report::Origin;
use crate::explain::report::others::AllocationState;
use crate::explain::values::{address_state, port_state, port_uses};
use crate::explain::{Balancers, Snapshot, claims};
use crate::ranges::report::FullReport;

/// The number of /24 networks of a load balancer range whose edges are checked.
const MAX_NETWORKS: usize = 256;

/// An address or a node port. Empty fields are omitted, because a cluster has thousands.
#[derive(Debug, Default, Serialize)]
pub(super) struct Entry {
    value: String,
    /// The state of a cluster IP or node port, as in `explain`.
    #[serde(skip_serializing_if = "Option::is_none")]
    holding: Option<AllocationState>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    holders: Vec<Holder>,
    /// `reserved`, `cooling` or `excluded`, and the details.
    #[serde(skip_serializing_if = "Option::is_none")]
    withheld: Option<(&'static str, String)>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    problems: Vec<String>,
    /// Set if the value is outside its Service's pool, which allows that.
    #[serde(skip_serializing_if = "Option::is_none")]
    fallback: Option<String>,
}

#[derive(Debug, Serialize)]
struct Holder {
    /// The resource, unless it is `services`.
    #[serde(skip_serializing_if = "Option::is_none")]
    of: Option<String>,
    /// The namespace and name.
    name: String,
    /// How the value is used, unless it is a cluster IP.
    #[serde(skip_serializing_if = "Option::is_none")]
    role: Option<String>,
}

#[derive(Default)]
struct Entries(BTreeMap<Value, Entry>);

pub(super) fn all(snapshot: &Snapshot, report: &FullReport) -> Vec<Entry> {
    let (origins, mut entries) = (Origins::new(snapshot), Entries::default());
    entries.add_allocated(snapshot, &origins);
    entries.add_external(snapshot);
    entries.add_withheld(snapshot, &origins);
    entries.add_withheld_by_load_balancers(snapshot);
    for found in &report.violations.first {
        let (entry, message) = (entries.at(found.value), format!("{}; {}", found.message, found.remedy));
        if found.fallback {
            entry.fallback = Some(message);
        } else {
            entry.problems.push(message);
        }
    }
    for outside in &report.ranges.outside.first {
        if let Some(value) = Value::parse(outside.value.trim_start_matches("node port ")) {
            entries.at(value).problems.push("outside every range".to_owned());
        }
    }
    entries.0.into_values().collect()
}

impl Entries {
    fn at(&mut self, value: Value) -> &mut Entry {
        self.0.entry(value).or_insert_with(|| Entry { value: value.to_string(), ..Entry::default() })
    }

    /// Adds the values that a Service has, or that an IPAddress or NodePort records.
    fn add_allocated(&mut self, snapshot: &Snapshot, origins: &Origins<'_>) {
        let ports = snapshot.node_ports.keys().filter_map(|name| port_of(name).map(Value::Port));
        let recorded = snapshot.addresses.keys().copied().map(Value::Address).chain(ports);
        let mut users: BTreeMap<Value, Vec<(String, &Service)>> =
            recorded.map(|value| (value, Vec::new())).collect();
        for ((namespace, name), service) in &snapshot.services {
            for value in claims::values(service) {
                users.entry(value).or_default().push((format!("{namespace}/{name}"), service));
            }
        }
        for (value, users) in users {
            let (entry, mut origin) = (self.at(value), Origin::default());
            let (state, message, _) = match value {
                Value::Address(ip) => {
                    let names: Vec<String> = users.into_iter().map(|(name, _)| name).collect();
                    entry.holders.extend(names.iter().map(|name| Holder {
                        of: None,
                        name: name.clone(),
                        role: None,
                    }));
                    origin.ledger = origins.address_record(ip);
                    address_state(snapshot, &origin, &names)
                }
                Value::Port(port) => {
                    for (name, service) in &users {
                        let roles: Vec<String> = port_uses(service, port).map(|(_, role)| role).collect();
                        entry.holders.push(Holder {
                            of: None,
                            name: name.clone(),
                            role: Some(roles.join(" and ")),
                        });
                    }
                    origin.ledger = origins.port_record(port, users.first().map(|(_, service)| *service));
                    port_state(snapshot, &origin, &users, port)
                }
            };
            if matches!(state, AllocationState::Orphaned | AllocationState::Contested) {
                entry.problems.push(message.trim_end_matches("; ").to_owned());
            }
            if let Some((resource, name)) =
                origin.ledger.as_ref().and_then(|record| record.holder.split_once('/'))
                && entry.holders.is_empty()
            {
                let of = (resource != "services").then(|| resource.to_owned());
                entry.holders.push(Holder { of, name: name.trim_start_matches('/').to_owned(), role: None });
            }
            entry.holding = Some(state);
        }
    }

    /// Adds external IPs and load balancer addresses, which no object records.
    fn add_external(&mut self, snapshot: &Snapshot) {
        for ((namespace, name), service) in &snapshot.services {
            let external = spec_of(service).external_ips.iter().flatten().map(|ip| (ip, "external IP"));
            let assigned =
                ingress(service).iter().filter_map(|entry| Some((entry.ip.as_ref()?, "load balancer")));
            for (ip, role) in external.chain(assigned).filter_map(|(ip, role)| Some((ip.parse().ok()?, role)))
            {
                let holder =
                    Holder { of: None, name: format!("{namespace}/{name}"), role: Some(role.to_owned()) };
                self.at(Value::Address(ip)).holders.push(holder);
            }
        }
    }

    /// Adds the values that ServicePools reserve or cool down.
    fn add_withheld(&mut self, snapshot: &Snapshot, origins: &Origins<'_>) {
        let (pools, now) = (Pools::restored(&snapshot.pools, &origins.ledger), snapshot.now);
        for pool in &snapshot.pools {
            let cooling = pool
                .status
                .iter()
                .flat_map(|status| &status.cooling_down)
                .map(|cooling| cooling.value.clone());
            let reserved = (pool.spec.reservations.iter()).filter_map(|reserved| {
                reserved.address.clone().or(reserved.node_port.map(|port| port.to_string()))
            });
            for value in cooling.chain(reserved).filter_map(|text| Value::parse(&text)) {
                if let Some(reservation) = pools.describe_reservation(value, now) {
                    self.at(value).withheld = Some(("reserved", reservation));
                } else if let Some((left, owner)) = pools.cool_down_of(value, now)
                    && self.0.get(&value).is_none_or(|entry| entry.holding.is_none())
                {
                    let owner = owner.map_or_default(ToString::to_string);
                    self.at(value).withheld = Some(("cooling", describe_cool_down(&owner, now + left)));
                }
            }
        }
    }

    /// Adds the unused addresses of load balancer pools that a new Service could not request.
    fn add_withheld_by_load_balancers(&mut self, snapshot: &Snapshot) {
        let (objects, now) = (&snapshot.related.pools, snapshot.now);
        // Each has its state, and a description if the allocator's would not name the Service.
        let mut candidates: Vec<(IpAddr, &str, Option<String>)> = Vec::new();
        for pool in objects.load_balancer_pools.values() {
            for AddressReservation { address, namespace, name, until, .. } in &pool.spec.reservations {
                let is_active = until.as_ref().is_none_or(|until| until.0.as_second() > now);
                let description = Some(format!("reserved for Service {namespace}/{name}"));
                candidates.extend(
                    address.parse().ok().filter(|_| is_active).map(|ip| (ip, "reserved", description)),
                );
            }
            for cooling in pool.status.iter().flat_map(|status| &status.cooling_down) {
                let description = describe_cool_down(
                    &cooling.service,
                    cooling.since.saturating_add(pool.spec.cool_down_seconds),
                );
                candidates.extend(cooling.value.parse().map(|ip| (ip, "cooling", Some(description))));
            }
        }
        candidates.extend(objects.nodes.values().flat_map(Node::addresses).map(|ip| (ip, "excluded", None)));
        // MetalLB's `avoidBuggyIPs` excludes the first and the last address of each /24.
        for range in objects.allocator(&[], [], now).pools().flat_map(|pool| &pool.ranges) {
            if let (IpAddr::V4(first), IpAddr::V4(last)) = (range.first, range.last) {
                let networks = (first.to_bits() >> 8..=last.to_bits() >> 8).take(MAX_NETWORKS);
                let edges = networks.flat_map(|network| [network << 8, (network << 8) | 0xff]);
                candidates.extend(edges.map(|edge| (IpAddr::V4(edge.into()), "excluded", None)));
            }
        }
        let balancers = Balancers::new(snapshot, now);
        for (ip, state, description) in
            candidates.into_iter().filter(|(ip, ..)| balancers.pool_of(*ip).is_some())
        {
            if !self.0.contains_key(&Value::Address(ip))
                && let Some(why) = balancers.why_unassignable(ip)
            {
                self.at(Value::Address(ip)).withheld = Some((state, description.unwrap_or(why)));
            }
        }
    }
}

/// `owner` is empty if the Service that released the value is unknown.
fn describe_cool_down(owner: &str, end: i64) -> String {
    let owner = if owner.is_empty() { String::new() } else { format!(" for Service {owner}") };
    format!("cooling down{owner} until {}", rfc3339(end))
}
