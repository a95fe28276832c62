//! Tests the timeline of simulated pods: containers, probes, readiness gates, deadlines and deletion.

use rstest::rstest;
use serde_json::json;
use service_api::address::Family;

use super::super::probes::ProbeKind;
use super::super::probing::{ProbeAttempt, ProbeResult};
use super::super::simulated_node::{Settings, simulated_nodes};
use super::*;

fn pod(annotations: &[(&str, &str)], container: Value) -> Value {
    let annotations: serde_json::Map<String, Value> =
        annotations.iter().map(|(name, value)| (format!("{PREFIX}{name}"), json!(value))).collect();
    let mut container = container;
    container["name"] = json!("c");
    json!({"metadata": {"name": "p", "uid": "u", "annotations": annotations}, "spec": {"containers": [container]}})
}

fn state_at(pod: &Value, millis: i64) -> PodState {
    let simulated =
        &simulated_nodes(&Settings { count: 1, ..Settings::default() }, &[Family::V4]).unwrap()[0];
    let start = Timestamp::UNIX_EPOCH;
    pod_state_at(pod, simulated, (&["10.244.1.2".parse().unwrap()], start), None, after(start, millis))
}

fn is_ready(pod_state: &PodState) -> bool {
    pod_state.status["conditions"][2]["status"] == "True"
}

fn next_change_millis(pod_state: &PodState) -> Option<i64> {
    pod_state.next.map(Timestamp::as_millisecond)
}

#[test]
fn a_plain_pod_is_ready_as_soon_as_it_starts() {
    let plain = pod(&[], json!({}));
    let creating = state_at(&plain, 0);
    assert_eq!(creating.status["phase"], json!("Pending"));
    assert_eq!(creating.status["podIPs"], json!([{"ip": "10.244.1.2"}]));
    assert_eq!((is_ready(&creating), next_change_millis(&creating)), (false, Some(1000)));
    let running = state_at(&plain, 1000);
    assert_eq!(
        (running.status["phase"].clone(), is_ready(&running), next_change_millis(&running)),
        (json!("Running"), true, None)
    );
    assert_eq!(running.status["conditions"][2]["lastTransitionTime"], json!("1970-01-01T00:00:01Z"));
}

#[rstest]
#[case(&[("ready-after", "5s")], json!({}), 6000)]
#[case(&[], json!({"readinessProbe": {"initialDelaySeconds": 3, "httpGet": {"path": "/"}}}), 4000)]
#[case(&[("start-after", "500ms")], json!({}), 500)]
fn annotations_and_probes_delay_readiness(
    #[case] annotations: &[(&str, &str)],
    #[case] container: Value,
    #[case] ready_at: i64,
) {
    let pod = pod(annotations, container);
    assert!(!is_ready(&state_at(&pod, ready_at - 1)));
    assert!(is_ready(&state_at(&pod, ready_at)));
    assert_eq!(state_at(&pod, ready_at).status, state_at(&pod, ready_at + 60_000).status);
}

#[rstest]
#[case("out-of-memory", "OOMKilled", 137)]
#[case("fail", "Error", 1)]
fn a_crash_is_reported_before_and_after_the_restart(
    #[case] name: &str,
    #[case] reason: &str,
    #[case] code: i64,
) {
    let pod = pod(&[(name, "2s")], json!({}));
    for (millis, has_restarted) in [(3000, false), (13_000, true)] {
        let state = state_at(&pod, millis);
        let last = &state.status["containerStatuses"][0]["lastState"]["terminated"];
        assert_eq!((&last["reason"], &last["exitCode"]), (&json!(reason), &json!(code)));
        assert_eq!(is_ready(&state), has_restarted);
    }
}

/// Returns the key and count of each of the pod's Events.
fn event_counts(pod_state: &PodState) -> Vec<(&str, i64)> {
    pod_state.pod_events.iter().map(|event| (event.key.as_str(), event.count)).collect()
}

#[test]
fn the_failures_of_a_probe_are_counted() {
    let pod = pod(&[], json!({"readinessProbe": {"periodSeconds": 5, "httpGet": {"path": "/nope"}}}));
    for (millis, count, next_change) in [(1000, 0, 2000), (2000, 1, 7000), (6999, 1, 7000), (7000, 2, 12_000)]
    {
        let pod_state = state_at(&pod, millis);
        assert!(!is_ready(&pod_state));
        let expected = if count == 0 { vec![] } else { vec![("unhealthy.readiness.c", count)] };
        assert_eq!((event_counts(&pod_state), next_change_millis(&pod_state)), (expected, Some(next_change)));
    }
    let event = &state_at(&pod, 2000).pod_events[0];
    assert_eq!(event.message, "Readiness probe failed: HTTP probe failed with statuscode: 404");
    assert_eq!(event.path, json!("spec.containers{c}"));
}

/// Returns a pod with this spec and these status conditions.
fn pod_with(spec: &Value, conditions: &Value) -> Value {
    json!({"metadata": {"name": "p", "uid": "u"}, "spec": spec, "status": {"conditions": conditions}})
}

/// Returns the status, reason and message of a condition.
fn condition(pod_state: &PodState, kind: &str) -> (String, String, String) {
    let conditions = pod_state.status["conditions"].as_array().unwrap();
    let found = conditions.iter().find(|condition| condition["type"] == kind).unwrap();
    let text = |field: &str| found[field].as_str().unwrap_or_default().to_owned();
    (text("status"), text("reason"), text("message"))
}

fn expected_condition(status: &str, reason: &str, message: &str) -> (String, String, String) {
    (status.to_owned(), reason.to_owned(), message.to_owned())
}

const GATE: &str = "example.com/lb-attached";

#[rstest]
#[case::missing(json!([]), expected_condition("False", "ReadinessGatesNotReady",
    "corresponding condition of pod readiness gate \"example.com/lb-attached\" does not exist."))]
#[case::unmet(json!([{"type": GATE, "status": "False"}]), expected_condition("False", "ReadinessGatesNotReady",
    "the status of pod readiness gate \"example.com/lb-attached\" is not \"True\", but False"))]
#[case::met(json!([{"type": GATE, "status": "True"}]), expected_condition("True", "", ""))]
fn an_unmet_readiness_gate_keeps_a_pod_unready(
    #[case] conditions: Value,
    #[case] expected: (String, String, String),
) {
    let spec = json!({"readinessGates": [{"conditionType": GATE}], "containers": [{"name": "c"}]});
    let pod_state = state_at(&pod_with(&spec, &conditions), 5000);
    assert_eq!(condition(&pod_state, "Ready"), expected);
    assert_eq!(condition(&pod_state, "ContainersReady"), expected_condition("True", "", ""));
    assert_eq!(pod_state.status["containerStatuses"][0]["ready"], json!(true));
}

#[test]
fn one_unready_container_makes_the_pod_unready() {
    let failing = json!({"httpGet": {"path": "/fail"}, "periodSeconds": 1});
    let spec = json!({"containers": [{"name": "a"}, {"name": "b", "readinessProbe": failing}]});
    let pod_state = state_at(&pod_with(&spec, &json!([])), 5000);
    let unready = expected_condition("False", "ContainersNotReady", "containers with unready status: [b]");
    assert_eq!(condition(&pod_state, "Ready"), unready);
    assert_eq!(condition(&pod_state, "ContainersReady"), unready);
    let statuses = &pod_state.status["containerStatuses"];
    assert_eq!((&statuses[0]["ready"], &statuses[1]["ready"]), (&json!(true), &json!(false)));
}

#[test]
fn an_unready_sidecar_makes_the_pod_unready() {
    let failing = json!({"httpGet": {"path": "/fail"}, "periodSeconds": 1});
    let sidecar = json!({"name": "proxy", "restartPolicy": "Always", "readinessProbe": failing});
    let spec = json!({"initContainers": [sidecar], "containers": [{"name": "c"}]});
    let pod_state = state_at(&pod_with(&spec, &json!([])), 5000);
    assert_eq!(pod_state.status["phase"], json!("Running"));
    assert_eq!(
        condition(&pod_state, "Ready"),
        expected_condition("False", "ContainersNotReady", "containers with unready status: [proxy]")
    );
    assert_eq!(condition(&pod_state, "Initialized"), expected_condition("True", "", ""));
    let proxy = &pod_state.status["initContainerStatuses"][0];
    assert_eq!((&proxy["started"], &proxy["ready"]), (&json!(true), &json!(false)));
    assert_eq!(pod_state.status["containerStatuses"][0]["ready"], json!(true));
    assert_eq!(pod_state.pod_events[0].path, json!("spec.initContainers{proxy}"));
}

#[test]
fn a_sidecar_that_never_starts_blocks_the_main_containers() {
    let failing = json!({"httpGet": {"path": "/fail"}, "periodSeconds": 1, "failureThreshold": 300});
    let sidecar = json!({"name": "proxy", "restartPolicy": "Always", "startupProbe": failing});
    let spec = json!({"initContainers": [sidecar], "containers": [{"name": "c"}]});
    let pod_state = state_at(&pod_with(&spec, &json!([])), 20_000);
    assert_eq!(pod_state.status["phase"], json!("Pending"));
    assert_eq!(
        condition(&pod_state, "Initialized"),
        expected_condition("False", "ContainersNotInitialized", "containers with incomplete status: [proxy]")
    );
    assert_eq!(
        pod_state.status["containerStatuses"][0]["state"]["waiting"]["reason"],
        json!("PodInitializing")
    );
}

#[test]
fn a_container_that_never_starts_is_not_ready() {
    let failing = json!({"httpGet": {"path": "/fail"}, "periodSeconds": 1, "failureThreshold": 300});
    let spec = json!({"containers": [{"name": "c", "startupProbe": failing}]});
    let pod_state = state_at(&pod_with(&spec, &json!([])), 5000);
    let status = &pod_state.status["containerStatuses"][0];
    assert_eq!((&status["started"], &status["ready"]), (&json!(false), &json!(false)));
    assert_eq!(condition(&pod_state, "Ready").1, "ContainersNotReady");
    assert_eq!(
        pod_state.pod_events[0].message,
        "Startup probe failed: HTTP probe failed with statuscode: 404"
    );
    assert_eq!(event_counts(&pod_state), [("unhealthy.startup.c", 4)]);
}

#[test]
fn a_liveness_probe_that_fails_restarts_its_container() {
    let failing = json!({"httpGet": {"path": "/fail"}, "periodSeconds": 1, "failureThreshold": 3});
    let pod = pod_with(
        &json!({"containers": [{"name": "c", "livenessProbe": failing}, {"name": "d"}]}),
        &json!([]),
    );
    assert!(is_ready(&state_at(&pod, 3999)));
    let killed = state_at(&pod, 4000);
    assert!(!is_ready(&killed));
    let status = &killed.status["containerStatuses"];
    assert_eq!(status[0]["state"]["terminated"]["exitCode"], json!(137));
    assert_eq!((&status[0]["ready"], &status[1]["ready"]), (&json!(false), &json!(true)));
    assert_eq!(event_counts(&killed), [("unhealthy.liveness.c", 3), ("killing.liveness.c", 1)]);
    assert_eq!(killed.pod_events[1].message, "Container c failed liveness probe, will be restarted");
    let restarted = state_at(&pod, 5000);
    assert!(is_ready(&restarted));
    let status = &restarted.status["containerStatuses"];
    assert_eq!((&status[0]["restartCount"], &status[1]["restartCount"]), (&json!(1), &json!(0)));
    assert_eq!(status[0]["lastState"]["terminated"]["exitCode"], json!(137));
    let backing_off = &state_at(&pod, 8000).status["containerStatuses"][0];
    assert_eq!(backing_off["state"]["waiting"]["reason"], json!("CrashLoopBackOff"));
}

#[test]
fn init_containers_run_one_after_another() {
    let spec = json!({"initContainers": [{"name": "one"}, {"name": "two"}], "containers": [{"name": "c"}]});
    let mut pod = pod_with(&spec, &json!([]));
    let first = state_at(&pod, 1000);
    assert_eq!((first.status["phase"].clone(), next_change_millis(&first)), (json!("Pending"), Some(1500)));
    assert_eq!(
        condition(&first, "Initialized"),
        expected_condition(
            "False",
            "ContainersNotInitialized",
            "containers with incomplete status: [one two]"
        )
    );
    let second = state_at(&pod, 1500);
    let statuses = &second.status["initContainerStatuses"];
    assert_eq!(statuses[0]["state"]["terminated"]["reason"], json!("Completed"));
    assert_eq!((&statuses[0]["ready"], &statuses[1]["ready"]), (&json!(true), &json!(false)));
    assert!(is_ready(&state_at(&pod, 2000)));
    pod["metadata"]["annotations"] = json!({"lab.service-controller-manager.io/init-fails": "true"});
    let failed = state_at(&pod, 2000);
    assert_eq!(failed.status["phase"], json!("Pending"));
    assert_eq!(
        failed.status["initContainerStatuses"][0]["state"]["waiting"]["reason"],
        json!("CrashLoopBackOff")
    );
    assert!(!is_ready(&state_at(&pod, 60_000)));
    pod["spec"]["restartPolicy"] = json!("Never");
    assert_eq!(state_at(&pod, 2000).status["phase"], json!("Failed"));
}

#[test]
fn an_evicted_pod_fails_with_the_first_eviction_message() {
    let pod = pod(&[], json!({}));
    let simulated =
        &simulated_nodes(&Settings { count: 1, ..Settings::default() }, &[Family::V4]).unwrap()[0];
    let start = Timestamp::UNIX_EPOCH;
    let mut probing = ProbeTracker::of(&pod);
    probing.evicted("used too much", after(start, 5000));
    probing.evicted("used still more", after(start, 6000));
    let addresses_and_start: (&[IpAddr], _) = (&["10.244.1.2".parse().unwrap()], start);
    let evicted = pod_state_at(&pod, simulated, addresses_and_start, Some(&probing), after(start, 7000));
    let status = &evicted.status;
    assert_eq!(
        (&status["phase"], &status["reason"], &status["message"]),
        (&json!("Failed"), &json!("Evicted"), &json!("used too much"))
    );
    assert_eq!(status["containerStatuses"][0]["state"]["terminated"]["exitCode"], json!(137));
    assert_eq!(status["conditions"][4]["type"], json!("DisruptionTarget"));
    assert_eq!((evicted.pod_events[0].reason, evicted.running.len()), ("Evicted", 0));
}

#[test]
fn a_pod_fails_at_its_active_deadline() {
    let pod = pod_with(&json!({"activeDeadlineSeconds": 3, "containers": [{"name": "c"}]}), &json!([]));
    assert_eq!(
        (is_ready(&state_at(&pod, 2999)), next_change_millis(&state_at(&pod, 2999))),
        (true, Some(3000))
    );
    let ended = state_at(&pod, 9000);
    assert_eq!(
        (&ended.status["phase"], &ended.status["reason"], next_change_millis(&ended)),
        (&json!("Failed"), &json!("DeadlineExceeded"), None)
    );
    assert_eq!(condition(&ended, "Ready"), expected_condition("False", "PodFailed", ""));
    assert_eq!(
        ended.status["containerStatuses"][0]["state"]["terminated"]["finishedAt"],
        json!("1970-01-01T00:00:03Z")
    );
    assert_eq!(ended.pod_events[0].reason, "DeadlineExceeded");
    let mut done = pod.clone();
    done["spec"]["restartPolicy"] = json!("Never");
    done["metadata"]["annotations"] = json!({"lab.service-controller-manager.io/complete": "1s"});
    assert_eq!(state_at(&done, 9000).status["phase"], json!("Succeeded"));
}

#[test]
fn a_sidecar_terminates_with_the_main_containers() {
    let sidecar = json!({"name": "proxy", "restartPolicy": "Always"});
    let mut pod = pod_with(
        &json!({"restartPolicy": "Never", "initContainers": [sidecar], "containers": [{"name": "c"}]}),
        &json!([]),
    );
    pod["metadata"]["annotations"] = json!({"lab.service-controller-manager.io/complete": "3s"});
    let done = state_at(&pod, 9000);
    assert_eq!(done.status["phase"], json!("Succeeded"));
    assert_eq!(done.status["initContainerStatuses"][0]["state"]["terminated"]["exitCode"], json!(0));
}

#[test]
fn a_flapping_pod_keeps_changing_its_readiness() {
    let pod = pod(&[("flap", "2s")], json!({}));
    let seen: Vec<bool> =
        [1000, 2999, 3000, 4999, 5000].iter().map(|millis| is_ready(&state_at(&pod, *millis))).collect();
    assert_eq!(seen, [true, true, false, false, true]);
    assert_eq!(next_change_millis(&state_at(&pod, 3500)), Some(5000));
}

#[test]
fn a_failed_container_follows_the_restart_policy() {
    let mut failing = pod(&[("fail", "3s")], json!({}));
    let crashed = state_at(&failing, 4000);
    assert_eq!(
        crashed.status["containerStatuses"][0]["state"]["waiting"]["reason"],
        json!("CrashLoopBackOff")
    );
    assert!(!is_ready(&crashed));
    let restarted = state_at(&failing, 14_000);
    assert_eq!(restarted.status["containerStatuses"][0]["restartCount"], json!(1));
    assert!(is_ready(&restarted));
    failing["spec"]["restartPolicy"] = json!("Never");
    let failed = state_at(&failing, 4000);
    assert_eq!((failed.status["phase"].clone(), next_change_millis(&failed)), (json!("Failed"), None));
}

#[test]
fn a_pod_succeeds_when_its_containers_exit_with_status_0() {
    let mut pod = pod(&[("complete", "3s")], json!({}));
    pod["spec"]["restartPolicy"] = json!("OnFailure");
    let done = state_at(&pod, 4000);
    assert_eq!(done.status["phase"], json!("Succeeded"));
    assert_eq!(done.status["conditions"][2]["reason"], json!("PodCompleted"));
}

#[rstest]
#[case::default(&[], 30, 2000)]
#[case::short_grace(&[], 1, 1000)]
#[case::slow(&[("ends-after", "20s")], 30, 20_000)]
#[case::exceeds_grace_period(&[("ends-after", "60s")], 30, 30_000)]
fn a_deleted_pod_stays_ready_until_it_terminates(
    #[case] annotations: &[(&str, &str)],
    #[case] grace: i64,
    #[case] shutdown_millis: i64,
) {
    let mut pod = pod(annotations, json!({}));
    let deleted = 10_000;
    pod["metadata"]["deletionGracePeriodSeconds"] = json!(grace);
    pod["metadata"]["deletionTimestamp"] = json!(time(after(Timestamp::UNIX_EPOCH, deleted + grace * 1000)));
    let before = state_at(&pod, deleted + shutdown_millis - 1);
    assert_eq!(
        (is_ready(&before), before.can_be_removed, next_change_millis(&before)),
        (true, false, Some(deleted + shutdown_millis))
    );
    assert!(state_at(&pod, deleted + shutdown_millis).can_be_removed);
}

#[rstest]
#[case(json!(["netexec", "--delay-shutdown=20"]))]
#[case(json!(["netexec", "--delay-shutdown", "20"]))]
fn delay_shutdown_delays_the_termination_of_agnhost(#[case] args: Value) {
    let container = json!({"image": "r.example/agnhost:2.53", "args": args});
    let mut pod = pod(&[], container);
    pod["metadata"]["deletionGracePeriodSeconds"] = json!(60);
    pod["metadata"]["deletionTimestamp"] = json!(time(after(Timestamp::UNIX_EPOCH, 70_000)));
    assert_eq!((state_at(&pod, 29_999).can_be_removed, state_at(&pod, 30_000).can_be_removed), (false, true));
}

#[rstest]
#[case(json!({"sleep": {"seconds": 30}}), 30_000)]
#[case(json!({"exec": {"command": ["/bin/sleep", "1m"]}}), 60_000)]
#[case(json!({"exec": {"command": ["sh", "-c", "sleep 5; nginx -s quit&&sleep 0.5"]}}), 5500)]
#[case(json!({"exec": {"command": ["sh", "-c", "sleep 180"]}}), 120_000)]
#[case(json!({"exec": {"command": ["sleep", "infinity"]}}), 120_000)]
#[case(json!({"exec": {"command": ["sh", "-c", "sleep $DELAY"]}}), 2000)]
#[case(json!({"httpGet": {"port": 80}}), 2000)]
fn a_pod_serves_while_its_pre_stop_hook_sleeps(#[case] hook: Value, #[case] shutdown_millis: i64) {
    let mut pod = pod(&[], json!({"lifecycle": {"preStop": hook}}));
    pod["metadata"]["deletionGracePeriodSeconds"] = json!(120);
    pod["metadata"]["deletionTimestamp"] = json!(time(after(Timestamp::UNIX_EPOCH, 130_000)));
    assert!(is_ready(&state_at(&pod, 10_000 + shutdown_millis - 1)));
    assert!(state_at(&pod, 10_000 + shutdown_millis).can_be_removed);
}

#[test]
fn real_probe_results_override_the_simulation() {
    let container = json!({"readinessProbe": {"httpGet": {"path": "/nope"}, "periodSeconds": 1}, "livenessProbe": {"failureThreshold": 1}});
    let pod = pod(&[], container);
    let nodes = simulated_nodes(&Settings { count: 1, ..Settings::default() }, &[Family::V4]).unwrap();
    let state_at = |probing: &ProbeTracker, millis: i64| {
        let start = Timestamp::UNIX_EPOCH;
        pod_state_at(
            &pod,
            &nodes[0],
            (&["10.244.1.2".parse().unwrap()], start),
            Some(probing),
            after(start, millis),
        )
    };
    let mut probing = ProbeTracker::of(&pod);
    let pod_state = state_at(&probing, 1000);
    assert_eq!((is_ready(&pod_state), pod_state.running.len()), (false, 1));
    let take_due_probes = |probing: &mut ProbeTracker, pod_state: &PodState, now: i64| {
        let running = pod_state.running.iter().map(|(name, begun)| (name.as_str(), *begun));
        probing.record_running(running, false, after(Timestamp::UNIX_EPOCH, now));
        probing.take_due(after(Timestamp::UNIX_EPOCH, now))
    };
    let record_probe_result = |probing: &mut ProbeTracker,
                               attempts: &[ProbeAttempt],
                               kind: ProbeKind,
                               found: &ProbeResult,
                               now: i64| {
        let due = attempts.iter().find(|due| due.kind == kind).unwrap();
        probing.record_result(due, found, after(Timestamp::UNIX_EPOCH, now));
    };
    let attempts = take_due_probes(&mut probing, &pod_state, 1000);
    record_probe_result(&mut probing, &attempts, ProbeKind::Readiness, &ProbeResult::Passed, 1500);
    assert!(is_ready(&state_at(&probing, 1500)));
    record_probe_result(
        &mut probing,
        &attempts,
        ProbeKind::Liveness,
        &ProbeResult::Failed("refused".to_owned()),
        2000,
    );
    let killed = state_at(&probing, 2000);
    let status = &killed.status["containerStatuses"][0];
    assert_eq!((is_ready(&killed), &status["state"]["terminated"]["exitCode"]), (false, &json!(137)));
    assert_eq!(killed.pod_events[0].message, "Liveness probe failed: refused");
    assert_eq!(event_counts(&killed), [("unhealthy.liveness.c", 1), ("killing.liveness.c", 1)]);
    let restarted = state_at(&probing, 3000);
    let status = &restarted.status["containerStatuses"][0];
    assert_eq!(
        (&status["restartCount"], &status["lastState"]["terminated"]["exitCode"]),
        (&json!(1), &json!(137))
    );
    assert_eq!((is_ready(&restarted), restarted.running.len()), (false, 1));
}

#[rstest]
#[case("500ms", Some(500))]
#[case("10s", Some(10_000))]
#[case("2m", Some(120_000))]
#[case("1.5s", Some(1500))]
#[case("7", Some(7000))]
#[case("soon", None)]
#[case("-3s", None)]
fn durations_are_parsed(#[case] text: &str, #[case] length: Option<i64>) {
    assert_eq!(millis(text), length);
}
