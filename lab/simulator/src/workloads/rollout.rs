//! Plans one Deployment's reconcile: which ReplicaSets it has, and their sizes. The module does no I/O.
//!
//! During a rolling update, the total of old and new pods never exceeds `replicas + maxSurge`. The rollout also never reduces the number of
//! available pods below `replicas - maxUnavailable`.

use serde_json::{Value, json};

use super::replicas::owner;
use super::template::{self, HASH_LABEL};
use crate::registry::fields::number;
use crate::registry::object::meta;

/// The JSON pointer to a Deployment's count of ReplicaSet name collisions.
pub(super) const COLLISIONS: &str = "/status/collisionCount";

/// The annotation with the revision of a template.
pub(crate) const REVISION: &str = "deployment.kubernetes.io/revision";

/// The actions for a Deployment.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Plan {
    /// A ReplicaSet to create.
    pub(crate) create: Option<Value>,
    /// New sizes of ReplicaSets, by name.
    pub(crate) resize: Vec<(String, i64)>,
    /// The names of the ReplicaSets to delete, because they exceed the history limit.
    pub(crate) delete: Vec<String>,
    /// The revision to record on the Deployment and on its current ReplicaSet, and that ReplicaSet's name if it already exists.
    pub(crate) revision: Option<(i64, Option<String>)>,
    /// The status to report.
    pub(crate) status: Value,
}

/// Compares a Deployment with the ReplicaSets it owns.
pub(crate) fn plan(deployment: &Value, sets: &[Value], now: &str) -> Plan {
    let pod_template = deployment.pointer("/spec/template").unwrap_or(&Value::Null);
    let hash = template::hash(pod_template, number(deployment, COLLISIONS));
    let current = current_replica_set(sets, pod_template);
    let old: Vec<&Value> =
        sets.iter().filter(|set| current.is_none_or(|current| !std::ptr::eq(*set, current))).collect();
    let mut out = Plan { status: status(deployment, current, sets, now), ..Plan::default() };
    let paused = deployment.pointer("/spec/paused").and_then(Value::as_bool).unwrap_or_default();
    if !meta(deployment, "deletionTimestamp").is_empty() {
        return out;
    }
    let latest = old.iter().map(|set| revision(set)).max().unwrap_or_default();
    let current_revision = current.map_or(latest + 1, |set| revision(set).max(latest + 1));
    let revision_recorded = current.is_some_and(|set| revision(set) == current_revision)
        && revision(deployment) == current_revision;
    if !revision_recorded && (!paused || current.is_some()) {
        out.revision = Some((current_revision, current.map(|set| meta(set, "name").to_owned())));
    }
    let sizes = Sizes::of(deployment, &old);
    match current {
        None if paused => {}
        None => out.create = Some(replica_set(deployment, &hash, current_revision, sizes.initial_size())),
        Some(current) if !paused => out.resize = sizes.next_sizes(current, &old),
        Some(current) => out.resize = resize(current, sizes.replicas - sizes.old_total).into_iter().collect(),
    }
    if current.is_some() {
        out.delete = beyond_history_limit(deployment, &old);
    }
    out
}

/// Returns the ReplicaSet with the Deployment's template, regardless of its name. If there are several, it returns the oldest.
fn current_replica_set<'a>(sets: &'a [Value], wanted: &Value) -> Option<&'a Value> {
    let wanted = template::without_hash(wanted);
    let same = |set: &&Value| {
        set.pointer("/spec/template").is_some_and(|template| template::without_hash(template) == wanted)
    };
    let age = |set: &&Value| (meta(set, "creationTimestamp").to_owned(), meta(set, "name").to_owned());
    sets.iter().filter(same).min_by_key(age)
}

/// The replica counts and limits of a rollout.
struct Sizes {
    replicas: i64,
    surge: i64,
    unavailable: i64,
    recreate: bool,
    /// The sum of the old ReplicaSets' `spec.replicas`.
    old_total: i64,
    /// The number of pods that the old ReplicaSets still report in their status, even if they are already scaled down.
    old_reported: i64,
}

impl Sizes {
    fn of(deployment: &Value, old: &[&Value]) -> Self {
        let replicas = number(deployment, "/spec/replicas");
        let limit = |field: &str, round_up: bool| {
            resolve_int_or_percent(
                deployment.pointer(&format!("/spec/strategy/rollingUpdate/{field}")),
                replicas,
                round_up,
            )
        };
        let (surge, mut unavailable) = (limit("maxSurge", true), limit("maxUnavailable", false));
        if surge == 0 && unavailable == 0 {
            unavailable = 1;
        }
        let recreate = deployment.pointer("/spec/strategy/type").and_then(Value::as_str) == Some("Recreate");
        Self {
            replicas,
            surge,
            unavailable: unavailable.min(replicas),
            recreate,
            old_total: old.iter().map(|set| number(set, "/spec/replicas")).sum(),
            old_reported: old.iter().map(|set| number(set, "/status/replicas")).sum(),
        }
    }

    /// Returns the initial size of a new ReplicaSet.
    fn initial_size(&self) -> i64 {
        if self.recreate {
            return if self.old_total == 0 && self.old_reported == 0 { self.replicas } else { 0 };
        }
        (self.replicas + self.surge - self.old_total).clamp(0, self.replicas)
    }

    /// Returns the name and next size of each ReplicaSet that must be resized.
    fn next_sizes(&self, current: &Value, old: &[&Value]) -> Vec<(String, i64)> {
        let size = number(current, "/spec/replicas");
        if self.recreate {
            let mut out: Vec<_> = old.iter().filter_map(|set| resize(set, 0)).collect();
            if self.old_total == 0 && self.old_reported == 0 {
                out.extend(resize(current, self.replicas));
            }
            return out;
        }
        let mut out = Vec::new();
        let new_size = if self.old_total == 0 {
            self.replicas
        } else {
            let room = self.replicas + self.surge - self.old_total;
            size.max(room.min(self.replicas)).min(self.replicas)
        };
        out.extend(resize(current, new_size));
        out.extend(self.shrink(current, old, new_size));
        out
    }

    /// Scales down the old ReplicaSets. Unready pods are removed immediately, and ready pods are removed as new pods become available.
    fn shrink(&self, current: &Value, old: &[&Value], new_size: i64) -> Vec<(String, i64)> {
        let available =
            |set: &Value| number(set, "/status/availableReplicas").min(number(set, "/spec/replicas"));
        let min_available = self.replicas - self.unavailable;
        let available_new = available(current);
        let unready_new = new_size - available_new;
        // The number of pods that can be removed without availability falling below the minimum.
        let mut budget = (self.old_total + new_size - min_available - unready_new).clamp(0, self.old_total);
        let mut out = Vec::new();
        let mut sizes: Vec<(&Value, i64)> =
            old.iter().map(|set| (*set, number(set, "/spec/replicas"))).collect();
        for (set, size) in &mut sizes {
            let unready = (*size - available(set)).clamp(0, budget);
            *size -= unready;
            budget -= unready;
        }
        let ready_left: i64 = sizes.iter().map(|(_, size)| size).sum();
        let mut removable = (ready_left + available_new - min_available).clamp(0, ready_left).min(budget);
        for (set, size) in &mut sizes {
            let reduction = removable.min(*size);
            *size -= reduction;
            removable -= reduction;
            out.extend(resize(set, *size));
        }
        out
    }
}

fn resize(set: &Value, size: i64) -> Option<(String, i64)> {
    let size = size.max(0);
    (number(set, "/spec/replicas") != size).then(|| (meta(set, "name").to_owned(), size))
}

/// An absolute number or a percentage of the replicas, rounded up or down.
fn resolve_int_or_percent(value: Option<&Value>, base_count: i64, round_up: bool) -> i64 {
    match value {
        Some(Value::Number(number)) => number.as_i64().unwrap_or_default().max(0),
        Some(Value::String(text)) => {
            let percent: i64 = text.trim_end_matches('%').parse().unwrap_or_default();
            let hundredths = percent.max(0).saturating_mul(base_count);
            if round_up { (hundredths + 99) / 100 } else { hundredths / 100 }
        }
        _ => 0,
    }
}

fn replica_set(deployment: &Value, hash: &str, revision: i64, size: i64) -> Value {
    let mut template = deployment.pointer("/spec/template").cloned().unwrap_or_default();
    template["metadata"]["labels"][HASH_LABEL] = json!(hash);
    let mut selector = deployment.pointer("/spec/selector").cloned().unwrap_or_default();
    selector["matchLabels"][HASH_LABEL] = json!(hash);
    let mut annotations = json!({
        REVISION: revision.to_string(),
        "deployment.kubernetes.io/desired-replicas": number(deployment, "/spec/replicas").to_string(),
    });
    // The Deployment's change cause describes the revision in `kubectl rollout history`.
    if let Some(cause) =
        deployment.pointer("/metadata/annotations").and_then(|map| map.get("kubernetes.io/change-cause"))
    {
        annotations["kubernetes.io/change-cause"] = cause.clone();
    }
    json!({
        "metadata": {
            "name": format!("{}-{hash}", meta(deployment, "name")), "labels": template.pointer("/metadata/labels"),
            "annotations": annotations, "ownerReferences": [owner(deployment, "Deployment")],
        },
        "spec": {
            "replicas": size, "selector": selector, "template": template,
            "minReadySeconds": number(deployment, "/spec/minReadySeconds"),
        },
    })
}

/// A Deployment keeps at most `revisionHistoryLimit` old ReplicaSets without pods. Returns the names of the surplus ones, oldest first.
fn beyond_history_limit(deployment: &Value, old: &[&Value]) -> Vec<String> {
    let limit = deployment.pointer("/spec/revisionHistoryLimit").and_then(Value::as_i64).unwrap_or(10);
    let mut empty: Vec<&&Value> = old
        .iter()
        .filter(|set| number(set, "/spec/replicas") == 0 && number(set, "/status/replicas") == 0)
        .collect();
    empty.sort_by_key(|set| revision(set));
    let excess = empty.len().saturating_sub(usize::try_from(limit).unwrap_or_default());
    empty.into_iter().take(excess).map(|set| meta(set, "name").to_owned()).collect()
}

fn status(deployment: &Value, current: Option<&Value>, sets: &[Value], now: &str) -> Value {
    let sum = |field: &str| sets.iter().map(|set| number(set, &format!("/status/{field}"))).sum::<i64>();
    let replicas = number(deployment, "/spec/replicas");
    let (total, ready, available) = (sum("replicas"), sum("readyReplicas"), sum("availableReplicas"));
    let updated = current.map_or(0, |set| number(set, "/status/replicas"));
    let mut out = json!({"observedGeneration": deployment.pointer("/metadata/generation")});
    if let Some(collisions) = deployment.pointer(COLLISIONS) {
        out["collisionCount"] = collisions.clone();
    }
    let unavailable = (replicas.max(total) - available).max(0);
    for (field, count) in [
        ("replicas", total),
        ("updatedReplicas", updated),
        ("readyReplicas", ready),
        ("availableReplicas", available),
        ("unavailableReplicas", unavailable),
    ] {
        if count > 0 {
            out[field] = json!(count);
        }
    }
    let sizes = Sizes::of(deployment, &[]);
    let has_minimum_availability = available >= replicas - sizes.unavailable;
    let done = updated == replicas && total == replicas && available == replicas;
    let name = current.map_or("", |set| meta(set, "name"));
    let progress = if done {
        ("NewReplicaSetAvailable", format!("ReplicaSet \"{name}\" has successfully progressed."))
    } else {
        ("ReplicaSetUpdated", format!("ReplicaSet \"{name}\" is progressing."))
    };
    let availability = if has_minimum_availability {
        ("MinimumReplicasAvailable", "Deployment has minimum availability.")
    } else {
        ("MinimumReplicasUnavailable", "Deployment does not have minimum availability.")
    };
    let mut conditions = vec![
        condition(deployment, "Available", has_minimum_availability, availability.0, availability.1, now),
        condition(deployment, "Progressing", true, progress.0, &progress.1, now),
    ];
    if let Some(failure) = current.into_iter().chain(sets).find_map(super::replicas::failure) {
        let message = failure["message"].as_str().unwrap_or_default();
        conditions.push(condition(deployment, "ReplicaFailure", true, "FailedCreate", message, now));
    }
    out["conditions"] = conditions.into();
    out
}

/// Builds a condition. The existing timestamps are kept as long as the condition does not change.
fn condition(deployment: &Value, kind: &str, is_true: bool, reason: &str, message: &str, now: &str) -> Value {
    let status = if is_true { "True" } else { "False" };
    let existing = deployment.pointer("/status/conditions").and_then(Value::as_array);
    let existing = existing.into_iter().flatten().find(|condition| condition["type"] == kind);
    let kept = |field: &str, same: bool| match existing {
        Some(existing) if same => existing[field].clone(),
        _ => json!(now),
    };
    let same_status = existing.is_some_and(|existing| existing["status"] == status);
    let same = same_status
        && existing.is_some_and(|existing| existing["reason"] == reason && existing["message"] == message);
    json!({
        "type": kind, "status": status, "reason": reason, "message": message,
        "lastTransitionTime": kept("lastTransitionTime", same_status), "lastUpdateTime": kept("lastUpdateTime", same),
    })
}

fn revision(object: &Value) -> i64 {
    let annotations = object.pointer("/metadata/annotations");
    let text = annotations.and_then(|annotations| annotations.get(REVISION)).and_then(Value::as_str);
    text.and_then(|text| text.parse().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn deployment(replicas: i64, image: &str) -> Value {
        json!({
            "metadata": {"name": "hello", "uid": "d", "generation": 1},
            "spec": {
                "replicas": replicas, "selector": {"matchLabels": {"a": "1"}}, "revisionHistoryLimit": 2,
                "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": "25%", "maxUnavailable": "25%"}},
                "template": {"metadata": {"labels": {"a": "1"}}, "spec": {"containers": [{"image": image}]}}
            }
        })
    }

    /// Simulates the cluster until the rollout settles. Each plan is applied to `sets`. `unready` is the name of an image whose pods never
    /// become available.
    fn settle(deployment: &mut Value, sets: &mut Vec<Value>, unready: &str) {
        for _ in 0..50 {
            let plan = plan(deployment, sets, "now");
            let before = sets.clone();
            if let Some((revision, name)) = &plan.revision {
                deployment["metadata"]["annotations"][REVISION] = json!(revision.to_string());
                for set in sets.iter_mut().filter(|set| name.as_deref() == Some(meta(set, "name"))) {
                    set["metadata"]["annotations"][REVISION] = json!(revision.to_string());
                }
            }
            sets.extend(plan.create);
            for (name, size) in plan.resize {
                for set in sets.iter_mut().filter(|set| meta(set, "name") == name) {
                    set["spec"]["replicas"] = json!(size);
                }
            }
            sets.retain(|set| !plan.delete.contains(&meta(set, "name").to_owned()));
            let total: i64 = sets.iter().map(|set| number(set, "/spec/replicas")).sum();
            let max_pods =
                number(deployment, "/spec/replicas") + (number(deployment, "/spec/replicas") + 3) / 4;
            assert!(total <= max_pods, "{total} pods exceed the limit of {max_pods}");
            for set in sets.iter_mut() {
                let size = set["spec"]["replicas"].clone();
                let ready = if set.pointer("/spec/template/spec/containers/0/image").unwrap() == unready {
                    json!(0)
                } else {
                    size.clone()
                };
                set["status"] = json!({"replicas": size, "readyReplicas": ready, "availableReplicas": ready});
            }
            if before == *sets {
                return;
            }
        }
        panic!("the rollout never settles");
    }

    fn sizes(sets: &[Value]) -> Vec<(String, i64)> {
        let image = |set: &Value| {
            set.pointer("/spec/template/spec/containers/0/image").unwrap().as_str().unwrap().to_owned()
        };
        sets.iter().map(|set| (image(set), number(set, "/spec/replicas"))).collect()
    }

    fn owned_pairs(pairs: &[(&str, i64)]) -> Vec<(String, i64)> {
        pairs.iter().map(|(name, size)| ((*name).to_owned(), *size)).collect()
    }

    #[test]
    fn a_new_template_replaces_the_old_pods() {
        let (mut object, mut sets) = (deployment(3, "i:1"), Vec::new());
        settle(&mut object, &mut sets, "");
        assert_eq!(sizes(&sets), owned_pairs(&[("i:1", 3)]));
        object["spec"]["template"]["spec"]["containers"][0]["image"] = json!("i:2");
        settle(&mut object, &mut sets, "");
        assert_eq!(sizes(&sets), owned_pairs(&[("i:1", 0), ("i:2", 3)]));
        assert_eq!((revision(&object), revision(&sets[1])), (2, 2));
    }

    #[test]
    fn a_stuck_rollout_leaves_the_old_pods_and_can_be_undone() {
        let (mut object, mut sets) = (deployment(3, "i:1"), Vec::new());
        settle(&mut object, &mut sets, "bad");
        let good = object["spec"]["template"].clone();
        object["spec"]["template"]["spec"]["containers"][0]["image"] = json!("bad");
        settle(&mut object, &mut sets, "bad");
        assert_eq!(sizes(&sets), owned_pairs(&[("i:1", 3), ("bad", 1)]));
        object["spec"]["template"] = good;
        settle(&mut object, &mut sets, "bad");
        assert_eq!(sizes(&sets), owned_pairs(&[("i:1", 3), ("bad", 0)]));
        assert_eq!(revision(&object), 3);
    }

    #[rstest]
    #[case(3, 0)]
    #[case(1, 5)]
    #[case(10, 3)]
    fn scaling_resizes_the_newest_replica_set(#[case] from: i64, #[case] to: i64) {
        let (mut object, mut sets) = (deployment(from, "i:1"), Vec::new());
        settle(&mut object, &mut sets, "");
        object["spec"]["replicas"] = json!(to);
        settle(&mut object, &mut sets, "");
        assert_eq!(sizes(&sets), owned_pairs(&[("i:1", to)]));
    }

    #[test]
    fn recreation_waits_for_the_old_pods() {
        let (mut object, mut sets) = (deployment(2, "i:1"), Vec::new());
        object["spec"]["strategy"] = json!({"type": "Recreate"});
        settle(&mut object, &mut sets, "");
        object["spec"]["template"]["spec"]["containers"][0]["image"] = json!("i:2");
        let first = plan(&object, &sets, "now");
        assert_eq!(first.create.unwrap()["spec"]["replicas"], json!(0));
        settle(&mut object, &mut sets, "");
        assert_eq!(sizes(&sets), owned_pairs(&[("i:1", 0), ("i:2", 2)]));
    }

    #[test]
    fn old_sets_are_kept_up_to_the_limit() {
        let (mut object, mut sets) = (deployment(1, "i:1"), Vec::new());
        for image in ["i:1", "i:2", "i:3", "i:4", "i:5"] {
            object["spec"]["template"]["spec"]["containers"][0]["image"] = json!(image);
            settle(&mut object, &mut sets, "");
        }
        assert_eq!(sizes(&sets), owned_pairs(&[("i:3", 0), ("i:4", 0), ("i:5", 1)]));
    }

    #[test]
    fn a_finished_rollout_has_the_status_that_kubectl_waits_for() {
        let (mut object, mut sets) = (deployment(3, "i:1"), Vec::new());
        settle(&mut object, &mut sets, "");
        let status = plan(&object, &sets, "now").status;
        for field in ["replicas", "updatedReplicas", "readyReplicas", "availableReplicas"] {
            assert_eq!(status[field], json!(3), "{field}");
        }
        assert_eq!(status.get("unavailableReplicas"), None);
        assert_eq!(status["conditions"][1]["reason"], json!("NewReplicaSetAvailable"));
    }

    #[test]
    fn the_current_replica_set_is_found_by_template_not_by_name() {
        let (mut object, mut sets) = (deployment(2, "i:1"), Vec::new());
        settle(&mut object, &mut sets, "");
        sets[0]["metadata"]["name"] = json!("taken-over");
        sets[0]["metadata"]["labels"] = json!({"a": "1"});
        let plan = plan(&object, &sets, "now");
        assert_eq!((plan.create, plan.resize), (None, vec![]));
    }

    #[test]
    fn the_collision_count_changes_the_replica_set_name() {
        let mut object = deployment(2, "i:1");
        let name = |object: &Value| meta(&plan(object, &[], "now").create.unwrap(), "name").to_owned();
        let first = name(&object);
        object["status"]["collisionCount"] = json!(1);
        assert_ne!(name(&object), first);
        assert_eq!(plan(&object, &[], "now").status["collisionCount"], json!(1));
    }

    #[rstest]
    #[case(json!("25%"), 3, true, 1)]
    #[case(json!("25%"), 3, false, 0)]
    #[case(json!(2), 3, true, 2)]
    #[case(Value::Null, 3, true, 0)]
    fn percentages_are_resolved_and_rounded(
        #[case] value: Value,
        #[case] base_count: i64,
        #[case] round_up: bool,
        #[case] expected: i64,
    ) {
        assert_eq!(resolve_int_or_percent(Some(&value), base_count, round_up), expected);
    }
}
