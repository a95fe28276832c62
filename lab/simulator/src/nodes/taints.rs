//! Taints and tolerations, and the taints that a node's state requires. The module does no I/O.
//!
//! The behavior follows the API reference of Node and Pod v1, and the sections "Taints and Tolerations" and "Taint based evictions" of the
//! Kubernetes documentation.

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use service_api::keys::{NOT_READY_TAINT, UNREACHABLE_TAINT};

/// The effect that keeps new pods off the node.
pub(super) const NO_SCHEDULE: &str = "NoSchedule";
/// The effect that also evicts the pods on the node.
pub(super) const NO_EXECUTE: &str = "NoExecute";
/// The taint of a cordoned node.
pub(super) const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";
/// The taint with which an administrator declares that the node is shut down, so that its pods can be force-deleted.
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// The node conditions that cause a taint, as (type, status, taint key).
const CONDITIONS: [(&str, &str, &str); 6] = [
    ("Ready", "False", NOT_READY_TAINT),
    ("Ready", "Unknown", UNREACHABLE_TAINT),
    ("MemoryPressure", "True", "node.kubernetes.io/memory-pressure"),
    ("DiskPressure", "True", "node.kubernetes.io/disk-pressure"),
    ("PIDPressure", "True", "node.kubernetes.io/pid-pressure"),
    ("NetworkUnavailable", "True", "node.kubernetes.io/network-unavailable"),
];

/// The status of a node's `Ready` condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Readiness {
    /// `True`.
    Ready,
    /// `False`: the kubelet is reachable and reports that the node is not ready.
    NotReady,
    /// `Unknown`: the node is unreachable.
    Unknown,
    /// The node has no `Ready` condition yet.
    Unreported,
}

/// Reads a node's condition `Ready`.
pub(super) fn readiness(node: &Value) -> Readiness {
    match condition(node, "Ready") {
        Some("True") => Readiness::Ready,
        Some("False") => Readiness::NotReady,
        Some(_) => Readiness::Unknown,
        None => Readiness::Unreported,
    }
}

fn condition<'a>(node: &'a Value, kind: &str) -> Option<&'a str> {
    let conditions = node.pointer("/status/conditions").and_then(Value::as_array)?;
    conditions.iter().find(|condition| condition["type"] == kind)?["status"].as_str()
}

/// The taints of a node.
pub(super) fn taints_of(node: &Value) -> &[Value] {
    node.pointer("/spec/taints").and_then(Value::as_array).map_or_default(Vec::as_slice)
}

/// Returns whether the node has the out-of-service taint and is not ready.
pub(super) fn is_out_of_service(node: &Value) -> bool {
    readiness(node) != Readiness::Ready && taints_of(node).iter().any(|taint| taint["key"] == OUT_OF_SERVICE)
}

/// Returns the node's taints, updated to match its conditions and `spec.unschedulable`. Returns `None` if they already match.
pub(super) fn corrected_taints(node: &Value, now: Timestamp) -> Option<Vec<Value>> {
    let mut required: Vec<(&str, &str)> = Vec::new();
    for (kind, status, key) in CONDITIONS {
        if condition(node, kind) == Some(status) {
            required.push((key, NO_SCHEDULE));
            if kind == "Ready" {
                required.push((key, NO_EXECUTE));
            }
        }
    }
    if node.pointer("/spec/unschedulable").and_then(Value::as_bool) == Some(true) {
        required.push((UNSCHEDULABLE, NO_SCHEDULE));
    }
    let is_managed = |taint: &Value| {
        taint["key"] == UNSCHEDULABLE || CONDITIONS.iter().any(|(_, _, key)| taint["key"] == *key)
    };
    let has_key_and_effect =
        |taint: &Value, (key, effect): (&str, &str)| taint["key"] == key && taint["effect"] == effect;
    // If a node was created with a not-ready or unreachable taint, the taint stays until the node has a `Ready` condition.
    let unreported = readiness(node) == Readiness::Unreported;
    let mut taints: Vec<Value> = taints_of(node)
        .iter()
        .filter(|taint| {
            let kept = unreported && (taint["key"] == NOT_READY_TAINT || taint["key"] == UNREACHABLE_TAINT);
            kept || !is_managed(taint) || required.iter().any(|required| has_key_and_effect(taint, *required))
        })
        .cloned()
        .collect();
    for (key, effect) in required {
        if !taints.iter().any(|taint| has_key_and_effect(taint, (key, effect))) {
            let mut taint = json!({"key": key, "effect": effect});
            if effect == NO_EXECUTE {
                taint["timeAdded"] = json!(now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string());
            }
            taints.push(taint);
        }
    }
    (taints != taints_of(node)).then_some(taints)
}

/// How long a pod tolerates a taint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Tolerance {
    /// For this number of seconds.
    Seconds(i64),
    /// Indefinitely.
    Forever,
}

/// Returns how long the pod tolerates the taint, or `None` if it does not tolerate it.
fn tolerance(pod: &Value, taint: &Value) -> Option<Tolerance> {
    let tolerations = pod.pointer("/spec/tolerations").and_then(Value::as_array);
    let matching = tolerations.into_iter().flatten().filter(|toleration| tolerates(toleration, taint));
    let toleration_seconds = |toleration: &Value| toleration.get("tolerationSeconds").and_then(Value::as_i64);
    // If several tolerations match, the shortest applies.
    matching
        .map(|toleration| toleration_seconds(toleration).map_or(Tolerance::Forever, Tolerance::Seconds))
        .min()
}

fn tolerates(toleration: &Value, taint: &Value) -> bool {
    let text = |object: &Value, field: &str| object[field].as_str().unwrap_or_default().to_owned();
    let (key, effect) = (text(toleration, "key"), text(toleration, "effect"));
    if !effect.is_empty() && effect != text(taint, "effect") || !key.is_empty() && key != text(taint, "key") {
        return false;
    }
    match text(toleration, "operator").as_str() {
        "Exists" => true,
        "" | "Equal" => text(toleration, "value") == text(taint, "value"),
        _ => false,
    }
}

/// Returns the first taint that keeps the pod off the node. If the node is cordoned or has a condition that causes a taint, that taint is
/// considered even before it appears in `spec.taints`.
pub(crate) fn untolerated_taint(node: &Value, pod: &Value) -> Option<Value> {
    let blocks_scheduling = |taint: &Value| taint["effect"] == NO_SCHEDULE || taint["effect"] == NO_EXECUTE;
    let is_untolerated = |taint: &&Value| blocks_scheduling(taint) && tolerance(pod, taint).is_none();
    match corrected_taints(node, Timestamp::UNIX_EPOCH) {
        Some(taints) => taints.iter().find(is_untolerated).cloned(),
        None => taints_of(node).iter().find(is_untolerated).cloned(),
    }
}

/// Returns when the node's taints evict the pod. A taint without `timeAdded` is assumed to have been added at `first_seen`.
pub(super) fn eviction_time(node: &Value, pod: &Value, first_seen: Timestamp) -> Option<Timestamp> {
    let is_no_execute = |taint: &&Value| taint["effect"] == NO_EXECUTE;
    taints_of(node)
        .iter()
        .filter(is_no_execute)
        .filter_map(|taint| {
            let added = taint["timeAdded"].as_str().and_then(|time| time.parse().ok()).unwrap_or(first_seen);
            match tolerance(pod, taint) {
                None => Some(added),
                Some(Tolerance::Forever) => None,
                Some(Tolerance::Seconds(seconds)) => {
                    let wait = SignedDuration::from_secs(seconds.max(0));
                    Some(added.saturating_add(wait).unwrap_or(Timestamp::MAX))
                }
            }
        })
        .min()
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn node(ready: &str, taints: &Value) -> Value {
        json!({"spec": {"taints": taints}, "status": {"conditions": [{"type": "Ready", "status": ready}]}})
    }

    fn keys_and_effects(taints: &[Value]) -> Vec<String> {
        taints
            .iter()
            .map(|taint| format!("{}:{}", taint["key"].as_str().unwrap(), taint["effect"].as_str().unwrap()))
            .collect()
    }

    #[rstest]
    #[case("True", json!([]), None)]
    #[case("Unknown", json!([]), Some(vec!["node.kubernetes.io/unreachable:NoSchedule", "node.kubernetes.io/unreachable:NoExecute"]))]
    #[case("False", json!([{"key": "mine", "effect": "NoExecute"}]),
        Some(vec!["mine:NoExecute", "node.kubernetes.io/not-ready:NoSchedule", "node.kubernetes.io/not-ready:NoExecute"]))]
    #[case("True", json!([{"key": "mine", "effect": "NoSchedule"}, {"key": UNREACHABLE_TAINT, "effect": "NoExecute"}]),
        Some(vec!["mine:NoSchedule"]))]
    fn taints_follow_the_conditions(
        #[case] ready: &str,
        #[case] taints: Value,
        #[case] expected: Option<Vec<&str>>,
    ) {
        let taints = corrected_taints(&node(ready, &taints), Timestamp::UNIX_EPOCH);
        assert_eq!(
            taints.as_deref().map(keys_and_effects),
            expected.map(|all| all.iter().map(|t| (*t).to_owned()).collect())
        );
    }

    #[test]
    fn a_cordoned_node_is_tainted_and_a_node_without_conditions_keeps_its_taints() {
        let mut cordoned = node("True", &json!([]));
        cordoned["spec"]["unschedulable"] = json!(true);
        let taints = corrected_taints(&cordoned, Timestamp::UNIX_EPOCH).unwrap();
        assert_eq!(keys_and_effects(&taints), ["node.kubernetes.io/unschedulable:NoSchedule"]);
        cordoned["spec"] = json!({"unschedulable": false, "taints": taints});
        assert_eq!(corrected_taints(&cordoned, Timestamp::UNIX_EPOCH), Some(Vec::new()));
        let without_conditions =
            json!({"spec": {"taints": [{"key": NOT_READY_TAINT, "effect": NO_SCHEDULE}]}});
        assert_eq!(corrected_taints(&without_conditions, Timestamp::UNIX_EPOCH), None);
    }

    #[rstest]
    #[case::default(json!([{"key": UNREACHABLE_TAINT, "operator": "Exists", "effect": NO_EXECUTE, "tolerationSeconds": 300}]), Some(300))]
    #[case::none(json!([]), Some(0))]
    #[case::forever(json!([{"operator": "Exists"}]), None)]
    #[case::the_shortest(json!([{"operator": "Exists"}, {"key": UNREACHABLE_TAINT, "operator": "Exists", "tolerationSeconds": 10}]), Some(10))]
    #[case::other_value(json!([{"key": UNREACHABLE_TAINT, "value": "x"}]), Some(0))]
    fn tolerations_delay_an_eviction(#[case] tolerations: Value, #[case] seconds: Option<i64>) {
        let lost = node(
            "Unknown",
            &json!([{"key": UNREACHABLE_TAINT, "effect": NO_EXECUTE, "timeAdded": "1970-01-01T00:01:00Z"}]),
        );
        let pod = json!({"spec": {"tolerations": tolerations}});
        let at = eviction_time(&lost, &pod, Timestamp::UNIX_EPOCH);
        assert_eq!(at.map(Timestamp::as_second), seconds.map(|seconds| 60 + seconds));
    }

    #[test]
    fn a_taint_without_a_time_counts_from_when_it_was_seen() {
        let tainted = node("True", &json!([{"key": "mine", "value": "v", "effect": NO_EXECUTE}]));
        let pod = json!({"spec": {"tolerations": [{"key": "mine", "value": "v", "tolerationSeconds": 5}]}});
        let first_seen = Timestamp::from_second(100).unwrap();
        assert_eq!(eviction_time(&tainted, &pod, first_seen).map(Timestamp::as_second), Some(105));
        assert_eq!(untolerated_taint(&tainted, &pod), None);
        assert_eq!(untolerated_taint(&tainted, &json!({})), Some(tainted["spec"]["taints"][0].clone()));
        // The taint is added shortly after the condition changes, but the node repels pods immediately.
        assert_eq!(
            untolerated_taint(&node("Unknown", &json!([])), &json!({})).unwrap()["key"],
            json!(UNREACHABLE_TAINT)
        );
    }
}
