//! Tests the plans for one Service. Its slices are stored in memory, and each test chooses the results of the probes.
//!
//! A slice's author is the user or tool that wrote it. To fail open is to keep all endpoints ready when all of them fail.

use rstest::rstest;
use serde_json::{Value, json};
use service_api::keys;

use super::*;
use crate::health::annotation::{HEALTH_CHECK, ORIGINAL_CONDITIONS};
use crate::health::results::{LocalError, ProbeResult};

struct Cluster {
    /// The first slice has the health check, and the endpoints 192.0.2.1 and 192.0.2.2.
    slices: Vec<Value>,
    allowed: &'static str,
    load_of_others: usize,
    /// The latest plan, which also has the state of each probed endpoint. Resetting it simulates a new leader.
    last_plan: Plan,
}

impl Cluster {
    fn new(settings: &str) -> Self {
        let mut slice = slice("db");
        slice["metadata"]["annotations"] =
            json!({HEALTH_CHECK: format!("{{tcpSocket: {{port: 1}}, {settings}}}")});
        let mut cluster = Self {
            slices: vec![slice],
            allowed: "192.0.2.0/24",
            load_of_others: 0,
            last_plan: Plan::default(),
        };
        cluster.settle();
        cluster
    }

    /// Plans and applies patches until a plan has no patch. Returns the number of applied patches.
    fn settle(&mut self) -> usize {
        for round in 0..4 {
            let allowed = vec![self.allowed.parse().unwrap()];
            let cached: Vec<Slice> = self
                .slices
                .iter()
                .map(|slice| Slice::new(serde_json::from_value(slice.clone()).unwrap(), &allowed))
                .collect();
            self.last_plan = plan(&Input {
                slices: cached.iter().collect(),
                annotated_service: None,
                addresses: &Addresses::new(allowed),
                health: self
                    .last_plan
                    .probes
                    .iter()
                    .map(|(key, probe)| (key.clone(), probe.health))
                    .collect(),
                load_of_others: self.load_of_others,
            });
            let Some(patch) = self.last_plan.patches.first() else { return round };
            merge(&mut self.slices[0], &patch.body);
            if patch.body.get("endpoints").is_some() {
                self.slices[0]["metadata"]["managedFields"] = managed_by_us();
            }
        }
        panic!("the fourth plan still has a patch: {:?}", self.last_plan);
    }

    /// Probes the two endpoints in turn: `+` passes, `-` fails and `?` cannot be sent. Spaces are ignored.
    ///
    /// Returns one string for each change of the slice's readiness, with `+` for each ready endpoint and `-` for each unready endpoint.
    fn probe(&mut self, results: &str) -> Vec<String> {
        let mut states = Vec::new();
        for (turn, sign) in results.chars().filter(|sign| *sign != ' ').enumerate() {
            let result = match sign {
                '+' => ProbeResult::Passed,
                '-' => ProbeResult::Failed(Failure::Refused),
                _ => ProbeResult::NotSent(LocalError::NoSourceAddress),
            };
            let before = self.readiness();
            let probe = self.last_plan.probes.values_mut().nth(turn % 2).unwrap();
            if probe.health.record(result, &probe.check) {
                self.settle();
            }
            states.extend(Some(self.readiness()).filter(|after| *after != before));
        }
        states
    }

    fn readiness(&self) -> String {
        let endpoints = self.slices[0]["endpoints"].as_array().unwrap().iter();
        endpoints.map(|endpoint| if endpoint["conditions"]["ready"] == false { '-' } else { '+' }).collect()
    }

    fn conditions(&mut self, index: usize) -> &mut Value {
        &mut self.slices[0]["endpoints"][index]["conditions"]
    }

    fn annotate(&mut self, value: &Value) {
        merge(&mut self.slices[0], &json!({"metadata": {"annotations": {HEALTH_CHECK: value}}}));
    }

    fn reasons(&self) -> Vec<&str> {
        self.last_plan.warnings.iter().map(|warning| warning.reason).collect()
    }
}

fn slice(name: &str) -> Value {
    json!({"metadata": {"name": name, "labels": {keys::SERVICE_NAME: "db"}, "managedFields": [{"manager": "helm"}]},
        "addressType": "IPv4", "ports": [{"name": "sql", "port": 1}],
        "endpoints": [{"addresses": ["192.0.2.1"], "conditions": {}}, {"addresses": ["192.0.2.2"], "conditions": {}}]})
}

fn managed_by_us() -> Value {
    json!([{"manager": "helm"}, {"manager": "endpoint-health-controller", "fieldsV1": {"f:endpoints": {}}}])
}

fn merge(target: &mut Value, patch: &Value) {
    let Value::Object(fields) = patch else { return target.clone_from(patch) };
    for (key, field) in fields {
        merge(&mut target[key], field);
    }
    target.as_object_mut().unwrap().retain(|_, field| !field.is_null());
}

#[test]
fn only_consecutive_results_reach_a_threshold() {
    let after = |results| Cluster::new("failureThreshold: 2, successThreshold: 2").probe(results);
    assert_eq!(after("-+ ++ -+ ++"), [""; 0]);
    assert_eq!(after("-+ -+ ++ -+ ++"), ["-+"]);
    assert_eq!(after("-+ -+ ++ ++"), ["-+", "++"]);
}

#[test]
fn endpoints_that_fail_together_stay_ready_unless_fail_open_is_false() {
    assert_eq!(Cluster::new("failureThreshold: 2").probe("++ -- -- --"), [""; 0]);
    assert_eq!(Cluster::new("failureThreshold: 2").probe("-+ -+ -- -- +-"), ["-+", "++", "+-"]);
    assert_eq!(Cluster::new("failureThreshold: 2, failOpen: false").probe("++ -- -- --"), ["-+", "--"]);
}

#[rstest]
#[case(json!({"ready": false}))]
#[case(json!({"ready": false, "serving": true}))]
#[case(json!({"ready": false, "serving": false}))]
#[case(json!({"ready": false, "serving": false, "terminating": true}))]
fn no_probe_makes_an_endpoint_ready_against_its_author(
    #[case] conditions: Value,
    #[values("++ ++", "+- ++", "-- -- ++", "+- +-")] results: &str,
) {
    let mut cluster = Cluster::new("failureThreshold: 1");
    *cluster.conditions(1) = conditions;
    let written = cluster.slices.clone();
    cluster.settle();
    assert_eq!(cluster.probe(results), [""; 0]);
    assert_eq!(cluster.slices, written);
}

#[rstest]
#[case(json!({"ready": false}))]
#[case(json!({"ready": false, "serving": true}))]
fn an_endpoint_that_is_drained_while_it_fails_stays_unready(#[case] conditions: Value) {
    let mut cluster = Cluster::new("failureThreshold: 1");
    cluster.probe("+-");
    *cluster.conditions(1) = conditions.clone();
    cluster.settle();
    assert_eq!(cluster.slices[0]["metadata"], Cluster::new("failureThreshold: 1").slices[0]["metadata"]);
    cluster.probe("++ ++");
    assert_eq!(*cluster.conditions(1), conditions);
}

#[rstest]
#[case::manifest(false, "+-")]
#[case::copy_of_the_stored_slice(true, "++")]
fn an_apply_of_the_conditions_of_a_failed_endpoint_drains_it(
    #[case] is_copy: bool,
    #[case] readiness: &str,
    #[values(false, true)] is_server_side: bool,
) {
    let mut cluster = Cluster::new("failureThreshold: 1");
    cluster.probe("+-");
    let stored = &mut cluster.slices[0];
    if is_server_side {
        let annotation = format!("f:{}", if is_copy { ORIGINAL_CONDITIONS } else { HEALTH_CHECK });
        stored["metadata"]["managedFields"][0] = json!({"manager": "helm", "operation": "Apply",
            "fieldsV1": {"f:endpoints": {}, "f:metadata": {"f:annotations": {annotation: {}}}}});
    } else {
        let manifest = if is_copy { stored.clone() } else { json!({"endpoints": stored["endpoints"]}) };
        stored["metadata"]["annotations"][keys::LAST_APPLIED] = json!(manifest.to_string());
    }
    cluster.settle();
    cluster.probe("++ ++");
    assert_eq!(cluster.readiness(), readiness);
}

#[test]
fn a_drain_that_an_edit_has_ended_does_not_keep_a_recovered_endpoint_out() {
    let mut cluster = Cluster::new("failureThreshold: 1");
    let mut manifest = slice("db");
    manifest["endpoints"][1]["conditions"] = json!({"ready": false, "serving": false});
    cluster.slices[0]["metadata"]["annotations"][keys::LAST_APPLIED] = json!(manifest.to_string());
    assert_eq!(cluster.probe("+- +- ++"), ["+-", "++"]);
}

#[test]
fn an_endpoint_that_stops_terminating_is_ready_again() {
    let mut cluster = Cluster::new("failureThreshold: 1");
    cluster.probe("++");
    for (terminating, readiness) in [(true, "+-"), (false, "++")] {
        cluster.conditions(1)["terminating"] = json!(terminating);
        cluster.settle();
        assert_eq!(cluster.readiness(), readiness);
    }
}

#[test]
fn an_endpoint_that_an_earlier_release_made_ready_stays_ready_until_its_author_writes_it() {
    let mut cluster = Cluster::new("failureThreshold: 1");
    *cluster.conditions(1) = json!({"ready": true, "serving": true});
    cluster.slices[0]["metadata"]["annotations"][ORIGINAL_CONDITIONS] =
        json!(r#"{"192.0.2.2":{"ready":false}}"#);
    cluster.slices[0]["metadata"]["managedFields"] = managed_by_us();
    cluster.last_plan = Plan::default();
    cluster.settle();
    assert_eq!(cluster.probe("++ +- ++"), ["+-", "++"]);
    *cluster.conditions(1) = json!({"ready": false});
    cluster.settle();
    cluster.probe("++");
    assert_eq!(cluster.readiness(), "+-");
}

#[rstest]
#[case::address_no_longer_allowed("192.0.2.1/32", 0)]
#[case::namespace_at_its_limit("192.0.2.0/24", 9999)]
fn a_failed_endpoint_that_may_not_be_probed_stays_unready(
    #[case] allowed: &'static str,
    #[case] load_of_others: usize,
    #[values(false, true)] removes_annotation: bool,
) {
    let mut cluster = Cluster::new("failureThreshold: 1");
    cluster.probe("+-");
    let before = cluster.last_plan.warnings.clone();
    (cluster.allowed, cluster.load_of_others) = (allowed, load_of_others);
    assert_eq!(cluster.settle(), 0);
    let message = &cluster.last_plan.warnings.first().unwrap().message;
    assert!(message.ends_with("stay unready: 192.0.2.2"), "{message}");
    assert_eq!(resolved(&before, &cluster.last_plan), []);
    if removes_annotation {
        cluster.annotate(&Value::Null);
        cluster.settle();
    } else {
        (cluster.allowed, cluster.load_of_others) = ("192.0.2.0/24", 0);
        cluster.settle();
        assert_eq!(cluster.probe("++"), ["++"]);
    }
    assert_eq!(cluster.slices[0]["endpoints"], slice("db")["endpoints"]);
}

#[test]
fn a_terminating_endpoint_that_passes_prevents_failing_open() {
    let mut cluster = Cluster::new("failureThreshold: 1");
    cluster.probe("+-");
    cluster.conditions(0)["terminating"] = json!(true);
    cluster.settle();
    assert_eq!(*cluster.conditions(0), json!({"ready": false, "serving": true, "terminating": true}));
    assert_eq!(cluster.readiness(), "--");
    assert_eq!(cluster.probe("--"), ["-+"], "now all endpoints fail");
}

#[rstest]
#[case(json!({}))]
#[case(json!({"ready": true}))]
#[case(json!({"ready": true, "serving": true, "terminating": false}))]
fn a_recovery_leaves_the_slice_as_its_author_wrote_it(#[case] conditions: Value) {
    let mut cluster = Cluster::new("failureThreshold: 1");
    *cluster.conditions(1) = conditions;
    let written = cluster.slices.clone();
    assert_eq!(cluster.probe("+- ++"), ["+-", "++"]);
    assert_eq!(cluster.slices, written);
}

#[test]
fn recovery_restores_the_conditions_that_the_author_wrote_during_the_failure() {
    let mut cluster = Cluster::new("failureThreshold: 1");
    cluster.probe("+-");
    *cluster.conditions(1) = json!({"ready": true});
    cluster.settle();
    assert_eq!(cluster.probe("+- ++"), ["++"]);
    assert_eq!(*cluster.conditions(1), json!({"ready": true}));
}

#[rstest]
#[case::annotation_removed(|cluster: &mut Cluster| cluster.annotate(&Value::Null))]
#[case::probes_cannot_be_sent(|cluster: &mut Cluster| _ = cluster.probe("+?"))]
fn an_endpoint_that_is_no_longer_probed_is_restored(#[case] stop: fn(&mut Cluster)) {
    let mut cluster = Cluster::new("failureThreshold: 1");
    cluster.probe("+-");
    // A client that edits any endpoint becomes the field manager of the whole list of endpoints.
    cluster.slices[0]["metadata"]["managedFields"] = json!([{"manager": "kubectl-edit"}]);
    stop(&mut cluster);
    cluster.settle();
    assert_eq!(cluster.slices[0]["endpoints"], slice("db")["endpoints"]);
    assert_eq!(cluster.slices[0]["metadata"]["annotations"][ORIGINAL_CONDITIONS], Value::Null);
}

#[test]
fn an_endpoint_that_its_author_disabled_is_not_restored_to_ready() {
    let mut cluster = Cluster::new("failureThreshold: 1");
    let disabled = json!({"addresses": ["198.51.100.1"], "conditions": {"ready": false, "serving": false}});
    cluster.slices[0]["endpoints"].as_array_mut().unwrap().push(disabled);
    assert_eq!(cluster.probe("+- ++ +-"), ["+--", "++-", "+--"]);
    cluster.annotate(&Value::Null);
    cluster.settle();
    assert_eq!(cluster.readiness(), "++-");
}

#[test]
fn an_invalid_annotation_keeps_the_conditions() {
    let mut cluster = Cluster::new("failureThreshold: 1");
    cluster.probe("+-");
    cluster.annotate(&json!("{tcpSocket: {port: 1}, timeoutSecond: 1}"));
    assert_eq!(cluster.settle(), 0);
    let message = &cluster.last_plan.warnings.first().unwrap().message;
    assert!(message.ends_with("stay unready: 192.0.2.2"), "{message}");
}

#[test]
fn an_endpoint_that_the_previous_release_marked_as_failed_is_restored() {
    let mut cluster = Cluster::new("failureThreshold: 1");
    cluster.last_plan = Plan::default();
    *cluster.conditions(1) = json!({"ready": false, "serving": false});
    cluster.slices[0]["metadata"]["managedFields"] = managed_by_us();
    assert_eq!(cluster.settle(), 1);
    assert_eq!(cluster.readiness(), "+-");
    assert_eq!(cluster.probe("++"), ["++"]);
}

#[rstest]
#[case::same_port("sql", &["EndpointUnhealthy", "HealthCheckIneffective"])]
#[case::another_port("metrics", &["EndpointUnhealthy"])]
fn an_unchecked_copy_of_a_failed_endpoint_is_reported(#[case] port: &str, #[case] expected: &[&str]) {
    let mut cluster = Cluster::new("failureThreshold: 1");
    cluster.slices.push(slice("copy"));
    cluster.slices[1]["ports"][0]["name"] = json!(port);
    cluster.probe("+-");
    assert_eq!(cluster.reasons(), expected);
    assert_eq!(cluster.probe("--"), ["++"], "the copies do not count as working endpoints");
}

#[test]
fn an_event_reports_when_a_warning_no_longer_applies() {
    let mut cluster = Cluster::new("failureThreshold: 2");
    cluster.probe("+? +?");
    assert_eq!(cluster.reasons(), ["HealthCheckImpossible"]);
    let before = cluster.last_plan.warnings.clone();
    assert!(resolved(&before, &cluster.last_plan).is_empty());
    cluster.probe("++");
    assert_eq!(resolved(&before, &cluster.last_plan)[0].reason, "HealthCheckResumed");
}
