//! Recently released values. The webhook uses them to learn that a claim has ended, and to decide which values to avoid.
//!
//! When the webhook admits a request, a *claim* holds the request's values until the API server stores them. The claim also notes the
//! newest resource versions that the webhook replica had seen. If a newer object then releases one of the values, the request has ended.

use std::collections::VecDeque;
use std::hash::Hash;
use std::time::Duration;

use foldhash::HashMap;
use service_allocators::ServiceKey;
use service_allocators::pools::Value;
use service_client::objects::ObjectKind;
use tokio::time::Instant;

/// kube-apiserver's default `--request-timeout`.
pub(crate) const LONGEST_REQUEST: Duration = Duration::from_mins(1);
/// A value that looks free can stay allocated in kube-apiserver for this long. kube-apiserver's repair loop runs every three minutes, and
/// frees a leaked node port on its third run.
pub(crate) const MAX_LEAK_DURATION: Duration = Duration::from_mins(10);
/// The time allowed for kube-apiserver to free the node ports of a deleted Service. Watches show the deletion before the ports are free.
pub(crate) const RELEASE_DELAY: Duration = Duration::from_secs(1);
/// A busy kube-apiserver can take this long to free the node ports of a deleted Service, because it frees one port at a time.
pub(crate) const SLOW_RELEASE: Duration = Duration::from_secs(5);

/// A resource version of a Service and a resource version of an IPAddress. Only versions of the same kind are compared.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ResourceVersions {
    pub(crate) services: u64,
    pub(crate) addresses: u64,
}

impl ResourceVersions {
    /// The version for `kind`, or `None` if that kind is neither Services nor IPAddresses.
    fn version_mut(&mut self, kind: ObjectKind) -> Option<&mut u64> {
        match kind {
            ObjectKind::Services => Some(&mut self.services),
            ObjectKind::Addresses => Some(&mut self.addresses),
            _ => None,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Releases {
    /// The versions of the newest objects or lists seen.
    pub(crate) seen: ResourceVersions,
    /// For each value, the versions of the objects that last released it, and the time at which the watch showed the release.
    pub(crate) recent: HashMap<Value, (ResourceVersions, Instant)>,
    /// When the last list ended. Earlier releases may have been missed.
    pub(crate) listed: Option<Instant>,
    /// When each value was last claimed or released.
    last_used: HashMap<Value, Instant>,
    /// When each resource version of a Service was replaced or deleted.
    superseded: HashMap<u64, Instant>,
    /// For each Service, its last version before its values changed, and the time at which the watch showed the change.
    changed: HashMap<ServiceKey, (u64, Instant)>,
    /// The node ports that were released last, oldest first.
    ports: VecDeque<(Value, Instant)>,
}

/// Before a map grows, removes the entries that are older than [`MAX_LEAK_DURATION`].
fn prune_before_growing<K: Eq + Hash, V>(map: &mut HashMap<K, V>, time: impl Fn(&V) -> Instant) {
    if map.len() == map.capacity() {
        map.retain(|_, entry| time(entry).elapsed() < MAX_LEAK_DURATION);
        map.reserve(map.len());
    }
}

impl Releases {
    /// Advances the seen version to the resource version of a list.
    ///
    /// The version of the list's newest object would be too low, because an even newer object may have been deleted before the list. If a
    /// claim noted the lower version, that deletion would seem newer than the claim, and another replica would consider the claim ended.
    ///
    /// If a restore of etcd has set resource versions back, the versions of earlier releases cannot be compared with new versions, so
    /// those releases are forgotten. Each watch notices the restore at its own time, so the seen versions of other kinds stay.
    pub(crate) fn list_ended(&mut self, kind: ObjectKind, version: u64, is_restored: bool) {
        let Some(seen) = self.seen.version_mut(kind) else { return };
        *seen = if is_restored { version } else { version.max(*seen) };
        if is_restored {
            self.recent.clear();
            self.superseded.clear();
            self.changed.clear();
        }
    }

    /// For how much longer the API server might still hold a value that looks free.
    pub(crate) fn possibly_held_for(&self, value: Value) -> Duration {
        self.last_used.get(&value).map_or(Duration::ZERO, |at| MAX_LEAK_DURATION.saturating_sub(at.elapsed()))
    }

    /// Records that requests in flight may hold these values.
    pub(crate) fn mark_used(&mut self, values: impl IntoIterator<Item = Value>) {
        let now = Instant::now();
        for value in values {
            prune_before_growing(&mut self.last_used, |at| *at);
            self.last_used.insert(value, now);
        }
    }

    /// Records that a Service no longer has this resource version.
    pub(super) fn note_superseded(&mut self, version: u64) {
        prune_before_growing(&mut self.superseded, |at| *at);
        self.superseded.insert(version, Instant::now());
    }

    /// Records that the write after this version changed the values of the Service, or deleted it.
    pub(super) fn note_value_change(&mut self, service: &ServiceKey, version: u64) {
        prune_before_growing(&mut self.changed, |(_, at)| *at);
        self.changed.insert(service.clone(), (version, Instant::now()));
    }

    /// Whether the Service has been written since this version, and all those writes kept its values.
    pub(crate) fn kept_values_since(&self, service: &ServiceKey, version: u64) -> bool {
        self.superseded.contains_key(&version)
            && self.changed.get(service).is_none_or(|(last, _)| *last < version)
    }

    /// How long ago this resource version of a Service was replaced or deleted, if the watch has shown the change.
    pub(crate) fn superseded_ago(&self, version: u64) -> Option<Duration> {
        self.superseded.get(&version).map(Instant::elapsed)
    }

    /// The released node ports that the API server may not have freed yet. `period` is at most [`SLOW_RELEASE`].
    pub(crate) fn ports_released_within(&self, period: Duration) -> impl Iterator<Item = Value> {
        self.ports.iter().filter(move |(_, at)| at.elapsed() < period).map(|(port, _)| *port)
    }

    /// Records that the Service with this resource version was the last to have the value.
    pub(crate) fn note_release_by_service(&mut self, value: Value, version: u64) {
        self.note_release(value).services = version;
    }

    /// Records the deletion of a value's IPAddress. `version` is the last resource version of that IPAddress.
    pub(crate) fn note_deleted_ip_address(&mut self, value: Value, version: u64) {
        self.note_release(value).addresses = version;
    }

    /// Records the time of a release. Returns the versions of the objects that last released the value, for the caller to update.
    fn note_release(&mut self, value: Value) -> &mut ResourceVersions {
        let now = Instant::now();
        // kube-apiserver frees an address by deleting its IPAddress, which a watch shows. No watch shows when it frees a port, so the
        // port may still be allocated for a while.
        if matches!(value, Value::Port(_)) {
            self.mark_used([value]);
            while self.ports.pop_front_if(|(_, at)| now - *at >= SLOW_RELEASE).is_some() {}
            self.ports.push_back((value, now));
        }
        prune_before_growing(&mut self.recent, |(_, at)| *at);
        let (versions, at) = self.recent.entry(value).or_insert((ResourceVersions::default(), now));
        *at = now;
        versions
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_ended_resets_only_the_version_of_its_own_kind() {
        let mut releases =
            Releases { seen: ResourceVersions { services: 84, addresses: 83 }, ..Releases::default() };
        for kind in [ObjectKind::Services, ObjectKind::Addresses, ObjectKind::Pools] {
            releases.list_ended(kind, 71, true);
        }
        assert_eq!(releases.seen, ResourceVersions { services: 71, addresses: 71 });
    }
}
