//! Explains why a pod gets no traffic. The explanations are only logged, and do not affect what the controllers write.

use std::collections::BTreeSet;

use service_client::objects::{NodeWire, PodDetails};
use service_client::text::Text;
use service_controller::controller::{ControllerId, Key};
use service_controller::report::reason::{self, Reason};

use super::Index;
use crate::objects::{Endpoint, Pod, Service, Target};

impl Index {
    /// Records whether a Node has failed. A Node without a `Ready` condition, as in a simulated cluster, does not count as failed.
    pub(super) fn record_node_readiness(&mut self, name: &Text, node: &NodeWire) {
        if node
            .status
            .conditions
            .iter()
            .any(|condition| condition.r#type == "Ready" && condition.status != "True")
        {
            self.unready_nodes.insert(name.clone());
        } else {
            self.unready_nodes.remove(name);
        }
    }

    /// The Nodes whose `Ready` condition is `False` or `Unknown`.
    #[must_use]
    pub(crate) const fn unready_nodes(&self) -> &BTreeSet<Text> {
        &self.unready_nodes
    }

    pub(super) fn is_node_gone(&self, node: &str) -> bool {
        !self.nodes_are_unknown && !self.nodes.contains_key(node)
    }

    /// Why the pod of `endpoint` is no longer a ready endpoint of the Service `key`, according to the cache.
    #[must_use]
    pub(crate) fn why_left(&self, key: &Key, endpoint: &Endpoint) -> Option<String> {
        let service =
            self.service(&key.namespace, &key.name).filter(|_| key.controller == ControllerId::Slices)?;
        let (pods, name) = (&self.namespace(&key.namespace)?.pods, endpoint.pod()?);
        let Some((pod, _)) = pods.get(name) else { return Some(Reason::Deleted.print(None)) };
        let reasons = [
            (service.external_name, Reason::ExternalName),
            (service.selector.is_none(), Reason::NoSelector),
            (matches!(&endpoint.target, Some(Target::Pod { uid, .. }) if *uid != pod.uid), Reason::Recreated),
            (pods.pod_of(&key.name, name).is_none(), Reason::NotSelected),
            (pod.can_be_endpoint() && !pod.ips.contains(endpoint.addresses.first()?), Reason::AddressChanged),
        ];
        let reason = reasons.into_iter().find_map(|(applies, reason)| applies.then(|| reason.print(None)));
        reason.or_else(|| self.why_unavailable(&key.namespace, pod))
    }

    /// Why a pod that the Service selects has not become a ready endpoint, as in `no address: Unschedulable`.
    ///
    /// Returns `None` for a pod that is ready, has completed, is being deleted, or waits for the readiness probe of its only container.
    #[must_use]
    pub(crate) fn why_waiting(&self, service: &Service, pod: &Pod) -> Option<String> {
        if pod.terminating {
            return None;
        }
        let has_family =
            service.slice_families().iter().any(|family| pod.ips.iter().any(|ip| family.holds(ip)));
        match self.why_unavailable(&service.namespace, pod) {
            _ if pod.can_be_endpoint() && !has_family => Some(Reason::NoAddressInFamily.print(None)),
            reason => reason.filter(|reason| {
                !matches!(
                    Reason::parse(reason),
                    Some(
                        (Reason::NotReady | Reason::Stopped | Reason::NodeSilent, "")
                            | (Reason::BatchPod, reason::COMPLETED)
                    )
                )
            }),
        }
    }

    /// Why a pod should get no traffic from any Service, as in `failed: Evicted`, or `None` if it is healthy.
    fn why_unavailable(&self, namespace: &str, pod: &Pod) -> Option<String> {
        let no_details = PodDetails::default();
        let details = self.namespace(namespace)?.pod_details.get(&pod.name).unwrap_or(&no_details);
        // Each state below has a test, a description, and an optional reason from the containers. The containers' reason is omitted
        // if the pod was deleted or its Node was lost, because the containers did not cause those states.
        let (pod_reason, container_reason) = (details.reason.as_deref(), details.unready_reason.as_deref());
        let node = pod.node.as_ref();
        let is_node_unready = node.is_some_and(|node| self.unready_nodes.contains(node));
        // A kept pod can leave after its Node has recovered, because another pod is reported as ready first.
        let awaits_kubelet = self.options.keep_during_node_disruption && details.is_unconfirmed;
        let states = [
            // Upstream's controller removes the endpoints of a deleted Node only when the garbage collector has failed its pods.
            (pod_reason == Some("DeletionByPodGC") && !self.nodes_are_unknown, Reason::NodeGone, None),
            // A deleted pod also gets a final phase, which only shows how its containers handled the termination signal.
            (pod.finished && pod.terminating, Reason::Terminated, None),
            (details.has_failed, Reason::Failed, container_reason),
            (pod.finished && details.runs_to_completion, Reason::Completed, None),
            (pod.finished, Reason::Stopped, None),
            (node.is_some_and(|node| self.is_node_gone(node)), Reason::NodeGone, None),
            (pod.terminating, Reason::Terminating, None),
            (!pod.ready && is_node_unready, Reason::NodeNotReady, None),
            (pod.ready && self.is_on_silent_node(pod), Reason::NodeSilent, None),
            (pod.ips.is_empty(), Reason::NoAddress, container_reason),
            (awaits_kubelet, Reason::NotReady, Some("no new report from its kubelet")),
            (!pod.ready, Reason::NotReady, container_reason),
        ];
        let (_, state, reason) = states.into_iter().find(|(applies, ..)| *applies)?;
        let reason = state.print(pod_reason.or(reason));
        Some(if details.runs_to_completion { Reason::BatchPod.print(Some(&reason)) } else { reason })
    }

    /// Whether a pod is unready although it is meant to run. A pod that is being deleted is not, unless its Node has failed: the pod
    /// of a StatefulSet then stays terminating, and is not replaced.
    #[must_use]
    pub(crate) fn is_failing_to_run(&self, namespace: &str, pod: &Pod) -> bool {
        let is_node_unready = || pod.node.as_ref().is_some_and(|node| self.unready_nodes.contains(node));
        !pod.ready
            && !pod.finished
            && (!pod.terminating || is_node_unready())
            && !self.pod_details(namespace, &pod.name).is_some_and(|details| details.may_stay_unready)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};
    use service_client::objects::PodWire;

    use super::*;

    fn reason_after_update(index: &mut Index, is_deleted: bool, status: &Value) -> Option<String> {
        let metadata = json!({"namespace": "shop", "name": "web", "deletionTimestamp": is_deleted.then_some("2026-01-01T00:00:00Z")});
        let mut status = status.clone();
        status["podIP"] = status.get("podIP").cloned().unwrap_or_else(|| json!("10.1.0.5"));
        let wire: PodWire =
            from_value(json!({"metadata": metadata, "spec": {"nodeName": "n"}, "status": status})).unwrap();
        index.apply_pod(&wire);
        index.apply_pod_details(&wire, &wire.details());
        index.why_unavailable("shop", index.namespace("shop").unwrap().pods.get("web").unwrap().0)
    }

    fn condition(kind: &str, status: &str) -> Value {
        json!({"conditions": [{"type": kind, "status": status, "reason": "PreemptionByScheduler"}]})
    }

    fn set_node(index: &mut Index, status: &Value) {
        index.apply_node(&from_value(json!({"metadata": {"name": "n"}, "status": status})).unwrap());
    }

    #[test]
    fn every_reason_parses_back_and_has_a_kind() {
        use reason::Kind;
        for &state in Reason::ALL {
            assert_eq!(Reason::parse(&state.print(Some("a: b"))), Some((state, "a: b")));
            assert_eq!(Kind::of(&state.print(None)), state.kind(), "{state:?}");
        }
        for (text, kind, disruption) in [
            ("no address in the Service's IP family", Kind::Fault, None),
            ("no address: ContainerCreating", Kind::Routine, None),
            ("not ready: container db", Kind::Probe, None),
            ("not ready: exited with 0 and has a liveness probe in container db", Kind::Fault, None),
            ("its Node is gone: DeletionByPodGC", Kind::NodeFailure, None),
            ("terminating", Kind::Routine, None),
            ("batch pod: failed: Error with exit code 1", Kind::Routine, None),
            ("terminated: EvictionByEvictionAPI", Kind::Fault, Some(reason::EVICTED)),
        ] {
            assert_eq!((Kind::of(text), reason::disruption(text)), (kind, disruption), "{text}");
        }
    }

    #[test]
    fn a_reason_has_the_last_exit_of_the_container() {
        let exit = |reason: &str, code: i32| json!({"terminated": {"reason": reason, "exitCode": code}});
        let waiting = |reason: &str| json!({"waiting": {"reason": reason}});
        let backoff = || waiting("CrashLoopBackOff");
        let restarted = json!({"running": {"startedAt": "2026-01-01T10:00:01Z"}});
        let unready =
            json!({"type": "Ready", "status": "False", "lastTransitionTime": "2026-01-01T10:00:00Z"});
        for (state, last, expected) in [
            (exit("Completed", 0), json!({}), "Completed with exit code 0"),
            (exit("Error", 1), exit("Error", 137), "Error with exit code 1"),
            (restarted, exit("Error", 143), "Error with exit code 143"),
            (backoff(), exit("StartError", 128), "CrashLoopBackOff after StartError with exit code 128"),
            (backoff(), exit("OOMKilled", 137), "CrashLoopBackOff after OOMKilled"),
            (backoff(), exit("x), other-pod (deleted", 1), "CrashLoopBackOff"),
            (waiting("ImagePullBackOff"), exit("Error", 1), "ImagePullBackOff"),
        ] {
            let container = json!({"name": "c", "state": state, "lastState": last});
            let pod = json!({"status": {"conditions": [unready], "containerStatuses": [container]}});
            assert_eq!(
                from_value::<PodWire>(pod).unwrap().details().unready_reason.as_deref(),
                Some(expected)
            );
        }
    }

    #[test]
    fn why_unavailable_describes_the_pod_status_and_deleting_the_pod_drops_its_details() {
        let mut index = Index::default();
        set_node(&mut index, &json!({}));
        for (is_deleted, status, expected) in [
            (false, json!({"phase": "Failed", "reason": "Evicted"}), "failed: Evicted"),
            (false, json!({"phase": "Succeeded"}), "stopped by its kubelet"),
            (false, json!({"phase": "Failed", "reason": "x), other-pod (deleted"}), "failed"),
            (false, json!({"phase": "Failed", "reason": "x".repeat(65)}), "failed"),
            (false, condition("Ready", "False"), "not ready"),
            (true, condition("DisruptionTarget", "True"), "terminating: PreemptionByScheduler"),
            (true, condition("DisruptionTarget", "False"), "terminating"),
            (true, json!({"phase": "Failed"}), "terminated"),
        ] {
            assert_eq!(
                reason_after_update(&mut index, is_deleted, &status).as_deref(),
                Some(expected),
                "{status}"
            );
        }
        index.delete_pod("shop", "web");
        assert!(index.namespace("shop").unwrap().pod_details.is_empty());
    }

    #[test]
    fn why_unavailable_reports_the_reason_from_a_container_or_a_condition() {
        let state = |kind: &str, reason: &str| json!({kind: {"reason": reason, "message": "a secret"}});
        let in_state = |kind: &str, reason: &str| json!({"state": state(kind, reason)});
        let killed = |now: Value| json!({"state": now, "lastState": state("terminated", "OOMKilled")});
        let restarted = |time: &str| killed(json!({"running": {"startedAt": format!("2026-01-01T{time}Z")}}));
        let false_condition = |kind: &str, reason: &str| json!({"type": kind, "status": "False", "reason": reason, "lastTransitionTime": "2026-01-01T10:00:00Z"});
        let unready = false_condition("Ready", "ContainersNotReady");
        let running = |containers: Value| json!({"conditions": [unready], "containerStatuses": containers});
        let with_init = |condition: &Value, init: Value| {
            let done = json!({"ready": true, "state": state("terminated", "Completed")});
            let waiting = in_state("waiting", "PodInitializing");
            json!({"conditions": [condition], "initContainerStatuses": [done, init], "containerStatuses": [waiting]})
        };
        let mut index = Index::default();
        set_node(&mut index, &json!({}));
        for (status, expected) in [
            (
                running(json!([in_state("waiting", "ContainerCreating"), in_state("terminated", "Error")])),
                "not ready: Error with exit code 0",
            ),
            (running(json!([in_state("waiting", "ImagePullBackOff")])), "not ready: ImagePullBackOff"),
            (running(json!([in_state("waiting", "x), other-pod (deleted")])), "not ready"),
            (
                running(json!([killed(state("waiting", "CrashLoopBackOff"))])),
                "not ready: CrashLoopBackOff after OOMKilled",
            ),
            (running(json!([restarted("10:00:01")])), "not ready: OOMKilled"),
            (running(json!([restarted("09:59:59")])), "not ready: OOMKilled"),
            // The pod was ready after the restart, so the cause is a failed probe and not the restart.
            (running(json!([restarted("09:59:50")])), "not ready"),
            (with_init(&unready, in_state("terminated", "OOMKilled")), "not ready: OOMKilled"),
            (
                with_init(&false_condition("Initialized", ""), in_state("terminated", "Error")),
                "not ready: Error with exit code 0 in an init container",
            ),
            (
                json!({"conditions": [false_condition("Ready", "ReadinessGatesNotReady")]}),
                "not ready: ReadinessGatesNotReady",
            ),
            (
                json!({"podIP": "", "conditions": [false_condition("PodScheduled", "Unschedulable")]}),
                "no address: Unschedulable",
            ),
            (
                json!({"phase": "Failed", "containerStatuses": [in_state("terminated", "OOMKilled")]}),
                "failed: OOMKilled",
            ),
            (
                json!({"phase": "Failed", "reason": "Evicted", "containerStatuses": [in_state("terminated", "Error")]}),
                "failed: Evicted",
            ),
        ] {
            assert_eq!(
                reason_after_update(&mut index, false, &status).as_deref(),
                Some(expected),
                "{status}"
            );
        }
        let stopped = running(json!([in_state("terminated", "Error")]));
        assert_eq!(reason_after_update(&mut index, true, &stopped).as_deref(), Some("terminating"));

        let ready = json!({"conditions": [{"type": "Ready", "status": "True"}], "containerStatuses": [restarted("10:00:01")]});
        assert_eq!(reason_after_update(&mut index, false, &ready), None);
        assert!(index.namespace("shop").unwrap().pod_details.is_empty());
    }

    #[test]
    fn the_unready_container_is_named_if_the_pod_has_several() {
        let running =
            |name: &str, ready: bool| json!({"name": name, "ready": ready, "state": {"running": {}}});
        let exited = |reason: &str, ready: bool| json!({"name": "job", "ready": ready, "state": {"terminated": {"reason": reason}}});
        let (healthy, failing) = (running("db", true), running("exporter", false));
        let mut index = Index::default();
        set_node(&mut index, &json!({}));
        for (init, containers, expected) in [
            (json!([]), json!([healthy, failing]), "not ready: container exporter"),
            (json!([failing]), json!([healthy]), "not ready: container exporter"),
            (json!([]), json!([running("db", false), failing]), "not ready: containers db and exporter"),
            (
                json!([]),
                json!([failing, exited("OOMKilled", false)]),
                "not ready: OOMKilled in container job",
            ),
            (json!([]), json!([exited("OOMKilled", false)]), "not ready: OOMKilled"),
            (json!([exited("Completed", true)]), json!([failing]), "not ready"),
            (json!([]), json!([healthy, running("x), <b>\u{1b}[2J", false)]), "not ready"),
        ] {
            let status = json!({"initContainerStatuses": init, "containerStatuses": containers});
            assert_eq!(reason_after_update(&mut index, false, &status).as_deref(), Some(expected));
            assert_eq!(reason::is_probe_reason(expected), !expected.contains("OOMKilled"));
        }
    }

    #[test]
    fn a_kept_pod_on_a_recovered_node_is_not_mistaken_for_one_that_fails_its_probe() {
        let mut index = Index::default();
        index.options.keep_during_node_disruption = true;
        set_node(&mut index, &condition("Ready", "True"));
        let conditions =
            json!([{"type": "Ready", "status": "False"}, {"type": "ContainersReady", "status": "True"}]);
        let status = json!({"phase": "Running", "conditions": conditions});
        let reason = reason_after_update(&mut index, false, &status).unwrap();
        assert_eq!(reason, "not ready: no new report from its kubelet");
        assert!(!reason::is_probe_reason(&reason));
    }

    #[test]
    fn the_node_is_given_as_the_reason_only_if_node_and_pod_are_unready() {
        let mut index = Index::default();
        for (node, pod, expected) in [
            ("Unknown", "False", Some("its Node is not ready")),
            ("True", "False", Some("not ready")),
            ("False", "True", None),
        ] {
            set_node(&mut index, &condition("Ready", node));
            assert_eq!(reason_after_update(&mut index, false, &condition("Ready", pod)).as_deref(), expected);
        }
        index.delete_node("n");
        assert_eq!(reason_after_update(&mut index, false, &json!({})).as_deref(), Some("its Node is gone"));
        assert!(index.unready_nodes.is_empty());
    }
}
