//! The methods with which a controller used to write its own responses into the index.

use std::sync::Arc;

use foldhash::HashSet;

use crate::cache::{self, Slice, version};
use crate::index::endpoints::{EndpointsChange, EndpointsObject};
use crate::index::slice_set::SliceSet;
use crate::index::slices::{ManagedSlice, SliceChange, home};
use crate::index::{Home, Index};
use crate::objects::{EndpointsWire, MetaWire, ObjectKind, SliceWire};
use crate::subsets::{Subset, digest};
use crate::text::{Text, Uid};

/// Stands for a version that is not known: any other is newer, and a write that bears it is refused
/// (0 would make it unconditional).
const UNKNOWN_VERSION: u64 = 1;

/// What these methods remember.
#[derive(Debug, Default)]
pub(crate) struct WriteRecords {
    /// Slices that were deleted and whose watch event has not arrived.
    tombstones: HashSet<Uid>,
    /// Those that were deleted before the list in progress began.
    tombstones_before: HashSet<Uid>,
    /// Whether the list of Endpoints is the first after a restore.
    endpoints_restored: bool,
}

impl WriteRecords {
    pub(crate) fn list_begins(&mut self, kind: ObjectKind) {
        if kind == ObjectKind::Slices {
            self.tombstones_before = self.tombstones.clone();
        }
    }

    pub(crate) fn list_ends(&mut self, kind: ObjectKind) {
        if kind == ObjectKind::Slices {
            let before = std::mem::take(&mut self.tombstones_before);
            self.tombstones.retain(|uid| !before.contains(uid));
        }
    }
}

impl Index {
    /// Whether an event of a slice is older than a write that was recorded.
    pub fn ignores_slice(&mut self, meta: &MetaWire) -> bool {
        let (uid, records) = (Uid::from(meta.uid.as_str()), &mut self.write_records);
        // A list that began after the deletion still has the slice, so the deletion did not last.
        if records.tombstones_before.remove(&uid) {
            records.tombstones.remove(&uid);
        }
        records.tombstones.contains(&uid) || self.knows_slice(meta)
    }

    /// Whose a slice with this metadata was and is: a controller with a write of it under way gets the answer first. The
    /// slice is marked as seen, so that the list under way does not count it as deleted.
    pub fn slice_homes(&mut self, meta: &MetaWire) -> [Option<Home>; 2] {
        let now = home(meta);
        let before = self.home_of(&meta.namespace, &meta.name);
        if before.is_none() && now.is_none() {
            return [None, None];
        }
        let (namespace, name) = self.names(&meta.namespace, &meta.name);
        self.listings.slices.see(&namespace, &name);
        let now = now.map(|(keeper, service)| (keeper, self.shared.texts.text(service)));
        let moved = now != before;
        [before, now.filter(|_| moved)]
    }

    /// Whether the slice is known in this version or a later one: mostly the echo of our own write.
    #[must_use]
    pub fn knows_slice(&self, meta: &MetaWire) -> bool {
        let Some(space) = self.namespaces.get(meta.namespace.as_str()) else { return false };
        let Some((keeper, service)) = space.homes.get(meta.name.as_str()) else { return false };
        let known = space.slices_of(*keeper, service).iter().find(|s| *s.name == *meta.name);
        known.is_some_and(|k| k.uid == Uid::from(meta.uid.as_str()) && k.version >= cache::version(meta))
    }

    /// The metadata of a slice as it is now; the rest is not known.
    pub fn apply_slice_metadata(&mut self, meta: &MetaWire) -> SliceChange {
        if self.ignores_slice(meta) {
            return SliceChange::default();
        }
        let Some((left, now)) = self.slice_moves(meta) else { return SliceChange::default() };
        let name = self.shared.texts.text(&meta.name);
        SliceChange { left, kept: now.map(|home| ManagedSlice { home, name, old: None, new: None }) }
    }

    /// Whether the end of this slice is that of one that we deleted, which is known.
    pub fn take_tombstone(&mut self, uid: &Uid) -> bool {
        self.write_records.tombstones.remove(uid)
    }

    /// Enters what the server has taken of a write: `new` under the name, uid and version of the answer.
    pub fn slice_written(&mut self, namespace: &Text, home: &Home, new: Slice) {
        let slice = Slice {
            labels: self.shared.texts.share(new.labels.clone()),
            annotations: self.shared.texts.share(new.annotations.clone()),
            ..new
        };
        self.listings.slices.see(namespace, &slice.name);
        let (_, space) = self.open_namespace(namespace);
        space.homes.insert(Arc::clone(&slice.name), home.clone());
        space.set(home.0, &home.1).put(Arc::new(slice));
    }

    /// Enters that the server has taken a deletion, or that there was nothing to delete.
    pub fn slice_deleted(&mut self, namespace: &Text, home: &Home, old: &Slice) {
        self.forget_slice(namespace, &old.name, home);
        if old.finalizers.is_empty() {
            self.write_records.tombstones.insert(old.uid.clone());
        }
    }

    /// Enters that a slice that was to be written is not there.
    pub fn slice_missing(&mut self, namespace: &Text, home: &Home, old: &Slice) {
        self.forget_slice(namespace, &old.name, home);
    }

    /// What is found by a read counts, whatever version was known before: nothing was written since it began, and
    /// events that came meanwhile wait.
    pub fn slices_found(&mut self, namespace: &Text, home: &Home, found: &[SliceWire]) {
        for wire in found {
            self.write_records.tombstones.remove(&Uid::from(wire.metadata.uid.as_str()));
        }
        if let Some(space) = self.namespaces.get_mut(namespace) {
            let set = space.set(home.0, &home.1);
            for wire in found {
                set.forget_version_after(wire);
            }
        }
    }

    /// The names of the slices that are known of a Service and were not found by a read of all of them.
    #[must_use]
    pub fn slices_beside(&self, namespace: &str, home: &Home, found: &[SliceWire]) -> Vec<Text> {
        let Some(space) = self.namespaces.get(namespace) else { return Vec::new() };
        let is_found = |slice: &Slice| found.iter().any(|wire| *wire.metadata.name == *slice.name);
        let known = space.slices_of(home.0, &home.1).iter();
        known.filter(|slice| !is_found(slice)).map(|slice| Arc::clone(&slice.name)).collect()
    }

    /// Whether a slice found by a read for a Service is or was that Service's: of others the watch knows better.
    #[must_use]
    pub fn concerns_home(&self, namespace: &str, wire: &SliceWire, home: &Home) -> bool {
        let before = self.home_of(namespace, &wire.metadata.name);
        before.as_ref() == Some(home) || cache::keeper(&wire.metadata) == Some(home.0)
    }

    /// The metadata of an object as it is now; the addresses are not known any more.
    pub fn apply_endpoints_metadata(&mut self, meta: &MetaWire) -> Option<EndpointsChange> {
        if self.knows_endpoints(meta, false) {
            return None;
        }
        let (namespace, name) = self.names(&meta.namespace, &meta.name);
        let object = EndpointsObject::read_metadata(meta, &mut self.shared);
        Some(self.put_endpoints(namespace, name, object))
    }

    /// Whether the object is known in this version or a later one: mostly the echo of our own write. In any case it is
    /// marked as seen, so that the list under way does not count it as deleted.
    pub fn knows_endpoints(&mut self, meta: &MetaWire, whole: bool) -> bool {
        let (namespace, name) = self.names(&meta.namespace, &meta.name);
        self.listings.endpoints.see(&namespace, &name);
        let known = self.endpoints(&namespace, &name).filter(|k| k.uid == Uid::from(meta.uid.as_str()));
        known.is_some_and(|k| k.version >= version(meta) && !(whole && k.digest.is_none()))
    }

    /// Whether an object with this metadata was made again since, and the answer to that was faster.
    #[must_use]
    pub fn is_overtaken(&self, meta: &MetaWire) -> bool {
        let known = self.endpoints(&meta.namespace, &meta.name);
        known.is_some_and(|known| known.uid != Uid::from(meta.uid.as_str()) && known.version > version(meta))
    }

    /// Enters that the server has taken a deletion, or that there was nothing to delete.
    pub fn endpoints_deleted(&mut self, namespace: &Text, name: &Text) {
        if let Some(space) = self.namespaces.get_mut(namespace) {
            space.endpoints.remove(name);
        }
    }

    /// What is found by a read counts, whatever version was known before.
    pub fn endpoints_found(&mut self, found: &EndpointsWire) {
        let space = self.namespaces.get_mut(found.metadata.namespace.as_str());
        let known = space.and_then(|space| space.endpoints.get_mut(found.metadata.name.as_str()));
        if let Some(known) = known.filter(|known| known.version > version(&found.metadata)) {
            known.version = UNKNOWN_VERSION;
        }
    }

    /// Stores the addresses of an object for mirroring. If the object was created, deleted or recreated
    /// since they were requested, nothing is stored, because the watch will deliver that change.
    pub fn addresses_found(&mut self, namespace: &Text, name: &Text, mut wire: EndpointsWire) {
        let subsets = std::mem::take(&mut wire.subsets);
        let subsets: Vec<Subset> =
            subsets.into_iter().map(|s| Subset::read(s, namespace, &mut self.shared)).collect();
        let object = EndpointsObject {
            digest: Some(digest(&subsets)),
            ready: subsets.iter().map(|subset| subset.ready.len()).sum(),
            subsets: Some(Arc::new(subsets)),
            ..EndpointsObject::read_metadata(&wire.metadata, &mut self.shared)
        };
        let known = self.namespaces.get_mut(namespace).and_then(|space| space.endpoints.get_mut(name));
        if let Some(known) = known.filter(|k| k.uid == object.uid && k.version <= object.version) {
            *known = object;
        }
    }

    /// The server was put back to an earlier state: no version that is known says anything about those
    /// to come, and what was deleted may be there again.
    pub fn restored(&mut self, kind: ObjectKind) {
        match kind {
            ObjectKind::Slices => {
                self.write_records.tombstones.clear();
                self.write_records.tombstones_before.clear();
                for space in self.namespaces.values_mut() {
                    for set in space.slices.values_mut().chain(space.mirrors.values_mut()) {
                        set.forget_versions();
                    }
                }
            }
            ObjectKind::Endpoints => {
                self.write_records.endpoints_restored = true;
                for space in self.namespaces.values_mut() {
                    for object in space.endpoints.values_mut() {
                        object.version = UNKNOWN_VERSION;
                    }
                }
            }
            _ => {}
        }
    }

    /// Whether the list of `Endpoints` that just ended was the first of a server that was put back.
    pub fn take_endpoints_restored(&mut self) -> bool {
        std::mem::take(&mut self.write_records.endpoints_restored)
    }
}

impl SliceSet {
    /// Whatever version is seen next of a slice counts.
    fn forget_versions(&mut self) {
        for slice in &mut self.slices {
            Arc::make_mut(slice).version = UNKNOWN_VERSION;
        }
    }

    /// Forgets the version of a slice if it is later than that of what was found.
    fn forget_version_after(&mut self, found: &SliceWire) {
        let known = self.slices.iter_mut().find(|s| *s.name == *found.metadata.name);
        if let Some(known) = known.filter(|k| k.version > version(&found.metadata)) {
            Arc::make_mut(known).version = UNKNOWN_VERSION;
        }
    }
}
