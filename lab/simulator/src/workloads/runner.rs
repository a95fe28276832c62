//! The single task that runs all workload controllers. It watches for changes, plans each reconcile and applies the plan.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;

use jiff::Timestamp;
use serde_json::{Value, json};
use service_api::keys;

use super::claims::{self, Claim, Key, Orphans};
use super::direct::{daemon_set, job, stateful_set};
use super::replicas;
use super::rollout::{self, COLLISIONS, REVISION};
use crate::events::{self, EventSubject};
use crate::local::{
    DEPLOYMENTS, GroupResource, Local, NODES, PODS, REPLICA_SETS, SERVICE_ACCOUNTS, ignore_not_found,
};
use crate::registry::error::ApiError;
use crate::registry::object::{is_deleting, meta, parse, time_text};
use crate::store::{Event, EventType, Stored};

const STATEFUL_SETS: GroupResource = ("apps", "statefulsets");
const DAEMON_SETS: GroupResource = ("apps", "daemonsets");
const JOBS: GroupResource = ("batch", "jobs");
const VOLUME_CLAIMS: GroupResource = ("", "persistentvolumeclaims");
/// The maximum replicas of one workload. Even the largest lab, with 250 nodes of 110 pods each, cannot schedule this many pods.
const MAX_REPLICAS: u64 = 30_000;

/// Runs the workload controllers until `stop` completes.
///
/// # Errors
/// Fails if the API server does not serve the kinds that the controllers need.
pub(crate) async fn run(local: &Local, stop: impl Future<Output = ()>) -> Result<(), ApiError> {
    let mut stop = pin!(stop);
    let runner = Runner { local };
    loop {
        let (deployments, mut deployment_watch) = local.list_and_watch(DEPLOYMENTS)?;
        let (sets, mut set_watch) = local.list_and_watch(REPLICA_SETS)?;
        let (pods, mut pod_watch) = local.list_and_watch(PODS)?;
        let (stateful_sets, mut stateful_watch) = local.list_and_watch(STATEFUL_SETS)?;
        let (daemon_sets, mut daemon_watch) = local.list_and_watch(DAEMON_SETS)?;
        let (jobs, mut job_watch) = local.list_and_watch(JOBS)?;
        let (_, mut node_watch) = local.list_and_watch(NODES)?;
        let (_, mut account_watch) = local.list_and_watch(SERVICE_ACCOUNTS)?;
        let mut queues = Queues::default();
        for (kind, objects) in [
            (DEPLOYMENTS, &deployments),
            (REPLICA_SETS, &sets),
            (STATEFUL_SETS, &stateful_sets),
            (DAEMON_SETS, &daemon_sets),
            (JOBS, &jobs),
            (PODS, &pods),
        ] {
            for stored in objects {
                queues.observe(kind, stored, true);
            }
        }
        loop {
            runner.reconcile_queued(&mut queues);
            let watch_result = tokio::select! {
                () = &mut stop => return Ok(()),
                batch = deployment_watch.next_batch() => batch.map(|events| queues.handle_events(DEPLOYMENTS, &events)),
                batch = set_watch.next_batch() => batch.map(|events| queues.handle_events(REPLICA_SETS, &events)),
                batch = pod_watch.next_batch() => batch.map(|events| queues.handle_events(PODS, &events)),
                batch = stateful_watch.next_batch() => batch.map(|events| queues.handle_events(STATEFUL_SETS, &events)),
                batch = daemon_watch.next_batch() => batch.map(|events| queues.handle_events(DAEMON_SETS, &events)),
                batch = job_watch.next_batch() => batch.map(|events| queues.handle_events(JOBS, &events)),
                batch = node_watch.next_batch() => batch.map(|_| queues.enqueue_daemon_sets(local)),
                batch = account_watch.next_batch() => batch.map(|events| queues.handle_account_events(local, &events)),
            };
            // A watch has fallen too far behind, so relist.
            if watch_result.is_err() {
                break;
            }
        }
    }
}

/// The work queues, and the objects that have no controller.
#[derive(Default)]
struct Queues {
    deployments: BTreeSet<Key>,
    sets: BTreeSet<Key>,
    /// StatefulSets, DaemonSets and Jobs.
    pod_owners: BTreeSet<(GroupResource, Key)>,
    orphaned_sets: Orphans,
    orphaned_pods: Orphans,
}

impl Queues {
    fn enqueue_daemon_sets(&mut self, local: &Local) {
        for set in local.list(DAEMON_SETS, None) {
            self.pod_owners
                .insert((DAEMON_SETS, (meta(&set, "namespace").to_owned(), meta(&set, "name").to_owned())));
        }
    }

    /// Enqueues the workloads whose pods use a ServiceAccount that has just been created.
    fn handle_account_events(&mut self, local: &Local, events: &[Arc<Event>]) {
        for account in events.iter().filter(|event| event.ty == EventType::Added).map(|event| &event.object) {
            for kind in [REPLICA_SETS, STATEFUL_SETS, DAEMON_SETS, JOBS] {
                let mut owners = local.list(kind, Some(&account.namespace));
                owners
                    .retain(|owner| owner["spec"]["template"]["spec"]["serviceAccountName"] == *account.name);
                let keys = owners
                    .iter()
                    .map(|owner| (account.namespace.to_string(), meta(owner, "name").to_owned()));
                if kind == REPLICA_SETS {
                    self.sets.extend(keys);
                } else {
                    self.pod_owners.extend(keys.map(|key| (kind, key)));
                }
            }
        }
    }

    fn handle_events(&mut self, kind: GroupResource, events: &[Arc<Event>]) {
        for event in events {
            self.observe(kind, &event.object, event.ty != EventType::Deleted);
        }
    }

    /// Records an object and enqueues the affected workloads. If `exists` is false, the object was deleted and this is its last state.
    fn observe(&mut self, kind: GroupResource, stored: &Stored, exists: bool) {
        let object = parse(&stored.body);
        let namespace = meta(&object, "namespace");
        let key: Key = (namespace.to_owned(), meta(&object, "name").to_owned());
        let current = exists.then_some(&object);
        if matches!(kind, STATEFUL_SETS | DAEMON_SETS | JOBS) {
            self.pod_owners.insert((kind, key));
            return;
        }
        // Find a pod's StatefulSet through the pod's label, because a released pod has no owner reference. The StatefulSet must still
        // learn when such a pod is deleted, because only then can it create a replacement with the same name.
        if let Some((set, _)) =
            object["metadata"]["labels"][keys::POD_NAME].as_str().and_then(|name| name.rsplit_once('-'))
        {
            self.pod_owners.insert((STATEFUL_SETS, (namespace.to_owned(), set.to_owned())));
        }
        if kind == DEPLOYMENTS {
            self.orphaned_sets.observe_owner(&key, current);
            self.deployments.insert(key);
            return;
        }
        if kind == REPLICA_SETS {
            self.orphaned_pods.observe_owner(&key, current);
            self.deployments.extend(self.orphaned_sets.observe(&key, current));
            self.sets.insert(key);
        } else {
            // A pod that is terminating or has terminated cannot be adopted.
            let active = current.filter(|pod| replicas::is_active(pod));
            self.sets.extend(self.orphaned_pods.observe(&key, active));
        }
        let references = object.pointer("/metadata/ownerReferences").and_then(Value::as_array);
        for reference in references.into_iter().flatten() {
            let name = reference["name"].as_str().unwrap_or_default();
            let owner = (namespace.to_owned(), name.to_owned());
            match reference["kind"].as_str() {
                Some("ReplicaSet") => self.sets.insert(owner),
                Some("Deployment") => self.deployments.insert(owner),
                Some("StatefulSet") => self.pod_owners.insert((STATEFUL_SETS, owner)),
                Some("DaemonSet") => self.pod_owners.insert((DAEMON_SETS, owner)),
                Some("Job") => self.pod_owners.insert((JOBS, owner)),
                _ => false,
            };
        }
    }
}

struct Runner<'a> {
    local: &'a Local,
}

impl Runner<'_> {
    fn reconcile_queued(&self, queues: &mut Queues) {
        for (namespace, name) in std::mem::take(&mut queues.deployments) {
            if let Err(error) = self.reconcile_deployment(&namespace, &name, &queues.orphaned_sets) {
                tracing::warn!(%namespace, deployment = %name, %error, "failed to reconcile Deployment");
            }
        }
        for (namespace, name) in std::mem::take(&mut queues.sets) {
            if let Err(error) = self.reconcile_replica_set(&namespace, &name, &queues.orphaned_pods) {
                tracing::warn!(%namespace, replicaset = %name, %error, "failed to reconcile ReplicaSet");
            }
        }
        for (kind, (namespace, name)) in std::mem::take(&mut queues.pod_owners) {
            let Some(owner) = self.local.get(kind, &namespace, &name).filter(|owner| !is_deleting(owner))
            else {
                continue;
            };
            if let Err(error) = self.reconcile_pod_owner(kind, &owner, &queues.orphaned_pods) {
                tracing::warn!(%namespace, kind = kind.1, %name, %error, "failed to reconcile workload");
            }
        }
    }

    /// Reconciles a StatefulSet, DaemonSet or Job.
    fn reconcile_pod_owner(
        &self,
        resource: GroupResource,
        owner: &Value,
        orphans: &Orphans,
    ) -> Result<(), ApiError> {
        let (namespace, kind) = (meta(owner, "namespace"), owner["kind"].as_str().unwrap_or_default());
        let component = format!("{}-controller", kind.to_lowercase());
        let subject = EventSubject { object: owner, component: &component, host: "" };
        self.check_size(&subject)?;
        let pods = self.claim_objects(PODS, owner, kind, orphans)?;
        let plan = match resource {
            STATEFUL_SETS => stateful_set::plan(owner, &pods),
            DAEMON_SETS => daemon_set::plan(owner, &pods, &self.local.list(NODES, None)),
            _ => job::plan(owner, &pods, &time_text(Timestamp::now())),
        };
        self.write_status(resource, owner, &plan.status)?;
        for pod in plan.delete {
            self.delete_pod(&subject, meta(pod, "name"))?;
        }
        for claim in &plan.claims {
            if self.local.get(VOLUME_CLAIMS, namespace, meta(claim, "name")).is_none() {
                self.local.create(VOLUME_CLAIMS, namespace, claim)?;
            }
        }
        plan.create.iter().try_for_each(|pod| self.create_pod(&subject, pod))
    }

    fn check_size(&self, owner: &EventSubject<'_>) -> Result<(), ApiError> {
        if owner.object["spec"]["replicas"].as_u64().is_none_or(|replicas| replicas <= MAX_REPLICAS) {
            return Ok(());
        }
        let text = format!("the lab simulates at most {MAX_REPLICAS} replicas per workload");
        events::emit_event(self.local, owner, ("Warning", "FailedCreate"), &text, None);
        Err(ApiError::bad_request(text))
    }

    fn create_pod(&self, owner: &EventSubject<'_>, pod: &Value) -> Result<(), ApiError> {
        let created = self.local.create(PODS, meta(owner.object, "namespace"), pod);
        let (reason, text) = match &created {
            Ok(pod) => (("Normal", "SuccessfulCreate"), format!("Created pod: {}", meta(pod, "name"))),
            Err(error) => (("Warning", "FailedCreate"), format!("Error creating: {error}")),
        };
        events::emit_event(self.local, owner, reason, &text, None);
        created.map(drop)
    }

    fn delete_pod(&self, owner: &EventSubject<'_>, name: &str) -> Result<(), ApiError> {
        ignore_not_found(self.local.delete(PODS, (meta(owner.object, "namespace"), name), None, None))?;
        events::emit_event(
            self.local,
            owner,
            ("Normal", "SuccessfulDelete"),
            &format!("Deleted pod: {name}"),
            None,
        );
        Ok(())
    }

    fn reconcile_deployment(&self, namespace: &str, name: &str, orphans: &Orphans) -> Result<(), ApiError> {
        let Some(deployment) = self.local.get(DEPLOYMENTS, namespace, name) else { return Ok(()) };
        let sets = self.claim_objects(REPLICA_SETS, &deployment, "Deployment", orphans)?;
        let now = Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
        let plan = rollout::plan(&deployment, &sets, &now);
        if let Some((revision, set)) = &plan.revision {
            self.record_revision(DEPLOYMENTS, namespace, name, *revision)?;
            if let Some(set) = set {
                self.record_revision(REPLICA_SETS, namespace, set, *revision)?;
            }
        }
        if let Some(set) = &plan.create {
            self.create_replica_set(&deployment, set)?;
        }
        for (set, size) in &plan.resize {
            let mut before = 0;
            ignore_not_found(self.local.update(REPLICA_SETS, (namespace, set), |object| {
                before = object.pointer("/spec/replicas").and_then(Value::as_i64).unwrap_or_default();
                object["spec"]["replicas"] = json!(size);
            }))?;
            self.emit_scaled(&deployment, set, before, *size);
        }
        for set in &plan.delete {
            ignore_not_found(self.local.delete(REPLICA_SETS, (namespace, set), None, None))?;
        }
        self.write_status(DEPLOYMENTS, &deployment, &plan.status)
    }

    /// Creates a ReplicaSet. If the name is taken by a ReplicaSet that the Deployment does not control, this increments the collision
    /// count, so that the next reconcile tries another name.
    fn create_replica_set(&self, deployment: &Value, set: &Value) -> Result<(), ApiError> {
        let (namespace, name) = (meta(deployment, "namespace"), meta(set, "name"));
        match self.local.create(REPLICA_SETS, namespace, set) {
            Err(error) if error.code() == 409 => {
                let existing = self.local.get(REPLICA_SETS, namespace, name);
                if existing.as_ref().and_then(claims::controller) == Some(meta(deployment, "uid")) {
                    return Ok(());
                }
                ignore_not_found(self.local.update_status(
                    DEPLOYMENTS,
                    (namespace, meta(deployment, "name")),
                    |object| {
                        let count = object.pointer(COLLISIONS).and_then(Value::as_i64).unwrap_or_default();
                        object["status"]["collisionCount"] = json!(count + 1);
                    },
                ))
            }
            Err(error) => Err(error),
            Ok(_) => {
                let size = set.pointer("/spec/replicas").and_then(Value::as_i64).unwrap_or_default();
                self.emit_scaled(deployment, name, 0, size);
                Ok(())
            }
        }
    }

    fn emit_scaled(&self, deployment: &Value, set: &str, from: i64, to: i64) {
        let subject = EventSubject { object: deployment, component: "deployment-controller", host: "" };
        let direction = if to > from { "up" } else { "down" };
        let text = format!("Scaled {direction} replica set {set} from {from} to {to}");
        events::emit_event(self.local, &subject, ("Normal", "ScalingReplicaSet"), &text, None);
    }

    fn record_revision(
        &self,
        kind: GroupResource,
        namespace: &str,
        name: &str,
        revision: i64,
    ) -> Result<(), ApiError> {
        ignore_not_found(self.local.update(kind, (namespace, name), |object| {
            object["metadata"]["annotations"][REVISION] = json!(revision.to_string());
        }))
    }

    fn reconcile_replica_set(&self, namespace: &str, name: &str, orphans: &Orphans) -> Result<(), ApiError> {
        let Some(set) = self.local.get(REPLICA_SETS, namespace, name) else { return Ok(()) };
        let pods = self.claim_objects(PODS, &set, "ReplicaSet", orphans)?;
        let siblings = if replicas::is_too_large(&set, &pods) { self.sibling_pods(&set) } else { Vec::new() };
        let mut plan = replicas::plan(&set, &pods, &siblings);
        let subject = EventSubject { object: &set, component: "replicaset-controller", host: "" };
        self.check_size(&subject)?;
        let created = (0..plan.create).try_for_each(|_| self.create_pod(&subject, &replicas::pod(&set)));
        if let Err(error) = &created {
            // The first failure stays. A message can quote a generated name, and each new message would trigger another reconcile.
            let failure = replicas::failure(&set).cloned().unwrap_or_else(|| {
                json!({"type": "ReplicaFailure", "status": "True", "reason": "FailedCreate", "message": error.to_string(),
                    "lastTransitionTime": time_text(Timestamp::now())})
            });
            plan.status["conditions"] = json!([failure]);
        }
        for pod in &plan.delete {
            self.delete_pod(&subject, pod)?;
        }
        self.write_status(REPLICA_SETS, &set, &plan.status).and(created)
    }

    /// The pods of the other ReplicaSets of the same Deployment.
    fn sibling_pods(&self, set: &Value) -> Vec<Value> {
        let Some(deployment) = claims::controller(set) else { return Vec::new() };
        let sets = self.local.owned(REPLICA_SETS, deployment);
        let others = sets.iter().map(|other| meta(other, "uid")).filter(|uid| *uid != meta(set, "uid"));
        others.flat_map(|uid| self.local.owned(PODS, uid)).collect()
    }

    fn write_status(&self, kind: GroupResource, object: &Value, status: &Value) -> Result<(), ApiError> {
        if object.get("status") == Some(status) {
            return Ok(());
        }
        let namespaced_name = (meta(object, "namespace"), meta(object, "name"));
        ignore_not_found(
            self.local.update_status(kind, namespaced_name, |object| object["status"] = status.clone()),
        )
    }

    /// Adopts matching orphans, releases the objects that the owner's selector no longer matches, and returns the objects that the owner
    /// controls afterwards.
    fn claim_objects(
        &self,
        kind: GroupResource,
        owner: &Value,
        owner_kind: &str,
        orphans: &Orphans,
    ) -> Result<Vec<Value>, ApiError> {
        let (namespace, uid) = (meta(owner, "namespace"), meta(owner, "uid"));
        let mut found_objects: BTreeMap<String, Value> = BTreeMap::new();
        let mut adoptable_names = orphans.adoptable_by(owner);
        adoptable_names
            .retain(|name| owner_kind != "StatefulSet" || stateful_set::ordinal(owner, name).is_some());
        let adoptable = adoptable_names.iter().filter_map(|name| self.local.get(kind, namespace, name));
        for object in self.local.owned(kind, uid).into_iter().chain(adoptable) {
            found_objects.insert(meta(&object, "name").to_owned(), object);
        }
        let mut controlled = Vec::new();
        for (name, object) in found_objects {
            let namespaced_name = (namespace, name.as_str());
            let active = kind != PODS || replicas::is_active(&object);
            match claims::claim(owner, &object) {
                Claim::Keep => controlled.push(object),
                Claim::Ignore => {}
                // Upstream's controllers ignore pods that are terminating or have terminated.
                Claim::Adopt | Claim::Release if !active => {}
                Claim::Adopt => controlled.extend(self.adopt(kind, namespaced_name, owner, owner_kind)?),
                Claim::Release => ignore_not_found(self.local.update(kind, namespaced_name, |object| {
                    if claims::claim(owner, object) == Claim::Release {
                        claims::remove_owner(object, uid);
                    }
                }))?,
            }
        }
        Ok(controlled)
    }

    /// Makes the owner the object's controller, unless the object has been deleted or adopted by another owner in the meantime.
    fn adopt(
        &self,
        kind: GroupResource,
        namespaced_name: (&str, &str),
        owner: &Value,
        owner_kind: &str,
    ) -> Result<Option<Value>, ApiError> {
        let adopted = self.local.update(kind, namespaced_name, |object| {
            if claims::claim(owner, object) == Claim::Adopt {
                claims::add_owner(object, replicas::owner(owner, owner_kind));
            }
        });
        match adopted {
            Ok(object) => Ok((claims::claim(owner, &object) == Claim::Keep).then_some(object)),
            Err(error) if error.code() == 404 => Ok(None),
            Err(error) => Err(error),
        }
    }
}
