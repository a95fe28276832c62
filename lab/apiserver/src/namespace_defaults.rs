//! Creates the default objects of every namespace: the ServiceAccount `default` (like upstream's `serviceaccount-controller`) and
//! the ConfigMap `kube-root-ca.crt` (like `root-ca-certificate-publisher-controller`).
//!
//! Operators and test suites wait for both objects. Deleted objects are recreated, and an edited certificate is repaired. Terminating
//! namespaces are skipped. Like upstream's controller, this module removes all data except the certificate from the ConfigMap.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use serde_json::{Value, json};
use service_api::keys;
use tokio_util::sync::CancellationToken;

use crate::follow::follow;
use crate::local::{CONFIG_MAPS, GroupResource, Local, NAMESPACES, SERVICE_ACCOUNTS};
use crate::registry::error::ApiError;
use crate::registry::object::{is_deleting, meta};
use crate::registry::verbs::Api;
use crate::store::Event;

/// The interval at which all namespaces are checked, regardless of events.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
const ACCOUNT: &str = "default";
const ROOT_CA: &str = "kube-root-ca.crt";
const CA_KEY: &str = "ca.crt";
const DESCRIPTION: &str = "kubernetes.io/description";
/// Upstream's value of the description annotation.
const DESCRIPTION_TEXT: &str = "Contains a CA bundle that can be used to verify the kube-apiserver when using internal endpoints such \
                     as the internal service IP or kubernetes.default.svc. No other usage is guaranteed across \
                     distributions of Kubernetes clusters.";

/// The default objects to create in each namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Defaults {
    /// Whether to create the ServiceAccount `default`.
    pub(crate) account: bool,
    /// The server's CA certificate in PEM format, for `kube-root-ca.crt`. If it is `None`, the ConfigMap is not created.
    pub(crate) root_ca: Option<String>,
}

/// Maintains the default objects of all namespaces until `closing` is cancelled.
pub(crate) async fn run(api: Arc<Api>, defaults: Defaults, closing: CancellationToken) {
    let kinds = [NAMESPACES, SERVICE_ACCOUNTS, CONFIG_MAPS];
    let ids: Vec<_> = kinds.iter().filter_map(|(group, resource)| api.registry.id(group, resource)).collect();
    let mut events = follow(&api, ids);
    let mut sweep = tokio::time::interval(SWEEP_INTERVAL);
    let local = Local::new(api, keys::UPSTREAM_MANAGER);
    loop {
        tokio::select! {
            () = closing.cancelled() => return,
            Some(batch) = events.next() => {
                for namespace in affected_namespaces(&batch) {
                    ensure_defaults(&local, &namespace, &defaults);
                }
            }
            _ = sweep.tick() => {
                for namespace in local.list(NAMESPACES, None) {
                    ensure_defaults(&local, meta(&namespace, "name"), &defaults);
                }
            }
        }
    }
}

/// Returns the namespaces whose default objects may be affected by these events.
fn affected_namespaces(batch: &[Arc<Event>]) -> BTreeSet<String> {
    let namespace_of = |event: &Arc<Event>| {
        let (namespace, name) = (&*event.object.namespace, &*event.object.name);
        match (namespace.is_empty(), name) {
            (true, name) => Some(name.to_owned()),
            (false, ACCOUNT | ROOT_CA) => Some(namespace.to_owned()),
            _ => None,
        }
    };
    batch.iter().filter_map(namespace_of).collect()
}

fn ensure_defaults(local: &Local, namespace: &str, defaults: &Defaults) {
    let Some(object) = local.get(NAMESPACES, "", namespace) else { return };
    if is_deleting(&object) || object.pointer("/status/phase") == Some(&json!("Terminating")) {
        return;
    }
    if defaults.account && local.get(SERVICE_ACCOUNTS, namespace, ACCOUNT).is_none() {
        create(local, SERVICE_ACCOUNTS, namespace, &json!({"metadata": {"name": ACCOUNT}}));
    }
    if let Some(pem) = &defaults.root_ca {
        publish_root_ca(local, namespace, pem);
    }
}

fn publish_root_ca(local: &Local, namespace: &str, pem: &str) {
    let wanted = json!({CA_KEY: pem});
    match local.get(CONFIG_MAPS, namespace, ROOT_CA) {
        None => {
            let metadata = json!({"name": ROOT_CA, "annotations": {DESCRIPTION: DESCRIPTION_TEXT}});
            create(local, CONFIG_MAPS, namespace, &json!({"metadata": metadata, "data": wanted}));
        }
        Some(existing)
            if existing["data"] != wanted
                || existing["metadata"]["annotations"][DESCRIPTION] != DESCRIPTION_TEXT =>
        {
            log_failure(
                namespace,
                local.update(CONFIG_MAPS, (namespace, ROOT_CA), |object| {
                    object["data"] = wanted;
                    object["metadata"]["annotations"][DESCRIPTION] = json!(DESCRIPTION_TEXT);
                }),
            );
        }
        Some(_) => {}
    }
}

fn create(local: &Local, kind: GroupResource, namespace: &str, object: &Value) {
    log_failure(namespace, local.create(kind, namespace, object));
}

/// Logs a failed write. Expected failures are ignored: the namespace is being deleted, or another client has already created the object.
fn log_failure<T>(namespace: &str, result: Result<T, ApiError>) {
    if let Err(error) = result
        && !matches!(error.code(), 403 | 404 | 409)
    {
        tracing::warn!(namespace, %error, "failed to create the default objects of a namespace");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::testing::lab;

    fn defaults() -> Defaults {
        Defaults { account: true, root_ca: Some("PEM".to_owned()) }
    }

    fn local() -> Local {
        Local::new(Arc::new(lab(&["10.96.0.0/12"]).into_api()), "test")
    }

    #[test]
    fn default_objects_are_created_once_and_repaired() {
        let local = local();
        ensure_defaults(&local, "default", &defaults());
        assert!(local.get(SERVICE_ACCOUNTS, "default", "default").is_some());
        let published = local.get(CONFIG_MAPS, "default", ROOT_CA).unwrap();
        assert_eq!(published["data"], json!({"ca.crt": "PEM"}));
        ensure_defaults(&local, "default", &defaults());
        assert_eq!(local.get(CONFIG_MAPS, "default", ROOT_CA).unwrap(), published);
        local.update(CONFIG_MAPS, ("default", ROOT_CA), |map| map["data"] = json!({"ca.crt": "x"})).unwrap();
        ensure_defaults(&local, "default", &defaults());
        assert_eq!(local.get(CONFIG_MAPS, "default", ROOT_CA).unwrap()["data"], json!({"ca.crt": "PEM"}));
    }

    #[test]
    fn a_terminating_namespace_is_skipped() {
        let local = local();
        local.create(NAMESPACES, "", &json!({"metadata": {"name": "shop"}})).unwrap();
        local.delete(NAMESPACES, ("", "shop"), None, None).unwrap();
        ensure_defaults(&local, "shop", &defaults());
        assert!(local.list(SERVICE_ACCOUNTS, Some("shop")).is_empty());
        ensure_defaults(&local, "nowhere", &defaults());
    }

    #[tokio::test]
    async fn deleted_default_objects_are_recreated() {
        let api = Arc::new(lab(&["10.96.0.0/12"]).into_api());
        let closing = CancellationToken::new();
        let running = tokio::spawn(run(Arc::clone(&api), defaults(), closing.clone()));
        let local = Local::new(api, "test");
        // The first iteration creates a namespace. Each later iteration deletes one default object.
        for deletion in [None, Some(SERVICE_ACCOUNTS), Some(CONFIG_MAPS)] {
            match deletion {
                Some(SERVICE_ACCOUNTS) => {
                    local.delete(SERVICE_ACCOUNTS, ("default", ACCOUNT), None, None).unwrap();
                }
                Some(kind) => local.delete(kind, ("default", ROOT_CA), None, None).unwrap(),
                None => {
                    local.create(NAMESPACES, "", &json!({"metadata": {"name": "shop"}})).unwrap();
                }
            }
            let has_defaults = || {
                ["default", "shop"].iter().all(|namespace| {
                    local.get(SERVICE_ACCOUNTS, namespace, ACCOUNT).is_some()
                        && local.get(CONFIG_MAPS, namespace, ROOT_CA).is_some()
                })
            };
            let wait = async {
                let (_, mut watch) = local.list_and_watch(CONFIG_MAPS).unwrap();
                let (_, mut accounts) = local.list_and_watch(SERVICE_ACCOUNTS).unwrap();
                while !has_defaults() {
                    tokio::select! {
                        _ = watch.next_batch() => {}
                        _ = accounts.next_batch() => {}
                    }
                }
            };
            tokio::time::timeout(Duration::from_secs(30), wait).await.unwrap();
        }
        closing.cancel();
        running.await.unwrap();
    }
}
