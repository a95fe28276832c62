//! Uses a pool's status to save the values that are cooling down, and restores them after a restart.
//!
//! After its release, a value *cools down*: for a while, only the Service that had it can get it.

use std::cmp::Reverse;

use service_api::crds::Fill;
use service_api::crds::ServicePool;
use service_api::crds::servicepool::MAX_COOLING;
use service_api::crds::servicepool::{CoolingPort, CoolingValue};

use super::cooling::{PortUse, Release};
use super::{Band, PoolId};
use super::{Key, Kind, Pools, Seconds, Value};
use crate::pick::Interval;
use crate::plan::Allocations;
use crate::service_key::ServiceKey;

/// The Service that released a saved value, if the status records it.
fn owner_of(saved: &CoolingValue) -> Option<ServiceKey> {
    saved.service.split_once('/').map(|(namespace, name)| ServiceKey::new(namespace, name))
}

/// A status that differs from the computed counts by more values than this is not taken as evidence of how many are cooling down.
const MAX_STAND_INS: u64 = 65_536;

/// The releases that a status omits, because its list `coolingDown` is full.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Unlisted {
    /// None of them happened after this time.
    latest: Seconds,
    /// Whether the status describes the pool's current spec.
    is_current: bool,
}

impl Unlisted {
    /// Returns `None` if the list is complete.
    pub(crate) fn of(listed: &[CoolingValue], is_current: bool) -> Option<Self> {
        let latest = listed.iter().map(|value| value.since).min().filter(|_| listed.len() >= MAX_COOLING)?;
        Some(Self { latest, is_current })
    }

    /// As many of the `unused` values as must be cooling down if `free` values seem free, but the status says `saved`. Returns `None` if
    /// none must be.
    pub(crate) fn stand_ins(
        self,
        unused: impl Iterator<Item = Value>,
        free: u64,
        saved: Fill,
    ) -> Option<Vec<Value>> {
        let missing = free.saturating_sub(saved.free.unsigned_abs());
        let count = if self.is_current && missing <= MAX_STAND_INS { missing } else { 0 };
        (missing > 0).then(|| unused.take(count.try_into().unwrap_or_default()).collect())
    }
}

impl Pools {
    /// The pools of these objects at `now`, with the allocated values of `allocations` and the cool-downs that the objects have saved. This
    /// is for reports: where a status omits cool-downs, other values stand in for them, so that the counts are right.
    pub fn restored(objects: &[ServicePool], allocations: &Allocations, now: Seconds) -> Self {
        let mut pools = Self::new(objects);
        pools.adopt(&Self::default(), allocations);
        for object in objects {
            pools.restore(object, allocations);
        }
        for object in objects {
            pools.restore_unlisted(object, allocations, now);
        }
        pools
    }

    /// Lets other values stand in for the cool-downs that the status of a pool counts, but does not list.
    pub fn restore_unlisted(
        &mut self,
        object: &ServicePool,
        allocations: &Allocations,
        now: Seconds,
    ) -> Option<()> {
        let (status, id) = (object.status.as_ref()?, self.id_of(object.metadata.name.as_deref()?)?);
        let unlisted =
            Unlisted::of(&status.cooling_down, status.observed_generation == object.metadata.generation)?;
        for (kind, saved) in [(Kind::V4, status.v4), (Kind::V6, status.v6), (Kind::Port, status.node_ports)] {
            let Some((saved, values)) = saved.zip(self.availability_of(id, kind, allocations, now)) else {
                continue;
            };
            for (band, free, saved) in
                [(Band::Lower, values.free[0], saved.lower), (Band::Upper, values.free[1], saved.upper)]
            {
                let intervals = self.parts.get(&kind)?.pool_intervals(id, allocations, band);
                let unused =
                    intervals.iter().flat_map(Interval::iter).filter_map(|key| Value::from_key(kind, key));
                if let Some(stand_ins) = unlisted.stand_ins(unused, free, saved) {
                    self.assume_cooling(id, kind, unlisted, stand_ins);
                }
            }
        }
        Some(())
    }

    /// Whether other values stand in for releases that the status of this pool omits.
    pub fn omits_releases(&self, pool: &str) -> bool {
        self.unlisted.keys().any(|(id, _)| self.name(*id) == pool)
    }

    /// Records that any unallocated value of this kind in the pool may be cooling down, and counts `stand_ins` as doing so.
    pub(crate) fn assume_cooling(
        &mut self,
        id: PoolId,
        kind: Kind,
        unlisted: Unlisted,
        stand_ins: Vec<Value>,
    ) {
        self.unlisted.insert((id, kind), unlisted.latest);
        for (kind, key) in stand_ins.into_iter().map(Value::kind_and_key) {
            self.remember(kind, key, Release { is_assumed: true, ..Release::new(None, unlisted.latest) });
        }
    }

    /// Restores the cool-downs from `status.coolingDown`, even of values that have moved to another pool. Skips a value that is allocated,
    /// or that was released again after it was saved.
    pub fn restore(&mut self, object: &ServicePool, allocations: &Allocations) {
        if let Some(status) = &object.status {
            self.restore_values(&status.cooling_down, |value| allocations.contains(value));
            self.restore_ports(status.cooling_ports.clone());
        }
    }

    pub(crate) fn restore_values(&mut self, values: &[CoolingValue], is_allocated: impl Fn(Value) -> bool) {
        for (position, saved) in values.iter().enumerate() {
            let Some(value) = Value::parse(&saved.value).filter(|value| !is_allocated(*value)) else {
                continue;
            };
            let ((kind, key), owner) = (value.kind_and_key(), owner_of(saved));
            let release = match self.releases_mut(kind, key).get(kind, key) {
                Some(current) if current.at >= saved.since => continue,
                // The status does not say which port used a node port, so keep that information if this process already has it.
                Some(current) if current.owner == owner => Release { at: saved.since, ..current.clone() },
                _ => Release { position, ..Release::new(owner, saved.since) },
            };
            self.remember(kind, key, release);
        }
    }

    /// Up to `limit` of the releases that `pool` saves at `now`, latest first. Its own values have priority.
    fn latest_releases(&self, pool: &str, now: Seconds, limit: usize) -> Vec<(Kind, Key, &Release)> {
        let id = self.id_of(pool);
        let saved =
            self.cooling.iter().filter(|((owner, keeper), _)| [Some(*owner), Some(*keeper)].contains(&id));
        let releases = saved.flat_map(|((owner, _), cooling)| {
            let known = cooling.cooling_at(now).filter(|(.., release)| !release.is_assumed);
            known.take(limit).map(move |release| (Some(*owner) != id, release))
        });
        let mut latest: Vec<_> = releases.collect();
        let age = |release: &Release| (Reverse(release.at), release.position);
        latest.sort_by_key(|(is_foreign, (.., release))| (*is_foreign, age(release)));
        latest.truncate(limit);
        latest.sort_by_key(|(_, (.., release))| age(release));
        latest.into_iter().map(|(_, release)| release).collect()
    }

    /// Up to `limit` of the values that are cooling down at `now`, latest first. If several pools list a value, it is returned for the
    /// pool that it belongs to, and for the pool with the longest cool-down.
    pub fn cooling_down(&self, pool: &str, now: Seconds, limit: usize) -> Vec<CoolingValue> {
        self.latest_releases(pool, now, limit)
            .into_iter()
            .filter_map(|(kind, key, release)| {
                Some(CoolingValue {
                    value: Value::from_key(kind, key)?.to_string(),
                    service: release.owner.as_ref().map_or_default(ToString::to_string),
                    since: release.at,
                })
            })
            .collect()
    }

    /// Lists what each node port in [`Self::cooling_down`] was used for: an entry of `spec.ports`, or the health check. A node port is left
    /// out if its use is unknown.
    pub fn cooling_ports(&self, pool: &str, now: Seconds, limit: usize) -> Vec<CoolingPort> {
        let ports =
            self.latest_releases(pool, now, limit).into_iter().filter(|(kind, ..)| *kind == Kind::Port);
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

    /// Restores the record of what each released node port was used for. The ports must already be cooling down.
    pub(crate) fn restore_ports(&mut self, ports: Vec<CoolingPort>) {
        for CoolingPort { node_port, service, name, port, protocol } in ports {
            if let Ok(key) = node_port.try_into()
                && let Some(release) = self.releases_mut(Kind::Port, key).get(Kind::Port, key).cloned()
                && release.port_use == PortUse::Unknown
                && release.owner.as_ref().is_some_and(|owner| owner.to_string() == service)
            {
                let protocol = protocol.unwrap_or_default();
                let port_use =
                    port.map_or(PortUse::HealthCheck, |port| PortUse::Port { name, port, protocol });
                self.releases_mut(Kind::Port, key).insert(Kind::Port, key, release.used_for(port_use));
            }
        }
    }
}
