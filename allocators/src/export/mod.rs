//! Writes the present values of Services as reservations, so that the Services get the same values in another cluster.

#[cfg(test)]
mod tests;
mod yaml;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use service_api::crds::{ServicePool, is_exported};
use service_api::names::dns_label;
use service_api::service::{cluster_ips, ports, spec_of};

use crate::load_balancer::{
    ADDRESS_ANNOTATIONS, ASSIGNED_CONDITION, Pool, condition, ingress, virtual_addresses,
};
use crate::pools::{Pools, Value};
use crate::{Protocols, ServiceKey, spec};

/// The exported pools.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Export {
    /// The pools as YAML documents.
    pub yaml: String,
    /// A message for each value that is left out, with the way to keep it.
    pub notes: Vec<String>,
}

/// Why nothing is exported.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ExportError {
    /// Two Services have a value that they may not share.
    #[error(
        "Services {1} and {2} both have {0}; give one of them another value, or remove it from the input"
    )]
    Duplicate(Value, ServiceKey, ServiceKey),
    /// A Service has this text in place of a name or a value.
    #[error("Service {0:?} has the invalid {1} {2:?}; correct it, or remove it from the input")]
    Invalid(String, &'static str, String),
    /// No Service has a value.
    #[error(
        "no Service{0} has a cluster IP, a node port or a load balancer address; export a cluster or its backup, not its manifests"
    )]
    Empty(String),
}

/// One reservation.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    service: ServiceKey,
    value: Value,
    /// For a node port, the port that it is tied to.
    port: Option<String>,
}

/// Exports the values of the Services in `namespace`, or in all namespaces. A value is omitted if one of the other pools keeps it for good.
pub fn export(
    services: &[Service],
    pools: &[ServicePool],
    balancer_pools: &[Pool],
    namespace: Option<&str>,
) -> Result<Export, ExportError> {
    let is_covered = |service: &ServiceKey| {
        namespace.is_none_or(|namespace| service.namespace() == namespace)
            && (service.namespace(), service.name()) != ("default", "kubernetes")
    };
    let mut services: Vec<_> = services.iter().map(|service| (ServiceKey::of(service), service)).collect();
    services.sort_by(|a, b| a.0.cmp(&b.0));
    let mut notes = Vec::new();
    let holders = holders(&services, is_covered)?;
    let mut balancers = BTreeMap::<_, Vec<_>>::new();
    for (key, service) in services.iter().filter(|(_, service)| is_assigned(service)) {
        for address in BTreeSet::from_iter(virtual_addresses(service)) {
            balancers.entry(address).or_default().push(key);
        }
    }
    balancers.retain(|_, sharing| sharing.iter().any(|key| is_covered(key)));
    if balancers.is_empty() && !holders.values().flatten().any(|(key, _)| is_covered(key)) {
        return Err(ExportError::Empty(
            namespace.map_or_default(|namespace| format!(" in the namespace {namespace:?}")),
        ));
    }

    let pools = Pools::new(pools.iter().filter(|pool| !is_exported(&pool.metadata)));
    let mut values = Vec::new();
    for (key, service) in services.iter().filter(|(key, _)| is_covered(key)) {
        validate(key, service)?;
        notes.extend(Pools::why_ties_may_fail(service).map(|cause| {
            format!("Service {key} may not get all its node ports back, because {cause}; set them after the restore")
        }));
        for (value, port) in pools.unreserved_values(service) {
            if holders.get(&value).is_some_and(|sharing| sharing.len() > 1) {
                notes.push(format!("node port {value} is left out, because Service {key} shares it; set it as that Service's nodePort"));
            } else {
                values.push(Entry { service: key.clone(), value, port });
            }
        }
    }

    let others = balancer_pools.iter().filter(|pool| !pool.is_exported);
    let kept: BTreeMap<_, _> = others
        .flat_map(|pool| {
            pool.reserved()
                .filter(|(_, address, reservation)| reservation.until.is_none() && pool.contains(*address))
        })
        .map(|(service, address, _)| (address, service))
        .collect();
    let mut addresses = Vec::new();
    for (address, sharing) in balancers {
        match sharing[..] {
            [service] if kept.get(&address) == Some(service) => {}
            [service] => addresses.push(Entry { service: service.clone(), value: Value::Address(address), port: None }),
            _ => notes.push(format!(
                "{address} is left out, because the Services {} share it; to pin it, list it in the annotation {} of each, and reserve it for \
                 one of them in its LoadBalancerPool",
                sharing.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and "),
                ADDRESS_ANNOTATIONS[0]
            )),
        }
    }
    Ok(Export { yaml: yaml::documents(values, addresses, namespace), notes })
}

/// Whether the Service has its load balancer addresses from us.
fn is_assigned(service: &Service) -> bool {
    condition(service, ASSIGNED_CONDITION).is_some_and(|ours| ours.status == "True")
}

type Holders<'a> = BTreeMap<Value, Vec<(&'a ServiceKey, Protocols)>>;

/// The Services of each cluster IP and node port. Only a node port can have several, if they use different protocols.
fn holders<'a>(
    services: &'a [(ServiceKey, &Service)],
    is_covered: impl Fn(&ServiceKey) -> bool,
) -> Result<Holders<'a>, ExportError> {
    let mut holders = Holders::new();
    for (key, service) in services {
        let addresses = spec::held_addresses(spec_of(service))
            .into_iter()
            .map(|address| (Value::Address(address), Protocols::ALL));
        let ports = spec::held_ports(spec_of(service))
            .into_iter()
            .map(|(port, protocols)| (Value::Port(port), protocols));
        for (value, protocols) in addresses.chain(ports) {
            let sharing = holders.entry(value).or_default();
            if let Some((other, _)) = sharing
                .iter()
                .find(|(other, used)| used.overlap(protocols) && (is_covered(key) || is_covered(other)))
            {
                return Err(ExportError::Duplicate(value, (*other).clone(), key.clone()));
            }
            sharing.push((key, protocols));
        }
    }
    Ok(holders)
}

/// Rejects a Service whose reservation the API server would refuse, or whose value would be lost.
fn validate(key: &ServiceKey, service: &Service) -> Result<(), ExportError> {
    let spec = spec_of(service);
    let names = [("namespace", key.namespace()), ("name", key.name())]
        .into_iter()
        .filter(|(_, text)| !dns_label(text).is_empty());
    let addresses = cluster_ips(spec)
        .iter()
        .chain(&spec.cluster_ip)
        .filter(|text| !matches!(&***text, "" | "None") && spec::address(text).is_none());
    let balancers = (ingress(service).iter().filter_map(|entry| entry.ip.as_deref()))
        .filter(|text| is_assigned(service) && text.parse::<IpAddr>().is_err());
    let node_ports = (ports(spec).iter().filter_map(|port| port.node_port))
        .chain(spec.health_check_node_port)
        .filter(|number| u16::try_from(*number).is_err());
    let mut invalid = names
        .chain(addresses.map(|text| ("cluster IP", &**text)))
        .chain(balancers.map(|text| ("load balancer address", text)))
        .map(|(field, text)| (field, text.to_owned()))
        .chain(node_ports.map(|number| ("node port", number.to_string())));
    match invalid.next() {
        Some((field, text)) => Err(ExportError::Invalid(key.to_string(), field, text)),
        None => Ok(()),
    }
}
