//! Where an address or a node port comes from: its range, band and pool, and the object that records its allocation.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use service_allocators::bands::{address_band, port_band};
use service_allocators::load_balancer::ingress;
use service_allocators::pools::{Pools, Value};
use service_allocators::{ClusterFamilies, Family, Ledger, NodePortRange, ServicePrefix};
use service_api::crds::{Role, nodeport};
use service_api::service::{cluster_ips, ports, spec_of};

use super::claims;
use super::kind::Kind;
use super::report::{AddressFacts, LedgerFacts, Origin, PortFacts};
use super::snapshot::Snapshot;

const LOWER: &str = "Lower";
const UPPER: &str = "Upper";

/// The ranges and pools of a cluster, read once.
pub(super) struct Origins<'a> {
    snapshot: &'a Snapshot,
    pub(super) pools: Pools,
    /// The ranges, with nothing taken.
    pub(super) ledger: Ledger,
    server_range: Option<NodePortRange>,
}

impl<'a> Origins<'a> {
    pub(super) fn new(snapshot: &'a Snapshot) -> Self {
        let families = snapshot.families().unwrap_or_else(|| ClusterFamilies::dual(Family::V4));
        let mut ledger = Ledger::new(families, snapshot.port_ledger());
        for cidr in &snapshot.cidrs {
            // An invalid ServiceCIDR provides no addresses.
            let _ = ledger.addresses.set_service_cidr(cidr);
        }
        Self {
            snapshot,
            pools: Pools::new(&snapshot.pools),
            ledger,
            server_range: snapshot.server_port_range(),
        }
    }

    /// Whether the ranges are known well enough to report a value that is outside all of them.
    pub(super) fn knows_ranges(&self) -> bool {
        self.snapshot.knows_all_cidrs() && (self.snapshot.of_server || !self.snapshot.assumes_port_range())
    }

    /// The ServiceCIDRs that have an address, the smallest first.
    pub(super) fn prefixes(&self, ip: IpAddr) -> Vec<(&'a str, ServicePrefix)> {
        let all = self.snapshot.cidrs.iter().flat_map(|cidr| {
            let name = cidr.metadata.name.as_deref().unwrap_or_default();
            let nets = cidr.spec.as_ref().and_then(|spec| spec.cidrs.as_deref()).unwrap_or_default();
            nets.iter().filter_map(move |net| Some((name, net.parse::<ServicePrefix>().ok()?)))
        });
        let mut prefixes: Vec<_> = all.filter(|(_, prefix)| prefix.covers(ip)).collect();
        prefixes.sort_by_key(|(_, prefix)| std::cmp::Reverse(prefix.net().prefix_len()));
        prefixes
    }

    /// Where an address comes from.
    pub(super) fn of_address(&self, ip: IpAddr) -> Origin {
        let prefixes = self.prefixes(ip);
        let in_band = |prefix: &ServicePrefix| Some(prefix.offset(ip)? < address_band(prefix.size()));
        let usable = prefixes.iter().any(|(_, prefix)| prefix.offset(ip).is_some());
        let lower = prefixes.iter().any(|(_, prefix)| in_band(prefix) == Some(true));
        let pool = self.pools.pool_of(Value::Address(ip)).map(ToOwned::to_owned);
        let ledger = self.snapshot.addresses.get(&ip).map(|object| {
            let parent = &object.spec.parent_ref;
            let key = (parent.namespace.clone().unwrap_or_default(), parent.name.clone());
            let service = self.snapshot.services.get(&key);
            LedgerFacts {
                kind: Kind::IpAddress.name(),
                name: object.metadata.name.clone().unwrap_or_default(),
                holder: format!("{}/{}/{}", parent.resource, key.0, key.1),
                created: object.metadata.creation_timestamp.as_ref().map(|time| time.0.to_string()),
                agrees: service.is_some_and(|own| claims::has(own, Value::Address(ip))),
            }
        });
        let (range, span) =
            prefixes.first().map(|(name, prefix)| ((*name).to_owned(), prefix.to_string())).unzip();
        let band = usable.then_some(if lower { LOWER } else { UPPER });
        let mut message = match (&range, &span) {
            (Some(name), Some(span)) if usable => {
                let band = if lower { "lower" } else { "upper" };
                format!("in the {band} band of ServiceCIDR {name} ({span})")
            }
            (Some(name), Some(span)) => {
                format!("the first or last address of ServiceCIDR {name} ({span}), which is never allocated")
            }
            _ if !self.snapshot.knows(Kind::ServiceCidr) => "range unknown".to_owned(),
            _ => "not in any ServiceCIDR".to_owned(),
        };
        message += &self.held(ledger.as_ref(), Value::Address(ip));
        Origin { range, span, band, pool, ledger, message }
    }

    /// The range that contains a port, with its role and lower band. An Excluded range takes precedence, and the API
    /// server's own range, which has no name, comes last.
    pub(super) fn port_range(&self, port: u16) -> Option<(String, NodePortRange, Role, u64)> {
        let of_server = self.server_range.filter(|range| range.contains(port));
        let of_server = of_server.map(|range| (String::new(), range, Role::Dynamic, port_band(range.size())));
        let named = self.snapshot.port_ranges.iter().filter_map(|object| {
            let end = |number: i32| u16::try_from(number).ok();
            let range = NodePortRange::new(end(object.spec.first_port)?, end(object.spec.last_port)?)?;
            let own = object.spec.lower_band.and_then(|band| u64::try_from(band).ok());
            let band = own.unwrap_or_else(|| port_band(range.size()));
            let name = object.metadata.name.clone().unwrap_or_default();
            range.contains(port).then_some((name, range, object.spec.role, band))
        });
        named.chain(of_server).min_by_key(|(_, _, role, _)| *role != Role::Excluded)
    }

    /// Whether the server's range was guessed from the ports in use, so that its ends and bands are unknown.
    pub(super) fn is_widened(&self) -> bool {
        self.snapshot.assumes_port_range() && self.server_range != Some(NodePortRange::default())
    }

    /// Where a node port comes from.
    pub(super) fn of_port(&self, port: u16, owner: Option<&Service>) -> Origin {
        let assumed = self.snapshot.assumes_port_range();
        let widened = self.is_widened();
        let found = self.port_range(port).filter(|(name, ..)| !widened || !name.is_empty());
        let lower = found.as_ref().is_some_and(|(_, range, _, band)| u64::from(port - range.first()) < *band);
        let pool = self.pools.pool_of(Value::Port(port)).map(ToOwned::to_owned);
        let ledger = self.ledger_of_port(port, owner);
        let mut message = match &found {
            Some((name, range, Role::Excluded, _)) => format!("excluded by NodePortRange {name} ({range})"),
            Some((name, range, ..)) => {
                let band = if lower { "lower" } else { "upper" };
                let name = if name.is_empty() && assumed {
                    "the default range".to_owned()
                } else if name.is_empty() {
                    "the API server's range".to_owned()
                } else {
                    format!("NodePortRange {name}")
                };
                format!("in the {band} band of {name} ({range})")
            }
            None if widened => format!(
                "range unknown; the cluster uses ports outside the default {}",
                NodePortRange::default()
            ),
            None if assumed => {
                format!("not in any node port range, assuming the default {}", NodePortRange::default())
            }
            None => "not in any node port range".to_owned(),
        };
        message += &self.held(ledger.as_ref(), Value::Port(port));
        let band = found.as_ref().map(|_| if lower { LOWER } else { UPPER });
        let (range, span) = found.map(|(name, range, ..)| (name, range.to_string())).unzip();
        let range = range.filter(|name| !name.is_empty());
        Origin { range, span, band, pool, ledger, message }
    }

    fn ledger_of_port(&self, port: u16, owner: Option<&Service>) -> Option<LedgerFacts> {
        // A port that Services share by protocol has one object per protocol, named like `30080-udp`.
        let named = self.snapshot.node_ports.range(port.to_string()..);
        let objects = named.take_while(|(name, _)| nodeport::port_of(name) == Some(port));
        let (name, object) = objects.min_by_key(|(_, object)| {
            let parent = &object.spec.parent_ref;
            !owner.is_some_and(|owner| {
                owner.metadata.name.as_ref() == Some(&parent.name)
                    && owner.metadata.namespace.as_ref() == Some(&parent.namespace)
            })
        })?;
        let parent = &object.spec.parent_ref;
        let key = (parent.namespace.clone(), parent.name.clone());
        Some(LedgerFacts {
            kind: Kind::NodePort.name(),
            name: name.clone(),
            holder: format!("{}/{}/{}", parent.resource, key.0, key.1),
            created: object.metadata.creation_timestamp.as_ref().map(|time| time.0.to_string()),
            agrees: self.snapshot.services.get(&key).is_some_and(|own| claims::has(own, Value::Port(port))),
        })
    }

    /// The end of a message: the pool of a value, and the object that records its allocation.
    fn held(&self, ledger: Option<&LedgerFacts>, value: Value) -> String {
        let pool = self.pools.pool_of(value).map(|pool| format!(", part of ServicePool {pool}"));
        let record = match ledger {
            Some(facts) if facts.agrees => {
                let since = facts.created.as_ref().map(|time| format!(" since {time}")).unwrap_or_default();
                format!("; recorded in {} {}{since}", facts.kind, facts.name)
            }
            Some(facts) => format!("; {} {} names {} as its holder", facts.kind, facts.name, facts.holder),
            None if self.snapshot.related.example_values.contains(&value) => {
                "; an example, the real value is chosen on creation".to_owned()
            }
            None => String::new(),
        };
        pool.unwrap_or_default() + &record
    }

    /// The addresses of a Service.
    pub(super) fn addresses(&self, service: &Service) -> Vec<AddressFacts> {
        let spec = spec_of(service);
        let fact = |address: &str, role: &'static str, origin: Origin| AddressFacts {
            address: address.to_owned(),
            role,
            origin,
        };
        let cluster = cluster_ips(spec).iter().filter_map(|text| {
            let ip: IpAddr = text.parse().ok()?;
            Some(fact(text, "ClusterIP", self.of_address(ip)))
        });
        let said = |message: &str| Origin { message: message.to_owned(), ..Origin::default() };
        let external = spec.external_ips.iter().flatten();
        let external = external
            .map(|ip| fact(ip, "ExternalIP", said("from spec.externalIPs; not allocated by Kubernetes")));
        let balanced =
            ingress(service).iter().filter_map(|own| own.ip.as_deref().or(own.hostname.as_deref()));
        let balanced =
            balanced.map(|ip| fact(ip, "LoadBalancer", said("assigned by the load balancer controller")));
        cluster.chain(external).chain(balanced).collect()
    }

    /// The ports of a Service, the health check's at the end.
    pub(super) fn ports(&self, service: &Service) -> Vec<PortFacts> {
        let spec = spec_of(service);
        let node_port = |number: Option<i32>| number.and_then(|n| u16::try_from(n).ok()).filter(|n| *n != 0);
        let own = ports(spec).iter().map(|port| PortFacts {
            name: port.name.clone().unwrap_or_default(),
            port: port.port,
            protocol: port.protocol.clone().unwrap_or_else(|| "TCP".to_owned()),
            target_port: port.target_port.as_ref().map(|target| match target {
                k8s_openapi::apimachinery::pkg::util::intstr::IntOrString::Int(number) => number.to_string(),
                k8s_openapi::apimachinery::pkg::util::intstr::IntOrString::String(name) => name.clone(),
            }),
            node_port: port.node_port.filter(|number| *number != 0),
            origin: node_port(port.node_port).map(|number| self.of_port(number, Some(service))),
        });
        let health = node_port(spec.health_check_node_port).map(|number| PortFacts {
            name: "healthCheckNodePort".to_owned(),
            port: i32::from(number),
            protocol: "TCP".to_owned(),
            target_port: None,
            node_port: Some(i32::from(number)),
            origin: Some(self.of_port(number, Some(service))),
        });
        own.chain(health).collect()
    }
}
