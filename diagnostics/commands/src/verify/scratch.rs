//! Manages the scratch namespace in which a run of `verify` creates its objects, and removes the objects that earlier runs left behind.
//!
//! A run keeps extending the lifetime of its namespace, so an expired namespace belongs to a run that was killed. The lifetime
//! counts from `creationTimestamp`, which makes it independent of the clients' clocks.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::input::Query;
use jiff::Timestamp;
use serde_json::{Value as Json, json};
use service_allocators::pools::SCRATCH_NAMESPACE_PREFIX;
use tokio::time::{Instant, sleep};

use super::api::{Api, NAMESPACES, SERVICE_CIDRS, SERVICE_POOLS, items, name_of, text};
use super::outcome::{Outcome, Stop};
use crate::probe::progress;

/// The label that marks the objects of a run. The label's value is the name of the scratch namespace.
pub(super) const RUN_LABEL: &str = "service-control-plane.io/verify-run";
const LIFETIME_ANNOTATION: &str = "service-control-plane.io/lifetime-seconds";
const RENEW_EVERY: Duration = Duration::from_secs(3);
const EXPIRE_AFTER: Duration = Duration::from_secs(30);

pub(super) fn new_name() -> String {
    format!("{SCRATCH_NAMESPACE_PREFIX}{:08x}", uuid::Uuid::new_v4().as_fields().0)
}

/// The labels of every object of a run: those of `--labels`, and [`RUN_LABEL`].
pub(super) fn labels(name: &str, extra: &[(String, String)]) -> BTreeMap<String, String> {
    extra.iter().cloned().chain([(RUN_LABEL.to_owned(), name.to_owned())]).collect()
}

pub(super) fn manifest(name: &str, extra_labels: &[(String, String)]) -> Json {
    let mut labels = labels(name, extra_labels);
    labels.entry("pod-security.kubernetes.io/enforce".to_owned()).or_insert_with(|| "restricted".to_owned());
    json!({
        "apiVersion": "v1",
        "kind": "Namespace",
        "metadata": {
            "name": name,
            "labels": labels,
            "annotations": {LIFETIME_ANNOTATION: EXPIRE_AFTER.as_secs().to_string()},
        },
    })
}

/// The metadata of a run's ServicePool or ServiceCIDR. The namespace owns the object, so deleting the namespace removes the object too.
pub(super) fn owned_by(namespace: &Json, extra_labels: &[(String, String)]) -> Json {
    let name = name_of(namespace);
    let owner =
        json!({"apiVersion": "v1", "kind": "Namespace", "name": name, "uid": namespace["metadata"]["uid"]});
    json!({"name": name, "labels": labels(name, extra_labels), "ownerReferences": [owner]})
}

/// Keeps extending the lifetime of a namespace until the future is dropped. Call this at the time when the namespace is created.
pub(super) async fn keep_alive(api: &Api, name: &str) -> ! {
    let created = Instant::now();
    loop {
        sleep(RENEW_EVERY).await;
        let lifetime = (created.elapsed() + EXPIRE_AFTER).as_secs().to_string();
        let patch = json!({"metadata": {"annotations": {LIFETIME_ANNOTATION: lifetime}}});
        if let Err(error) = api.patch(&format!("{NAMESPACES}/{name}"), &patch).await {
            tracing::debug!(%error, "cannot extend the lifetime of the namespace");
        }
    }
}

/// Aborts the run if its namespace was deleted, because every step would then fail even on a healthy cluster.
pub(super) async fn check_active(api: &Api, name: &str) -> Outcome<()> {
    let namespace = api.get(&format!("{NAMESPACES}/{name}")).await?;
    if namespace.is_null() || !namespace["metadata"]["deletionTimestamp"].is_null() {
        return Err(Stop::Abort(format!("another client deleted namespace {name}; run verify again")));
    }
    Ok(())
}

/// Deletes a run's Services, ServicePools and ServiceCIDRs, which frees their addresses and ports.
pub(super) async fn release_values(api: &Api, name: &str) -> Outcome<()> {
    let query_for_run = |path: &str| {
        (path.to_owned(), Query::list(path).selected("labelSelector", &format!("{RUN_LABEL}={name}")))
    };
    for (path, query) in [
        query_for_run(&format!("{NAMESPACES}/{name}/services")),
        query_for_run(SERVICE_POOLS),
        query_for_run(SERVICE_CIDRS),
    ] {
        for object in api.list::<Json>(query).await? {
            api.delete(&format!("{path}/{}", name_of(&object))).await?;
        }
    }
    Ok(())
}

/// Deletes all objects of a run, without waiting for the namespace controller.
pub(super) async fn remove(api: &Api, name: &str) -> Outcome<()> {
    let released = release_values(api, name).await;
    api.delete(&format!("{NAMESPACES}/{name}")).await.and(released)
}

/// Removes the runs that expired before `now`. Returns the namespace of each remaining run, with the time at which it will expire unless
/// the run extends its lifetime.
pub(super) async fn remove_expired_runs(api: &Api, now: i64) -> Outcome<Vec<(String, i64)>> {
    let mut remaining = Vec::new();
    let list = api.get(&format!("{NAMESPACES}?labelSelector={RUN_LABEL}")).await?;
    for namespace in items(&list["items"]) {
        let name = name_of(namespace);
        match expiry(namespace) {
            Some(expiry) if expiry < now => {
                remove(api, name).await?;
                progress(&format!("Deleted namespace {name}, which an earlier run left behind."));
            }
            Some(expiry) => remaining.push((name.to_owned(), expiry)),
            None => {}
        }
    }
    Ok(remaining)
}

/// Removes the objects of all killed runs. To tell killed runs from active ones, this waits until every run has either extended its
/// lifetime or expired.
pub(super) async fn remove_killed_runs(api: &Api, extra_labels: &[(String, String)]) -> Outcome<()> {
    let sweep = async || {
        // The `creationTimestamp` of a dry run gives the API server's current time.
        let sample =
            api.create(&format!("{NAMESPACES}?dryRun=All"), &manifest(&new_name(), extra_labels)).await?;
        let now =
            created_at(&sample).ok_or_else(|| Stop::fail("the API server's time", "no creationTimestamp"))?;
        remove_expired_runs(api, now).await
    };
    let mut undecided = sweep().await?;
    for (name, _) in &undecided {
        progress(&format!("Waiting up to {} s to see whether {name} is in use...", EXPIRE_AFTER.as_secs()));
    }
    while !undecided.is_empty() {
        sleep(Duration::from_secs(1)).await;
        let remaining = sweep().await?;
        undecided.retain(|run| remaining.contains(run));
    }
    progress("No killed run is left.");
    Ok(())
}

/// An object's creation time in seconds since 1970, on the API server's clock.
pub(super) fn created_at(object: &Json) -> Option<i64> {
    text(&object["metadata"]["creationTimestamp"]).parse().ok().map(Timestamp::as_second)
}

/// The time at which a run's namespace expires. Returns `None` if the namespace is already terminating. Also returns `None` if
/// [`RUN_LABEL`] does not match the namespace's name, which means that the label was copied from another namespace.
fn expiry(namespace: &Json) -> Option<i64> {
    let metadata = &namespace["metadata"];
    if metadata["labels"][RUN_LABEL] != metadata["name"] || !metadata["deletionTimestamp"].is_null() {
        return None;
    }
    created_at(namespace)?.checked_add(text(&metadata["annotations"][LIFETIME_ANNOTATION]).parse().ok()?)
}
