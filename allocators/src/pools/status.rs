//! Uses a pool's status to save the values that are cooling down, and restores them after a restart.
//!
//! After its release, a value *cools down*: for a while, only the Service that had it can get it.

use service_api::crds::ServicePool;
use service_api::crds::cooling::CoolingPort;
use service_api::crds::servicepool::CoolingValue;

use super::cooling::{PortUse, Release};
use super::{Kind, Pools, Seconds, Value};
use crate::plan::Allocations;
use crate::service_key::ServiceKey;

/// The Service that released a saved value, if the status records it.
pub(crate) fn owner_of(saved: &CoolingValue) -> Option<ServiceKey> {
    saved.service.split_once('/').map(|(namespace, name)| ServiceKey::new(namespace, name))
}

impl Pools {
    /// Restores the cool-downs from `status.coolingDown`. Skips a value that is allocated, or that was released again after it was saved.
    pub fn restore(&mut self, object: &ServicePool, allocations: &Allocations) {
        let name = object.metadata.name.as_deref().unwrap_or_default();
        let Some(id) = self.id_of(name).filter(|id| self.definition(*id).cool_down > 0) else { return };
        let saved_values = object.status.iter().flat_map(|status| &status.cooling_down);
        for (position, saved) in saved_values.enumerate() {
            let Some(value) = Value::parse(&saved.value) else { continue };
            let (kind, key) = value.kind_and_key();
            let current = self.cooling(id).get(kind, key);
            let is_outdated = current.is_some_and(|current| current.at >= saved.since);
            if self.pool_at(kind, key) != Some(id) || is_outdated || allocations.contains(value) {
                continue;
            }
            let owner = owner_of(saved);
            let release = match current {
                // The status does not say which port used a node port, so keep that information if this process already has it.
                Some(current) if current.owner == owner => Release { at: saved.since, ..current.clone() },
                _ => Release { position, ..Release::new(owner, saved.since) },
            };
            self.cooling[id.0].insert(kind, key, release);
            self.update_availability(kind, key, false);
        }
    }

    /// Up to `limit` of the values that are cooling down at `now`, latest first.
    pub fn cooling_down(&self, pool: &str, now: Seconds, limit: usize) -> Vec<CoolingValue> {
        let Some(id) = self.id_of(pool) else { return Vec::new() };
        let mut latest: Vec<_> = self.cooling(id).cooling_at(now).take(limit).collect();
        latest.sort_by_key(|(_, _, release)| (std::cmp::Reverse(release.at), release.position));
        latest
            .into_iter()
            .filter_map(|(kind, key, release)| {
                Some(CoolingValue {
                    value: Value::from_key(kind, key)?.to_string(),
                    service: release.owner.as_ref().map(ToString::to_string).unwrap_or_default(),
                    since: release.at,
                })
            })
            .collect()
    }

    /// Lists what each node port in [`Self::cooling_down`] was used for: an entry of `spec.ports`, or the health check. A node port is left
    /// out if its use is unknown.
    pub fn cooling_ports(&self, pool: &str, now: Seconds, limit: usize) -> Vec<CoolingPort> {
        let Some(id) = self.id_of(pool) else { return Vec::new() };
        let ports = self.cooling(id).cooling_at(now).take(limit).filter(|(kind, ..)| *kind == Kind::Port);
        ports
            .filter_map(|(_, key, release)| {
                let (name, port, protocol) = match release.port_use.clone() {
                    PortUse::Unknown => return None,
                    PortUse::HealthCheck => (None, None, None),
                    PortUse::Port { name, port, protocol } => (name, Some(port), Some(protocol)),
                };
                let service = release.owner.as_ref()?.to_string();
                Some(CoolingPort { node_port: key.try_into().ok()?, service, name, port, protocol })
            })
            .collect()
    }

    /// Restores the record of what each released node port was used for. Call it after [`Self::restore`], with the saved result of
    /// [`Self::cooling_ports`].
    pub fn restore_ports(&mut self, ports: Vec<CoolingPort>) {
        for CoolingPort { node_port, service, name, port, protocol } in ports {
            if let Ok(key) = node_port.try_into()
                && let Some(id) = self.pool_at(Kind::Port, key)
                && let Some(release) = self.cooling(id).get(Kind::Port, key).cloned()
                && release.port_use == PortUse::Unknown
                && release.owner.as_ref().is_some_and(|owner| owner.to_string() == service)
            {
                let protocol = protocol.unwrap_or_default();
                let port_use =
                    port.map_or(PortUse::HealthCheck, |port| PortUse::Port { name, port, protocol });
                self.cooling[id.0].insert(Kind::Port, key, Release { port_use, ..release });
            }
        }
    }
}
