//! Tests a shortcut in the cache: an updated pod is compared with the cached pod without first being converted by `Pod::read`. The shortcut
//! must give the same result as converting the pod and then comparing it.

use proptest::prelude::*;
use service_client::objects::PodWire;
use service_endpoints::objects::{Interners, Pod};

/// Generates pods from a small set of values, so that equal pods are common.
fn pod() -> impl Strategy<Value = serde_json::Value> {
    let word = || prop_oneof![Just("a"), Just("b")];
    let container = (word(), 1..3, any::<bool>()).prop_map(|(name, number, udp)| {
        let protocol = if udp { "UDP" } else { "TCP" };
        serde_json::json!({"restartPolicy": "Always",
            "ports": [{"name": name, "containerPort": number, "protocol": protocol}, {"containerPort": 9}]})
    });
    let condition = (prop_oneof![Just("Ready"), Just("Initialized")], any::<bool>(), 0..2).prop_map(
        |(kind, is_true, second)| {
            serde_json::json!({"type": kind, "status": if is_true { "True" } else { "False" },
                "lastTransitionTime": format!("2026-11-01T00:00:0{second}Z")})
        },
    );
    let ips = prop::collection::vec(prop_oneof![Just("10.0.0.1"), Just("fd00::1"), Just("")], 0..3);
    let lists = (prop::collection::vec(container, 0..2), prop::collection::vec(condition, 0..2), ips);
    let texts = (word(), word(), word(), word(), any::<bool>(), prop_oneof![Just("Running"), Just("Failed")]);
    (lists, texts).prop_map(
        |((containers, conditions, ips), (uid, node, host, label, is_terminating, phase))| {
            let mut metadata =
                serde_json::json!({"name": "p", "namespace": "n", "uid": uid, "labels": {"app": label}});
            if is_terminating {
                metadata["deletionTimestamp"] = "2026-11-01T00:00:00Z".into();
            }
            serde_json::json!({"metadata": metadata,
            "spec": {"nodeName": node, "hostname": host, "subdomain": label,
                "containers": containers, "initContainers": containers},
            "status": {"phase": phase, "podIP": "10.0.0.9", "conditions": conditions,
                "podIPs": ips.iter().map(|ip| serde_json::json!({"ip": ip})).collect::<Vec<_>>()}})
        },
    )
}

/// Generates pairs of pods. In half of the pairs, the second pod is a copy of the first with only its metadata, its spec or its status
/// replaced.
fn pair() -> impl Strategy<Value = (serde_json::Value, serde_json::Value)> {
    let parts = ["metadata", "spec", "status"];
    (pod(), pod(), 0..6_usize).prop_map(move |(a, b, choice)| match parts.get(choice) {
        Some(part) => {
            let mut mixed = a.clone();
            mixed[*part] = b[*part].clone();
            (a, mixed)
        }
        None => (a.clone(), if choice == 3 { b } else { a }),
    })
}

proptest! {
    #[test]
    fn in_place_comparison_agrees_with_converting_the_pod_again((before, after) in pair()) {
        let read = |value: &serde_json::Value| serde_json::from_value::<PodWire>(value.clone()).unwrap();
        let (before, after) = (read(&before), read(&after));
        let mut interners = Interners::default();
        let (old, old_labels) = Pod::read(&before, &mut interners);
        let (new, new_labels) = Pod::read(&after, &mut interners);
        let is_same_spec = old.has_same_spec(&after);
        prop_assert_eq!(is_same_spec && old.has_same_status(&after), old == new);
        if is_same_spec {
            prop_assert_eq!(old.with_status_of(&after), new);
        }
        prop_assert_eq!(old_labels.equals(&after.metadata.labels.0), old_labels == new_labels);
    }
}
