//! Deletes the content of terminating namespaces, like upstream's `namespace-controller`.
//!
//! When a namespace is empty, its `kubernetes` finalizer is removed, which deletes the namespace. The controller uses the ordinary
//! verbs and forces nothing. An object with finalizers or a grace period blocks the deletion of the namespace until the object is
//! gone, and the namespace's conditions report what remains.

mod conditions;

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Value, json};
use service_api::keys;
use tokio_util::sync::CancellationToken;

use self::conditions::Content;
use crate::registry::error::ApiError;
use crate::registry::object::{self, is_deleting};
use crate::registry::options::{DeleteOptions, Propagation, WriteOptions};
use crate::registry::strategy::Subresource;
use crate::registry::verbs::{self, Api, Computed, Rules};
use crate::registry::{LabIndex, Target};
use crate::store::{ListWatch, ResourceId, View};

/// The finalizer in a namespace's spec that this controller removes.
const FINALIZER: &str = "kubernetes";
/// The delay before a namespace that is not yet empty is checked again.
const RECHECK_DELAY: Duration = Duration::from_millis(500);

/// Empties terminating namespaces until `closing` is cancelled.
pub async fn run(api: Arc<Api>, closing: CancellationToken) {
    let Some(id) = api.registry.id("", "namespaces") else { return };
    let mut namespaces = ListWatch::new(&api.store, id, |_: &View<'_, LabIndex>| ());
    loop {
        let terminating = terminating_namespaces(&api, id);
        let mut needs_recheck = false;
        for name in &terminating {
            needs_recheck |= !delete_content(&api, id, name);
        }
        tokio::select! {
            () = closing.cancelled() => return,
            _ = namespaces.next() => {}
            () = tokio::time::sleep(RECHECK_DELAY), if needs_recheck => {}
        }
    }
}

fn terminating_namespaces(api: &Api, id: ResourceId) -> Vec<String> {
    let all = api.store.read(|view| view.list(id, None, None).cloned().collect::<Vec<_>>());
    let marked = all.iter().filter(|stored| is_deleting(&object::parse(&stored.body)));
    marked.map(|stored| stored.name.to_string()).collect()
}

/// Deletes the content of a namespace, reports the progress, and finalizes the namespace if it is empty. Returns `true` when done.
fn delete_content(api: &Api, id: ResourceId, name: &str) -> bool {
    let options = DeleteOptions { propagation: Some(Propagation::Background), ..DeleteOptions::default() };
    let kinds = || api.registry.ids().filter(|(_, info)| info.namespaced());
    let mut content = Content::default();
    for (kind, _) in kinds() {
        let objects = api.store.read(|view| view.list(kind, Some(name), None).cloned().collect::<Vec<_>>());
        let target = Target::object(kind, name, "");
        if let Err(error) = verbs::delete_collection(api, &target, &objects, &options, Timestamp::now()) {
            tracing::warn!(namespace = name, %error, "failed to delete the content of a namespace");
            content.failures.push(error.to_string());
        }
    }
    for (kind, info) in kinds() {
        let objects = api.store.read(|view| view.list(kind, Some(name), None).cloned().collect::<Vec<_>>());
        if !objects.is_empty() {
            content.remaining.push((format!("{}.{}", info.resource, info.group), objects.len()));
        }
        for stored in &objects {
            content.count_finalizers(&object::parse(&stored.body));
        }
    }
    let is_empty = content.remaining.is_empty() && content.failures.is_empty();
    let reported = report(api, id, name, &content);
    let result = if is_empty { reported.and_then(|()| finalize(api, id, name)) } else { reported };
    match result {
        Err(error) if error.code() != 404 => {
            tracing::warn!(namespace = name, %error, "failed to finalize a namespace");
            false
        }
        _ => is_empty,
    }
}

/// Removes the `kubernetes` finalizer.
fn finalize(api: &Api, id: ResourceId, name: &str) -> Result<(), ApiError> {
    edit(api, id, name, Subresource::Finalize, |namespace| {
        if let Some(Value::Array(list)) = namespace.pointer_mut("/spec/finalizers") {
            list.retain(|finalizer| finalizer != FINALIZER);
        }
    })
}

/// Reports the progress of the deletion in the namespace's conditions.
fn report(api: &Api, id: ResourceId, name: &str, content: &Content) -> Result<(), ApiError> {
    edit(api, id, name, Subresource::Status, |namespace| {
        let conditions = &mut namespace["status"]["conditions"];
        if !conditions.is_array() {
            *conditions = json!([]);
        }
        let Value::Array(list) = conditions else { return };
        for condition in content.conditions() {
            condition.put(list, Timestamp::now());
        }
    })
}

fn edit(
    api: &Api,
    id: ResourceId,
    name: &str,
    part: Subresource,
    change: impl FnOnce(&mut Value),
) -> Result<(), ApiError> {
    let sub = api.registry.info(id).subresources.iter().find(|sub| sub.part == part);
    let target = Target { sub, ..Target::object(id, "", name) };
    let options = WriteOptions { manager: keys::UPSTREAM_MANAGER.to_owned(), ..WriteOptions::default() };
    let result = verbs::change(api, &target, &options, Timestamp::now(), Rules::default(), |live| {
        let mut object = live.cloned().unwrap_or_default();
        change(&mut object);
        Ok(Computed { object, warnings: Vec::new(), tracked: false })
    });
    result.map(drop)
}
