//! Saves cooling values to a pool's status, and restores them after a restart.

use service_api::crds::ServicePool;
use service_api::crds::cooling::CoolingPort;
use service_api::crds::servicepool::CoolingValue;

use super::cooling::{Freed, Usage};
use super::{Kind, PoolId, Pools, Seconds, Value};
use crate::plan::Allocations;
use crate::service_key::ServiceKey;

impl Pools {
    /// Restores `status.coolingDown`, except for values that are allocated or were released again since.
    pub fn restore(&mut self, object: &ServicePool, ledger: &Allocations) {
        let name = object.metadata.name.as_deref().unwrap_or_default();
        let Some(id) = self.all.iter().position(|pool| pool.name == name) else { return };
        let saved = object.status.iter().flat_map(|status| &status.cooling_down);
        for (position, cooling) in saved.enumerate() {
            let Some(value) = Value::parse(&cooling.value) else { continue };
            let (kind, key) = value.locate();
            let is_ours = self.part_of(kind, key) == Some(PoolId(id)) && self.all[id].cool_down > 0;
            let known = self.cooling[id].get(kind, key);
            let later = known.is_some_and(|known| known.at >= cooling.since);
            if !is_ours || later || ledger.contains(value) {
                continue;
            }
            let owner = cooling.service.split_once('/').map(|(ns, name)| ServiceKey::new(ns, name));
            let freed = match known {
                Some(known) if known.owner == owner => Freed { at: cooling.since, ..known.clone() },
                _ => Freed { position, ..Freed::new(owner, cooling.since) },
            };
            self.cooling[id].insert(kind, key, freed);
            self.refresh(kind, key, false);
        }
    }

    /// Up to `most` of the values that are cooling down at `now`, latest first.
    pub fn cooling_down(&self, pool: &str, now: Seconds, most: usize) -> Vec<CoolingValue> {
        let Some(id) = self.all.iter().position(|known| known.name == pool) else { return Vec::new() };
        let mut last: Vec<_> = self.cooling[id].last(now, most).collect();
        last.sort_by_key(|(_, _, freed)| (std::cmp::Reverse(freed.at), freed.position));
        last.into_iter()
            .filter_map(|(kind, key, freed)| {
                Some(CoolingValue {
                    value: Value::at(kind, key)?.to_string(),
                    service: freed.owner.as_ref().map(ToString::to_string).unwrap_or_default(),
                    since: freed.at,
                })
            })
            .collect()
    }

    /// The Service ports that used the node ports in [`Self::cooling_down`], where they are known.
    pub fn cooling_ports(&self, pool: &str, now: Seconds, most: usize) -> Vec<CoolingPort> {
        let Some(id) = self.all.iter().position(|known| known.name == pool) else { return Vec::new() };
        let ports = self.cooling[id].last(now, most).filter(|(kind, ..)| *kind == Kind::Port);
        ports
            .filter_map(|(_, key, freed)| {
                let (name, port, protocol) = match freed.usage.clone() {
                    Usage::Unknown => return None,
                    Usage::HealthCheck => (None, None, None),
                    Usage::Port { name, port, protocol } => (name, Some(port), Some(protocol)),
                };
                let service = freed.owner.as_ref()?.to_string();
                Some(CoolingPort { node_port: key.try_into().ok()?, service, name, port, protocol })
            })
            .collect()
    }

    /// Completes [`Self::restore`] with the result of [`Self::cooling_ports`].
    pub fn restore_ports(&mut self, ports: Vec<CoolingPort>) {
        for CoolingPort { node_port, service, name, port, protocol } in ports {
            if let Ok(key) = node_port.try_into()
                && let Some(id) = self.part_of(Kind::Port, key)
                && let Some(freed) = self.cooling[id.0].get(Kind::Port, key).cloned()
                && freed.usage == Usage::Unknown
                && freed.owner.as_ref().is_some_and(|owner| owner.to_string() == service)
            {
                let protocol = protocol.unwrap_or_default();
                let usage = port.map_or(Usage::HealthCheck, |port| Usage::Port { name, port, protocol });
                self.cooling[id.0].insert(Kind::Port, key, Freed { usage, ..freed });
            }
        }
    }
}
