//! The released values that have the same pool and the same cool-down, in the order of their release.
//!
//! For a period after its release, called the *cool-down*, a value is available only to the Service that released it. The value is still
//! remembered after its cool-down, so that the pool can first reuse the value that has been unused for longest.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use k8s_openapi::api::core::v1::Service;
use service_api::crds::servicepool::MAX_COOL_DOWN;
use service_api::service::{ports, protocol, spec_of};

use super::{Key, Kind, Seconds};
pub(crate) use crate::port::references::PortUse;
use crate::service_key::ServiceKey;

/// The number of releases that are remembered beyond their cool-down. An older value is then treated as if it had never been used.
const MAX_REMEMBERED: usize = 4096;

/// The release of a value.
#[derive(Debug, Clone)]
pub(crate) struct Release {
    /// The Service that released the value, if that is known.
    pub(super) owner: Option<ServiceKey>,
    pub(crate) at: Seconds,
    pub(super) port_use: PortUse,
    /// The position of a node port among the node ports of its Service. If `port_use` is unknown, the position decides which port gets
    /// the node port back. `port_use` is unknown after a restart if the pool's status has no `coolingPorts`.
    pub(super) position: usize,
    /// Whether the value only stands in for one that a pool's status counts, but does not list. It may really be free.
    pub(super) is_assumed: bool,
}

impl Release {
    pub(super) fn new(owner: Option<ServiceKey>, at: Seconds) -> Self {
        Self { owner, at, port_use: PortUse::Unknown, position: 0, is_assumed: false }
    }

    pub(crate) fn by(owner: &ServiceKey, at: Seconds) -> Self {
        Self::new(Some(owner.clone()), at)
    }

    pub(crate) fn used_for(self, port_use: PortUse) -> Self {
        Self { port_use, ..self }
    }

    /// Records which port of `service` had the node port `number`.
    pub(crate) fn with_port_use(self, service: Option<&Service>, number: u16) -> Self {
        let ports = service.map(spec_of).map_or_default(ports);
        let position =
            ports.iter().position(|port| port.node_port == Some(number.into())).unwrap_or(ports.len());
        let port_use = ports.get(position).map_or(PortUse::HealthCheck, |port| PortUse::Port {
            name: port.name.clone(),
            port: port.port,
            protocol: protocol(port).to_owned(),
        });
        Self { port_use, position, ..self }
    }
}

/// Released values that have the same cool-down. A value is identified by its [`Kind`] and its [`Key`], which is the value as a number.
#[derive(Debug, Clone)]
pub(super) struct Cooling {
    cool_down: Seconds,
    /// The released values. The next two fields are indexes of this map, each in the order of release.
    entries: BTreeMap<(Kind, Key), Release>,
    by_time: BTreeSet<(Seconds, Kind, Key)>,
    by_owner: BTreeSet<(ServiceKey, Seconds, Kind, Key)>,
}

impl Default for Cooling {
    /// For releases whose cool-down is unknown, and so may be the longest possible one.
    fn default() -> Self {
        Self::new(MAX_COOL_DOWN)
    }
}

impl Cooling {
    pub(super) fn new(cool_down: Seconds) -> Self {
        Self { cool_down, entries: BTreeMap::new(), by_time: BTreeSet::new(), by_owner: BTreeSet::new() }
    }

    pub(super) fn insert(&mut self, kind: Kind, key: Key, release: Release) {
        self.remove(kind, key);
        self.by_time.insert((release.at, kind, key));
        self.by_owner.extend(release.owner.clone().map(|owner| (owner, release.at, kind, key)));
        self.entries.insert((kind, key), release);
    }

    /// If too many releases are remembered, removes and returns the oldest one, unless it is still cooling down at `now`.
    pub(super) fn forget_oldest(&mut self, now: Seconds) -> Option<(Kind, Key)> {
        if self.entries.len() <= MAX_REMEMBERED {
            return None;
        }
        let &(at, kind, key) = self.by_time.first()?;
        (at < self.cooling_release_times(now).start).then(|| {
            self.remove(kind, key);
            (kind, key)
        })
    }

    pub(super) fn remove(&mut self, kind: Kind, key: Key) {
        let Some(release) = self.entries.remove(&(kind, key)) else { return };
        self.by_time.remove(&(release.at, kind, key));
        if let Some(owner) = release.owner {
            self.by_owner.remove(&(owner, release.at, kind, key));
        }
    }

    pub(super) fn contains(&self, kind: Kind, key: Key) -> bool {
        self.entries.contains_key(&(kind, key))
    }

    pub(super) fn get(&self, kind: Kind, key: Key) -> Option<&Release> {
        self.entries.get(&(kind, key))
    }

    /// When the cool-down of a released value ends.
    pub(super) fn end_of(&self, release: &Release) -> Seconds {
        release.at.saturating_add(self.cool_down)
    }

    /// A value is cooling down at `now` if its release time is in the returned range.
    ///
    /// The range extends only one cool-down period into the future. A release time even further in the future means that the clock
    /// was set back. Such a value does not count as cooling down, because it would otherwise be unavailable until the clock has caught up.
    fn cooling_release_times(&self, now: Seconds) -> Range<Seconds> {
        let next_second = now.saturating_add(1);
        next_second.saturating_sub(self.cool_down)..next_second.saturating_add(self.cool_down)
    }

    pub(super) fn is_cooling(&self, release: &Release, now: Seconds) -> bool {
        self.cooling_release_times(now).contains(&release.at)
    }

    /// The values that were released at these times, oldest first.
    fn released_in(&self, times: Range<Seconds>) -> impl DoubleEndedIterator<Item = &(Seconds, Kind, Key)> {
        self.by_time.range((times.start, Kind::V4, 0)..(times.end.max(times.start), Kind::V4, 0))
    }

    /// All remembered values, whether or not their cool-down has ended.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Kind, Key, &Release)> {
        self.entries.iter().map(|((kind, key), release)| (*kind, *key, release))
    }

    /// The values that are cooling down at `now`, latest first.
    pub(super) fn cooling_at(&self, now: Seconds) -> impl Iterator<Item = (Kind, Key, &Release)> {
        let cooling = self.released_in(self.cooling_release_times(now)).rev();
        cooling.filter_map(|&(_, kind, key)| Some((kind, key, self.get(kind, key)?)))
    }

    /// The values of a kind whose cool-down has ended at `now`, oldest first.
    pub(super) fn past_cool_down(&self, kind: Kind, now: Seconds) -> impl Iterator<Item = Key> {
        let Range { start, end } = self.cooling_release_times(now);
        let cooled = self.released_in(Seconds::MIN..start).chain(self.released_in(end..Seconds::MAX));
        cooled.filter(move |(_, entry_kind, _)| *entry_kind == kind).map(|(.., key)| *key)
    }

    /// The values of a kind that `owner` released, latest first.
    pub(super) fn released_by(&self, owner: &ServiceKey, kind: Kind) -> impl Iterator<Item = Key> {
        let [first, last] = [Seconds::MIN, Seconds::MAX].map(|at| (owner.clone(), at, Kind::V4, 0));
        let values = self.by_owner.range(first..=last).rev();
        values.filter(move |(_, _, entry_kind, _)| *entry_kind == kind).map(|(.., key)| *key)
    }

    /// When the next cool-down after `now` ends.
    pub(super) fn next_end(&self, now: Seconds) -> Option<Seconds> {
        self.released_in(self.cooling_release_times(now))
            .next()
            .map(|(at, ..)| at.saturating_add(self.cool_down))
    }

    /// Returns the seconds until `service` may have the value, together with the value's last owner. Returns `None` if the value is not
    /// cooling down, or if `service` itself released it.
    pub(super) fn remaining_for(
        &self,
        kind: Kind,
        key: Key,
        service: &ServiceKey,
        now: Seconds,
    ) -> Option<(Seconds, Option<&ServiceKey>)> {
        self.remaining(kind, key, now).filter(|(_, owner)| *owner != Some(service))
    }

    /// Like [`Self::remaining_for`], for a Service that did not release the value.
    pub(super) fn remaining(
        &self,
        kind: Kind,
        key: Key,
        now: Seconds,
    ) -> Option<(Seconds, Option<&ServiceKey>)> {
        let release = self.get(kind, key).filter(|release| !release.is_assumed)?;
        self.is_cooling(release, now).then(|| (self.end_of(release) - now, release.owner.as_ref()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn release(name: &str, at: Seconds) -> Release {
        Release::by(&ServiceKey::new("a", name), at)
    }

    #[test]
    fn past_cool_down_lists_only_values_whose_cool_down_has_ended_oldest_first() {
        let mut cooling = Cooling::new(60);
        for (key, at) in [(7, 30), (8, 10), (9, 20)] {
            cooling.insert(Kind::V4, key, release("web", at));
        }
        let cooled = |now| cooling.past_cool_down(Kind::V4, now).collect::<Vec<_>>();
        assert_eq!(cooled(69), [] as [Key; 0]);
        assert_eq!(cooled(80), [8, 9]);
        assert_eq!(cooled(90), [8, 9, 7]);
        assert_eq!(cooling.past_cool_down(Kind::Port, 90).count(), 0);
    }

    #[test]
    fn a_cool_down_ends_when_the_clock_is_set_back_by_more_than_its_length() {
        let (mut cooling, other) = (Cooling::new(5), ServiceKey::new("a", "api"));
        cooling.insert(Kind::Port, 7, release("web", 10_000));
        assert!(
            cooling.remaining_for(Kind::Port, 7, &other, 9_995).is_some(),
            "a release slightly in the future still cools down"
        );
        cooling.insert(Kind::Port, 8, release("web", 6_400));
        assert_eq!(cooling.remaining_for(Kind::Port, 7, &other, 6_401), None);
        assert_eq!(cooling.past_cool_down(Kind::Port, 6_401).collect::<Vec<_>>(), [7]);
        assert_eq!(cooling.cooling_at(6_401).map(|(_, key, _)| key).collect::<Vec<_>>(), [8]);
        assert_eq!((cooling.next_end(6_401), cooling.next_end(6_405)), (Some(6_405), None));
    }

    #[test]
    fn remaining_for_exempts_the_service_that_released_the_value() {
        let mut cooling = Cooling::new(60);
        cooling.insert(Kind::V4, 7, release("web", 10));
        let web = ServiceKey::new("a", "web");
        assert_eq!(cooling.remaining_for(Kind::V4, 7, &web, 20), None);
        assert_eq!(
            cooling.remaining_for(Kind::V4, 7, &ServiceKey::new("a", "api"), 20),
            Some((50, Some(&web)))
        );
        assert_eq!(cooling.remaining_for(Kind::V4, 7, &ServiceKey::new("a", "api"), 70), None);
        assert_eq!(cooling.released_by(&web, Kind::V4).collect::<Vec<_>>(), [7]);
        cooling.remove(Kind::V4, 7);
        assert_eq!(cooling.released_by(&web, Kind::V4).count(), 0);
    }
}
