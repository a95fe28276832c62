//! Garbage collection by `metadata.ownerReferences`, like upstream's `garbage-collector-controller`.
//!
//! When an owner is deleted, its dependents are deleted after it (background), deleted before it (foreground), or orphaned. The collector
//! reads the store's owner index and writes through the ordinary verbs, so each write is validated and watched like a client's write. The
//! collector ignores objects that have neither owners nor dependents.
//!
//! ```text
//! an object is deleted       -> check its dependents, and the owners that wait for it
//! an object is being deleted -> orphan or delete its dependents, then remove the collector's finalizer
//! an object gets owners      -> delete it if none of the owners exists
//! ```

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use jiff::Timestamp;
use serde_json::{Value, json};
use service_api::keys;
use tokio_util::sync::CancellationToken;

use crate::follow::{Batches, follow};
use crate::registry::Target;
use crate::registry::error::ApiError;
use crate::registry::object::{self, is_deleting, meta, meta_list};
use crate::registry::options::{DeleteOptions, Preconditions, Propagation, WriteOptions};
use crate::registry::owner_index::ObjectKey;
use crate::registry::verbs::{self, Api, Computed, FOREGROUND, ORPHAN, Rules};
use crate::store::{Event, EventType, ResourceId, Stored};

/// The interval at which all objects that have an owner are checked again, regardless of events.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);

/// Runs the garbage collector until `closing` is cancelled.
pub async fn run(api: Arc<Api>, closing: CancellationToken) {
    let collector = Collector { api };
    let mut events = collector.events();
    let mut sweep = tokio::time::interval(SWEEP_INTERVAL);
    loop {
        tokio::select! {
            () = closing.cancelled() => return,
            Some(batch) = events.next() => collector.handle_events(&batch),
            _ = sweep.tick() => collector.sweep(),
        }
    }
}

struct Collector {
    api: Arc<Api>,
}

impl Collector {
    /// Returns the events of all kinds. If a watch falls behind, the next sweep finds the changes that it missed.
    fn events(&self) -> Batches {
        let registry = &self.api.registry;
        let built_in = (0..).map(ResourceId).take(registry.entries().len());
        follow(&self.api, built_in.chain(registry.custom.reserved()))
    }

    fn handle_events(&self, batch: &[Arc<Event>]) {
        for event in batch {
            let object_ref = ObjectRef::of(event);
            if event.ty == EventType::Deleted {
                self.handle_deletion(event);
            } else if has_owners(&event.object) && !event.previous.as_deref().is_some_and(has_owners) {
                self.check_owners(&object_ref);
            }
            if event.ty != EventType::Deleted && contains(&event.object.body, b"\"deletionTimestamp\"") {
                self.finish_deletion(&object_ref);
            }
        }
    }

    /// Checks every object that has an owner or is being deleted.
    fn sweep(&self) {
        let owned: BTreeSet<ObjectKey> = self.api.store.read(|view| {
            view.index().owners.owner_uids().flat_map(|(_, keys)| keys.iter().cloned()).collect()
        });
        for key in &owned {
            self.check_owners(&ObjectRef::from(key));
        }
        let being_deleted: Vec<ObjectRef> = self.api.store.read(|view| {
            let ids = self.api.registry.ids().map(|(id, _)| id);
            ids.flat_map(|id| view.list(id, None, None).map(move |stored| (id, stored)).collect::<Vec<_>>())
                .filter(|(_, stored)| contains(&stored.body, b"\"deletionTimestamp\""))
                .map(|(id, stored)| ObjectRef::new(id, &stored.namespace, &stored.name))
                .collect()
        });
        for object_ref in &being_deleted {
            self.finish_deletion(object_ref);
        }
    }

    /// Handles a deleted object: checks its dependents, and the owners that wait for its deletion.
    fn handle_deletion(&self, event: &Event) {
        let has_dependents = |uid: &str| self.api.store.read(|view| view.index().owners.has_dependents(uid));
        let owned = has_owners(&event.object);
        let body = object::parse(&event.object.body);
        let uid = meta(&body, "uid");
        if has_dependents(uid) {
            for key in self.dependents(uid) {
                self.check_owners(&ObjectRef::from(&key));
            }
        }
        if owned {
            for owner in owners_of(&body) {
                if let Some(object_ref) = self.locate_owner(&owner, meta(&body, "namespace")) {
                    self.finish_deletion(&object_ref);
                }
            }
        }
    }

    fn dependents(&self, uid: &str) -> Vec<ObjectKey> {
        self.api.store.read(|view| view.index().owners.dependents(uid).cloned().collect())
    }

    /// Deletes an object if none of its owners remains. Otherwise, removes its references to deleted owners.
    fn check_owners(&self, object_ref: &ObjectRef) {
        let Some(body) = self.read(object_ref) else { return };
        if is_deleting(&body) {
            return;
        }
        let owners = owners_of(&body);
        let states: Vec<OwnerState> = owners.iter().map(|owner| self.state_of(owner, &body)).collect();
        if states.is_empty() {
            return;
        }
        let has_live_owner = states.contains(&OwnerState::Exists);
        let has_deleted_owner = states.contains(&OwnerState::Gone);
        let has_waiting_owner = states.contains(&OwnerState::WaitsForDependents);
        if has_live_owner {
            if has_deleted_owner || has_waiting_owner {
                let kept: Vec<&str> = owners
                    .iter()
                    .zip(&states)
                    .filter(|(_, state)| **state == OwnerState::Exists)
                    .map(|(owner, _)| owner.uid.as_str())
                    .collect();
                self.keep_owners(object_ref, &kept);
            }
            return;
        }
        // Foreground deletion of an owner propagates to each dependent that has dependents of its own.
        let propagation = if has_waiting_owner && self.has_dependents(&body) {
            Propagation::Foreground
        } else {
            finalizer_policy(&body)
        };
        self.delete(object_ref, &body, propagation);
    }

    fn has_dependents(&self, body: &Value) -> bool {
        self.api.store.read(|view| view.index().owners.has_dependents(meta(body, "uid")))
    }

    /// Removes the collector's finalizer from an object that is being deleted, once its dependents are orphaned or deleted.
    fn finish_deletion(&self, object_ref: &ObjectRef) {
        let Some(body) = self.read(object_ref) else { return };
        if !is_deleting(&body) {
            return;
        }
        let finalizers = meta_list(&body, "finalizers");
        let uid = meta(&body, "uid").to_owned();
        if finalizers.contains(&ORPHAN) {
            for key in self.dependents(&uid) {
                self.drop_owner(&ObjectRef::from(&key), &uid);
            }
            if self.dependents(&uid).is_empty() {
                self.drop_finalizer(object_ref, ORPHAN);
            }
        } else if finalizers.contains(&FOREGROUND) {
            let blocking = |key: &&ObjectKey| self.blocks_owner_deletion(&ObjectRef::from(*key), &uid);
            let dependents = self.dependents(&uid);
            for key in dependents.iter().filter(blocking) {
                self.check_owners(&ObjectRef::from(key));
            }
            // The dependents that could be deleted immediately are gone by now.
            if !dependents.iter().any(|key| blocking(&key)) {
                self.drop_finalizer(object_ref, FOREGROUND);
            }
        }
    }

    fn blocks_owner_deletion(&self, dependent: &ObjectRef, uid: &str) -> bool {
        let body = self.read(dependent);
        body.is_some_and(|body| {
            owners_of(&body).iter().any(|owner| owner.uid == uid && owner.blocks_owner_deletion)
        })
    }

    fn state_of(&self, owner: &Owner, dependent: &Value) -> OwnerState {
        let Some(object_ref) = self.locate_owner(owner, meta(dependent, "namespace")) else {
            // This server does not know the owner's kind, so it assumes that the owner exists.
            return OwnerState::Exists;
        };
        match self.read(&object_ref) {
            Some(body) if meta(&body, "uid") == owner.uid => {
                let foreground = is_deleting(&body) && meta_list(&body, "finalizers").contains(&FOREGROUND);
                if foreground { OwnerState::WaitsForDependents } else { OwnerState::Exists }
            }
            _ => OwnerState::Gone,
        }
    }

    /// Returns the location of an owner, which is either in the dependent's namespace or cluster-scoped.
    fn locate_owner(&self, owner: &Owner, namespace: &str) -> Option<ObjectRef> {
        let id = self.api.registry.id_of_kind(&owner.api_version, &owner.kind)?;
        let namespace = if self.api.registry.info(id).namespaced() { namespace } else { "" };
        Some(ObjectRef::new(id, namespace, &owner.name))
    }

    fn read(&self, object_ref: &ObjectRef) -> Option<Value> {
        let found = self
            .api
            .store
            .read(|view| view.get(object_ref.id, &object_ref.namespace, &object_ref.name).cloned());
        found.map(|stored| object::parse(&stored.body))
    }

    fn delete(&self, object_ref: &ObjectRef, body: &Value, propagation: Propagation) {
        let options = DeleteOptions {
            preconditions: Preconditions {
                uid: Some(meta(body, "uid").to_owned()),
                resource_version: Some(meta(body, "resourceVersion").to_owned()),
            },
            propagation: Some(propagation),
            ..DeleteOptions::default()
        };
        log_failure(
            object_ref,
            verbs::delete(&self.api, &object_ref.target(), &options, Timestamp::now()).map(drop),
        );
    }

    fn keep_owners(&self, object_ref: &ObjectRef, uids: &[&str]) {
        self.edit(object_ref, |object| {
            let uids: HashSet<&str> = uids.iter().copied().collect();
            edit_owners(object, |owners| {
                owners.retain(|owner| owner["uid"].as_str().is_some_and(|uid| uids.contains(uid)));
            });
        });
    }

    fn drop_owner(&self, object_ref: &ObjectRef, uid: &str) {
        self.edit(object_ref, |object| {
            edit_owners(object, |owners| owners.retain(|owner| owner["uid"] != uid));
        });
    }

    fn drop_finalizer(&self, object_ref: &ObjectRef, finalizer: &str) {
        self.edit(object_ref, |object| {
            let remaining: Vec<&str> =
                meta_list(object, "finalizers").into_iter().filter(|name| *name != finalizer).collect();
            let remaining = (!remaining.is_empty()).then(|| json!(remaining));
            object::set_meta(object, "finalizers", remaining);
        });
    }

    fn edit(&self, object_ref: &ObjectRef, change: impl FnOnce(&mut Value)) {
        let options = WriteOptions { manager: keys::UPSTREAM_MANAGER.to_owned(), ..WriteOptions::default() };
        let result = verbs::change(
            &self.api,
            &object_ref.target(),
            &options,
            Timestamp::now(),
            Rules::default(),
            |live| {
                let mut object = live.cloned().unwrap_or_default();
                change(&mut object);
                Ok(Computed { object, warnings: Vec::new(), tracked: false })
            },
        );
        log_failure(object_ref, result.map(drop));
    }
}

/// Logs a failed write. A concurrent deletion (404) or change (409) is not logged, because it causes another event for the object.
fn log_failure(object_ref: &ObjectRef, result: Result<(), ApiError>) {
    if let Err(error) = result.or_else(|e| if matches!(e.code(), 404 | 409) { Ok(()) } else { Err(e) }) {
        tracing::warn!(namespace = %object_ref.namespace, name = %object_ref.name, %error, "garbage collection failed");
    }
}

/// The state of a dependent's owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OwnerState {
    /// The owner exists.
    Exists,
    /// The owner is being deleted in the foreground and waits for this dependent.
    WaitsForDependents,
    /// The owner does not exist, or was replaced by another object of the same name.
    Gone,
}

/// An owner reference.
#[derive(Debug)]
struct Owner {
    api_version: String,
    kind: String,
    name: String,
    uid: String,
    /// `blockOwnerDeletion`.
    blocks_owner_deletion: bool,
}

fn owners_of(object: &Value) -> Vec<Owner> {
    let list = object.pointer("/metadata/ownerReferences").and_then(Value::as_array);
    list.into_iter()
        .flatten()
        .map(|owner| {
            let text = |field: &str| owner[field].as_str().unwrap_or_default().to_owned();
            Owner {
                api_version: text("apiVersion"),
                kind: text("kind"),
                name: text("name"),
                uid: text("uid"),
                blocks_owner_deletion: owner["blockOwnerDeletion"] == true,
            }
        })
        .collect()
}

fn edit_owners(object: &mut Value, change: impl FnOnce(&mut Vec<Value>)) {
    let metadata = object::meta_mut(object);
    if let Some(Value::Array(owners)) = metadata.get_mut("ownerReferences") {
        change(owners);
        if owners.is_empty() {
            metadata.remove("ownerReferences");
        }
    }
}

/// Returns the propagation policy that the object's existing finalizers imply.
fn finalizer_policy(object: &Value) -> Propagation {
    let finalizers = meta_list(object, "finalizers");
    if finalizers.contains(&ORPHAN) {
        Propagation::Orphan
    } else if finalizers.contains(&FOREGROUND) {
        Propagation::Foreground
    } else {
        Propagation::Background
    }
}

/// The resource, namespace and name of an object.
#[derive(Clone, Debug)]
struct ObjectRef {
    id: ResourceId,
    namespace: String,
    name: String,
}

impl ObjectRef {
    fn new(id: ResourceId, namespace: &str, name: &str) -> Self {
        Self { id, namespace: namespace.to_owned(), name: name.to_owned() }
    }

    fn of(event: &Event) -> Self {
        Self::new(event.object.resource, &event.object.namespace, &event.object.name)
    }

    fn target(&self) -> Target {
        Target::object(self.id, &self.namespace, &self.name)
    }
}

impl From<&ObjectKey> for ObjectRef {
    fn from(key: &ObjectKey) -> Self {
        Self::new(key.resource, &key.namespace, &key.name)
    }
}

fn has_owners(object: &Stored) -> bool {
    contains(&object.body, b"\"ownerReferences\"")
}

fn contains(text: &[u8], part: &[u8]) -> bool {
    text.windows(part.len()).any(|window| window == part)
}
